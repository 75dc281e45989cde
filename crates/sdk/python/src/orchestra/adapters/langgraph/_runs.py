"""A graph in a handler, from its input through its interrupts to its end."""

from __future__ import annotations

import asyncio
import json
import secrets
import uuid
from dataclasses import replace
from typing import Any
from weakref import WeakKeyDictionary

from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import merge_configs
from langgraph._internal._constants import INTERRUPT
from langgraph.checkpoint.base import BaseCheckpointSaver, CheckpointTuple, empty_checkpoint
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.pregel import Pregel
from langgraph.types import Command, Interrupt

from ...durations import Duration
from ...task import Task, current_task
from ...trials import HarmlessPart
from .. import _approvals, _calls
from . import _models, _nodes, _trials

_Graph = Pregel[Any, Any, Any, Any]
_Saver = BaseCheckpointSaver[Any]
_INVOKE = "langgraph:invoke"

# Whether `invoke` saves nodes, by the object that stands for a run of a handler.
_saves_nodes: WeakKeyDictionary[object, bool] = WeakKeyDictionary()


async def run_graph(
    graph: _Graph,
    input: Any,
    config: RunnableConfig | None = None,
    *,
    context: Any = None,
    approval_timeout: Duration | None = None,
    approval_by: str | None = None,
) -> Any:
    """`graph.ainvoke` for a handler. Each node is a part, so the graph goes on after its last finished nodes, with any
    checkpointer or none. Its models write to the session's stream, and count towards its usage.

    Each interrupt goes to the inbox, and the graph resumes with the decision, or with a rejection after
    `approval_timeout`. Only people with the access role `approval_by` may decide.
    """
    task = current_task()
    if task is None:
        raise RuntimeError("run_graph() needs a task: call it in a handler, or use graph.ainvoke()")
    terms = _approvals.Terms(approval_timeout, by=approval_by)
    return await Runner(task, graph, context, terms, is_graph=True).run(input, config)


class Runner:
    def __init__(self, task: Task, graph: _Graph, context: Any, terms: _approvals.Terms, *, is_graph: bool) -> None:
        """Without `is_graph`, as for `invoke`, models are not made to stream, and a breakpoint ends the run."""
        self._task, self._graph, self._context, self._terms = task, graph, context, terms
        self._is_graph = is_graph
        self._run, self._key = _nodes.Run(), ""

    async def run(self, input: Any, config: RunnableConfig | None) -> Any:
        task, graph = self._task, self._graph
        if self._is_graph:
            self._key = await task.run(HarmlessPart("graph"), _new_key)
        elif _nodes.MIDDLEWARE_CHANNEL not in graph.channels and _may_save_nodes(task):
            self._key = await task.run(HarmlessPart(_INVOKE), _new_key)
        if not isinstance(saver := graph.checkpointer, BaseCheckpointSaver):
            graph = graph.copy({"checkpointer": InMemorySaver()})
            config = start = merge_configs({"configurable": {"thread_id": uuid.uuid4().hex}}, config)
        else:
            config = merge_configs({"configurable": {"thread_id": f"{task.session}/{task.step}"}}, config)
            saver, start = await _rewind(task, saver, config)
            config["configurable"].pop("checkpoint_id", None)
            graph = graph.copy({"checkpointer": _OwnFork(saver)})
        while True:
            output = await self._invoke(graph, input, start)
            if isinstance(output, dict) and INTERRUPT in output:
                interrupts = {one.id: one for one in output[INTERRUPT]}
                answers = await asyncio.gather(*(_answer(self, one) for one in interrupts.values()))
                input, start = Command(resume=dict(zip(interrupts, answers, strict=True))), config
            elif self._is_graph and await self._passes_breakpoint(graph, config):
                input, start = None, config
            else:
                return output

    async def _invoke(self, graph: _Graph, input: Any, config: RunnableConfig) -> Any:
        with (
            _calls.setting(_nodes.run, self._run),
            _calls.setting(_nodes.caller, _nodes.Caller(self._key) if self._key else None),
            _calls.setting(_models.streams, self._is_graph),
        ):
            return await graph.ainvoke(input, config, context=self._context)

    async def _passes_breakpoint(self, graph: _Graph, config: RunnableConfig) -> bool:
        """Whether `interrupt_before` or `interrupt_after` has stopped the graph, and a person lets it go on."""
        nodes = list((await graph.aget_state(config)).next)
        return bool(nodes) and await self.ask("May the graph go on with these nodes?", nodes) is not False

    async def ask(self, prompt: str, value: object) -> Any:
        try:
            decision = await self._task.ask(prompt, _calls.shown(value), by=self._terms.by, timeout=self._terms.timeout)
        except TimeoutError:
            return False
        return decision.value if decision.decision == "edit" else decision.approved

    async def review(self, interrupt: Interrupt, action: dict[str, Any], allowed: list[str]) -> _calls.Verdict:
        call = _calls.ToolCall(action.get("tool_call_id", ""), action["name"], action["args"])
        # No middleware has seen such a call, but another agent may have made one like it.
        request = _calls.Request(call) if interrupt.id in self._run.own_interrupts else None
        terms = replace(self._terms, prompt=action.get("description", ""), allowed=allowed)
        return await _approvals.review(self._task, call, terms, request)

    def note(self, answer: Any, is_approval: bool) -> Any:
        self._run.objections += [] if is_approval else [answer]
        return answer


def _may_save_nodes(task: Task) -> bool:
    """Not in a task that release 0.4 has begun: inside of new parts, the calls of nodes would miss their results."""
    parts = task._parts
    if parts not in _saves_nodes:
        _saves_nodes[parts] = parts._scope().next_expected() is None or bool(parts.journal.named(_INVOKE))
    return _saves_nodes[parts]


async def _new_key() -> str:
    return secrets.token_hex(4)


async def _rewind(task: Task, saver: _Saver, config: RunnableConfig) -> tuple[_Saver, RunnableConfig]:
    """The saver to use, and the configuration that starts where the thread stood in the first run of the handler."""

    async def find(id: str | None = None) -> str | None:
        found = await saver.aget_tuple(merge_configs(config, {"configurable": {"checkpoint_id": id} if id else {}}))
        return None if found is None else found.checkpoint["id"]

    first = await _calls.record(task, HarmlessPart("checkpoint"), find)
    # The last fork is the thread's state, so a check of an old session would set that back.
    if task.is_trial or (task._parts.is_check and not isinstance(saver, InMemorySaver)):
        saver = await _trials.copy_thread(saver, config, first)
    # A checkpointer in memory may have lost it. It then has what this run has done again so far.
    if first is not None and (checkpoint := await find(first) or await find()):
        return saver, merge_configs(config, {"configurable": {"checkpoint_id": checkpoint}})
    # LangGraph cannot go back to before the first checkpoint, so a new thread gets an empty one.
    root = merge_configs(config, {"configurable": {"checkpoint_ns": ""}})
    empty = await saver.aput(root, empty_checkpoint(), {"source": "input", "step": -2}, {})
    return saver, merge_configs(config, empty)


class _OwnFork(BaseCheckpointSaver[Any]):
    """A saver whose latest checkpoint is this run's. While the run is parked, others may fork the thread again."""

    def __init__(self, saver: _Saver) -> None:
        self._forked, self._latest = saver, dict[tuple[Any, str], str]()

    def __getattribute__(self, name: str) -> Any:
        # Not a copy of the saver, which would have a state of its own, such as a connection that is opened on demand.
        is_own = name in ("_forked", "_latest", "aput", "aget_tuple")
        return object.__getattribute__(self, name) if is_own else getattr(self._forked, name)

    async def aput(self, config: RunnableConfig, checkpoint: Any, *rest: Any, **options: Any) -> RunnableConfig:
        saved = await self._forked.aput(config, checkpoint, *rest, **options)
        self._latest[_place(config)] = checkpoint["id"]
        return saved

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        if not config["configurable"].get("checkpoint_id") and (id := self._latest.get(_place(config))):
            config = merge_configs(config, {"configurable": {"checkpoint_id": id, "checkpoint_ns": _place(config)[1]}})
        return await self._forked.aget_tuple(config)


def _place(config: RunnableConfig) -> tuple[Any, str]:
    return config["configurable"]["thread_id"], config["configurable"].get("checkpoint_ns", "")


# The SDK names asyncio tasks after the next two functions, and stored names depend on that.


async def _answer(runner: Runner, interrupt: Interrupt) -> Any:
    """What an interrupt resumes with. The first two forms are those of `HumanInTheLoopMiddleware`."""
    match interrupt.value:
        case {"action_requests": actions, "review_configs": reviews}:
            pairs = zip(actions, reviews, strict=True)
            asked = (_decide(runner, interrupt, action, review["allowed_decisions"]) for action, review in pairs)
            decisions = await asyncio.gather(*asked)
            return runner.note({"decisions": decisions}, all(one["type"] == "approve" for one in decisions))
        case {"type": "tool_approval", "name": _, "args": _}:
            schema = json.dumps(interrupt.response_schema)
            allowed = [kind for kind in ("approve", "edit", "reject", "respond") if f"{kind.title()}Decision" in schema]
            decision = await _decide(runner, interrupt, interrupt.value, allowed)
            return runner.note(decision, decision["type"] == "approve")
    answer = await runner.ask("The agent waits for an answer.", interrupt.value)
    return runner.note(answer, answer is True)


async def _decide(runner: Runner, interrupt: Interrupt, action: dict[str, Any], allowed: list[str]) -> dict[str, Any]:
    verdict = await runner.review(interrupt, action, allowed)
    if verdict.refusal:
        return {"type": "reject" if "reject" in allowed else "respond", "message": verdict.refusal}
    if verdict.edit is not None:
        return {"type": "edit", "edited_action": {"name": action["name"], "args": verdict.edit}}
    return {"type": "approve"}
