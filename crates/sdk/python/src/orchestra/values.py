"""Values as JSON. What JSON or the cluster would change is refused.

Large values are converted in a thread. The C code of `json` would keep the interpreter's lock there for seconds, and so
stop the event loop all the same. That is why those conversions pass through Python code now and then.
"""

from __future__ import annotations

import json
import math
from itertools import islice
from typing import Any

from .files import Binary, File
from .models import FIELD_TYPES, dump, is_model
from .threads import in_thread

# Maximum size of a value as JSON. The cluster accepts no more.
VALUE_BYTES_MAX = 64 << 20
# The same for what describes a result: the data of a failure, or the input of a part.
SMALL_BYTES_MAX = 64 << 10
# A value of exactly such a type comes back from JSON as it is, and nobody can change it meanwhile.
SCALARS = frozenset({str, int, float, bool, type(None)})
# Up to this size and this number of members, a conversion takes milliseconds, and stays in the event loop.
SMALL_CHARS_MAX, _SMALL_MEMBERS_MAX = 1 << 20, 1 << 14
# Up to this number of members, the faster encoder in C holds the interpreter's lock for a tenth of a second or so.
_AT_ONCE_MEMBERS_MAX = 1 << 18
# The cluster keeps integers of 64 bits, with or without a sign.
_INTEGER_MIN, _INTEGER_MAX = -(1 << 63), (1 << 64) - 1
# The cluster reads no more levels of arrays and objects.
_DEPTH_MAX = 127
# The start of a longer path is enough to find the place.
_PATH_STEPS_MAX = 16


class NotJson(ValueError):
    """Something in a value would not arrive as it is."""

    def __init__(self, problem: str, code: str = "invalid_request") -> None:
        super().__init__(problem)
        # What the cluster would answer.
        self.code = code
        self.problem = problem
        # Innermost first.
        self.steps: list[str | int] = []

    def __str__(self) -> str:
        steps = self.steps[::-1]
        path = "".join(
            f".{step}" if isinstance(step, str) and step.isidentifier() else f"[{step!r:.60}]"
            for step in steps[:_PATH_STEPS_MAX]
        )
        return f"${path}{'…' * (len(steps) > _PATH_STEPS_MAX)} {self.problem}"


class TooLarge(ValueError):
    """A value exceeds a limit."""

    def __str__(self) -> str:
        return f"has more than {VALUE_BYTES_MAX} bytes as JSON, which is the limit"


_ENCODER = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=False, default=dump)


async def to_json(value: object, takes_models: bool = True) -> str:
    """The JSON text of a value. Tuples become arrays, models objects, and files and bytes file objects. Raises
    `NotJson` for anything else that would change, or `TooLarge`. It suspends only for a large value."""
    try:
        _Checker(SMALL_CHARS_MAX, _SMALL_MEMBERS_MAX, takes_models).check(value)
    except TooLarge:
        pass
    else:
        return _ENCODER.encode(value)
    return str(await in_thread("encode", lambda: _encode_large(value, takes_models)))


def small_json(value: object, takes_objects: bool = False) -> str:
    """The JSON text of a value, or an empty one if there is none that a node would keep beside a result. Files and
    models, which do not come back as they were, have one only with `takes_objects`."""
    checker = _Checker(SMALL_BYTES_MAX, SMALL_BYTES_MAX, takes_objects)
    try:
        checker.check(value)
    except (NotJson, TooLarge):
        return ""
    text = _ENCODER.encode(value)
    return text if len(text.encode()) <= SMALL_BYTES_MAX and (takes_objects or not checker.has_files) else ""


def _encode_large(value: object, takes_models: bool) -> str:
    checker = _Checker(VALUE_BYTES_MAX, VALUE_BYTES_MAX // 2, takes_models)
    checker.check(value)
    tokens = iter([_ENCODER.encode(value)]) if checker.members <= _AT_ONCE_MEMBERS_MAX else _ENCODER.iterencode(value)
    texts, size = [], 0
    while text := "".join(islice(tokens, _SMALL_MEMBERS_MAX)):
        texts.append(text)
        size += len(text) if text.isascii() else len(text.encode())
        if size > VALUE_BYTES_MAX:
            raise TooLarge
    return "".join(texts)


async def from_json(text: str | bytes) -> Any:
    """The value of a JSON text. It suspends only for a large one."""
    if len(text) <= SMALL_CHARS_MAX:
        return json.loads(text)
    return await in_thread("decode", lambda: _decode_large(text))


def _decode_large(text: str | bytes) -> Any:
    return json.loads(
        text,
        object_hook=lambda members: members,
        parse_int=lambda digits: int(digits),
        parse_float=lambda digits: float(digits),
    )


def is_unicode(text: str) -> bool:
    """Whether a text has no surrogates, which UTF-8 cannot hold."""
    try:
        return text.isascii() or bool(text.encode())
    except UnicodeEncodeError:
        return False


class _Checker:
    """Goes through one value. Raises `TooLarge` as soon as it has seen more characters or members than it may."""

    def __init__(self, chars_max: int, members_max: int, takes_models: bool) -> None:
        self._takes_models = takes_models
        self._is_in_model = self.has_files = False
        self._chars_max, self._members_max = chars_max, members_max
        self.chars = self.members = 0
        self._enclosing: set[int] = set()

    def check(self, value: Any) -> None:
        if isinstance(value, str):
            self._count(len(value))
            if not is_unicode(value):
                raise NotJson("has a surrogate, which is no Unicode character; send it as bytes")
        elif isinstance(value, int):
            if not _INTEGER_MIN <= value <= _INTEGER_MAX:
                raise NotJson("is an integer that does not fit in 64 bits; send it as a string", "number_too_long")
        elif isinstance(value, float):
            if not math.isfinite(value):
                raise NotJson(f"is {float(value)}, which JSON does not have; send None or a string")
        elif isinstance(value, (dict, list, tuple)):
            self._check_members(value)
        elif isinstance(value, File):
            self.has_files = True
            self._count(len(value.data) * 4 // 3)
            self._check_members({"media_type": value.media_type, "name": value.name})
        elif isinstance(value, Binary):
            self.has_files = True
            self._count(memoryview(value).nbytes * 4 // 3)
            # Its file object is one more level.
            self._check_members({})
        elif is_model(type(value)) or (self._is_in_model and isinstance(value, FIELD_TYPES)):
            self._check_model(value)
        elif value is not None:
            kind = type(value).__name__
            raise NotJson(
                f"is of type {kind}; expected dict, list, str, int, float, bool, None, bytes, File or a model"
            )

    def _check_model(self, value: object) -> None:
        if not self._takes_models:
            kind = type(value).__name__
            raise NotJson(f"is of type {kind}, which would come back as a dict: annotate what the function returns")
        try:
            dumped = dump(value)
        except (ValueError, TypeError) as error:
            raise NotJson(f"is a {type(value).__name__} that cannot be serialized: {error}") from None
        outer, self._is_in_model = self._is_in_model, True
        self.check(dumped)
        self._is_in_model = outer

    def _count(self, chars: int) -> None:
        self.chars += chars
        if self.chars > self._chars_max:
            raise TooLarge

    def _check_members(self, value: dict[Any, Any] | list[Any] | tuple[Any, ...]) -> None:
        if id(value) in self._enclosing:
            raise NotJson("contains itself")
        if len(self._enclosing) == _DEPTH_MAX:
            raise NotJson(f"is nested more than {_DEPTH_MAX} levels deep")
        self.members += len(value)
        if self.members > self._members_max:
            raise TooLarge
        self._enclosing.add(id(value))
        is_object = isinstance(value, dict)
        for step, member in value.items() if isinstance(value, dict) else enumerate(value):
            if is_object:
                if not (isinstance(step, str) and is_unicode(step)):
                    raise NotJson(f"has the key {step!r:.60}; keys must be strings of Unicode characters")
                self._count(len(step))
            try:
                self.check(member)
            except NotJson as error:
                error.steps.append(step)
                raise
        self._enclosing.remove(id(value))
