"""Updates, published values and withdrawn questions. Only the last tests need a node."""

import asyncio
import json
import os
import random
from dataclasses import dataclass
from pathlib import Path

import pytest
from test_parking import ROUNDS, Session

from orchestra import Part, TaskFailed, Worker, errors, offline, wire
from orchestra.testing import Decide, Signal, arun_handler, run_handler

VECTOR = json.loads((Path(__file__).parents[2] / "conformance.json").read_text())["updates"]


async def desk(task):
    """The handler that `conformance.json` describes."""
    said = []

    async def say(text):
        said.append(text)
        if text == "cancel that":
            return await task.withdraw(reason="no longer wanted")
        if text == "rude":
            raise TaskFailed("mind your words", permanent=True)
        if text != "refund":
            return text
        task.set("status", "asking")
        decision = await task.ask("Refund?", 20)
        task.set("status", decision.decision)
        return await task.run("pay", lambda: "paid") if decision.approved else decision.reason

    task.on_update("say", say)
    await task.wait_until(lambda: "bye" in said)
    return said


def shown(replies):
    return [{"refused": str(reply)} if isinstance(reply, TaskFailed) else reply for reply in replies]


def test_a_later_update_withdraws_the_question_of_an_earlier_one():
    run = run_handler(desk, updates=[("say", text) for text in VECTOR["said"]])
    assert (run.output, shown(run.replies), run.published) == (VECTOR["said"], VECTOR["replies"], VECTOR["published"])
    assert [part.kind for part in run.parts] == VECTOR["kinds"]


def test_a_question_stays_open_through_updates():
    async def handler(task):
        task.on_update("status", lambda _: [question.value for question in task.waiting])
        task.on_update("drop", lambda index: task.withdraw(task.waiting[index]))
        decisions = await asyncio.gather(*(task.ask("Refund?", order) for order in "ab"))
        return [decision.approved for decision in decisions]

    run = run_handler(handler, updates=[("status", None), ("drop", 0), ("status", None)], decisions=["approve"])
    assert (run.output, run.replies, len(run.questions)) == ([False, True], [["a", "b"], True, ["b"]], 2)


def test_a_replay_delivers_an_update_only_once_the_handler_is_back_at_its_question():
    async def handler(task):
        task.on_update("cancel", lambda _: slowly(task.withdraw))
        return (await slowly(task.ask, "Refund?")).approved

    async def slowly(call, *arguments):
        await asyncio.sleep(0.03)
        return await call(*arguments)

    run = run_handler(handler, updates=[("cancel", None)])
    assert (run.output, run.replies) == (False, [True])


def test_a_part_that_ends_unsaved_runs_again_before_an_update():
    def interrupt():
        raise KeyError

    async def handler(task):
        task.on_update("cancel", lambda _: task.withdraw())
        with pytest.raises(KeyError):
            await task.run(Part("tool", unsaved=(KeyError,)), interrupt)
        return (await task.ask("Refund?")).approved

    run = run_handler(handler, updates=[("cancel", None)])
    assert (run.output, run.replies) == (False, [True])


def test_no_update_is_left_without_an_answer():
    async def handler(task):
        update = await task.update("say")
        if task.input:
            await task.renew(None)
        await update.reply(update.payload)
        with pytest.raises(RuntimeError, match="answered already"):
            await update.refuse("late")
        index, _ = await task.wait_any(task.sleep(60), task.update("say"))
        with pytest.raises(TimeoutError):
            await task.wait_until(lambda: False, 5)
        return index

    run = run_handler(handler, True, updates=[("say", number) for number in range(3)])
    refusals = [{"refused": f"the handler has {how} without a reply"} for how in ("started over", "ended")]
    assert (run.output, shown(run.replies), run.elapsed) == (1, [refusals[0], 1, refusals[1]], 5)


@dataclass
class Order:
    amount: int


def test_a_wrong_payload_is_refused_and_any_other_error_fails_the_attempt():
    async def handler(task):
        task.on_update("order", lambda order: Order(10 // order.amount), takes=Order)
        await task.signal("close")

    updates = [("order", "text"), ("order", {"amount": 2})]
    refusal, reply = run_handler(handler, updates=updates, signals=[("close", None)]).replies
    assert "has another type" in str(refusal) and reply == {"amount": 5}
    with pytest.raises(TaskFailed, match="ZeroDivisionError"):
        run_handler(handler, updates=[("order", {"amount": 0})])


@pytest.mark.parametrize(
    ("misuse", "text"),
    [
        (lambda task: task.set("a b", 1), "letters, digits"),
        (lambda task: task.set("a", "x" * 70_000), "at most 65536 bytes"),
        (lambda task: task.on_update("", str), "1 to 64 bytes"),
        (lambda task: task.ask("Pay?", by=""), "access role"),
        (lambda task: task.run("part", task.withdraw), "in the handler"),
    ],
)
def test_misuse_is_named(misuse, text):
    async def handler(task):
        await misuse(task)

    with pytest.raises(TaskFailed, match=text):
        run_handler(handler)


def test_a_question_to_a_role_is_never_put_to_everybody():
    async def outcome(level):
        async def handler(task):
            await task.ask("Pay?", by="finance")

        run = await offline.Run.of(handler, wire.Task(feature_level=level))
        try:
            return await run.go()
        finally:
            await run.close()

    assert asyncio.run(outcome(5)).waits.waits[0].question.role == "finance"
    assert asyncio.run(outcome(4)).failure.code == "not_supported"


def test_clients_see_each_value_once_however_often_the_handler_is_replayed():
    seed = int(os.environ.get("SEED", random.randrange(1 << 32)))
    print("SEED", seed)
    chance = random.Random(seed)
    steps = [chance.choice(("sleep", "part", "inside")) for _ in range(ROUNDS)]

    async def handler(task):
        for number, step in enumerate(steps):
            task.set("at", number)
            if step == "sleep":
                await task.sleep(1)
            else:
                await task.run("part", task.set, *(("at", number + 0.5) if step == "inside" else ("other", 0)))

    async def published():
        session = Session(handler, workers=2, choose=lambda _: chance.randrange(2))
        while not (await session.once()).HasField("output_json"):
            pass
        return [json.loads(result.output_json) for result in session.saved if result.name.endswith(":at")]

    values = asyncio.run(published())
    assert values == sorted(set(values)) and {number for number, step in enumerate(steps) if step == "sleep"} < {
        *values
    }


def test_an_update_that_waits_for_a_person_holds_up_the_end():
    updates = [("say", "refund"), ("say", "bye"), Signal("say", "still there?", at=5)]
    run = asyncio.run(arun_handler(desk, updates=updates, decisions=[Decide("approve", at=10)]))
    assert (run.replies, run.elapsed) == (["paid", "bye", "still there?"], 10)


def test_a_key_has_one_reply_through_the_loss_of_its_worker(orchestra_node, orchestra_client):
    node, client = orchestra_node, orchestra_client

    def worker():
        made = Worker(node.url)
        made.task("desk")(desk)
        return made

    session = client.submit(queue="desk")
    with pytest.raises(TimeoutError, match="key='first'"):
        session.update("say", "refund", key="first", timeout=0)
    with node.serve(worker()):
        assert session.update("say", "hello") == "hello" and session.published() == {"status": "asking"}
    with node.serve(worker()):
        assert session.update("say", "cancel that") is True and not list(client.inbox())
        with pytest.raises(errors.UpdateRefused, match="mind your words"):
            session.update("say", "rude")
        session.update("say", "bye")
        assert session.result() == ["refund", "hello", "cancel that", "rude", "bye"]
    assert session.update("say", "refund", key="first") == "no longer wanted"
    with pytest.raises(errors.AlreadyEnded):
        session.update("say", "late")


def test_a_signal_with_a_key_is_sent_once(orchestra_client):
    session = orchestra_client.submit(queue="nobody")
    for _ in range(2):
        session.signal("paid", 1, key="once")
    session.cancel()
    assert [event.type for event in session.events()].count("signal_received") == 1
