"""What only Google's ADK has. `run_handler` replays each handler after each of its parts, so no node is needed."""

import asyncio

import pytest
from desk_google_adk import confirmed_refund, lookup, message, play, run, text_of
from google.adk.agents import Agent, BaseAgent, ParallelAgent, RunConfig
from google.adk.agents.run_config import StreamingMode
from google.adk.apps import App
from google.adk.apps.app import EventsCompactionConfig
from google.adk.artifacts import InMemoryArtifactService
from google.adk.code_executors import BaseCodeExecutor
from google.adk.code_executors.code_execution_utils import CodeExecutionResult
from google.adk.models import BaseLlm, LlmResponse
from google.adk.runners import Runner
from google.adk.sessions import InMemorySessionService
from google.adk.sessions.sqlite_session_service import SqliteSessionService
from google.adk.tools import ToolContext
from google.adk.workflow import JoinNode, Workflow
from google.genai import types
from kit import refund, script
from vendor import MODEL, use_tool

from orchestra import Task, TaskFailed
from orchestra.adapters.google_adk import OrchestraPlugin
from orchestra.testing import Chat, Decide, run_handler

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


class Scripted(BaseLlm):
    """Answers as Gemini does: without ids for calls, and with signatures that are no text."""

    model: str = "gemini-2.5-flash"
    turns: list
    requests: list = []  # noqa: RUF012

    async def generate_content_async(self, llm_request, stream=False):
        self.requests.append(llm_request.contents)
        turn = self.turns[len(self.requests) - 1]
        if isinstance(turn, Exception):
            raise turn
        calls = [] if isinstance(turn, str) else [types.FunctionCall(name=name, args=args) for name, args in turn]
        parts = [types.Part(function_call=call, thought_signature=b"\xff\x00") for call in calls]
        used = types.GenerateContentResponseUsageMetadata(
            prompt_token_count=1000, candidates_token_count=60, thoughts_token_count=40, total_token_count=1100
        )
        content = types.Content(role="model", parts=parts or [types.Part(text=turn)])
        yield LlmResponse(content=content, usage_metadata=used)


def scripted(name, *turns, **options):
    return Agent(name=name, model=Scripted(turns=turns), **options)


def results(events):
    return [response.response for event in events for response in event.get_function_responses()]


def test_equal_calls_without_ids_are_each_made_once_and_thoughts_are_paid_for(vendor, monkeypatch):
    reported = []
    monkeypatch.setattr(Task, "report_usage", lambda _, usage: reported.append(usage))
    agent = scripted("desk", [("lookup", {"key": "a"})] * 2, [("lookup", {"key": "a"})], "Done.", tools=[lookup])

    async def handler(_):
        return await run("Hi.", agent)

    assert run_handler(handler).output == "Done." and vendor.tool_calls == {"a": 3}
    assert agent.model.requests[-1][1].parts[0].thought_signature == b"\xff\x00"
    assert [(one.provider, one.output_tokens, one.reasoning_tokens) for one in reported] == [("google", 100, 40)] * 3
    assert reported[0].cost_usd == pytest.approx(0.00055)


def test_what_tools_do_to_the_state_and_the_run_survives_replays(vendor):
    async def buy(item: str, tool_context: ToolContext) -> str:
        await asyncio.sleep(0.01 if item == "slow" else 0)
        tool_context.state["cart"].append(item)
        tool_context.state["count"] += 1
        tool_context.state["temp:last"] = item
        return use_tool(item)

    def close(tool_context: ToolContext) -> None:
        tool_context.actions.state_delta["user:last"] = tool_context.state["temp:last"]
        tool_context.actions.transfer_to_agent = "till"

    till = scripted("till", "Paid.", output_key="receipt")
    buying = [("buy", {"item": "slow"}), ("buy", {"item": "quick"})]
    agent = scripted("shop", buying, [("close", {})], tools=[buy, close], sub_agents=[till])

    async def handler(_):
        return (await play("Hi.", agent, state={"cart": [], "count": 0}))[1]

    expected = {"cart": ["quick", "slow"], "count": 2, "user:last": "slow", "receipt": "Paid."}
    assert run_handler(handler).output == expected and vendor.tool_calls == {"slow": 1, "quick": 1}


def in_parallel(*agents):
    return ParallelAgent(name="both", sub_agents=list(agents))


def in_a_workflow(*agents):
    return Workflow(name="both", edges=[("START", agents, JoinNode(name="join"))])


def as_helpers(*agents):
    for agent in agents:
        agent.mode = "single_turn"
    return scripted("both", [(agent.name, {"request": "Go."}) for agent in agents], "Done.", sub_agents=list(agents))


@pytest.mark.parametrize("join", [in_parallel, in_a_workflow, as_helpers])
def test_agents_side_by_side_wait_for_their_own_approvals(join, vendor):
    def refunding(name):
        turns = [("lookup", {"key": name})], [("refund", {"order": name})], f"{name} done"
        return scripted(name, *turns, tools=[lookup, confirmed_refund], output_key=name)

    agents = refunding("a"), refunding("b")
    root = join(*agents)

    async def handler(_):
        return (await play("Hi.", root))[1]

    done = run_handler(handler, decisions=[Decide("reject", about='"b"'), Decide("approve", about='"a"')])
    assert done.output == {"a": "a done", "b": "b done"}
    assert vendor.tool_calls == {"a": 1, "b": 1, "refund a": 1}
    assert [len(agent.model.requests) for agent in agents] == [3, 3]


@pytest.mark.parametrize(
    "decision, expected",
    [
        ("approve", {"days": 1}),
        (Decide("edit", {"days": 3}, about="leave"), {"days": 3}),
        (Decide("reject", reason="busy"), {"error": "busy"}),
    ],
)
def test_a_tool_asks_for_a_payload_and_does_not_run_after_a_rejection(decision, expected, vendor):
    def leave(days: int, tool_context: ToolContext) -> dict:
        if not tool_context.tool_confirmation:
            tool_context.request_confirmation(hint="How many days?", payload={"days": 1})
            return {"status": use_tool("asked")}
        return tool_context.tool_confirmation.payload

    agent = scripted("desk", [("leave", {"days": 5})], "Done.", tools=[leave])

    async def handler(_):
        return results((await play("Hi.", agent))[0])

    assert run_handler(handler, decisions=[decision]).output == [expected] and vendor.tool_calls == {"asked": 1}


def test_a_callback_asks_for_approval_and_sees_the_edit(vendor):
    def guard(tool, args, tool_context):
        if not tool_context.tool_confirmation:
            tool_context.request_confirmation(hint="Sure?")
            return {"status": "asked"}
        return {"error": "forbidden"} if args["key"] == "secret" else None

    agent = scripted("desk", [("lookup", {"key": "a"})], "Done.", tools=[lookup], before_tool_callback=guard)

    async def handler(_):
        return results((await play("Hi.", agent))[0])

    (result,) = run_handler(handler, decisions=[Decide("edit", {"key": "secret"}, about="Sure?")]).output
    assert result["error"] == "forbidden" and '"secret"' in result["notice"] and not vendor.tool_calls


def test_a_tool_in_a_workflow_is_saved_and_approved(vendor):
    flow = Workflow(name="flow", edges=[("START", confirmed_refund)])

    async def handler(_):
        return [event.output for event in (await play('{"order": "1"}', flow))[0] if event.output]

    assert run_handler(handler, decisions=[Decide("edit", {"order": "2"})]).output == ["<refund 2>"]
    assert vendor.tool_calls == {"refund 2": 1}


@pytest.mark.parametrize("is_in_memory", [True, False])
def test_a_session_that_outlasts_the_handler_gets_each_event_once(is_in_memory, vendor, tmp_path):
    service = InMemorySessionService() if is_in_memory else SqliteSessionService(str(tmp_path / "sessions.db"))
    app = App(name="shop", root_agent=Agent(name="desk", model=MODEL, tools=[confirmed_refund]))
    app.plugins.append(OrchestraPlugin())
    runner, ids = (
        Runner(app=app, session_service=service, auto_create_session=True),
        {"user_id": "a", "session_id": "s"},
    )
    prompts = [script("one"), script([refund("1")])]

    async def handler(_):
        for prompt in prompts:
            async for event in runner.run_async(**ids, new_message=message(prompt)):
                if event.is_final_response():
                    break
        return text_of(event)

    assert run_handler(handler, decisions=["approve"]).output == "<refund 1>" and vendor.prompts == prompts
    session = asyncio.run(service.get_session(app_name="shop", **ids))
    assert [text_of(event) for event in session.events] == [prompts[0], "one", prompts[1], "", "", "<refund 1>"]


def test_a_conversation_keeps_the_state_and_the_agent_that_took_over():
    def choose(seat: str, tool_context: ToolContext) -> None:
        tool_context.state["seat"] = seat

    seats = scripted("seats", [("choose", {"seat": "4A"})], "Chosen.", "Still 4A.", tools=[choose])
    agent, chat = scripted("desk", [("transfer_to_agent", {"agent_name": "seats"})], sub_agents=[seats]), Chat()

    async def handler(task):
        events, state = await play(task.input, agent)
        return [text_of(events[-1]), state]

    assert run_handler(handler, "A seat.", conversation=chat).output == ["Chosen.", {"seat": "4A"}]
    assert run_handler(handler, "Which?", conversation=chat).output == ["Still 4A.", {"seat": "4A"}]
    assert "Chosen." in str(seats.model.requests[-1])


def test_a_model_that_fails_does_so_again_in_a_replay():
    def apologize(callback_context, llm_request, error):
        return LlmResponse(content=types.Content(role="model", parts=[types.Part(text=repr(error))]))

    agent = scripted("desk", ConnectionError("down"), on_model_error_callback=apologize)

    async def handler(task):
        output = await run("Hi.", agent)
        await task.sleep(1)
        return output

    assert run_handler(handler).output == "ConnectionError('down')" and len(agent.model.requests) == 1


def test_code_and_compaction_run_once(vendor):
    class Executor(BaseCodeExecutor):
        def execute_code(self, invocation_context, code_execution_input):
            return CodeExecutionResult(stdout=use_tool(code_execution_input.code))

    agent = scripted("desk", "```python\nprint(1)\n```", "One.", "A summary.", code_executor=Executor())
    compaction = EventsCompactionConfig(compaction_interval=1, overlap_size=0)
    app = App(name="shop", root_agent=agent, plugins=[OrchestraPlugin()], events_compaction_config=compaction)

    async def handler(_):
        services = {"session_service": InMemorySessionService(), "artifact_service": InMemoryArtifactService()}
        runner = Runner(app=app, auto_create_session=True, **services)
        return [
            text_of(event) async for event in runner.run_async(user_id="a", session_id="s", new_message=message("?"))
        ]

    done = run_handler(handler)
    assert done.output[-1] == "One." and "summary" not in done.text
    assert vendor.tool_calls == {"print(1)": 1} and len(agent.model.requests) == 3


def test_live_events_reach_the_handler_while_the_model_writes(vendor):
    app = App(name="shop", root_agent=Agent(name="desk", model=MODEL), plugins=[OrchestraPlugin(live_events=True)])
    runner = Runner(app=app, session_service=InMemorySessionService(), auto_create_session=True)

    async def handler(task):
        texts, config = [], RunConfig(streaming_mode=StreamingMode.SSE)
        async for event in runner.run_async(
            user_id="a", session_id="s", new_message=message(task.input), run_config=config
        ):
            texts.append(text_of(event))
            vendor.release("hold")
        return texts

    assert run_handler(handler, script("please hold on")).output == ["please", " hold", " on", "please hold on"]


def test_an_agent_that_cannot_be_saved_is_refused():
    class RemoteA2aAgent(BaseAgent):
        """Stands in for ADK's, which needs further packages."""

    async def handler(_):
        await play("Hi.", RemoteA2aAgent(name="far"))

    with pytest.raises(TaskFailed, match="'far' would run again"):
        run_handler(handler)
