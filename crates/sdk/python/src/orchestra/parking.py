"""Handlers that stay in memory while their tasks wait. If each wait ended them, their cost would grow with its square.

A parked handler holds no task, so it may be dropped at any time: it then ends as any other does at a wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from . import wire
from .cache import Cache
from .parts import Work
from .saver import Result, Send
from .task import Task

# A run is parked only if it has replayed this many results. Fewer cost little, and so tests still meet replays.
RESULTS_MIN = 16
# Limits of all parked runs. Their inputs and results stand for their memory. Those that were parked first give way.
_RUNS_MAX, _BYTES_MAX = 1000, 128 << 20
# Seconds for which a run stays, and the same if it may hold something that others need, such as a lock.
_STAY, _STAY_HOLDING = 600.0, 1.0
_SWEEP_INTERVAL = 0.5


@dataclass(eq=False)
class Run:
    """A run of a handler that may outlast its assignment."""

    task: Task
    terms: tuple[object, ...]
    ended: asyncio.Task[Result]
    last: wire.SavedResult | None = None
    """The cache's last result when it was parked. The cache keeps this very object only within the same history."""
    size: int = 0
    parked_at: float = 0.0
    holds_nothing: bool = False


def _terms(assigned: wire.Task) -> tuple[object, ...]:
    """What a handler was told that may change under the same results, as by a retry with a corrected workflow."""
    limits = assigned.timeout_ms, assigned.resources.memory_bytes, assigned.resources.millicpus
    return assigned.queue, assigned.attempt, assigned.idempotency_key, assigned.input_json, limits


class Parking:
    """Parked runs by the keys of their journals."""

    def __init__(self, cache: Cache) -> None:
        self._cache = cache
        self._runs: dict[str, Run] = {}
        self._size = 0
        # Dropped runs that are still cleaning up, with their keys.
        self._ending: dict[asyncio.Task[Result], str] = {}
        self._sweep_timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    def start(self, assigned: wire.Task, task: Task, handler: Work) -> Run:
        task._parts.allow_parking()
        return Run(task, _terms(assigned), asyncio.create_task(task._parts.handle(handler)))

    async def resume(
        self,
        assigned: wire.Task,
        saved: list[wire.SavedResult],
        send: Send,
        note_usage: Callable[[Result], None],
        write: Callable[[str], None],
    ) -> Run | None:
        """Lets the task's parked run go on. If there is none that fits, the earlier runs have ended on return."""
        key = assigned.journal.key
        if (run := self._take(key)) is not None:
            count = run.task._parts.journal.count
            fits = run.terms == _terms(assigned) and len(saved) >= count and saved[count - 1] is run.last
            if fits and run.task._parts.resume(assigned.id, saved[count:], send, note_usage):
                # The task is frozen only for the handler.
                vars(run.task).update(id=assigned.id, traceparent=assigned.traceparent, _write=write)
                return run
            self._end(key, run)
        if ending := [ended for ended, its_key in self._ending.items() if its_key == key]:
            await asyncio.wait(ending)
        return None

    async def outcome(self, assigned: wire.Task, run: Run) -> Result:
        """Waits until a run has ended or is parked, and returns the fields of the task's outcome."""
        parts, key = run.task._parts, assigned.journal.key
        try:
            await asyncio.wait([run.ended, parts.parked], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            run.ended.cancel()
            raise
        if not parts.parked.done():
            return run.ended.result()
        run.last, size = self._cache.last(assigned.id, parts.journal.count)
        run.size = size + len(assigned.input_json)
        if run.last is None or run.size > _BYTES_MAX or self._is_closed:
            parts.unpark()
            return await run.ended
        self._drop(key)
        while len(self._runs) >= _RUNS_MAX or self._size + run.size > _BYTES_MAX:
            self._drop(next(iter(self._runs)))
        run.parked_at, run.holds_nothing = asyncio.get_running_loop().time(), False
        self._runs[key] = run
        self._size += run.size
        self._sweep_later()
        return parts.parked.result()

    def close(self) -> None:
        """Drops all runs, and parks no more."""
        self._is_closed = True
        self.drop_all()

    def drop_all(self) -> None:
        for key in list(self._runs):
            self._drop(key)

    async def wait_closed(self) -> None:
        if self._ending:
            await asyncio.wait(self._ending)

    def _take(self, key: str) -> Run | None:
        if (run := self._runs.pop(key, None)) is not None:
            self._size -= run.size
        return run

    def _drop(self, key: str) -> None:
        if (run := self._take(key)) is not None:
            self._end(key, run)

    def _end(self, key: str, run: Run) -> None:
        run.task._parts.unpark()
        self._ending[run.ended] = key
        run.ended.add_done_callback(self._ending.pop)

    def _sweep_later(self) -> None:
        if self._runs and self._sweep_timer is None:
            self._sweep_timer = asyncio.get_running_loop().call_later(_SWEEP_INTERVAL, self._sweep)

    def _sweep(self) -> None:
        self._sweep_timer, now = None, asyncio.get_running_loop().time()
        for key, run in list(self._runs.items()):
            if now - run.parked_at >= _STAY_HOLDING:
                run.holds_nothing = run.holds_nothing or not run.task._parts.may_hold()
                if not run.holds_nothing or now - run.parked_at >= _STAY:
                    self._drop(key)
        self._sweep_later()
