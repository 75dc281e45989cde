"""Tests of typed results and of the options of parts, against a journal in memory."""

import asyncio
import enum
import json
import unittest
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Generic, Literal, TypeVar

import pydantic
from test_parts import Store, finish, simulate, throw

from orchestra import File, Part, Retry, TaskFailed, current_task
from orchestra.models import Mismatch, load

T = TypeVar("T")


class Size(enum.Enum):
    SMALL = "s"


class Customer(pydantic.BaseModel, strict=True):
    full_name: str = pydantic.Field(alias="fullName")
    since: datetime


@dataclass
class Box(Generic[T]):
    items: list[T]


@dataclass(frozen=True)
class Order:
    customer: Customer
    size: Size
    price: Decimal
    within: timedelta
    tags: set[str]
    place: tuple[float, float]
    scan: File
    parent: "Order | None" = None
    kind: Literal["order"] = field(default="order", init=False)


CUSTOMER = Customer(fullName="Zoë", since=datetime(2020, 1, 2, tzinfo=timezone.utc))
FIELDS = (CUSTOMER, Size.SMALL, Decimal("0.10"), timedelta(hours=1), {"a", "b"}, (1.5, 2.0), File(b"\0"))
ORDER = Order(*FIELDS, parent=Order(*FIELDS))


class Declined(ValueError):
    def __init__(self, *, status):
        super().__init__(f"declined with {status}")
        self.status, self.connection = status, object()


class Interrupt(Exception):
    pass


class Models(unittest.TestCase):
    def test_models_come_back_in_every_run(self):
        seen = []

        async def orders() -> "dict[str, Box[Order]]":
            return {"open": Box([ORDER])}

        def pair() -> tuple[int, int]:
            return 1, 2

        async def handler(task):
            customer = await task.run(Part("customer", returns=Customer), lambda: CUSTOMER)
            seen.append((await task.run("orders", orders), customer, await task.run("pair", pair)))
            await task.sleep(timedelta(days=1))
            return Box([customer])

        self.assertEqual(finish(handler), {"items": [{"full_name": "Zoë", "since": "2020-01-02T00:00:00Z"}]})
        self.assertEqual(seen, [({"open": Box([ORDER])}, CUSTOMER, [1, 2])] * 2)

    def test_what_would_come_back_as_another_type_ends_the_task(self):
        async def handler(task):
            await task.run(Part("order", returns=Box[int] if task.attempt > 1 else None), lambda: Box(["x"]))

        store = Store()
        self.assertIn("annotate what the function returns", finish(handler, store)["message"])
        self.assertIn("$.items[0]: expected int, got 'x'", finish(handler, store)["message"])

    def test_no_integer_is_rounded(self):
        self.assertEqual((load(float, 1 << 53), load(int, 2.0)), (2.0**53, 2))
        for kind, value in ((float, (1 << 53) + 1), (int, 1e19)):
            with self.assertRaises(Mismatch):
                load(kind, value)

    def test_a_mismatch_says_where_it_is(self):
        for kind, value, text in [
            (Box[bool], {"items": [True, 1]}, r"\$.items\[1\]: expected bool"),
            (Box[int], {}, "Box needs the field 'items'"),
            (tuple[int, int], [1], "expected tuple"),
            (list[Customer], [{"fullName": 1}], r"(?s)\$\[0\]: expected Customer.*fullName"),
            (Size | None, "xl", "expected Size.*; or .*expected NoneType"),
        ]:
            with self.assertRaisesRegex(Mismatch, text):
                load(kind, json.loads(json.dumps(value)))


class Options(unittest.TestCase):
    def test_only_named_exceptions_keep_their_type(self):
        seen = []

        async def handler(task):
            kept, declined = Part("kept", raises=(ValueError,)), Declined(status=402)
            for part, *inner in (("plain",), (kept, task.run, "inner"), (kept,)):
                try:
                    await task.run(part, *inner, throw, declined)
                except (ValueError, TaskFailed) as error:
                    seen.append((type(error), str(error)))
            await task.sleep(1)

        finish(handler)
        failed = (TaskFailed, "Declined: declined with 402")
        self.assertEqual(seen, [failed, failed, (Declined, "declined with 402")] * 2)

    def test_an_unsaved_exception_passes_and_its_part_runs_again(self):
        calls = []

        async def tool(answer):
            calls.append((answer, current_task().in_part))
            if answer is None:
                raise Interrupt
            return answer

        async def handler(task):
            part, answer = Part("tool", unsaved=(Interrupt,), raises=(Exception,), retry=Retry()), None
            self.assertEqual((current_task(), task.in_part), (task, False))
            while True:
                try:
                    return await task.run(part, tool, answer)
                except Interrupt:
                    answer = await task.signal("yes")

        store = Store()
        self.assertEqual((finish(handler, store), store.names), ("yes", ["yes", "#format", "tool#2"]))
        self.assertEqual(calls, [(None, True), (None, True), ("yes", True)])
        self.assertIsNone(current_task())

    def test_an_interrupted_branch_does_not_take_the_result_of_its_repetition(self):
        async def tool(answers):
            if not answers:
                raise Interrupt
            return len(answers)

        async def branch(task, part, answers):
            return await task.run(part, tool, answers)

        for by_name in (False, True):

            async def handler(task, by_name=by_name):
                part, answers = Part("tool", unsaved=(Interrupt,), by_name=by_name), []
                with self.assertRaises(Interrupt):
                    await asyncio.create_task(branch(task, part, answers))
                answers.append(await task.signal("yes"))
                result = await asyncio.create_task(branch(task, part, answers))
                await task.sleep(1)
                return result

            store = Store()
            self.assertEqual((finish(handler, store), "tool#2" in store.names), (1, by_name))

    def test_a_second_signal_beside_the_first_is_refused_by_default(self):
        async def both(task):
            await asyncio.gather(task.signal("x"), task.signal("y"))

        self.assertEqual(finish(both)["code"], "concurrent_waits")

    def test_a_part_has_retries_of_its_own(self):
        def attempts(error, retry):
            times = []

            async def flaky():
                times.append(asyncio.get_running_loop().time())
                raise error

            async def handler(task):
                await task.run(Part("flaky", retry=retry), flaky)

            self.assertIn("no", simulate(Store().finish(handler))[0]["message"])
            return times

        times = attempts(OSError("no"), Retry(4, delay=timedelta(seconds=10), factor=3, max_delay=40))
        for before, after, pause in zip(times[:-1], times[1:], (10, 30, 40), strict=True):
            self.assertTrue(0.75 * pause <= after - before <= pause, times)
        self.assertEqual(len(attempts(OSError("no"), Retry(on=(KeyError,)))), 1)
        self.assertEqual(len(attempts(TaskFailed("no", permanent=True), Retry())), 1)
        self.assertRaisesRegex(TypeError, "tuple of exception classes", Part, "p", raises=ValueError)


class Questions(unittest.TestCase):
    @staticmethod
    def decided(decision, value, prompt="Pay?", **shown):
        return {"value": value, **shown, "decision": decision, "reason": "", "by": "ann", "prompt": prompt}

    def test_a_decision_holds_only_for_the_prompt_and_the_value_that_were_shown(self):
        async def handler(task):
            return (await task.ask("Pay?", 900)).value

        for other in (
            self.decided("approve", 20),
            self.decided("approve", 900, "Refund?"),
            self.decided("edit", 10, shown=20),
            self.decided("edit", 10, shown=None),
        ):
            store = Store(("ask", other), ("ask#2", self.decided("edit", 5, shown=900)))
            self.assertEqual(finish(handler, store), 5, other)

    def test_no_part_begins_in_place_of_a_question_that_was_rejected(self):
        async def handler(task):
            return await task.run("pay", asyncio.sleep, 0, 900)

        self.assertEqual(finish(handler, Store(("ask", self.decided("approve", 900)))), 900)
        store = Store(("ask", self.decided("reject", None, shown=900)))
        self.assertEqual((finish(handler, store)["code"], store.names), ("decision_ignored", ["ask"]))
