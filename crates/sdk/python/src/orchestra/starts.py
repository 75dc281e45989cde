"""What a start can say."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, TypedDict

from . import wire
from .durations import Duration, to_millis
from .messages import encode
from .sessions import Budget, budget_fields

if TYPE_CHECKING:
    from typing_extensions import Unpack


class StartOptions(TypedDict, total=False):
    """The keyword arguments of :meth:`Client.start`, which explains them."""

    queue: str
    source: str
    key: str | None
    labels: Mapping[str, str] | None
    conversation: str
    lock: str
    lock_limit: int
    lock_hold: Duration
    if_locked: str
    priority: str
    fairness_key: str
    fairness_weight: int
    delay: Duration
    at: datetime | None
    durability: str
    budget: Budget | None
    budget_key: str | None
    budget_period: Duration | None


class Start:
    """One start of a batch, with the arguments of :meth:`Client.start`."""

    def __init__(self, workflow: str = "", input: object = None, **options: Unpack[StartOptions]) -> None:
        check_options(options)
        self.workflow, self.input, self.options = workflow, input, options


def check_options(options: Mapping[str, Any]) -> None:
    if unknown := options.keys() - StartOptions.__annotations__.keys():
        known = ", ".join(StartOptions.__annotations__)
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}: expected one of {known}")


async def start_request(workflow: str, input: object, options: StartOptions) -> wire.StartSessionRequest:
    check_options(options)
    at, budget, lock = options.get("at"), options.get("budget"), options.get("lock", "")
    period = options.get("budget_period")
    if at is not None and at.utcoffset() is None:
        raise ValueError(f"at: expected a datetime with a time zone, got {at!r}")
    return wire.StartSessionRequest(
        workflow=workflow,
        workflow_source=options.get("source"),
        queue=options.get("queue"),
        input_json=await encode(input, "the input"),
        labels=options.get("labels"),
        conversation=options.get("conversation"),
        lock_key=lock,
        lock_limit=options.get("lock_limit", 1) if lock else 0,
        lock_hold_ms=to_millis("lock_hold", options.get("lock_hold", 0), 32),
        if_locked=options.get("if_locked"),
        priority=options.get("priority", "normal"),
        fairness_key=options.get("fairness_key"),
        fairness_weight=options.get("fairness_weight"),
        delay_ms=to_millis("delay", options.get("delay", 0)),
        start_at=at and at.isoformat(),
        durability=options.get("durability"),
        budget=budget and budget_fields(budget),
        budget_key=options.get("budget_key"),
        budget_period_ms=None if period is None else to_millis("budget_period", period),
    )
