"""Tests of the threads that run plain functions."""

import asyncio
import contextvars
import os
import subprocess
import sys
import threading
import unittest
import weakref
from unittest import mock

from test_sdk import LIMIT

from orchestra import threads
from orchestra.threads import in_thread


class Threads(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        patch = mock.patch.object(threads, "_pool", threads._Pool())
        patch.start()
        self.addCleanup(patch.stop)

    async def test_a_thread_serves_one_call_after_another_in_the_context_of_each(self):
        user = contextvars.ContextVar("user", default="nobody")

        def look():
            seen = user.get(), threading.current_thread().name
            user.set("left behind")
            return threading.current_thread(), seen

        async def as_ann():
            user.set("ann")
            return await in_thread("a", look)

        first, second = await asyncio.create_task(as_ann()), await in_thread("b", look)
        self.assertIs(first[0], second[0])
        self.assertTrue(first[0].daemon)
        self.assertEqual([first[1], second[1]], [("ann", "orchestra-a"), ("nobody", "orchestra-b")])

    async def test_no_call_waits_for_another_even_if_that_was_canceled(self):
        released = threading.Event()
        self.addCleanup(released.set)
        await in_thread("first", int)
        abandoned = asyncio.create_task(in_thread("abandoned", released.wait))
        await asyncio.sleep(0)
        abandoned.cancel()
        for count in (5, 50, 20):
            barrier = threading.Barrier(count, timeout=LIMIT)
            ranks = await asyncio.gather(*(in_thread("together", barrier.wait) for _ in range(count)))
            self.assertEqual(sorted(ranks), list(range(count)))

    async def test_a_thread_survives_any_exception(self):
        thread = await in_thread("before", threading.current_thread)
        with self.assertRaises(SystemExit):
            await in_thread("exit", sys.exit)
        self.assertIs(await in_thread("after", threading.current_thread), thread)

    @mock.patch("orchestra.threads._IDLE", 0.001)
    async def test_idle_threads_end_without_losing_a_call(self):
        for number in range(200):
            thread = await asyncio.wait_for(in_thread("call", threading.current_thread), LIMIT)
            await asyncio.sleep(number % 2 / 1000)
        thread.join(LIMIT)
        self.assertFalse(thread.is_alive())

    async def test_an_idle_thread_keeps_no_output(self):
        freed = threading.Event()
        weakref.finalize(await in_thread("call", set), freed.set)
        self.assertTrue(await asyncio.to_thread(freed.wait, LIMIT))

    def test_a_call_may_outlive_its_loop(self):
        released = threading.Event()

        async def abandon():
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(in_thread("abandoned", released.wait), 0.01)

        async def meet():
            barrier = threading.Barrier(3, timeout=LIMIT)
            return await asyncio.gather(*(in_thread("together", barrier.wait) for _ in range(3)))

        asyncio.run(abandon())
        released.set()
        self.assertEqual(sorted(asyncio.run(meet())), [0, 1, 2])

    @unittest.skipUnless(hasattr(os, "fork"), "needs fork")
    def test_a_forked_child_starts_threads_of_its_own(self):
        program = f"""
import asyncio, os, signal
from orchestra.threads import in_thread
asyncio.run(in_thread("parent", int))
if not os.fork():
    signal.alarm({int(LIMIT)})
    os._exit(asyncio.run(in_thread("child", lambda: 7)))
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""
        self.assertEqual(subprocess.check_output([sys.executable, "-c", program], text=True), "7\n")
