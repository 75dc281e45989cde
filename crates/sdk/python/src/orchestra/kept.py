"""Exceptions that keep their type in later runs of a handler.

Saved data never makes a worker import or call anything: it only chooses among the subclasses of what the handler names.
"""

from __future__ import annotations

import contextlib
import json
from typing import Any

from .failure import TaskFailed, class_name, cut, members_of, named_class, subclasses, text_of
from .values import small_json

# The data of one exception gives up its longest values to stay below this.
_BYTES_MAX = 32 << 10
_TEXT_BYTES_MAX = 1024
_MEMBERS_MAX = 16
_KEY = "python_exception"


Exceptions = tuple[type[BaseException], ...]


def keeps_type(error: BaseException, raises: Exceptions) -> bool:
    """`TaskFailed` and its subclasses do so in a way of their own."""
    return isinstance(error, raises) and not isinstance(error, TaskFailed)


def pack(error: BaseException, raises: Exceptions) -> str:
    """The JSON text that is saved with the failure of a part, or an empty one."""
    if keeps_type(error, raises):
        return small_json({_KEY: _pack(error, _BYTES_MAX)})
    return small_json(error.data) if isinstance(error, TaskFailed) and error.data is not None else ""


def _pack(error: BaseException, room: int) -> dict[str, Any]:
    text, members = cut(text_of(error), min(_TEXT_BYTES_MAX, room // 8)), members_of(error)[:_MEMBERS_MAX]
    packed: dict[str, Any] = {"classes": [class_name(kind) for kind in type(error).__mro__[:-1]], "args": [text]}
    if members and room > _TEXT_BYTES_MAX:
        packed["args"] = [cut(getattr(error, "message", text), _TEXT_BYTES_MAX)]
        packed["members"] = [_pack(member, room // 2 // len(members)) for member in members]
        room //= 2
    values = dict(vars(error))
    if isinstance(error, OSError) and error.filename is not None:
        values["filename"] = error.filename
    sizes = {name: len(json.dumps([name, value])) for name, value in values.items() if small_json(value)}
    if small_json(error.args) and (size := len(json.dumps(error.args))) <= room // 2:
        packed["args"], room = error.args, room - size
    packed["attributes"] = {}
    for name in sorted(sizes, key=sizes.__getitem__):
        if (room := room - sizes[name]) >= 0:
            packed["attributes"][name] = values[name]
    return packed


def unpack(failed: TaskFailed, data_json: str, raises: Exceptions) -> BaseException:
    """What to raise for a saved failure: a copy of the exception, of its class or else of the nearest one that exists
    and can be made. If that is none of `raises`, it is `failed`, with its data."""
    data = json.loads(data_json or "null")
    if isinstance(data, dict) and _KEY in data:
        packed = data[_KEY]
    elif data is None and named_class(failed):
        # A failure that was saved without data still has its class and its text.
        packed = {"classes": [named_class(failed)], "args": [str(failed).partition(": ")[2]], "attributes": {}}
    else:
        if data is not None:
            vars(failed)["data"] = data
        return failed
    copy = _unpack(packed, raises)
    if copy is None or not keeps_type(copy, raises):
        return failed
    copy.__cause__ = failed
    return copy


def _unpack(packed: dict[str, Any], bases: Exceptions) -> BaseException | None:
    known = {class_name(kind): kind for base in bases for kind in (base, *subclasses(base))}
    args = list(packed["args"])
    if "members" in packed:
        args.append([_unpack(member, (BaseException,)) for member in packed["members"]])
    for kind in filter(None, map(known.get, packed["classes"])):
        # The parameters of other constructors are unknown.
        with contextlib.suppress(Exception):
            error = kind(*args) if kind.__module__ == "builtins" else kind.__new__(kind, *args)
            error.args = tuple(args)
            for name, value in packed["attributes"].items():
                object.__setattr__(error, name, value)
            return error
    return None
