"""Makes an agent of Pydantic AI durable: `Agent(…, capabilities=[OrchestraDurability()])`."""

from __future__ import annotations

import functools
import time
import uuid
from collections import Counter
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import replace
from datetime import datetime, timedelta, timezone
from typing import Any, cast
from weakref import WeakKeyDictionary

from pydantic import JsonValue
from pydantic_ai import (
    Agent,
    AgentRunResult,
    ApprovalRequired,
    ModelAPIError,
    RunContext,
    _output,
    durable_exec,
    messages,
)
from pydantic_ai._run_context import current_enclosing_runs
from pydantic_ai.agent import EventStreamHandler
from pydantic_ai.capabilities import WrapRunHandler, WrapToolExecuteHandler
from pydantic_ai.durable_exec._model_error_codec import decode_model_error, encode_model_error
from pydantic_ai.models import Model, ModelRequestContext, ModelRequestParameters
from pydantic_ai.tools import (
    AgentDepsT,
    DeferredToolRequests,
    DeferredToolResults,
    ToolApproved,
    ToolDefinition,
    ToolDenied,
)
from pydantic_ai.toolsets import AbstractToolset, CombinedToolset

from ..durations import Duration
from ..failure import TaskFailed
from ..options import Part, ReservedPart
from ..pump import Suspended
from ..task import Task, current_task
from ..transcript import hiding
from ..trials import HarmlessPart
from . import _approvals, _calls, _changes, _pydantic_turns, _pydantic_usage, _turns

__all__ = ["OrchestraDurability"]

# How many agents each run of a handler has started, by the object that stands for that run.
_runs: WeakKeyDictionary[object, Counter[str]] = WeakKeyDictionary()
# In the same way, the edits that a model has yet to be told of, by the ids of the agent's run and of the call.
_edits: WeakKeyDictionary[object, dict[tuple[str | None, str], dict[str, Any]]] = WeakKeyDictionary()
# What the tool that is being run was asked for. The backend sees its arguments only after hooks have changed them.
_request: ContextVar[_calls.Request | None] = ContextVar("orchestra_request", default=None)
# The id of the run whose output function the caller is in. An agent that it runs takes over the answer.
_handing_off: ContextVar[str | None] = ContextVar("orchestra_handing_off", default=None)
_is_in_run = ContextVar("orchestra_is_in_run", default=False)


class OrchestraDurability(durable_exec.BaseDurabilityCapability[AgentDepsT]):
    """In a handler, saves each call of the agent's models and tools as a part, and puts calls that need approval into
    the inbox. Anywhere else it does nothing.

    A call that nobody has decided on within `approval_timeout` is rejected. Only people with the access role
    `approval_by` may decide.

    With `stream`, `agent.run` also writes word by word to the session's stream. By default it does so in a turn of a
    conversation, unless its model cannot stream or has fallbacks.
    """

    engine_spec = durable_exec.DurabilityEngineSpec(
        engine_name="Orchestra",
        durable_unit_noun="part",
        durable_container_noun="task",
        codec=durable_exec.JSON_CODEC,
        serialization_failure=lambda error: TaskFailed(str(error), code="malformed_output", permanent=True),
        toolset_lifecycles={"function": "enter-always", "mcp": "enter-in-durable-unit", "dynamic": "enter-never"},
        # Their tools would run again in every run of the handler.
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        control_flow_error_types=(Suspended,),
        keeps_tasks_across_waits=False,
        _records_unit_failures=True,
    )
    _records_wrapper_toolset_leaves = True

    def __init__(
        self,
        *,
        models: Mapping[str, Model] | None = None,
        event_stream_handler: EventStreamHandler[AgentDepsT] | None = None,
        name: str | None = None,
        approval_timeout: Duration | None = None,
        approval_by: str | None = None,
        stream: bool | None = None,
    ) -> None:
        super().__init__(models=models, event_stream_handler=event_stream_handler, name=name)
        self._terms = _approvals.Terms(approval_timeout, by=approval_by)
        self._stream = stream

    @property
    def in_durable_context(self) -> bool:
        return current_task() is not None

    @property
    def has_wrap_run_event_stream(self) -> bool:
        """Pydantic AI streams only if somebody listens."""
        turn = _pydantic_turns.current.get()
        is_wanted = (turn is not None and turn.may_stream) if self._stream is None else self._stream
        return super().has_wrap_run_event_stream or (is_wanted and self.in_durable_context)

    @property
    def _registered_models(self) -> dict[str, Model]:
        """Also that of `agent.override(model=…)`. A part runs in its caller's context, and so finds it again."""
        override = self.agent._override_model.get() if isinstance(self.agent, Agent) else None
        if override is not None and isinstance(override.value, Model):
            return {**super()._registered_models, "override": override.value}
        return super()._registered_models

    def get_durable_operation_backend(self) -> durable_exec.DurableOperationBackend[Any]:
        return _Backend(self.name, self.default_model_id)

    def get_default_run_id(self) -> str | None:
        task = current_task()
        # Later runs of the handler skip a finished part, so the agents in it must not be counted.
        if task is None or task.in_part:
            return None
        started = _runs.setdefault(task._parts, Counter())
        started[self.name] += 1
        return f"{task.session}/{task.step}/{self.name}/{started[self.name]}"

    def get_default_conversation_id(self, run_id: str) -> str | None:
        return durable_exec.conversation_id_from_run_id(run_id) if self.in_durable_context else None

    async def get_run_start_time(self, run_id: str) -> datetime | None:
        if (task := current_task()) is None:
            return None
        return datetime.fromtimestamp(await task.run(HarmlessPart(f"{self.name}__start"), time.time), timezone.utc)

    async def wrap_run(self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        if not self.in_durable_context:
            return await handler()
        # An agent that a hook or a validator runs does not speak to the user. One in a tool has no enclosing run.
        is_hidden = any(run.run_id != _handing_off.get() for run in ctx._enclosing_runs[-1:])
        # Keeps calls that are only replayed out of the agent's traces and metrics.
        with durable_exec.replay_scope(), _pydantic_usage.saved_run(), hiding(is_hidden):
            # A run inside another, such as that of a tool, takes no turn.
            conversation = None if _is_in_run.get() else _turns.conversation_of(_task())
            turn = None if conversation is None else _pydantic_turns.Turn(_task(), conversation, ctx)
            with _calls.setting(_is_in_run, True), _calls.setting(_pydantic_turns.current, turn):
                result = await super().wrap_run(ctx, handler=handler)
        if turn is not None:
            turn.note(result)
        return result

    def get_wrapper_toolset(self, toolset: AbstractToolset[AgentDepsT]) -> AbstractToolset[AgentDepsT] | None:
        durable, conversation = super().get_wrapper_toolset(toolset), _turns.conversation_of(current_task())
        if conversation is None or not conversation.waiting:
            return durable
        return CombinedToolset([durable or toolset, _pydantic_turns.withdrawal()])

    async def durable_sleep(self, seconds: float) -> None:
        await _task().sleep(seconds)

    def external_event_waiter(self) -> durable_exec.ExternalEventWaiter:
        return _Waiter()

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[AgentDepsT], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        task = current_task()
        if task is None or task.in_part or not requests.approvals:
            return None
        calls = [_tool_call(part) for part in requests.approvals]
        results, terms = DeferredToolResults(), replace(self._terms, roots={"deps": ctx.deps})
        for call, verdict in zip(calls, await _approvals.review_all(task, calls, terms), strict=True):
            results.approvals[call.id] = (
                ToolDenied(verdict.refusal) if verdict.refusal else ToolApproved(override_args=verdict.edit)
            )
            if verdict.edit is not None:
                _edits.setdefault(task._parts, {})[ctx.run_id, call.id] = verdict.edit
        return results

    async def wrap_tool_execute(
        self,
        ctx: RunContext[AgentDepsT],
        *,
        call: messages.ToolCallPart,
        tool_def: ToolDefinition,
        args: dict[str, Any],
        handler: WrapToolExecuteHandler,
    ) -> Any:
        request = None
        if (task := current_task()) is not None:
            request = _calls.find(task, _tool_call(call))
            # Without a key, nothing tells whether the tool itself is about to ask. The SDK then refuses a new part.
            if request.key and _approvals.is_skipped(task, request):
                if task.in_part or ctx.tool_call_approved:
                    _approvals.refuse(task, request)
                raise ApprovalRequired
            request.is_taken = True
        token = _request.set(request)
        try:
            result = await super().wrap_tool_execute(ctx, call=call, tool_def=tool_def, args=args, handler=handler)
        finally:
            _request.reset(token)
        # This tool is no part, so the next call of the model tells the stream of its result.
        if request is not None and call.tool_name == _turns.withdraw_approval.__name__ and not request.runs:
            request.result = str(result)
        return result

    async def before_model_request(
        self, ctx: RunContext[AgentDepsT], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        edits = {} if (task := current_task()) is None else _edits.get(task._parts, {})
        for part in (part for message in reversed(request_context.messages if edits else ()) for part in message.parts):
            if isinstance(part, messages.ToolReturnPart) and (ctx.run_id, part.tool_call_id) in edits:
                notice, content = _approvals.notice(edits.pop((ctx.run_id, part.tool_call_id))), part.content
                items = content if isinstance(content, list) else [content]
                part.content = notice + content if isinstance(content, str) else [notice, *items]
        if (turn := _pydantic_turns.current.get()) is not None:
            request_context.messages = turn.with_history(request_context.messages)
        return await super().before_model_request(ctx, request_context)

    def _model_stream_event_handler(self) -> EventStreamHandler[AgentDepsT]:
        """Only this hook sees the events while the model writes, without a part for each of the run's other events."""
        handler = super()._model_stream_event_handler()

        async def handle(ctx: RunContext[AgentDepsT], events: AsyncIterable[messages.AgentStreamEvent]) -> None:
            passing = _streamed(events)
            if handler is not None:
                await handler(ctx, passing)
            async for _ in passing:
                pass

        return handle


# They run in a trial too, because their results are what a change to the agent is about.
_PREPARATIONS = (
    durable_exec.ModelCancelSuspendedResponseId,
    durable_exec.ModelCompactMessagesId,
    durable_exec.ModelCountTokensId,
    durable_exec.ToolsetGetInstructionsId,
    durable_exec.ToolsetGetToolsId,
    durable_exec.ToolsetValidateToolArgumentsId,
)


class _Backend(durable_exec.JournalCallableOperationBackend[None]):
    def __init__(self, agent: str, default_model_id: str | None) -> None:
        config = durable_exec.RoleBasedOperationConfig(model=None, event=None, capability=None, tool=None)
        super().__init__(agent_name=agent, default_model_id=default_model_id, config=config)
        self._agent = agent

    async def execute(
        self,
        *,
        operation_id: durable_exec.DurableOperationId,
        name: str,
        body: Callable[[], Awaitable[object]],
        cache_key: tuple[object, ...],
        config: None,
    ) -> object:
        task, has_run = _task(), False

        async def work() -> object:
            nonlocal has_run
            has_run = True
            return await body()

        async def answer() -> _calls.Answer:
            try:
                return _answer(await work())
            except ModelAPIError as error:
                # This is saved with the error. Its class has the same name with an HTTP status and without one.
                vars(error)["encoded"] = encode_model_error(error)
                raise

        try:
            if isinstance(operation_id, durable_exec.ModelRequestId):
                history = cast("Sequence[messages.ModelMessage]", cache_key[1])
                offered = [one for one in cache_key if isinstance(one, ModelRequestParameters)]
                schemas = {tool.name: tool.parameters_json_schema for one in offered for tool in one.function_tools}
                new, hosted = _new_messages(history), _hosted(cast("Mapping[str, Any]", cache_key[2] or {}), offered)
                return await _calls.call_model(task, self._agent, new, answer, schemas.get, hosted=hosted)
            if isinstance(operation_id, durable_exec.ToolsetCallToolId):
                tool, arguments, ctx, _ = cast("tuple[str, object, RunContext[Any], object]", cache_key)
                call = _calls.ToolCall(ctx.tool_call_id or "", tool, arguments)
                request = _request.get()
                if request is None or request.call.id != call.id:
                    request = _calls.Request(call)
                tally, part = _pydantic_usage.Tally(ctx.usage), _calls.tool_part(request, call)
                told = functools.partial(_calls.call_tool, task, request, lambda: tally.run(work), _tool_result)
                return tally.restore(await _changes.record(task, part, told, {"deps": ctx.deps}))
            deps = next((one.deps for one in cache_key if isinstance(one, RunContext)), None)
            part = ReservedPart(name) if isinstance(operation_id, _PREPARATIONS) else Part(name)
            return await _changes.record(task, part, work, {"deps": deps})
        except ModelAPIError as error:
            if not has_run and (exact := decode_model_error(vars(error).get("encoded") or {})):
                raise exact from None
            raise
        finally:
            durable_exec.record_durable_unit(executed=has_run)


class _Waiter(durable_exec.ExternalEventWaiter):
    """A token is `SESSION/SIGNAL`, and the payload of that signal resolves it."""

    async def wait(
        self, name: str, *, ask: Callable[[str], Awaitable[JsonValue]], timeout: timedelta | None
    ) -> JsonValue:
        task = _task()

        async def hand_out() -> list[JsonValue]:
            signal = uuid.uuid4().hex
            return [signal, await ask(f"{task.session}/{signal}")]

        signal, answer = await _calls.record(task, Part(name), hand_out)
        try:
            return cast("JsonValue", await task.signal(signal, timeout) if answer is None else answer)
        except TimeoutError as error:
            raise durable_exec.ExternalEventError(f"No resolution arrived within {timeout}.") from error


def _task() -> Task:
    task = current_task()
    assert task is not None, "Pydantic AI calls an engine only in its durable context"
    return task


async def _streamed(events: AsyncIterable[messages.AgentStreamEvent]) -> AsyncIterator[messages.AgentStreamEvent]:
    async for event in events:
        match event:
            case messages.PartStartEvent(part=messages.TextPart(content=text)):
                _calls.stream_text(text)
            case messages.PartDeltaEvent(delta=messages.TextPartDelta(content_delta=text)):
                _calls.stream_text(text)
        yield event


def _hosted(settings: Mapping[str, Any], offered: Sequence[ModelRequestParameters]) -> Iterator[str]:
    kinds = [tool.kind for one in offered for tool in one.native_tools]
    # The worker runs the first two, and the third only finds other tools.
    yield from (kind for kind in kinds if kind not in ("memory", "computer", "tool_search"))
    yield from (tool["type"] for tool in settings.get("openai_native_tools", ()))
    if settings.get("openai_conversation_id"):
        yield "conversation"


def _new_messages(history: Sequence[messages.ModelMessage]) -> Iterator[tuple[str, str]]:
    if not history or not isinstance(request := history[-1], messages.ModelRequest):
        return
    if request.instructions and len(history) == 1:
        yield "system", request.instructions
    for part in request.parts:
        if isinstance(part, messages.SystemPromptPart):
            yield "system", part.content
        elif isinstance(part, messages.UserPromptPart):
            contents = [part.content] if isinstance(part.content, str) else part.content
            yield "user", "\n".join(content for content in contents if isinstance(content, str))


def _answer(saved: Any) -> _calls.Answer:
    # The result of a stream may have the response in a field.
    plain = saved.get("response", saved)
    response = durable_exec.JSON_CODEC.load(messages.ModelResponse, plain)
    usage = _pydantic_usage.usage_of(response)
    if response.usage.cost is not None:
        # Pydantic AI would add this itself, but only after the part, and in every run.
        plain["usage"]["cost"] = str(response.usage.cost)
    return _calls.Answer(saved, response.text or "", [_tool_call(part) for part in response.tool_calls], usage)


def _tool_result(saved: Any) -> tuple[Any, bool] | None:
    """What a tool has returned, without what it keeps from the model, and whether that is an error."""
    match saved:
        case {"kind": "approval_required" | "call_deferred"}:
            return None
        case {"result": {"kind": "tool-return", "return_value": value}} | {"result": value}:
            return value, False
        case {"message": problem} | {"errors": problem}:
            return problem, True
    return None


def _output_function(execute: Callable[..., Any]) -> Callable[..., Any]:
    async def call(*args: Any, **options: Any) -> Any:
        with _calls.setting(_handing_off, next((run.run_id for run in current_enclosing_runs()[-1:]), None)):
            return await execute(*args, **options)

    return call


_calls.wrap(_output, "execute_output_function", _output_function)


def _tool_call(part: messages.ToolCallPart) -> _calls.ToolCall:
    return _calls.ToolCall(part.tool_call_id, part.tool_name, part.args_as_dict())
