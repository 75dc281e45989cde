"""A handler, the parts whose results it saves, and the waits between them."""

from __future__ import annotations

import asyncio
import json
import logging
import sys
from collections.abc import Awaitable, Callable, Coroutine
from functools import cached_property, partial
from typing import Any, NoReturn

from . import branches, holding, kept, skipped, strands, trials, wire
from .failure import TaskFailed, build, describe, encode, failure, restore, unsavable
from .journal import Call, Journal, Record, Scope
from .options import Part, Usage, usage_fields, with_retries
from .processes import is_interrupt
from .published import Publisher
from .pump import Pump, Suspended
from .saver import Result, Send
from .strands import Strands
from .transcript import Transcript, is_private, privately
from .values import SCALARS, NotJson, TooLarge, is_unicode, small_json, to_json
from .waits import Wait, racing

_log = logging.getLogger("orchestra")

# Seconds that a handler has to end by itself once its outcome is decided: after a wait of its own, and otherwise.
_CLEANUP, _CLEANUP_BRANCH = 10.0, 1.0

Work = Callable[[], Awaitable[Any]]


class Parts:
    """One run of a handler."""

    def __init__(
        self,
        task: str,
        journal: Journal,
        send: Send,
        what: str,
        timeout: float | None,
        concurrent_waits: bool = False,
        note_usage: Callable[[Result], None] = lambda _: None,
    ) -> None:
        self._what = what
        self._note_usage = note_usage
        self._has_concurrent_waits = concurrent_waits
        self._loop = asyncio.get_running_loop()
        self._began = self._loop.time()
        self._pump = Pump(task, journal, send, what, timeout)
        self._cleanup = _CLEANUP_BRANCH
        self.trial: trials.Ask | None = None
        """Set if the task belongs to a trial."""

    async def handle(self, handler: Work) -> Result:
        """Runs the handler, and returns the fields of the task's outcome."""
        branches.watch(self._loop)
        handling = self._loop.create_task(self._call_handler(handler))
        try:
            await self._pump.until(handling)
            if (decided := self._pump.outcome) is None:
                outcome = _canceled() if handling.cancelled() else handling.result()
                await self._pump.settle("failure" in outcome)
                return self._pump.outcome or outcome
            await asyncio.wait([handling], timeout=self._cleanup)
            if handling.cancel():
                await asyncio.wait([handling], timeout=_CLEANUP_BRANCH)
            return decided
        finally:
            self._pump.close()
            handling.cancel()

    def allow_parking(self) -> None:
        """Lets waits set `parked` instead of ending the handler. `resume` or `unpark` has to follow."""
        self._pump.may_park, self.journal.missed = True, set()

    def allow_repeats(self) -> None:
        """For a run in which no part begins, and which is to find all that would."""
        self._pump.refuses_repeats = False

    @property
    def is_check(self) -> bool:
        """Whether this is such a run. It must change nothing."""
        return not self._pump.refuses_repeats

    @property
    def parked(self) -> asyncio.Future[Result]:
        return self._pump.parked

    def may_hold(self) -> bool:
        return holding.may_hold(self._pump.root.branches)

    def unpark(self) -> None:
        self._pump.unpark()

    def resume(
        self, task: str, saved: list[wire.SavedResult], send: Send, note_usage: Callable[[Result], None]
    ) -> bool:
        """Goes on under a new assignment with the results that are new, if that is possible."""
        if not self._pump.resume(task, saved, send):
            return False
        self._note_usage, self._began = note_usage, self._loop.time()
        return True

    @property
    def is_in_part(self) -> bool:
        return self._scope() is not self._pump.root

    @property
    def journal(self) -> Journal:
        return self._pump.journal

    @property
    def strands(self) -> Strands:
        return self._pump.strands

    def wake(self) -> None:
        self._pump.wake()

    def fail(self, error: BaseException) -> None:
        self._pump.fail(error)

    @cached_property
    def _publisher(self) -> Publisher:
        return Publisher(self._pump)

    @property
    def transcript(self) -> Transcript | None:
        """That of the part which the caller is in."""
        return self._scope().transcript

    @transcript.setter
    def transcript(self, transcript: Transcript | None) -> None:
        self._scope().transcript = transcript

    def refuse(self, refused: TaskFailed) -> NoReturn:
        """Ends the task with a failure, even if a framework catches it. Works in any thread."""
        if self._is_at_home():
            self._pump.refuse(refused)
        else:
            self._pump.call_from_thread(self._pump.refuse, refused)
        raise refused

    def publish(self, name: str, text: str) -> None:
        """Works in any thread."""
        if self._is_at_home():
            self._publisher.set(name, text)
        else:
            self._pump.call_from_thread(self.publish, name, text)

    def run(self, part: Part, work: Work, data: tuple[Any, ...], returns: Any) -> Coroutine[Any, Any, Any]:
        """`data` is what the part is given. It tells apart the calls of different branches."""
        if is_private():
            work = partial(privately, work)
        if not self._is_at_home():

            async def from_afar() -> Any:
                # An async function belongs to the loop that awaits the part.
                loop = asyncio.get_running_loop()
                there = work if loop is self._loop else lambda: _in_loop(loop, work)
                return await _in_loop(self._loop, lambda: self.run(part, there, data, returns))

            return from_afar()
        return self._run(self._call(part.name, part, data, part.by_name), part, work, returns)

    def suspend(self, wait: Wait) -> Coroutine[Any, Any, Any]:
        """Returns the result of a wait, or raises `TimeoutError`."""
        if not self._is_at_home():
            return _in_loop(self._loop, lambda: self.suspend(wait))
        return self._suspend(self._call(wait.name, by_name=wait.by_name), wait)

    async def renew(self, input_json: str) -> NoReturn:
        async def give_back() -> None:
            call = Call("renew", self._scope(), is_part=False)
            call.refusal, call.waits_alone = _refuse_wait(call), True
            await self._admit(call)
            await self._give_back(call, {"renew_json": input_json})

        await _in_loop(self._loop, give_back)
        raise Suspended

    def report_usage(self, usage: Usage) -> None:
        if not self.is_in_part:
            raise RuntimeError("report usage inside the part that calls the model, or every replay would count it")
        self._note_usage(fields := usage_fields(usage))
        self._scope().usages.append(fields)

    async def _call_handler(self, handler: Work) -> Result:
        self._pump.root.branches.task = asyncio.current_task(self._loop)
        branches.current.set(self._pump.root)
        try:
            output = await handler()
            self._pump.is_over = True
            return {"output_json": await encode(output)}
        except asyncio.CancelledError:
            return _canceled()
        except BaseException as error:
            if is_interrupt(error):
                raise
            if not self._pump.outcome and (not isinstance(error, TaskFailed) or error.__cause__):
                _log.exception("%s failed", self._what)
            return describe(error)
        finally:
            self._pump.is_over = True

    def _is_at_home(self) -> bool:
        try:
            return asyncio.get_running_loop() is self._loop
        except RuntimeError:
            return False

    def _scope(self) -> Scope:
        found = branches.current.get()
        return found if found is not None and found.branches.owner is self._pump.id else self._pump.root

    def _call(self, name: str, part: Part | None = None, data: tuple[Any, ...] = (), by_name: bool = False) -> Call:
        """Names a call when it is made, because asyncio may start the tasks that await calls in any order."""
        scope = self._scope()
        call = Call(name, scope, is_part=part is not None, may_pass_unsaved=bool(part and part.unsaved))
        if not isinstance(name, str) or not is_unicode(name):
            text = f"{name!r:.200}: expected a string of Unicode characters as the name"
            call.refusal = TaskFailed(text, code="invalid_name", permanent=True)
        elif self._pump.is_over and scope is self._pump.root:
            call.refusal = asyncio.CancelledError()
        elif not call.is_part:
            call.refusal = _refuse_wait(call)
        if call.refusal is None:
            call.branch = "" if by_name else scope.branches.current_id()
            if call.branch or self._pump.journal.has_format:
                call.data = branches.fingerprint(*() if by_name else data)
            try:
                self._pump.journal.name(call, is_alone=not scope.branches.callers)
            except TaskFailed as ambiguous:
                self._pump.refuse(ambiguous)
                call.refusal = ambiguous
            call.after, call.after_paid = scope.reached, scope.reached_paid
            if part is not None and (part.kind or part.unsaved):
                skipped.classify(call, part, self._pump.journal)
        return call

    async def _admit(self, call: Call) -> Record | None:
        """Waits for the turn of a call. Returns its saved result, or `None` if it is to begin."""
        if call.refusal is not None or self._pump.outcome or self._pump.is_closed:
            # A handler that catches everything in a loop must not block the worker, or keep it busy for ever.
            await asyncio.sleep(_CLEANUP_BRANCH if self._pump.is_closed else 0)
            raise call.refusal or (Suspended() if self._pump.outcome else asyncio.CancelledError())
        if call.cancellation is not None or call.record is not None:
            self._pump.claim(call)
        elif call.is_part and self._pump.may_begin_at_once(call):
            return None
        else:
            call.scope.held[call] = None
        self._pump.active[call.scope] = None
        await self._answer(call)
        return call.record

    async def _answer(self, call: Call) -> None:
        task, waiting = asyncio.current_task(self._loop), call.scope.branches.waiting
        call.answer, call.strand = self._loop.create_future(), strands.current.get()
        self._pump.awaited[call] = None
        waiting[task] = None
        self._pump.wake()
        try:
            await call.answer
        finally:
            waiting.pop(task, None)
            del self._pump.awaited[call]
            call.scope.held.pop(call, None)
            self._pump.wake()
        if self._pump.outcome:
            raise Suspended

    async def _run(self, call: Call, part: Part, work: Work, returns: Any) -> Any:
        try:
            if (record := await self._admit(call)) is not None:
                return self._build(call, returns, _result(call, record.saved, part.raises))
            result, error = await self._work(call, part, work, returns is not None)
            if self._pump.outcome or self._pump.is_closed:
                raise Suspended if self._pump.outcome else asyncio.CancelledError
            self._pump.finished.append((call, {"name": call.stored, **result}))
            await self._answer(call)
        except asyncio.CancelledError:
            if call.canceled_as and call.record is None and call.cancellation is None:
                # The next run must not get further with this part. A timeout that did this began within this run.
                self._pump.journal.needs_format = True
                seconds = round(self._loop.time() - self._began, 3)
                call.scope.failures.append({"name": call.canceled_as, "output_json": json.dumps(seconds)})
            raise
        if error is None:
            return self._build(call, returns, _take_output(call))
        if kept.keeps_type(error, part.raises):
            raise error
        raise restore(**result["failure"], original=error)

    def _build(self, call: Call, returns: Any, output: Any) -> Any:
        if returns is None:
            return output
        try:
            return build(returns, output, f"the result of {call.name!r}")
        except TaskFailed as refused:
            # A framework that caught this would call the function again and again.
            self._pump.refuse(refused)
            raise

    async def _work(self, call: Call, part: Part, work: Work, is_typed: bool) -> tuple[Result, BaseException | None]:
        inner = self._pump.journal.scope(call, branches.Branches(self._pump.id))
        handled, began = sys.exc_info()[1], self._loop.time()
        input_json = "" if part.input is None else small_json(part.input, takes_objects=True)
        result: Result = {}
        # An earlier run may have needed more attempts, each with parts of its own.
        inner.has_rerun = part.retry is not None
        # It counts as running until its output is encoded, or a wait could end the handler without it.
        task = self._pump.running[call] = asyncio.current_task(self._loop)
        try:
            if self.trial and not trials.is_exempt(part):
                asked = trials.recorded_call(part, call.stored, input_json)
                if not (answer := await self.trial(self._pump.saver.task, {"recorded": asked})).runs:
                    result, failed = trials.outcome(answer, part)
                    return result, failed
            output = await _within(inner, task, partial(with_retries, part, part.retry, work) if part.retry else work)
        except (asyncio.CancelledError, GeneratorExit, Suspended):
            raise
        except BaseException as error:
            if is_interrupt(error) or isinstance(error, part.unsaved):
                raise
            result = describe(error, "failed", handled, kept.keeps_type(error, part.raises))
            result["failure_json"] = kept.pack(error, part.raises)
            return result, error
        else:
            result = {"output_json": await self._encode(call, output, is_typed)}
            if type(output) in SCALARS:
                call.output, call.needs_decoding = output, False
            return result, None
        finally:
            items, inner.transcript = inner.transcript.items if inner.transcript else [], None
            if part.kind or input_json or inner.usages or items:
                duration_ms = round((self._loop.time() - began) * 1000)
                described = {"kind": part.kind, "input_json": input_json, "duration_ms": duration_ms, "items": items}
                self._describe(result, described, inner)
            del self._pump.running[call]
            self._pump.wake()

    async def _encode(self, call: Call, output: object, is_typed: bool) -> str:
        try:
            return await to_json(output, takes_models=is_typed)
        except (NotJson, TooLarge) as error:
            refused = unsavable(error, f"the result of {call.name!r}")
            self._pump.refuse(refused)
            raise refused from None

    def _describe(self, result: Result, described: Result, inner: Scope) -> None:
        """A result has room for one usage, and a failure may never be saved. So any other usage is saved by itself."""
        result["part"] = described
        if inner.usages and "output_json" in result:
            described.update(kind=described["kind"] or "model", usage=inner.usages.pop())
        for usage in inner.usages:
            self._pump.saver.note_usage({"kind": "model", "usage": usage})

    async def _suspend(self, call: Call, wait: Wait) -> Any:
        wait.check()
        if wait.is_over_at_once and call.record is None and call.refusal is None and not self._pump.outcome:
            return await asyncio.sleep(0)
        while True:
            self.strands.begin(call, wait)
            try:
                record = await self._admit(call) or await self._wait(call, wait)
            except strands.Interrupted as interrupted:
                return interrupted.result
            finally:
                self.strands.end(call)
            if record.saved.WhichOneof("result") == "elapsed":
                if wait.event is not None:
                    raise wait.timed_out()
                return None
            saved = _result(call, record.saved)
            if wait.event != "question" or await wait.is_answered_by(saved):
                return wait.result(saved)
            call = self._call(wait.name, by_name=wait.by_name)

    async def _wait(self, call: Call, wait: Wait) -> Record:
        call.waits_alone = wait.event in (None, "signal") and not (racing.get() or wait.is_local)
        await self._give_back(call, await self._awaited(call, wait))
        assert call.record is not None, "only its result lets a wait go on"
        return call.record

    async def _awaited(self, call: Call, wait: Wait) -> Result:
        # While a large value is encoded, the task must not be given back without this wait, which would close it.
        self._pump.running[call] = asyncio.current_task(self._loop)
        try:
            return await wait.awaited(call.stored)
        finally:
            del self._pump.running[call]
            self._pump.wake()

    async def _give_back(self, call: Call, outcome: Result) -> None:
        """Ends or parks the handler with this outcome, once its running parts are finished."""
        waits, task = self._pump.waits, asyncio.current_task(self._loop)
        if call.waits_alone and not self._has_concurrent_waits:
            self._check_alone(call)
        waits[call] = outcome
        self._cleanup = _CLEANUP if task is self._pump.root.branches.task else _CLEANUP_BRANCH
        try:
            await self._answer(call)
        except Suspended:
            if task is not None:
                # The handler may end without awaiting this branch, and asyncio would log that.
                task.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
            raise
        finally:
            del waits[call]

    def _check_alone(self, call: Call) -> None:
        for other in self._pump.waits:
            if other.is_awaited and other.waits_alone:
                how = "`wait_any`, or `Worker(concurrent_waits=True)`"
                text = f"the handler waits for {other.name!r} already; to also wait for {call.name!r}, it needs {how}"
                raise TaskFailed(text, code="concurrent_waits", permanent=True)


async def _within(scope: Scope, task: asyncio.Task[Any] | None, work: Work) -> Any:
    """Runs the function of a part, whose own calls belong to `scope`."""
    scope.branches.task, outer = task, branches.current.get()
    branches.current.set(scope)
    try:
        return await work()
    finally:
        branches.current.set(outer)
        scope.branches.task = None


def _take_output(call: Call) -> Any:
    # The journal keeps its calls until the handler ends, but need not keep their outputs.
    output, call.output = call.output, None
    return output


def _result(call: Call, saved: wire.SavedResult, raises: kept.Exceptions = ()) -> Any:
    kind = saved.WhichOneof("result")
    if kind == "output_json":
        return _take_output(call)
    if kind == "failure":
        failed = restore(saved.failure.code, saved.failure.message, saved.failure.permanent)
        raise kept.unpack(failed, saved.failure_json, raises)
    text = f"the saved result of {call.name!r} is the end of a wait, not what the handler expects"
    raise TaskFailed(text, code="unexpected_result", permanent=True)


def _refuse_wait(call: Call) -> TaskFailed | None:
    if call.scope.part is None:
        return None
    text = f"the part {call.scope.part!r} cannot wait for {call.name!r}: wait in the handler, between two parts"
    return TaskFailed(text, code="wait_in_part", permanent=True)


def _canceled() -> Result:
    return failure("canceled", "something that the handler waited for was canceled", False)


async def _in_loop(loop: asyncio.AbstractEventLoop, work: Work) -> Any:
    """Does something in a loop that may be another thread's."""
    if loop is asyncio.get_running_loop():
        return await work()

    async def call() -> Any:
        return await work()

    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call(), loop))
