"""Threads for functions that may block.

A thread that goes on after its task was canceled must neither take the place of another nor keep the process from
ending. So there are as many as needed and they are daemons, which rules out `ThreadPoolExecutor`.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import os
import queue
import threading
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any

# Seconds after which a thread without work ends.
_IDLE = 10.0


async def in_thread(name: str, call: Callable[[], Any]) -> Any:
    """Calls something in a thread that does nothing else meanwhile, with the caller's context variables."""
    job = _Job(name, call)
    _pool.submit(job)
    await job.ended
    if job.error is not None:
        raise job.error
    return job.output


class _Job:
    __slots__ = ("_call", "_context", "ended", "error", "inbox", "name", "output")

    def __init__(self, name: str, call: Callable[[], Any]) -> None:
        loop = asyncio.get_running_loop()
        self.name, self._call, self._context = name, call, contextvars.copy_context()
        self.inbox = _inboxes.get(loop) or _inboxes.setdefault(loop, _Inbox(loop))
        self.ended: asyncio.Future[None] = loop.create_future()
        self.output: Any = None
        self.error: BaseException | None = None

    def run(self) -> None:
        try:
            self.output = self._context.run(self._call)
        except BaseException as error:
            self.error = error


class _Inbox:
    """Tells a loop which jobs have ended. To wake it takes a system call, so they share one."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._ended: deque[asyncio.Future[None]] = deque()
        self._is_announced = False

    def put(self, ended: asyncio.Future[None]) -> None:
        self._ended.append(ended)
        if not self._is_announced:
            self._is_announced = True
            # The loop may be closed by now.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._deliver)

    def _deliver(self) -> None:
        # Reset first, so that whatever this call misses is announced again.
        self._is_announced = False
        while self._ended:
            if not (ended := self._ended.popleft()).done():
                ended.set_result(None)


class _Pool:
    """Has a free thread for each job in its queue, so none waits for another to end."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[_Job] = queue.SimpleQueue()
        self._lock = threading.Lock()
        # The free threads beyond those.
        self._spare = 0

    def submit(self, job: _Job) -> None:
        if not self._take_spare():
            # The thread outlives its first job, and so must not inherit its context.
            contextvars.Context().run(threading.Thread(target=self._serve, name="orchestra", daemon=True).start)
        self._jobs.put(job)

    def _take_spare(self) -> bool:
        with self._lock:
            if not self._spare:
                return False
            self._spare -= 1
            return True

    def _serve(self) -> None:
        while self._run_next() or not self._take_spare():
            pass

    def _run_next(self) -> bool:
        try:
            job = self._jobs.get(timeout=_IDLE)
        except queue.Empty:
            return False
        thread = threading.current_thread()
        thread.name = f"orchestra-{job.name}"
        job.run()
        thread.name = "orchestra"
        # Before its caller goes on, whose next job would otherwise start another thread.
        with self._lock:
            self._spare += 1
        job.inbox.put(job.ended)
        return True


_pool = _Pool()
# Jobs keep the inbox of their loop alive.
_inboxes: weakref.WeakValueDictionary[asyncio.AbstractEventLoop, _Inbox] = weakref.WeakValueDictionary()


def _forget_threads() -> None:
    """A forked child has none of them."""
    global _pool
    _pool = _Pool()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_threads)
