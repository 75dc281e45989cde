"""Parts that also save what they change in objects of the handler, such as the context of an agent's run.

The form of their results is stored. That of a part which has changed nothing is the same as without this.
"""

from __future__ import annotations

import asyncio
import json
import sys
import threading
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, NoReturn
from weakref import WeakKeyDictionary, ref

from ..failure import TaskFailed
from ..options import Part
from ..task import Task
from . import _calls, _snapshots
from ._snapshots import Change, Snapshot

# No other result has this class.
_MARK = {"$class": "orchestra:changes"}
_KEY = "orchestra_changes"
# An exception is saved with little data.
_FAILURE_BYTES_MAX = 16 << 10
# For this many seconds, a part with changes waits for those beside it, so that all are saved at once.
_PATIENCE = 0.2
_OWNERS_MAX = 1024

Roots = Mapping[str, object]


@dataclass(eq=False)
class _Watch:
    """A root while parts that may change it are running. Each change is saved by the next one that ends."""

    saved: Snapshot
    calls: list[_Call] = field(default_factory=list)


@dataclass
class _Scope:
    """The parts of the handler, or those in one part. That part saves their changes again, as it stands for them."""

    watches: dict[int, _Watch] = field(default_factory=dict)
    """By the ids of their roots."""
    doubts: defaultdict[str, list[Change]] = field(default_factory=lambda: defaultdict(list))
    """Saved changes, by the names of other parts which were running then, and so may have made them."""


_lock = threading.RLock()
_scopes: WeakKeyDictionary[object, _Scope] = WeakKeyDictionary()
# Changed objects by their ids, each with the run of a handler that came first. Lists and dicts have no weak references.
_owners: dict[int, tuple[object, ref[object]]] = {}


async def record(task: Task, part: Part, work: _calls.Work, roots: Roots) -> Any:
    """Runs a part. When a later run gets its result or its exception, `roots` are changed as the part has done."""
    if task.conversation is not None:
        roots = {**roots, "task.state": task.conversation._state}
    call = _Call(task, part, roots)
    try:
        result = await _calls.record(task, part, lambda: call.run(work))
    except Exception as error:
        call.restore(_detach(error))
        raise
    is_marked = isinstance(result, dict) and result.get("$class") == _MARK["$class"]
    call.restore(result["changes"] if is_marked else None)
    return result["result"] if is_marked else result


class _Call:
    def __init__(self, task: Task, part: Part, roots: Roots) -> None:
        self._task, self._name, self._unsaved = task, part.name, part.unsaved
        self._roots = {key: root for key, root in roots.items() if _snapshots.may_change(root)}
        self._ended: asyncio.Future[None] | None = None
        with _lock:
            self._scope = _scopes.setdefault(task._parts._scope().branches, _Scope())

    async def run(self, work: _calls.Work) -> Any:
        self._ended, watches = asyncio.get_running_loop().create_future(), {}
        if self._task.conversation is not None:
            self._task.conversation._watched.add(self._task._parts._scope())
        with _lock:
            for key, root in self._roots.items():
                watch = watches[key] = self._scope.watches.get(id(root)) or _Watch(Snapshot(root))
                self._scope.watches[id(root)] = watch
                watch.calls.append(self)
        try:
            try:
                result = await work()
            except Exception as error:
                if not isinstance(error, self._unsaved) and (changes := await self._collect(watches)):
                    self._attach(error, changes)
                raise
            changes = await self._collect(watches)
            return {**_MARK, "result": result, "changes": changes} if changes else result
        finally:
            self._ended.cancel()
            with _lock:
                for watch in watches.values():
                    watch.calls.remove(self)
                    if not watch.calls:
                        del self._scope.watches[id(watch.saved.root)]

    async def _collect(self, watches: dict[str, _Watch]) -> dict[str, Any]:
        assert self._ended is not None, "the part has run"
        self._ended.cancel()
        for watch in watches.values():
            ends = [one._ended for one in watch.calls if one._ended and one._ended.get_loop() is self._ended.get_loop()]
            if not all(end.done() for end in ends) and any(watch.saved.changes(Snapshot(watch.saved.root))):
                await asyncio.wait(ends, timeout=_PATIENCE)
        with _lock:
            return {key: saved for key, watch in watches.items() if (saved := self._take(key, watch))}

    def _take(self, key: str, watch: _Watch) -> dict[str, Any] | None:
        before, watch.saved = watch.saved, Snapshot(watch.saved.root)
        encoder, changed = _snapshots.Encoder(before, watch.saved), []
        # What is saved here may also be the work of the others, which then have nothing left to save.
        doubts = [doubt for one in watch.calls for doubt in self._scope.doubts.get(one._name, ())]
        for change in before.changes(watch.saved):
            is_shared = self._is_shared(change.before.value)
            if not is_shared and any(map(change.overlaps, doubts)):
                self._refuse(
                    f"was interrupted while it ran beside another call, and both change {_place(key, change)}, so it "
                    "may have done that twice. Turn off parallel calls, or let each change something of its own"
                )
            try:
                encoder.add(change)
            except _snapshots.Unsavable as unsavable:
                if not is_shared:
                    self._refuse(
                        f"has changed {_path(key, unsavable.path)}, but a value of the type "
                        f"{type(unsavable.value).__qualname__} cannot be saved, so later runs would lack that. Keep "
                        "JSON, bytes, dataclasses or Pydantic models there, such as a key under which you have stored "
                        "the value, and create clients before the run"
                    )
            changed.append(change.before.value)
        self._own(changed)
        beside = [one._name for one in watch.calls if one is not self]
        return {"objects": encoder.objects, "beside": beside} if encoder.objects else None

    def _attach(self, error: Exception, changes: dict[str, Any]) -> None:
        is_failure = isinstance(error, TaskFailed)
        data = {_KEY: changes, "data": vars(error).get("data")} if is_failure else changes
        if len(json.dumps(data)) > _FAILURE_BYTES_MAX:
            self._refuse(
                f"has raised {type(error).__name__} after it had changed {' and '.join(changes)} by more than the "
                f"{_FAILURE_BYTES_MAX} bytes that are saved with an error. Return a result instead, or raise first"
            )
        vars(error)["data" if is_failure else _KEY] = data

    def restore(self, changes: dict[str, Any] | None) -> None:
        with _lock:
            self._scope.doubts.pop(self._name, None)
            for key, saved in changes.items() if changes and self._ended is None else ():
                root = self._roots.get(key)
                before = Snapshot(root) if saved["beside"] else None
                try:
                    self._own(_snapshots.apply(root, saved["objects"], self._is_shared))
                except (LookupError, AttributeError, TypeError) as error:
                    self._refuse(
                        f"has changed {key}, which has another shape now ({error!r}). Retry the session with code that "
                        "builds it as before",
                        "unexpected_result",
                    )
                doubts = list(before.changes(Snapshot(root))) if before else []
                for name in saved["beside"]:
                    self._scope.doubts[name] += doubts

    def _is_shared(self, value: object) -> bool:
        """Whether an object is older than this run. Like a database, it has its changes, and those of other tasks."""
        return id(value) in _owners and _owners[id(value)][1]() is not self._task._parts

    def _own(self, changed: list[object]) -> None:
        if not changed:
            return
        # The references that are left of an unused object are its entry, and the argument of `getrefcount`.
        for identity in [identity for identity, entry in _owners.items() if sys.getrefcount(entry[0]) <= 2]:
            del _owners[identity]
        for value in changed:
            _owners[id(value)] = _owners.pop(id(value), (value, ref(self._task._parts)))
        for identity in list(islice(_owners, max(len(_owners) - _OWNERS_MAX, 0))):
            del _owners[identity]

    def _refuse(self, text: str, code: str = "unsaved_change") -> NoReturn:
        self._task._parts.refuse(TaskFailed(f"{self._name!r} {text}", code=code, permanent=True))


def _detach(error: Exception) -> Any:
    if isinstance(error, TaskFailed) and isinstance(data := error.data, dict) and _KEY in data:
        error.data = data["data"]
        return data[_KEY]
    return vars(error).pop(_KEY, None)


def _place(root: str, change: Change) -> str:
    keys = [] if isinstance(change.before.value, list) else [*change.written, *change.dropped][:1]
    return _path(root, (*change.before.path, *keys))


def _path(root: str, path: tuple[Any, ...]) -> str:
    steps = (f".{key}" if isinstance(key, str) and key.isidentifier() else f"[{key!r:.60}]" for key in path)
    return root + "".join(steps)
