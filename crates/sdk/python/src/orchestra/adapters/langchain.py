"""Makes an agent of LangChain durable: `create_agent(…, middleware=[OrchestraMiddleware()])`."""

from __future__ import annotations

import asyncio
import json
import uuid
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from dataclasses import replace
from itertools import takewhile
from typing import Any

from langchain.agents.middleware import AgentMiddleware, ModelRequest, ModelResponse, ToolCallRequest
from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.messages import AIMessage, HumanMessage, ToolMessage
from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import merge_configs
from langchain_core.tools import BaseTool
from langchain_core.tracers.context import register_configure_hook
from langchain_core.utils.function_calling import convert_to_openai_function
from langgraph.checkpoint.base import BaseCheckpointSaver, empty_checkpoint
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.config import get_config
from langgraph.constants import CONFIG_KEY_CHECKPOINTER
from langgraph.errors import GraphBubbleUp
from langgraph.pregel import Pregel
from langgraph.types import Command, Interrupt

from ..failure import TaskFailed
from ..options import Part, Usage
from ..task import Task, current_task
from . import _approvals, _calls, _objects

__all__ = ["OrchestraMiddleware", "invoke"]

_ToolResult = ToolMessage | Command[Any]


class _Tokens(BaseCallbackHandler):
    run_inline = True

    def on_llm_new_token(self, token: str | list[str | dict[str, Any]], *, chunk: Any = None, **_: Any) -> None:
        _calls.stream_text(chunk.text if chunk is not None else str(token))


# LangChain adds this handler to the calls of models while it is set.
_tokens: ContextVar[_Tokens | None] = ContextVar("orchestra_tokens", default=None)
register_configure_hook(_tokens, inheritable=False)
# Whether `invoke` has set the thread back to where it stood when the task first came to it.
_is_rewound: ContextVar[bool] = ContextVar("orchestra_is_rewound", default=False)


class OrchestraMiddleware(AgentMiddleware[Any, Any, Any]):
    """In a handler, saves each call of the agent's model and tools as a part. Anywhere else it does nothing.

    List it last, so that each attempt of another middleware's retries or fallbacks is a part of its own.
    """

    async def awrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], Awaitable[ModelResponse[Any]]]
    ) -> ModelResponse[Any]:
        task = _calls.recording_task()
        return await (handler(request) if task is None else _call_model(task, request, handler))

    async def awrap_tool_call(
        self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Awaitable[_ToolResult]]
    ) -> _ToolResult:
        task = _calls.recording_task()
        return await (handler(request) if task is None else _call_tool(task, request, handler))

    # Threads come to their calls in any order, so only the names tell which result is whose.

    def wrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], ModelResponse[Any]]
    ) -> ModelResponse[Any]:
        if (task := _calls.recording_task()) is None:
            return handler(request)
        _refuse_in_loop()
        return asyncio.run(_call_model(task, request, lambda same: asyncio.to_thread(handler, same), by_name=True))

    def wrap_tool_call(
        self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], _ToolResult]
    ) -> _ToolResult:
        if (task := _calls.recording_task()) is None:
            return handler(request)
        return asyncio.run(_call_tool(task, request, lambda same: asyncio.to_thread(handler, same), by_name=True))


async def invoke(
    agent: Pregel[Any, Any, Any, Any], input: Any, config: RunnableConfig | None = None, *, context: Any = None
) -> Any:
    """`agent.ainvoke` for an agent with interrupts or a checkpointer, in a handler. Each interrupt goes to the inbox,
    and the agent resumes with the decision.

    Every run of the handler starts from the checkpoint that the thread had in the first, so its input counts once.
    """
    task = current_task()
    if task is None:
        raise RuntimeError("invoke() needs a task: call it in a handler, or use agent.ainvoke()")
    if not isinstance(saver := agent.checkpointer, BaseCheckpointSaver):
        agent = agent.copy({"checkpointer": InMemorySaver()})
        config = start = merge_configs({"configurable": {"thread_id": uuid.uuid4().hex}}, config)
    else:
        config = merge_configs({"configurable": {"thread_id": f"{task.session}/{task.step}"}}, config)
        start = await _rewind(task, saver, config)
        config["configurable"].pop("checkpoint_id", None)
    token = _is_rewound.set(True)
    try:
        result = await agent.ainvoke(input, start, context=context, version="v2")
        while result.interrupts:
            answers = await asyncio.gather(*(_answer(task, interrupt) for interrupt in result.interrupts))
            resume = {interrupt.id: answer for interrupt, answer in zip(result.interrupts, answers, strict=True)}
            result = await agent.ainvoke(Command(resume=resume), config, context=context, version="v2")
    finally:
        _is_rewound.reset(token)
    return result.value


async def _rewind(task: Task, saver: BaseCheckpointSaver[Any], config: RunnableConfig) -> RunnableConfig:
    """The configuration that starts where the thread stood in the first run of the handler."""

    async def find(id: str | None = None) -> str | None:
        found = await saver.aget_tuple(merge_configs(config, {"configurable": {"checkpoint_id": id} if id else {}}))
        return None if found is None else found.checkpoint["id"]

    first = await _calls.record(task, Part("checkpoint"), find)
    # A checkpointer in memory may have lost it. It then has what this run has done again so far.
    if first is not None and (checkpoint := await find(first) or await find()):
        return merge_configs(config, {"configurable": {"checkpoint_id": checkpoint}})
    # LangGraph cannot go back to before the first checkpoint, so a new thread gets an empty one.
    root = merge_configs(config, {"configurable": {"checkpoint_ns": ""}})
    return merge_configs(config, await saver.aput(root, empty_checkpoint(), {"source": "input", "step": -2}, {}))


async def _answer(task: Task, interrupt: Interrupt) -> Any:
    """What an interrupt resumes with. The first two forms are those of `HumanInTheLoopMiddleware`."""
    match interrupt.value:
        case {"action_requests": actions, "review_configs": reviews}:
            pairs = zip(actions, reviews, strict=True)
            decisions = (_decide(task, action, review["allowed_decisions"]) for action, review in pairs)
            return {"decisions": await asyncio.gather(*decisions)}
        case {"type": "tool_approval", "name": _, "args": _}:
            schema = json.dumps(interrupt.response_schema)
            allowed = [kind for kind in ("approve", "edit", "reject", "respond") if f"{kind.title()}Decision" in schema]
            return await _decide(task, interrupt.value, allowed)
    decision = await task.ask("The agent waits for an answer.", _calls.shown(interrupt.value))
    return decision.value if decision.decision == "edit" else decision.approved


async def _decide(task: Task, action: dict[str, Any], allowed: list[str]) -> dict[str, Any]:
    call = _calls.ToolCall(action.get("tool_call_id", ""), action["name"], action["args"])
    verdict = await _approvals.review(task, call, action.get("description", ""), allowed)
    if verdict.refusal:
        return {"type": "reject" if "reject" in allowed else "respond", "message": verdict.refusal}
    if verdict.edit is not None:
        return {"type": "edit", "edited_action": {"name": call.name, "args": verdict.edit}}
    return {"type": "approve"}


async def _call_model(
    task: Task,
    request: ModelRequest[Any],
    handler: Callable[[ModelRequest[Any]], Awaitable[ModelResponse[Any]]],
    by_name: bool = False,
) -> ModelResponse[Any]:
    config = get_config()
    if config["configurable"].get(CONFIG_KEY_CHECKPOINTER) is not None and not _is_rewound.get():
        text = (
            "every run of the handler would add the input to this thread again: "
            "call orchestra.adapters.langchain.invoke(agent, input, config) in place of agent.ainvoke"
        )
        raise TaskFailed(text, code="not_supported", permanent=True)

    async def answer() -> _calls.Answer:
        token = _tokens.set(_Tokens())
        try:
            response = await handler(request)
        finally:
            _tokens.reset(token)
        message = next((one for one in response.result if isinstance(one, AIMessage)), AIMessage(""))
        calls = [_calls.ToolCall(call["id"] or "", call["name"], call["args"]) for call in message.tool_calls]
        saved = _objects.dump([response.result, response.structured_response])
        return _calls.Answer(saved, str(message.text), calls, _usage(message))

    def schema_of(name: str) -> Any:
        tools = (tool for tool in request.tools if isinstance(tool, BaseTool) and tool.name == name)
        return next((convert_to_openai_function(tool).get("parameters") for tool in tools), None)

    agent = config.get("metadata", {}).get("lc_agent_name")
    saved = await _calls.call_model(task, agent, _new_messages(request), answer, schema_of, by_name=by_name)
    return ModelResponse(*_objects.load(saved))


async def _call_tool(
    task: Task,
    request: ToolCallRequest,
    handler: Callable[[ToolCallRequest], Awaitable[_ToolResult]],
    by_name: bool = False,
) -> _ToolResult:
    async def work() -> Any:
        return _objects.dump(await handler(request))

    call = _calls.ToolCall(request.tool_call["id"] or "", request.tool_call["name"], request.tool_call["args"])
    requested = _calls.find(task, call)
    requested.is_taken = True
    verdict = await _approvals.verdict_on(task, requested)
    if verdict.refusal:
        return ToolMessage(verdict.refusal, tool_call_id=call.id, name=call.name, status="error")
    # `HumanInTheLoopMiddleware` applies an edit and tells the model, unless the tool no longer needs approval.
    edit = verdict.edit if _calls.shown(call.arguments) == requested.call.arguments else None
    if edit is not None:
        call, request = replace(call, arguments=edit), request.override(tool_call={**request.tool_call, "args": edit})
    # A part that may end unsaved finds a result of release 0.4 only in the same branch, which new code shifts. Unless
    # an interrupt has been answered, that result is of this very call, and not of its repetition.
    is_done = not requested.key and _calls.has_result(task, requested) and not task._parts.journal.named("ask")
    unsaved = () if is_done else (GraphBubbleUp,)
    result: _ToolResult = _objects.load(
        await _calls.call_tool(task, requested, call, work, unsaved=unsaved, by_name=by_name)
    )
    if edit is not None:
        _tell(result, call.id, _approvals.notice(edit))
    return result


def _tell(result: _ToolResult, id: str, notice: str) -> None:
    update = result.update if isinstance(result, Command) else {"messages": [result]}
    for message in update.get("messages", ()) if isinstance(update, dict) else ():
        if isinstance(message, ToolMessage) and message.tool_call_id == id:
            content = message.content
            message.content = (
                notice + content if isinstance(content, str) else [{"type": "text", "text": notice}, *content]
            )


def _refuse_in_loop() -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    text = "agent.invoke would block the worker's event loop: await agent.ainvoke, or define the caller with plain def"
    raise TaskFailed(text, code="not_supported", permanent=True)


def _new_messages(request: ModelRequest[Any]) -> Iterator[tuple[str, str]]:
    new = list(takewhile(lambda message: not isinstance(message, AIMessage), reversed(request.messages)))
    if request.system_message is not None and len(new) == len(request.messages):
        yield "system", request.system_message.text
    yield from (("user", message.text) for message in reversed(new) if isinstance(message, HumanMessage))


def _usage(message: AIMessage) -> Usage:
    used: Any = message.usage_metadata or {}
    sent, about = used.get("input_token_details", {}), message.response_metadata
    return Usage(
        provider=about.get("model_provider") or "",
        model=about.get("model_name") or about.get("model") or "",
        input_tokens=used.get("input_tokens", 0),
        output_tokens=used.get("output_tokens", 0),
        cached_tokens=sent.get("cache_read") or 0,
        cache_written_tokens=sent.get("cache_creation") or 0,
        reasoning_tokens=used.get("output_token_details", {}).get("reasoning") or 0,
    )
