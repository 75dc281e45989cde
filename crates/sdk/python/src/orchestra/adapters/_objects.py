"""Results of tools and models as JSON that names their classes, for frameworks that do not declare them.

Saved data never makes a worker import anything. It chooses among the loaded models, dataclasses and `LEAVES`.
A class that merely has a schema for Pydantic is not among them: validating an `ImportString` imports what it is given.
"""

from __future__ import annotations

import base64
import dataclasses
import math
import re
import sys
from collections import deque
from collections.abc import Callable, Iterator
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import cache, reduce
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from pathlib import PurePath
from types import MappingProxyType, SimpleNamespace
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from pydantic import AnyUrl, BaseModel, ByteSize, NameEmail, Secret, SecretBytes, SecretStr, TypeAdapter
from pydantic.networks import _BaseMultiHostUrl
from pydantic_core import MultiHostUrl, TzInfo, Url

from ..failure import TaskFailed

_CLASS = "$class"
_BASES: tuple[type, ...] = (str, list, dict, int, float, bytes)
_COLLECTIONS = (tuple, set, frozenset)
_TIMES = (datetime, date, time, timedelta)
_URLS = (AnyUrl, _BaseMultiHostUrl, Url, MultiHostUrl)
_ADDRESSES = (IPv4Address, IPv4Network, IPv6Address, IPv6Network)
# Their constructors take their `str`.
_TEXTS = (*_URLS, *_ADDRESSES, ByteSize, Decimal, Fraction, PurePath, UUID, ZoneInfo, complex)
# The arguments from which their constructors make them again.
_ARGUMENTS: dict[type, Callable[[Any], list[Any]]] = {
    NameEmail: lambda address: [address.name, address.email],
    re.Pattern: lambda pattern: [pattern.pattern, pattern.flags],
    range: lambda numbers: [numbers.start, numbers.stop, numbers.step],
    timezone: lambda zone: [zone.utcoffset(None)],
    bytearray: lambda data: [bytes(data)],
    deque: lambda queue: [list(queue), queue.maxlen],
}
LEAVES: tuple[type, ...] = (*_TIMES, *_TEXTS, Enum)
_EMPTY = (list, dict)
_INTEGERS = range(-(1 << 63), 1 << 64)
_adapter: Callable[[type], TypeAdapter[Any]] = cache(TypeAdapter)


class Unsavable(TaskFailed):
    def __init__(self, kind: type) -> None:
        text = (
            f"a result has a value of the type {kind.__qualname__}, which cannot be saved; "
            "expected JSON, bytes, Pydantic models with the usual types of fields, or dataclasses of a module"
        )
        if issubclass(kind, Secret | SecretStr | SecretBytes):
            text = (
                f"a result has a {kind.__qualname__}, which is not saved because the session's events would show it; "
                "return a name under which the secret can be fetched"
            )
        super().__init__(text, code="malformed_output", permanent=True)


def dump(value: Any) -> Any:
    """Raises `Unsavable`."""
    kind = type(value)
    if value is None or kind in (str, bool) or (kind is int and value in _INTEGERS):
        return value
    if kind is float and math.isfinite(value):
        return value
    if kind is list:
        return [dump(member) for member in value]
    if kind is dict and _CLASS not in value and all(type(key) is str for key in value):
        return {key: dump(member) for key, member in value.items()}
    # A subclass such as `defaultdict` comes back as its base, because its constructor is unknown.
    for base in _BASES:
        if isinstance(value, base) and kind is not base and not isinstance(value, LEAVES):
            return dump(base(value))
    if kind is MappingProxyType:
        return dump(dict(value))
    if kind is TzInfo:
        return dump(timezone(value.utcoffset(None)))
    if isinstance(value, _TIMES) and not isinstance(value, Enum):
        return _dump_time(value)
    name = name_of(kind)
    if find(name) is None:
        raise Unsavable(kind)
    return {_CLASS: name, "value": _content(value)}


def _dump_time(value: Any) -> Any:
    kind = next(base for base in _TIMES if isinstance(value, base))
    saved = {_CLASS: name_of(kind), "value": _adapter(kind).dump_python(value, mode="json")}
    # With only its offset, a time would not follow daylight saving.
    zone = value.tzinfo.key if kind is datetime and isinstance(value.tzinfo, ZoneInfo) else None
    return {**saved, "zone": zone} if zone else saved


def _content(value: Any) -> Any:
    if isinstance(value, Enum):
        return dump(value.value)
    if isinstance(value, BaseModel):
        fields = {**vars(value), **(value.model_extra or {})}
        # What the class would fill in by itself is left out: that is most of a message.
        return dump({name: field for name, field in fields.items() if not _is_default(value, name, field)})
    if (names := _field_names(type(value))) is not None:
        return dump({name: getattr(value, name) for name in names})
    if type(value) is dict:
        return [[dump(key), dump(member)] for key, member in value.items()]
    if type(value) in _COLLECTIONS or (isinstance(value, tuple) and hasattr(value, "_make")):
        return dump(list(value))
    if isinstance(value, _TEXTS):
        return str(value)
    if type(value) in _ARGUMENTS:
        return dump(_ARGUMENTS[type(value)](value))
    if type(value) is SimpleNamespace:
        return dump(vars(value))
    if type(value) is bytes:
        return base64.b64encode(value).decode()
    if type(value) in (int, float):
        return str(value)
    raise Unsavable(type(value))


def _field_names(kind: Any) -> list[str] | None:
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    # A tool of LangChain hands off with it. It is a dataclass in all but name.
    return list(kind.__slots__) if name_of(kind) == "langgraph.types:Send" else None


def _is_default(model: BaseModel, name: str, value: object) -> bool:
    field = type(model).model_fields.get(name)
    if field is None or name in model.model_fields_set:
        return False
    if field.default_factory in _EMPTY:
        return type(value) is field.default_factory and not value
    return type(value) is type(field.default) and value == field.default


def load(saved: Any) -> Any:
    if isinstance(saved, list):
        return [load(member) for member in saved]
    if not isinstance(saved, dict):
        return saved
    if _CLASS not in saved:
        return {key: load(member) for key, member in saved.items()}
    kind: Any = find(saved[_CLASS]) or object
    content = load(saved["value"])
    if issubclass(kind, (Enum, *_TEXTS)):
        return kind(content)
    if issubclass(kind, BaseModel):
        # Pydantic would spend a tenth of a millisecond on the signature of each of these factories.
        factories: dict[str, Any] = {name: field.default_factory for name, field in kind.model_fields.items()}
        empty = {name: factory() for name, factory in factories.items() if factory in _EMPTY}
        # The fields were valid, and validators that change them must not do so twice.
        return kind.model_construct(_fields_set=set(content), **{**empty, **content})
    if _field_names(kind) is not None:
        built = object.__new__(kind)
        for name, field in content.items():
            object.__setattr__(built, name, field)
        return built
    if issubclass(kind, _TIMES):
        moment = _adapter(kind).validate_python(content)
        return moment.astimezone(ZoneInfo(saved["zone"])) if "zone" in saved else moment
    if kind in _ARGUMENTS:
        return (re.compile if kind is re.Pattern else kind)(*content)
    if kind is SimpleNamespace:
        return SimpleNamespace(**content)
    if kind is bytes:
        return base64.b64decode(content)
    if kind in (int, float, dict) or issubclass(kind, _COLLECTIONS):
        return getattr(kind, "_make", kind)(content)
    text = f"a saved result has the type {saved[_CLASS]}, which this worker has not loaded"
    raise TaskFailed(text, code="unexpected_result", permanent=True)


def name_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def find(name: str) -> type | None:
    module, _, path = name.partition(":")
    found = reduce(lambda owner, member: getattr(owner, member, None), path.split("."), sys.modules.get(module))
    if isinstance(found, type):
        return found
    # A generic model, or a model or an enum that a function has defined.
    return next((kind for base in (BaseModel, Enum) for kind in _with_subclasses(base) if name_of(kind) == name), None)


def _with_subclasses(kind: type[object]) -> Iterator[type]:
    """Newest first."""
    for subclass in reversed(type.__subclasses__(kind)):
        yield from _with_subclasses(subclass)
    yield kind
