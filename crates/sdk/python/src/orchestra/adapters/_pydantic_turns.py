"""A run of Pydantic AI as a turn in a conversation."""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from pydantic_ai import AgentRunResult, FunctionToolset, RunContext, Tool, messages
from pydantic_ai.direct import model_request
from pydantic_ai.models import Model
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_ai.tools import ToolDefinition

from ..conversation import AgentRun, Conversation
from ..options import Usage
from ..task import Task
from . import _pydantic_usage, _turns

_FORMAT = "pydantic-ai"

# That of the innermost run.
current: ContextVar[Turn | None] = ContextVar("orchestra_turn", default=None)


class Turn:
    def __init__(self, task: Task, conversation: Conversation, ctx: RunContext[Any]) -> None:
        async def ask(prompt: str) -> tuple[str, Usage]:
            assert isinstance(ctx.model, Model), "a durable run has no realtime model"
            response = await model_request(ctx.model, [messages.ModelRequest.user_text_prompt(prompt)])
            return response.text or "", _pydantic_usage.usage_of(response)

        conversation._summarize = _turns.summarizer(task, ask)
        self._conversation = conversation
        self.may_stream = _may_stream(ctx.model)
        earlier = () if ctx.messages else conversation._messages(_FORMAT, _load)
        self._history = [_from_chat(one) if isinstance(one, dict) else one for one in earlier]

    def with_history(self, sent: Sequence[messages.ModelMessage]) -> list[messages.ModelMessage]:
        """The run's own system prompts stay in front."""
        if not self._history or not sent or not isinstance(first := sent[0], messages.ModelRequest):
            return list(sent)
        system = [part for part in first.parts if isinstance(part, messages.SystemPromptPart)]
        rest = replace(first, parts=[part for part in first.parts if not isinstance(part, messages.SystemPromptPart)])
        return [*([messages.ModelRequest(system)] if system else []), *self._history, rest, *sent[1:]]

    def note(self, result: AgentRunResult[Any]) -> None:
        self._conversation._runs.append(lambda: _describe(result))


def withdrawal() -> FunctionToolset[Any]:
    """The tool saves its own effect."""

    async def prepare(_: RunContext[Any], definition: ToolDefinition) -> ToolDefinition | None:
        return definition if current.get() is not None else None

    return FunctionToolset([Tool(_turns.withdraw_approval, takes_ctx=False, prepare=prepare)])


def _may_stream(model: object) -> bool:
    """Whether a streamed request does all that a plain one does. A stream that has begun has no fallback."""
    if isinstance(model, WrapperModel):
        return _may_stream(model.wrapped)
    if isinstance(model, FunctionModel):
        return model.stream_function is not None
    if not isinstance(model, Model) or isinstance(model, FallbackModel):
        return False
    return type(model).request_stream is not Model.request_stream


def _load(stored: Any) -> list[messages.ModelMessage]:
    return messages.ModelMessagesTypeAdapter.validate_python(stored)


def _from_chat(message: dict[str, Any]) -> messages.ModelMessage:
    if message["role"] == "user":
        return messages.ModelRequest.user_text_prompt(message["content"])
    return messages.ModelResponse([messages.TextPart(message["content"])])


def _describe(result: AgentRunResult[Any]) -> AgentRun:
    new = [_without_instructions(message) for message in result.new_messages()]
    asked: dict[str, messages.ToolCallPart] = {}
    texts: list[str] = []
    calls: list[tuple[str, Any, Any]] = []
    for part in (part for message in new for part in message.parts):
        if isinstance(part, messages.UserPromptPart):
            contents = [part.content] if isinstance(part.content, str) else part.content
            texts += [content for content in contents if isinstance(content, str)]
        elif isinstance(part, messages.ToolCallPart):
            asked[part.tool_call_id] = part
        elif isinstance(part, messages.ToolReturnPart | messages.RetryPromptPart):
            if call := asked.pop(part.tool_call_id, None):
                calls.append((call.tool_name, call.args or {}, part.content))
    stored = None if asked else messages.ModelMessagesTypeAdapter.dump_python(new, mode="json")
    return _turns.agent_run(result.output, "\n".join(texts), calls, _FORMAT, stored)


def _without_instructions(message: messages.ModelMessage) -> messages.ModelMessage:
    """Each run has its own."""
    if not isinstance(message, messages.ModelRequest):
        return message
    parts = [part for part in message.parts if not isinstance(part, messages.SystemPromptPart)]
    return replace(message, parts=parts, instructions=None)
