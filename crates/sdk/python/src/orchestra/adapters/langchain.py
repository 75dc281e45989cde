"""Makes an agent of LangChain durable: `create_agent(…, middleware=[OrchestraMiddleware()])`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from dataclasses import replace
from itertools import takewhile
from typing import Annotated, Any, NotRequired, TypedDict

from langchain.agents.middleware import AgentMiddleware, ModelRequest, ModelResponse, ToolCallRequest
from langchain.agents.middleware.types import PrivateStateAttr
from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.messages import AIMessage, HumanMessage, ToolMessage
from langchain_core.runnables import RunnableConfig
from langchain_core.tools import BaseTool
from langchain_core.tracers.context import register_configure_hook
from langchain_core.utils.function_calling import convert_to_openai_function
from langgraph.config import get_config
from langgraph.constants import CONFIG_KEY_CHECKPOINTER
from langgraph.errors import GraphBubbleUp
from langgraph.pregel import Pregel
from langgraph.types import Command

from ..durations import Duration
from ..failure import TaskFailed
from ..task import Task, current_task
from ..transcript import hiding
from . import _approvals, _calls, _changes, _langchain_events, _langchain_turns, _objects
from .langgraph import _models, _nodes, _runs

__all__ = ["OrchestraMiddleware", "invoke"]

_ToolResult = ToolMessage | Command[Any]


class _Tokens(BaseCallbackHandler):
    run_inline = True

    def on_llm_new_token(self, token: str | list[str | dict[str, Any]], *, chunk: Any = None, **_: Any) -> None:
        _calls.stream_text(chunk.text if chunk is not None else str(token))


# LangChain adds this handler to the calls of models while it is set.
_tokens: ContextVar[_Tokens | None] = ContextVar("orchestra_tokens", default=None)
register_configure_hook(_tokens, inheritable=False)


class _State(TypedDict):
    # Nothing writes to it. It is `_nodes.MIDDLEWARE_CHANNEL`.
    _orchestra: NotRequired[Annotated[bool, PrivateStateAttr]]


class OrchestraMiddleware(AgentMiddleware[Any, Any, Any]):
    """In a handler, saves each call of the agent's model and tools as a part. Anywhere else it does nothing.

    List it last, so that each attempt of another middleware's retries or fallbacks is a part of its own.

    The session's stream, callbacks and tracers get text while a model writes, but `astream` and `astream_events` give
    the handler each answer whole, once it is saved. With `live_events` it gets chunks at once. It must then only pass
    them on: if the worker dies, the model answers anew, and what the handler has saved is about another text.
    """

    state_schema = _State
    # For subclasses that do not call `__init__`.
    live_events = False

    def __init__(self, *, live_events: bool = False) -> None:
        super().__init__()
        self.live_events = live_events

    async def awrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], Awaitable[ModelResponse[Any]]]
    ) -> ModelResponse[Any]:
        task = _calls.recording_task()
        return await (handler(request) if task is None else _call_model(task, request, handler, self.live_events))

    async def awrap_tool_call(
        self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Awaitable[_ToolResult]]
    ) -> _ToolResult:
        task = _calls.recording_task()
        return await (handler(request) if task is None else _call_tool(task, request, handler, self.live_events))

    # Threads come to their calls in any order, so only the names tell which result is whose.

    def wrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], ModelResponse[Any]]
    ) -> ModelResponse[Any]:
        if (task := _calls.recording_task()) is None:
            return handler(request)
        _refuse_in_loop()
        return asyncio.run(
            _call_model(task, request, lambda same: asyncio.to_thread(handler, same), self.live_events, by_name=True)
        )

    def wrap_tool_call(
        self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], _ToolResult]
    ) -> _ToolResult:
        if (task := _calls.recording_task()) is None:
            return handler(request)
        return asyncio.run(
            _call_tool(task, request, lambda same: asyncio.to_thread(handler, same), self.live_events, by_name=True)
        )


async def invoke(
    agent: Pregel[Any, Any, Any, Any],
    input: Any,
    config: RunnableConfig | None = None,
    *,
    context: Any = None,
    approval_timeout: Duration | None = None,
    approval_by: str | None = None,
) -> Any:
    """`agent.ainvoke` for an agent with interrupts or a checkpointer, in a handler. Each interrupt goes to the inbox,
    and the agent resumes with the decision, or with a rejection after `approval_timeout`. Only people with the access
    role `approval_by` may decide.

    Every run of the handler starts from the checkpoint that the thread had in the first, so its input counts once.
    Of a graph without the middleware, each node is a part, as with `orchestra.adapters.langgraph.run_graph`.
    """
    task = current_task()
    if task is None:
        raise RuntimeError("invoke() needs a task: call it in a handler, or use agent.ainvoke()")
    terms = _approvals.Terms(approval_timeout, by=approval_by)
    return await _runs.Runner(task, agent, context, terms, is_graph=False).run(input, config)


async def _call_model(
    task: Task,
    request: ModelRequest[Any],
    handler: Callable[[ModelRequest[Any]], Awaitable[ModelResponse[Any]]],
    is_live: bool,
    by_name: bool = False,
) -> ModelResponse[Any]:
    config = get_config()
    if config["configurable"].get(CONFIG_KEY_CHECKPOINTER) is not None and _nodes.run.get() is None:
        text = (
            "every run of the handler would add the input to this thread again: "
            "call orchestra.adapters.langchain.invoke(agent, input, config) in place of agent.ainvoke"
        )
        raise TaskFailed(text, code="not_supported", permanent=True)

    continued = _langchain_turns.with_history(task, request)
    readers = _langchain_events.Readers(is_live)

    async def answer() -> _calls.Answer:
        with _calls.setting(_tokens, _Tokens()), readers.muted():
            response = await handler(continued)
        message = next((one for one in response.result if isinstance(one, AIMessage)), AIMessage(""))
        calls = [_calls.ToolCall(call["id"] or "", call["name"], call["args"]) for call in message.tool_calls]
        saved = _objects.dump([response.result, response.structured_response])
        return _calls.Answer(saved, str(message.text), calls, _models.usage_of(message))

    def schema_of(name: str) -> Any:
        tools = (tool for tool in request.tools if isinstance(tool, BaseTool) and tool.name == name)
        return next((convert_to_openai_function(tool).get("parameters") for tool in tools), None)

    agent = config.get("metadata", {}).get("lc_agent_name")
    with hiding(_models.is_in_hook(config.get("metadata"))):
        new, hosted = _new_messages(request), _hosted(request)
        saved = await _calls.call_model(task, agent, new, answer, schema_of, by_name=by_name, hosted=hosted)
    answered: ModelResponse[Any] = ModelResponse(*_objects.load(saved))
    _langchain_turns.note(task, request, answered.result)
    system = [continued.system_message] if continued.system_message else []
    await readers.tell_answer(request.model.get_name(), [*system, *continued.messages], answered.result)
    return answered


def _hosted(request: ModelRequest[Any]) -> list[str]:
    """An agent passes a tool that is a dict on to the vendor. Google's have their name as their only key."""
    given = [tool for tool in request.tools if isinstance(tool, dict) and tool]
    names = [tool.get("type") or ("function" if "name" in tool else next(iter(tool))) for tool in given]
    names += ["conversation"] if request.model_settings.get("conversation") else []
    names += ["mcp"] if getattr(request.model, "mcp_servers", None) else []
    return [name for name in names if name not in ("function", "custom", "object")]


async def _call_tool(
    task: Task,
    request: ToolCallRequest,
    handler: Callable[[ToolCallRequest], Awaitable[_ToolResult]],
    is_live: bool,
    by_name: bool = False,
) -> _ToolResult:
    readers = _langchain_events.Readers(is_live)

    async def work() -> Any:
        # Release 0.4 has saved the calls of graphs in a tool without parts for their nodes.
        with _nodes.in_part(saves_nodes=bool(requested.key)), readers.muted():
            return _objects.dump(await _calls.call_tool(task, requested, lambda: handler(request), _models.tool_result))

    request = _langchain_turns.with_withdrawal(task, request)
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
    part = _calls.tool_part(requested, call, unsaved=unsaved, by_name=by_name)
    # The tools of Deep Agents write to the channels of the graph directly.
    _, writes = _nodes.channels_and_writes(get_config())
    roots = {**_nodes.roots(request.state, request.runtime.context), "writes": writes}
    events = readers.events()
    run = events and await events.on_tool_start({"name": call.name}, str(call.arguments), inputs=call.arguments)
    try:
        with hiding(_models.is_in_hook(get_config().get("metadata"))):
            result: _ToolResult = _objects.load(await _changes.record(task, part, work, roots))
    except Exception as error:
        if run:
            await run.on_tool_error(error, tool_call_id=call.id)
        raise
    if task.is_trial:
        # A recorded result answers the original's call.
        for message in _tool_messages(result)[-1:]:
            message.tool_call_id = call.id
    if edit is not None:
        _tell(result, call.id, _approvals.notice(edit))
    if run:
        await run.on_tool_end(result)
    return result


def _tool_messages(result: _ToolResult) -> list[ToolMessage]:
    update = result.update if isinstance(result, Command) else {"messages": [result]}
    messages = update.get("messages", ()) if isinstance(update, dict) else ()
    return [message for message in messages if isinstance(message, ToolMessage)]


def _tell(result: _ToolResult, id: str, notice: str) -> None:
    for message in _tool_messages(result):
        if message.tool_call_id == id:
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
