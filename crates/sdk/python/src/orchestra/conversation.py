"""A task's turn in a named conversation: its history, its state, and the approvals that earlier turns wait for.

The names of the parts, and the form of their results, are stored. `workers.proto` says what a node makes of them.
"""

from __future__ import annotations

import contextlib
import copy
import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, NoReturn

from .failure import TaskFailed
from .options import Part, ReservedPart
from .trials import HarmlessPart
from .waits import Wait

if TYPE_CHECKING:
    from .task import Task

OPENING = "conversation:begin"

Link = Callable[[str, dict[str, str]], Awaitable[str]]
"""Sends the `ConversationCall` of a task, and returns the answer."""


async def unlinked(task: str, call: dict[str, str]) -> str:
    return ""


@dataclass(frozen=True)
class WaitingApproval:
    """A question that an earlier turn has asked, and that nobody had decided when this turn began."""

    id: str
    session: str
    input: Any
    """That of the earlier turn. Like `value`, it is `None` if it has more than 16 KiB."""
    prompt: str
    value: Any


@dataclass(frozen=True)
class AgentRun:
    """What an adapter adds to the conversation."""

    output: object
    fields: dict[str, Any]
    """`prompt`, `tools`, `format` and `messages`."""


class Conversation:
    """The conversation in which a task takes a turn."""

    def __init__(self, task: Task, opening: dict[str, Any]) -> None:
        self.name: str = opening["name"]
        self.waiting = [WaitingApproval(**one) for one in opening.get("waiting", ())]
        """The approvals that earlier turns wait for."""
        self.summary: str = opening.get("summary", "")
        """What takes the place of the exchanges that are trimmed."""
        self.summary_prompt: str | None = opening.get("summary_prompt")
        """Set if this turn has trimmed the history. Assign a model's answer to `summary`, which until then has
        excerpts. The adapters do that."""
        self._task, self._opening = task, opening
        self._has_ended = False
        self._state: dict[str, Any] = opening.get("state", {})
        self._saved = _texts(self._state)
        self._saving: dict[str, str] | None = None
        # The number of waits during which other turns may run.
        self._passable = 0
        # Each describes a run of an agent once the handler has ended.
        self._runs: list[Callable[[], AgentRun | None]] = []
        # Asks the model of such an agent.
        self._summarize: Callable[[str], Awaitable[str]] | None = None
        # The scopes of the parts whose changes to the state are saved with them.
        self._watched: set[object] = set()

    async def withdraw(self, approval: WaitingApproval, reason: str = "") -> bool:
        """Rejects what an earlier turn waits for. That turn goes on after this one. Returns `False` if it is too late,
        because a person has decided meanwhile."""

        async def work() -> bool:
            return await self._call({"withdraw": approval.id, "reason": reason}) == "true"

        return await self._task.run(HarmlessPart(f"withdraw:{self.waiting.index(approval) + 1}", by_name=True), work)

    @cached_property
    def _history(self) -> list[dict[str, Any]]:
        return list(self._messages(None, lambda _: (), has_calls=True))

    def _messages(self, format: str | None, load: Callable[[Any], Any], *, has_calls: bool = False) -> Iterator[Any]:
        """The history: `load` makes the messages of exchanges in `format`, and all others are those of OpenAI's chats.
        Without `has_calls`, these tell of tools in words, which any model takes."""
        yield from _said(self._opening.get("summary_note"))
        for number, exchange in enumerate(self._opening.get("exchanges", ())):
            question = exchange["question"]
            yield from _said(question.get("note"))
            if format is not None and question.get("format") == format:
                yield from load(question["messages"])
                continue
            tools = question.get("tools", ())
            told = (
                f"[To answer this, you called {call['name']}({call['arguments']}), which returned: {call['result']}]"
                for call in (() if has_calls else tools)
            )
            yield from _said("\n\n".join((question["prompt"], *told)))
            for index, call in enumerate(tools if has_calls else ()):
                id, function = f"{number:04}c{index:04}", {"name": call["name"], "arguments": call["arguments"]}
                made = {"id": id, "type": "function", "function": function}
                yield {"role": "assistant", "content": None, "tool_calls": [made]}
                yield {"role": "tool", "tool_call_id": id, "content": call["result"]}
            yield from _said(exchange["answer"], "assistant")
        yield from _said(self._opening.get("waiting_note"))

    def _visible_state(self) -> dict[str, Any]:
        parts = self._task._parts
        if parts.is_in_part and parts._scope() not in self._watched:
            frozen: dict[str, Any] = _frozen(self._state)
            return frozen
        return self._state

    async def _suspend(self, wait: Wait) -> Any:
        """Other turns may run while a question is open, and a child may ask one. They see this turn's changes, and
        whichever wait ends meanwhile brings theirs."""
        lets_pass = wait.event in ("question", "child")
        # It counts until it returns, so that no later result of a race overtakes it.
        self._passable += lets_pass
        try:
            await self._before_wait(wait.name, wait.by_name)
            try:
                result = await self._task._parts.suspend(wait)
            except (TimeoutError, TaskFailed):
                await self._after_wait(wait.name, wait.by_name)
                raise
            # A condition that has come true must still hold when its wait returns.
            if wait.condition is None or not result:
                await self._after_wait(wait.name, wait.by_name)
            return result
        finally:
            self._passable -= lets_pass

    async def _before_wait(self, name: str, by_name: bool) -> None:
        if self._passable:
            await self._save_state(name, by_name)

    async def _after_wait(self, name: str, by_name: bool) -> None:
        if self._passable:
            await self._exchange_state(f"conversation:read:{name}", by_name)

    async def _save_state(self, name: str, by_name: bool) -> None:
        # Many branches may begin to wait at once, and the task is not given back while one of them saves.
        if (now := _texts(self._state)) not in (self._saved, self._saving):
            self._saving = now
            try:
                await self._exchange_state(f"conversation:save:{name}", by_name)
            finally:
                self._saving = None

    async def _exchange_state(self, name: str, by_name: bool) -> None:
        before, (written, removed) = _texts(self._state), copy.deepcopy(self._changes())
        part = ReservedPart(name, kind="state" if written or removed else "", by_name=by_name)
        if (present := await self._task.run(part, _Merge(self, written, removed).run)) is None:
            return
        now, self._saved = _texts(self._state), _texts(present)
        # What another branch of the handler has changed meanwhile stays, and is saved later.
        untouched = {key: before.get(key) == now.get(key) for key in (*now, *present)}
        for key in (key for key, is_untouched in untouched.items() if is_untouched):
            if key in present:
                self._state[key] = _updated(self._state.get(key), present[key])
            else:
                del self._state[key]

    def _changes(self) -> tuple[dict[str, Any], list[str]]:
        now = _texts(self._state)
        written = {key: self._state[key] for key, text in now.items() if self._saved.get(key) != text}
        return written, [key for key in self._saved if key not in now]

    async def _call(self, call: dict[str, str]) -> str:
        return await self._task._call_conversation(self._task.id, call)

    async def _end(self, output: object) -> None:
        runs = [run for describe in self._runs if (run := describe())]
        # Of several agents, the one whose answer the user gets.
        runs = [run for run in runs if isinstance(output, str) and run.output == output] or runs
        self._has_ended = True
        if self.summary_prompt and self._summarize and self.summary == self._opening.get("summary"):
            # The answer must not fail for this, and the excerpts are there.
            with contextlib.suppress(Exception), self._task.private():
                self.summary = await self._summarize(self.summary_prompt) or self.summary
        written, removed = self._changes()
        ending = {"prompt": self._task.input, "set": written, "remove": removed, "summary": self.summary}

        async def work() -> Any:
            return {**ending, **(runs[-1].fields if runs else {})}

        await self._task.run(ReservedPart("conversation:end", kind="turn", by_name=True), work)


@dataclass
class _Merge:
    conversation: Conversation
    written: dict[str, Any]
    removed: list[str]

    async def run(self) -> Any:
        """The state after the changes. `None` if nobody has made any, so that a wait costs no copy of it."""
        known = self.conversation._saved
        answer = await self.conversation._call({})
        # A copy of a session belongs to no conversation, and keeps the state that it has.
        present = json.loads(answer) if answer else {key: json.loads(text) for key, text in known.items()}
        if not self.written and not self.removed and _texts(present) == known:
            return None
        return {key: value for key, value in {**present, **self.written}.items() if key not in self.removed}


async def take_turn(task: Task, handler: Callable[[], Awaitable[Any]]) -> Any:
    """Runs the handler of a task whose journal has the opening of a turn."""
    opening: Any = await task.run(Part(OPENING, by_name=True), dict)
    conversation = Conversation(task, opening)
    # The task is frozen only for the handler.
    vars(task)["conversation"] = conversation
    output = await handler()
    await conversation._end(output)
    return output


def _said(text: str | None, role: str = "user") -> list[dict[str, Any]]:
    return [{"role": role, "content": text}] if text else []


def _texts(state: Mapping[str, Any]) -> dict[str, str]:
    """For comparisons, in which `1` is not `True`. What is no JSON is refused when it is saved."""
    return {key: json.dumps(value, default=repr, skipkeys=True) for key, value in state.items()}


def _updated(old: Any, new: Any) -> Any:
    """The new value, in the old lists and dicts, to which the handler may still refer."""
    if isinstance(old, dict) and isinstance(new, dict):
        members = {key: _updated(old.get(key), member) for key, member in new.items()}
        old.clear()
        old.update(members)
    elif isinstance(old, list) and isinstance(new, list):
        old[:] = [
            before if json.dumps(before, default=repr) == json.dumps(one) else one for before, one in _pairs(old, new)
        ]
    else:
        return new
    return old


def _pairs(old: list[Any], new: list[Any]) -> Iterator[tuple[Any, Any]]:
    return zip([*old, *new[len(old) :]], new, strict=False)


def _refuse_change(*_: object, **__: object) -> NoReturn:
    raise TypeError(
        "a part cannot change `task.state`, because it does not run again after a wait or a crash: return the value, "
        "and store it in the handler"
    )


_CHANGES = "__setitem__ __delitem__ __iadd__ __imul__ __ior__ append clear extend insert pop popitem remove reverse"
_REFUSALS = dict.fromkeys((*_CHANGES.split(), "setdefault", "sort", "update"), _refuse_change)
# A copy is an ordinary value.
_FrozenDict = type("dict", (dict,), {**_REFUSALS, "__reduce_ex__": lambda self, _: (dict, (dict(self),))})
_FrozenList = type("list", (list,), {**_REFUSALS, "__reduce_ex__": lambda self, _: (list, (list(self),))})


def _frozen(value: Any) -> Any:
    if isinstance(value, dict):
        return _FrozenDict({key: _frozen(member) for key, member in value.items()})
    return _FrozenList(map(_frozen, value)) if isinstance(value, list) else value
