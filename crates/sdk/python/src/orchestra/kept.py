"""Exceptions that keep their type in later runs of a handler.

Saved data never makes a worker import or call anything: it only chooses among the subclasses of what the handler names.
"""

from __future__ import annotations

import contextlib
import json
from typing import Any

from .failure import class_name, cut, members_of, subclasses, text_of
from .values import is_plain

# The data of one exception gives up its longest values to stay below this.
_BYTES_MAX = 32 << 10
_TEXT_BYTES_MAX = 1024
_MEMBERS_MAX = 16


def pack(error: BaseException) -> str:
    """The JSON text from which `unpack` makes a copy."""
    return json.dumps(_pack(error, _BYTES_MAX))


def _pack(error: BaseException, room: int) -> dict[str, Any]:
    text, members = cut(text_of(error), min(_TEXT_BYTES_MAX, room // 8)), members_of(error)[:_MEMBERS_MAX]
    packed: dict[str, Any] = {"classes": [class_name(kind) for kind in type(error).__mro__[:-2]], "args": [text]}
    if members and room > _TEXT_BYTES_MAX:
        packed["args"] = [cut(getattr(error, "message", text), _TEXT_BYTES_MAX)]
        packed["members"] = [_pack(member, room // 2 // len(members)) for member in members]
        room //= 2
    values = {name: value for name, value in vars(error).items() if not name.startswith("_")}
    if isinstance(error, OSError) and error.filename is not None:
        values["filename"] = error.filename
    sizes = {name: len(json.dumps([name, value])) for name, value in values.items() if is_plain(value)}
    if is_plain(error.args) and (size := len(json.dumps(error.args))) <= room // 2:
        packed["args"], room = error.args, room - size
    packed["attributes"] = {}
    for name in sorted(sizes, key=sizes.__getitem__):
        if (room := room - sizes[name]) >= 0:
            packed["attributes"][name] = values[name]
    return packed


def unpack(data_json: str, summary: str, bases: tuple[type[BaseException], ...]) -> BaseException | None:
    """A copy of an exception: of its class, or else of the nearest one that exists and can be made. `None` if that is
    none of `bases`."""
    if not data_json:
        # A failure that was saved without data still names its class and has its text.
        name, _, text = summary.partition(": ")
        kinds = [class_name(kind) for base in bases for kind in (base, *subclasses(base)) if kind.__name__ == name]
        return _unpack({"classes": kinds, "args": [text], "attributes": {}}, bases) if kinds else None
    with contextlib.suppress(ValueError, TypeError, KeyError):
        return _unpack(json.loads(data_json), bases)
    return None


def _unpack(packed: dict[str, Any], bases: tuple[type[BaseException], ...]) -> BaseException | None:
    known = {class_name(kind): kind for base in bases for kind in (base, *subclasses(base))}
    args = list(packed["args"])
    if "members" in packed:
        args.append([_unpack(member, (BaseException,)) for member in packed["members"]])
    for kind in filter(None, map(known.get, [*packed["classes"], class_name(BaseException)])):
        # The parameters of other constructors are unknown.
        with contextlib.suppress(Exception):
            error = kind(*args) if kind.__module__ == "builtins" else kind.__new__(kind, *args)
            error.args = tuple(args)
            for name, value in packed["attributes"].items():
                object.__setattr__(error, name, value)
            return error
    return None
