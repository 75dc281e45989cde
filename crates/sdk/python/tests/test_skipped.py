"""Tests of new code on the saved results of old code. They need no node."""

import asyncio
import unittest

from test_parts import Store, simulate

from orchestra import Part, Retry
from orchestra.skipped import NodePart


class Chat(Store):
    """Marks signals as a node does."""

    def __init__(self):
        super().__init__()
        self.calls = []

    def append(self, result):
        if result.name.startswith("say"):
            result.part.kind = "signal"
        super().append(result)

    def part(self, task, name, inside=None):
        """The name says what kind of part it is."""
        kind = next((kind for kind in ("model", "tool") if name.startswith(kind)), "")
        part = NodePart(name, unsaved=(KeyError,)) if name.startswith("node:") else Part(name, kind=kind)

        async def work():
            self.calls.append(name)
            return await self.part(task, inside) if inside else None

        return task.run(part, work)

    def talk(self, turn, turns=3):
        """A handler that makes these calls in each turn. `a/b` is a part inside a part."""

        async def handler(task):
            for _ in range(turns):
                for name in turn.split():
                    await self.part(task, *name.split("/"))
                await task.signal("say")

        return handler

    def run(self, handler, times=1):
        """The code of each failure, and the parts that have run."""
        self.calls = []
        outcomes = [simulate(self.once(handler))[0] for _ in range(times)]
        return [outcome["failure"]["code"] for outcome in outcomes if "failure" in outcome], self.calls


class ChangedCode(unittest.TestCase):
    def test_a_call_that_may_be_a_repetition_stops_every_attempt_and_old_code_goes_on(self):
        for old, new, calls in [
            ("model tool", "model-renamed tool", []),
            ("model tool", "model tool-renamed", []),
            ("model", "model-guard model", []),
            ("model", "model model", []),
            ("model", "note model-renamed", ["note"]),
            ("model", "group/model-inside", ["group", "group"]),
            ("node:a", "node:b", []),
        ]:
            with self.subTest(new):
                chat = Chat()
                chat.run(chat.talk(old), 2)
                self.assertEqual(chat.run(chat.talk(new), 2), (["code_changed"] * 2, calls))
                self.assertEqual(chat.run(chat.talk(old)), ([], old.split()))

    def test_plain_parts_may_come_and_go_and_paid_ones_may_go_or_follow(self):
        for old, new, calls in [
            ("old model", "new model", ["new", "new", "model"]),
            ("model-guard model", "model", ["model"]),
            ("model tool", "tool model", ["tool", "model"]),
            ("model", "model tool", ["tool", "model", "tool"]),
        ]:
            with self.subTest(new):
                chat = Chat()
                chat.run(chat.talk(old))
                self.assertEqual(chat.run(chat.talk(new)), ([], calls))

    def test_a_renamed_branch_stops_although_the_other_has_gone_further(self):
        chat = Chat()

        def side_by_side(first):
            async def handler(task):
                await asyncio.gather(chat.part(task, first), chat.part(task, "model-b"))
                await task.signal("say")

            return handler

        chat.run(side_by_side("model-a"))
        self.assertEqual(chat.run(side_by_side("model-renamed")), (["code_changed"], []))

    def test_a_new_call_waits_for_a_branch_that_is_on_its_way_to_its_result(self):
        chat = Chat()

        def side_by_side(is_new):
            async def slow(task):
                if is_new:
                    await task.run("added", asyncio.sleep, 20)
                await chat.part(task, "model-a")

            async def handler(task):
                await asyncio.gather(slow(task), *[chat.part(task, "model-b") for _ in range(is_new)])
                await task.signal("say")

            return handler

        chat.run(side_by_side(False))
        self.assertEqual(chat.run(side_by_side(True)), ([], ["model-b"]))

    def test_an_interrupted_call_waits_for_a_branch_that_is_slow_outside_of_parts(self):
        for pause in (lambda: asyncio.sleep(20), lambda: asyncio.create_task(asyncio.sleep(20))):
            for is_main in (False, True):
                chat = Chat()

                async def late(task, chat=chat, pause=pause):
                    await pause()
                    await chat.part(task, "model-a")

                async def handler(task, chat=chat, late=late, is_main=is_main):
                    other = asyncio.ensure_future(chat.part(task, "model-b"))
                    await (late(task) if is_main else asyncio.create_task(late(task)))
                    await other

                chat.run(handler)
                chat.saved = [result for result in chat.saved if result.name != "model-b"]
                self.assertEqual(chat.run(handler), ([], ["model-b"]))

    def test_a_part_may_need_fewer_attempts_than_in_the_run_that_was_interrupted(self):
        chat, errors = Chat(), [KeyError()]

        async def work(task):
            await chat.part(task, "model")
            if errors:
                raise errors.pop()
            await chat.part(task, "tool")

        async def handler(task):
            await task.run(Part("group", retry=Retry(max_attempts=2)), work, task)

        self.assertEqual(chat.run(handler), ([], ["model", "model", "tool"]))
        del chat.saved[-2:]
        self.assertEqual(chat.run(handler), ([], ["tool"]))

    def test_a_part_that_has_ended_unsaved_runs_again(self):
        chat = Chat()

        async def handler(task):
            try:
                await task.run(Part("tool", kind="tool", unsaved=(KeyError,)), {}.pop, "missing")
            except KeyError:
                await chat.talk("model")(task)

        self.assertEqual(chat.run(handler, 3), ([], ["model"] * 3))
