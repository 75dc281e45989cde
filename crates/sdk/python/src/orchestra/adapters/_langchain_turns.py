"""An agent of LangChain as a turn in a conversation. A middleware sees no run, so each call of its model tells."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from weakref import WeakKeyDictionary

from langchain.agents.middleware import ModelRequest, ToolCallRequest
from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, ToolMessage, convert_to_messages
from langchain_core.tools import tool
from langgraph.config import get_config

from ..conversation import AgentRun, Conversation
from ..options import Usage
from ..task import Task
from . import _objects, _turns
from .langgraph import _models

_FORMAT = "langchain"
_WITHDRAWAL = tool(_turns.withdraw_approval)
_histories: WeakKeyDictionary[Conversation, list[Any]] = WeakKeyDictionary()


def with_history(task: Task, request: ModelRequest[Any]) -> ModelRequest[Any]:
    """An agent whose messages have earlier turns, as those of a checkpointer do, keeps them."""
    if (conversation := _conversation_of(task)) is None:
        return request
    names = [getattr(one, "name", None) for one in request.tools]
    if conversation.waiting and _WITHDRAWAL.name not in names:
        request = request.override(tools=[*request.tools, _WITHDRAWAL])
    if _first_new(request.messages) > 0:
        return request
    if conversation not in _histories:
        _histories[conversation] = convert_to_messages(conversation._messages(_FORMAT, _objects.load))
    return request.override(messages=[*_histories[conversation], *request.messages])


def with_withdrawal(task: Task, request: ToolCallRequest) -> ToolCallRequest:
    """The graph does not know the tool that its model was offered."""
    is_ours = request.tool is None and request.tool_call["name"] == _WITHDRAWAL.name
    return request.override(tool=_WITHDRAWAL) if is_ours and _conversation_of(task) else request


def note(task: Task, request: ModelRequest[Any], answer: Sequence[BaseMessage]) -> None:
    if (conversation := _conversation_of(task)) is None:
        return

    async def ask(prompt: str) -> tuple[str, Usage]:
        message = await request.model.ainvoke(prompt)
        return str(message.text), _models.usage_of(message)

    conversation._summarize = _turns.summarizer(task, ask)
    new = [*request.messages[_first_new(request.messages) :], *answer]
    conversation._runs.append(lambda: _describe(new))


def _conversation_of(task: Task) -> Conversation | None:
    """An agent that a hook runs, such as a guardrail, takes no turn."""
    conversation = _turns.conversation_of(task)
    return None if conversation is None or _models.is_in_hook(get_config().get("metadata")) else conversation


def _first_new(messages: Sequence[BaseMessage]) -> int:
    """Where the present turn begins: after the last answer that calls no tool."""
    ends = (n + 1 for n, message in enumerate(messages) if isinstance(message, AIMessage) and not message.tool_calls)
    return max(ends, default=0)


def _describe(new: list[BaseMessage]) -> AgentRun:
    asked: dict[str | None, Any] = {}
    calls = []
    for message in new:
        if isinstance(message, AIMessage):
            asked.update((call["id"], call) for call in message.tool_calls)
        elif isinstance(message, ToolMessage) and (call := asked.pop(message.tool_call_id, None)):
            calls.append((call["name"], call["args"], message.content))
    prompt = "\n".join(message.text for message in new if isinstance(message, HumanMessage))
    # Each run has its own system message.
    stored = None if asked else _objects.dump([message for message in new if message.type != "system"])
    return _turns.agent_run(str(new[-1].text), prompt, calls, _FORMAT, stored)
