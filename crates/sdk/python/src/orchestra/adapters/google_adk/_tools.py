"""Calls of ADK's tools as parts, and their confirmations as approvals.

ADK ends a run at a call that needs confirmation, and makes the call again in the next, with all its callbacks. Here the
call waits in its place and is then made again, so agents beside it go on, and an `AgentTool` can wait too.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, TypeVar

from google.adk.agents import InvocationContext
from google.adk.auth import AuthCredential
from google.adk.events import Event
from google.adk.flows.llm_flows.extensions import _code_execution
from google.adk.flows.llm_flows.tools import _caller
from google.adk.tools._node_tool import NodeTool
from google.adk.tools.agent_tool import AgentTool, _SingleTurnAgentTool
from google.adk.tools.base_tool import BaseTool
from google.adk.tools.tool_confirmation import ToolConfirmation
from google.adk.tools.tool_context import ToolContext
from google.adk.workflow import _tool_node

from .. import _approvals, _calls, _changes, _objects
from . import _runs
from ._models import WITHDRAWAL

_T = TypeVar("_T")
# ADK reserves these names for tools that only steer the run.
_STEERING = ("transfer_to_agent", "set_model_response", "finish_task")


def install() -> None:
    _calls.wrap(_caller, "execute_single_prepared_call", _agent_call)
    _calls.wrap(_tool_node._ToolNode, "_run_tool_with_plugin_callbacks", _node_call)
    _calls.wrap(_tool_node._ToolNode, "_take_requested_confirmation", _node_confirmation)
    _calls.wrap(_code_execution, "execute_code_async", _code_call)


class _Refused(Exception):
    """A person has rejected the call, or nobody has approved it."""


class _Call:
    def __init__(self, run: _runs.Run, tool: BaseTool, arguments: dict[str, Any], context: ToolContext) -> None:
        self._run, self._tool, self._arguments, self._context = run, tool, arguments, context
        self._id = context.function_call_id or ""
        if any(request.call.id == self._id for request in _calls.requests(run.task)):
            self._request = _calls.find(run.task, _calls.ToolCall(self._id, tool.name, arguments))
        else:
            # A callback or a workflow has made this call, under an id that differs in each run.
            self._request = _calls.Request(_calls.ToolCall("", tool.name, _calls.shown(arguments)))
        self._request.is_taken = True
        self.edit: dict[str, Any] | None = None

    async def confirmed(self, attempt: Callable[[], Awaitable[_T]]) -> _T:
        """Makes the call, and again after each confirmation that it asks for. Raises `_Refused`."""
        task, request = self._run.task, self._request
        given = copy.deepcopy(self._arguments)
        if request.key and _approvals.is_skipped(task, request):
            self._follow(await _approvals.verdict_on(task, request), ToolConfirmation(), given)
        while True:
            outcome = await attempt()
            # A part cannot wait, so there the run ends with ADK's own request.
            if (
                task.in_part
                or (asked := self._context.actions.requested_tool_confirmations.pop(self._id, None)) is None
            ):
                return outcome
            self._context.actions.skip_summarization = None
            self._follow(await self._ask(asked, self.edit or given), asked, given)

    async def _ask(self, asked: ToolConfirmation, arguments: dict[str, Any]) -> _calls.Verdict:
        call = replace(self._request.call, arguments=arguments)
        # ADK's own hint tells a client how to send its response.
        prompt = "" if asked.hint == self._tool._get_confirmation_hint(arguments, self._context) else asked.hint
        if isinstance(asked.payload, dict):
            # The tool wants this filled in, so it is what a person edits.
            about = f"{call.name}({json.dumps(_calls.shown(arguments), ensure_ascii=False):.1000})"
            prompt, call = f"{prompt}\n\n{about}".strip(), replace(call, arguments=asked.payload)
            self._request.schema_of = lambda _: None
        terms = replace(self._run.options.terms, prompt=prompt, roots=self._roots({}))
        return await _approvals.review(self._run.task, call, terms, self._request)

    def _follow(self, verdict: _calls.Verdict, asked: ToolConfirmation, given: dict[str, Any]) -> None:
        if verdict.refusal:
            # The tool is not called again: many take any confirmation for a yes.
            raise _Refused(verdict.refusal)
        payload = asked.payload
        if verdict.edit is not None and isinstance(payload, dict):
            payload = verdict.edit
        elif verdict.edit is not None:
            self.edit = verdict.edit
        # Callbacks change the arguments in place, and would do so twice.
        self._arguments.clear()
        self._arguments.update(copy.deepcopy(given if self.edit is None else self.edit))
        self._context.tool_confirmation = ToolConfirmation(hint=asked.hint, confirmed=True, payload=payload)

    async def run(self, invoke: Callable[[], Awaitable[Any]]) -> Any:
        tool, request = self._tool, self._request
        if isinstance(tool, AgentTool | NodeTool) or tool is WITHDRAWAL or tool.name in _STEERING:
            # What these call is saved by itself, and every run has to come to its approvals again.
            has_runner = isinstance(tool, AgentTool) and not isinstance(tool, _SingleTurnAgentTool)
            with _calls.setting(_runs.caller, "agent_tool" if has_runner else "callback"):
                output = await invoke()
            request.result = output if isinstance(output, str) else json.dumps(_calls.shown(output), ensure_ascii=False)
            return output
        task, effects = self._run.task, dict[str, Any]()

        async def result() -> Any:
            try:
                with _calls.setting(_runs.caller, "tool"):
                    return await invoke()
            finally:
                effects.update(self._effects())

        def read(output: Any) -> tuple[Any, bool] | None:
            is_error = isinstance(output, dict) and bool(output.get("error") or output.get("isError"))
            return None if self._context.actions.requested_tool_confirmations else (output, is_error)

        async def work() -> Any:
            output = await _calls.call_tool(task, request, result, read)
            try:
                return _objects.dump(output)
            except (_objects.Unsavable, RecursionError):
                # That is all that the model would get of it.
                return _objects.dump(_calls.shown(output))

        part = _calls.tool_part(request, replace(request.call, arguments=self._arguments))
        try:
            return _objects.load(await _changes.record(task, part, work, self._roots(effects)))
        finally:
            self._apply(effects)

    def _roots(self, effects: dict[str, Any]) -> _changes.Roots:
        return {"state": self._context.session.state, "actions": effects}

    def _effects(self) -> dict[str, Any]:
        """What the tool has put into its event. Of the state, these are only the keys: tools that run side by side
        share the values, which are saved as changes to the session."""
        actions, state = self._context.actions, self._context.state
        if actions.requested_auth_configs:
            self._run.refuse(
                f"the tool {self._tool.name!r} asks its user to sign in, and saving that request would show its "
                "secrets: give the tool a credential, or a credential service that has one"
            )
        for key, value in list(actions.state_delta.items()):
            if isinstance(value, AuthCredential):
                # The session's events would show it. ADK gets another when it needs one.
                del actions.state_delta[key]
                self._context.session.state.pop(key, None)
            elif key not in state._written_values or state._written_values[key] is not value:
                state[key] = value
        default = type(actions)()
        effects = {name: value for name, value in actions if value != getattr(default, name)}
        if "state_delta" in effects:
            effects["state_delta"] = list(actions.state_delta)
        if "requested_tool_confirmations" in effects:
            effects["requested_tool_confirmations"] = actions.requested_tool_confirmations.get(self._id)
        return effects

    def _apply(self, effects: dict[str, Any]) -> None:
        context, state = self._context, self._context.session.state
        for name, value in effects.items():
            if name == "state_delta":
                context.state.update({key: state[key] for key in value if key in state})
            elif name == "requested_tool_confirmations":
                context.actions.requested_tool_confirmations[self._id] = value
            else:
                setattr(context.actions, name, value)


def _agent_call(execute: Callable[..., Any]) -> Callable[..., Any]:
    async def call(
        context: InvocationContext, prepared: _caller.PreparedFunctionCall, agent: Any, *, tool_runner: Any
    ) -> Any:
        if (run := _runs.current()) is None:
            return await execute(context, prepared, agent, tool_runner=tool_runner)
        made = _Call(run, prepared.tool, prepared.function_args, prepared.tool_context)
        try:
            event: Event | None = await made.confirmed(
                lambda: execute(context, prepared, agent, tool_runner=lambda: made.run(tool_runner))
            )
        except _Refused as refused:
            return _caller._build_response_event(prepared.tool, {"error": str(refused)}, prepared.tool_context, context)
        if event is not None and made.edit is not None:
            for response in event.get_function_responses():
                response.response = {"notice": _approvals.notice(made.edit), **(response.response or {})}
        return event

    return call


def _node_call(execute: Callable[..., Any]) -> Callable[..., Any]:
    async def call(node: _tool_node._ToolNode, *, ctx: ToolContext, args: dict[str, Any]) -> Any:
        if (run := _runs.current()) is None:
            return await execute(node, ctx=ctx, args=args)
        made, tool = _Call(run, node.tool, args, ctx), copy.copy(node.tool)
        vars(tool)["run_async"] = lambda **arguments: made.run(lambda: node.tool.run_async(**arguments))
        saving = node.model_copy(update={"tool": tool})
        try:
            return await made.confirmed(lambda: execute(saving, ctx=ctx, args=args))
        except _Refused as refused:
            return {"error": str(refused)}

    return call


def _node_confirmation(take: Callable[..., Any]) -> Callable[..., Any]:
    def call(node: _tool_node._ToolNode, *, ctx: ToolContext, args: dict[str, Any]) -> Any:
        """Leaves the request in the context, where `_Call.confirmed` finds it."""
        asked = dict(ctx.actions.requested_tool_confirmations)
        request = take(node, ctx=ctx, args=args)
        if (run := _runs.current()) is not None and not run.task.in_part:
            ctx.actions.requested_tool_confirmations.update(asked)
        return request

    return call


def _code_call(execute: Callable[..., Any]) -> Callable[..., Any]:
    async def call(code_executor: Any, invocation_context: InvocationContext, code_execution_input: Any) -> Any:
        def invoke() -> Any:
            return execute(code_executor, invocation_context, code_execution_input)

        if (run := _runs.current()) is None:
            return await invoke()

        async def work() -> Any:
            return _objects.dump(await invoke())

        made = _calls.ToolCall("", "execute_code", {"code": code_execution_input.code})
        part = _calls.tool_part(_calls.Request(made), made)
        return _objects.load(await _changes.record(run.task, part, work, {"state": invocation_context.session.state}))

    return call
