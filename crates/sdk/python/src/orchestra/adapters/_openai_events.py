"""The events of a streamed answer of OpenAI Agents that its response lacks. Their form is stored.

A handler may act on each delta, as a guardrail does that checks every 300 characters, so a replay needs the same ones.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

from openai._models import construct_type
from openai.types.responses import ResponseStreamEvent

# Each event has others, which would keep deltas from being joined.
_NOISE = {"sequence_number", "obfuscation"}


class Kept:
    """Deltas, and the beginnings of items and of their parts. The events at their ends only repeat the response."""

    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        """Consecutive ones that differ only in their `delta` are one, with a list of those."""

    def add(self, event: Any) -> None:
        if not event.type.endswith((".added", ".delta")):
            return
        plain = event.model_dump(mode="json", exclude=_NOISE, exclude_unset=True, by_alias=True, warnings=False)
        if "delta" not in plain:
            self.events.append(plain)
        elif self.events and {**self.events[-1], "delta": plain["delta"]} == plain:
            self.events[-1]["delta"].append(plain["delta"])
        else:
            self.events.append({**plain, "delta": [plain["delta"]]})


def by_item(saved: Iterable[dict[str, Any]], count: int) -> Mapping[int, list[Any]]:
    """The events for each of the `count` items of the response."""
    events: defaultdict[int, list[Any]] = defaultdict(list)
    for one in saved:
        fields = {**one, "delta": ""} if "delta" in one else one
        # Without validation, as OpenAI's client does it.
        event: Any = construct_type(type_=ResponseStreamEvent, value=fields)
        made = [event.model_copy(update={"delta": delta}) for delta in one["delta"]] if "delta" in one else [event]
        events[min(one.get("output_index") or 0, count - 1)] += made
    return events
