"""Has the calls of models counted that the run of a handler leaves behind, as when its task is revoked."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from . import wire

# Seconds that a node may take to answer. One of release 0.4 never does.
_ANSWER_TIMEOUT = 10.0
# A call counts once for each position among the results of its task. No saved result gets this far.
_FIRST_POSITION = 1 << 31


def usages(save: wire.Save) -> list[wire.ModelUsage]:
    return [result.part.usage for result in save.results if result.part.HasField("usage")]


class Bill:
    """What the parts of one run have reported, and no save has had yet."""

    def __init__(self, task: str, send: Callable[[wire.Save], None], loop: asyncio.AbstractEventLoop) -> None:
        self._task, self._send, self._loop = task, send, loop
        self._unsent: list[wire.ModelUsage] = []
        self._position = _FIRST_POSITION
        self._is_closed = False

    def add(self, usage: dict[str, Any]) -> None:
        """Works in any thread. One that cannot be stopped may outlive the run, and the loop."""
        self._unsent.append(wire.ModelUsage(**usage))
        if self._is_closed:
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self.close)

    def note_sent(self, save: wire.Save) -> None:
        for usage in usages(save) if self._unsent else ():
            if usage in self._unsent:
                self._unsent.remove(usage)

    def close(self) -> None:
        self._is_closed = True
        if self._unsent:
            # The cluster refuses parts without results, and counts their calls.
            results = [{"part": {"usage": self._unsent.pop(0)}} for _ in range(len(self._unsent))]
            self._send(wire.Save(task=self._task, after=self._position, results=results))
            self._position += len(results)


@dataclass
class _Late:
    """The saves of a task. An answer does not say which one it is for."""

    saves: list[wire.Save] = field(default_factory=list)
    unanswered: int = 0
    sent_at: float = 0.0


class LateSaves:
    """Saves of runs that have ended, until they are answered."""

    def __init__(self) -> None:
        self._tasks: dict[str, _Late] = {}

    @property
    def is_empty(self) -> bool:
        return not self._tasks

    def keep(self, save: wire.Save) -> None:
        late = self._tasks.setdefault(save.task, _Late())
        late.saves.append(save)
        late.unanswered, late.sent_at = late.unanswered + 1, time.monotonic()

    def note_answer(self, task: str) -> None:
        if late := self._tasks.get(task):
            late.unanswered -= 1
            if not late.unanswered:
                del self._tasks[task]

    def repeat(self) -> list[wire.Save]:
        """All of them, for a new connection."""
        for late in self._tasks.values():
            late.unanswered, late.sent_at = len(late.saves), time.monotonic()
        return [save for late in self._tasks.values() for save in late.saves]

    def expire(self) -> None:
        """Gives up those that the current connection has not answered in time."""
        oldest = time.monotonic() - _ANSWER_TIMEOUT
        self._tasks = {task: late for task, late in self._tasks.items() if late.sent_at > oldest}
