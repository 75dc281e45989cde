"""The nodes of graphs as parts. The result of one is what it writes to its graph's channels, or its interrupt.

LangGraph has no hook around a node, and a node may call any other graph. So the two functions that run nodes are
wrapped, by functions that do nothing outside of a handler. The names and results of the parts are stored.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph._internal import _constants as keys
from langgraph.constants import START
from langgraph.errors import GraphBubbleUp, GraphInterrupt
from langgraph.pregel import _runner
from langgraph.pregel._messages import ensure_message_ids
from langgraph.types import Interrupt, PregelExecutableTask, Send, _interrupt_id

from ...failure import TaskFailed
from ...skipped import NodePart, changed_code
from ...task import Task, current_task
from .. import _calls, _changes, _objects
from . import _models, _trials
from ._saver import OrchestraSaver

# How the name of the channel begins that starts a node of a `StateGraph`.
_EDGE = "branch:to:"

# A graph with this channel has `OrchestraMiddleware`, which saves its calls. Its nodes are no parts.
MIDDLEWARE_CHANNEL = "_orchestra"


@dataclass
class Run:
    """A call of `run_graph` or `invoke`. It has set its thread back to where that stood in the handler's first run."""

    own_interrupts: set[str] = field(default_factory=set)
    """The ids of those that saved nodes have raised."""
    objections: list[Any] = field(default_factory=list)
    """The answers to interrupts that were no plain approvals."""


@dataclass
class Caller:
    """Code that has the nodes of its graphs saved."""

    key: str = ""
    """Tells apart the graphs that a handler runs side by side."""
    has_graphs: bool = False
    blocks_loop: bool = False


run: ContextVar[Run | None] = ContextVar("orchestra_graph_run", default=None)
caller: ContextVar[Caller | None] = ContextVar("orchestra_graph_caller", default=None)


@contextlib.contextmanager
def in_part(saves_nodes: bool = True) -> Iterator[None]:
    """For the function of a part, which may call graphs and models."""
    with _calls.setting(caller, Caller() if saves_nodes else None), _calls.setting(_models.meter, _models.Meter()):
        yield


def channels_and_writes(config: RunnableConfig) -> tuple[Mapping[str, Any], Any]:
    """The channels of a node's graph, and the queue of what the node has written to them."""
    _, channels, _, node = config["configurable"][keys.CONFIG_KEY_READ].args
    return channels, node.writes


def roots(state: object, context: object) -> dict[str, object]:
    """What a node or a tool may change in place. It has its own copy of the state, but not of the values in that."""
    values = state if isinstance(state, dict) else getattr(state, "__dict__", {"": state})
    return {**{f"state.{name}": value for name, value in values.items()}, "context": context}


def _saving_task(node: PregelExecutableTask) -> Task | None:
    if (outer := caller.get()) is None:
        return None
    outer.has_graphs = True
    is_saved = not outer.blocks_loop and MIDDLEWARE_CHANNEL not in channels_and_writes(node.config)[0]
    return _calls.recording_task() if is_saved else None


def _check_thread(node: PregelExecutableTask) -> None:
    saver = node.config["configurable"].get(keys.CONFIG_KEY_CHECKPOINTER)
    if isinstance(saver, OrchestraSaver) and run.get() is None and (task := current_task()) is not None:
        text = (
            "every run of the handler would add the input to this thread again: in place of graph.ainvoke, call "
            "orchestra.adapters.langgraph.run_graph(graph, input, config), or invoke(agent, input, config) for an "
            "agent with OrchestraMiddleware"
        )
        task._parts.refuse(TaskFailed(text, code="not_supported", permanent=True))


def _name(node: PregelExecutableTask) -> str:
    """LangGraph's own ids differ in each run, and its steps in each release. Nodes with this name never run at once."""
    # The second graph that a node calls has a number at the end of its namespace, and so on.
    graph = node.config["configurable"][keys.CONFIG_KEY_CHECKPOINT_NS].split(keys.NS_SEP)[-2:-1]
    marks = [*(f"g{number}" for number in graph if number.isdigit()), *map(str, _indexes(node.path))]
    return ":".join(filter(None, ["node", node.name, ".".join(marks), (caller.get() or Caller()).key]))


def _indexes(path: tuple[Any, ...]) -> Iterator[int]:
    for step in path:
        yield from _indexes(step) if isinstance(step, tuple) else [step] if type(step) is int else []


async def _record(task: Task, node: PregelExecutableTask, execute: _calls.Work) -> Any:
    options, current = node.config["configurable"], run.get() or Run()
    answers = options[keys.CONFIG_KEY_SCRATCHPAD].resume

    executions = 0

    async def work() -> Any:
        nonlocal executions
        executions += 1
        with in_part():
            try:
                await execute()
            except GraphInterrupt as interrupted:
                # Graphs inside have to come to their checkpoints again, or they could not resume.
                if (inner := caller.get()) is None or inner.has_graphs or len(interrupted.args[0]) != 1:
                    raise
                (one,) = interrupted.args[0]
                return {"interrupt": _dump(task, node, [one.value, one.response_schema])}
        used = max((len(value) for channel, value in node.writes if channel == keys.RESUME), default=0)
        if any(answer in current.objections for answer in answers[used:]):
            text = f"a person has objected, but the node {node.name!r} has gone on without its interrupt"
            task._parts.refuse(TaskFailed(text, code="decision_ignored", permanent=True))
        writes = [write for write in node.writes if write[0] != keys.RESUME]
        # A later node may replace or remove a message by its id.
        ensure_message_ids(channels_and_writes(node.config)[0], writes)
        return {"writes": _dump(task, node, [list(write) for write in writes])}

    part = NodePart(_name(node), unsaved=(GraphBubbleUp,), by_name=True)
    saved = await _changes.record(task, part, work, roots(node.input, options[keys.CONFIG_KEY_RUNTIME].context))
    node.writes.clear()
    if "interrupt" in saved:
        value, schema = _objects.load(saved["interrupt"])
        current.own_interrupts.add(id := _interrupt_id(options[keys.CONFIG_KEY_CHECKPOINT_NS], len(answers)))
        node.writes.extend([(keys.RESUME, answers)] if answers else [])
        raise GraphInterrupt((Interrupt(value=value, id=id, response_schema=schema),))
    node.writes.extend((channel, value) for channel, value in _objects.load(saved["writes"]))
    if task.is_trial:
        _trials.readdress(node.input, node.writes)
    if not executions:
        _check_edges(task, node)
    return next((value for channel, value in node.writes if channel == keys.RETURN), None)


def _check_edges(task: Task, node: PregelExecutableTask) -> None:
    """Saved writes name the nodes that follow. LangGraph ignores one that it lacks, and so would end too early."""
    channels = channels_and_writes(node.config)[0]
    for channel, value in node.writes:
        edge = _EDGE + value.node if isinstance(value, Send) and START in channels else channel
        if edge.startswith(_EDGE) and edge not in channels:
            text = f"the saved result of the node {node.name!r} leads to {edge.removeprefix(_EDGE)!r}, which is gone"
            task._parts.refuse(changed_code(text))


def _dump(task: Task, node: PregelExecutableTask, value: object) -> Any:
    try:
        return _objects.dump(value)
    except _objects.Unsavable as unsavable:
        # An error handler of the graph must not take this for an error of the node.
        task._parts.refuse(TaskFailed(f"node {node.name!r}: {unsavable}", code=unsavable.code, permanent=True))


def _async_node(execute: Callable[..., Any]) -> Callable[..., Any]:
    # Not `async`: the SDK names an asyncio task after its coroutine, and stored names depend on that.
    def call(node: PregelExecutableTask, *args: Any, **options: Any) -> Any:
        _check_thread(node)
        if (task := _saving_task(node)) is None:
            return execute(node, *args, **options)
        return _record(task, node, lambda: execute(node, *args, **options))

    return call


def _blocking_node(execute: Callable[..., Any]) -> Callable[..., Any]:
    def call(node: PregelExecutableTask, *args: Any, **options: Any) -> Any:
        _check_thread(node)
        if (task := _saving_task(node)) is None:
            return execute(node, *args, **options)
        return asyncio.run(_record(task, node, lambda: asyncio.to_thread(execute, node, *args, **options)))

    return call


def _blocking_step(tick: Callable[..., Any]) -> Callable[..., Any]:
    def call(*args: Any, **options: Any) -> Any:
        # A part needs the event loop, so a graph that blocks the loop is saved only as a whole, by its caller.
        if (outer := caller.get()) is not None and asyncio._get_running_loop() is not None:
            outer.blocks_loop = True
        return tick(*args, **options)

    return call


_calls.wrap(_runner, "arun_with_retry", _async_node)
_calls.wrap(_runner, "run_with_retry", _blocking_node)
_calls.wrap(_runner.PregelRunner, "tick", _blocking_step)
