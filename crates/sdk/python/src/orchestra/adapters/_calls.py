"""Calls of models and tools as parts, and approvals as questions: what the adapters have in common.

The names of the parts, and the form of their results, are stored. Running sessions depend on both.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any

import genai_prices
from genai_prices.data_snapshot import get_snapshot
from pydantic_core import to_jsonable_python

from ..failure import TaskFailed
from ..options import Part, Usage
from ..task import Task, current_task
from ..values import small_json

Work = Callable[[], Awaitable[Any]]

# Loading the prices takes most of a second, in which a worker would send no heartbeats.
get_snapshot()


@dataclass(frozen=True)
class ToolCall:
    id: str
    name: str
    arguments: Any


@dataclass(frozen=True)
class Answer:
    """What a model has answered. Later runs get `response`; the rest is for people and budgets."""

    response: Any
    text: str
    tool_calls: Sequence[ToolCall]
    usage: Usage


@dataclass
class _ModelCall:
    task: Task
    has_streamed: bool = False


_model_call: ContextVar[_ModelCall | None] = ContextVar("orchestra_model_call", default=None)


class _Opaque:
    """Hides what a function refers to. The SDK would take that for the data of the call, but a framework's objects are
    full of times and random ids."""

    def __init__(self, work: Work) -> None:
        self._work = work

    async def run(self) -> Any:
        return await self._work()


def recording_task() -> Task | None:
    """The task that saves a call which is made here. What a model does in order to answer is part of its call."""
    return current_task() if _model_call.get() is None else None


async def record(task: Task, part: Part, work: Work) -> Any:
    """Runs a part whose exceptions keep their type, because frameworks retry and fall back by that."""
    if not task._parts._is_extended:
        # Budgets would miss the usage, and frameworks the attributes of saved exceptions.
        text = "the adapters for agent frameworks need nodes of release 0.4, and `orchestra cluster finalize`"
        raise TaskFailed(text, code="not_supported", permanent=True)
    return await task.run(replace(part, raises=(Exception,)), _Opaque(work).run)


async def call_model(
    task: Task,
    agent: str | None,
    messages: Iterable[tuple[str, str]],
    work: Callable[[], Awaitable[Answer]],
    *,
    by_name: bool = False,
) -> Any:
    """Returns the `response` of the answer. `messages` are roles and texts that no earlier part has shown."""

    async def answer() -> Any:
        token = _model_call.set(call := _ModelCall(task))
        try:
            answered = await work()
        finally:
            _model_call.reset(token)
        task.report_usage(_priced(answered.usage))
        if answered.text:
            task.output("\n" if call.has_streamed else f"{answered.text}\n")
        calls = [{"id": one.id, "name": one.name, "arguments": shown(one.arguments)} for one in answered.tool_calls]
        return {"text": answered.text, "tool_calls": calls, "response": answered.response}

    input = [{"role": role, "content": text} for role, text in messages]
    part = Part(f"model:{agent}" if agent else "model", kind="model", input=input or None, by_name=by_name)
    return (await record(task, part, answer))["response"]


def stream_text(text: str) -> None:
    """Passes text of the model that is answering on to the session's stream."""
    if text and (call := _model_call.get()) is not None:
        call.has_streamed = True
        call.task.output(text)


async def call_tool(
    task: Task, call: ToolCall, work: Work, *, unsaved: tuple[type[Exception], ...] = (), by_name: bool = False
) -> Any:
    name = f"{call.name}:{call.id}" if call.id else call.name
    part = Part(name, kind="tool", input=shown(call.arguments), unsaved=unsaved, by_name=by_name)
    return await record(task, part, work)


@dataclass(frozen=True)
class Verdict:
    """What a person has decided about a call of a tool."""

    refusal: str | None = None
    """What the model is told, unless the tool may run."""
    edit: dict[str, Any] | None = None
    """Arguments in place of the model's."""


async def review(task: Task, call: ToolCall, prompt: str = "") -> Verdict:
    """Puts a call of a tool into the inbox, and waits for the decision."""
    prompt, arguments = prompt or f"May the agent call the tool {call.name}?", shown(call.arguments)
    note = ""
    while True:
        decision = await task.ask(note + prompt, arguments, name=f"approve:{call.name}")
        if not decision.approved:
            return Verdict(refusal=decision.reason or "A person has rejected this call.")
        if decision.decision == "approve" or decision.value == arguments:
            return Verdict()
        if isinstance(decision.value, dict):
            return Verdict(edit=decision.value)
        note = "The edit was not used: the arguments of a tool are a JSON object.\n\n"


async def review_all(task: Task, calls: Iterable[ToolCall]) -> list[Verdict]:
    """Puts several calls into the inbox at once."""
    return await asyncio.gather(*(review(task, call) for call in calls))


def shown(value: object) -> Any:
    """A value as JSON for people. It must not fail a call, so what a node might refuse becomes a text."""
    try:
        plain = to_jsonable_python(value, fallback=str, bytes_mode="base64", inf_nan_mode="strings")
    except ValueError:
        return ascii(value)
    return plain if small_json(plain) else json.dumps(plain)


def _priced(usage: Usage) -> Usage:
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
