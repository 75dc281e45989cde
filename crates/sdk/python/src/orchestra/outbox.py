"""What a worker has to send on one connection. All that has gathered since the last write goes as one message.

Each message is encoded once. Protobuf would copy it into its `FromWorker`, and again into the batch, so those two are
put around its bytes here.
"""

from __future__ import annotations

import asyncio
import functools
from collections import deque
from typing import Any

from . import wire
from .connection import message
from .output import Output

# A message has at most this many bytes to join a batch, and a batch takes no further ones beyond that.
_BATCH_BYTES_MAX = 256 << 10

Sent = wire.Save | wire.Fetch | wire.Outcome | wire.Heartbeat | wire.Leaving


class Outbox:
    def __init__(self) -> None:
        # A string is the id of a task that has reported progress, and bytes are an encoded `FromWorker`.
        self._waiting: deque[Sent | Output | str | bytes] = deque()
        self._reports: dict[str, str] = {}
        self._changed = asyncio.Event()

    def put(self, item: Sent | Output | str) -> None:
        if not self._waiting:
            self._changed.set()
        self._waiting.append(item)

    def put_progress(self, task: str, text: str) -> None:
        # Only the latest report of a task matters.
        if task not in self._reports:
            self.put(task)
        self._reports[task] = text

    @property
    def is_empty(self) -> bool:
        return not self._waiting

    async def take(self) -> list[bytes]:
        """The next messages in order, each an encoded `FromWorker`. A large one is alone."""
        taken: list[bytes] = []
        size = 0
        while not taken:
            await self._changed.wait()
            while self._waiting and size < _BATCH_BYTES_MAX:
                encoded = self._encode(self._waiting.popleft())
                if taken and len(encoded) > _BATCH_BYTES_MAX:
                    self._waiting.appendleft(encoded)
                    break
                if encoded:
                    taken.append(encoded)
                    size += len(encoded)
            if not self._waiting:
                self._changed.clear()
        return taken

    def _encode(self, item: Any) -> bytes:
        """Empty if there is nothing to say."""
        if (tag := _TAGS.get(type(item))) is not None:
            return _field(tag, item.SerializeToString())
        if isinstance(item, str):
            return self._encode(wire.Progress(task=item, text=self._reports.pop(item)))
        if isinstance(item, Output):
            text, answers = item.take(), item.take_answers()
            return self._encode(wire.TaskOutput(task=item.task, text=text, answers=answers)) if text or answers else b""
        return bytes(item)


def batch(messages: list[bytes]) -> bytes:
    """One encoded `FromWorker` for several."""
    return _field(_TAGS[wire.WorkerBatch], b"".join([_field(_MESSAGES_TAG, one) for one in messages]))


def _field(tag: bytes, content: bytes) -> bytes:
    return tag + _varint(len(content)) + content


def _tag(field: Any) -> bytes:
    """What begins a field that has a length."""
    return _varint(field.number << 3 | 2)


@functools.lru_cache(maxsize=4096)
def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


# The fields of `FromWorker` by their classes, which all differ.
_FIELDS = message("FromWorker").DESCRIPTOR.fields
_TAGS = {message(field.message_type.name): _tag(field) for field in _FIELDS if field.message_type}
_MESSAGES_TAG = _tag(message("WorkerBatch").DESCRIPTOR.fields_by_name["messages"])
