"""Turns in conversations."""

import asyncio
import json
import uuid
from pathlib import Path

import pytest

from orchestra import Part, TaskFailed, Worker, wire
from orchestra.offline import Run
from orchestra.testing import Node, run_handler

TURN = json.loads((Path(__file__).resolve().parents[2] / "conformance.json").read_text())["turn"]
LIMIT = 60


def result(name, value):
    return wire.SavedResult(name=name, output_json=json.dumps(value))


def play(handler, saved, state=""):
    """Runs a handler once, and adds to `saved`. `state` is what the conversation has by now."""

    async def link(*_):
        return state

    async def once():
        run = await Run.of(handler, wire.Task(id="t", input_json='"Thanks."', saved=saved))
        vars(run.task)["_call_conversation"] = link
        outcome = await run.go()
        await run.close()
        saved[:] = run.saved
        assert not outcome.HasField("failure"), outcome
        return outcome

    return asyncio.run(once())


def test_a_turn_has_the_history_and_ends_with_its_changes():
    async def handler(task):
        assert task.history == TURN["history"]
        with pytest.raises(TaskFailed, match="a part cannot change"):
            await task.run("change", lambda: task.state["cart"]["items"].append("x"))
        assert await task.run("read", lambda: task.state) == task.state
        del task.state["gone"]
        task.state.update(TURN["state"])

    play(handler, saved := [result("conversation:begin", TURN["opening"])])
    assert (saved[-1].part.kind, json.loads(saved[-1].output_json)) == ("turn", TURN["ending"])


def test_a_question_saves_the_state_and_takes_what_other_turns_have_changed():
    async def handler(task):
        cart = task.state["cart"]
        task.state["count"] += 1
        await task.ask("May I?")
        task.state["count"] += 1
        cart.append("mine")

    saved = [result("conversation:begin", {"name": "c", "state": {"count": 0, "cart": []}})]
    outcome = play(handler, saved, '{"count": 0, "cart": []}')
    assert (saved[-1].part.kind, json.loads(saved[-1].output_json)) == ("state", {"count": 1, "cart": []})
    saved.append(result(outcome.waits.waits[0].name, {"decision": "approve", "value": None}))
    play(handler, saved, '{"count": 5, "cart": ["theirs"], "other": 1}')
    assert json.loads(saved[-1].output_json)["set"] == {"count": 6, "cart": ["theirs", "mine"]}


def test_a_state_needs_a_conversation():
    with pytest.raises(TaskFailed, match="conversation=NAME"):
        run_handler(lambda task: task.state)


def test_turns_overlap_only_at_a_question():
    async def handler(task):
        task.state["count"] = task.state.get("count", 0) + 1
        if task.input == "refund":
            decision = await task.ask("Refund?", 20)
            task.state["count"] += 10
            return decision.reason
        if task.input == "cancel":
            [approval] = task.conversation.waiting
            return [approval.input, approval.value, await task.conversation.withdraw(approval, "never mind")]
        if task.input == "fail":
            raise TaskFailed("broken", permanent=True)
        await task.run(Part("find", kind="tool", input=[7]), lambda: "T-7")
        return [message["content"] for message in task.history]

    name = f"o'neil+{uuid.uuid4().hex}@example.com"
    with Node() as node, node.client(skips_time=False) as client:
        worker = Worker(node.url)
        worker.task("desk")(handler)
        with node.serve(worker):
            texts = ("look", "fail", "refund", "cancel", "look")
            _, _, refund, cancel, last = [client.submit(queue="desk", input=text, conversation=name) for text in texts]
            assert cancel.result(timeout=LIMIT) == ["refund", 20, True]
            assert refund.result(timeout=LIMIT) == "never mind"
            said = last.result(timeout=LIMIT)
        assert said[:5] == ["look", None, "T-7", "[]", "cancel"]
        assert "was sent before" in said[6] and said[7:] == ["refund", "never mind"]
        assert client.request("GET", f"/v1/conversations/{name}")["state"] == {"count": 14}
