"""Tests of files, large values and the text of streams. They need no node."""

import asyncio
import io
import json
import tempfile
import time
import unittest
from itertools import pairwise
from pathlib import Path

from test_parts import Store, value

from orchestra import Budget, File, StreamItem, StreamText
from orchestra.branches import fingerprint
from orchestra.output import Output
from orchestra.sessions import budget_fields
from orchestra.stream import Printer
from orchestra.values import VALUE_BYTES_MAX, NotJson, TooLarge, from_json, to_json


def delta(step, text, kind="text"):
    return StreamItem("", "delta", step=step, kind=kind, text=text)


def reset(step, reason, kind=None):
    return StreamItem("", "reset", step=step, kind=kind, reason=reason)


class Values(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        # The debug mode of tests reports the time that they take to make their values.
        asyncio.get_running_loop().set_debug(False)

    async def test_files_and_bytes_become_file_objects(self):
        with tempfile.TemporaryDirectory() as directory:
            File(b"a,b").save(Path(directory, "table.CSV"))
            table = File.from_path(Path(directory, "table.CSV"))
        sent = json.loads(await to_json([table, b"%PDF-1", bytearray(b"\xff"), File(b"a", "image/x")]))
        self.assertEqual(sent[0], {"media_type": "text/csv", "base64": "YSxi", "name": "table.CSV"})
        self.assertEqual(sent[1], {"media_type": "application/pdf", "base64": "JVBERi0x"})
        self.assertEqual([file["media_type"] for file in sent[2:]], ["application/octet-stream", "image/x"])
        by_name = [File(b"\xff", name=name).media_type for name in ("a.HEIC", "a.txt")]
        self.assertEqual(by_name, ["image/heic", "text/plain"])
        self.assertEqual(File.from_json(sent[0]), table)
        for bad in (None, {"base64": "YQ=="}, {**sent[0], "base64": "YQ=!"}, {**sent[0], "name": 1}):
            with self.assertRaisesRegex(ValueError, "file"):
                File.from_json(bad)
        with self.assertRaisesRegex(TypeError, "from_path"):
            File("report.pdf")
        with self.assertRaisesRegex(NotJson, r"\$\[0\]\.name"):
            await to_json([File(b"", name="\ud800")])

    async def test_the_limit_counts_bytes_of_json(self):
        self.assertEqual(len(await to_json("x" * (VALUE_BYTES_MAX - 2))), VALUE_BYTES_MAX)
        for large in ("é" * (VALUE_BYTES_MAX // 2), bytes(VALUE_BYTES_MAX), [["x" * 9999] * 9999] * 9999):
            with self.assertRaises(TooLarge):
                await to_json(large)

    async def test_the_loop_goes_on_while_a_large_value_is_converted(self):
        rows = [{"id": number, "price": 0.5, "tags": ["é", None]} for number in range(100_000)]
        ticks = []

        async def tick():
            while True:
                ticks.append(time.process_time())
                await asyncio.sleep(0.001)

        async def longest_gap(conversion):
            ticks[:] = [time.process_time()]
            result = await conversion
            ticks.append(time.process_time())
            return result, max(after - before for before, after in pairwise(ticks)) / (ticks[-1] - ticks[0])

        self.addCleanup(asyncio.create_task(tick()).cancel)
        text, encoding = await longest_gap(to_json(rows))
        again, decoding = await longest_gap(from_json(text))
        self.assertTrue(again == rows and text == json.dumps(rows, separators=(",", ":"), ensure_ascii=False))
        self.assertLess(max(encoding, decoding), 0.75)

    async def test_a_large_result_keeps_its_place_among_small_ones(self):
        orders, runs = [], []

        async def handler(task):
            order = []

            async def large():
                runs.append(1)
                return "x" * (4 << 20)

            async def small():
                while not order:
                    await asyncio.sleep(0.001)
                return ""

            async def branch(function):
                order.append(len(await task.run(function.__name__, function)))

            await asyncio.gather(branch(small), branch(large))
            orders.append(order)
            # The wait must not end the handler while the result beside it is being encoded.
            await asyncio.gather(task.run("beside", large), task.sleep(1))

        self.assertIsNone(await Store().finish(handler))
        self.assertEqual((orders, len(runs)), ([[4 << 20, 0]] * 2, 2))
        failure = await Store().finish(lambda task: task.run("a", value, bytes(VALUE_BYTES_MAX)))
        self.assertEqual((failure["code"], failure["permanent"]), ("output_too_large", True))

    def test_calls_with_different_files_are_told_apart(self):
        files = [File(b"a"), File(b"b"), File(bytes(1 << 20)), File(bytes(1 << 20) + b"a")]
        self.assertEqual(len({fingerprint(file) for file in files}), len(files))

    def test_a_tiny_limit_stays_one_and_a_negative_one_is_refused(self):
        fields = budget_fields(Budget(cost_usd=1e-9, duration=1.1, decide_within=2))
        self.assertEqual([fields[name] for name in ("cost_microusd", "duration_ms", "tokens")], [1, 1100, 0])
        for bad in (-1, float("nan"), float("inf")):
            with self.assertRaisesRegex(ValueError, "cost_usd"):
                budget_fields(Budget(cost_usd=bad))


class Streams(unittest.TestCase):
    def test_resets_discard_what_they_name(self):
        text, printed = StreamText(), io.StringIO()
        printer = Printer(printed, ["text", "reasoning"])
        for item, expected in [
            (delta("a", "hm", "reasoning"), ("", "hm")),
            (delta("a", "```"), ("```", "hm")),
            (reset("a", "revised", "text"), ("", "hm")),
            (delta("a", "o"), ("o", "hm")),
            (delta("a", "ne\n\x1b[2J"), ("one\n\x1b[2J", "hm")),
            (StreamItem("", "committed", step="a", turn=1), ("one\n\x1b[2J", "hm")),
            (delta("b", "unseen", "output"), ("one\n\x1b[2J", "hm")),
            (reset("b", "failed"), ("one\n\x1b[2J", "hm")),
            (delta("a", "two"), ("two", "")),
            (StreamItem("", "unknown", step="a", text="?"), ("two", "")),
            (reset("a", "restarted"), ("one\n\x1b[2J", "hm")),
            (reset(None, "takeover"), ("", "")),
        ]:
            text.add(item)
            printer.add(item)
            self.assertEqual((text.get("a"), text.get("a", "reasoning")), expected, item)
            self.assertEqual("a" in text.steps, item.step is not None)
        void = "{} | [{}: the text above is discarded]".format
        lines = ["a (reasoning) | hm", "a | ```", void("a", "revised"), "a | one", r"a | \x1b[2J", "a | two"]
        self.assertEqual(printed.getvalue().splitlines(), [*lines, void("a", "restarted"), void("session", "takeover")])

    def test_output_that_does_not_fit_is_marked_once(self):
        announced = []
        output = Output("task", announced.append)
        for text in ("a", "é" * (255 << 10), "b"):
            output.write(text)
        self.assertEqual(output.take(), "a" + "é" * ((255 << 9) - 1) + "\n[output dropped]\n")
        output.write("c")
        self.assertTrue(output.close())
        output.write("late")
        self.assertEqual((output.take(), len(announced)), ("c", 2))
