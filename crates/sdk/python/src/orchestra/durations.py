"""Spans of time. A `timedelta` says its unit, and a number is seconds."""

from __future__ import annotations

import math
from datetime import timedelta

Duration = float | timedelta


def to_seconds(duration: Duration) -> float:
    if isinstance(duration, str):
        raise TypeError(f"expected a timedelta or a number of seconds, such as timedelta(days=30), got {duration!r}")
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def to_millis(name: str, duration: Duration, bits: int = 64) -> int:
    """The value of a field with so many bits, where 0 often means no limit. So a tiny span does not become 0."""
    seconds = to_seconds(duration)
    if not -0.5 < seconds * 1000 < 1 << bits:
        raise ValueError(f"{name}: expected 0 to {((1 << bits) - 1) // 1000} seconds, got {duration!r}")
    return max(round(seconds * 1000), min(math.ceil(seconds), 1))
