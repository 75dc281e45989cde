"""The output of a task on its way to the connection. Texts that wait together become one message."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

# Maximum bytes of a task that wait to be sent. With `_DROPPED`, they stay within what a node takes at once.
_BYTES_MAX = 255 << 10
_DROPPED = b"\n[output dropped]\n"
# What a piece of an answer takes at a node beside its text, roughly.
_PIECE_BYTES = 128


class Output:
    """Text that has not been sent. Any thread may write, and `announce` is called when there is something to take."""

    def __init__(self, task: str, announce: Callable[[Output], None]) -> None:
        self.task = task
        self._announce = announce
        self._lock = threading.Lock()
        self._unsent = bytearray()
        self._is_full = self._is_closed = False
        self._answers: list[dict[str, Any]] = []
        self._answer_bytes = 0

    @property
    def is_empty(self) -> bool:
        return not (self._unsent or self._answers)

    def write_answer(self, piece: dict[str, Any]) -> None:
        """A piece that does not fit is dropped, and clients get the rest of its answer when that is saved."""
        size = _PIECE_BYTES + len(piece.get("text", "").encode())
        with self._lock:
            if self._is_closed or self._answer_bytes + size > _BYTES_MAX:
                return
            is_first = not self._answers
            self._answers.append(piece)
            self._answer_bytes += size
        if is_first:
            self._announce(self)

    def take_answers(self) -> list[dict[str, Any]]:
        with self._lock:
            answers, self._answers, self._answer_bytes = self._answers, [], 0
        return answers

    def write(self, text: str) -> None:
        with self._lock:
            if self._is_full or self._is_closed or not text:
                return
            is_first, room = not self._unsent, _BYTES_MAX - len(self._unsent)
            encoded = text[: room + 1].encode(errors="replace")
            self._is_full = len(encoded) > room
            self._unsent += encoded[:room] + _DROPPED if self._is_full else encoded
        if is_first:
            self._announce(self)

    def take(self) -> str:
        with self._lock:
            unsent, self._unsent, self._is_full = self._unsent, bytearray(), False
        # The limit may have cut a character.
        return unsent.decode(errors="ignore")

    def close(self) -> bool:
        """Ignores what a thread writes after the end of its task. Returns whether there is something left to take."""
        with self._lock:
            self._is_closed = True
            return bool(self._unsent)
