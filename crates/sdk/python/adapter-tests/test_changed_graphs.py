"""A graph of LangGraph on the saved results of an earlier one. These tests need no node."""

import asyncio

import pytest
from langgraph.graph import START, StateGraph
from langgraph.types import Send
from test_graphs import Log

from orchestra import wire
from orchestra.adapters.langgraph import run_graph
from orchestra.offline import Run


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
