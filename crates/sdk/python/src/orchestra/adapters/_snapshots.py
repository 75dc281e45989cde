"""The objects that can be reached from a root, what has changed in them, and the same change made to other objects.

Changes are stored as a list of objects. Each is either found `at` a path from the root or is new and has a `class`, and
may have members to `set` and to `drop`. The value `[N]` is object N of that list, so what was one object stays one.
"""

from __future__ import annotations

import dataclasses
import inspect
import io
import itertools
import sys
from collections import ChainMap, Counter, OrderedDict, UserDict, UserList, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, cached_property
from types import MemberDescriptorType, SimpleNamespace
from typing import Any

from pydantic import BaseModel

from ..task import Task
from ..worker import Worker
from . import _objects

_SCALARS = frozenset((type(None), bool, int, float, str, bytes))
_CONTAINERS = (dict, list, set, deque)
# Their constructors need no arguments.
_PLAIN = (*_CONTAINERS, OrderedDict, Counter)
_RECORDS = (BaseModel, SimpleNamespace, ChainMap, UserDict, UserList)
_RESOURCE_METHODS = ("close", "aclose", "acquire", "__enter__", "__aenter__")
_ABSENT = object()


class Unsavable(Exception):
    def __init__(self, value: object) -> None:
        self.value = value
        self.path: tuple[Any, ...] = ()


@dataclass(eq=False, slots=True)
class _Entry:
    value: Any
    path: tuple[Any, ...]
    members: dict[Any, Any]
    is_internal: bool
    """Whether it lies in a private attribute, or in a client or a pool."""


@dataclass(eq=False)
class Change:
    """What has happened to one object."""

    before: _Entry
    written: dict[Any, Any]
    dropped: list[Any]

    def overlaps(self, other: Change) -> bool:
        """Whether this could be the other one, or some of it, made once more."""
        if self.before.value is not other.before.value:
            return False
        if not isinstance(self.before.value, list | deque):
            return not {*self.written, *self.dropped}.isdisjoint([*other.written, *other.dropped])
        if all(min([*one.written, *one.dropped]) == len(one.before.members) for one in (self, other)):
            return any(appended in other.written.values() for appended in self.written.values())
        return True


class Snapshot:
    def __init__(self, root: object) -> None:
        self.root = root
        self.entries: dict[int, _Entry] = {}
        left: deque[tuple[Any, tuple[Any, ...], bool]] = deque([(root, (), False)])
        while left:
            value, path, is_internal = left.popleft()
            if id(value) in self.entries:
                continue
            entry = self.entries[id(value)] = _Entry(value, path, _members(value), is_internal)
            for key, member in entry.members.items():
                if type(member) not in _SCALARS:
                    left.append((member, (*path, key), _is_internal(entry, key)))

    def changes(self, after: Snapshot) -> Iterator[Change]:
        for identity, entry in self.entries.items():
            if identity not in after.entries:
                continue
            old, new = entry.members, after.entries[identity].members
            written = {key: value for key, value in new.items() if not _is_same(old.get(key, _ABSENT), value)}
            dropped = [key for key in old if key not in new]
            if isinstance(entry.value, dict) and list(new) != [key for key in {**old, **new} if key in new]:
                # The order of its keys has changed.
                written, dropped = new, list(old)
            if written or dropped:
                yield Change(entry, written, dropped)


class Encoder:
    """Makes JSON of the changes between two snapshots."""

    def __init__(self, before: Snapshot, after: Snapshot) -> None:
        self._before, self._after = before, after
        self._numbers: dict[int, int] = {}
        self.objects: list[dict[str, Any]] = []

    def add(self, change: Change) -> None:
        """Raises `Unsavable`."""
        entry, written, has_connected = change.before, {}, False
        for key, value in change.written.items():
            count = len(self.objects)
            try:
                if not is_data(type(entry.value)):
                    raise Unsavable(entry.value)
                written[key] = [_dump(key), self._encode(value)]
            except (Unsavable, RecursionError) as error:
                unsavable = error if isinstance(error, Unsavable) else Unsavable(value)
                del self.objects[count:]
                self._numbers = {identity: number for identity, number in self._numbers.items() if number < count}
                # A connection that is opened on demand will be opened again.
                if not (_is_internal(entry, key) and _is_resource(type(unsavable.value))):
                    unsavable.path = (*entry.path, key) if is_data(type(entry.value)) else entry.path
                    raise unsavable from None
                has_connected = True
        if has_connected:
            # So a flag must not say that it is open.
            flags = [key for key, (_, value) in written.items() if value is True and _is_internal(entry, key)]
            written = {key: member for key, member in written.items() if key not in flags}
            if isinstance(entry.value, list | deque):
                return
        dropped = [_dump(key) for key in change.dropped]
        self.objects[self._number(entry.value)].update(set=list(written.values()), drop=dropped)

    def _encode(self, value: object) -> Any:
        if not is_data(type(value)):
            try:
                return _dump(value)
            except Unsavable:
                if id(value) not in self._before.entries:
                    raise
        return [self._number(value)]

    def _number(self, value: Any) -> int:
        if id(value) in self._numbers:
            return self._numbers[id(value)]
        kind, number = type(value), self._numbers.setdefault(id(value), len(self.objects))
        saved: dict[str, Any] = {}
        self.objects.append(saved)
        if (old := self._before.entries.get(id(value))) is not None:
            saved["at"] = [_dump(key) for key in old.path]
        elif _is_creatable(kind) and _objects.find(_objects.name_of(kind)) and not getattr(value, "maxlen", None):
            members = self._after.entries[id(value)].members
            saved["class"] = _objects.name_of(kind)
            saved["set"] = [[_dump(key), self._encode(member)] for key, member in members.items()]
        else:
            raise Unsavable(value)
        return number


def apply(root: object, saved: list[dict[str, Any]], is_exempt: Callable[[object], bool]) -> list[object]:
    """Makes saved changes, except to exempt objects and what is in them, and returns the objects that it has changed.
    Raises `LookupError`, `AttributeError` or `TypeError` if the root has another shape than it had."""
    # All are found before any is changed, because a change can move them.
    found = [_find(root, one["at"], is_exempt) if "at" in one else (_create(one["class"]), False) for one in saved]

    def decode(value: Any) -> Any:
        if not isinstance(value, list):
            return _objects.load(value)
        if (target := found[value[0]][0]) is _ABSENT:
            raise LookupError(saved[value[0]]["at"])
        return target

    changed = []
    for one, (target, is_skipped) in zip(saved, found, strict=True):
        if "set" in one and not is_skipped:
            written = [(_objects.load(key), decode(value)) for key, value in one["set"]]
            _write(target, written, _objects.load(one.get("drop", [])))
            changed += [target] if "at" in one else []
    return changed


def _find(value: Any, path: list[Any], is_exempt: Callable[[object], bool]) -> tuple[Any, bool]:
    is_skipped = is_exempt(value)
    for key in _objects.load(path):
        try:
            value = (
                value[key] if isinstance(value, dict | list | deque | tuple) else object.__getattribute__(value, key)
            )
        except (LookupError, AttributeError):
            if not is_skipped:
                raise
            return _ABSENT, True
        is_skipped = is_skipped or is_exempt(value)
    return value, is_skipped


def _create(name: str) -> Any:
    kind: Any = _objects.find(name)
    if kind is None or not _is_creatable(kind):
        raise LookupError(name)
    return kind() if kind in (*_PLAIN, SimpleNamespace) else object.__new__(kind)


def _write(target: Any, written: list[tuple[Any, Any]], dropped: list[Any]) -> None:
    if isinstance(target, list | deque):
        while dropped and len(target) > min(dropped):
            target.pop()
        for index, value in written:
            if index == len(target):
                target.append(value)
            else:
                target[index] = value
    elif isinstance(target, set):
        target.difference_update(dropped)
        target.update(key for key, _ in written)
    elif isinstance(target, dict):
        for key in dropped:
            target.pop(key, None)
        for key, value in written:
            target[key] = value
    elif is_data(type(target)):
        for name in _members(target).keys() & dropped:
            object.__delattr__(target, name)
        for name, value in written:
            object.__setattr__(target, name, value)
    else:
        raise TypeError(type(target).__qualname__)


def _members(value: Any) -> dict[Any, Any]:
    """Each container is copied in one call, because a tool in a thread may be changing it."""
    # `isinstance` would wake a lazy proxy.
    kind: type = type(value)
    if issubclass(kind, dict):
        return dict(list(value.items()))
    if issubclass(kind, list | deque | tuple):
        return dict(enumerate(list(value)))
    if issubclass(kind, set):
        return dict.fromkeys(list(value))
    if is_data(kind):
        slots, caches = _attributes(kind)
        members = {**getattr(value, "__dict__", {}), **{name: getattr(value, name, _ABSENT) for name in slots}}
        return {name: member for name, member in members.items() if member is not _ABSENT and name not in caches}
    # These are data too, but all that can be done about a change is to notice it.
    if issubclass(kind, io.StringIO | io.BytesIO) and not value.closed:
        return {"": value.getvalue()}
    is_mutable = hasattr(kind, "__array__") or kind in (bytearray, itertools.count)
    return {"": repr(value)} if is_mutable else {}


def _is_same(old: object, new: object) -> bool:
    return old is new or (type(old) is type(new) and type(old) in _SCALARS and old == new)


def _is_internal(owner: _Entry, key: object) -> bool:
    is_private = isinstance(key, str) and key.startswith("_") and not isinstance(owner.value, dict)
    # A root is a context even if it can be closed.
    return owner.is_internal or is_private or (bool(owner.path) and _is_resource(type(owner.value)))


def _dump(value: object) -> Any:
    try:
        return _objects.dump(value)
    except (_objects.Unsavable, RecursionError):
        raise Unsavable(value) from None


def _by_class(function: Callable[[type], Any]) -> Callable[[type], Any]:
    return cache(function)


@_by_class
def is_data(kind: type) -> bool:
    """Whether the members of a class are looked at. A library's client changes inside whenever it is used."""
    if issubclass(kind, _CONTAINERS):
        return True
    if issubclass(kind, (type, tuple, frozenset, *_SCALARS, *_objects.LEAVES)):
        return False
    for base in kind.__mro__:
        if not _is_own(base) and (_is_resource(base) or any(map(inspect.iscoroutinefunction, vars(base).values()))):
            return False
    return _is_own(kind) or dataclasses.is_dataclass(kind) or issubclass(kind, _RECORDS)


def may_change(root: object) -> bool:
    return type(root) not in _SCALARS


def _is_creatable(kind: type) -> bool:
    return kind in _PLAIN if issubclass(kind, _CONTAINERS) else is_data(kind) and not issubclass(kind, BaseException)


@_by_class
def _is_resource(kind: type) -> bool:
    return any(callable(getattr(kind, name, None)) for name in _RESOURCE_METHODS)


@_by_class
def _attributes(kind: type) -> tuple[list[str], list[str]]:
    """The names of the slots, and those of the values that are computed on demand."""
    members = {name: member for base in reversed(kind.__mro__) for name, member in vars(base).items()}
    slots = [name for name, member in members.items() if isinstance(member, MemberDescriptorType)]
    caches = [name for name, member in members.items() if isinstance(member, cached_property)]
    return [name for name in slots if name != "__dict__"], caches


@_by_class
def _is_own(kind: type) -> bool:
    """Whether a class is the application's. If that is installed like a library, it is one that uses this SDK."""
    package = str(kind.__module__).partition(".")[0]
    if package in ("orchestra", *sys.stdlib_module_names):
        return False
    file = getattr(sys.modules.get(kind.__module__), "__file__", None) or ""
    if package == "__main__" or (file and "-packages" not in file):
        return True
    modules = [module for name, module in list(sys.modules.items()) if name.partition(".")[0] == package]
    used = (Worker, Task, sys.modules["orchestra"])
    return any(vars(module).get(one.__name__) is one for module in modules if module for one in used)
