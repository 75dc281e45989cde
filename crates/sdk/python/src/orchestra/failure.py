"""Outputs and failures of tasks, as the cluster takes them."""

from __future__ import annotations

import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypeVar

from .models import Mismatch, load
from .values import SMALL_BYTES_MAX, NotJson, TooLarge, small_json, to_json

# The cluster keeps no more of a failure.
_CODE_BYTES_MAX = 128
_MESSAGE_BYTES_MAX = 4096
# So that a long message leaves room for its causes, and each of those for the next.
_SUMMARY_BYTES_MAX = 2048
_CAUSE_BYTES_MAX = 400
_CAUSES_MAX = 8
# Divides a stored message into what the handler sees, and what is only for people.
_DETAILS = "\n\nDetails:\n"
_CLASS = "Class: "
_PACKAGE = Path(__file__).parent

_E = TypeVar("_E", bound=BaseException)


class TaskFailed(Exception):
    """Raise this in a handler to fail the attempt with a code of your own.

    The step's `retry` decides about the next attempt, unless the failure is `permanent`. By default it is permanent
    only if it is raised `from` a permanent one. `data` is JSON of at most 64 KiB, for the handler that catches the
    failure of a part.
    """

    # Defaults for subclasses that do not call `__init__`.
    code = "failed"
    permanent = False
    data: Any = None
    _is_decided = False
    # Causes and traceback of a failed part, which may have run in another process.
    _details = ""

    def __init__(self, message: str, *, code: str = "failed", permanent: bool | None = None, data: Any = None) -> None:
        super().__init__(message)
        if data is not None:
            if not small_json(data):
                raise ValueError(f"data: expected JSON of at most {SMALL_BYTES_MAX} bytes, got {data!r:.200}")
            self.data = data
        self.code = code
        self.permanent = bool(permanent)
        self._is_decided = permanent is not None


async def encode(output: object, what: str = "the output") -> str:
    """The JSON text of an output."""
    try:
        return await to_json(output)
    except (NotJson, TooLarge) as error:
        raise unsavable(error, what) from None


def unsavable(error: NotJson | TooLarge, what: str) -> TaskFailed:
    if isinstance(error, NotJson):
        return TaskFailed(f"{what} is not JSON: {error}", code="malformed_output", permanent=True)
    return TaskFailed(f"{what} {error}", code="output_too_large", permanent=True)


def failure(code: str, message: str, permanent: bool) -> dict[str, Any]:
    """The field `failure` of a message."""
    code, message = cut(code, _CODE_BYTES_MAX), cut(message, _MESSAGE_BYTES_MAX)
    return {"failure": {"code": code, "message": message, "permanent": bool(permanent)}}


def describe(
    error: BaseException, code: str = "exception", handled: BaseException | None = None, names_class: bool = False
) -> dict[str, Any]:
    """The field `failure` for an exception, with its causes and traceback.

    `code` applies unless a `TaskFailed` has a say. `handled` was being handled before the failed code began, so it is
    no cause. With `names_class`, :func:`named_class` can read the exception's class from the failure.
    """
    deciding = [found for found in _chain(error, handled, deciding=True) if isinstance(found, TaskFailed)]
    permanent = next((found for found in deciding if found.permanent), None)
    if isinstance(error, TaskFailed):
        code, summary = error.code, text_of(error)
    else:
        summary = _headline(error)
        if deciding and (permanent or members_of(error)):
            code = (permanent or deciding[0]).code
    details = (_class_line(type(error)) if names_class else "") + _details(error, handled)
    if details:
        summary = cut(summary, max(_SUMMARY_BYTES_MAX, _MESSAGE_BYTES_MAX - len((_DETAILS + details).encode())))
    return failure(code, summary + _DETAILS + details if details else summary, permanent is not None)


def is_permanent(error: BaseException) -> bool:
    return any(isinstance(found, TaskFailed) and found.permanent for found in _chain(error, None, deciding=True))


def build(kind: Any, value: Any, what: str, code: str = "unexpected_result") -> Any:
    """A JSON value as an instance of `kind`, or as it is for `None`."""
    try:
        return value if kind is None else load(kind, value)
    except Mismatch as error:
        raise TaskFailed(f"{what} has another type: {error}", code=code, permanent=True) from None


def restore(code: str, message: str, permanent: bool, original: BaseException | None = None) -> TaskFailed:
    """The exception for the failure of a part: the same now, when `original` is at hand, and in later runs."""
    summary, _, details = message.partition(_DETAILS)
    if isinstance(original, TaskFailed):
        failed = original
    else:
        kind = next((kind for kind in subclasses(TaskFailed) if details.startswith(_class_line(kind))), TaskFailed)
        # The arguments of a subclass's constructor are unknown.
        failed = Exception.__new__(kind)
        failed.__cause__ = original
    if failed is not original or type(failed) is TaskFailed:
        failed.args = (summary,)
    vars(failed).update(code=code, permanent=permanent, _is_decided=True, _details=details)
    return failed


def named_class(failed: TaskFailed) -> str:
    line = failed._details.partition("\n")[0]
    return line.removeprefix(_CLASS) if line.startswith(_CLASS) else ""


def cut(text: str, length: int) -> str:
    """Cuts a text, and replaces what UTF-8 does not have."""
    return str(text).encode(errors="replace")[:length].decode(errors="ignore")


def subclasses(kind: type[_E]) -> Iterator[type[_E]]:
    for subclass in kind.__subclasses__():
        yield subclass
        yield from subclasses(subclass)


def class_name(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _class_line(kind: type[BaseException]) -> str:
    return f"{_CLASS}{class_name(kind)}\n"


def text_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:
        return repr(error.args)


def _headline(error: BaseException) -> str:
    return f"{type(error).__name__}: {text_of(error)}"


def members_of(error: BaseException) -> list[BaseException]:
    """The exceptions in a group. Python 3.10 has groups only from libraries."""
    is_group = any(kind.__name__ == "BaseExceptionGroup" for kind in type(error).__mro__)
    return list(getattr(error, "exceptions", ())) if is_group else []


def _chain(error: BaseException, handled: BaseException | None, *, deciding: bool = False) -> Iterator[BaseException]:
    """An exception and all that it wraps, or with `deciding` only those that can make it permanent."""
    seen, left = {id(handled)} - {id(error)}, [error]
    while left:
        error = left.pop()
        if id(error) in seen:
            continue
        seen.add(id(error))
        yield error
        cause = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
        if deciding and isinstance(error, TaskFailed):
            # A compensation that fails while a permanent failure is handled deserves its retries.
            cause = None if error._is_decided else error.__cause__
        left += [cause] if cause is not None else []
        left += reversed(members_of(error))


def _details(error: BaseException, handled: BaseException | None) -> str:
    """Causes first and innermost frames first, because the cluster cuts off the end."""
    if isinstance(error, TaskFailed) and error._details:
        return error._details
    chain = list(_chain(error, handled))
    if type(error) is TaskFailed and len(chain) == 1:
        # The handler has said all that it wants to say.
        return ""
    lines = [_class_line(type(error))] if isinstance(error, TaskFailed) and type(error) is not TaskFailed else []
    # The root cause matters most.
    shown = chain if len(chain) <= _CAUSES_MAX else [*chain[: _CAUSES_MAX - 1], chain[-1]]
    lines += [f"Caused by {cut(_headline(cause), _CAUSE_BYTES_MAX)}\n" for cause in shown[1:]]
    for raised in reversed(shown):
        stack = traceback.extract_tb(raised.__traceback__)
        frames = [frame for frame in stack if Path(frame.filename).parent != _PACKAGE]
        if frames:
            lines.append(f"Traceback of {type(raised).__name__} (most recent call first):\n")
            lines += traceback.format_list(frames[::-1])
        if isinstance(raised, TaskFailed) and raised._details and raised.__cause__ is None:
            lines.append(raised._details)
    return cut("".join(lines), _MESSAGE_BYTES_MAX)
