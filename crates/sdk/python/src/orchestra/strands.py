"""The strands of a handler: itself, and each update that it is answering. Its task is given back when all of them wait.

A wait for the next update does not count, because it is open all the time. Some waits also end without a result: a
question that is withdrawn, and a wait for a condition.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextvars import ContextVar

from .journal import Call
from .waits import Wait

current: ContextVar[object | None] = ContextVar("orchestra_strand", default=None)


class Interrupted(Exception):
    """Ends a wait with a result that is not saved. A replay comes to it at the same point."""

    def __init__(self, result: object) -> None:
        self.result = result


class Strands:
    def __init__(self) -> None:
        self.alive: set[object] = set()
        """Those of updates."""
        self.questions: dict[Call, Wait] = {}
        """Those that have been neither decided nor withdrawn."""
        self._conditions: dict[Call, tuple[Callable[[], object], object]] = {}

    def begin(self, call: Call, wait: Wait) -> None:
        call.is_passive, call.is_local = wait.is_passive, wait.is_local
        if wait.condition is not None:
            self._conditions[call] = wait.condition, True
        elif wait.event == "question":
            self.questions[call] = wait

    def end(self, call: Call) -> None:
        self.questions.pop(call, None)
        self._conditions.pop(call, None)

    def withdraw(self, call: Call, result: object) -> None:
        if self.questions.pop(call, None) is not None:
            self._conditions[call] = lambda: True, result

    def release(self) -> bool:
        """Ends the first wait whose condition holds, and returns whether there was one."""
        for call, (condition, result) in self._conditions.items():
            if call.answer is not None and call.is_awaited and condition():
                call.answer.set_exception(Interrupted(result))
                return True
        return False

    def are_waiting(self, waits: Iterable[Call]) -> bool:
        """Whether each strand waits, and a node has something to wait for."""
        awaited = [call for call in waits if call.is_awaited]
        return self._are_all_in(awaited) and not all(call.is_local for call in awaited)

    def may_receive(self, calls: Iterable[Call]) -> bool:
        """Whether a replay may deliver an update. It came when all strands waited, so none may be on its way there."""
        return self._are_all_in(
            call
            for call in calls
            if call.is_awaited and call.scope.part is None and (call.record is not None or not call.may_have_run)
        )

    def _are_all_in(self, calls: Iterable[Call]) -> bool:
        found = {call.strand if call.strand in self.alive else None for call in calls if not call.is_passive}
        return len(found) > len(self.alive)
