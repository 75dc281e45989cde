"""Which agents speak to the user, from the items that a handler saves. No node is needed."""

import asyncio

import agents
import kit
import pydantic_ai
import pytest
from kit import lookup, script
from langchain.agents import create_agent
from langchain.agents.middleware import before_agent
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from vendor import MODEL

from orchestra import offline, wire
from orchestra.adapters.langchain import OrchestraMiddleware
from orchestra.adapters.langgraph import run_graph
from orchestra.adapters.pydantic_ai import OrchestraDurability

VERDICT = script("a fraud")


def said(work):
    """The kind, the agent or tool, and the text of what a client would get."""

    async def handler(task):
        vars(task)["_write_answer"] = lambda _, piece: pieces.append(piece.get("text", ""))
        await work()

    async def run():
        run = await offline.Run.of(handler, wire.Task(id="t", session="s", step="task"))
        assert (outcome := await run.go()).WhichOneof("result") == "output_json", outcome
        await run.close()
        return [item for saved in run.saved for item in saved.part.items if item.text]

    pieces = []
    items = asyncio.run(run())
    assert "fraud" not in "".join(pieces)
    return [(item.kind, item.tool or item.agent, item.text) for item in items if not item.hidden]


async def with_openai_agents(prompt):
    @agents.input_guardrail
    async def screen(*_):
        result = agents.Runner.run_streamed(agents.Agent(name="screen", model=MODEL), VERDICT)
        async for _ in result.stream_events():
            pass
        return agents.GuardrailFunctionOutput(result.final_output, tripwire_triggered=False)

    await agents.Runner.run(kit.desk("openai_agents").desk.clone(input_guardrails=[screen]), prompt)


def pydantic_agent(name, **options):
    return pydantic_ai.Agent(f"openai:{MODEL}", name=name, capabilities=[OrchestraDurability()], **options)


async def with_pydantic_ai(prompt):
    async def delegate(input: str) -> str:
        return (await pydantic_agent("expert").run(input)).output

    desk = pydantic_agent("desk", tools=[delegate])

    @desk.output_validator
    async def screen(output: str) -> str:
        await pydantic_agent("screen").run(VERDICT)
        return output

    await desk.run(prompt)


async def with_langchain(prompt):
    def agent(name, tools=(), *middleware):
        return create_agent(ChatOpenAI(model=MODEL), tools, name=name, middleware=[*middleware, OrchestraMiddleware()])

    @tool
    async def delegate(input: str) -> str:
        """Asks an expert."""
        return (await agent("expert").ainvoke({"messages": input}))["messages"][-1].text

    @before_agent
    async def screen(*_):
        await agent("screen").ainvoke({"messages": VERDICT})

    await agent("desk", [delegate], screen).ainvoke({"messages": prompt})


async def with_google_adk(prompt):
    from google.adk.agents import Agent

    run = kit.desk("google_adk").run

    async def delegate(input: str) -> str:
        return await run(input, Agent(name="expert", model=MODEL))

    async def screen(callback_context):
        await run(VERDICT, Agent(name="screen", model=MODEL))

    await run(prompt, Agent(name="desk", model=MODEL, tools=[delegate], before_agent_callback=screen))


@pytest.mark.parametrize("run", [with_openai_agents, with_pydantic_ai, with_langchain, with_google_adk])
def test_a_guardrail_is_not_heard_but_a_sub_agent_is(run, vendor):
    prompt = script([["delegate", {"input": script("on Monday")}]], "it ships")
    (kind, name, _), *rest = said(lambda: run(prompt))
    assert (kind, name) == ("tool_called", "delegate") and len(vendor.model_calls) == 4
    result = ("tool_result", "delegate", "on Monday")
    assert rest == [("answer", "expert", "on Monday"), result, ("answer", "desk", "it ships")]


def test_an_agent_that_an_output_function_hands_off_to_is_heard(vendor):
    async def hand_off(text: str) -> str:
        return (await pydantic_agent("expert").run(script(f"{text} it ships"))).output

    router = pydantic_agent("router", output_type=pydantic_ai.TextOutput(hand_off))
    assert said(lambda: router.run(script("so"))) == [("answer", "router", "so"), ("answer", "expert", "so it ships")]


def test_the_nodes_of_a_graph_tell_their_answers_and_tools(vendor):
    model, tools = ChatOpenAI(model=MODEL), [tool("lookup", description="Finds.")(lambda key: f"<{key}>")]

    def ask(state):
        model.invoke(VERDICT, {"tags": ["nostream"]})
        return {"messages": model.bind_tools(tools).invoke(state["messages"])}

    builder = StateGraph(MessagesState).add_sequence([("first", ask), ("tools", ToolNode(tools)), ("second", ask)])
    graph, prompt = builder.add_edge(START, "first").compile(), script([lookup("a")], "it ships")
    assert said(lambda: run_graph(graph, {"messages": prompt})) == [
        ("tool_called", "lookup", '{"key":"a"}'),
        ("tool_result", "lookup", "<a>"),
        ("answer", "second", "it ships"),
    ]
