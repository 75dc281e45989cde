"""Agents in trials. These tests stand in for the node."""

import asyncio
import json

import agents
import kit
import pytest
from kit import lookup, script
from langchain.agents import create_agent
from langchain_core.messages import AIMessage, ToolMessage
from langgraph.checkpoint.memory import InMemorySaver
from openai import AsyncOpenAI
from pydantic_ai import Agent
from pydantic_ai.capabilities import WebSearch
from test_graphs import Log, chain
from vendor import MODEL

from orchestra import wire
from orchestra.adapters.langchain import OrchestraMiddleware
from orchestra.adapters.langgraph import _trials, run_graph
from orchestra.adapters.pydantic_ai import OrchestraDurability
from orchestra.offline import Run


def play(handler, input=None, *, original=None, live=()):
    """The outcome of a task and its results. With the results of an `original`, it is a trial."""

    async def answer(_, fields):
        call = wire.Save(**fields).recorded
        for saved in () if call.given_name in live else original:
            if (saved.part.kind, saved.part.input_json) == ("tool", call.input_json) or saved.name == call.name:
                return wire.Saved(recorded=saved)
        return wire.Saved(runs=call.is_optional or call.given_name in live)

    async def go():
        run = await Run.of(handler, wire.Task(id="t", input_json=json.dumps(input)))
        run.task._parts.trial = None if original is None else answer
        return await run.go(), run.saved

    return asyncio.run(go())


@pytest.mark.parametrize("framework", kit.FRAMEWORKS)
def test_a_trial_calls_the_model_again_and_no_tool(framework, vendor):
    async def handler(task):
        return await kit.desk(framework).run(task.input)

    first, saved = play(handler, script([lookup("a"), lookup("b")]))
    # The calls have other ids now.
    second, _ = play(handler, script([lookup("b")], [lookup("a")]), original=saved)
    assert all(found in second.output_json for found in ("<a>", "<b>")), (first, second)
    play(handler, script([lookup("c")]), original=saved)
    assert vendor.tool_calls == {"a": 1, "b": 1}


def with_web_search(framework):
    """A function that runs an agent with that tool of the vendor."""
    if framework == "openai_agents":
        agent = kit.desk(framework).desk.clone(model=agents.OpenAIResponsesModel(MODEL, AsyncOpenAI()))
        agent.tools = [agents.WebSearchTool()]
        return lambda prompt: agents.Runner.run(agent, prompt)
    if framework == "pydantic_ai":
        agent = Agent(f"openai-responses:{MODEL}", name="a", capabilities=[WebSearch(), OrchestraDurability()])
        return agent.run
    if framework == "google_adk":
        from google.adk.agents import Agent as AdkAgent
        from google.genai import types

        def offer_search(callback_context, llm_request):
            # ADK's own tool for this takes only Gemini.
            llm_request.config.tools = [types.Tool(google_search=types.GoogleSearch())]

        searcher = AdkAgent(name="a", model=MODEL, before_model_callback=offer_search)
        return lambda prompt: kit.desk(framework).run(prompt, searcher)
    agent = create_agent(kit.desk(framework).model, [{"type": "web_search"}], middleware=[OrchestraMiddleware()])
    return lambda prompt: agent.ainvoke({"messages": prompt})


@pytest.mark.parametrize("framework", kit.FRAMEWORKS)
def test_a_trial_offers_a_tool_of_the_vendor_only_if_that_is_live(framework, vendor):
    run = with_web_search(framework)

    async def handler(task):
        await run(script())

    name = "google_search" if framework == "google_adk" else "web_search"
    assert f"`{name}` was not run" in play(handler, original=[])[0].failure.message
    assert play(handler, original=[], live=[name])[0].failure.code != "not_recorded"


def test_a_trial_of_a_graph_begins_where_its_original_did_and_leaves_the_thread_alone():
    made, config = [], {"configurable": {"thread_id": "t"}}

    def think(state):
        return {"log": [f"saw {len(state['log'])}"]}

    def pay(_):
        made.append("pay")
        return {"log": ["paid"]}

    graph = chain(Log, think, pay, checkpointer=InMemorySaver())

    async def handler(task):
        return (await run_graph(graph, {"log": [task.input]}, config))["log"]

    saved = [play(handler, turn)[1] for turn in "abc"]
    before = list(graph.get_state_history(config))
    trial, _ = play(handler, "x", original=saved[1], live=["think"])
    assert json.loads(trial.output_json) == ["a", "saw 1", "paid", "x", "saw 4", "paid"]
    assert made == ["pay"] * 3 and list(graph.get_state_history(config)) == before


def test_the_recorded_messages_of_a_node_answer_the_calls_of_the_trial():
    calls = [{"name": name, "args": {}, "id": f"new {name}"} for name in "ab"]
    recorded = [ToolMessage("", name=name, tool_call_id="old") for name in "bac"]
    _trials.readdress({"messages": [AIMessage("", tool_calls=calls)]}, [("messages", recorded)])
    assert [message.tool_call_id for message in recorded] == ["new b", "new a", "old"]
