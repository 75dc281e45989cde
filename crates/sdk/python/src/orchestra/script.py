"""What the world does while a test runs a handler: signals, decisions, children and the passing of time."""

from __future__ import annotations

import json
import math
import uuid
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Any, Literal

from . import processes, wire
from .durations import Duration, to_millis
from .failure import TaskFailed, encode, failure, text_of
from .saver import Result
from .updates import SIGNAL_PREFIX
from .values import from_json

# A handler for which nothing but so many timers have happened in a row would probably go on for ever.
_TIMERS_MAX = 1000
_NOTES = ("#format", "#usage", "#set", "conversation:")


@dataclass(frozen=True)
class Signal:
    """A signal or an update that is sent `at` a time since the start."""

    name: str
    payload: object = None
    _: KW_ONLY
    at: Duration = 0


@dataclass(frozen=True)
class Decide:
    """What a person answers to the oldest open question, or to the oldest with `about` in its prompt or value. They
    do so as soon as it is asked, but not before `at`, a time since the start."""

    decision: Literal["approve", "edit", "reject"]
    value: object = None
    """For an edit."""
    _: KW_ONLY
    reason: str = ""
    by: str = "tester"
    about: str = ""
    at: Duration = 0

    def __post_init__(self) -> None:
        if self.decision not in ("approve", "edit", "reject"):
            raise ValueError(f'decision: expected "approve", "edit" or "reject", got {self.decision!r}')
        if self.value is not None and self.decision != "edit":
            raise ValueError('value: only the decision "edit" has one')


@dataclass(frozen=True)
class Question:
    """What a handler has put into the inbox."""

    prompt: str
    value: Any


@dataclass(frozen=True)
class Child:
    """A child that a handler has started."""

    name: str
    """Its workflow or queue."""
    input: Any


# When something happens, the wait that it ends, and what makes the fields of that result.
_Event = tuple[int, wire.Awaited, Callable[[], Awaitable[Result]]]


class Script:
    def __init__(
        self,
        signals: Iterable[Signal | tuple[str, object]],
        decisions: Iterable[Decide | Literal["approve", "reject"]],
        children: Mapping[str, object],
        until: Duration | None,
    ) -> None:
        self._signals = [_signal(one) for one in signals]
        self._decisions = [one if isinstance(one, Decide) else Decide(one) for one in decisions]
        self._children = children
        self._until_ms = math.inf if until is None else to_millis("until", until)
        # When each wait of the task began, by its name.
        self._opened: dict[str, int] = {}
        self._timers = 0
        self.now_ms = 0
        self.questions: list[Question] = []
        self.started: list[Child] = []

    def renew(self) -> bool:
        """Forgets the waits of a task that starts over, and returns whether it had any."""
        opened, self._opened = self._opened, {}
        return bool(opened)

    def is_part(self, result: wire.SavedResult) -> bool:
        """As opposed to the end of a wait, or a note of the SDK."""
        is_note = result.name.startswith(_NOTES) or result.name.endswith("#canceled")
        return not is_note and result.name not in self._opened

    async def answer(self, waits: Sequence[wire.Awaited]) -> wire.SavedResult | None:
        """The result of the wait that ends next, if any does."""
        for wait in waits:
            if wait.name not in self._opened:
                await self._open(wait)
        event = min(self._events(waits), key=lambda event: max(event[0], self.now_ms), default=None)
        if event is None or event[0] > self._until_ms:
            return None
        at_ms, wait, happen = event
        self.now_ms = max(self.now_ms, at_ms)
        result = wire.SavedResult(name=wait.name, **await happen())
        self._timers = self._timers + 1 if result.elapsed else 0
        if self._timers > _TIMERS_MAX and self._until_ms == math.inf:
            raise AssertionError(f"the handler has slept {_TIMERS_MAX} times in a row: pass `until` to stop the clock")
        return result

    def unused(self) -> list[str]:
        started = {child.name for child in self.started}
        children = [f"the child {name!r}" for name in self._children if name not in started]
        return [*map(repr, self._signals), *map(repr, self._decisions), *children]

    async def _open(self, wait: wire.Awaited) -> None:
        self._opened[wait.name] = self.now_ms
        if wait.HasField("question"):
            self.questions.append(Question(wait.question.prompt, await from_json(wait.question.value_json)))
        elif wait.HasField("child"):
            self.started.append(Child(_target(wait), await from_json(wait.child.input_json)))

    def _events(self, waits: Sequence[wire.Awaited]) -> Iterable[_Event]:
        """In the order that holds among those which happen at the same time."""
        for wait in waits:
            if wait.HasField("child") and _target(wait) in self._children:
                yield self.now_ms, wait, partial(self._end_child, wait)
        for wait in waits:
            if wait.for_ms:
                yield self._opened[wait.name] + wait.for_ms, wait, _elapse
        for signal in self._signals:
            for wait in waits:
                if wait.HasField("signal") and wait.signal == signal.name:
                    yield to_millis("at", signal.at), wait, partial(self._send, signal)
        for decide in self._decisions:
            for wait in waits:
                if wait.HasField("question") and decide.about in f"{wait.question.prompt}\n{wait.question.value_json}":
                    yield to_millis("at", decide.at), wait, partial(self._decide, decide, wait.question)

    async def _send(self, signal: Signal) -> Result:
        self._signals.remove(signal)
        payload = await encode(signal.payload, f"the payload of the signal {signal.name!r}")
        return {"output_json": payload, "part": {"kind": "signal"}}

    async def _decide(self, decide: Decide, question: wire.Question) -> Result:
        self._decisions.remove(decide)
        value, rest = question.value_json, {"decision": decide.decision, "reason": decide.reason, "by": decide.by}
        if decide.decision != "approve":
            value = f'{await encode(decide.value, "the edit")},"shown":{value}'
        return {"output_json": f'{{"value":{value},{json.dumps({**rest, "prompt": question.prompt})[1:]}'}

    async def _end_child(self, wait: wire.Awaited) -> Result:
        name = _target(wait)
        output = self._children[name]
        try:
            if callable(output):
                output = await processes.call(name, output, await from_json(wait.child.input_json))
        except TaskFailed as failed:
            output = failed
        if not isinstance(output, Exception):
            return {"output_json": await encode(output, f"the output of the child {name!r}")}
        code = output.code if isinstance(output, TaskFailed) else "exception"
        data = {"session": uuid.uuid4().hex, "status": "failed", "code": code, "message": text_of(output)}
        message = f"child {data['session']} of workflow {name} ended with {code}: {data['message']}"
        return {**failure("child_failed", message, True), "failure_json": json.dumps(data)}


def describe(wait: wire.Awaited) -> str:
    if wait.HasField("child"):
        return f"the child {_target(wait)!r}"
    if wait.HasField("question"):
        return f"a decision on {wait.question.prompt!r}"
    if wait.signal.startswith(SIGNAL_PREFIX):
        return f"the update {wait.signal.removeprefix(SIGNAL_PREFIX)!r}"
    return f"the signal {wait.signal!r}" if wait.signal else "a sleep"


def as_signals(updates: Iterable[Signal | tuple[str, object]]) -> Iterable[Signal]:
    """The signals that carry updates, whose ids are their numbers."""
    for number, update in enumerate(map(_signal, updates), 1):
        yield Signal(SIGNAL_PREFIX + update.name, {"id": str(number), "payload": update.payload}, at=update.at)


def _signal(given: object) -> Signal:
    if isinstance(given, tuple) and len(given) == 2 and isinstance(given[0], str):
        return Signal(*given)
    if not isinstance(given, Signal):
        raise TypeError(f"signals: expected a Signal, or a tuple of its name and payload, got {given!r:.200}")
    return given


def _target(wait: wire.Awaited) -> str:
    return wait.child.workflow or wait.child.queue


async def _elapse() -> Result:
    return {"elapsed": True}
