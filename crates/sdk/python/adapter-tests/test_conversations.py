"""Adapters in conversations. Only the last test needs a node."""

import asyncio
import json
from dataclasses import dataclass

import agents
import pydantic_ai
import pytest
from kit import FRAMEWORKS, LIMIT, desk, lookup, new_name, questions, refund, script
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel
from vendor import MODEL

from orchestra import Worker, current_task, wire
from orchestra.adapters.openai_agents import OrchestraRunner
from orchestra.adapters.pydantic_ai import OrchestraDurability
from orchestra.offline import Run
from orchestra.testing import Chat, run_handler

WAITING = {"id": "approval", "session": "s", "input": "Refund it.", "prompt": "May I?", "value": 1}


def turn(work, calls=None, **opening):
    """Runs a turn, and again from its saved results. Returns its output and its ending, which must not differ."""

    async def link(_, call):
        calls.append(call)
        return "true"

    async def play(saved):
        run = await Run.of(work, wire.Task(id=new_name(), input_json="null", saved=saved))
        vars(run.task)["_call_conversation"] = link
        outcome = await run.go()
        await run.close()
        assert outcome.output_json, run.error or outcome
        return run.saved, json.loads(outcome.output_json), json.loads(run.saved[-1].output_json)

    first = wire.SavedResult(name="conversation:begin", output_json=json.dumps({"name": "c", **opening}))
    saved, output, ending = asyncio.run(play([first]))
    _, *replayed = asyncio.run(play(saved[:-1]))
    assert [replayed[0], {**replayed[1], "messages": None}] == [output, {**ending, "messages": None}]
    return output, ending


@pytest.fixture
def requests(vendor, monkeypatch):
    sent, answer = [], vendor.answer
    monkeypatch.setattr(vendor, "answer", lambda model, items: sent.append(items) or answer(model, items))
    return sent


def saying(framework, prompt, way="run"):
    async def handle(_):
        return await getattr(desk(framework), way)(prompt)

    return handle


@pytest.mark.parametrize("way", ["run", "stream"])
@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_an_agent_continues_with_its_own_messages(framework, way, requests):
    prompt = script([lookup("parcel")], "In Oslo.")
    _, question = turn(saying(framework, prompt, way))
    assert question["prompt"] == prompt
    assert [(call["name"], call["result"]) for call in question["tools"]] == [("lookup", "<parcel>")]

    foreign = {"prompt": "Hi.", "tools": [{"name": "find", "arguments": "{}", "result": "T-7"}]}
    exchanges = [{"question": foreign, "answer": "Hello."}, {"question": question, "answer": "In Oslo."}]
    _, ending = turn(saying(framework, script("Bye."), way), exchanges=exchanges, summary_note="Summary.")
    said = [item for item in requests[-1] if item.get("role") not in ("system", "developer")]
    kinds = [item.get("role") or item["type"] for item in said]
    assert kinds[-4:] in (
        ["assistant", "tool", "assistant", "user"],
        ["function_call", "function_call_output", "assistant", "user"],
    )
    assert all(text in json.dumps(said) for text in ("Summary.", "T-7", "<parcel>", "In Oslo."))
    assert json.dumps(requests[-1]).count("Be brief.") <= 1
    assert len(ending["messages"]) == 2


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_sub_agent_gets_no_history(framework, requests):
    exchanges = [{"question": {"prompt": "Secret."}, "answer": "Noted."}]
    _, ending = turn(saying(framework, script([["delegate", {"input": script("Done.")}]])), exchanges=exchanges)
    assert ["Secret." in json.dumps(request) for request in requests] == [True, False, True]
    assert [call["name"] for call in ending["tools"]] == ["delegate"]


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_model_withdraws_an_approval_and_writes_the_summary(framework, vendor):
    calls, work = [], saying(framework, script([["withdraw_approval", {"number": 1}]]))
    vendor.script = ["Summed up."]
    output, ending = turn(work, calls, waiting=[WAITING], summary="Excerpts.", summary_prompt="Sum up.")
    assert (output, calls) == ("The request is withdrawn.", [{"withdraw": "approval", "reason": ""}])
    assert ending["summary"] == "Summed up."
    assert sum(vendor.model_calls.values()) == 3


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_private_run_takes_no_turn(framework, requests):
    async def handle(task):
        with task.private():
            return await desk(framework).run(script("Harmless."))

    _, ending = turn(handle, exchanges=[{"question": {"prompt": "Secret."}, "answer": "Noted."}])
    assert "Secret." not in json.dumps(requests) and "messages" not in ending


def test_pydantic_ai_streams_in_a_turn_if_its_model_can():
    def plain(*_):
        return pydantic_ai.ModelResponse([pydantic_ai.TextPart("plain")])

    async def streamed(*_):
        yield "streamed"

    def way(model, conversation, **options):
        agent = pydantic_ai.Agent(model, name="desk", capabilities=[OrchestraDurability(**options)])

        async def handle(_):
            return (await agent.run("Hi.")).output

        return run_handler(handle, conversation=conversation).output

    both = FunctionModel(plain, stream_function=streamed)
    assert [way(both, Chat()), way(both, None, stream=True)] == ["streamed"] * 2
    assert [way(both, None), way(both, Chat(), stream=False)] == ["plain"] * 2
    assert [way(FunctionModel(plain), Chat()), way(FallbackModel(both, both), Chat())] == ["plain"] * 2


@dataclass
class Seat:
    customer: str
    client: object
    seat: str | None = None


@agents.function_tool
def choose(context: agents.RunContextWrapper[Seat], seat: str) -> str:
    context.context.seat = seat
    current_task().state.setdefault("chosen", []).append(seat)
    return "chosen"


def test_the_context_and_what_tools_store_are_kept(vendor):
    def booking(customer, prompt):
        async def handle(_):
            context, agent = Seat(customer, object()), agents.Agent(name="desk", model=MODEL, tools=[choose])
            await OrchestraRunner(save_context=True).run(agent, prompt, context=context)
            return [context.customer, context.seat]

        return handle

    _, ending = turn(booking("ann", script([["choose", {"seat": "4A"}]])))
    assert ending["set"] == {"chosen": ["4A"], "context": {"seat": "4A"}}
    output, ending = turn(booking("Ann", script("Hello.")), state=ending["set"])
    assert (output, ending["set"]) == (["Ann", "4A"], {})


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_later_message_withdraws_a_refund(framework, node, client, vendor, requests):
    queue, worker = new_name(), Worker(node.url)

    @worker.task(queue)
    async def handle(task):
        return await desk(framework).run(task.input)

    def say(prompt):
        return client.submit(queue=queue, input=prompt, conversation=f"ann+{queue}@example.com")

    with node.serve(worker):
        first = say(script([refund("7")]))
        questions(client, first, 1)
        second = say(script([["withdraw_approval", {"number": 1}]]))
        assert second.result(timeout=LIMIT) == "The request is withdrawn."
        assert [item.result for item in second.stream() if item.type == "tool_result"] == ["The request is withdrawn."]
        assert "has withdrawn this request" in first.result(timeout=LIMIT)
        say(script("Bye.")).result(timeout=LIMIT)
    assert not vendor.tool_calls
    assert all(text in json.dumps(requests[-1]) for text in ("The request is withdrawn.", "has withdrawn this request"))
