"""A graph of LangGraph on the saved results of an earlier one. These tests need no node."""

import asyncio

import pytest
from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, StateGraph
from langgraph.types import Send
from test_graphs import Log, chain

from orchestra import Worker, wire
from orchestra.adapters.langgraph import run_graph
from orchestra.offline import Run
from orchestra.replays import _replay_task


@pytest.mark.parametrize("is_sent", [False, True])
def test_a_renamed_node_stops_the_task_instead_of_ending_the_graph_early(is_sent):
    calls = []

    async def go(name, saved):
        graph = StateGraph(Log).add_node(name, lambda _: calls.append(name) or {"log": [name]})
        graph.add_conditional_edges(START, lambda state: Send(name, state) if is_sent else name)

        async def handler(_):
            return await run_graph(graph.compile(), {"log": []})

        run = await Run.of(handler, wire.Task(id="t", saved=saved))
        return (await run.go()).failure.code, run.saved

    _, saved = asyncio.run(go("desk", []))
    assert [asyncio.run(go(name, saved))[0] for name in ("desk", "renamed")] == ["", "code_changed"]
    assert calls == ["desk"]


class Database(BaseCheckpointSaver):
    """A checkpointer that outlasts a process, and cannot be copied."""

    def __init__(self):
        self.inner = InMemorySaver()
        for name in ("aget_tuple", "aput", "aput_writes", "get_next_version"):
            setattr(self, name, getattr(self.inner, name))

    def __getattr__(self, name):
        return getattr(self.inner, name)


def test_a_replay_of_an_earlier_session_leaves_its_thread_as_it_is():
    def answer(state):
        return {"log": [state["log"][-1].upper()]}

    graph, thread = chain(Log, answer, checkpointer=Database()), {"configurable": {"thread_id": "chat"}}
    worker = Worker("http://127.0.0.1:1")

    @worker.task("q")
    async def handler(task):
        log = (await run_graph(graph, {"log": [task.input]}, thread))["log"]
        assert log == ["a", "A", "b", "B"][: len(log)] and log[-2] == task.input
        return log

    async def check():
        tasks = [wire.Task(id=turn, queue="q", input_json=f'"{turn}"') for turn in "ab"]
        for task in tasks:
            run = await Run.of(handler, task)
            assert (await run.go()).output_json
            task.saved.extend(run.saved)
        assert [await _replay_task(worker, task, "completed") for task in reversed(tasks)] == [[], []]
        assert (await graph.aget_state(thread)).values["log"] == ["a", "A", "b", "B"]

    asyncio.run(check())
