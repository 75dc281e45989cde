"""Tests of handlers that stay in memory while they wait, with workers of a node in memory. They count runs."""

import asyncio
import contextvars
import json
import os
import random
import unittest
from unittest import mock

from test_parts import Interpreter, finish, generate, simulate, value

from orchestra import Part, Worker, wire
from orchestra.parking import RESULTS_MIN

ROUNDS = 60


class Session:
    """What a node does for one task. `choose` picks the worker of each assignment, and one wait ends after each."""

    def __init__(self, handler, workers=1, choose=lambda number: number, key="key"):
        self.runs, self.saved, self.assignments = 0, [], 0
        self.key, self.choose, self.history, self.fields, self.seconds = key, choose, "first", {}, 0.01

        async def counted(task):
            self.runs += 1
            return await handler(task)

        self.workers = [Worker("http://127.0.0.1:1") for _ in range(workers)]
        for worker in self.workers:
            worker.task("q")(counted)

    def journal(self):
        return {"key": self.key, "mark": f"{self.history} {len(self.saved)}"}

    def page(self, earlier):
        return self.saved[earlier:], {**self.journal(), "earlier": earlier, "earlier_mark": f"{self.history} {earlier}"}

    def assign(self):
        self.assignments += 1
        self.id, self.worker = (
            f"{self.key}/{self.assignments}",
            self.workers[self.choose(self.assignments) % len(self.workers)],
        )
        saved, journal = self.page(len(self.saved) - 1) if self.saved else ([], None)
        self.send(task={"id": self.id, "queue": "q", "saved": saved, "journal": journal, **self.fields})

    def send(self, **message):
        self.worker._take(wire.ToWorker(**message), "")

    async def once(self):
        self.assign()
        while True:
            for sent in map(wire.FromWorker.FromString, await self.worker._outbox.take()):
                kind = sent.WhichOneof("message")
                assert kind == "leaving" or getattr(sent, kind).task == self.id, sent
                if kind == "fetch":
                    results, journal = self.page(sent.fetch.known)
                    results = results[: sent.fetch.count - sent.fetch.known]
                    self.send(fetched={"task": self.id, "results": results, "journal": journal})
                elif kind == "save":
                    assert sent.save.after == len(self.saved)
                    self.saved += sent.save.results
                    self.send(saved={"task": self.id, "journal": self.journal()})
                elif kind == "outcome":
                    self.send(recorded=self.id)
                    for wait in sent.outcome.waits.waits[-1:]:
                        end = {"output_json": json.dumps(wait.signal)} if wait.signal else {"elapsed": True}
                        self.saved.append(wire.SavedResult(name=wait.name, **end))
                    return sent.outcome

    async def park(self):
        """Goes on until the handler has stayed in memory once."""
        while self.runs == self.assignments:
            await self.once()

    async def finish(self):
        while (outcome := await self.once()).HasField("waits"):
            await asyncio.sleep(self.seconds)
        assert len({result.name for result in self.saved}) == len(self.saved)
        return json.loads(outcome.output_json) if outcome.output_json else outcome.failure


async def poll(task):
    total = 0
    for number in range(ROUNDS):
        total += await task.run("look", value, number)
        await task.sleep(1)
    return total


TOTAL = sum(range(ROUNDS))


class Costs(unittest.TestCase):
    def test_the_runs_of_a_handler_do_not_grow_with_its_waits(self):
        user = contextvars.ContextVar("user")

        async def chat(task):
            user.set("ann")
            for _ in range(ROUNDS):
                await task.wait_any(task.sleep(9), task.signal("say"))
                task.output("the node checks the ids of these")
                task.progress("50%")
            return user.get()

        async def gathered(task):
            return len(
                await asyncio.gather(*(task.ask("May I?", timeout=9) for _ in range(ROUNDS)), return_exceptions=True)
            )

        for handler, expected in ((poll, TOTAL), (chat, "ann"), (gathered, ROUNDS)):
            for workers in (1, 3):
                session = Session(handler, workers)
                session.seconds = 60
                self.assertEqual(simulate(session.finish())[0], expected)
                self.assertLessEqual(session.runs, RESULTS_MIN + workers, (handler, workers))

    def test_generated_handlers_end_as_they_do_with_replays(self):
        first = int(os.environ.get("SEED") or random.randrange(1 << 32))
        print(f"SEED={first}")
        for seed in range(first, first + int(os.environ.get("HANDLERS", 25))):
            rng = random.Random(seed)
            steps = [step for n in range(6) for step in (generate(rng, 2, True, str(n)), ("sleep", "", "", []))]
            program = ("steps", "", "", steps)
            with self.subTest(seed=seed), mock.patch("orchestra.parking.RESULTS_MIN", 1):
                expected, parked = finish(Interpreter(program, rng).handle), Interpreter(program, rng)
                session = Session(parked.handle, 3, lambda _, rng=rng: rng.choice([0, 0, 1, 2]))
                self.assertEqual((simulate(session.finish())[0], parked.faults), (expected, []))
                self.assertEqual(max(parked.calls.values(), default=1), 1)


class Replays(unittest.TestCase):
    def test_another_attempt_input_or_history_is_replayed(self):
        async def check(change):
            session = Session(poll)
            await session.park()
            runs = session.runs
            vars(session).update(change)
            self.assertEqual((await session.finish(), session.runs), (TOTAL, runs + 1), change)

        for change in ({"fields": {"attempt": 2}}, {"fields": {"input_json": "1"}}, {"history": "restored"}):
            simulate(check(change))

    def test_a_part_that_only_another_worker_has_saved_is_replayed(self):
        async def handler(task):
            async def flaky():
                if session.worker is session.workers[0]:
                    raise KeyError

            await poll(task)
            try:
                await task.run(Part("flaky", unsaved=(KeyError,)), flaky)
            except KeyError:
                await task.signal("failed")
                return "failed"
            await task.signal("saved")
            return "saved"

        session = Session(handler, 2, lambda number: number == ROUNDS + 2)
        self.assertEqual(simulate(session.finish())[0], "saved")

    def test_a_timer_around_waits_starts_anew_in_each_run(self):
        session = Session(lambda task: asyncio.wait_for(poll(task), 5))
        session.seconds = 0.5
        self.assertEqual(simulate(session.finish())[0], TOTAL)

    def test_a_handler_that_moves_without_its_task_begins_no_part(self):
        async def check():
            event, parts = asyncio.Event(), []

            async def beside(task):
                await event.wait()
                await task.run("beside", parts.append, 1)

            session = Session(lambda task: asyncio.gather(poll(task), beside(task)))
            await session.park()
            event.set()
            await asyncio.sleep(0.1)
            self.assertEqual(parts, [])
            event.clear()
            runs = session.runs
            await session.once()
            self.assertEqual(session.runs, runs + 1)

        simulate(check())


class Endings(unittest.TestCase):
    def ending(self, act, locks=False):
        """Returns how many handlers are alive before and after something happens to a parked one."""

        async def check():
            lock, tasks = asyncio.Lock(), []

            async def handler(task):
                tasks.append(asyncio.current_task())
                if not locks:
                    return await poll(task)
                async with lock:
                    return await poll(task)

            session = Session(handler)
            await session.park()
            before = sum(not task.done() for task in tasks)
            await act(session)
            await asyncio.sleep(0.1)
            return before, sum(not task.done() for task in tasks)

        return simulate(check())[0]

    def test_a_handler_stays_for_minutes_unless_it_may_hold_a_lock(self):
        self.assertEqual(self.ending(lambda _: asyncio.sleep(500)), (1, 1))
        self.assertEqual(self.ending(lambda _: asyncio.sleep(601)), (1, 0))
        self.assertEqual(self.ending(lambda _: asyncio.sleep(1.5), locks=True), (1, 0))

    def test_a_stop_or_a_revocation_ends_it(self):
        async def stop(session):
            session.worker.stop()

        async def revoke(session):
            session.assign()
            await session.worker._outbox.take()
            session.send(revoked=session.id)

        self.assertEqual([self.ending(stop), self.ending(revoke)], [(1, 0)] * 2)

    def test_the_oldest_gives_way(self):
        async def park_another(session):
            other = Session(poll, key="other")
            other.workers = session.workers
            for _ in range(RESULTS_MIN):
                await other.once()

        self.assertEqual(self.ending(park_another), (1, 2))
        for limit, room in (("_RUNS_MAX", 1), ("_BYTES_MAX", 18_000)):
            with mock.patch(f"orchestra.parking.{limit}", room):
                self.assertEqual(self.ending(park_another), (1, 1), limit)
