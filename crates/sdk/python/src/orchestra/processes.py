"""Signals and child processes of a worker, and its calls of the user's functions."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import os
import signal
import threading
from collections.abc import Awaitable, Callable
from types import FunctionType
from typing import Any

from .threads import in_thread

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
    if _is_async(function):
        return await function(*args, **kwargs)
    output = await in_thread(name, lambda: function(*args, **kwargs))
    return await output if isinstance(output, Awaitable) else output


def _is_async(function: Callable[..., Any]) -> bool:
    # `inspect` first looks for all kinds of wrappers, which takes several times as long.
    is_plainly_async = type(function) is FunctionType and function.__code__.co_flags & inspect.CO_COROUTINE
    return bool(is_plainly_async) or inspect.iscoroutinefunction(function)
