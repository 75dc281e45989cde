"""Signals, threads and child processes of a worker."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import os
import signal
import threading
from collections.abc import Awaitable, Callable
from typing import Any

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)

# The handlers that the process had before those of its workers.
_replaced: dict[signal.Signals, Any] = {}
# The signal mask of a thread that is forking.
_forking = threading.local()


def handle_signals(stop: Callable[[], None] | None) -> None:
    """Calls `stop` at SIGINT or SIGTERM, or with `None` no longer does."""
    loop = asyncio.get_running_loop()
    for number in _STOP_SIGNALS:
        # Not every platform and thread can.
        with contextlib.suppress(NotImplementedError, RuntimeError, ValueError):
            if stop is None:
                if loop.remove_signal_handler(number):
                    _replaced.pop(number, None)
            else:
                before = signal.getsignal(number)
                loop.add_signal_handler(number, stop)
                _replaced.setdefault(number, before)


def is_interrupt(error: BaseException) -> bool:
    """Whether an exception may be a Ctrl-C, which is meant for the process and not for the task that it hits."""
    return isinstance(error, KeyboardInterrupt) and signal.getsignal(signal.SIGINT) is signal.default_int_handler


def _before_fork() -> None:
    # A signal that reached the child before its handlers are reset would stop the parent's workers.
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS) if _replaced else None


def _after_fork() -> None:
    if (mask := getattr(_forking, "mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _after_fork_in_child() -> None:
    if _replaced:
        # asyncio learns of signals through a socket, which the child shares with its parent.
        signal.set_wakeup_fd(-1)
        for number, before in _replaced.items():
            usual = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
            signal.signal(number, signal.SIG_IGN if before == signal.SIG_IGN else usual)
        _replaced.clear()
    _after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)


async def call(name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Calls a function of the user. One that is not `async` may block, and so gets a thread."""
    if inspect.iscoroutinefunction(function):
        return await function(*args, **kwargs)
    output = await in_thread(name, lambda: function(*args, **kwargs))
    return await output if isinstance(output, Awaitable) else output


async def in_thread(name: str, call: Callable[[], Any]) -> Any:
    """Calls something in a thread of its own, with the caller's context variables. A thread that goes on after its task
    was canceled must neither take the place of another nor keep the process from ending."""
    loop, context = asyncio.get_running_loop(), contextvars.copy_context()
    ended: asyncio.Future[tuple[Any, BaseException | None]] = loop.create_future()

    def settle(output: Any, error: BaseException | None) -> None:
        if not ended.done():
            ended.set_result((output, error))

    def work() -> None:
        output, error = None, None
        try:
            output = context.run(call)
        except BaseException as raised:
            error = raised
        # The loop may be closed by now.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(settle, output, error)

    threading.Thread(target=work, name=f"orchestra-{name}", daemon=True).start()
    output, error = await ended
    if error is not None:
        raise error
    return output
