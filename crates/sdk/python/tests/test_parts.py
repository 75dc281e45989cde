"""Tests of saved parts against a journal in memory. They need no node."""

import asyncio
import contextvars
import functools
import json
import logging
import os
import random
import selectors
import threading
import unittest
from collections import Counter
from unittest import mock

from orchestra import Task, TaskFailed
from orchestra.connection import message
from orchestra.handlers import call_handler
from orchestra.journal import Journal
from orchestra.parts import Parts

logging.getLogger("orchestra").addHandler(logging.NullHandler())


class InstantLoop(asyncio.SelectorEventLoop):
    """Skips the time for which it would sleep."""

    def __init__(self):
        self.now = 0.0
        loop = self

        class Selector(selectors.SelectSelector):
            def select(self, timeout=None):
                assert timeout is not None, "the handler hangs"
                loop.now += timeout
                return []

        super().__init__(Selector())

    def time(self):
        return self.now


class Store:
    """What a node does for one task."""

    def __init__(self, *saved, latency=lambda: 0.001):
        self.saved = [message("SavedResult")(name=name, output_json=json.dumps(value)) for name, value in saved]
        self.latency = latency
        self.refusal = self.timeout = self.saving = None
        self.runs = 0

    @property
    def names(self):
        return [result.name for result in self.saved]

    def append(self, result):
        assert result.name not in self.names and len(result.name.encode()) <= 128, result.name
        self.saved.append(result)

    def send(self, save, on_saved):
        # In a context of its own, so that it is no branch of the handler.
        self.saving = contextvars.Context().run(asyncio.create_task, self.save(save, on_saved))

    async def save(self, save, on_saved):
        assert save.after == len(self.saved)
        await asyncio.sleep(self.latency())
        for result in () if self.refusal else save.results:
            self.append(result)
        await asyncio.sleep(self.latency())
        on_saved(message("Saved")(refused=self.refusal))

    async def once(self, handler):
        self.runs += 1
        parts = Parts("t", Journal(self.saved), self.send, "the task", self.timeout)
        task = Task(f"t{self.runs}", "s", "step", "q", self.runs, None, "key", "", None, print, parts)
        outcome = await parts.handle(lambda: call_handler(handler, task))
        for wait in outcome.get("waits", {"waits": []})["waits"]:
            end = {"output_json": json.dumps(wait["signal"])} if "signal" in wait else {"elapsed": True}
            self.append(message("SavedResult")(name=wait["name"], **end))
        return outcome

    async def finish(self, handler):
        while "waits" in (outcome := await self.once(handler)):
            assert self.runs < 100
        return outcome["failure"] if "failure" in outcome else json.loads(outcome["output_json"])


def run_at_once(job):
    """The loop would take the time of a thread for a pause, and skip it."""
    thread = threading.Thread(target=job.run)
    thread.start()
    thread.join()
    job.inbox.put(job.ended)


@mock.patch("orchestra.threads._pool.submit", run_at_once)
def simulate(coroutine):
    """Returns the result of a coroutine, and how long it would have taken."""
    loop = InstantLoop()
    try:
        return loop.run_until_complete(coroutine), loop.now
    finally:
        while left := asyncio.all_tasks(loop):
            for task in left:
                task.cancel()
            loop.run_until_complete(asyncio.wait(left))
        loop.close()


def finish(handler, store=None):
    return simulate((store or Store()).finish(handler))[0]


async def value(result, seconds=0):
    await asyncio.sleep(seconds)
    return result


async def throw(error, seconds=0):
    await asyncio.sleep(seconds)
    raise error


async def never():
    raise AssertionError("a saved part ran again")


class Replay(unittest.TestCase):
    def test_plain_handlers_store_the_names_of_release_0_3(self):
        async def handler(task):
            looped = [await task.run("a", value, number) for number in range(2)]
            together = await asyncio.gather(*(task.run("a", value, number, 9 - number) for number in (2, 3)))
            await task.sleep(0)
            await task.sleep(-2)
            await task.sleep(1)
            return looped + together

        store = Store()
        self.assertEqual(finish(handler, store), [0, 1, 2, 3])
        self.assertEqual(store.names, ["a", "a#2", "a#4", "a#3", "sleep#3"])

    def test_no_name_can_pass_for_another(self):
        names = ["a", "a", "a#2", "#format", "g#/a", "a#canceled", "€" * 42, "€" * 42, "x" * 300, "x" * 301]

        async def handler(task):
            async def group(depth):
                inner = [await task.run(name, value, [depth, index]) for index, name in enumerate(names)]
                return [inner, await task.run("g", group, depth + 1) if depth < 3 else None]

            before = await group(0)
            await task.sleep(1)
            return before[0]

        self.assertEqual(finish(handler), [[0, index] for index in range(len(names))])

    def test_branches_keep_their_results_whatever_delays_them(self):
        for delay in (1, 60):

            async def handler(task, delay=delay):
                async def customer(name, seconds):
                    await asyncio.sleep(seconds)
                    return await task.run("invoice", value, name)

                delays = (delay, 0) if task.attempt == 1 else (0, delay)
                both = await asyncio.gather(*map(customer, "ab", delays))
                await task.sleep(1)
                return both

            self.assertEqual(finish(handler), ["a", "b"])

    def test_a_race_keeps_a_winner_that_is_slow_outside_of_parts(self):
        async def handler(task):
            async def offer(name, before, within):
                await asyncio.sleep(before)
                return await task.run("ask", value, name, within)

            order = [await one for one in asyncio.as_completed([offer("a", 0, 40), offer("b", 30, 0)])]
            await task.sleep(1)
            return order

        self.assertEqual(finish(handler), ["b", "a"])

    def test_branches_are_told_apart_by_their_data_if_they_trade_places(self):
        async def handler(task):
            items, done = list("abcd"), {}

            async def pool(pause):
                while items:
                    item = items.pop(0)
                    await asyncio.sleep(pause)
                    done[item] = await task.run("item", process, item)

            await asyncio.gather(*map(pool, (0.1, 0.25) if task.attempt == 1 else (0.25, 0.1)))
            await task.sleep(1)
            return done

        calls = []

        async def process(item):
            calls.append(item)
            return item

        self.assertEqual((finish(handler), sorted(calls)), (dict(zip("abcd", "abcd", strict=True)), list("abcd")))

    def test_as_completed_may_start_its_coroutines_in_any_order(self):
        async def handler(task):
            async def customer(number):
                return [number, await task.run("invoice", value, number, number)]

            pairs = [await one for one in asyncio.as_completed([customer(number) for number in range(20)])]
            direct = [task.run("direct", value, number, 20 - number) for number in range(20)]
            order = [await one for one in asyncio.as_completed(direct)]
            await task.sleep(1)
            return [pairs, order]

        self.assertEqual(finish(handler), [[[number] * 2 for number in range(20)], list(range(19, -1, -1))])

    def test_a_new_release_may_move_parts_and_change_their_arguments(self):
        async def handler(task):
            async def branch(name):
                return await task.run(name, value, task.attempt)

            async def renamed(name):
                return await task.run(name, never)

            if task.attempt == 1:
                await task.run("dropped", value, 0)
            results = await asyncio.gather(*map(branch if task.attempt < 3 else renamed, "ab"))
            await task.sleep(1)
            await task.sleep(1)
            return results

        result, seconds = simulate(Store().finish(handler))
        self.assertEqual(result, [1, 1])
        self.assertLess(seconds, 1)

    def test_calls_with_other_arguments_keep_their_results_unless_their_branches_change_too(self):
        async def handler(task, is_renamed):
            async def branch(name):
                calls = (task.run("x", value, [name, number, task.attempt], 9 - number) for number in range(2))
                return await asyncio.gather(*calls)

            async def renamed(name):
                return await branch(name)

            results = await asyncio.gather(*map(renamed if is_renamed and task.attempt > 1 else branch, "ab"))
            await task.sleep(1)
            return results

        expected = [[[name, number, 1] for number in range(2)] for name in "ab"]
        self.assertEqual(finish(functools.partial(handler, is_renamed=False)), expected)
        self.assertEqual(finish(functools.partial(handler, is_renamed=True))["code"], "ambiguous_part")

    def test_a_dropped_part_holds_up_a_busy_handler_only_once(self):
        async def handler(task):
            heartbeat = asyncio.create_task(asyncio.sleep(3600))
            results = [await task.run(f"kept {number}", never) for number in range(9)]
            heartbeat.cancel()
            return results

        saved = [(f"{kind} {number}", number) for number in range(9) for kind in ("dropped", "kept")]
        result, seconds = simulate(Store(*saved).finish(handler))
        self.assertEqual(result, list(range(9)))
        self.assertLess(seconds, 6)
        hurried = Store(*saved)
        hurried.timeout = 2
        self.assertLess(simulate(hurried.finish(handler))[1], 2)

    def test_a_part_that_timed_out_does_so_again_without_running(self):
        calls = []

        async def slow():
            calls.append("slow")
            return await value("too late", 99 if len(calls) == 1 else 0)

        async def handler(task):
            try:
                result = await asyncio.wait_for(task.run("slow", slow), 30)
            except asyncio.TimeoutError:
                result = await task.run("fallback", value, "fallback")
            await task.sleep(1)
            return result

        self.assertEqual((finish(handler), calls), ("fallback", ["slow"]))

    def test_tasks_of_release_0_3_find_their_results(self):
        async def branches(task):
            async def customer(name):
                await task.run(f"load {name}", never)
                return await task.run("invoice", never)

            both = await asyncio.gather(customer("a"), customer("b"))
            both.append(await task.run("invoice", value, "c"))
            await task.sleep(1)
            return both

        store = Store(("load b", 0), ("invoice", "b"), ("load a", 0), ("invoice#2", "a"))
        self.assertEqual(finish(branches, store), ["a", "b", "c"])

        async def nested(task):
            async def group():
                return [await task.run("order #7", never), await task.run("x", value, "inner")]

            results = [await task.run("group", group), await task.run("x", value, "outer")]
            await task.sleep(1)
            return results

        self.assertEqual(finish(nested, Store(("order #7", 7))), [[7, "inner"], "outer"])
        store = Store(("order #7", 7), ("x", "inner"), ("group", 0), ("x#2", "outer"))
        self.assertEqual(finish(nested, store)["code"], "ambiguous_part")

        async def pages(task):
            return [await task.run("page", task.run, "fetch", value, f"new {number}") for number in range(3)]

        self.assertEqual(finish(pages, Store(("fetch", 0), ("page", 0))), [0, "new 1", "new 2"])
        self.assertEqual(finish(pages, Store(("fetch", 0), ("page", 0), ("fetch#2", 1))), [0, 1, "new 2"])

    def test_a_failure_has_the_same_class_and_text_in_every_run(self):
        class Declined(TaskFailed):
            pass

        async def handler(task):
            seen = []
            for error in (Declined("no", code="declined"), ValueError("odd")):
                try:
                    await task.run("fail", throw, error)
                except TaskFailed as failed:
                    seen.append([type(failed).__name__, failed.code, str(failed)])
            first = await task.run("first", value, seen)
            await task.sleep(1)
            return [first, seen]

        self.assertEqual(
            finish(handler), [[["Declined", "declined", "no"], ["TaskFailed", "failed", "ValueError: odd"]]] * 2
        )


class Endings(unittest.TestCase):
    def test_every_exception_ends_the_attempt(self):
        class Panic(BaseException):
            def __str__(self):
                raise TypeError

        for error in (Panic(), SystemExit(3), GeneratorExit(), asyncio.CancelledError()):

            async def in_handler(task, error=error):
                raise error

            async def in_part(task, error=error):
                await asyncio.gather(task.run("a", throw, error))

            for handler in (in_handler, in_part):
                self.assertFalse(finish(handler)["permanent"], repr(error))

    def test_a_part_that_never_ends_does_not_keep_a_failed_task(self):
        async def handler(task):
            await asyncio.gather(task.run("stuck", asyncio.Event().wait), task.run("b", throw, TaskFailed("no")))

        self.assertEqual(finish(handler)["message"], "no")

    def test_a_wait_ends_a_handler_that_does_not_await_it(self):
        async def handler(task):
            got = asyncio.Queue()

            async def listen():
                got.put_nowait(await task.signal("go"))

            listening = asyncio.create_task(listen())
            listening.add_done_callback(lambda done: done.cancelled() or done.exception())
            return await got.get()

        self.assertEqual(finish(handler), "go")

    def test_a_wait_inside_a_part_fails_at_once(self):
        waits = (lambda task: task.sleep(1), lambda task: task.signal("go"), lambda task: task.renew(1))
        for wait in waits:

            async def handler(task, wait=wait):
                async def poll():
                    await asyncio.gather(wait(task))

                await task.run("poll", poll)

            failure = finish(handler)
            self.assertEqual((failure["code"], failure["permanent"]), ("wait_in_part", True))
            self.assertIn("'poll'", failure["message"])

    def test_a_refused_save_ends_the_task_whatever_the_handler_does(self):
        refusal = {"code": "result_too_large", "message": "too much", "permanent": True}
        for result, code in ((1, "result_too_large"), ({1}, "malformed_output")):
            for tries in (1, 1 << 60):
                calls = []

                async def part(result=result, calls=calls):
                    calls.append(1)
                    return result

                async def handler(task, tries=tries):
                    for _ in range(tries):
                        try:
                            await task.run("a", part)
                        except asyncio.CancelledError:
                            raise
                        except BaseException:
                            await asyncio.sleep(0.1)
                    return "fine"

                store = Store()
                store.refusal = refusal
                self.assertEqual((finish(handler, store)["code"], calls), (code, [1]))

    def test_permanent_failures_stay_permanent_inside_groups_and_wrappers(self):
        async def charge(task):
            await task.run("charge", throw, TaskFailed("the card was declined", code="declined", permanent=True))

        async def wrapped(task):
            try:
                await charge(task)
            except TaskFailed as failed:
                raise RuntimeError("the tool failed") from failed

        async def replaced(task):
            try:
                await wrapped(task)
            except RuntimeError:
                raise LookupError("no receipt")  # noqa: B904

        async def grouped(task):
            async with asyncio.TaskGroup() as group:
                group.create_task(wrapped(task))
                group.create_task(task.run("reserve", value, 1, 5))

        async def nested(task):
            await task.run("outer", wrapped, task)

        for handler in (wrapped, replaced, nested, *([grouped] if hasattr(asyncio, "TaskGroup") else [])):
            failure = finish(handler)
            self.assertEqual((failure["code"], failure["permanent"]), ("declined", True), handler)
            self.assertIn("the card was declined", failure["message"])

        async def compensating(task):
            try:
                await charge(task)
            except TaskFailed:
                await task.run("refund", throw, ConnectionError())

        self.assertFalse(finish(compensating)["permanent"])

    def test_cause_and_traceback_survive_a_long_message_and_a_wait(self):
        async def download():
            try:
                await throw(ConnectionRefusedError("port 9"))
            except OSError as error:
                raise RuntimeError("€" * 9000) from error

        async def handler(task):
            try:
                await task.run("download", download)
            finally:
                await task.sleep(1)

        text = finish(handler)["message"]
        self.assertLessEqual(len(text.encode()), 4096)
        for expected in ("RuntimeError: €", "ConnectionRefusedError: port 9", "in download", "in throw"):
            self.assertIn(expected, text)

    def test_values_that_would_change_are_refused_with_their_path(self):
        cycle, deep = [], 1
        cycle.append(cycle)
        for _ in range(5000):
            deep = [deep]
        refused = [1 << 64, -(1 << 63) - 1, float("nan"), float("inf"), {1: 2}, {None: 2}, {1}, "\ud800", cycle, deep]
        for bad in refused:
            output = {"orders": [0, {"the id": bad}]}
            for handler in (lambda _, output=output: value(output), lambda task, o=output: task.run("a", value, o)):

                async def call(task, handler=handler):
                    return await handler(task)

                failure = finish(call)
                self.assertEqual((failure["code"], failure["permanent"]), ("malformed_output", True))
                self.assertIn("$.orders[1]['the id']", failure["message"])

        kept = [(1 << 64) - 1, -(1 << 63), 1e300, 0.1, "€\0", {"": None}]

        async def handler(task):
            return await task.run("a", value, kept)

        self.assertEqual(finish(handler), kept)


class Threads(unittest.IsolatedAsyncioTestCase):
    async def test_threads_see_context_variables_and_can_run_parts(self):
        user = contextvars.ContextVar("user")
        user.set("ann")

        def handler(task):
            def outer():
                return [user.get(), asyncio.run(task.run("a", value, "inner"))]

            results = [user.get(), asyncio.run(task.run("outer", outer)), asyncio.run(task.run("a", value, "outer"))]
            asyncio.run(task.sleep(1))
            return results

        self.assertEqual(await asyncio.wait_for(Store().finish(handler), 60), ["ann", ["ann", "inner"], "outer"])


def generate(rng, depth, may_wait, path="0"):
    """A program: its kind, its place in the whole, a name that many share, and the programs inside it."""
    kinds = ["part", "part", "fail", "pause"] + ["sleep", "signal"] * may_wait
    if depth:
        kinds = ["part", "steps", "steps", "branches", "branches", "race", "nested"] + ["sleep"] * may_wait
    kind = rng.choice(kinds)
    count = {"steps": rng.randint(2, 4), "branches": rng.randint(2, 3), "race": 2, "nested": 1}.get(kind, 0)
    # One thing at a time can be waited for, and nothing inside a part.
    waiting = range(count) if kind == "steps" else [rng.randrange(3)] if kind == "branches" else []
    inner = [generate(rng, depth - 1, may_wait and index in waiting, f"{path}.{index}") for index in range(count)]
    return kind, path, rng.choice(["a", "a", "b", "a#2", "sleep"]), inner


class Opaque:
    """Hides from the SDK which call is which. Its visible data may differ in each run."""

    def __init__(self, work, noise):
        self.noise = noise
        self._work = work

    async def call(self):
        return await self._work()


class Interpreter:
    """Runs a program with other delays each time."""

    def __init__(self, program, rng):
        self.program, self.rng = program, rng
        self.is_noisy = rng.random() < 0.3
        self.calls = Counter()
        self.faults = []

    async def handle(self, task):
        return await self.run(task, self.program)

    async def part(self, task, name, path, work):
        async def counted():
            self.calls[path] += 1
            await asyncio.sleep(self.rng.choice([0, 0, self.rng.random() / 10]))
            return await work()

        return await task.run(name, Opaque(counted, self.is_noisy and self.rng.random()).call)

    async def run(self, task, program):
        kind, path, name, inner = program
        if kind == "part":
            result = await self.part(task, name, path, lambda: value(path))
            self.faults += [(path, result)] * (result != path)
            return result
        if kind == "fail":
            try:
                return await self.part(task, name, path, lambda: throw(TaskFailed(path)))
            except TaskFailed as failed:
                return f"failed: {failed}"
        if kind == "nested":
            return await self.part(task, name, path, lambda: self.run(task, inner[0]))
        if kind == "steps":
            return [await self.run(task, step) for step in inner]
        if kind == "branches":
            return await asyncio.gather(*(self.run(task, branch) for branch in inner))
        if kind == "race":
            return await self.race(task, path, name, inner)
        if kind == "pause":
            return await asyncio.sleep(self.rng.choice([0, self.rng.random() / 10]))
        return await (task.sleep(1) if kind == "sleep" else task.signal(name))

    async def race(self, task, path, name, inner):
        """Either may win, but the winner must be the one that was saved as such."""

        async def contend(index):
            await self.run(task, inner[index])
            await self.run(task, (("part", "fail")[index], f"{path}.last{index}", name, []))
            return index

        racing = [asyncio.create_task(contend(index)) for index in range(2)]
        try:
            done, _ = await asyncio.wait(racing, return_when=asyncio.FIRST_COMPLETED)
            winner = min(one.result() for one in done)
            saved = await self.part(task, name, f"{path}.winner", lambda: value(winner)) if name == "b" else None
        finally:
            for one in racing:
                one.cancel()
        if saved is None:
            saved = await self.part(task, name, f"{path}.winner", lambda: value(winner))
        return saved == winner


class Properties(unittest.TestCase):
    def test_interrupted_runs_end_like_an_uninterrupted_one(self):
        first = int(os.environ.get("SEED") or random.randrange(1 << 32))
        print(f"SEED={first}")
        for seed in range(first, first + int(os.environ.get("HANDLERS", 150))):
            with self.subTest(seed=seed):
                self.check(random.Random(seed))

    def check(self, rng):
        program = generate(rng, rng.randint(1, 4), may_wait=True)
        whole = Interpreter(program, rng)
        expected, seconds = simulate(Store().finish(whole.handle))
        self.assertNotIsInstance(expected, dict)
        self.assertNotIn("false", json.dumps(expected))
        self.assertEqual(whole.faults, [])

        store, interrupted = Store(latency=lambda: rng.choice([0, rng.random() / 50])), Interpreter(program, rng)

        async def crash():
            running = asyncio.create_task(store.finish(interrupted.handle))
            await asyncio.sleep(rng.random() * seconds)
            for _ in range(rng.randrange(8)):
                await asyncio.sleep(0)
            running.cancel()

        for _ in range(rng.randint(1, 5)):
            simulate(crash())
        self.assertEqual((finish(interrupted.handle, store), interrupted.faults), (expected, []))
        # Everything is saved now, except for failures at the very end and the losers of races.
        interrupted.calls.clear()
        self.assertEqual((finish(interrupted.handle, store), interrupted.faults), (expected, []))
        if not any(kind in repr(program) for kind in ("fail", "race")):
            self.assertEqual(interrupted.calls, {})
