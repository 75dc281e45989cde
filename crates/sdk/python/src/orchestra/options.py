"""What a handler can say about one part."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Literal

from .durations import Duration, to_millis, to_seconds
from .failure import cut, is_permanent
from .kept import Exceptions
from .sessions import units

_log = logging.getLogger("orchestra")

_NAME_BYTES_MAX = 128


@dataclass(frozen=True)
class Retry:
    """Calls the function of a part again after it has raised one of `on`, unless that is a permanent `TaskFailed`.

    The worker keeps the task meanwhile, and a worker that takes it over counts from 1 again.
    """

    max_attempts: int = 3
    """The first call counts."""
    delay: Duration = 1.0
    """Before the second call. Each pause is shortened by up to a quarter, at random."""
    factor: float = 2.0
    max_delay: Duration = 60.0
    on: tuple[type[Exception], ...] = (Exception,)

    def __post_init__(self) -> None:
        for name in ("max_attempts", "factor"):
            if not getattr(self, name) >= 1:
                raise ValueError(f"{name}: expected at least 1, got {getattr(self, name)!r}")
        to_millis("delay", self.delay)
        to_millis("max_delay", self.max_delay)
        _check_classes("on", self.on)


@dataclass(frozen=True)
class Part:
    """The name of a part with its options, for :meth:`Task.run`."""

    name: str
    _: KW_ONLY
    retry: Retry | None = None
    raises: Exceptions = ()
    """Exceptions that keep their type instead of arriving as `TaskFailed`. Later runs get a copy, with the arguments
    and attributes that are JSON."""
    unsaved: Exceptions = ()
    """Exceptions that are no result, such as a framework's way to interrupt. They pass as they are, without a retry,
    and the function is called again in the next run of the handler."""
    returns: Any = None
    """The type to build from the result, if the function's annotation does not say."""
    by_name: bool = False
    """Whether the name alone finds the result, whichever asyncio task makes the call and whatever its arguments are.
    Calls that may happen in either order then need different names."""
    kind: Literal["", "model", "tool"] = ""
    """What the dashboard and the stream show it as. A part that reports usage is by default the call of a model."""
    input: object = None
    """What the part was given, for the dashboard. It is left out if it is not JSON, or has more than 64 KiB."""

    def __post_init__(self) -> None:
        if self.kind not in ("", "model", "tool"):
            raise ValueError(f'kind: expected "model" or "tool", got {self.kind!r}')
        _check_classes("raises", self.raises)
        _check_classes("unsaved", self.unsaved)


def plain_part(name: str) -> Part:
    """The same as `Part(name)` in a tenth of the time: the class has the defaults, and they need no checks."""
    part = object.__new__(Part)
    object.__setattr__(part, "name", name)
    return part


@dataclass(frozen=True)
class ReservedPart(Part):
    """A part whose kind tells the node what to do with its result."""

    kind: Any = field(default="", kw_only=True)

    def __post_init__(self) -> None:
        pass


@dataclass(frozen=True, kw_only=True)
class Usage:
    """What a call of a model has used."""

    provider: str = ""
    model: str = ""
    input_tokens: int = 0
    """Including cached ones."""
    output_tokens: int = 0
    """Including reasoning."""
    cached_tokens: int = 0
    cache_written_tokens: int = 0
    reasoning_tokens: int = 0
    cost_usd: float | None = None
    """A price that the node has configured replaces it. By default, the list price of the model, or else 0."""
    response_id: str = ""
    """The id of the vendor's response. By it, a call through the cluster's own endpoint counts only once."""


def usage_fields(usage: Usage) -> dict[str, Any]:
    """The fields of the message `ModelUsage`."""
    tokens = {name: units(name, count, 1, 64) for name, count in vars(usage).items() if name.endswith("_tokens")}
    cost = None if usage.cost_usd is None else units("cost_usd", usage.cost_usd, 1_000_000, 64)
    names = {name: cut(getattr(usage, name), _NAME_BYTES_MAX) for name in ("provider", "model", "response_id")}
    return {**names, **tokens, "cost_microusd": cost}


def _check_classes(name: str, kinds: object) -> None:
    if not isinstance(kinds, tuple) or not all(isinstance(k, type) and issubclass(k, BaseException) for k in kinds):
        raise TypeError(f"{name}: expected a tuple of exception classes, such as (ValueError,), got {kinds!r}")


async def with_retries(part: Part, retry: Retry, work: Callable[[], Awaitable[Any]]) -> Any:
    pause = to_seconds(retry.delay)
    for attempt in range(1, retry.max_attempts):
        try:
            return await work()
        except Exception as error:
            if not isinstance(error, retry.on) or isinstance(error, part.unsaved) or is_permanent(error):
                raise
            _log.warning("attempt %d of the part %r failed: %r", attempt, part.name, error)
        pause = min(pause, to_seconds(retry.max_delay))
        await asyncio.sleep(pause * random.uniform(0.75, 1))
        pause *= retry.factor
    return await work()
