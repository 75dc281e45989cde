"""What a waiting handler has under way beside its waits. asyncio has no public way to ask."""

from __future__ import annotations

import ast
import asyncio
import functools
import inspect
import linecache
from typing import Any

from . import branches
from .journal import Scope

# Functions of asyncio and of the SDK that wait for a timer or a thread.
_BUSY = ("sleep", "wait_for", "to_thread", "in_thread")


def has_timer(scope: Scope) -> bool:
    """Whether a timer runs outside of parts, such as that of `asyncio.timeout`. A replay would start it anew."""
    timers = getattr(asyncio.get_running_loop(), "_scheduled", None)
    if timers is None:
        # Only the standard loops show their timers.
        return may_hold(scope.branches)
    return any(not timer.cancelled() and timer._context.get(branches.current) is scope for timer in timers)


def may_hold(root: branches.Branches) -> bool:
    """Whether ending the handler might release something, such as a lock or a connection of a pool."""
    return any(_may_hold(task.get_coro()) for task in (root.task, *root.alive) if task is not None)


def _may_hold(awaited: Any) -> bool:
    while inspect.iscoroutine(awaited) and (frame := awaited.cr_frame) is not None:
        if frame.f_globals.get("__package__") in (__package__, "asyncio"):
            if frame.f_code.co_name in _BUSY:
                return True
        elif (lines := _guarded_lines(frame.f_code.co_filename)) is None or frame.f_lineno in lines:
            return True
        awaited = awaited.cr_await
    # Anything but a future, such as an async generator, hides its frames.
    return not (awaited is None or type(awaited).__name__ == "FutureIter")


@functools.lru_cache(maxsize=256)
def _guarded_lines(path: str) -> frozenset[int] | None:
    """The lines of a file that are in a block with cleanup, if it has a source. Bytecode differs in every Python."""
    try:
        tree = ast.parse("".join(linecache.getlines(path)))
    except (SyntaxError, ValueError):
        return None
    blocks = [node for node in ast.walk(tree) if isinstance(node, ast.stmt) and _cleans_up(node)]
    lines = frozenset(line for node in blocks for line in range(node.lineno, (node.end_lineno or node.lineno) + 1))
    return lines if tree.body else None


def _cleans_up(node: ast.stmt) -> bool:
    if isinstance(node, (ast.With, ast.AsyncWith)) or getattr(node, "finalbody", None):
        return True
    caught = " ".join(ast.unparse(one.type) if one.type else "BaseException" for one in getattr(node, "handlers", ()))
    return "BaseException" in caught or "Suspended" in caught
