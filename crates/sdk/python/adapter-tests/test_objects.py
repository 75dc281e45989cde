"""Results that are saved with their classes."""

import enum
import json
import uuid
from collections import defaultdict, namedtuple
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Generic, TypeVar

import pytest
from langchain_core.messages import ToolMessage
from langgraph.types import Command, Send
from pydantic import BaseModel, Field, RootModel, field_validator

from orchestra import TaskFailed
from orchestra.adapters._objects import Unsavable, dump, load

T = TypeVar("T")
Point = namedtuple("Point", "x y")
Color = enum.StrEnum("Color", "RED")


class Box(BaseModel, Generic[T], extra="allow"):
    content: T = Field(alias="Content")
    id: uuid.UUID = Field(default_factory=uuid.uuid4)
    tags: list[str] = Field(default_factory=list)
    cents: int = 0

    @field_validator("cents")
    @classmethod
    def from_dollars(cls, dollars):
        return dollars * 100


@dataclass(frozen=True, slots=True)
class Frozen:
    value: object


def test_results_come_back_as_they_were():
    box = Box[Frozen](Content=Frozen({(1, 2): {3}, "$class": "x"}), cents=2, more=Color.RED)
    box.tags.append("added in place")
    leaves = [
        1 << 70,
        float("-inf"),
        b"\xff",
        Decimal("1.10"),
        datetime(2030, 1, 2, tzinfo=UTC),
        Path("a"),
        Point(1, 2),
    ]
    update = {"messages": [ToolMessage("done", tool_call_id="7", artifact=[box, RootModel[list[int]]([1]), *leaves])]}
    command = Command(graph=Command.PARENT, update=update, goto=[Send("desk", {"n": 1})])
    assert load(json.loads(json.dumps(dump(command), allow_nan=False))) == command
    assert load(dump(defaultdict(list, a=[1]))) == {"a": [1]}


def test_other_classes_are_neither_saved_nor_built():
    with pytest.raises(Unsavable, match="type object"):
        dump([object()])
    for name in ("builtins:type", "builtins:eval", "this:Missing"):
        with pytest.raises(TaskFailed, match=name):
            load({"$class": name, "value": "1"})
