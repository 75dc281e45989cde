"""Agents that wait for approval, while their handlers answer updates."""

import asyncio

import kit
import pytest
from kit import lookup, refund, script
from langgraph.types import interrupt
from test_graphs import Log, chain

from orchestra import offline, wire
from orchestra.adapters.langgraph import run_graph
from orchestra.testing import run_handler


@pytest.mark.parametrize("framework", kit.FRAMEWORKS)
def test_a_later_message_withdraws_the_approval_of_an_earlier_one(framework, vendor):
    async def handler(task):
        task.on_update("say", kit.desk(framework).run)
        task.on_update("cancel", lambda _: task.withdraw(reason="never mind"))
        await task.signal("close")

    updates = [("say", script([refund("1")])), ("say", script([lookup("a")])), ("cancel", None)]
    refunded, looked_up, is_withdrawn = run_handler(handler, updates=updates, signals=[("close", None)]).replies
    assert "never mind" in refunded and "<a>" in looked_up and is_withdrawn
    assert vendor.tool_calls == {"a": 1}


def with_pydantic_ai(prompt):
    from pydantic_ai import Agent

    from orchestra.adapters.pydantic_ai import OrchestraDurability

    desk = kit.desk("pydantic_ai")
    agent = Agent(desk.model, name="desk", capabilities=[OrchestraDurability(approval_by="finance")])
    agent.tool_plain(desk.refund, requires_approval=True)
    return agent.run(prompt)


def with_openai_agents(prompt):
    from orchestra.adapters.openai_agents import OrchestraRunner

    return OrchestraRunner(approval_by="finance").run(kit.desk("openai_agents").desk, prompt)


def with_langchain(prompt):
    from orchestra.adapters.langchain import invoke

    return invoke(kit.desk("langchain").desk, {"messages": prompt}, approval_by="finance")


def with_google_adk(prompt):
    return kit.desk("google_adk").run(prompt, approval_by="finance")


def with_graph(_):
    def confirm(_):
        return {"log": [interrupt("sure?")]}

    return run_graph(chain(Log, confirm), {"log": []}, approval_by="finance")


@pytest.mark.parametrize("agent", [with_pydantic_ai, with_openai_agents, with_langchain, with_google_adk, with_graph])
def test_an_approval_asks_for_a_role(agent, vendor):
    async def handler(_):
        await agent(script([refund("1")]))

    async def outcome():
        run = await offline.Run.of(handler, wire.Task())
        try:
            return await run.go()
        finally:
            await run.close()

    assert [wait.question.role for wait in asyncio.run(outcome()).waits.waits] == ["finance"]
