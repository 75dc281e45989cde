"""Tests of handlers that need no node."""

from __future__ import annotations

import asyncio
import functools
import uuid
from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, ParamSpec, TypeVar

from . import differences, script, wire
from .chat import Chat
from .durations import Duration
from .failure import TaskFailed, encode
from .handlers import Handler
from .rehearsal import Rehearsal
from .script import Child, Decide, Question, Script, Signal
from .values import from_json

_P = ParamSpec("_P")
_T = TypeVar("_T")

# A handler that starts over so often without a wait would probably go on for ever.
_RENEWALS_MAX = 1000


@dataclass(frozen=True)
class SavedPart:
    name: str
    """As it is stored."""
    kind: str
    """`model`, `tool` or empty."""
    input: Any
    output: Any
    """`None` if it has failed."""


@dataclass
class HandlerRun:
    """What a handler has done in :func:`run_handler`."""

    waiting: list[str] = field(default_factory=list)
    """What it still waits for at the end of the script, in words. Empty if it has returned."""
    parts: list[SavedPart] = field(default_factory=list)
    questions: list[Question] = field(default_factory=list)
    children: list[Child] = field(default_factory=list)
    text: str = ""
    """What it has written to its stream, with the answers of its models."""
    replies: list[Any] = field(default_factory=list)
    """To the updates that it has answered, in their order. A refusal is a `TaskFailed` with its reason."""
    published: dict[str, Any] = field(default_factory=dict)
    elapsed: float = 0
    """The seconds that its waits have skipped."""
    _output: Any = None

    @property
    def output(self) -> Any:
        """What it has returned, after a pass through JSON."""
        if self.waiting:
            raise AssertionError(f"the handler has no output: it waits for {' and '.join(self.waiting)}")
        return self._output


async def arun_handler(
    handler: Handler,
    input: object = None,
    *,
    signals: Iterable[Signal | tuple[str, object]] = (),
    updates: Iterable[Signal | tuple[str, object]] = (),
    decisions: Iterable[Decide | Literal["approve", "reject"]] = (),
    children: Mapping[str, object] | None = None,
    conversation: Chat | None = None,
    until: Duration | None = None,
    replay_after_each_part: bool = True,
    concurrent_waits: bool = False,
) -> HandlerRun:
    """Runs a handler in this process, until it ends or waits for something that the script does not have.

    `updates`, `signals` and `decisions` are used in this order, and each in their own. `children` has, for each
    workflow or queue, the output, an exception, or a function of the input. Time jumps to whatever is next, but not
    beyond `until`. What the handler leaves of the script is an `AssertionError`. If it fails, there is no retry, and
    this raises `TaskFailed`. With `conversation`, the task takes a turn in that.

    Unless `replay_after_each_part` is false, the handler is replayed after each of its first 200 parts and waits, and
    at its end. That calls no part's function again. :class:`ReplayDiffers` is raised if a replay makes other calls,
    gives them other values, or has another end.
    """
    if not callable(handler):
        raise TypeError(f"expected a handler, which is a function that takes a task, got {handler!r:.200}")
    world = Script([*script.as_signals(updates), *signals], decisions, children or {}, until)
    run, texts, session = HandlerRun(questions=world.questions, children=world.started), list[str](), uuid.uuid4().hex
    input_json, renewals = await encode(input, "the input"), 0
    while True:
        options = {"replays": replay_after_each_part, "concurrent_waits": concurrent_waits}
        rehearsal = Rehearsal(handler, input_json, world, texts.append, session=session, chat=conversation, **options)
        outcome = await rehearsal.play()
        if conversation:
            conversation._note(session, input_json, rehearsal.saved, outcome)
        run.parts += [await _saved_part(result) for result in rehearsal.saved if world.is_part(result)]
        for note in [await _saved_part(result) for result in rehearsal.saved if result.part.kind == "published"]:
            run.published[note.input] = note.output
        if not outcome.HasField("renew_json"):
            break
        input_json, renewals = outcome.renew_json, 0 if world.renew() else renewals + 1
        if renewals > _RENEWALS_MAX:
            raise AssertionError(f"the handler has started over {_RENEWALS_MAX} times without a wait")
    for part in sorted((one for one in run.parts if one.kind in ("reply", "refusal")), key=lambda one: int(one.input)):
        run.replies.append(part.output if part.kind == "reply" else TaskFailed(part.output, code="update_refused"))
    run.waiting = [script.describe(wait) for wait in outcome.waits.waits]
    run._output = await from_json(outcome.output_json or "null")
    run.text, run.elapsed = "".join(texts), world.now_ms / 1000
    if unused := world.unused():
        raise AssertionError(f"the handler {differences.ending(outcome)}, and has not used {', '.join(unused)}")
    return run


async def _saved_part(result: wire.SavedResult) -> SavedPart:
    input, output = await from_json(result.part.input_json or "null"), await from_json(result.output_json or "null")
    return SavedPart(result.name, result.part.kind, input, output)


def _blocking(function: Callable[_P, Coroutine[Any, Any, _T]]) -> Callable[_P, _T]:
    @functools.wraps(function, assigned=("__module__", "__doc__", "__annotations__"))
    def run_handler(*args: _P.args, **kwargs: _P.kwargs) -> _T:
        if asyncio._get_running_loop() is not None:
            raise RuntimeError("run_handler() would block the event loop: await arun_handler()")
        return asyncio.run(function(*args, **kwargs))

    return run_handler


run_handler = _blocking(arun_handler)
