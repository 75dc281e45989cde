"""A run of an agent as a turn in the conversation of its task: what the adapters have in common.

The history is added where the model is called. So guardrails, hooks and results see only the present turn, and the
framework does no work for the earlier ones.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from ..conversation import AgentRun, Conversation
from ..options import Usage
from ..task import Task, current_task
from ..transcript import is_private
from . import _calls


def conversation_of(task: Task | None) -> Conversation | None:
    """The conversation that a run takes part in if it begins here. Sub-agents and private runs take none."""
    if task is None or task.conversation is None or task.conversation._has_ended or task.in_part or is_private():
        return None
    return task.conversation


async def withdraw_approval(number: int) -> str:
    """Withdraws an earlier request that waits for approval, by its number."""
    # The node's note about waiting approvals has the name of this function, and models read the text above.
    task = current_task()
    if task is None or task.conversation is None or not 1 <= number <= len(task.conversation.waiting):
        return "No approval has this number."
    if await task.conversation.withdraw(task.conversation.waiting[number - 1]):
        return "The request is withdrawn."
    return "It is too late: the request has been decided already."


def agent_run(
    output: object, prompt: str, calls: Iterable[tuple[str, Any, Any]], format: str, messages: Any | None
) -> AgentRun:
    """`calls` are names, arguments and results. `messages` is `None` if a call has no result, which no vendor takes."""
    tools = [{"name": name, "arguments": _text(given), "result": _text(result)} for name, given, result in calls]
    own = {} if messages is None else {"format": format, "messages": messages}
    return AgentRun(output, {"prompt": prompt, "tools": tools, **own})


def summarizer(task: Task, ask: Callable[[str], Awaitable[tuple[str, Usage]]]) -> Callable[[str], Awaitable[str]]:
    """Makes a call of a model a part."""

    async def summarize(prompt: str) -> str:
        async def answer() -> _calls.Answer:
            text, usage = await ask(prompt)
            return _calls.Answer(text, text, [], usage)

        summary: str = await _calls.call_model(task, "summary", [], answer, lambda _: None, by_name=True)
        return summary

    return summarize


def _text(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(_calls.shown(value), ensure_ascii=False)
