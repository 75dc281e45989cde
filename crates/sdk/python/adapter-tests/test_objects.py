"""Results that are saved with their classes."""

import enum
import json
import re
import uuid
from collections import defaultdict, deque, namedtuple
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from types import MappingProxyType, SimpleNamespace
from typing import Generic, TypeVar
from zoneinfo import ZoneInfo

import pydantic
import pydantic_core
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


@pytest.mark.parametrize(
    "kind, given",
    [
        (pydantic.AnyUrl, "file:///a%20b"),
        (pydantic.HttpUrl, "https://bücher.example/ä?q=1#top"),
        (pydantic.PostgresDsn, "postgres://one:1,two:2/shop"),
        (pydantic_core.Url, "https://example.org"),
        (pydantic.IPvAnyAddress, "::1"),
        (pydantic.IPvAnyInterface, "10.0.0.7/8"),
        (pydantic.IPvAnyNetwork, "10.0.0.0/8"),
        (pydantic.ByteSize, "1 KiB"),
        (pydantic.AwareDatetime, "2030-01-02T03:04:05+02:00"),
        (re.Pattern, re.compile(b"a+", re.IGNORECASE)),
        (Fraction, "1/3"),
        (complex, "1+2j"),
        (deque[int], [1, 2]),
        (ZoneInfo, "Europe/Oslo"),
        (date, "2030-01-02"),
        (time, "03:04"),
        (timedelta, 90),
        (enum.Enum("Size", {"A4": (210, 297)}), (210, 297)),
        (object, pydantic.NameEmail("Ann", "ann@example.org")),
        (object, Decimal("Infinity")),
        (object, bytearray(b"\xff")),
        (object, range(1, 9, 2)),
        (object, timezone(timedelta(hours=2))),
        (object, SimpleNamespace(a=(1,))),
    ],
)
def test_the_usual_types_of_fields_come_back(kind, given):
    model = pydantic.create_model("Found", field=(kind, ...))(field=given)
    back = load(json.loads(json.dumps(dump(model), allow_nan=False)))
    assert back == model and type(back.field) is type(model.field)


def test_a_time_keeps_its_zone_and_unknown_subclasses_become_their_bases():
    winter = load(dump(datetime(2030, 1, 2, tzinfo=ZoneInfo("Europe/Oslo"))))
    assert (winter + timedelta(days=180)).utcoffset() == timedelta(hours=2)
    own = [type("Own", (base,), {})(*given) for base, *given in ((float, 1.5), (int, 7), (date, 2030, 1, 2))]
    assert load(dump([*own, MappingProxyType({"a": 1})])) == [1.5, 7, date(2030, 1, 2), {"a": 1}]


def test_a_secret_stays_out_of_the_events():
    with pytest.raises(Unsavable, match=r"SecretStr.*events would show it"):
        dump([pydantic.SecretStr("hunter2")])


def test_other_classes_are_neither_saved_nor_built():
    with pytest.raises(Unsavable, match="type object"):
        dump([object()])
    for name in ("builtins:type", "builtins:eval", "this:Missing", "pydantic.types:ImportString"):
        with pytest.raises(TaskFailed, match=name):
            load({"$class": name, "value": "1"})
