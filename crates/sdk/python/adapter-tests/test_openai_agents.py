"""What only the adapter for OpenAI Agents has."""

import asyncio
import json
import os
import sys
from dataclasses import dataclass
from datetime import date

import kit
import pytest
from agents import (
    Agent,
    ApplyPatchTool,
    FunctionTool,
    RunContextWrapper,
    Runner,
    SQLiteSession,
    ToolGuardrailFunctionOutput,
    function_tool,
    handoff,
    tool_input_guardrail,
)
from agents.mcp import MCPServerStdio
from desk_openai_agents import expert, stream
from kit import LIMIT, lookup, script
from pydantic import BaseModel
from vendor import MODEL, use_tool

from orchestra import SessionFailed
from orchestra.adapters.openai_agents import OrchestraRunner
from orchestra.testing import run_handler

MCP_SERVER = """
from mcp.server.mcpserver import MCPServer
from vendor import use_tool
server = MCPServer("shop", log_level="ERROR")
server.tool()(use_tool)
server.run()
"""


def test_handoffs_and_tools_of_mcp_servers_are_saved(node, client, vendor):
    async def work(prompt):
        parameters = {"command": sys.executable, "args": ["-Bc", MCP_SERVER], "env": dict(os.environ)}
        async with MCPServerStdio(parameters, client_session_timeout_seconds=LIMIT) as server:
            desk = Agent(name="desk", model=MODEL, mcp_servers=[server], handoffs=[handoff(expert)])
            result = await Runner.run(desk, prompt)
        assert result.last_agent is expert
        return result.final_output

    prompt = script([["use_tool", {"what": "a"}]], [["transfer_to_expert", {}]], [lookup("b")])
    with kit.session_of(node, client, work, prompt) as session:
        assert session.result(timeout=LIMIT) == '<a> {"assistant": "expert"} <b>'
    assert vendor.tool_calls == {"a": 1, "b": 1} and list(vendor.model_calls.values()) == [1] * 4
    models = [event["data"]["name"] for event in kit.saved(client, session) if event["data"].get("kind") == "model"]
    assert [name.partition("#")[0] for name in models] == ["model:desk"] * 2 + ["model:expert"] * 2


def test_a_session_gets_each_item_once(node, client, vendor):
    agent, memory = Agent(name="desk", model=MODEL), SQLiteSession("ann")

    async def work(_):
        await Runner.run(agent, script("one"), session=memory)
        return (await Runner.run(agent, script("two"), session=memory)).final_output

    assert kit.result_of(node, client, work) == "two"
    assert vendor.prompts == [script("one"), script("two")]
    assert len(client._run(memory.get_items)) == 4


class Order(BaseModel):
    day: date


@dataclass
class Page:
    orders: tuple


class Socket:
    def __str__(self):
        return use_tool("described")


def test_the_model_is_told_of_a_saved_result_what_it_is_told_of_the_original(node, client, vendor):
    results = {"page": Page((Order(day=date(2030, 1, 2)), {1: float("inf")}, b"\xff")), "socket": Socket()}
    tool = function_tool(lambda key: results[key], name_override="lookup", strict_mode=False)

    async def work(prompt):
        result = await Runner.run(Agent(name="desk", model=MODEL, tools=[tool]), prompt)
        assert results["page"] in [getattr(item, "output", None) for item in result.new_items]
        return result.final_output

    output = kit.result_of(node, client, work, script([lookup("page"), lookup("socket")]))
    assert output == f"{results['page']} <described>" and vendor.tool_calls == {"described": 1}


def test_a_streamed_run_goes_on_after_its_approval(node, client, vendor):
    with kit.session_of(node, client, stream, script([kit.refund("1")])) as session:
        kit.questions(client, session, 1)
        session.approve()
        assert session.result(timeout=LIMIT) == "<refund 1>"
    assert vendor.tool_calls == {"refund 1": 1} and list(vendor.model_calls.values()) == [1, 1]


def test_an_edit_reaches_a_tool_that_is_not_told_the_id_of_its_call(node, client, vendor):
    async def refund(context: RunContextWrapper, arguments: str):
        return arguments

    tool = FunctionTool("refund", "", {"type": "object"}, refund, strict_json_schema=False, needs_approval=True)

    async def work(prompt):
        return (await Runner.run(Agent(name="desk", model=MODEL, tools=[tool]), prompt)).final_output

    with kit.session_of(node, client, work, script([kit.refund("1")])) as session:
        kit.questions(client, session, 1)
        session.approve(value={"order": "2"})
        assert session.result(timeout=LIMIT).endswith('\n{"order": "2"}')


def test_guardrails_and_the_session_see_an_edit(node, client, vendor):
    @tool_input_guardrail
    def small(data):
        is_small = json.loads(data.context.tool_arguments)["euros"] < 50
        return ToolGuardrailFunctionOutput.allow() if is_small else ToolGuardrailFunctionOutput.reject_content("large")

    @function_tool(needs_approval=True, tool_input_guardrails=[small])
    def pay(euros: int) -> str:
        return use_tool(f"pay {euros}")

    agent, memory = Agent(name="desk", model=MODEL, tools=[pay]), SQLiteSession("ann")

    async def work(prompt):
        return (await Runner.run(agent, prompt, session=memory)).final_output

    with kit.session_of(node, client, work, script([["pay", {"euros": 1}], ["pay", {"euros": 900}]])) as session:
        for question in kit.questions(client, session, 2):
            session.approve(question["step"], value={"euros": {1: 800, 900: 2}[question["value"]["euros"]]})
        assert "large" in session.result(timeout=LIMIT)
    assert vendor.tool_calls == {"pay 2": 1}
    assert client._run(memory.get_items)[-2]["output"].endswith('{"euros": 2}\n<pay 2>')


def test_a_tool_that_cannot_be_saved_is_refused(node, client, vendor):
    async def work(_):
        await Runner.run(Agent(name="desk", model=MODEL, tools=[ApplyPatchTool(editor=object())]), script())

    with pytest.raises(SessionFailed, match="ApplyPatchTool would run again"):
        kit.result_of(node, client, work)
    assert not vendor.model_calls


def test_defaults_that_are_set_after_the_runner_apply(node, client, vendor, monkeypatch):
    monkeypatch.setattr("agents.models._openai_shared._use_responses_by_default", False)

    async def work(prompt):
        return (await Runner.run(Agent(name="desk", model=MODEL), prompt)).last_response_id

    # Chat completions give their responses no id.
    assert kit.result_of(node, client, work, script("hello")) is None


def test_a_guardrail_on_a_stream_makes_the_same_checks_in_every_run(vendor):
    async def handler(task):
        result, text, checks = Runner.run_streamed(Agent(name="desk", model=MODEL), task.input), "", []
        async for event in result.stream_events():
            if event.type == "raw_response_event" and event.data.type == "response.output_text.delta":
                text += event.data.delta
                checks.append((await Runner.run(Agent(name="screen", model=MODEL), script(text))).final_output)
                if "secret" in text:
                    result.cancel()
                    break
        return checks

    run = run_handler(handler, script("the secret is out"))
    assert run.output == ["the", "the secret"] and list(vendor.model_calls.values()) == [1] * 3


@pytest.mark.parametrize("is_live", [False, True])
def test_a_handler_gets_unsaved_text_only_if_it_asks_for_that(is_live, vendor):
    async def handler(task):
        result = OrchestraRunner(live_events=is_live).run_streamed(Agent(name="desk", model=MODEL), task.input)
        # Only a live handler can release the end of the answer itself.
        asyncio.get_running_loop().call_later(LIMIT if is_live else 1, vendor.release, "hold")
        async for event in result.stream_events():
            if event.type == "raw_response_event":
                early.append(not vendor.released["hold"].is_set())
                vendor.release("hold")

    early = []
    run_handler(handler, script("we hold on"), replay_after_each_part=False)
    assert early[0] == is_live
