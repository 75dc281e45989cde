"""One run of a handler without a node. Its task, parts and journal are a worker's; only the connection is replaced.

A part that may not begin is *held*: the run takes it for a wait, and so can go on with a result that another has saved.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, replace
from typing import Any

from . import journal, wire
from .handlers import Handler, call_handler, new_journal, new_task, timeout
from .options import Part
from .parts import Parts, Work
from .saver import OnSaved, Result
from .task import Task
from .waits import Wait


@dataclass(eq=False)
class Call:
    """A part or a wait of the handler itself, as opposed to those inside parts."""

    inner: journal.Call
    asked: Part | Wait
    arguments: dict[object, object]
    """Those of a part's function, by their positions or names."""
    is_held: bool = False

    @property
    def name(self) -> str:
        return self.asked.name

    @property
    def kind(self) -> str:
        return "part" if isinstance(self.asked, Part) else self.asked.event or "sleep"

    @property
    def stored(self) -> str:
        """The name of its result."""
        return self.inner.record.saved.name if self.inner.record else self.inner.stored

    @property
    def key(self) -> str:
        """The same in every run, whatever the call is given."""
        return self.inner.stored.removesuffix(self.inner.data) if self.inner.branch else self.inner.stored


class Run:
    """Make one with :meth:`of`, and :meth:`close` it."""

    task: Task

    def __init__(self, handler: Handler, assigned: wire.Task) -> None:
        self._handler = handler
        self._ended: asyncio.Task[Result] | None = None
        self.saved = list(assigned.saved)
        """All results that the run knows."""
        self.calls: list[Call] = []
        self.error: Exception | None = None
        """What the handler has raised."""
        self.may_begin: Callable[[Call], bool] = lambda _: True
        """Is asked about each part without a saved result."""
        self.note_call: Callable[[Call], None] = lambda _: None
        self.write: Callable[[str], None] = lambda _: None
        """Gets the task's output."""

    @classmethod
    async def of(cls, handler: Handler, assigned: wire.Task, *, concurrent_waits: bool = False, **links: Any) -> Run:
        """`links` are further fields of the task."""
        run = cls(handler, assigned)
        saved = await new_journal(run.saved)
        parts = _Parts(run, assigned.id, saved, run._save, "the handler", timeout(assigned), concurrent_waits)

        def write(text: str) -> None:
            run.write(text)

        run.task = await new_task(assigned, parts, _report=lambda *_: None, _write=write, **links)
        return run

    @property
    def held(self) -> list[Call]:
        return [call for call in self.calls if call.is_held]

    @property
    def is_busy(self) -> bool:
        """Whether the function of a part is running."""
        return any(call.is_part for call in self.task._parts._pump.running)

    async def go(self) -> wire.Outcome:
        """Runs the handler until it has ended or waits. If it can, it stays where it waits."""
        parts = self.task._parts
        if self._ended is None:
            parts.allow_parking()
            self._ended = asyncio.create_task(parts.handle(self._handle))
        await asyncio.wait([self._ended, parts.parked], return_when=asyncio.FIRST_COMPLETED)
        return wire.Outcome(**(parts.parked.result() if parts.parked.done() else self._ended.result()))

    def resume(self, saved: list[wire.SavedResult]) -> bool:
        """Gives a run that waits all results so far, and returns whether it can `go` on with those."""
        parts, new = self.task._parts, saved[len(self.saved) :]
        if not parts.parked.done() or not parts.resume(self.task.id, new, self._save, lambda _: None):
            return False
        self.saved += new
        return True

    async def close(self) -> None:
        if self._ended is None or self._ended.done():
            return
        if self.task._parts.parked.done():
            self.task._parts.unpark()
        else:
            self._ended.cancel()
        await asyncio.wait([self._ended])

    async def _handle(self) -> Any:
        try:
            return await call_handler(self._handler, self.task)
        except Exception as error:
            self.error = error
            raise

    def _save(self, save: wire.Save, on_saved: OnSaved) -> None:
        def answer() -> None:
            if not self.task._parts._pump.is_closed:
                self.saved += save.results
                on_saved(wire.Saved())

        # As with a node, whatever else is ready runs before the answer, which is no work of the handler.
        asyncio.get_running_loop().call_soon(answer, context=contextvars.Context())


class _Parts(Parts):
    """Its methods return the coroutines of `Parts`, because the stored names of branches depend on their names."""

    def __init__(self, run: Run, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._owner = run
        self._calls: dict[journal.Call, Call] = {}

    def _call(
        self, name: str, part: Part | None = None, data: tuple[Any, ...] = (), by_name: bool = False
    ) -> journal.Call:
        call = super()._call(name, part, data, by_name)
        if part is not None:
            self._note(call, part, {**dict(enumerate(data[0])), **data[1]} if data else {})
        return call

    def _suspend(self, call: journal.Call, wait: Wait) -> Coroutine[Any, Any, Any]:
        self._note(call, wait, {})
        return super()._suspend(call, wait)

    def _note(self, inner: journal.Call, asked: Part | Wait, arguments: dict[object, object]) -> None:
        if inner.refusal is None and inner.scope is self._pump.root:
            call = self._calls[inner] = Call(inner, asked, arguments)
            self._owner.calls.append(call)
            self._owner.note_call(call)

    def _run(self, call: journal.Call, part: Part, work: Work, returns: Any) -> Coroutine[Any, Any, Any]:
        return super()._run(call, replace(part, retry=part.retry and replace(part.retry, delay=0)), work, returns)

    async def _admit(self, call: journal.Call) -> journal.Record | None:
        record, noted = await super()._admit(call), self._calls.get(call)
        if record is not None or noted is None or not call.is_part or self._owner.may_begin(noted):
            return record
        noted.is_held = True
        try:
            await self._give_back(call, {"name": call.stored})
        except asyncio.CancelledError:
            # Unless the run is over, the handler no longer wants it.
            noted.is_held = self._pump.is_closed or self._pump.outcome is not None
            raise
        noted.is_held = False
        return call.record
