"""The order in which results reach a handler.

One task hands out all results: one at a time, in the order of the journal, and each only when the handler has done all
that it can with the one before. So a handler sees the same interleaving in every run.

A handler that makes one new part after another has no interleaving, and so needs no such task: each output is sent as
its part ends, and handed out as the answer arrives.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import heapq
import json
import logging
import math
from collections.abc import Callable
from typing import Any

from . import branches, holding, skipped, wire
from .failure import TaskFailed, describe, failure
from .journal import Call, Journal, Record, Scope, ignored
from .requests import resolve
from .saver import Result, Saver, Send
from .strands import Strands
from .values import SMALL_CHARS_MAX, from_json

_log = logging.getLogger("orchestra")

# All times are in seconds.
# How long a result that nobody asks for holds back the later ones, while a branch may be on its way to it.
_PATIENCE = 5.0
# The same if the very branch that saved it is still busy.
_PATIENCE_WITH_OWNER = 60.0
# How long a wait leaves to branches that are busy outside of parts, and how often those are looked at.
_SETTLE = 0.01
# How long the parts beside a failure may go on. They might wait for what has failed.
_SIBLINGS = 20.0
# After this time, the log names the parts that keep a task from ending or waiting.
_SLOW = 60.0
# A turn ends after this many rounds of the loop if its queue cannot be read, and in any case after the second number.
_ROUNDS_BLIND, _ROUNDS_MAX = 32, 1000
# Reading a longer queue would cost more than the rounds that it saves.
_QUEUE_LEN_MAX = 256
_BATCH_CHARS_MAX = 256 << 10


class Suspended(BaseException):
    """Ends a handler whose outcome is decided, such as one that waits. Its task is handed out again after the wait."""


class Pump:
    """Saves the results of one run of a handler, and lets its calls go on."""

    def __init__(self, task: str, journal: Journal, send: Send, what: str, timeout: float | None) -> None:
        self.saver = Saver(task, journal, send)
        self._what = what
        # A result that is never asked for must not cost the attempt.
        self._patience_max = timeout / 2 if timeout else math.inf
        self._loop = asyncio.get_running_loop()
        self.journal = journal
        self.id = object()
        """Marks the branches of this run. If they referred to it, only the garbage collector could free it."""
        self.root = journal.scope(None, branches.Branches(self.id))
        self.active: dict[Scope, None] = {}
        """Scopes with calls that wait for a saved result, or for their turn to begin."""
        self.awaited: dict[Call, None] = {}
        self.running: dict[Call, asyncio.Task[Any] | None] = {}
        self.finished: list[tuple[Call, Result]] = []
        """Results of this run that are neither saved nor delivered."""
        self.waits: dict[Call, Result] = {}
        """Calls that would give the task back, each with an outcome, or with a member of `waits` in one."""
        self.strands = Strands()
        self.is_over = self.is_closed = False
        self.outcome: Result | None = None
        """Set once it no longer depends on the handler."""
        self.may_park = False
        self.refuses_repeats = True
        self._recorded: list[tuple[Call, Result]] = []
        self._delivering: asyncio.Task[None] | None = None
        self._has_threads = False
        self._watcher: asyncio.Future[None] | None = None
        self._stalled_since: float | None = None
        self._waited_in_vain = 0.0

    @functools.cached_property
    def parked(self) -> asyncio.Future[Result]:
        """The outcome, while the handler is left at its waits and has no task."""
        return self._loop.create_future()

    @functools.cached_property
    def _changed(self) -> asyncio.Event:
        return asyncio.Event()

    def close(self) -> None:
        """Cancels whatever is left of the run."""
        self.is_closed = True
        for future in {self._delivering, *self.running.values(), *[call.answer for call in self.awaited]}:
            if future is not None:
                future.cancel()
        self._delivering = self.root.branches.task = None

    def claim(self, call: Call) -> None:
        """Lets a call wait for the delivery of its saved result."""
        records = [record for record in (call.record, call.cancellation) if record is not None]
        for record in records:
            record.is_claimed = True
        call.scope.held.pop(call, None)
        heapq.heappush(call.scope.claims, (records[-1].position, call))

    def unpark(self) -> None:
        """Ends a parked handler, as its waits would have."""
        self._decide(self.parked.result(), Suspended(), list(self.awaited))

    def resume(self, task: str, saved: list[wire.SavedResult], send: Send) -> bool:
        """Lets a parked handler go on with the results since then, unless a replay might take another way."""
        if self.outcome or self.is_closed:
            return False
        waits, others = {call.stored: call for call in self.waits}, []
        for record in self.journal.extend(saved):
            if call := waits.pop(record.saved.name, None):
                self.journal.assign(record, call)
                self.claim(call)
            else:
                others.append(record)
        # Another worker has saved these. A replay might give them to calls that this run has made already.
        stems = {call.stem for call in waits.values()} if others else ()
        assert self.journal.missed is not None, "the run may be parked"
        if any(record.saved.name in self.journal.missed or record.stem in stems for record in others):
            return False
        self.saver.task, self.saver.send, self.parked = task, send, self._loop.create_future()
        self.active[self.root] = None
        self.wake()
        return True

    def call_from_thread(self, function: Callable[..., None], *arguments: object) -> None:
        """Has the loop call something before it saves an output that comes later."""
        self._has_threads = True
        self._loop.call_soon_threadsafe(function, *arguments)

    def fail(self, error: BaseException) -> None:
        """Fails the attempt for a branch that the handler does not await."""
        if not (self.is_over or self.is_closed or self.outcome):
            if not isinstance(error, TaskFailed) or error.__cause__:
                _log.error("%s failed", self._what, exc_info=error)
            self._decide(describe(error), Suspended(), list(self.awaited))

    def refuse(self, refused: TaskFailed) -> None:
        """Ends the task with a failure, whatever the handler does with it."""
        self._decide(failure(refused.code, str(refused), refused.permanent), refused, list(self.awaited))

    def _decide(self, outcome: Result, error: BaseException, calls: list[Call]) -> None:
        if self.outcome is None:
            self.outcome = outcome
            resolve(self._watcher)
            for call in calls:
                if call.answer is not None and not call.answer.done():
                    call.answer.set_exception(error)

    async def until(self, task: asyncio.Task[Any], timeout: float | None = None) -> None:
        """Waits until a task has ended, or the outcome is decided."""
        if self.outcome is None:
            watcher = self._watcher = self._loop.create_future()
            task.add_done_callback(lambda _: resolve(watcher))
            await (watcher if timeout is None else asyncio.wait([watcher], timeout=timeout))

    async def settle(self, has_failed: bool) -> None:
        """Waits until no part is running, such as those beside one that has failed. The handler has ended."""
        self.is_over = True
        if has_failed:
            for call in self.root.held:
                if call.answer is not None:
                    call.answer.cancel()
        if self.awaited or self.running or self.finished or self.saver.notes or self.root.branches.alive:
            self.wake()
            assert self._delivering is not None, "the run is not closed"
            await self.until(self._delivering, _SIBLINGS if has_failed else None)
            if self.running and self.outcome is None:
                _log.warning("%s has failed; canceling its parts %s", self._what, self._running_names())

    def _running_names(self) -> str:
        return ", ".join(repr(call.name) for call in self.running)

    def wake(self) -> None:
        """Sees to it that whatever has become due is done."""
        if self.may_park and self.parked.done():
            # Something else than a result has moved the handler, which must do nothing without its task.
            self.unpark()
        if self._delivering is not None:
            self._changed.set()
        elif self.is_closed:
            return
        elif self.finished and self._has_lone_output():
            self._save_lone_output()
        elif self.finished or self.active or self.waits or self.saver.notes or self.is_over:
            # In a context of its own, so that it does not count as a branch. Never eagerly, in the midst of a turn.
            self._delivering = contextvars.Context().run(asyncio.Task, self._deliver(), loop=self._loop)

    def _has_lone_output(self) -> bool:
        """Whether all that is due is an output which nothing can overtake, and which needs no thread to be decoded."""
        if len(self.finished) != 1 or self.saver.unanswered or self._has_threads or self.is_over or self.outcome:
            return False
        return self._is_sequential() and 0 < len(self.finished[0][1].get("output_json", "")) <= SMALL_CHARS_MAX

    def _save_lone_output(self) -> None:
        call, result = self.finished[0]
        try:
            self.saver.begin([*self._take_failures(call.scope), result], self._deliver_lone_output)
        except Exception as error:
            self._give_up(error)

    def _deliver_lone_output(self, saved: wire.Saved) -> None:
        try:
            self.saver.end(saved)
            call, result = self.finished.pop(0)
            if call.needs_decoding:
                call.output = json.loads(result["output_json"])
            resolve(call.answer)
        except Exception as error:
            self._give_up(error)
        if self._delivering is not None:
            self._changed.set()

    async def _deliver(self) -> None:
        try:
            # A lone output goes first, even if its call has been canceled since.
            while self.saver.unanswered:
                self._changed.clear()
                await self._changed.wait()
            while self.outcome is None:
                await self._turn()
                self._changed.clear()
                if await self._step():
                    continue
                if self.is_over and not self.running and not self.active:
                    return
                if self._is_sequential() and not (self.awaited or self.active or self.is_over):
                    # The next output may be a lone one again.
                    self._delivering = None
                    return
                await self._pause()
        except Exception as error:
            self._give_up(error)

    def _give_up(self, error: Exception) -> None:
        if isinstance(error, TaskFailed):
            self.refuse(error)
        else:
            _log.error("%s failed", self._what, exc_info=error)
            self._decide(describe(error), Suspended(), list(self.awaited))

    async def _turn(self) -> None:
        """Waits until the handler can go no further without a timer or I/O."""
        if self._is_sequential():
            return
        # The standard loops have this queue of what runs next. Others get a fixed number of rounds.
        queue = getattr(self._loop, "_ready", None)
        for rounds in range(1, _ROUNDS_MAX):
            await asyncio.sleep(0)
            if queue is None or len(queue) > _QUEUE_LEN_MAX:
                if rounds >= _ROUNDS_BLIND:
                    return
            elif not any(self._owns(handle) for handle in queue.copy()):
                return

    def _is_sequential(self) -> bool:
        """Whether the handler does one thing at a time. Then there is no order to keep, and no turn to wait for."""
        return not self.root.branches.alive and len(self.awaited) + len(self.running) <= 1

    def may_begin_at_once(self, call: Call) -> bool:
        """Whether a call without a saved result has nothing to wait for, and could not adopt one."""
        root = self.root
        if root.passed and (call.kind or call.may_have_run):
            return False
        is_alone = call.scope is root and not (root.branches.alive or self.awaited) and self._is_quiet()
        return is_alone and not (root.failures or root.objections or self.journal.unowned_count or root.next_expected())

    def _owns(self, handle: Any) -> bool:
        found = handle._context.get(branches.current)
        return found is not None and found.branches.owner is self.id

    async def _pause(self) -> None:
        """Waits until there may be something to do."""
        is_held_up = self.is_over or self._has_waits()
        timer = None
        if self.active:
            timer = self._loop.call_later(_SETTLE, self._changed.set)
        elif is_held_up:
            text = "%s cannot end or wait while these parts are running: %s"
            timer = self._loop.call_later(_SLOW, lambda: _log.warning(text, self._what, self._running_names()))
        elif self.waits and not self.running:
            text = "%s gets no update while it waits outside of parts, as for a lock or an event: use `task.wait_until`"
            timer = self._loop.call_later(_SLOW, _log.warning, text, self._what)
        try:
            await self._changed.wait()
        finally:
            if timer is not None:
                timer.cancel()

    async def _step(self) -> bool:
        """Does the next thing that is due. Returns whether there was one."""
        if self.strands.release():
            return True
        for scope in list(self.active):
            if (due := self._replay(scope)) is not None:
                await _hand_over(due, due.record.saved.output_json if due.record else "")
            if due is not None or await self._begin(scope):
                self._stalled_since = None
                return True
            if not scope.claims and not scope.held:
                del self.active[scope]
        if not self.active:
            self._stalled_since = None
        if self._recorded:
            await self._deliver_recorded()
        elif self.finished:
            await self._record()
        elif self.saver.notes:
            await self.saver.save([])
        elif not self.is_over and self._is_quiet() and self._has_waits():
            await self._end_with_waits()
        else:
            return False
        return True

    def _has_waits(self) -> bool:
        return bool(self.waits) and self.strands.are_waiting(self.waits)

    def _is_quiet(self) -> bool:
        return not (self.running or self.active or self.finished or self._recorded)

    def _replay(self, scope: Scope) -> Call | None:
        """Takes the call that gets the next saved result of a scope, if that is due."""
        is_idle = False
        while scope.claims or scope.held:
            if scope.claims and not scope.claims[0][1].is_awaited:
                heapq.heappop(scope.claims)
                continue
            expected = scope.next_expected()
            if scope.claims and (expected is None or scope.claims[0][0] < expected.position):
                return None if self._is_update_early(scope) else self._take_claim(scope)
            if expected is None:
                adopting = [call for call in scope.held if self.journal.adopt_passed_over(call)]
                for call in adopting:
                    self.claim(call)
                if not adopting:
                    break
            elif self._is_out_of_patience(scope, expected) or (is_idle := is_idle or scope.branches.are_idle()):
                scope.expected.popleft()
                if adopter := self.journal.adopt(scope, expected):
                    self.claim(adopter)
                    continue
                scope.passed.append(expected)
                if expected.objection():
                    scope.objections.append(expected)
            else:
                break
        return None

    def _is_update_early(self, scope: Scope) -> bool:
        """Whether the next saved result is an update that the handler is not ready for."""
        if not scope.claims or not scope.claims[0][1].is_passive or self.is_over:
            return False
        expected = scope.next_expected()
        is_next = expected is None or scope.claims[0][0] < expected.position
        return is_next and not self.strands.may_receive(self.awaited)

    def _take_claim(self, scope: Scope) -> Call | None:
        call = scope.claims[0][1]
        if call.cancellation is not None:
            # What canceled it, such as a timeout, should do so again. A new release may no longer do that.
            if self._stalled() < json.loads(call.cancellation.saved.output_json) + _PATIENCE and not self.is_over:
                return None
            if self.is_over and call.answer is not None:
                call.answer.cancel()
        heapq.heappop(scope.claims)
        self.journal.note_delivery(call)
        skipped.note_delivery(call)
        return call

    def _stalled(self) -> float:
        """How long a call has been held back since the last delivery."""
        if self._stalled_since is None:
            self._stalled_since = self._loop.time()
        return self._loop.time() - self._stalled_since

    def _is_out_of_patience(self, scope: Scope, expected: Record) -> bool:
        patience = _PATIENCE_WITH_OWNER if scope.branches.is_busy(expected.branch) else _PATIENCE
        patience = min(patience, self._patience_max)
        if self._stalled() >= patience:
            # The handler has dropped a part, and may have dropped many.
            self._waited_in_vain = max(self._waited_in_vain, patience)
        return self.is_over or self._waited_in_vain >= patience

    async def _begin(self, scope: Scope) -> bool:
        """Lets the calls without a saved result begin, once the saved ones are through."""
        if self._is_update_early(scope):
            # Such a part has to run again before its strand comes to the wait in which the update has found it.
            calls = [call for call in scope.held if call.may_have_run]
        else:
            calls = [] if scope.claims or scope.next_expected() is not None else list(scope.held)
        if not calls:
            return False
        self._check_objections(scope, calls)
        scope.has_rerun |= any(call.may_have_run for call in calls)
        if self.refuses_repeats:
            first, calls = calls[0], [call for call in calls if not skipped.repeated(call, self.journal)]
            if not calls:
                self._refuse_repetition(first)
                return False
        # The next worker must not take another way than this one.
        await self.saver.save(self._take_failures(scope))
        for call in calls:
            scope.held.pop(call, None)
            resolve(call.answer)
        return True

    def _refuse_repetition(self, call: Call) -> None:
        """Raises, unless another branch may be on its way to the result that a call would repeat."""
        if self.finished or self._recorded or (found := skipped.repeated(call, self.journal)) is None:
            return
        outer, record = found
        branches = outer.scope.branches
        # Some frameworks never look idle, so only these signs of a late branch are worth the long wait.
        is_of_other = record.branch not in ("", outer.branch) or (outer is call and branches.is_busy(record.branch))
        patience = _PATIENCE_WITH_OWNER if is_of_other or holding.has_timer(outer.scope) else _PATIENCE
        if self.is_over or branches.are_idle() or self._stalled() >= min(patience, self._patience_max):
            raise skipped.changed(call, record)

    def _check_objections(self, scope: Scope, calls: list[Call]) -> None:
        """Any new part may be the very thing that a person has objected to."""
        record = next((record for record in scope.objections if record.call is None), None)
        part = next((call for call in calls if call.is_part), None)
        # A part that ends unsaved has to run again before the handler comes to the question that follows it.
        if record and part and not any(call.may_pass_unsaved for call in [*calls, *self.running]):
            raise ignored(part.name, record.stem or record.saved.name)

    def _take_failures(self, scope: Scope) -> list[Result]:
        failures, scope.failures = scope.failures, []
        # A function that has ended has not gone on.
        has_ended = self.is_over if scope is self.root else scope.branches.task is None
        return [] if has_ended else failures

    async def _record(self) -> None:
        """Delivers the next failure, or saves the next outputs."""
        call, result = self.finished[0]
        if "failure" in result:
            self.finished.pop(0)
            if resolve(call.answer):
                call.scope.failures.append(result)
            return
        calls, results, size = [], [], 0
        for call, result in self.finished:
            if "failure" in result or size > _BATCH_CHARS_MAX:
                break
            calls.append(call)
            results += [*self._take_failures(call.scope), result]
            part = result.get("part", {})
            size += len(result["name"]) + len(result["output_json"]) + len(part.get("input_json", ""))
            size += sum(len(item["text"]) for item in part.get("items", ()))
        await self.saver.save(results)
        self._recorded, self.finished = self.finished[: len(calls)], self.finished[len(calls) :]
        await self._deliver_recorded()

    async def _deliver_recorded(self) -> None:
        call, result = self._recorded.pop(0)
        await _hand_over(call, result["output_json"])

    async def _end_with_waits(self) -> None:
        if not self.root.branches.are_idle():
            await asyncio.sleep(_SETTLE)
        waits = {call: wait for call, wait in self.waits.items() if call.is_awaited}
        renewal = next((wait for wait in waits.values() if "renew_json" in wait), None)
        outcome = renewal or {"waits": {"waits": [wait for call, wait in waits.items() if not call.is_local]}}
        if not self._changed.is_set():
            await self.saver.save(self._take_failures(self.root), before_wait="renew_json" not in outcome)
        # Otherwise a branch has done something meanwhile.
        if not self._changed.is_set() and waits and all(call.is_awaited for call in waits):
            if self.may_park and not renewal and not holding.has_timer(self.root):
                self.parked.set_result(outcome)
                await self._changed.wait()
            else:
                self._decide(outcome, Suspended(), list(waits))


async def _hand_over(call: Call, output_json: str) -> None:
    """Lets a call go on with its output. If the call decoded a large one itself, later results would overtake it."""
    if output_json and call.needs_decoding and call.is_awaited:
        call.output = await from_json(output_json)
    resolve(call.answer)
