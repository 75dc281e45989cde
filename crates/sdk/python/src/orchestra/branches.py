"""The asyncio tasks of a handler, and what tells their calls apart from one run to the next."""

from __future__ import annotations

import asyncio
import enum
import functools
import hashlib
import inspect
import sys
import types
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from itertools import filterfalse, islice
from operator import methodcaller
from typing import TYPE_CHECKING, Any

from .files import File

if TYPE_CHECKING:
    from .journal import Scope

BRANCH_DIGITS, DATA_DIGITS = 12, 8
# A fingerprint looks no further into the data of a call.
_DEPTH_MAX, _VALUES_MAX = 5, 256
# Of a longer text, it takes the length, both ends and evenly spaced samples: each this many characters.
_TEXT_LEN_MAX, _SAMPLE_LEN = 256 << 10, 16 << 10


class Branch:
    """An asyncio task, under an id that it has in every run of the handler."""

    def __init__(self, id: str) -> None:
        self.id = id
        self.children: defaultdict[str, int] = defaultdict(int)
        self.calls: dict[str, int] = {}


class Branches:
    """The tasks that a handler, or the function of a part, has started."""

    def __init__(self, owner: object) -> None:
        self.owner = owner
        self.task: asyncio.Task[Any] | None = None
        """The task in which the function itself runs."""
        self.alive: dict[asyncio.Task[Any], Branch] = {}
        self.known: dict[str, asyncio.Task[Any] | None] = {}
        """Ids of all branches so far, and the tasks of those that are alive."""
        self.waiting: dict[asyncio.Task[Any] | None, None] = {}
        """Tasks that wait for the result of a call."""
        self.callers: dict[asyncio.Task[Any], None] = {}
        """Those that are alive, and do more than await a call."""
        # An eager task runs before the factory has returned it.
        self._starting: Branch | None = None

    # Most functions start no task, and need none of these.

    @functools.cached_property
    def _root(self) -> Branch:
        return Branch("")

    @functools.cached_property
    def _stray(self) -> Branch:
        """For callbacks, and tasks that were made without the loop's factory."""
        return Branch("0" * BRANCH_DIGITS)

    @functools.cached_property
    def _canceled(self) -> set[str]:
        """Ids of the branches that were canceled."""
        return set()

    def current_id(self) -> str:
        return "" if self.task is not None and asyncio.current_task() is self.task else self.current().id

    def current(self) -> Branch:
        task = asyncio.current_task()
        if task is None:
            return self._stray
        return self._root if task is self.task else self.alive.get(task) or self._starting or self._stray

    def start(self, coroutine: Any, create: Callable[[], asyncio.Task[Any]]) -> asyncio.Task[Any]:
        # Counted by function, so that the tasks of libraries do not shift those of the handler.
        parent, kind = self.current(), getattr(coroutine, "__qualname__", "")
        if _is_shuffled() and inspect.iscoroutine(coroutine):
            kind += fingerprint(dict(inspect.getcoroutinelocals(coroutine)))
        parent.children[kind] += 1
        branch = Branch(_digest(f"{parent.id}/{kind}/{parent.children[kind]}", BRANCH_DIGITS))
        self.known[branch.id] = None
        outer, self._starting = self._starting, branch
        try:
            task = create()
        finally:
            self._starting = outer
        self.alive[task], self.known[branch.id] = branch, task
        if not kind.startswith("Parts."):
            self.callers[task] = None
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: asyncio.Task[Any]) -> None:
        branch = self.alive.pop(task, None)
        if branch is not None:
            self.known[branch.id] = None
            if task.cancelled():
                self._canceled.add(branch.id)
        self.callers.pop(task, None)

    def may_have_canceled(self, branch: str) -> bool:
        """Whether a branch was canceled, or may be missing because its parent was."""
        return branch in self._canceled or (branch not in self.known and bool(self._canceled))

    def are_idle(self) -> bool:
        """Whether all tasks wait for calls or for each other, so that no further call is on its way."""
        return not any(self._is_busy(task) for task in [self.task, *(self.alive.keys() - self.waiting)])

    def is_busy(self, branch: str) -> bool:
        """Whether a branch is alive, and waits for something else than a call or another task."""
        return self._is_busy(self.known.get(branch))

    def _is_busy(self, task: asyncio.Task[Any] | None) -> bool:
        return not (task is None or task.done() or task in self.waiting or self._is_joining(task))

    def _is_joining(self, task: asyncio.Task[Any]) -> bool:
        """Whether a task is known to wait for nothing but other branches. asyncio has no public way to ask."""
        if self._is_branch(getattr(task, "_fut_waiter", None)):
            return True
        coroutine: Any = task.get_coro()
        while inspect.iscoroutine(getattr(coroutine, "cr_await", None)):
            coroutine = coroutine.cr_await
        frame = getattr(coroutine, "cr_frame", None)
        if frame is None:
            return False
        function = f"{frame.f_globals.get('__name__')}.{frame.f_code.co_name}"
        if function == "asyncio.tasks._wait":
            # Unlike `wait_for`, it cancels nothing when its time is over, so no result says that it was.
            return frame.f_locals.get("timeout") is None and self._are_branches(frame.f_locals.get("fs"))
        if function == "asyncio.tasks.wait_for":
            return self._is_branch(frame.f_locals.get("fut"))
        return function in ("asyncio.taskgroups.__aexit__", "asyncio.taskgroups._aexit")

    def _is_branch(self, future: Any) -> bool:
        """Whether a future is a branch, or gathers nothing else that is still going."""
        return future in self.alive or self._are_branches(getattr(future, "_children", None))

    def _are_branches(self, futures: Any) -> bool:
        if futures is None:
            return False
        others = filterfalse(methodcaller("done"), filterfalse(self.alive.__contains__, futures))
        return all(map(self._is_branch, others))


current: ContextVar[Scope | None] = ContextVar("orchestra_scope", default=None)
"""The handler or the part on whose behalf the code runs."""


class _Factory:
    """Notes the tasks that handlers start, and leaves making them to the factory that the loop had."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __call__(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        if (scope := current.get()) is None:
            return self._create(loop, coroutine, options)
        return scope.branches.start(coroutine, lambda: self._create(loop, coroutine, options))

    def _create(self, loop: asyncio.AbstractEventLoop, coroutine: Any, options: dict[str, Any]) -> asyncio.Task[Any]:
        if self._inner is None:
            return asyncio.Task(coroutine, loop=loop, **options)
        task: asyncio.Task[Any] = self._inner(loop, coroutine, **options)
        return task


def watch(loop: asyncio.AbstractEventLoop) -> None:
    """Has a loop tell which tasks handlers start. Other tasks are not affected."""
    factory = loop.get_task_factory()
    if not isinstance(factory, _Factory):
        loop.set_task_factory(_Factory(factory))


def _is_shuffled() -> bool:
    """Whether `as_completed` is starting this task. It goes through its coroutines in the order of their addresses."""
    frame: types.FrameType | None = sys._getframe(3)
    while frame is not None and frame.f_globals.get("__name__", "").startswith("asyncio."):
        if frame.f_code.co_name == "as_completed":
            return True
        frame = frame.f_back
    return False


def fingerprint(*data: Any) -> str:
    """A digest of functions and plain data that is the same in every process."""
    return _digest("\0".join(islice(_describe(data, _DEPTH_MAX + 1), _VALUES_MAX)), DATA_DIGITS)


def _digest(text: str, digits: int) -> str:
    return hashlib.blake2b(text.encode(errors="replace"), digest_size=digits // 2).hexdigest()


def _describe(value: Any, depth: int) -> Iterator[str]:
    kind = type(value)
    if kind is int:
        yield hex(value)
    elif kind in (str, bytes) and len(value) > _TEXT_LEN_MAX:
        yield repr((len(value), value[:_SAMPLE_LEN], value[-_SAMPLE_LEN:], value[:: len(value) // _SAMPLE_LEN]))
    elif value is None or kind in (str, bytes, float, bool):
        yield repr(value)
    elif issubclass(kind, enum.Enum) or kind.__module__ in ("uuid", "decimal", "datetime", "pathlib"):
        yield str(value)
    else:
        yield value.__qualname__ if kind in (types.FunctionType, types.BuiltinFunctionType) else kind.__qualname__
        for member in _members(value) if depth else ():
            yield from _describe(member, depth - 1)


def _members(value: Any) -> list[Any]:
    """What an object holds, read without running any code of its class. A wide one must not crowd out the next."""
    kind, width = type(value), _VALUES_MAX // 8
    if issubclass(kind, (list, tuple)):
        return list((list if issubclass(kind, list) else tuple).__getitem__(value, slice(width)))
    if issubclass(kind, dict):
        return list(islice(dict.values(value), width))
    if kind is types.FunctionType:
        return [*(value.__defaults__ or ()), *(value.__closure__ or ())]
    if kind is types.CellType:
        try:
            return [value.cell_contents]
        except ValueError:
            return []
    if kind is types.MethodType:
        return [value.__func__, value.__self__]
    if kind is File:
        return [value.data, value.media_type, value.name]
    if kind is functools.partial:
        return [value.func, value.args, value.keywords]
    # A class that is made at run time, as by protobuf, may have `None` as its module.
    if str(kind.__module__).partition(".")[0] in (__package__, "asyncio", "builtins"):
        # Such as the task itself, whose id and attempt change.
        return []
    try:
        fields = list(object.__getattribute__(value, "__dict__").items())
    except AttributeError:
        slots = [(name, slot) for name, slot in vars(kind).items() if isinstance(slot, types.MemberDescriptorType)]
        fields = [(name, getattr(value, name, None)) for name, _ in slots]
    return [field for name, field in fields[:width] if not str(name).startswith("_")]
