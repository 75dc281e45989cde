"""One call of `Runner.run_async` in a handler."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Literal, NoReturn

from google.adk.events import Event

from ...conversation import Conversation
from ...failure import TaskFailed
from ...task import Task
from ...transcript import hiding
from .. import _approvals, _calls

_run: ContextVar[Run | None] = ContextVar("orchestra_run", default=None)
caller: ContextVar[Literal["handler", "callback", "tool", "agent_tool"]] = ContextVar(
    "orchestra_caller", default="handler"
)
"""Who would start a run that begins here. Whatever is in a run but in none of its tools counts as a callback."""


@dataclass(frozen=True)
class Options:
    terms: _approvals.Terms
    live_events: bool


@dataclass(eq=False)
class Run:
    task: Task
    options: Options
    conversation: Conversation | None = None
    """Set if this run is a turn in it."""
    mcp_tools: dict[object, list[Any]] = field(default_factory=dict)
    """The lists that its agents have got."""

    async def events(self, source: AsyncGenerator[Event, None]) -> AsyncGenerator[Event, None]:
        """A generator shares the context of its reader, so the run is the current one only while it works."""
        # An agent that a callback runs, such as a guardrail, does not speak to the user.
        is_hidden = caller.get() == "callback"
        async with aclosing(source):
            while True:
                with hiding(is_hidden), _calls.setting(_run, self), _calls.setting(caller, "callback"):
                    event = await anext(source, None)
                if event is None:
                    return
                yield event

    def refuse(self, text: str) -> NoReturn:
        """ADK catches and wraps exceptions in many places."""
        self.task._parts.refuse(TaskFailed(text, code="not_supported", permanent=True))


def current() -> Run | None:
    """The run that saves a call which is made here."""
    run = _run.get()
    return run if run is not None and run.task is _calls.recording_task() else None
