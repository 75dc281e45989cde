"""Runs a handler for a test, and replays it after each of its parts and waits.

Each part is made by a run that has just replayed all before it, as after the loss of a worker. The run that it replaces
stays in memory with whatever its own part has changed there. In the end it gets the later results, and has to come to
the same end as a plain replay. So each function is called once, and state that a replay loses shows as a difference.
"""

from __future__ import annotations

import asyncio
import sys
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field

from . import differences, wire
from .chat import Chat
from .differences import ReplayDiffers
from .failure import TaskFailed, restore
from .handlers import Handler
from .offline import Call, Run
from .script import Script

# The cost of replays grows with the square of their number. After so many, a run goes on to the end.
_REPLAYS_MAX = 200
# A run that does nothing for so many ticks may be waiting for a lock that an earlier one holds. On a busy machine,
# ticks take longer than these seconds, like the run itself.
_STALL_TICKS, _TICK = 50, 0.02


@dataclass(eq=False)
class _Player:
    run: Run
    replayed: int
    """The number of results that it began with."""
    outcome: wire.Outcome = field(default_factory=wire.Outcome)
    parts: list[str] = field(default_factory=list)
    """The names of those that it has made."""
    writes: int = 0


class Rehearsal:
    """A task, from its start until it ends, starts over, or waits for what the script does not have."""

    def __init__(
        self,
        handler: Handler,
        input_json: str,
        script: Script,
        write: Callable[[str], None],
        *,
        session: str,
        replays: bool,
        concurrent_waits: bool,
        chat: Chat | None,
    ) -> None:
        self._handler, self._script, self._write = handler, script, write
        self._replays, self._concurrent_waits = replays, concurrent_waits
        key = uuid.uuid4().hex
        self._task = {"session": session, "input_json": input_json, "idempotency_key": key, "attempt": 1}
        self._calls = differences.Calls()
        self._players: list[_Player] = []
        self._leader: _Player | None = None
        self._begun: set[str] = set()
        self._writes = 0
        self._has_stalled = self._has_failed = False
        self._links = {"_call_conversation": chat._call} if chat else {}
        self.saved = [chat._opening()] if chat else []

    async def play(self) -> wire.Outcome:
        """Raises `ReplayDiffers`, or the `TaskFailed` of the handler."""
        try:
            last = await self._lead()
            self._leader, self._has_failed = None, last.outcome.HasField("failure")
            if self._replays and self.saved:
                await self._compare(last)
        finally:
            for player in self._players:
                await player.run.close()
        if self._has_failed:
            raise _failure(last)
        return last.outcome

    @property
    def _is_replaying(self) -> bool:
        return self._replays and len(self._players) <= _REPLAYS_MAX

    async def _lead(self) -> _Player:
        leader = self._leader = await self._start()
        while True:
            await self._go(leader)
            self.saved, outcome = list(leader.run.saved), leader.outcome
            if outcome.HasField("failure"):
                return leader
            if not leader.run.held:
                self._check_skipped(leader)
                if not outcome.HasField("waits") or (result := await self._script.answer(outcome.waits.waits)) is None:
                    return leader
                self.saved.append(result)
                if not self._is_replaying and leader.run.resume(self.saved):
                    continue
            if self._has_stalled and leader.run.task._parts.may_hold():
                await leader.run.close()
            leader = self._leader = await self._start()

    async def _start(self) -> _Player:
        assigned = wire.Task(id=uuid.uuid4().hex, step="test", queue="test", saved=self.saved, **self._task)
        run = await Run.of(self._handler, assigned, concurrent_waits=self._concurrent_waits, **self._links)
        player = _Player(run, len(self.saved))
        run.may_begin = lambda call: self._may_begin(player, call)
        run.write = lambda text: self._note_text(player, text)
        if self._replays:
            run.note_call = self._calls.note
        self._players.append(player)
        return player

    async def _go(self, player: _Player) -> None:
        run, going, idle = player.run, asyncio.ensure_future(player.run.go()), 0
        try:
            while not going.done():
                progress = len(run.calls), len(run.saved)
                await asyncio.wait([going], timeout=_TICK)
                idle = idle + 1 if not run.is_busy and progress == (len(run.calls), len(run.saved)) else 0
                if idle == _STALL_TICKS:
                    await self._release(player)
        finally:
            going.cancel()
        player.outcome = going.result()
        self._calls.check()

    async def _release(self, stalled: _Player) -> None:
        self._has_stalled = True
        for player in self._players:
            if player is not stalled and player.run.task._parts.may_hold():
                await player.run.close()

    def _may_begin(self, player: _Player, call: Call) -> bool:
        run = player.run
        # Such a part has to run again before the handler comes to what follows it.
        is_repeated = call.inner.may_pass_unsaved and call.key in self._begun
        if player is not self._leader or self._calls.difference:
            return is_repeated and not self._has_failed and not self._calls.difference
        if not is_repeated and not run.is_busy:
            if player.parts and len(run.saved) > player.replayed and self._is_replaying:
                return False
            self._calls.note_skipped(run, f"begins the part {call.name!r}")
        if self._calls.difference is None and not is_repeated:
            self._begun.add(call.key)
            player.parts.append(call.name)
        return self._calls.difference is None

    def _note_text(self, player: _Player, text: str) -> None:
        """What is written outside of parts comes again in each run, but counts once."""
        is_new = player.run.task.in_part
        if not is_new:
            player.writes += 1
            is_new = player.writes > self._writes
        if is_new and player is self._leader:
            self._writes = max(self._writes, player.writes)
            self._write(text)

    def _check_skipped(self, player: _Player) -> None:
        self._calls.note_skipped(player.run, differences.ending(player.outcome, player.run.held))
        self._calls.check()

    async def _compare(self, last: _Player) -> None:
        earlier, replay = list(self._players), last
        # A failure is not saved, so a replay would call its part again.
        if not self._has_failed:
            await self._go(replay := await self._start())
            if self._is_stuck(replay):
                replay = last
            self._check_skipped(replay)
        for player in earlier:
            if player.outcome.HasField("waits") and len(player.run.saved) < len(self.saved):
                if not player.run.resume(self.saved):
                    continue
                await self._go(player)
            if not self._is_stuck(player):
                self._check_same(player, replay)

    def _check_same(self, player: _Player, replay: _Player) -> None:
        states = [run.task.conversation and run.task.conversation._state for run in (player.run, replay.run)]
        if not differences.is_same(player.outcome, replay.outcome):
            one, other = (differences.ending(one.outcome, one.run.held) for one in (player, replay))
        elif states[0] != states[1] and not self._has_failed:
            one, other = (f"leaves the state {state!r:.500}" for state in states)
        else:
            return
        made = f"made the part {player.parts[0]!r}" if player.parts else "came before"
        raise ReplayDiffers(f"the run of the handler that {made} {one}, but a replay {other}")

    def _is_stuck(self, player: _Player) -> bool:
        """Whether a run has come to a part that was made but not saved, such as one whose error ended the handler."""
        return player.outcome.HasField("waits") and any(call.key in self._begun for call in player.run.held)


def _failure(player: _Player) -> TaskFailed:
    failure = player.outcome.failure
    failed = restore(failure.code, failure.message, failure.permanent, player.run.error)
    if player.replayed and sys.version_info >= (3, 11):
        failed.add_note("This run was a replay: it lacked whatever earlier parts had changed in the handler's memory.")
    return failed
