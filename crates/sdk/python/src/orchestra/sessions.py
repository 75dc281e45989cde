"""Sessions, their events and their budgets, as a client sees them."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

_ENDED = ("completed", "failed", "canceled")


@dataclass(frozen=True)
class Session:
    """A session."""

    id: str
    status: str
    """queued, running, waiting, completed, failed or canceled."""
    output: Any
    """Output of a completed session. Only at a node of release 0.3, it is `None` above 8 MiB."""
    error: dict[str, Any] | None
    """Why it failed: `class`, `code` and `message`."""
    details: dict[str, Any]
    """The session with its steps, as in the HTTP API."""

    @property
    def has_ended(self) -> bool:
        """Whether the session has completed, failed or been canceled."""
        return self.status in _ENDED

    @property
    def parent(self) -> str | None:
        """The session that started this one, if it is a child."""
        parent: str | None = self.details.get("parent")
        return parent

    @property
    def children(self) -> int:
        """How many children it has started. :meth:`Client.children` has their ids."""
        return int(self.details.get("children", 0))

    @property
    def paused(self) -> dict[str, Any] | None:
        """While it waits for :meth:`Client.resume`: `pause`, `reason`, `limit`, `spent`, `since` and `until`."""
        paused: dict[str, Any] | None = self.details.get("paused")
        return paused


@dataclass(frozen=True)
class Event:
    """An event in the history of a session."""

    seq: int
    """Its number in the session, from 0; -1 for `reset`."""
    type: str
    """Such as `step_completed`, or `reset`: see :meth:`Client.events`."""
    step: str | None
    """The step that it is about."""
    data: Any
    """Its details, which depend on the type."""
    at: str
    """RFC 3339; empty for `reset`."""


@dataclass(frozen=True, kw_only=True)
class Budget:
    """What a session and its descendants may use together; 0 sets no limit. The workflow's own limits apply too."""

    steps: int = 0
    iterations: int = 0
    tokens: int = 0
    cost_usd: float = 0
    duration: float = 0
    """Seconds from start to end."""
    on_exceeded: str = ""
    """`stop` fails the session at a limit, and `pause` asks for more. By default, what the workflow says."""
    decide_within: float = 0
    """Seconds after which a paused session fails. By default what the workflow says, or else 7 days."""


def budget_fields(budget: Budget) -> dict[str, Any]:
    """The fields of the message `Budget`."""
    decide_within_ms = _units("decide_within", budget.decide_within, 1000, 64)
    return {**limit_fields(budget), "on_exceeded": budget.on_exceeded, "decide_within_ms": decide_within_ms}


def limit_fields(budget: Budget) -> dict[str, int]:
    """The fields of the message `Raise`."""
    return {
        "steps": _units("steps", budget.steps, 1, 32),
        "iterations": _units("iterations", budget.iterations, 1, 32),
        "tokens": _units("tokens", budget.tokens, 1, 64),
        "cost_microusd": _units("cost_usd", budget.cost_usd, 1_000_000, 64),
        "duration_ms": _units("duration", budget.duration, 1000, 64),
    }


def _units(name: str, amount: float, scale: int, bits: int) -> int:
    if not 0 <= amount * scale < 1 << bits:
        raise ValueError(f"{name}: expected a number from 0 to {((1 << bits) - 1) // scale}, got {amount!r}")
    # A tiny limit must not become none.
    return max(round(amount * scale), min(math.ceil(amount), 1))
