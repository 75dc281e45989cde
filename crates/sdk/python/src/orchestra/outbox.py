"""What a worker has to send on one connection. All that has gathered since the last write goes as one message."""

from __future__ import annotations

import asyncio
from collections import deque

from . import wire
from .output import Output

# A message has at most this many bytes to join a batch, and a batch takes no further ones beyond that.
_BATCH_BYTES_MAX = 256 << 10


class Outbox:
    def __init__(self) -> None:
        # A string is the id of a task that has reported progress.
        self._waiting: deque[wire.FromWorker | Output | str] = deque()
        self._reports: dict[str, str] = {}
        self._changed = asyncio.Event()

    def put(self, item: wire.FromWorker | Output | str) -> None:
        self._waiting.append(item)
        self._changed.set()

    def put_progress(self, task: str, text: str) -> None:
        # Only the latest report of a task matters.
        if task not in self._reports:
            self.put(task)
        self._reports[task] = text

    @property
    def is_empty(self) -> bool:
        return not self._waiting

    async def take(self) -> list[wire.FromWorker]:
        """The next messages, in order. A large one is alone."""
        taken: list[wire.FromWorker] = []
        size = 0
        while not taken:
            await self._changed.wait()
            while self._waiting and size < _BATCH_BYTES_MAX:
                if (sent := self._message(self._waiting.popleft())) is None:
                    continue
                own_size = sent.ByteSize()
                if taken and own_size > _BATCH_BYTES_MAX:
                    self._waiting.appendleft(sent)
                    break
                taken.append(sent)
                size += own_size
            if not self._waiting:
                self._changed.clear()
        return taken

    def _message(self, item: wire.FromWorker | Output | str) -> wire.FromWorker | None:
        if isinstance(item, str):
            return wire.FromWorker(progress={"task": item, "text": self._reports.pop(item)})
        if isinstance(item, Output):
            output = {"task": item.task, "text": item.take(), "answers": item.take_answers()}
            return wire.FromWorker(output=output) if output["text"] or output["answers"] else None
        return item
