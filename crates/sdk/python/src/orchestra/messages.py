"""Between protobuf messages and the dataclasses of `types`: `x_json` is the value `x`, and `x_ms` the duration `x`."""

from __future__ import annotations

import dataclasses
import json
import keyword
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, TypeVar

from . import errors, types
from .connection import Error, message
from .durations import to_millis
from .models import Mismatch, load
from .sessions import Budget, budget_fields
from .values import NotJson, TooLarge, to_json

_T = TypeVar("_T")


class _Unsendable(TypeError, ValueError):
    """A value would not arrive as it is. Callers may expect the errors of `json.dumps`, or those of the cluster."""


class _InvalidValue(errors.InvalidRequest, _Unsendable):
    pass


class _LongNumber(errors.NumberTooLong, _Unsendable):
    pass


async def encode(value: object, what: str) -> str:
    """The JSON text of a value in a request."""
    try:
        return await to_json(value)
    except NotJson as error:
        kind = _LongNumber if error.code == _LongNumber.code else _InvalidValue
        raise kind(error.code, f"{what} is not JSON: {error}") from None
    except TooLarge as error:
        raise Error("too_large", f"{what} {error}") from None


def build(kind: Any, value: Any, what: str) -> Any:
    """A value of a response as an instance of `kind`, or as it is for `None`."""
    try:
        return value if kind is None else load(kind, value)
    except Mismatch as error:
        raise Error("unexpected_result", f"{what} has another type: {error}") from None


def _attribute(name: str) -> str:
    return name.removesuffix("_json").removesuffix("_ms") + "_" * keyword.iskeyword(name)


async def to_fields(name: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """The fields of a message. Those that are `None` are left out."""
    fields: dict[str, Any] = {}
    for field in message(name).DESCRIPTOR.fields:
        attribute = _attribute(field.name)
        if (value := values.get(attribute)) is None:
            continue
        if field.name.endswith("_json"):
            value = await encode(value, f"the {attribute}")
        elif field.name.endswith("_ms"):
            value = to_millis(attribute, value)
        elif isinstance(value, Budget):
            value = budget_fields(value)
        elif dataclasses.is_dataclass(value):
            value = await to_fields(field.message_type.name, vars(value))
        elif field.message_type and isinstance(value, list):
            value = [await to_fields(field.message_type.name, vars(one)) for one in value]
        fields[field.name] = value
    return fields


def from_message(kind: type[_T], received: Any) -> _T:
    values = {}
    for field, value in received.ListFields():
        if field.name.endswith("_json"):
            value = json.loads(value)
        elif field.name.endswith("_ms"):
            value = timedelta(milliseconds=value)
        elif field.message_type and field.message_type.GetOptions().map_entry:
            value = dict(value)
        elif hasattr(value, "extend"):
            value = [_nested(one) for one in value] if field.message_type else list(value)
        elif field.message_type:
            value = _nested(value)
        values[_attribute(field.name)] = value
    if kind is Budget:
        values["cost_usd"] = values.pop("cost_microusd", 0) / 1_000_000
    return kind(**values)


def _nested(received: Any) -> Any:
    return from_message(getattr(types, received.DESCRIPTOR.name), received)
