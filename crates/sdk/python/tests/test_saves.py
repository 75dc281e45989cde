"""Tests of outputs that are sent as their parts end, and of their way to the node."""

import asyncio
import contextvars
import enum
import gc
import threading
import unittest
import weakref

from test_parking import Session
from test_parts import Store, finish, simulate, value

from orchestra import wire
from orchestra.outbox import Outbox, batch
from orchestra.requests import Request, Requests


def slow_store():
    return Store(latency=lambda: 5)


async def cancel_its_save(task, name):
    """Cancels a part in the handler's own task, while the node has yet to answer."""
    asyncio.get_running_loop().call_later(1, asyncio.current_task().cancel)
    try:
        await task.run(name, value, name)
    except asyncio.CancelledError:
        return "canceled"


class LoneOutputs(unittest.TestCase):
    def test_they_need_no_further_task_even_after_branches(self):
        async def handler(task):
            async def count():
                await asyncio.sleep(1)
                return len(asyncio.all_tasks())

            before = [await task.run("count", count) for _ in range(2)]
            await asyncio.gather(task.run("a", value, 1), task.run("b", value, 2))
            return before + [await task.run("count", count) for _ in range(2)]

        # The test's own task, and that of the handler.
        self.assertEqual(finish(handler), [2] * 4)

    def test_a_part_returns_only_when_it_is_saved(self):
        async def handler(task):
            await task.run("a", value, 1)
            return store.names

        self.assertEqual(finish(handler, store := slow_store()), ["a"])

    def test_the_save_of_a_canceled_part_precedes_the_next_part_and_the_end(self):
        async def goes_on(task):
            return [await cancel_its_save(task, "a"), await task.run("b", names)]

        async def names():
            return store.names

        async def ends(task):
            return await cancel_its_save(task, "a")

        self.assertEqual(finish(goes_on, store := slow_store()), ["canceled", ["a", "#format", "a#canceled"]])
        self.assertEqual((finish(ends, store := slow_store()), store.names), ("canceled", ["a"]))

    def test_the_refusal_of_a_canceled_part_ends_the_task(self):
        async def handler(task):
            return await cancel_its_save(task, "a")

        store = slow_store()
        store.refusal = {"code": "result_too_large", "message": "too much", "permanent": True}
        self.assertEqual(finish(handler, store)["code"], "result_too_large")

    def test_what_begins_during_a_save_comes_after_it(self):
        async def handler(task):
            def interfere():
                task.set("stage", 1)
                branches.append(asyncio.create_task(task.run("b", value, 2)))

            branches = []
            asyncio.get_running_loop().call_later(1, interfere)
            return [await task.run("a", value, 1), await branches[0]]

        self.assertEqual(finish(handler, store := slow_store()), [1, 2])
        self.assertEqual([name[:5].partition("#@")[0] for name in store.names], ["a", "#form", "#set#", "b"])

    def test_a_value_that_a_thread_has_published_is_saved_with_the_part(self):
        async def handler(task):
            async def publish():
                thread = threading.Thread(target=contextvars.copy_context().run, args=(task.set, "stage", 1))
                thread.start()
                thread.join()

            await task.run("a", publish)

        finish(handler, store := Store())
        self.assertEqual([name[:5] for name in store.names], ["#form", "#set#", "a"])

    def test_a_save_that_cannot_be_sent_ends_the_task_whatever_the_handler_does(self):
        async def handler(task):
            try:
                await task.run("a", value, 1)
            except Exception:
                return "caught"

        store = Store()
        store.send = lambda *_: 1 / 0
        self.assertIn("ZeroDivisionError", finish(handler, store)["message"])

    def test_the_first_run_gets_what_a_replay_gets(self):
        class Level(enum.IntEnum):
            HIGH = 2

        class Text(str):
            pass

        outputs, runs = [Level.HIGH, Text("a"), (1, [2]), [], "é\0", -0.0, 1e22, 1 << 63, True, None], []

        async def handler(task):
            runs.append([await task.run("a", value, output) for output in outputs])
            await task.sleep(1)

        finish(handler)
        first, replayed = ([(type(one), repr(one)) for one in run] for run in runs)
        self.assertEqual(first, replayed)
        self.assertIsNot(runs[0][3], outputs[3])

    def test_a_run_is_freed_without_the_garbage_collector(self):
        runs = []

        async def handler(task):
            runs.extend(map(weakref.ref, (task, task._parts, task._parts._pump, task._parts.journal)))
            return [await task.run(name, value, [name]) for name in "abc"]

        gc.disable()
        self.addCleanup(gc.enable)
        self.assertEqual(simulate(Session(handler).finish())[0], [["a"], ["b"], ["c"]])
        self.assertEqual([run() for run in runs], [None] * 4)


class Messages(unittest.IsolatedAsyncioTestCase):
    async def test_they_are_encoded_as_protobuf_does(self):
        outbox, expected = Outbox(), []
        for size in (*range(110, 130), *range(16_370, 16_390), 300_000, 0, 3 << 20):
            outbox.put(outcome := wire.Outcome(output_json="x" * size))
            expected.append(wire.FromWorker(outcome=outcome))
        outbox.put(wire.Heartbeat())
        expected.append(wire.FromWorker(heartbeat={}))
        batches = []
        while not outbox.is_empty:
            batches.append(await outbox.take())
        encoded = [one for taken in batches for one in taken]
        self.assertEqual(encoded, [one.SerializeToString() for one in expected])
        self.assertEqual(batch(encoded), wire.FromWorker(batch={"messages": expected}).SerializeToString())
        self.assertEqual([len(taken) for taken in batches[-4:]], [1] * 4, "a large one is alone")

    async def test_what_a_part_has_written_precedes_its_result(self):
        async def handler(task):
            async def write():
                task.output("text")

            await task.run("a", write)

        session = Session(handler)
        session.assign()
        sent = [wire.FromWorker.FromString(one).WhichOneof("message") for one in await session.worker._outbox.take()]
        session.send(revoked=session.id)
        self.assertEqual(sent, ["output", "save"])

    def test_a_task_has_one_request_under_way(self):
        sent, told = [], []
        requests = Requests(sent.append)
        saves = [wire.Save(task=task, after=after) for after, task in enumerate("aaab")]
        for save in saves:
            requests.add(Request(save, lambda _, save=save: told.append(save.after), lambda: told.append("dropped")))
        self.assertEqual((sent, requests.all_sent()), ([saves[0], saves[3]],) * 2)
        self.assertEqual((requests.answer(wire.Saved(task="a")), sent[2:]), (saves[0], [saves[1]]))
        self.assertEqual(requests.drop("a"), saves[1])
        self.assertIsNone(requests.answer(wire.Saved(task="a")))
        self.assertEqual((told, len(sent)), ([0, "dropped", "dropped"], 3))
