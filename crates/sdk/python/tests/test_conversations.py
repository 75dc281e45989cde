"""Turns in conversations."""

import asyncio
import contextlib
import json
import uuid
from pathlib import Path

import pytest

from orchestra import Part, SessionFailed, TaskFailed, Worker, wire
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


async def through_a_child(task):
    with contextlib.suppress(TaskFailed):
        await task.call("refund")
    task.state["count"] += 1


async def through_a_race(task):
    await task.wait_any(task.signal("stop"), task.ask("May I?"))
    task.state["count"] += 1


async def through_an_update(task):
    task.on_update("more", lambda _: task.state.update(count=task.state["count"] + 1))
    await task.ask("May I?")


@pytest.mark.parametrize(
    ("rest", "name"), [(through_a_child, "refund"), (through_a_race, "stop"), (through_an_update, "update:more")]
)
def test_whatever_wakes_a_turn_that_others_could_pass_brings_their_changes(rest, name):
    async def handler(task):
        task.state["count"] += 1
        await rest(task)

    saved = [result("conversation:begin", {"name": "c", "state": {"count": 0}})]
    outcome = play(handler, saved, '{"count": 0}')
    assert [json.loads(one.output_json) for one in saved if one.part.kind == "state"] == [{"count": 1}]
    [stored] = [wait.name for wait in outcome.waits.waits if wait.name.startswith(name)]
    saved.append(result(stored, {"id": "7", "payload": None}))
    play(handler, saved, '{"count": 5}')
    last = json.loads(saved[-1].output_json)
    assert last.get("set", last) == {"count": 6}


def test_many_children_cost_one_copy_of_the_state():
    async def handler(task):
        task.state["text"] = "marker"
        await asyncio.gather(*(task.call("child", number) for number in range(3)))

    outcome = play(handler, saved := [result("conversation:begin", {"name": "c"})], "{}")
    saved += [result(wait.name, 1) for wait in outcome.waits.waits]
    assert play(handler, saved, '{"text": "marker"}').output_json
    assert sum("marker" in one.output_json for one in saved) == 1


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


def test_a_later_message_withdraws_the_question_of_a_child():
    async def handler(task):
        if task.input == "refund":
            return await task.call(queue="desk", input="ask")
        if task.input == "ask":
            return (await task.ask("Refund?", 20)).reason
        [approval] = task.conversation.waiting
        return [approval.input, approval.value, await task.conversation.withdraw(approval, "never mind")]

    with Node() as node, node.client(skips_time=False) as client:
        worker = Worker(node.url)
        worker.task("desk")(handler)
        with node.serve(worker):
            refund, cancel = [client.submit(queue="desk", input=text, conversation="c") for text in ("refund", "no")]
            assert cancel.result(timeout=LIMIT) == ["refund", 20, True]
            assert refund.result(timeout=LIMIT) == "never mind"


def test_a_turn_fails_behind_a_router_that_drops_its_questions_to_the_conversation(monkeypatch):
    inquire = Worker._inquire
    monkeypatch.setattr(Worker, "_inquire", lambda worker, task, _: inquire(worker, task, {}))

    async def handler(task):
        task.state["count"] = 1
        await task.ask("May I?")

    with Node() as node, node.client(skips_time=False) as client:
        worker = Worker(node.url)
        worker.task("desk")(handler)
        with node.serve(worker), pytest.raises(SessionFailed, match="through a router"):
            client.run(queue="desk", conversation="c", timeout=LIMIT)


@pytest.mark.parametrize("is_permanent", [False, True])
def test_a_history_that_the_model_refuses_fails_no_later_turn(is_permanent):
    charged = []

    def model(said):
        if "poison" in said:
            refusal = "BadRequestError: Error code: 400 - {'error': {'code': 'content_filter'}}"
            raise TaskFailed(refusal, permanent=is_permanent or said[-1] == "poison")
        return "poison" if said[-1] == "b" else "/".join(said[::2])

    async def handler(task):
        await task.run("charge", charged.append, task.input)
        return await task.run("answer", model, [*(message["content"] for message in task.history), task.input])

    with Node() as node, node.client(skips_time=False) as client:
        worker = Worker(node.url)
        worker.task("desk")(handler)
        with node.serve(worker):

            def say(text):
                return client.run(queue="desk", input=text, conversation="c", timeout=LIMIT)

            assert say("a") == "a"
            with pytest.raises(SessionFailed, match="content_filter"):
                say("poison")
            assert [say(text) for text in "bcde"] == ["poison", "a/c", "a/c/d", "a/c/d/e"]
        assert charged == ["a", "poison", *"bcde"]
        assert client.request("GET", "/v1/conversations/c")["exchanges"] == 5
