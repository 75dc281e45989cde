"""The saves and fetches of a worker's tasks, until they are answered.

An answer names only its task, and a part may ask its conversation while another one is saved. So a request is sent only
when the earlier ones of its task are answered.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from . import wire

Message = wire.Save | wire.Fetch


@dataclass(slots=True)
class Request:
    message: Message
    on_answer: Callable[[Any], object]
    on_drop: Callable[[], object] | None = None


class Requests:
    def __init__(self, send: Callable[[Message], None]) -> None:
        self._send = send
        # The first request of each task has been sent.
        self._tasks: dict[str, list[Request]] = {}

    def add(self, request: Request) -> None:
        waiting = self._tasks.setdefault(request.message.task, [])
        waiting.append(request)
        if len(waiting) == 1:
            self._send(request.message)

    def all_sent(self) -> list[Message]:
        """What a new connection has to repeat."""
        return [waiting[0].message for waiting in self._tasks.values() if waiting]

    def answer(self, answer: wire.Saved | wire.Fetched) -> Message | None:
        """Passes on an answer, and returns what it is for, unless that has been dropped."""
        if not (waiting := self._tasks.get(answer.task)):
            return None
        answered = waiting.pop(0)
        if waiting:
            self._send(waiting[0].message)
        answered.on_answer(answer)
        return answered.message

    def drop(self, task: str) -> Message | None:
        """Forgets a task. Returns the request that it has sent, if that has no answer."""
        waiting = self._tasks.pop(task, [])
        for request in waiting:
            if request.on_drop is not None:
                request.on_drop()
        return waiting[0].message if waiting else None


def resolve(future: asyncio.Future[Any] | None, result: object = None) -> bool:
    """Lets whoever waits for a future go on. Returns whether anybody did."""
    if future is None or future.done():
        return False
    future.set_result(result)
    return True
