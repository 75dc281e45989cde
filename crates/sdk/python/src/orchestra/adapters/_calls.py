"""Calls of models and tools as parts: what the adapters have in common.

The names of the parts, and the form of their results, are stored. Running sessions depend on both.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

import genai_prices
from genai_prices.data_snapshot import get_snapshot
from pydantic_core import to_jsonable_python

from ..options import Part, Usage
from ..task import Task, current_task
from ..transcript import Answer as Writing
from ..transcript import ToolLabel, Transcript
from ..trials import ToolPart
from ..values import small_json

_T = TypeVar("_T")
Work = Callable[[], Awaitable[Any]]

# Loading the prices takes most of a second, in which a worker would send no heartbeats.
get_snapshot()


@dataclass(frozen=True)
class ToolCall:
    id: str
    name: str
    arguments: Any


@dataclass(frozen=True)
class Verdict:
    """What a person has decided about a call of a tool."""

    refusal: str | None = None
    """What the model is told, unless the tool may run."""
    edit: dict[str, Any] | None = None
    """Arguments in place of the model's."""


@dataclass(eq=False)
class Request:
    """A call that a model has asked for, and what has become of it in this run of the handler."""

    call: ToolCall
    """With its arguments as they are shown."""
    key: str = ""
    """Saved with the answer, because vendors repeat ids or give none. Without it, as in an answer that release 0.4 has
    saved, results and decisions are found by their order."""
    schema_of: Callable[[str], Any] = lambda _: None
    """The JSON Schemas of the tools that the model was offered, by name."""
    is_reviewed: bool = False
    verdict: Verdict | None = None
    is_taken: bool = False
    """Whether the framework has come to run it."""
    runs: int = 0
    agent: str = ""
    result: str | None = None
    """Set if it has one, but no part to tell the stream."""
    is_told: bool = False

    @property
    def label(self) -> ToolLabel:
        return ToolLabel(self.call.name, self.key or self.call.id, self.agent)

    @property
    def name(self) -> str:
        """Of its part."""
        return ":".join((self.call.name, self.call.id, self.key)) if self.key else _unkeyed_name(self.call)

    @property
    def edit(self) -> dict[str, Any] | None:
        return self.verdict.edit if self.verdict else None


def _unkeyed_name(call: ToolCall) -> str:
    return f"{call.name}:{call.id}" if call.id else call.name


@dataclass(frozen=True)
class Answer:
    """What a model has answered. Later runs get `response`; the rest is for people and budgets."""

    response: Any
    text: str
    tool_calls: Sequence[ToolCall]
    usage: Usage


_model_call: ContextVar[Writing | None] = ContextVar("orchestra_model_call", default=None)
# By the object that stands for a run of a handler. Those of the latest answer come first.
_requests: WeakKeyDictionary[object, list[Request]] = WeakKeyDictionary()


class _Opaque:
    """Hides what a function refers to. The SDK would take that for the data of the call, but a framework's objects are
    full of times and random ids."""

    def __init__(self, work: Work) -> None:
        self._work = work

    async def run(self) -> Any:
        return await self._work()


class Relay:
    """Runs a part as a task of its own, so that its caller can get events while the model writes."""

    def __init__(self) -> None:
        self._events: asyncio.Queue[Any] = asyncio.Queue()
        self.put = self._events.put_nowait
        self.count = 0
        """Of the events that were passed on."""
        self.result: Any = None

    async def run(self, call: Coroutine[Any, Any, Any]) -> AsyncGenerator[Any, None]:
        part = asyncio.create_task(call)
        part.add_done_callback(lambda _: self.put(None))
        try:
            while (event := await self._events.get()) is not None:
                self.count += 1
                yield event
        finally:
            part.cancel()
        self.result = await part


def wrap(owner: object, name: str, wrapper: Callable[[Callable[..., Any]], Callable[..., Any]]) -> None:
    """Wraps a function of one object, class or module, unless that has been done."""
    original = getattr(owner, name)
    if getattr(original, "_orchestra_wrapper", None) is not original:
        wrapped = functools.wraps(original)(wrapper(original))
        vars(wrapped)["_orchestra_wrapper"] = wrapped
        setattr(owner, name, wrapped)


@contextlib.contextmanager
def setting(variable: ContextVar[_T], value: _T) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


def recording_task() -> Task | None:
    """The task that saves a call which is made here. What a model does in order to answer is part of its call."""
    return current_task() if _model_call.get() is None else None


async def record(task: Task, part: Part, work: Work) -> Any:
    """Runs a part whose exceptions keep their type, because frameworks retry and fall back by that."""

    async def adapted() -> Any:
        transcript(task).adapt()
        return await work()

    # `Task.run` gives a transcript only to a part with a kind, but any part of an adapter may call models.
    told = adapted if part.kind else lambda: task._transcribe(part, adapted)
    return await task.run(replace(part, raises=(Exception,)), _Opaque(told).run)


def transcript(task: Task) -> Transcript:
    """That of the part which `record` is running."""
    found = task._parts.transcript
    assert found is not None, "every part of an adapter has one"
    return found


async def call_tool(task: Task, request: Request, work: Work, read: Callable[[Any], tuple[Any, bool] | None]) -> Any:
    """For the part of a tool. `read` gives the result in what `work` returns, if any, and whether that is an error."""
    said = transcript(task)
    said.tool = request.label
    output = await work()
    if (result := read(output)) is not None:
        said.add_result(request.label, shown(result[0]), result[1])
    return output


def _untold(task: Task, agent: str) -> list[tuple[ToolLabel, str, bool]]:
    """The results of an agent's calls that were no parts. Every run takes them, so that only one saves them."""
    results = []
    for request in requests(task):
        refusal = request.verdict.refusal if request.verdict else None
        if request.agent == agent and not request.is_told and (text := refusal or request.result) is not None:
            request.is_told = True
            results.append((request.label, text, bool(refusal)))
    return results


async def _nothing() -> None:
    pass


async def call_model(
    task: Task,
    agent: str | None,
    messages: Iterable[tuple[str, str]],
    work: Callable[[], Awaitable[Answer]],
    schema_of: Callable[[str], Any],
    *,
    by_name: bool = False,
    hosted: Iterable[str] = (),
) -> Any:
    """Returns the `response` of the answer. `messages` are roles and texts that no earlier part has shown. `hosted`
    names what the vendor may run or change in this call: its own tools, and a `conversation` that it keeps."""

    name = agent or "agent"
    untold = _untold(task, name)

    async def answer() -> Any:
        for effect in hosted if task.is_trial else ():
            # No original has this part, so it fails unless the trial lets that name run for real.
            await task.run(effect, _nothing)
        said = transcript(task)
        for result in untold:
            said.add_result(*result)
        with setting(_model_call, writing := said.begin(name)):
            answered = await work()
        task.report_usage(priced(answered.usage))
        said.finish(writing, answered.text)
        key = secrets.token_hex(4)
        calls = [
            {"id": one.id, "name": one.name, "arguments": shown(one.arguments), "key": f"{key}{index:02}"}
            for index, one in enumerate(answered.tool_calls)
        ]
        for call in calls:
            said.add_call(ToolLabel(call["name"], call["key"], name), call["arguments"], writing)
        return {"text": answered.text, "tool_calls": calls, "response": answered.response}

    input = [{"role": role, "content": text} for role, text in messages]
    part = Part(f"model:{agent}" if agent else "model", kind="model", input=input, by_name=by_name)
    saved = await record(task, part, answer)
    requests(task)[:0] = [
        Request(ToolCall(one["id"], one["name"], one["arguments"]), one.get("key", ""), schema_of, agent=name)
        for one in saved["tool_calls"]
    ]
    return saved["response"]


def requests(task: Task) -> list[Request]:
    return _requests.setdefault(task._parts, [])


def _is_spent(request: Request) -> bool:
    return request.is_taken or bool(request.verdict and request.verdict.refusal)


def find(task: Task, call: ToolCall, is_spent: Callable[[Request], bool] = _is_spent) -> Request:
    """The request behind a call. Of several with its id, that is one with its arguments, and one that is not spent."""
    arguments, known = shown(call.arguments), requests(task)

    def differs(request: Request) -> bool:
        is_edit = request.edit is not None and request.edit == call.arguments
        return request.call.name != call.name or not (is_edit or request.call.arguments == arguments)

    if call.id:
        fitting = [request for request in known if request.call.id == call.id]
    else:
        # The answers of agents that run side by side arrive in any order, but their keys stay.
        fitting = sorted((one for one in known if not differs(one) and not is_spent(one)), key=lambda one: one.key)
        fitting = fitting or [one for one in known if not differs(one)]
    if fitting:
        return min(fitting, key=lambda request: (differs(request), is_spent(request)))
    known.append(Request(replace(call, arguments=arguments)))
    return known[-1]


def has_result(task: Task, request: Request) -> bool:
    """Whether an earlier run of the handler has made this call."""
    journal = task._parts.journal
    return journal.has(request.name) if request.key else bool(journal.named(request.name))


def stream_text(text: str) -> None:
    """Passes text of the model that is answering on to the session's stream."""
    if (writing := _model_call.get()) is not None:
        writing.write(text)


def tool_part(
    request: Request, call: ToolCall, *, unsaved: tuple[type[Exception], ...] = (), by_name: bool = False
) -> Part:
    """The part for the next run of a request. `call` is that as the framework runs it."""
    name = request.name if request.key else _unkeyed_name(call)
    request.runs += 1
    by_name = by_name or bool(request.key)
    return ToolPart(name, kind="tool", tool=call.name, input=shown(call.arguments), unsaved=unsaved, by_name=by_name)


def shown(value: object) -> Any:
    """A value as JSON for people. It must not fail a call, so what a node might refuse becomes a text."""
    try:
        plain = to_jsonable_python(value, fallback=str, bytes_mode="base64", inf_nan_mode="strings")
    except ValueError:
        return ascii(value)
    return plain if small_json(plain) else json.dumps(plain)


def priced(usage: Usage) -> Usage:
    """Adds the vendor's list price. The node prices a model that has none."""
    if usage.cost_usd is not None:
        return usage
    tokens = genai_prices.Usage(
        input_tokens=usage.input_tokens,
        output_tokens=usage.output_tokens,
        cache_read_tokens=usage.cached_tokens,
        cache_write_tokens=usage.cache_written_tokens,
    )
    try:
        price = genai_prices.calc_price(tokens, usage.model, provider_id=usage.provider or None)
    except (LookupError, ValueError):
        return usage
    return replace(usage, provider=usage.provider or price.provider.id, cost_usd=float(price.total_price))
