"""`run_handler`, which needs no node."""

import asyncio
import itertools
import os
import random
from dataclasses import dataclass
from datetime import timedelta

import pytest

from orchestra import Part, Retry, TaskFailed, current_task, handler_runs, rehearsal, script
from orchestra.testing import Chat, Child, Decide, Question, ReplayDiffers, Signal, arun_handler, run_handler

DAY = 86400


def test_a_part_takes_an_object_whose_class_has_no_module():
    made = type("Made", (), {"__module__": None})()

    async def handler(task):
        return await asyncio.create_task(branch(task))

    async def branch(task):
        return await task.run("part", bool, made)

    assert run_handler(handler).output is True


def test_each_part_is_made_once_by_a_run_that_has_replayed_all_before():
    made, runs = [], []

    def work(log, name):
        log.append((name, len(runs)))
        current_task().output(name)
        return name

    async def handler(task):
        runs.append(task.id)
        task.output("<")
        names = [await task.run(name, work, made, name) for name in task.input]
        task.output(">")
        return names

    run = run_handler(handler, ["a", "b", "c"])
    assert (run.output, run.text, [part.name for part in run.parts]) == (["a", "b", "c"], "<abc>", ["a", "b", "c"])
    assert made == [("a", 1), ("b", 2), ("c", 3)]


def test_the_script_answers_signals_questions_and_children():
    async def handler(task):
        said = [await task.signal("say"), await task.signal("say")]
        asked = await asyncio.gather(*(task.ask(f"Refund {order}?", {"order": order}) for order in "abc"))
        try:
            await task.call(queue="stock")
        except TaskFailed as failed:
            said += [failed.code, failed.data["code"]]
        return [said, [(one.decision, one.value, one.reason) for one in asked], await task.call("double", 4)]

    run = run_handler(
        handler,
        signals=[("say", "hi"), Signal("say", "bye")],
        decisions=[Decide("reject", reason="no", about="Refund c"), "approve", Decide("edit", {"order": "x"})],
        children={"double": lambda number: number * 2, "stock": TaskFailed("none left", code="sold_out")},
    )
    decided = [["approve", {"order": "a"}, ""], ["edit", {"order": "x"}, ""], ["reject", None, "no"]]
    assert run.output == [["hi", "bye", "child_failed", "sold_out"], decided, 8]
    assert run.questions[0] == Question("Refund a?", {"order": "a"}) and len(run.questions) == 3
    assert run.children == [Child("stock", None), Child("double", 4)]


def test_time_jumps_to_whatever_is_next():
    attempts = itertools.count()

    async def handler(task):
        await task.run(Part("flaky", retry=Retry(delay=DAY)), lambda: 1 / next(attempts))
        reminders = 0
        while (await task.wait_any(task.signal("paid"), task.sleep(timedelta(days=7))))[0]:
            reminders += 1
        return reminders

    run = run_handler(handler, signals=[Signal("paid", at=timedelta(days=20))])
    assert (run.output, run.elapsed) == (2, 20 * DAY)
    run = run_handler(handler, until=timedelta(days=30))
    assert (run.waiting, run.elapsed) == (["the signal 'paid'", "a sleep"], 28 * DAY)
    with pytest.raises(AssertionError, match="no output: it waits for the signal 'paid'"):
        _ = run.output


def test_a_handler_that_would_never_end_is_stopped(monkeypatch):
    monkeypatch.setattr(script, "_TIMERS_MAX", 10)
    monkeypatch.setattr(handler_runs, "_RENEWALS_MAX", 10)
    monkeypatch.setattr(rehearsal, "_REPLAYS_MAX", 5)

    async def sleeps(task):
        while True:
            await task.sleep(1)

    async def renews(task):
        await task.renew(task.input + 1)

    with pytest.raises(AssertionError, match="pass `until`"):
        run_handler(sleeps)
    with pytest.raises(AssertionError, match="started over"):
        run_handler(renews, 0)


def test_a_renewed_task_keeps_its_signals():
    async def handler(task):
        total = task.input + await task.signal("add")
        return total if total > 2 else await task.renew(total)

    assert run_handler(handler, 0, signals=[("add", 1), ("add", 2)]).output == 3


def test_what_the_handler_leaves_of_the_script_is_an_error():
    with pytest.raises(AssertionError, match=r"returns 1, and has not used .*'approve'.*the child 'typo'"):
        run_handler(lambda _: 1, decisions=["approve"], children={"typo": 1})
    with pytest.raises(TypeError, match="signals: expected"):
        run_handler(lambda _: 1, signals=["hi"])
    with pytest.raises(ValueError, match="decision: expected"):
        run_handler(lambda _: 1, decisions=["yes"])


def test_a_failure_is_raised_and_its_part_is_not_called_again():
    made = []

    def fail():
        made.append(1)
        raise KeyError("gone")

    async def handler(task):
        await task.run("first", lambda: 1)
        try:
            await task.run("fail", fail)
        except TaskFailed:
            if task.input:
                return "caught"
            raise

    assert run_handler(handler, True).output == "caught"
    with pytest.raises(TaskFailed, match="gone"):
        run_handler(handler, False)
    assert made == [1, 1]


@dataclass
class Booking:
    seat: str | None = None


async def loses_its_seat(task):
    booking = Booking()
    await task.run("pick", lambda: setattr(booking, "seat", "12A"))
    await task.run("other", lambda: None)
    await task.sleep(1)
    return booking.seat


async def passes_a_lost_seat_on(task):
    booking = Booking()
    await task.run("pick", lambda: setattr(booking, "seat", "12A"))
    await task.run("confirm", lambda _: pytest.fail("it must not begin"), booking)


async def names_a_part_at_random(task):
    await task.run(f"step {random.random()}", lambda: None)
    await task.run("last", lambda: None)


async def asks_about_a_random_value(task):
    await task.ask("Right?", random.random())


async def needs_what_a_part_has_loaded(task):
    tables = {}
    await task.run("load", lambda: tables.update(sales=3))
    await task.sleep(1)
    return tables["sales"]


@pytest.mark.parametrize(
    ("handler", "message"),
    [
        (loses_its_seat, "made the part 'pick' returns \"12A\", but a replay returns null"),
        (passes_a_lost_seat_on, r"'confirm' differs in a replay: its argument 1\['seat'\] was '12A', and is None"),
        (names_a_part_at_random, "does not come to the part 'step 0.*, but begins the part 'step "),
        (asks_about_a_random_value, "the question 'ask' differs in a replay: its value was"),
        (needs_what_a_part_has_loaded, "made the part 'load' returns 3, but a replay fails with KeyError"),
    ],
)
def test_a_replay_that_differs_is_named(handler, message):
    with pytest.raises(ReplayDiffers, match=message):
        run_handler(handler, decisions=["approve"])


def test_runs_are_the_turns_of_a_chat():
    async def handler(task):
        task.state["turns"] += 1
        if task.input == "refund":
            await task.ask("Refund?", 20)
        if task.input == "never mind":
            return await task.conversation.withdraw(task.conversation.waiting[0])
        await task.run(Part("track", kind="tool"), lambda: "T1")
        return [message["content"] for message in task.history]

    chat = Chat([("hi", "hello")], {"turns": 1})
    assert run_handler(handler, "where?", conversation=chat).output == ["hi", "hello"]
    assert run_handler(handler, "refund", conversation=chat).waiting == ["a decision on 'Refund?'"]
    assert run_handler(handler, "never mind", conversation=chat).output is True
    assert "T1" in run_handler(handler, "again", conversation=chat).output
    assert [prompt for prompt, _ in chat.history] == ["hi", "where?", "never mind", "again"]
    assert (chat.state, chat.waiting, chat.withdrawn[0].value) == ({"turns": 5}, [], 20)

    async def stores_a_lost_seat(task):
        task.state["seat"] = await loses_its_seat(task)

    with pytest.raises(ReplayDiffers, match=r"'pick' leaves the state {'seat': '12A'}, but a replay leaves"):
        run_handler(stores_a_lost_seat, conversation=Chat())


def test_without_replays_the_handler_runs_undisturbed():
    assert run_handler(loses_its_seat, replay_after_each_part=False).output == "12A"


def test_a_lock_of_an_earlier_run_is_released(monkeypatch):
    monkeypatch.setattr(rehearsal, "_STALL_TICKS", 5)
    lock = asyncio.Lock()

    async def handler(task):
        async with lock:
            return [await task.run(name, lambda: 1) for name in "abc"]

    assert run_handler(handler).output == [1, 1, 1]


def test_blocking_handlers_and_async_tests():
    def handler(task):
        return [asyncio.run(task.run("a", lambda: 1)), asyncio.run(task.run("b", lambda: 2))]

    async def test():
        with pytest.raises(RuntimeError, match="await arun_handler"):
            run_handler(handler)
        return await arun_handler(handler)

    assert asyncio.run(test()).output == [1, 2]


def test_no_right_handler_differs_and_none_repeats_a_part():
    seed = int(os.environ.get("SEED", random.randrange(1 << 32)))
    print(f"SEED={seed}")
    chance, numbers = random.Random(seed), itertools.count()

    def program(depth, may_wait):
        kinds = ["part", "part", "fail"] + ["sleep", "child"] * may_wait + ["all", "each", "nest"] * (depth > 0)
        kind = chance.choice(kinds)
        count = chance.randint(1, 3) if kind in ("all", "each", "nest") else 0
        return kind, next(numbers), [program(depth - 1, may_wait and kind != "nest") for _ in range(count)]

    async def work(kind, number, inner):
        made.append(number)
        await asyncio.sleep(chance.random() / 1000)
        if kind == "fail":
            raise ValueError(number)
        return [chance.random(), *[await play([], *one) for one in inner]]

    async def play(order, kind, number, inner):
        task = current_task()
        if kind == "all":
            return await asyncio.gather(*(play(order, *one) for one in inner))
        if kind == "each":
            return [await play(order, *one) for one in inner]
        if kind in ("sleep", "child"):
            return await (task.sleep(number + 1) if kind == "sleep" else task.call("echo", number))
        try:
            return await task.run("part", work, kind, number, inner)
        except TaskFailed as failed:
            return str(failed)
        finally:
            order.append(number)

    async def handler(task):
        order = []
        return [await play(order, *task.input), await task.call("echo", order)]

    for _ in range(int(os.environ.get("ROUNDS", 15))):
        made, steps = [], ("each", -1, [program(2, True) for _ in range(3)])
        run_handler(handler, steps, children={"echo": lambda given: given}, concurrent_waits=True)
        assert len(made) == len(set(made)), steps
