"""Whether the runs of one handler have done the same."""

from __future__ import annotations

import dataclasses
import json
import reprlib
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any
from uuid import UUID

from . import models, script, wire
from .failure import restore
from .offline import Call, Run
from .options import Part

_LEAVES = (type(None), int, float, str, bytes, date, time, timedelta, Decimal, Enum, PurePath, UUID)
# A copy looks no deeper into a value, and only at so many of the last members of each container.
_DEPTH_MAX, _MEMBERS_MAX = 5, 32
_ADVICE = (
    "A replay returns the saved results of parts without calling their functions. So return from a part what it "
    "would change in the handler's memory, and read clocks, random numbers and other systems only inside parts."
)

_short = reprlib.Repr()
_short.maxstring = _short.maxother = 200
_short.maxlist = _short.maxdict = 20


class ReplayDiffers(AssertionError):
    """A handler does something else when it is replayed, as it is after a wait or the loss of its worker."""

    def __init__(self, difference: str) -> None:
        super().__init__(f"{difference}.\n{_ADVICE}")


@dataclass(frozen=True)
class _Copy:
    """A value as it was when a call was made."""

    original: object
    members: dict[object, _Copy] | None


class Calls:
    """The calls that the runs of a handler have made, each as it was made first."""

    def __init__(self) -> None:
        self._given: dict[str, dict[str, _Copy]] = {}
        self._all: list[Call] = []
        self.difference: str | None = None
        """The first one."""

    def note(self, call: Call) -> None:
        given = {what: _copy(value, _DEPTH_MAX) for what, value in _given(call).items()}
        if (first := self._given.setdefault(call.key, given)) is given:
            self._all.append(call)
        for what in first.keys() & given.keys() if first is not given else ():
            if self.difference is None and (found := _difference(what, first[what], given[what])):
                self.difference = f"{_title(call)} differs in a replay: {found}"

    def note_skipped(self, run: Run, instead: str) -> None:
        """Notes it if a run has not asked for a saved result, although it has come to what follows."""
        unasked = {result.name for result in run.saved} - {call.stored for call in run.calls}
        skipped = next((call for call in self._all if call.stored in unasked), None)
        if skipped is not None and self.difference is None:
            self.difference = f"a replay does not come to {_title(skipped)}, but {instead}"

    def check(self) -> None:
        if self.difference is not None:
            raise ReplayDiffers(self.difference)


def ending(outcome: wire.Outcome, held: Iterable[Call] = ()) -> str:
    """What a run has come to, in words."""
    kind = outcome.WhichOneof("result")
    if kind == "failure":
        return f"fails with {restore(outcome.failure.code, outcome.failure.message, False)!s:.200}"
    if kind != "waits":
        verb = "returns" if kind == "output_json" else "starts over with"
        return f"{verb} {outcome.output_json or outcome.renew_json:.500}"
    for call in held:
        return f"begins {_title(call)}"
    return f"waits for {' and '.join(sorted(map(script.describe, outcome.waits.waits)))}"


def is_same(one: wire.Outcome, other: wire.Outcome) -> bool:
    return bool(_essence(one) == _essence(other))


def _essence(outcome: wire.Outcome) -> Any:
    kind = outcome.WhichOneof("result")
    if kind == "waits":
        return {wait.name for wait in outcome.waits.waits}
    return kind, outcome.failure.code if kind == "failure" else json.loads(outcome.output_json or outcome.renew_json)


def _title(call: Call) -> str:
    return "a sleep" if call.kind == "sleep" else f"the {call.kind} {call.name!r}"


def _given(call: Call) -> dict[str, object]:
    """Not the time of a wait, which keeps its first deadline."""
    if isinstance(call.asked, Part):
        names = {f"argument {key + 1 if isinstance(key, int) else key}": one for key, one in call.arguments.items()}
        return {"kind": "part", "input": call.asked.input, **names}
    if call.kind == "question":
        return {"kind": call.kind, "prompt": call.asked.fields["prompt"], "value": call.asked.value}
    return {"kind": call.kind, "target": call.asked.fields, "input": call.asked.value}


def _copy(value: Any, depth: int) -> _Copy:
    members: list[tuple[object, object]]
    if depth == 0 or isinstance(value, _LEAVES):
        return _Copy(value, None)
    if isinstance(value, dict):
        members = list(value.items())
    elif isinstance(value, (list, tuple)):
        members = list(enumerate(value))
    elif isinstance(value, (set, frozenset)):
        members = [(repr(member), member) for member in value if isinstance(member, _LEAVES)]
        members.sort(key=lambda member: str(member[0]))
    elif models.is_model(type(value)) and not _is_of_library(type(value)):
        names = [one.name for one in dataclasses.fields(value)] if dataclasses.is_dataclass(value) else vars(value)
        members = [(name, getattr(value, name, None)) for name in names]
    else:
        return _Copy(value, None)
    if len(members) > _MEMBERS_MAX:
        members = [("length", len(members)), *([] if isinstance(value, dict) else members[-_MEMBERS_MAX:])]
    return _Copy(value, {key: _copy(member, depth - 1) for key, member in members if isinstance(key, _LEAVES)})


def _is_of_library(kind: type) -> bool:
    """The objects of frameworks are full of times and random ids, and the task has an id of its own in each run."""
    path = getattr(sys.modules.get(kind.__module__), "__file__", None) or ""
    return "-packages" in path or str(kind.__module__).startswith(f"{__package__}.")


def _difference(place: str, first: _Copy, later: _Copy) -> str | None:
    # What two runs share is like a database, such as a list in which a test collects calls.
    if first.original is later.original:
        return None
    if first.members is not None and later.members is not None and first.members.keys() == later.members.keys():
        found = (_difference(f"{place}[{key!r}]", one, later.members[key]) for key, one in first.members.items())
        return next(filter(None, found), None)
    before, after = _shown(first), _shown(later)
    return (
        None
        if before == after or repr(before) == repr(after)
        else (f"its {place} was {_short.repr(before)}, and is {_short.repr(after)}")
    )


def _shown(copy: _Copy) -> object:
    if copy.members is None:
        return copy.original if isinstance(copy.original, _LEAVES) else ...
    members = {key: _shown(member) for key, member in copy.members.items()}
    return list(members.values()) if isinstance(copy.original, (list, tuple, set, frozenset)) else members
