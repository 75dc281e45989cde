"""Graphs of LangGraph in handlers."""

import asyncio
import operator
import uuid
from dataclasses import dataclass
from typing import Annotated, TypedDict

import kit
import pytest
from desk_langchain import desk, model
from kit import LIMIT, questions, script
from langchain_core.messages import AIMessage, RemoveMessage
from langgraph import func
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import Send, interrupt
from vendor import COST_MICROUSD, INPUT_TOKENS, use_tool

from orchestra import SessionFailed, current_task
from orchestra.adapters.langchain import invoke
from orchestra.adapters.langgraph import OrchestraSaver, run_graph


class Log(TypedDict):
    log: Annotated[list, operator.add]


def chain(state, *nodes, **options):
    return StateGraph(state).add_sequence(nodes).add_edge(START, nodes[0].__name__).compile(**options)


def charge(state):
    return {"log": [use_tool(f"charge {state['log'][0]}")]}


@pytest.mark.parametrize("has_saver", [False, True])
def test_a_graph_asks_counts_and_runs_each_node_once(has_saver, node, client, vendor):
    async def draft(state):
        return {"messages": [AIMessage("scratch"), await model.ainvoke(state["messages"])]}

    def confirm(state):
        use_tool("confirm")
        return {"messages": [RemoveMessage(state["messages"][1].id), ("ai", f"{interrupt('a')} {interrupt('b')}")]}

    graph = chain(MessagesState, draft, confirm, checkpointer=OrchestraSaver(client) if has_saver else None)
    config, prompt = {"configurable": {"thread_id": uuid.uuid4().hex}}, script("a draft")

    async def work(prompt):
        return [message.text for message in (await run_graph(graph, {"messages": prompt}, config))["messages"]]

    with kit.session_of(node, client, work, prompt) as session:
        assert questions(client, session, 1)[0]["value"] == "a"
        session.approve(value="edited")
        kit.wait_until(lambda: questions(client, session, 1)[0]["value"] == "b")
        session.reject()
        assert session.result(timeout=LIMIT) == [prompt, "a draft", "edited False"]
    # As in LangGraph, a node begins again for each answer.
    assert vendor.tool_calls == {"confirm": 3} and list(vendor.model_calls.values()) == [1]
    usage = session.get().details["usage"]
    assert (usage["tokens_in"], usage["cost_microusd"]) == (INPUT_TOKENS, COST_MICROUSD)
    assert not has_saver or len(graph.get_state(config).values["messages"]) == 3


def test_text_reaches_clients_while_a_node_writes(node, client, vendor):
    def answer(state):
        model.invoke(script("a secret"), {"tags": ["nostream"]})
        return {"log": [model.invoke(script("it will hold now")).text]}

    texts = []
    with kit.session_of(node, client, lambda _: run_graph(chain(Log, answer), {"log": []})) as session:
        for item in client.stream(session.id):
            texts.append(item.text)
            if item.text.endswith("will"):
                vendor.release("hold")
    assert "".join(texts) == "it will hold now"


def test_a_retry_goes_on_inside_of_subgraphs_that_run_side_by_side(node, client, vendor):
    def ship(state):
        use_tool("ship")
        assert state["log"][0] != "b" or is_open
        return {"log": ["shipped"]}

    is_open, order = False, chain(Log, charge, ship)
    builder = StateGraph(Log).add_node("order", order)
    graph = builder.add_conditional_edges(START, lambda _: [Send("order", {"log": [one]}) for one in "ab"]).compile()
    with kit.session_of(node, client, lambda _: run_graph(graph, {"log": []})) as session:
        assert session.wait(LIMIT).error
        is_open = True
        client.retry(session.id)
        assert session.result(timeout=LIMIT)["log"] == ["a", "<charge a>", "shipped", "b", "<charge b>", "shipped"]
    assert (vendor.tool_calls["charge a"], vendor.tool_calls["charge b"]) == (1, 1)


def test_graphs_of_every_form_are_replayed(node, client, vendor):
    async def blocking(state):
        return chain(Log, charge).invoke(state)

    def in_thread(state):
        return chain(Log, charge).invoke(state)

    def in_place(state):
        state["log"].append("in place")

    @func.entrypoint()
    async def functional(keys):
        return await asyncio.gather(*map(func.task(use_tool), keys))

    async def work(_):
        graphs = [chain(Log, one) for one in (blocking, in_thread, in_place)]
        logs = await asyncio.gather(*(run_graph(one, {"log": [index]}) for index, one in enumerate(graphs)))
        agent = await run_graph(desk, {"messages": script([kit.lookup("c")])})
        return [*(one["log"][-1] for one in logs), *await run_graph(functional, "ab"), agent["messages"][-1].text]

    assert kit.result_of(node, client, work) == ["<charge 0>", "<charge 1>", "in place", "<a>", "<b>", "<c>"]
    assert set(vendor.tool_calls.values()) == set(vendor.model_calls.values()) == {1}


@pytest.mark.parametrize("is_approved", [True, False])
def test_a_breakpoint_is_a_question(is_approved, node, client, vendor):
    graph = chain(Log, charge, interrupt_before=["charge"])
    with kit.session_of(node, client, lambda _: run_graph(graph, {"log": ["a"]})) as session:
        assert questions(client, session, 1)[0]["value"] == ["charge"]
        session.approve() if is_approved else session.reject()
        assert session.result(timeout=LIMIT)["log"] == ["a", "<charge a>"][: 1 + is_approved]


def test_a_rejection_is_not_lost_on_a_node_that_no_longer_asks(node, client):
    def pay(_):
        return {"log": [interrupt("pay?") if asks else "paid"]}

    asks = True
    with kit.session_of(node, client, lambda _: run_graph(chain(Log, pay), {"log": []})) as session:
        questions(client, session, 1)
        asks = False
        session.reject()
        assert session.wait(LIMIT).error["code"] == "decision_ignored"


def test_a_graph_that_would_start_over_is_refused_before_its_first_node(node, client, vendor):
    graph, config = chain(Log, charge, checkpointer=OrchestraSaver(client)), {"thread_id": uuid.uuid4().hex}
    with pytest.raises(SessionFailed, match="run_graph"):
        kit.result_of(node, client, lambda _: graph.ainvoke({"log": ["a"]}, {"configurable": config}))
    assert not vendor.tool_calls


@dataclass
class Counter:
    count: int


def test_nodes_are_saved_and_the_state_is_returned_as_ainvoke_does(node, client, vendor):
    def count(state):
        use_tool("count")
        return {"count": state.count + 1}

    async def work(_):
        return [await run(chain(Counter, count), {"count": 1}) == {"count": 2} for run in (invoke, run_graph)]

    assert kit.result_of(node, client, work) == [True, True]
    assert vendor.tool_calls == {"count": 2}


def test_invoke_finds_the_parts_of_nodes_that_were_no_parts_themselves(node, client, vendor):
    """Release 0.4 ran a graph as `ainvoke` does."""

    async def pay(_):
        return {"log": [await current_task().run("pay", use_tool, "pay")]}

    async def work(_):
        graph, is_first = chain(Log, pay), not current_task()._parts.journal.count
        return await (graph.ainvoke({"log": []}) if is_first else invoke(graph, {"log": []}))

    assert kit.result_of(node, client, work) == {"log": ["<pay>"]} and vendor.tool_calls == {"pay": 1}
