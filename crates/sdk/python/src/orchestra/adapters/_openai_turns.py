"""A run of OpenAI Agents as a turn in a conversation."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

import agents
from agents.run import AgentRunner

from ..conversation import AgentRun, Conversation
from ..failure import TaskFailed
from ..task import Task
from . import _objects, _turns

_FORMAT = "openai-agents"
_CONTEXT_KEY = "context"
_OWN_HISTORY = ("session", "previous_response_id", "conversation_id", "auto_previous_response_id")
_WITHDRAWAL = agents.function_tool(_turns.withdraw_approval)

# That of the innermost run.
current: ContextVar[Turn | None] = ContextVar("orchestra_turn", default=None)


class Turn:
    def __init__(self, conversation: Conversation, input: Any, options: dict[str, Any], saves_context: bool) -> None:
        items: list[Any] = agents.ItemHelpers.input_to_new_input_list(input)
        # Where the user's new messages begin.
        self._first = max((n + 1 for n, item in enumerate(items) if not _is_given(item)), default=0)
        has_history = self._first > 0 or any(options.get(name) for name in _OWN_HISTORY)
        self._history = [] if has_history else list(conversation._messages(_FORMAT, lambda stored: stored))
        self._new = [item for item in items[self._first :] if item.get("role") == "user"]
        self._conversation = conversation
        self._context = _Context(conversation, options.get("context")) if saves_context else None
        self._result: agents.RunResult | agents.RunResultStreaming | None = None
        conversation._runs.append(self._describe)

    @classmethod
    def begin(
        cls, task: Task, runner: AgentRunner, agent: agents.Agent[Any], input: Any, options: dict[str, Any], saves: bool
    ) -> Turn | None:
        """`saves` says whether the context is kept with the conversation."""
        if (conversation := _turns.conversation_of(task)) is None:
            return None
        if isinstance(input, agents.RunState):
            turn: Turn | None = vars(input).get("orchestra_turn")
            return turn

        async def summarize(prompt: str) -> str:
            given = options["run_config"]
            config = agents.RunConfig(given.model, given.model_provider, tracing_disabled=given.tracing_disabled)
            writer = agents.Agent[Any](name="summary", model=agent.model)
            return str((await runner.run(writer, prompt, run_config=config)).final_output)

        conversation._summarize = summarize
        return cls(conversation, input, options, saves)

    def note(self, result: agents.RunResult | agents.RunResultStreaming, tell: Callable[[Any], Any]) -> None:
        """A streamed run has yet to end. `tell` adds to items what its model has been told of edits."""
        self._result, self._tell = result, tell
        vars(result)["orchestra_turn"] = self

    def with_history(self, input: Any) -> Any:
        if not self._history:
            return input
        items = [{"role": "user", "content": input}] if isinstance(input, str) else input
        return [*self._history, *items]

    def with_withdrawal(self, tools: list[agents.Tool]) -> list[agents.Tool]:
        is_offered = self._conversation.waiting and all(tool.name != _WITHDRAWAL.name for tool in tools)
        return [*tools, _WITHDRAWAL] if is_offered else tools

    def save_context(self) -> None:
        if self._context is not None:
            self._context.save()

    def _describe(self) -> AgentRun | None:
        self.save_context()
        if self._result is None or not self._result.new_items:
            return None
        count = len(agents.ItemHelpers.input_to_new_input_list(self._result.input))
        items: list[Any] = self._tell(self._result.to_input_list()[count:])
        asked: dict[str, Any] = {}
        calls = []
        for item in items:
            if item.get("type") == "function_call":
                asked[item["call_id"]] = item
            elif item.get("type") == "function_call_output" and (call := asked.pop(item["call_id"], None)):
                calls.append((call["name"], call["arguments"], item["output"]))
        prompt = "\n".join(text for item in self._new for text in _texts(item["content"]))
        messages = None if asked else [*self._new, *items]
        return _turns.agent_run(self._result.final_output, prompt, calls, _FORMAT, messages)


class _Context:
    """Keeps the fields of a context that runs have changed in the state. Others stay as the handler gives them."""

    def __init__(self, conversation: Conversation, context: object) -> None:
        self._state, self._context = conversation._state, context
        for name, value in self._state.get(_CONTEXT_KEY, {}).items() if context is not None else ():
            if isinstance(context, dict):
                context[name] = _objects.load(value)
            else:
                object.__setattr__(context, name, _objects.load(value))
        self._before = self._dump()

    def save(self) -> None:
        now = self._dump()
        for name in (name for name in {**self._before, **now} if self._before.get(name, ...) != now.get(name, ...)):
            if now.get(name) is _UNSAVABLE:
                text = f"`save_context` cannot save the context's {name!r}: keep JSON, dataclasses or models there"
                raise TaskFailed(text, code="unsaved_change", permanent=True)
            if name in now:
                self._state.setdefault(_CONTEXT_KEY, {})[name] = now[name]
            else:
                self._state.get(_CONTEXT_KEY, {}).pop(name, None)
        self._before = now

    def _dump(self) -> dict[str, Any]:
        context = self._context
        if isinstance(context, dict):
            fields = context
        else:
            slots = (name for kind in type(context).__mro__ for name in vars(kind).get("__slots__", ()))
            fields = {name: getattr(context, name) for name in slots if name[:2] != "__" and hasattr(context, name)}
            fields.update(getattr(context, "__dict__", {}))
        # A context may give its tools the state itself.
        return {name: _dumped(value) for name, value in fields.items() if value is not self._state}


_UNSAVABLE = object()


def _dumped(value: object) -> Any:
    """A client that the handler has given is no change, as long as it stays."""
    try:
        return _objects.dump(value)
    except (_objects.Unsavable, RecursionError):
        return _UNSAVABLE


def _is_given(item: Any) -> bool:
    return item.get("role") in ("user", "system", "developer")


def _texts(content: Any) -> list[str]:
    return [content] if isinstance(content, str) else [part["text"] for part in content if "text" in part]
