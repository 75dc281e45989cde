"""Sessions, their events and their budgets, as a client sees them."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

from . import http_types, wire
from .connection import Error
from .durations import Duration, to_seconds
from .values import from_json

ENDED = ("completed", "failed", "canceled")


@dataclass(frozen=True)
class Session:
    """A session."""

    id: str
    status: str
    """queued, running, waiting, completed, failed or canceled."""
    output: Any
    """Output of a completed session."""
    error: http_types.Failure | None
    """Why it failed: `class`, `code` and `message`."""
    details: http_types.Session
    """The session with its steps, as in the HTTP API."""

    @property
    def has_ended(self) -> bool:
        """Whether the session has completed, failed or been canceled."""
        return self.status in ENDED

    @property
    def parent(self) -> str | None:
        """The session that started this one, if it is a child."""
        return self.details.get("parent")

    @property
    def children(self) -> int:
        """How many children it has started. :meth:`Client.children` has their ids."""
        return int(self.details.get("children", 0))

    @property
    def paused(self) -> http_types.Pause | None:
        """While it waits for :meth:`Client.resume`: `pause`, `reason`, `limit`, `spent`, `since` and `until`."""
        return self.details.get("paused")


async def read_session(found: wire.Session) -> Session:
    details = await from_json(found.json)
    return Session(found.id, found.status, details.get("output"), details.get("error"), details)


class SessionFailed(Error):
    """The session whose result was wanted has failed or was canceled. `code` is that of its failure."""

    def __init__(self, code: str, message: str, session: str, status: str) -> None:
        super().__init__(code, f"session {session} ended with {code}: {message}")
        self.session = session
        self.status = status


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
    duration: Duration = 0
    """Time from start to end."""
    on_exceeded: str = ""
    """`stop` fails the session at a limit, and `pause` asks for more. By default, what the workflow says."""
    decide_within: Duration = 0
    """Time after which a paused session fails. By default what the workflow says, or else 7 days."""


def budget_fields(budget: Budget) -> dict[str, Any]:
    """The fields of the message `Budget`."""
    decide_within_ms = units("decide_within", to_seconds(budget.decide_within), 1000, 64)
    return {**limit_fields(budget), "on_exceeded": budget.on_exceeded, "decide_within_ms": decide_within_ms}


def limit_fields(budget: Budget) -> dict[str, int]:
    """The fields of the message `Raise`."""
    return {
        "steps": units("steps", budget.steps, 1, 32),
        "iterations": units("iterations", budget.iterations, 1, 32),
        "tokens": units("tokens", budget.tokens, 1, 64),
        "cost_microusd": units("cost_usd", budget.cost_usd, 1_000_000, 64),
        "duration_ms": units("duration", to_seconds(budget.duration), 1000, 64),
    }


def units(name: str, amount: float, scale: int, bits: int) -> int:
    if not 0 <= amount * scale < 1 << bits:
        raise ValueError(f"{name}: expected a number from 0 to {((1 << bits) - 1) // scale}, got {amount!r}")
    # A tiny limit must not become none.
    return max(round(amount * scale), min(math.ceil(amount), 1))
