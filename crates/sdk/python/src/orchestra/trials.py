"""Parts in a trial, which runs changed code over a past session. Only calls of models are made; the node has a recorded
result or a failure for each other part, unless whoever has started the trial lets it run."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from . import kept, wire
from .failure import TaskFailed, restore
from .options import Part, ReservedPart
from .skipped import NodePart

Ask = Callable[[str, dict[str, Any]], Awaitable["wire.Saved"]]
"""Sends the fields of a `Save` for a task, and returns the answer."""


@dataclass(frozen=True)
class ToolPart(Part):
    """The call of a tool by an adapter, whose name has more than that of the tool."""

    tool: str = field(default="", kw_only=True)


@dataclass(frozen=True)
class HarmlessPart(Part):
    """A part that changes nothing outside. In a trial it runs if it has no recorded result."""


def is_exempt(part: Part) -> bool:
    """Whether it runs in a trial without a question."""
    # That node only hands a graph its input.
    return part.kind == "model" or isinstance(part, ReservedPart) or _node(part) == "__start__"


def _node(part: Part) -> str:
    """The name of a node's part also has its place in this run."""
    return part.name.split(":")[1] if isinstance(part, NodePart) else ""


def recorded_call(part: Part, stored: str, input_json: str) -> dict[str, Any]:
    tool = part.tool if isinstance(part, ToolPart) else part.name if part.kind == "tool" else ""
    given, is_optional = _node(part) or part.name, isinstance(part, HarmlessPart)
    return {"name": stored, "tool": tool, "input_json": input_json, "given_name": given, "is_optional": is_optional}


def outcome(answer: wire.Saved, part: Part) -> tuple[dict[str, Any], BaseException | None]:
    """What to save for a part that does not run, and its error."""
    recorded = answer.recorded
    if recorded.WhichOneof("result") == "output_json":
        return {"output_json": recorded.output_json}, None
    failed = answer.refused if answer.HasField("refused") else recorded.failure
    if not failed.code:
        raise not_recorded(part.name)
    failure = {"code": failed.code, "message": failed.message, "permanent": failed.permanent}
    error = kept.unpack(restore(failed.code, failed.message, failed.permanent), recorded.failure_json, part.raises)
    return {"failure": failure, "failure_json": recorded.failure_json}, error


def not_recorded(name: str) -> TaskFailed:
    return TaskFailed(f"`{name}` was not run: a trial calls only models", code="not_recorded", permanent=True)


def score_value(value: float) -> float:
    if not isinstance(value, int | float) or not math.isfinite(value):
        raise ValueError(f"expected a finite number or a bool as the score, got {value!r:.200}")
    return float(value)
