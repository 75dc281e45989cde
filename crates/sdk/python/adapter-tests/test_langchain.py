"""What only the adapter for LangChain has."""

import asyncio
import uuid

import kit
import pytest
from desk_langchain import lookup, model, refund
from kit import LIMIT, script
from langchain.agents import AgentState, create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware, ModelFallbackMiddleware
from langchain.agents.structured_output import ToolStrategy
from langchain.tools import ToolRuntime
from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.messages import ToolMessage
from langchain_openai import ChatOpenAI
from langgraph._internal._constants import CONFIG_KEY_SEND
from langgraph.types import Command, interrupt
from pydantic import BaseModel
from vendor import BROKEN_MODEL, INPUT_TOKENS, use_tool

from orchestra import SessionFailed
from orchestra.adapters.langchain import OrchestraMiddleware, invoke
from orchestra.adapters.langgraph import OrchestraSaver
from orchestra.testing import run_handler


class State(AgentState):
    city: str


def test_commands_interrupts_structured_answers_and_fallbacks(node, client, vendor):
    class Answer(BaseModel):
        days: int

    def locate(runtime: ToolRuntime) -> Command:
        """Asks the user."""
        city = interrupt("Which city?")
        return Command(
            update={"city": city, "messages": [ToolMessage(use_tool(city), tool_call_id=runtime.tool_call_id)]}
        )

    agent = create_agent(
        ChatOpenAI(model=BROKEN_MODEL, use_responses_api=False),
        [locate],
        state_schema=State,
        response_format=ToolStrategy(Answer),
        middleware=[ModelFallbackMiddleware(model), OrchestraMiddleware()],
    )

    async def work(prompt):
        state = await invoke(agent, {"messages": prompt})
        return [state["city"], state["structured_response"] == Answer(days=4)]

    with kit.session_of(node, client, work, script([["locate", {}]], [["Answer", {"days": 4}]])) as session:
        assert kit.questions(client, session, 1)[0]["value"] == "Which city?"
        session.approve(value="Oslo")
        assert session.result(timeout=LIMIT) == ["Oslo", True]
    assert vendor.tool_calls == {"Oslo": 1} and list(vendor.model_calls.values()) == [1] * 4


def test_a_thread_gets_each_message_once(node, client, vendor):
    middleware = [HumanInTheLoopMiddleware({"refund": {"allowed_decisions": ["approve"]}}), OrchestraMiddleware()]
    agent = create_agent(model, [refund], middleware=middleware, checkpointer=OrchestraSaver(client))
    config = {"configurable": {"thread_id": uuid.uuid4().hex}}

    async def work(prompt):
        return len((await invoke(agent, {"messages": prompt}, config))["messages"])

    for turn in (1, 2):
        with kit.session_of(node, client, work, script([kit.refund(str(turn))])) as session:
            kit.questions(client, session, 1)
            session.approve(value={"order": "edited"})
            kit.wait_until(lambda: "allows only approve" in kit.questions(client, session, 1)[0]["prompt"])
            session.approve(digest=kit.questions(client, session, 1)[0]["digest"])
            assert session.result(timeout=LIMIT) == 4 * turn
        assert len(agent.get_state(config).values["messages"]) == 4 * turn
    assert vendor.tool_calls == {"refund 1": 1, "refund 2": 1} and list(vendor.model_calls.values()) == [1] * 4

    with pytest.raises(SessionFailed, match=r"invoke\(agent"):
        kit.result_of(node, client, lambda _: agent.ainvoke({"messages": script()}, config))


def test_a_blocking_agent_works_in_a_thread(node, client, vendor):
    agent = create_agent(model, [lookup], middleware=[OrchestraMiddleware()])

    def work(prompt):
        return agent.invoke({"messages": prompt})["messages"][-1].text

    async def in_loop(prompt):
        return work(prompt)

    prompt = script([kit.lookup("a"), kit.lookup("b")], [kit.lookup("c")])
    assert kit.result_of(node, client, lambda prompt: asyncio.to_thread(work, prompt), prompt) == "<a> <b> <c>"
    assert vendor.tool_calls == {"a": 1, "b": 1, "c": 1} and list(vendor.model_calls.values()) == [1] * 3
    with pytest.raises(SessionFailed, match="would block"):
        kit.result_of(node, client, in_loop, prompt)


def test_what_tools_write_to_channels_stays_and_a_sub_agent_without_the_middleware_counts(node, client, vendor):
    """Deep Agents does both."""
    helper = create_agent(model, [lookup])

    async def move(runtime: ToolRuntime, input: str) -> str:
        """Asks the helper."""
        city = (await helper.ainvoke({"messages": input}))["messages"][-1].text
        runtime.config["configurable"][CONFIG_KEY_SEND]([("city", city)])
        return "moved"

    agent = create_agent(model, [move], state_schema=State, middleware=[OrchestraMiddleware()])

    async def work(prompt):
        return (await invoke(agent, {"messages": prompt}))["city"]

    with kit.session_of(node, client, work, script([["move", {"input": script([kit.lookup("Oslo")])}]])) as session:
        assert session.result(timeout=LIMIT) == "<Oslo>"
    assert session.get().details["usage"]["tokens_in"] == 4 * INPUT_TOKENS


async def messages_of(agent, input, config=None):
    async for message, _ in agent.astream(input, config, stream_mode="messages"):
        yield type(message).__name__, message.text


async def events_of(agent, input, config=None):
    async for event in agent.astream_events(input, config):
        yield event["event"], getattr(event["data"].get("chunk"), "text", event["name"])


@pytest.mark.parametrize(("read", "kind"), [(messages_of, "AIMessage"), (events_of, "on_chat_model_stream")])
def test_a_handler_gets_the_same_stream_in_every_run(read, kind, vendor):
    class Tokens(BaseCallbackHandler):
        def on_llm_new_token(self, token, **_):
            tokens.append(token)

    async def ask() -> str:
        """Asks a model."""
        return (await model.ainvoke(script("an aside"))).text

    async def handler(task):
        agent = create_agent(model, [ask], middleware=[OrchestraMiddleware()])
        runs.append([item async for item in read(agent, {"messages": task.input}, {"callbacks": [Tokens()]})])

    runs, tokens = [], []
    run_handler(handler, script([["ask", {}]], "the secret is out"))
    assert len(runs) > 1 and runs[0] == runs[-1] and (kind, "the secret is out") in runs[0]
    assert [token.strip() for token in tokens if token] == ["an", "aside", "the", "secret", "is", "out"]


@pytest.mark.parametrize("is_live", [False, True])
def test_a_handler_gets_unsaved_text_only_if_it_asks_for_that(is_live, vendor):
    async def handler(task):
        agent = create_agent(model, middleware=[OrchestraMiddleware(live_events=is_live)])
        # Only a live handler can release the end of the answer itself.
        asyncio.get_running_loop().call_later(LIMIT if is_live else 1, vendor.release, "hold")
        async for _ in messages_of(agent, {"messages": task.input}):
            early.append(not vendor.released["hold"].is_set())
            vendor.release("hold")

    early = []
    run_handler(handler, script("we hold on"), replay_after_each_part=False)
    assert early[0] == is_live
