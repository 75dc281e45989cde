"""Agents under `run_handler`, without a node."""

import re

import kit
import pytest
import test_changes
from kit import lookup, refund, script
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.types import interrupt
from pydantic_ai import Agent
from pydantic_ai.models.test import TestModel
from test_graphs import Log, chain, charge

from orchestra import current_task
from orchestra.adapters.langgraph import run_graph
from orchestra.adapters.pydantic_ai import OrchestraDurability
from orchestra.testing import Decide, ReplayDiffers, run_handler


@pytest.mark.parametrize("mode", ["run", "stream"])
@pytest.mark.parametrize("framework", kit.FRAMEWORKS)
def test_each_call_is_made_once_and_approvals_are_scripted(framework, mode, vendor):
    async def handler(task):
        # The vendor streams every space as a blank.
        return " ".join((await getattr(kit.desk(framework), mode)(task.input)).split())

    # LangChain's own stream has no approvals.
    orders = "" if (framework, mode) == ("langchain", "stream") else "123"
    decisions = [Decide("reject", reason="too old", about='"3"'), Decide("edit", {"order": "22"}, about='"2"')]
    prompt = script([lookup("a"), lookup("b")], [*map(refund, orders), lookup("c")])
    run = run_handler(handler, prompt, decisions=[*decisions, "approve"] if orders else [])
    made = ["a", "b", "c", *(["refund 1", "refund 22"] if orders else [])]
    assert sorted(re.findall("<(.*?)>", run.output)) == made and vendor.tool_calls == dict.fromkeys(made, 1)
    assert list(vendor.model_calls.values()) == [1, 1, 1] and run.text.split() == run.output.split()
    assert [part.kind for part in run.parts].count("tool") == len(made)


@pytest.mark.parametrize("framework", kit.FRAMEWORKS)
def test_a_sub_agent_asks_for_approval(framework, vendor):
    async def handler(task):
        return await kit.desk(framework).run(task.input)

    prompt = script([["escalate", {"input": script([refund("1")])}]])
    assert run_handler(handler, prompt, decisions=["approve"]).output == "<refund 1>"
    assert vendor.tool_calls == {"refund 1": 1} and list(vendor.model_calls.values()) == [1] * 4


@pytest.mark.parametrize("framework", kit.FRAMEWORKS)
def test_a_context_passes_every_replay(framework, vendor):
    run = getattr(test_changes, framework)(timeout=86400)

    async def handler(task):
        output = await run(task.input, cart := test_changes.Cart())
        return [cart.items, "in time" in output]

    prompt = script([["buy", {"item": "a"}]], [refund("1")], [["buy", {"item": "b"}]])
    assert run_handler(handler, prompt).output == [["a", "b"], True]


def test_a_graph_with_a_checkpointer_resumes_its_own_fork(vendor):
    def confirm(_):
        return {"log": [interrupt("sure?")]}

    def finish(state):
        return charge({"log": state["log"][-1:]})

    graph = chain(Log, confirm, finish, checkpointer=InMemorySaver())

    async def handler(_):
        return [(await run_graph(graph, {"log": [turn]}))["log"] for turn in "ab"]

    first, second = run_handler(handler, decisions=[Decide("edit", "x"), Decide("edit", "y")]).output
    assert (first, second) == (["a", "x", "<charge x>"], [*first, "b", "y", "<charge y>"])
    assert vendor.tool_calls == {"charge x": 1, "charge y": 1}


def test_pydantic_ai_takes_a_test_model(node, client):
    agent = Agent("openai:gpt-5", name="desk", capabilities=[OrchestraDurability()])
    agent.tool_plain(name="queue")(lambda: current_task().attempt)

    async def work(_):
        with agent.override(model=TestModel()):
            return (await agent.run("hi")).output

    assert kit.result_of(node, client, work) == '{"queue":1}'


def test_an_override_around_the_run_holds_and_state_that_a_tool_keeps_elsewhere_is_found():
    agent = Agent("openai:gpt-5", name="desk", capabilities=[OrchestraDurability()])
    seats = {}

    @agent.tool_plain(requires_approval=True)
    def pick() -> str:
        seats[current_task().id] = "12A"
        return "picked"

    async def handler(task):
        return [(await agent.run("hi")).output, task.input and seats.get(task.id)]

    with agent.override(model=TestModel()):
        assert run_handler(handler, decisions=["approve"]).output == ['{"pick":"picked"}', None]
        with pytest.raises(ReplayDiffers, match="made the part 'pick:"):
            run_handler(handler, True, decisions=["approve"])
