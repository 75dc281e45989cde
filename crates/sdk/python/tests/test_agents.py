"""Tests of large values, streams and budgets against real nodes of the program that the environment names as BINARY."""

import asyncio
import io
import json
import random
import unittest
from unittest import mock

from test_sdk import LIMIT, Cluster

from orchestra import Budget, Client, File, Resources, StreamText, Worker
from orchestra.pieces import Joiner


def workflow(name, *steps):
    return json.dumps({"name": name, "steps": steps})


class Nodes(unittest.IsolatedAsyncioTestCase):
    size = 1

    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(cls.size)
        cls.addClassCleanup(cls.cluster.stop)

    async def asyncSetUp(self):
        # The debug mode of tests records a traceback for every future.
        asyncio.get_running_loop().set_debug(False)
        self.client = Client(*self.cluster.urls)
        self.addAsyncCleanup(self.client.close)

    def work(self, queue, handler):
        """Runs a worker, and returns what stops it."""
        worker = Worker(self.cluster.urls[-1])
        worker.task(queue)(handler)
        running = asyncio.create_task(worker.run(handle_signals=False))
        self.addCleanup(running.cancel)

        async def stop():
            worker.stop()
            await asyncio.wait_for(running, LIMIT)

        return stop

    async def until(self, session, is_wanted):
        async def find():
            async for event in self.client.events(session, large_values=False):
                if is_wanted(event):
                    return
            self.fail((await self.client.get(session)).error)

        await asyncio.wait_for(find(), LIMIT)

    async def output(self, session):
        ended = await self.client.wait(session, LIMIT)
        self.assertEqual(ended.status, "completed", ended.error)
        return ended.output


class OneNode(Nodes):
    async def test_a_file_of_20_mib_goes_there_and_back(self):
        document = File(b"%PDF-" + random.Random(1).randbytes(20 << 20), name="large.pdf")

        def handler(task):
            return {"copy": File.from_json(task.input["document"])}

        self.work("documents", handler)
        session = await self.client.start(queue="documents", input={"document": document})
        self.assertEqual(File.from_json((await self.output(session))["copy"]), document)

    async def test_signals_parts_approvals_and_events_have_large_values(self):
        text = "é" * (5 << 18)

        async def handler(task):
            saved = await task.run("part", lambda: task.input + "part")
            return saved == text + "part" and await task.signal("go") == text + "signal"

        self.work("large", handler)
        task = {"id": "work", "task": {"queue": "large", "input": "input"}}
        await self.client.apply_workflow(workflow("large", task, {"id": "check", "wait": {"approval": "work"}}))
        session = await self.client.start("large", text)
        await self.client.signal(session, "go", text + "signal")
        await self.until(session, lambda event: event.step == "check" and event.type == "wait_started")
        await self.client.approve(session, value=text + "edit")
        ended = await self.client.wait(session, LIMIT)
        self.assertTrue(ended.output == text + "edit" and ended.details["input"] == text, ended.error)
        found = set()
        async for event in self.client.events(session):
            self.assertNotIn("value_url", event.data)
            large = {name: field for name, field in event.data.items() if str(field).startswith(text)}
            found |= {(name, field.removeprefix(text)) for name, field in large.items()}
            if (event.type, event.step) == ("step_completed", "work"):
                self.assertIs(event.data["output"], True)
        self.assertLessEqual({("input", ""), ("output", "part"), ("payload", "signal"), ("value", "edit")}, found)

    async def test_saved_results_are_sent_only_to_a_worker_that_lacks_them(self):
        turns, size = 300, 20_000
        calls, sent = [], []

        async def answer(turn):
            calls.append(turn)
            return f"{turn:05}" * (size // 5)

        async def handler(task):
            for turn in range(turns):
                assert await task.run("turn", answer, turn) == f"{turn:05}" * (size // 5)
                if turn % 10 == 9:
                    await task.sleep(0.001)
            return await task.signal("last")

        def join(joiner, received, original=Joiner.join):
            sent.append(received.ByteSize())
            return original(joiner, received)

        with mock.patch.object(Joiner, "join", join):
            stop = self.work("turns", handler)
            session = await self.client.start(queue="turns")
            await self.until(session, lambda event: event.type == "task_suspended" and event.data["signal"] == "last")
            await stop()
            self.assertLess(sum(sent), turns * size // 10)
            sent.clear()
            self.work("turns", handler)
            await self.client.signal(session, "last", "done")
            self.assertEqual((await self.output(session), calls), ("done", list(range(turns))))
            self.assertAlmostEqual(sum(sent) / (turns * size), 1, delta=0.1)

    async def test_tokens_and_output_are_streamed_and_calls_can_be_read(self):
        def handler(task):
            task.output("building\n")
            return task.resources == Resources(512 << 20, 0.5)

        self.work("builds", handler)
        ask = {"id": "ask", "agent": {"role": "writer", "prompt": "Greet {{ input }}"}}
        build = {"id": "build", "task": {"queue": "builds", "resources": {"memory": "512MiB", "cpus": 0.5}}}
        both = {"id": "both", "value": "[steps.ask.output, steps.build.output]"}
        await self.client.apply_workflow(workflow("greet", ask, build, both))
        session, text = await self.client.start("greet", "Oslo"), StreamText()
        async for item in self.client.stream(session):
            text.add(item)
        self.assertEqual((item.type, item.status), ("ended", "completed"))
        self.assertEqual(
            (await self.output(session), text.get("build", "output")), ([text.get("ask"), True], "building\n")
        )
        self.assertEqual([late async for late in self.client.stream(session, after=item.id)], [])
        await self.client.print_stream(session, kinds=["text"], file=(printed := io.StringIO()))
        self.assertEqual(printed.getvalue().splitlines(), [f"ask | {line}" for line in text.get("ask").splitlines()])
        calls = [(call["request"]["prompt"], call["answer"]) async for call in self.client.calls(session, full=True)]
        self.assertEqual(calls, [("Greet Oslo", text.get("ask"))])

    async def test_a_parent_pauses_and_is_resumed(self):
        await self.client.apply_workflow(workflow("inner", {"id": "one", "value": "1"}))
        steps = [{"id": "first", "value": "0"}, {"id": "second", "child": {"workflow": "inner"}}]
        await self.client.apply_workflow(workflow("outer", *steps))
        session = await self.client.start("outer", budget=Budget(steps=1, on_exceeded="pause", decide_within=LIMIT))
        await self.until(session, lambda event: event.type == "session_paused")
        paused = (await self.client.get(session)).paused
        self.assertEqual((paused["reason"], paused["limit"]), ("steps", 1))
        await self.client.resume(session, steps=10, pause=paused["pause"])
        ended = await self.client.wait(session, LIMIT)
        self.assertEqual((ended.output, ended.paused, ended.parent, ended.children), (1, None, None, 1))
        [child] = await self.client.children(session)
        self.assertEqual((await self.client.get(child)).parent, session)

    async def test_a_failed_session_goes_on_with_a_corrected_workflow(self):
        wrong, right = (workflow("sum", {"id": "sum", "value": value}) for value in ("input - 1", "input + '!'"))
        await self.client.apply_workflow(wrong)
        first, second = [await self.client.start("sum", "text") for _ in range(2)]
        for session in (first, second):
            self.assertEqual((await self.client.wait(session, LIMIT)).status, "failed")
        await self.client.retry(first, workflow_source=right)
        await self.client.apply_workflow(right)
        await self.client.retry(second, latest=True)
        self.assertEqual([await self.output(session) for session in (first, second)], ["text!"] * 2)


class ThreeNodes(Nodes):
    size = 3

    async def test_a_stream_survives_the_loss_of_its_node(self):
        ask = {"id": "ask", "agent": {"role": "writer", "prompt": "Greet"}}
        both = {"id": "both", "value": "[steps.ask.output, steps.again.output]"}
        steps = [ask, {"id": "gate", "wait": {"signal": "go"}}, {**ask, "id": "again"}, both]
        await self.client.apply_workflow(workflow("twice", *steps))
        session, text, committed = await self.client.start("twice"), StreamText(), []

        async def follow():
            async for item in self.client.stream(session):
                text.add(item)
                if item.type == "committed":
                    committed.append(item.step)
                    if committed == ["ask"]:
                        self.cluster.nodes[self.client._current % self.size].kill()
                        await self.client.signal(session, "go")

        await asyncio.wait_for(follow(), LIMIT)
        self.assertEqual((committed, await self.output(session)), (["ask", "again"], [*map(text.get, committed)]))
