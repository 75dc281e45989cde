"""Makes the agents of Google's Agent Development Kit durable: `App(…, plugins=[OrchestraPlugin()])`.

A plugin's callbacks come before or after a call, but none is around it. So the plugin only marks a runner, and the
functions that make the calls are wrapped in place, once, by functions that do nothing outside of such a runner's run.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any

from google.adk.agents import BaseAgent
from google.adk.events import Event
from google.adk.plugins import BasePlugin
from google.adk.runners import Runner

from ...durations import Duration
from ...task import Task
from .. import _approvals, _calls
from . import _completions, _models, _runs, _sessions, _tools, _toolsets

__all__ = ["OrchestraPlugin"]

# They work elsewhere, or without ADK's models and tools. Their modules need further packages.
_FOREIGN_AGENTS = ("RemoteA2aAgent", "ManagedAgent", "LangGraphAgent", "AntigravityAgent")


class OrchestraPlugin(BasePlugin):
    """In a handler, saves each call of a model or a tool as a part, and puts calls that need confirmation into the
    inbox. Anywhere else it does nothing.

    A call that nobody has decided on within `approval_timeout` is rejected. Only people with the access role
    `approval_by` may decide.

    With `StreamingMode.SSE` the session's stream gets text while a model writes, but the handler gets the partial
    events once the answer is saved, and the same ones in every run. With `live_events` it gets them at once. It must
    then only pass them on: if the worker dies, the model answers anew, and what the handler has saved is about another
    text.
    """

    def __init__(
        self, *, approval_timeout: Duration | None = None, approval_by: str | None = None, live_events: bool = False
    ) -> None:
        super().__init__(name="orchestra")
        self._options = _runs.Options(_approvals.Terms(approval_timeout, by=approval_by), live_events)

    async def before_agent_callback(self, *, agent: BaseAgent, callback_context: Any) -> None:
        run = _runs.current()
        if run and not run.task.in_part and any(kind.__name__ in _FOREIGN_AGENTS for kind in type(agent).__mro__):
            run.refuse(
                f"the {type(agent).__name__} {agent.name!r} would run again in every run of the handler: "
                "run it inside a function tool"
            )


def _begin(task: Task, runner: Runner) -> _runs.Run | None:
    """A runner inside a durable run needs no plugin of its own."""
    outer = _runs.current()
    given = (one._options for one in runner.plugin_manager.plugins if isinstance(one, OrchestraPlugin))
    options = next(given, outer.options if outer else None)
    return None if options is None else _runs.Run(task, options)


def _durable(run_async: Callable[..., AsyncGenerator[Event, None]]) -> Callable[..., AsyncGenerator[Event, None]]:
    async def events(runner: Runner, **arguments: Any) -> AsyncGenerator[Event, None]:
        task = _calls.recording_task()
        if task is None or (run := _begin(task, runner)) is None:
            source = run_async(runner, **arguments)
        elif getattr(arguments.get("run_config"), "support_cfc", False):
            run.refuse("`support_cfc` uses a live connection, whose calls cannot be saved: turn it off")
        elif _runs.caller.get() == "agent_tool":
            # Its session lasts for one call, and is made anew in every run of the handler.
            source = run.events(run_async(runner, **arguments))
        else:
            source = run.events(_sessions.run_on_copy(run, runner, run_async, arguments))
        async with aclosing(source):
            async for event in source:
                yield event

    return events


def _refused(run_live: Callable[..., Any]) -> Callable[..., Any]:
    def events(runner: Runner, **arguments: Any) -> Any:
        task = _calls.recording_task()
        if task and not task.in_part and (run := _begin(task, runner)):
            run.refuse("the calls of `run_live` cannot be saved: use `run_async`")
        return run_live(runner, **arguments)

    return events


_calls.wrap(Runner, "run_async", _durable)
_calls.wrap(Runner, "run_live", _refused)
_completions.install()
_models.install()
_tools.install()
_toolsets.install()
