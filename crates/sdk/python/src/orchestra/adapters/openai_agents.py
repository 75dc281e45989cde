"""Makes the agents of the OpenAI Agents SDK durable: `set_default_agent_runner(OrchestraRunner())`.

The SDK has no hook around a call, and goes by the identity and the classes of agents, models and sessions. So these are
not replaced: their methods are wrapped in place, once, by functions that do nothing outside of a handler.
"""

from __future__ import annotations

import functools
import inspect
import json
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from contextvars import ContextVar
from dataclasses import replace
from itertools import takewhile
from typing import Any

import agents
from agents import Agent, Model, ModelResponse, RunConfig, RunResult, RunResultStreaming, RunState
from agents.run import AgentRunner, get_default_agent_runner
from agents.tool_context import ToolContext
from agents.usage import deserialize_usage, serialize_usage
from openai.types import responses
from pydantic_core import to_jsonable_python

from ..durations import Duration
from ..failure import TaskFailed
from ..options import Part, Usage
from ..task import Task, current_task
from ..transcript import hiding
from . import _approvals, _calls, _changes, _objects, _openai_events, _openai_mcp, _openai_turns
from ._calls import wrap

__all__ = ["OrchestraRunner", "decide"]

_openai_mcp.install()

_Function = Callable[..., Any]
_RESPONSE_FIELDS = ("response_id", "request_id", "raw_usage", "checkpoint_reason", "end_turn")
# The tools that the worker runs, and those with which a vendor only finds or calls them.
_OWN_TOOLS = (agents.FunctionTool, agents.CustomTool, agents.ToolSearchTool, agents.ProgrammaticToolCallingTool)

# The agent whose turn it is, which its model is not told.
_agent: ContextVar[list[str] | None] = ContextVar("orchestra_agent", default=None)
# Whether an agent is a tool of another here. The outermost run then asks for its approvals.
_is_tool: ContextVar[bool] = ContextVar("orchestra_is_tool", default=False)
# Whether the caller is in a run, but in none of its tools: in a guardrail or a hook.
_is_in_hook: ContextVar[bool] = ContextVar("orchestra_is_in_hook", default=False)
# The runner's `live_events`.
_is_live: ContextVar[bool] = ContextVar("orchestra_is_live", default=False)


class OrchestraRunner(AgentRunner):
    """In a handler, saves each call of a model, a tool or a session as a part, and `Runner.run` puts calls that need
    approval into the inbox. Anywhere else it does nothing.

    A call that nobody has decided on within `approval_timeout` is rejected. Only people with the access role
    `approval_by` may decide.

    In a conversation, `save_context` keeps what runs change in their `context` in `task.state["context"]`, and sets
    those fields again before the next run.

    The session's stream gets text while a model writes, but the handler gets the events of `Runner.run_streamed` once
    the answer is saved, and the same ones in every run. With `live_events` it gets them at once. It must then only pass
    them on: if the worker dies, the model answers anew, and what the handler has saved is about another text.
    """

    def __init__(
        self,
        *,
        approval_timeout: Duration | None = None,
        approval_by: str | None = None,
        save_context: bool = False,
        live_events: bool = False,
    ) -> None:
        super().__init__()
        self.save_context, self.live_events = save_context, live_events
        self.approval_timeout, self.approval_by = approval_timeout, approval_by

    async def run(self, starting_agent: Agent[Any], input: Any, **options: Any) -> RunResult:
        if (task := _calls.recording_task()) is None:
            return await super().run(starting_agent, input, **options)
        options = self._prepare(starting_agent, options)
        turn = self._begin_turn(task, starting_agent, input, options)
        with _running(starting_agent), _calls.setting(_openai_turns.current, turn):
            result = await super().run(starting_agent, input, **options)
            while result.interruptions and not task.in_part and not _is_tool.get():
                # The state has the context.
                options.pop("context", None)
                result = await super().run(starting_agent, await _decide(task, result, self), **options)
        if turn is not None:
            turn.note(result, functools.partial(_with_notices, task))
            turn.save_context()
        return result

    def run_streamed(self, starting_agent: Agent[Any], input: Any, **options: Any) -> RunResultStreaming:
        if (task := _calls.recording_task()) is None:
            return super().run_streamed(starting_agent, input, **options)
        options = self._prepare(starting_agent, options)
        turn = self._begin_turn(task, starting_agent, input, options)
        live = _calls.setting(_is_live, self.live_events)
        with _running(starting_agent), _calls.setting(_openai_turns.current, turn), live:
            result = super().run_streamed(starting_agent, input, **options)
        if turn is not None:
            turn.note(result, functools.partial(_with_notices, task))
        return result

    def _begin_turn(
        self, task: Task, agent: Agent[Any], input: Any, options: dict[str, Any]
    ) -> _openai_turns.Turn | None:
        """A run inside another, such as that of a guardrail, takes none."""
        is_inner = _agent.get() is not None
        return None if is_inner else _openai_turns.Turn.begin(task, self, agent, input, options, self.save_context)

    def _prepare(self, agent: Agent[Any], options: dict[str, Any]) -> dict[str, Any]:
        config = options.get("run_config") or {}
        if isinstance(config, dict):
            config = RunConfig(**config)
        if config.sandbox is not None:
            raise _unsupported("the tools of a sandbox")
        wrap(config.model_provider, "get_model", lambda get: lambda *args, **named: _wrap_model(get(*args, **named)))
        _wrap_model(config.model)
        _wrap_agent(agent, set())
        if (session := options.get("session")) is not None:
            for method in ("get_items", "add_items", "pop_item", "clear_session"):
                wrap(session, method, functools.partial(_session_method, f"session.{method}"))
        return {**options, "run_config": config}


@contextmanager
def _running(agent: Agent[Any]) -> Iterator[None]:
    """An agent that a guardrail or a hook runs does not speak to the user."""
    with hiding(_is_in_hook.get()), _calls.setting(_is_in_hook, True), _calls.setting(_agent, [agent.name]):
        yield


async def decide(result: RunResult | RunResultStreaming) -> RunState[Any]:
    """Puts the interruptions of a run into the inbox, and returns the state from which it goes on with the decisions.
    `Runner.run` does this by itself; call it after `Runner.run_streamed`."""
    task = current_task()
    if task is None:
        raise RuntimeError("decide() needs a task: call it in a handler")
    return await _decide(task, result, get_default_agent_runner())


async def _decide(task: Task, result: RunResult | RunResultStreaming, runner: AgentRunner) -> RunState[Any]:
    terms = _approvals.Terms()
    if isinstance(runner, OrchestraRunner):
        terms = _approvals.Terms(runner.approval_timeout, by=runner.approval_by)
    state, items = result.to_state(), result.interruptions
    vars(state)["orchestra_turn"] = vars(result).get("orchestra_turn")
    calls = [_calls.ToolCall(item.call_id or "", item.name or "", _parsed(item.arguments)) for item in items]
    for item, verdict in zip(items, await _approvals.review_all(task, calls, terms), strict=True):
        if verdict.refusal:
            state.reject(item, rejection_message=verdict.refusal)
        elif verdict.edit is None or isinstance(item.raw_item, responses.ResponseFunctionToolCall):
            # The SDK's own approvals cannot change arguments, so the wrapper of the tool does.
            state.approve(item)
        else:
            state.reject(item, rejection_message=f"A person wants these arguments instead: {json.dumps(verdict.edit)}")
    return state


def _wrap_agent(agent: Agent[Any], seen: set[int]) -> Agent[Any]:
    """Prepares an agent, and those to which it can hand off."""

    def tools_of(get: _Function) -> _Function:
        async def get_all_tools(context: agents.RunContextWrapper[Any]) -> list[agents.Tool]:
            # Only this list, which each turn begins with, has the tools of MCP servers.
            tools: list[agents.Tool] = await get(context)
            if _calls.recording_task() is not None:
                (_agent.get() or [""])[0] = agent.name
                if (turn := _openai_turns.current.get()) is not None:
                    tools = turn.with_withdrawal(tools)
                for tool in tools:
                    _wrap_tool(tool)
            return tools

        return get_all_tools

    def target_of(invoke: _Function) -> _Function:
        async def on_invoke_handoff(*args: Any) -> Agent[Any]:
            return _wrap_agent(await invoke(*args), set())

        return on_invoke_handoff

    if id(agent) not in seen:
        seen.add(id(agent))
        _wrap_model(agent.model)
        wrap(agent, "get_all_tools", tools_of)
        for target in agent.handoffs:
            if isinstance(target, Agent):
                _wrap_agent(target, seen)
            else:
                wrap(target, "on_invoke_handoff", target_of)
    return agent


def _wrap_tool(tool: agents.Tool) -> None:
    if isinstance(tool, agents.FunctionTool | agents.CustomTool):
        for guardrail in getattr(tool, "tool_input_guardrails", None) or ():
            wrap(guardrail, "run", _guardrail_function)
        # Inside the SDK's own wrapper, which checks the arguments for approvals and turns errors into results.
        if hasattr(tool.on_invoke_tool, "_invoke_tool_impl"):
            wrap(tool.on_invoke_tool, "_invoke_tool_impl", functools.partial(_tool_function, tool))
        else:
            wrap(tool, "on_invoke_tool", functools.partial(_tool_function, tool))
    elif isinstance(tool, agents.ComputerTool | agents.ApplyPatchTool) or getattr(tool, "executor", None):
        raise _unsupported(f"a {type(tool).__name__}")


def _unsupported(what: str) -> TaskFailed:
    text = f"{what} would run again in every run of the handler: use function tools instead"
    return TaskFailed(text, code="not_supported", permanent=True)


def _tool_function(tool: agents.FunctionTool | agents.CustomTool, invoke: _Function) -> _Function:
    async def call(context: Any, arguments: str) -> Any:
        # A tool that asks for a plain context is not told the id.
        id, name = getattr(context, "tool_call_id", ""), getattr(context, "tool_name", tool.name)
        task = _calls.recording_task()

        async def result() -> Any:
            with _calls.setting(_is_tool, getattr(tool, "_is_agent_tool", False)), _calls.setting(_is_in_hook, False):
                output = invoke(context, arguments)
                return await output if inspect.isawaitable(output) else output

        async def shown_and_saved() -> tuple[Any, Any]:
            output = await result()
            try:
                return output, _objects.dump(output)
            except (_objects.Unsavable, RecursionError):
                # That is all that the model would get of it.
                text = str(output)
                return text, text

        async def work() -> Any:
            assert task is not None, "only a task has parts"
            return (await _calls.call_tool(task, request, shown_and_saved, lambda both: (both[0], False)))[1]

        if task is None:
            return await result()
        request = _calls.find(task, _calls.ToolCall(id, name, _parsed(arguments)))
        request.is_taken = True
        is_late = _approvals.is_skipped(task, request)
        verdict = await _approvals.verdict_on(task, request)
        if verdict.refusal:
            return verdict.refusal
        if verdict.edit is not None:
            # Its guardrails have seen only the model's arguments then, and a custom tool takes no edit.
            if is_late and getattr(tool, "tool_input_guardrails", isinstance(tool, agents.CustomTool)):
                _approvals.refuse(task, request)
            arguments = _apply(verdict.edit, context)
        # An agent's own calls are parts, and every run has to come to its approvals again.
        if getattr(tool, "_is_agent_tool", False):
            output = await result()
            # It has none while the agent waits for an approval.
            request.result = str(output) if output else None
            return output
        part = _calls.tool_part(request, _calls.ToolCall(id, name, _parsed(arguments)))
        return _objects.load(await _changes.record(task, part, work, {"context": context.context}))

    return call


def _guardrail_function(run: _Function) -> _Function:
    async def check(data: agents.ToolInputGuardrailData) -> Any:
        if (task := _calls.recording_task()) is not None:
            context = data.context
            call = _calls.ToolCall(context.tool_call_id, context.tool_name, _parsed(context.tool_arguments))
            if (edit := _calls.find(task, call).edit) is not None:
                _apply(edit, context)
        return await run(data)

    return check


def _apply(edit: dict[str, Any], context: Any) -> str:
    """Returns the edited arguments, and shows them to the guardrails and hooks that read the context."""
    arguments = json.dumps(edit)
    if isinstance(context, ToolContext):
        # The SDK keeps the model's arguments as it has parsed them for `needs_approval`.
        context.tool_arguments, context._function_tool_arguments = arguments, None
    return arguments


def _with_notices(task: Task, items: Any) -> Any:
    """The items of a conversation, in which the result of each edited call says so."""
    edited = {request.call.id for request in _calls.requests(task) if request.edit is not None}
    if not edited or not isinstance(items, list):
        return items
    told, calls = list(items), {}
    for index, item in enumerate(items):
        if not isinstance(item, dict) or (id := item.get("call_id")) not in edited:
            continue
        if item.get("type") == "function_call":
            calls[id] = _calls.shown(_parsed(item["arguments"]))
        elif item.get("type") == "function_call_output":
            known = (one for one in _calls.requests(task) if one.call.id == id)
            edit = next((one.edit for one in known if id not in calls or calls[id] == one.call.arguments), None)
            if edit is not None:
                told[index] = {**item, "output": _prefixed(_approvals.notice(edit), item["output"])}
    return told


def _prefixed(notice: str, output: Any) -> Any:
    """What comes from a session has its notice already."""
    if isinstance(output, str):
        return notice + output.removeprefix(notice)
    first = {"type": "input_text", "text": notice}
    return [first, *(part for part in output if part != first)]


def _told(task: Task, args: tuple[Any, ...], options: dict[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """The arguments of a call of a model, with the notices and the history of the conversation in its input."""
    input = _with_notices(task, options["input"] if "input" in options else args[1])
    if (turn := _openai_turns.current.get()) is not None:
        input = turn.with_history(input)
    return (args, {**options, "input": input}) if "input" in options else ((args[0], input, *args[2:]), options)


def _session_method(name: str, method: _Function) -> _Function:
    async def call(*args: Any, **options: Any) -> Any:
        if (task := _calls.recording_task()) is None:
            return await method(*args, **options)
        if name == "session.add_items":
            if task.is_trial:
                # It may add more often than its original, whose session must stay as it is.
                return None
            args = tuple(_with_notices(task, items) for items in args)
        return await _calls.record(task, Part(name), lambda: method(*args, **options))

    return call


def _wrap_model(model: Any) -> Any:
    if isinstance(model, Model):
        wrap(model, "get_response", functools.partial(_get_response, model))
        wrap(model, "stream_response", functools.partial(_stream_response, model))
    return model


def _get_response(model: Model, get: _Function) -> _Function:
    async def get_response(*args: Any, **options: Any) -> Any:
        async def answer() -> _calls.Answer:
            response: ModelResponse = await get(*args, **options)
            saved = {
                "output": [_plain(item) for item in response._ordered_output()],
                "usage": serialize_usage(response.usage),
                **{name: getattr(response, name) for name in _RESPONSE_FIELDS},
            }
            return _answer(model, saved, response.output, response.usage)

        if (task := _calls.recording_task()) is None:
            return await get(*args, **options)
        args, options = _told(task, args, options)
        saved = await _call_model(task, answer, *args, **options)
        # Without validation, as OpenAI's client does it: vendors leave out fields, and add their own.
        output = responses.Response.construct(output=saved["output"]).output
        return ModelResponse._from_provider_output(
            **{**saved, "output": output, "usage": deserialize_usage(saved["usage"])}
        )

    return get_response


def _stream_response(model: Model, stream: _Function) -> _Function:
    async def events(task: Task, args: Any, options: Any) -> AsyncIterator[Any]:
        live = _calls.Relay()

        async def answer() -> _calls.Answer:
            last, items, kept = None, [], _openai_events.Kept()
            async with aclosing(stream(*args, **options)) as written:
                async for last in written:
                    kept.add(last)
                    if _is_live.get():
                        live.put(last)
                    if last.type == "response.output_text.delta":
                        _calls.stream_text(last.delta)
                    elif last.type == "response.output_item.done":
                        items.append(last.item)
            return _streamed_answer(model, last, items, kept.events)

        async with aclosing(live.run(_call_model(task, answer, *args, **options))) as early:
            async for event in early:
                yield event
        for event in () if live.count else _replayed_events(live.result):
            yield event

    def stream_response(*args: Any, **options: Any) -> Any:
        task = _calls.recording_task()
        return stream(*args, **options) if task is None else events(task, *_told(task, args, options))

    return stream_response


def _streamed_answer(model: Model, last: Any, items: list[Any], events: list[Any]) -> _calls.Answer:
    kind, control = getattr(last, "type", None), getattr(last, "_agents_control", None)
    decision = {name: getattr(control, name, None) for name in ("checkpoint_reason", "end_turn")}
    if not (kind == "response.completed" or decision["checkpoint_reason"]) or getattr(control, "rejected", False):
        # Saved as an answer, this would fail every retry of the task.
        raise agents.ModelBehaviorError(f"The stream of the model ended with {kind}, not with response.completed.")
    # A response repeats the instructions and the tools of its request.
    response = last.response.model_copy(
        update={"output": last.response.output or items, "tools": [], "instructions": None}
    )
    return _answer(model, {"response": _plain(response), "events": events, **decision}, response.output, response.usage)


def _replayed_events(saved: dict[str, Any]) -> Iterator[Any]:
    """The stream of a saved answer: each item after its own events, and the end."""
    response = responses.Response.construct(**saved["response"])
    kept = _openai_events.by_item(saved.get("events", ()), len(response.output))
    for index, item in enumerate(response.output):
        yield from kept[index]
        # Release 0.4 has saved no events.
        for position, text in enumerate(() if "events" in saved else _texts(item)):
            place: dict[str, Any] = {"item_id": item.id, "output_index": index, "content_index": position}
            yield responses.ResponseTextDeltaEvent.construct(type="response.output_text.delta", delta=text, **place)
        yield responses.ResponseOutputItemDoneEvent.construct(
            type="response.output_item.done", item=item, output_index=index
        )
    end = responses.ResponseCompletedEvent.construct(type="response.completed", response=response)
    yield Model.with_turn_decision(end, end_turn=saved["end_turn"], checkpoint_reason=saved["checkpoint_reason"])


async def _call_model(
    task: Task,
    answer: _Function,
    system_instructions: str | None,
    input: Any,
    model_settings: Any = None,
    tools: Sequence[agents.Tool] = (),
    *_: Any,
    conversation_id: str | None = None,
    **__: Any,
) -> Any:
    items = [{"role": "user", "content": input}] if isinstance(input, str) else input
    new = list(takewhile(lambda item: isinstance(item, dict) and item.get("role") == "user", reversed(items)))[::-1]
    messages = [("system", system_instructions)] if system_instructions and len(new) == len(items) else []
    for item in new:
        content = [{"text": item["content"]}] if isinstance(item["content"], str) else item["content"]
        messages.append(("user", "\n".join(part["text"] for part in content if "text" in part)))
    schemas = {tool.name: tool.params_json_schema for tool in tools if isinstance(tool, agents.FunctionTool)}
    hosted = [tool.name for tool in tools if not isinstance(tool, _OWN_TOOLS)]
    hosted += ["conversation"] if conversation_id else []
    return await _calls.call_model(task, (_agent.get() or [""])[0], messages, answer, schemas.get, hosted=hosted)


def _answer(model: Model, saved: Any, output: Sequence[Any], used: Any) -> _calls.Answer:
    # A chat completion has its id only in the items that are made of it.
    about: dict[str, Any] = getattr(next(iter(output), None), "provider_data", None) or {}
    response_id = about.get("response_id") or saved.get("request_id") or ""
    usage = Usage(model=str(getattr(model, "model", "")), response_id=str(response_id))
    if used is not None:
        usage = replace(
            usage,
            input_tokens=used.input_tokens or 0,
            output_tokens=used.output_tokens or 0,
            cached_tokens=getattr(used.input_tokens_details, "cached_tokens", 0) or 0,
            cache_written_tokens=getattr(used.input_tokens_details, "cache_write_tokens", 0) or 0,
            reasoning_tokens=getattr(used.output_tokens_details, "reasoning_tokens", 0) or 0,
        )
    functions = [item for item in output if isinstance(item, responses.ResponseFunctionToolCall)]
    calls = [_calls.ToolCall(item.call_id, item.name, _parsed(item.arguments)) for item in functions]
    return _calls.Answer(saved, "".join(text for item in output for text in _texts(item)), calls, usage)


def _texts(item: Any) -> list[str]:
    parts = item.content if isinstance(item, responses.ResponseOutputMessage) else None
    return [part.text for part in parts or () if isinstance(part, responses.ResponseOutputText)]


def _plain(item: Any) -> Any:
    if isinstance(item, dict):
        return to_jsonable_python(item)
    return item.model_dump(mode="json", exclude_unset=True, by_alias=True, warnings=False)


def _parsed(arguments: str | None) -> Any:
    try:
        return json.loads(arguments or "{}")
    except (ValueError, RecursionError):
        return arguments
