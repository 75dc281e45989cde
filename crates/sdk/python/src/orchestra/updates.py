"""Updates: requests of clients that a handler answers. And the questions that it may withdraw meanwhile.

The names of the parts and waits are stored. `workers.proto` says what a node makes of them.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, TypeVar

from . import strands
from .conversation import Conversation
from .durations import Duration
from .failure import TaskFailed, build, cut, is_permanent
from .options import ReservedPart
from .parts import Parts
from .waits import Decision, Wait, racing

_T = TypeVar("_T")

SIGNAL_PREFIX = "#update/"
_NAME_BYTES_MAX = 64
_REASON_BYTES_MAX = 4096
_WITHDRAWN = "The user has withdrawn this request. Do not make the call again."


@dataclass(frozen=True, eq=False)
class Update:
    """A client's request, which waits for an answer."""

    id: str
    name: str
    payload: Any
    _updates: Updates = field(repr=False)

    def payload_as(self, kind: type[_T]) -> _T:
        """Like :meth:`Task.input_as`."""
        built: _T = build(kind, self.payload, f"the payload of the update {self.name!r}", "malformed_input")
        return built

    async def reply(self, value: object = None) -> None:
        """Saves the value that the client gets."""
        await self._updates.answer(self, "reply", value)

    async def refuse(self, reason: str) -> None:
        """Gives the client the error `update_refused` with this text."""
        await self._updates.answer(self, "refusal", cut(reason, _REASON_BYTES_MAX))


@dataclass(frozen=True, eq=False)
class OpenQuestion:
    """A question of the handler whose decision it has not received yet."""

    prompt: str
    value: Any
    _wait: Wait = field(repr=False)


class Updates:
    """Those of one run of a handler."""

    def __init__(self, parts: Parts, conversation: Conversation | None) -> None:
        self._parts, self._strands, self._conversation = parts, parts.strands, conversation
        self._functions: dict[str, tuple[Callable[[Any], Any], Any]] = {}
        self._unanswered: dict[str, Update] = {}
        self._ending: set[object] = set()

    def receive(self, name: str, timeout: Duration | None, is_passive: bool = False) -> Coroutine[Any, Any, Update]:
        _check_name(name)

        def take(sent: Any) -> Update:
            update = self._unanswered[sent["id"]] = Update(sent["id"], name, sent["payload"], self)
            return update

        options: dict[str, Any] = {"convert": take, "by_name": is_passive, "is_passive": is_passive}
        wait = Wait(f"update:{name}", timeout, "signal", SIGNAL_PREFIX + name, **options)
        if self._conversation and not is_passive and not self._parts.is_in_part:
            return self._conversation._suspend(wait)
        return self._parts.suspend(wait)

    async def answer(self, update: Update, kind: str, value: object) -> None:
        if update.id not in self._unanswered:
            raise RuntimeError(f"this update {update.name!r} has been answered already")

        async def work() -> object:
            return value

        await self._parts.run(
            ReservedPart(f"reply:{update.id}", kind=kind, input=update.id, by_name=True), work, (), Any
        )
        self._unanswered.pop(update.id, None)

    def register(self, name: str, function: Callable[[Any], Any], takes: Any) -> None:
        _check_name(name)
        if not callable(function):
            raise TypeError(f"expected a function that takes the payload and returns the reply, got {function!r:.200}")
        if self._parts.is_in_part:
            text = "`task.on_update` waits for updates, which a part cannot: call it in the handler"
            raise TaskFailed(text, code="wait_in_part", permanent=True)
        if name not in self._functions:
            self._start(self._listen(name))
        self._functions[name] = function, takes

    def _start(self, branch: Coroutine[Any, Any, None]) -> None:
        asyncio.create_task(branch).add_done_callback(lambda ended: ended.cancelled() or ended.exception())

    async def _listen(self, name: str) -> None:
        # Each strand may sleep or wait for a signal, whatever the others do.
        racing.set(True)
        try:
            while True:
                update = await self.receive(name, None, is_passive=True)
                self._strands.alive.add(update)
                self._start(self._serve(update))
        except Exception as error:
            self._parts.fail(error)

    async def _serve(self, update: Update) -> None:
        strands.current.set(update)
        try:
            if self._conversation:
                await self._conversation._after_wait(f"update:{update.id}", by_name=True)
            await self._call(update, *self._functions[update.name])
            if self._conversation:
                await self._conversation._before_wait(f"update:{update.id}", by_name=True)
        except Exception as error:
            self._parts.fail(error)
        except asyncio.CancelledError:
            self._parts.fail(TaskFailed(f"something that the update {update.name!r} waited for was canceled"))
        else:
            self._strands.alive.discard(update)
            self._parts.wake()

    async def _call(self, update: Update, function: Callable[[Any], Any], takes: Any) -> None:
        try:
            reply = function(update.payload if takes is None else update.payload_as(takes))
            reply = await reply if inspect.isawaitable(reply) else reply
        except TaskFailed as failed:
            if not is_permanent(failed):
                raise
            await update.refuse(str(failed))
        else:
            await update.reply(reply)

    async def finish(self, how: str) -> None:
        """Leaves no update without an answer, before the handler's saved results are gone."""
        self._ending.add(strands.current.get())
        if not self._strands.alive <= self._ending:
            await self._parts.suspend(Wait("until", None, condition=lambda: self._strands.alive <= self._ending))
        while self._unanswered:
            await next(iter(self._unanswered.values())).refuse(f"the handler has {how} without a reply")

    def questions(self) -> list[OpenQuestion]:
        return [OpenQuestion(wait.fields["prompt"], wait.value, wait) for wait in self._strands.questions.values()]

    async def withdraw(self, question: OpenQuestion | None, reason: str) -> bool:
        if self._parts.is_in_part:
            text = (
                "a part cannot withdraw a question, because it does not run again: call `task.withdraw` in the handler"
            )
            raise TaskFailed(text, code="wait_in_part", permanent=True)
        asked, has_withdrawn = self._strands.questions, False
        for call in [call for call, wait in asked.items() if question is None or wait is question._wait]:

            async def is_open(call: object = call) -> bool:
                return call in asked

            if await self._parts.run(ReservedPart("withdraw", kind="withdrawal", input=call.stored), is_open, (), None):
                self._strands.withdraw(call, Decision("reject", None, reason or _WITHDRAWN, None))
                self._parts.wake()
                has_withdrawn = True
        return has_withdrawn


def _check_name(name: str) -> None:
    if not isinstance(name, str) or not 1 <= len(name.encode(errors="replace")) <= _NAME_BYTES_MAX:
        raise ValueError(f"expected 1 to {_NAME_BYTES_MAX} bytes as the name of an update, got {name!r:.200}")
