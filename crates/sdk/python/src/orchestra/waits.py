"""What a handler can wait for, and what the saved result of a wait means."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Generic, Literal, TypeVar

from .durations import Duration, to_seconds
from .failure import build, cut, encode
from .models import is_model
from .values import from_json

_T = TypeVar("_T")
_WAIT_MS_MAX = 1 << 63
_PROMPT_BYTES_MAX = 4096

# Set in the asyncio tasks that await the members of `wait_any`.
racing = ContextVar("orchestra_racing", default=False)


@dataclass(frozen=True)
class Decision(Generic[_T]):
    """What a person has answered to :meth:`Task.ask`."""

    decision: Literal["approve", "edit", "reject"]
    value: _T | None
    """The value that was shown, or the edited one. `None` after a rejection."""
    reason: str
    by: str | None

    @property
    def approved(self) -> bool:
        """Also after an edit."""
        return self.decision != "reject"


@dataclass(frozen=True)
class Wait:
    """A timer, or with `event` something that may happen before."""

    name: str
    timeout: Duration | None
    event: Literal["signal", "child", "question"] | None = None
    fields: Any = None
    """The field of the message `Awaited` that `event` names, without the value."""
    value: object = None
    returns: Any = None
    by_name: bool = False
    """As for a :class:`Part`."""
    convert: Callable[[Any], Any] | None = None
    """Makes the result of a signal from its payload."""
    condition: Callable[[], object] | None = None
    """Ends a timer early. It is looked at whenever the handler has moved."""
    is_passive: bool = False
    """Whether it is listed with the other waits, but is no reason to give the task back."""

    @property
    def is_local(self) -> bool:
        """Whether a node has nothing to wait for."""
        return self.condition is not None and self.timeout is None

    def check(self) -> None:
        if self.timeout is not None and not to_seconds(self.timeout) * 1000 < _WAIT_MS_MAX:
            raise ValueError(f"expected a finite number of seconds, got {self.timeout!r}")

    @property
    def is_over_at_once(self) -> bool:
        return self.event is None and self.timeout is not None and to_seconds(self.timeout) <= 0

    async def awaited(self, stored: str) -> dict[str, Any]:
        """The fields of the message `Awaited`."""
        for_ms = 0 if self.timeout is None else math.ceil(max(to_seconds(self.timeout) * 1000, 1))
        fields = self.fields
        if self.event == "child":
            fields = {**fields, "input_json": await encode(self.value, f"the input of {self.name!r}")}
        elif self.event == "question":
            fields = {**fields, "value_json": await encode(self.value, f"the value of {self.name!r}")}
        return {"name": stored, "for_ms": for_ms, **({self.event: fields} if self.event else {})}

    async def is_answered_by(self, saved: Any) -> bool:
        """Whether a saved decision is about this question. Of an edit or a rejection, a node of 0.4 does not say."""
        if saved.get("prompt", self.fields["prompt"]) != self.fields["prompt"]:
            return False
        value = await from_json(await encode(self.value, f"the value of {self.name!r}"))
        return bool(value == (saved["value"] if saved["decision"] == "approve" else saved.get("shown", value)))

    def result(self, saved: Any) -> Any:
        if self.convert is not None:
            return self.convert(saved)
        if self.event != "question":
            return build(self.returns, saved, f"the result of {self.name!r}") if self.event else None
        # An edited model is a model again.
        kind = self.returns or (type(self.value) if is_model(type(self.value)) else None)
        value = None if saved["decision"] == "reject" else build(kind, saved["value"], f"the answer to {self.name!r}")
        return Decision(saved["decision"], value, saved.get("reason") or "", saved.get("by"))

    def timed_out(self) -> TimeoutError:
        what = {"child": "end of", "question": "answer to"}.get(self.event or "", "signal")
        return TimeoutError(f"no {what} {self.name!r} within {to_seconds(self.timeout or 0)} seconds")


def question(
    name: str, prompt: str, value: object, timeout: Duration | None = None, returns: Any = None, by: str | None = None
) -> Wait:
    fields = {"prompt": cut(prompt, _PROMPT_BYTES_MAX)}
    return Wait(name, timeout, "question", fields if by is None else {**fields, "role": check_role(by)}, value, returns)


def check_role(by: str) -> str:
    if not isinstance(by, str) or not by:
        raise ValueError(f'expected the name of an access role, such as "finance", got {by!r:.200}')
    return by


async def first(waits: Iterable[Awaitable[_T]]) -> tuple[int, _T]:
    """Results arrive one at a time, and in the same order in every run. So the same wait wins in every run."""
    token = racing.set(True)
    try:
        futures = [asyncio.ensure_future(wait) for wait in waits]
    finally:
        racing.reset(token)
    try:
        await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
        return next((index, future.result()) for index, future in enumerate(futures) if future.done())
    finally:
        for future in futures:
            if not future.cancel() and not future.cancelled():
                # asyncio would log an exception that nobody has looked at.
                future.exception()
