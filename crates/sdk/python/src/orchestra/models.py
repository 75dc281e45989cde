"""Dataclasses and Pydantic models as JSON, and JSON as the types of annotations. Pydantic itself is never imported."""

from __future__ import annotations

import dataclasses
import enum
import functools
import inspect
import json
import types
import typing
from collections import abc
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import PurePath
from typing import TYPE_CHECKING, Any, Literal
from uuid import UUID

from .files import Binary, File

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    Returned = TypeVar("Returned", default=Any)
else:
    Returned = typing.TypeVar("Returned")

# What JSON lacks, and the field of a dataclass may hold all the same: its annotation says how to get it back.
FIELD_TYPES = (enum.Enum, date, time, timedelta, UUID, Decimal, PurePath, set, frozenset)
UNIONS = (typing.Union, types.UnionType)
LISTS = (list, set, frozenset, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable, abc.Set)
OBJECTS = (dict, abc.Mapping, abc.MutableMapping)
# The usual annotations, which need no closer look.
_PLAIN = (None, str, int, float, bool, dict, list, Any)


class Mismatch(ValueError):
    """A value does not have the expected type."""


def is_pydantic(kind: object) -> bool:
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


def is_model(kind: object) -> bool:
    return is_pydantic(kind) or (isinstance(kind, type) and kind is not File and dataclasses.is_dataclass(kind))


def dump(value: Any) -> Any:
    """What stands for a value in JSON, one level deep."""
    if isinstance(value, File | Binary):
        return (value if isinstance(value, File) else File(value)).to_json()
    if is_pydantic(type(value)):
        return value.model_dump(mode="json", round_trip=True)
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, enum.Enum):
        return value.value
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    # The order of a set differs between processes, and a repeated start must have the same input.
    return sorted(value, key=repr) if isinstance(value, set | frozenset) else str(value)


def unwrap(kind: Any) -> Any:
    """The type behind `Annotated`, `NewType`, `Required` and aliases."""
    origin = typing.get_origin(kind)
    if origin is typing.Annotated or getattr(origin, "_name", "") in ("Required", "NotRequired"):
        return unwrap(typing.get_args(kind)[0])
    if type(kind).__name__ == "TypeAliasType":
        return unwrap(kind.__value__)
    return unwrap(kind.__supertype__) if isinstance(kind, typing.NewType) else type(None) if kind is None else kind


def is_typed_dict(kind: object) -> bool:
    # `typing` does not know those of `typing_extensions`.
    return isinstance(kind, type) and hasattr(kind, "__required_keys__")


@functools.lru_cache(maxsize=1024)
def members(kind: Any) -> dict[str, tuple[Any, bool]]:
    """The fields of a dataclass or a `TypedDict`: their types, and whether they are required."""
    try:
        hints = typing.get_type_hints(kind, localns={kind.__name__: kind}, include_extras=True)
    except NameError as error:
        raise Mismatch(f"cannot read the annotations of {kind.__name__}: {error}; define it in a module") from None
    if is_typed_dict(kind):
        return {name: (hint, name in kind.__required_keys__) for name, hint in hints.items()}
    return {
        field.name: (hints[field.name], field.init and field.default is field.default_factory is dataclasses.MISSING)
        for field in dataclasses.fields(kind)
    }


def load(kind: Any, value: Any, path: str = "$") -> Any:
    """Builds a value of a type from JSON. Raises `Mismatch`."""
    kind = unwrap(kind)
    if kind is Any or kind is object or isinstance(kind, typing.TypeVar | typing.ForwardRef | str):
        return value
    origin, arguments = typing.get_origin(kind) or kind, typing.get_args(kind)
    if origin in UNIONS:
        return _load_union(arguments, value, path)
    try:
        if origin is Literal:
            return next(one for one in arguments if (one.value if isinstance(one, enum.Enum) else one) == value)
        if is_pydantic(origin):
            return origin.model_validate_json(json.dumps(value), by_alias=True, by_name=True)
        if isinstance(value, dict) and (is_model(origin) or is_typed_dict(origin)):
            return _load_fields(origin, dict(zip(getattr(origin, "__parameters__", ()), arguments)), value, path)  # noqa: B905
        if isinstance(value, dict) and origin in OBJECTS:
            key_kind, inner = arguments or (Any, Any)
            return {load(key_kind, key, path): load(inner, one, f"{path}.{key}") for key, one in value.items()}
        if isinstance(value, list) and (origin in LISTS or origin is tuple):
            is_fixed = origin is tuple and arguments and arguments[-1] is not ...
            kinds = arguments if is_fixed else (arguments or (Any,))[:1] * len(value)
            items = [load(*pair, f"{path}[{index}]") for index, pair in enumerate(zip(kinds, value, strict=True))]
            return set(items) if origin is abc.Set else items if inspect.isabstract(origin) else origin(items)
        return _load_leaf(origin, value)
    except Mismatch:
        raise
    except (ValueError, TypeError, ArithmeticError, StopIteration) as error:
        name = kind.__name__ if isinstance(kind, type) else kind
        raise Mismatch(f"{path}: expected {name}, got {value!r:.60}{f': {error}' if str(error) else ''}") from None


def _load_leaf(kind: Any, value: Any) -> Any:
    if type(value) is kind:
        return value
    # Beyond 2⁵³, a float is no exact integer, and an integer may be no exact float.
    if kind in (float, timedelta) and type(value) in (int, float) and float(value) == value:
        return float(value) if kind is float else timedelta(seconds=value)
    if kind is int and type(value) is float and value.is_integer() and abs(value) < 1 << 53:
        return int(value)
    if kind in (File, bytes):
        return File.from_json(value) if kind is File else File.from_json(value).data
    if kind in (date, datetime, time) and isinstance(value, str):
        # Python 3.10 does not read the `Z`.
        return kind.fromisoformat(value.replace("Z", "+00:00"))
    if issubclass(kind, enum.Enum) or (issubclass(kind, UUID | Decimal | PurePath) and isinstance(value, str)):
        return kind(value)
    raise TypeError


def _load_union(kinds: tuple[Any, ...], value: Any, path: str) -> Any:
    def distance(kind: Any) -> int:
        """A dataclass ignores fields that it does not know, so the one that knows most goes first."""
        if not isinstance(value, dict) or not is_model(kind):
            return int(type(value) is not kind)
        return len(value.keys() ^ (kind.model_fields if is_pydantic(kind) else members(kind)).keys())

    problems = []
    for kind in sorted(map(unwrap, kinds), key=distance):
        try:
            return load(kind, value, path)
        except Mismatch as problem:
            problems.append(str(problem))
    raise Mismatch("; or ".join(problems))


def _load_fields(kind: Any, variables: dict[Any, Any], value: dict[str, Any], path: str) -> Any:
    fields = {}
    for name, (hint, is_required) in members(kind).items():
        if name in value:
            fields[name] = load(_substitute(hint, variables), value[name], f"{path}.{name}")
        elif is_required:
            raise Mismatch(f"{path}: {kind.__name__} needs the field {name!r}")
    if is_typed_dict(kind):
        return {**value, **fields}
    later = {name: fields.pop(name) for name in list(fields) if not kind.__dataclass_fields__[name].init}
    built = kind(**fields)
    for name, member in later.items():
        object.__setattr__(built, name, member)
    return built


def _substitute(hint: Any, variables: dict[Any, Any]) -> Any:
    """Puts the arguments of a generic dataclass in the place of its variables."""
    if isinstance(hint, typing.TypeVar):
        return variables.get(hint, Any)
    used = getattr(hint, "__parameters__", ()) if variables and typing.get_origin(hint) else ()
    return hint[tuple(variables.get(one, Any) for one in used)] if used else hint


def returned_model(function: Callable[..., Any]) -> Any:
    """The type that a function is declared to return if a model is part of that, and otherwise `None`."""
    while isinstance(function, functools.partial):
        function = function.func
    if isinstance(function, type):
        return function if is_model(function) else None
    if not hasattr(function, "__qualname__") and callable(function):
        function = type(function).__call__
    try:
        kind = function.__annotations__.get("return")
        if isinstance(kind, str):
            kind = eval(_compiled(kind), inspect.unwrap(function).__globals__)
        if kind in _PLAIN:
            return None
        origin: object = typing.get_origin(kind)
        if origin in (abc.Awaitable, abc.Coroutine):
            kind = typing.get_args(kind)[-1]
        return kind if _has_model(kind) else None
    except Exception:
        # Annotations are not ours, and need not be valid at run time.
        return None


@functools.lru_cache(maxsize=1024)
def _compiled(annotation: str) -> types.CodeType:
    return compile(annotation, "<annotation>", "eval")


def _has_model(kind: Any) -> bool:
    kind = unwrap(kind)
    return is_model(typing.get_origin(kind) or kind) or any(map(_has_model, typing.get_args(kind)))
