"""The saved results of a task, and which call each belongs to.

`crates/sdk/REPLAY.md` has the rules, which all SDKs share.
"""

from __future__ import annotations

import asyncio
import functools
import json
import re
from collections import defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, TypeVar

from . import wire
from .branches import BRANCH_DIGITS, DATA_DIGITS, Branches
from .failure import TaskFailed, cut
from .transcript import Transcript

# Results before this one have the names of release 0.3.
FORMAT = {"name": "#format", "output_json": "2"}
_NAME_BYTES_MAX = 128
_SCOPE_BYTES_MAX = 48
# `#~` and a hash.
_HASH_BYTES = 18
# A number, `#@` and both digests.
_BRANCH_BYTES = 8 + 2 + BRANCH_DIGITS + DATA_DIGITS
_NUMBER = re.compile(r"#\d+$")
_ORIGIN = re.compile(rf"(?:#(\d+))?(?:#@(\w{{{BRANCH_DIGITS}}})(\w{{{DATA_DIGITS}}}))?$")

_Key = tuple[str, str, str]


@dataclass(eq=False, slots=True)
class Record:
    """A saved result."""

    position: int
    saved: wire.SavedResult
    stem: str = ""
    """Its name without scope, number and origin."""
    number: int = 1
    branch: str = ""
    data: str = ""
    call: Call | None = None
    """The call that it belongs to in this run."""
    is_claimed: bool = False
    """Whether that call has been awaited."""

    def objection(self) -> dict[str, Any] | None:
        """The result, if it is a person's rejection or edit."""
        text = self.saved.output_json
        decided = json.loads(text) if text.startswith('{"value":') else {}
        return decided if decided.get("decision") in ("reject", "edit") and "by" in decided else None


@dataclass(eq=False, slots=True)
class Call:
    """One use of `run`, or of a wait."""

    name: str
    scope: Scope
    is_part: bool
    may_pass_unsaved: bool = False
    waits_alone: bool = False
    """Whether it is refused beside another such wait, unless the worker has `concurrent_waits`."""
    is_passive: bool = False
    is_local: bool = False
    """As for a `Wait`."""
    strand: object = None
    stored: str = ""
    stem: str = ""
    number: int = 1
    branch: str = ""
    data: str = ""
    record: Record | None = None
    canceled_as: str = ""
    """The name of the result which says that the handler has canceled this part."""
    cancellation: Record | None = None
    refusal: BaseException | None = None
    answer: asyncio.Future[Any] | None = None
    output: Any = None
    """What JSON makes of its output, until the handler has it."""
    needs_decoding: bool = True
    kind: str = ""
    """Set for a part that calls a model or a tool."""
    may_have_run: bool = False
    """Whether it may have ended unsaved in an earlier run."""
    after: int = -1
    after_paid: int = -1
    """What its scope had reached when it was made."""

    @property
    def is_awaited(self) -> bool:
        return self.answer is not None and not self.answer.done()


@dataclass(eq=False, slots=True)
class Scope:
    """The handler, or the function of a part."""

    prefix: str
    part: str | None
    branches: Branches
    expected: deque[Record]
    """Results that have been neither claimed nor passed over."""
    numbers: dict[str, int] = field(default_factory=dict)
    claims: list[tuple[int, Call]] = field(default_factory=list)
    """A heap of the calls that wait for a saved result."""
    held: dict[Call, None] = field(default_factory=dict)
    """Calls without a saved result that have not begun, in order."""
    failures: list[dict[str, Any]] = field(default_factory=list)
    """Failures that count only if the function goes on after them."""
    usages: list[dict[str, Any]] = field(default_factory=list)
    """What the function has reported about calls of models."""
    transcript: Transcript | None = None
    """What it has said for the session's stream."""
    objections: list[Record] = field(default_factory=list)
    """Rejections and edits that have been passed over."""
    owner: Call | None = None
    """The call of the part."""
    passed: list[Record] = field(default_factory=list)
    """Results that have been passed over, in order."""
    reached: int = -1
    reached_paid: int = -1
    """The last position that has been delivered: to any call, and to a wait or the call of a model or a tool."""
    has_rerun: bool = False
    """Whether results that are passed over may follow from a part that has ended unsaved, or from a retry."""

    def next_expected(self) -> Record | None:
        while self.expected and self.expected[0].is_claimed:
            self.expected.popleft()
        return self.expected[0] if self.expected else None


_Named = TypeVar("_Named", Record, Call)
_NO_RECORDS: deque[Record] = deque(maxlen=0)


class Journal:
    """Names calls, and finds their saved results."""

    def __init__(self, saved: Iterable[wire.SavedResult]) -> None:
        self.count = self.unowned_count = 0
        self.has_format = self.needs_format = False
        self.missed: set[str] | None = None
        """The names under which calls have found no result, if this run may later get those of another."""
        self._old: dict[str, Record] = {}
        self._old_numbers: dict[str, int] = {}
        self._old_last: dict[str, int] = {}
        self._old_received = -1
        self._records: dict[str, Record] = {}
        self._scopes: defaultdict[str, deque[Record]] = defaultdict(deque)
        if saved:
            self.extend(saved)

    # The first run of a task needs none of these.

    @functools.cached_property
    def _unowned(self) -> defaultdict[_Key, dict[Record, None]]:
        """Results that belong to no call yet."""
        return defaultdict(dict)

    @functools.cached_property
    def _unserved(self) -> defaultdict[_Key, deque[Call]]:
        """Calls that have found no result by its name."""
        return defaultdict(deque)

    @functools.cached_property
    def _guessed(self) -> dict[_Key, Call]:
        """Calls that were given a result with other data, by that data."""
        return {}

    def extend(self, saved: Iterable[wire.SavedResult]) -> list[Record]:
        """Adds results that this run has not saved itself."""
        records = []
        for result in saved:
            record, name = Record(self.count, result), result.name
            self.count += 1
            if self.has_format:
                self._index(record, name)
            elif name == FORMAT["name"]:
                self.has_format = True
                continue
            else:
                self._old[name], self._old_last[_NUMBER.sub("", name)] = record, record.position
                self._scopes[""].append(record)
            records.append(record)
        return records

    def _index(self, record: Record, name: str) -> None:
        masked = name.replace("##", "__")
        start = masked.rfind("#/") + 2 if "#/" in masked else 0
        origin = _ORIGIN.search(masked, start)
        assert origin is not None, "the pattern matches the end of any text"
        record.stem, record.branch, record.data = name[start : origin.start()], origin[2] or "", origin[3] or ""
        record.number = int(origin[1] or 1)
        record.stem = _stem(record.stem, name[:start]) if not record.branch else record.stem
        self._records[name] = record
        self.unowned_count += 1
        self._scopes[name[:start]].append(record)
        for key in _keys(name[:start], record):
            self._unowned[key][record] = None

    def scope(self, part: Call | None, branches: Branches) -> Scope:
        if part is None:
            return Scope("", None, branches, self._scopes[""])
        prefix = _inner_prefix(part)
        return Scope(prefix, part.name, branches, self._scopes.pop(prefix, _NO_RECORDS), owner=part)

    def has_inside(self, part: Call) -> bool:
        """Whether an earlier run has saved results inside a part that has not begun in this one."""
        return _inner_prefix(part) in self._scopes

    def within(self, prefix: str) -> Iterable[Record]:
        """The results under a prefix that no part has."""
        return self._scopes.get(prefix, ())

    def has(self, name: str) -> bool:
        """Whether the first call of a name has a saved result, if the handler makes it `by_name`."""
        if not self.count:
            return False
        stored = _fit(name.replace("#", "##"), _room(""))
        return stored in self._records or stored in self._old

    def named(self, name: str) -> list[Record]:
        """The results of the handler's calls of a name, in all its branches."""
        stem = _stem(name.replace("#", "##"), "")
        old = [record for stored, record in self._old.items() if _NUMBER.sub("", stored) == name]
        return old + [record for record in self._records.values() if record.stem == stem]

    def name(self, call: Call, is_alone: bool) -> None:
        """Names a call, and gives it the result of that name. Raises `TaskFailed` if that may be another's."""
        while True:
            old_number = self._old_numbers[call.name] = self._old_numbers.get(call.name, 0) + 1
            old_name = _numbered(call.name, old_number)
            record = self._old.get(old_name)
            # An earlier result may be from inside a part that is finished, and so has not asked for it again.
            if record is None or not call.scope.prefix or record.position >= self._old_received:
                break
        if record is not None and record.call is None:
            if call.is_part and record.position < self._old_received <= self._old_last.get(call.name, -1):
                raise _ambiguous(call, "release 0.3 saved results of that name both inside and outside of a part")
            call.stored, call.record, record.call = old_name, record, call
            return
        self._number(call)
        if not (self._records and self._find(call)):
            is_repeated = call.is_part and old_number > 1 and len(self._old_numbers) > 1
            self.needs_format |= call.stored != old_name or is_repeated or not is_alone
            if self.missed is not None:
                self.missed.update((call.stored, call.canceled_as))

    def _find(self, call: Call) -> bool:
        """Gives a call the result with its stored name, or else lets it wait for a similar one."""
        call.cancellation = self._records.get(call.canceled_as)
        record = self._records.get(call.stored)
        if record is not None and record.call is None:
            self.assign(record, call)
            return True
        guessed = self._guessed.get((call.scope.prefix, call.stem, call.data))
        if record is not None or (guessed is not None and guessed.branch != call.branch):
            raise _ambiguous(call, "the branches of the handler have made their calls differently than before")
        for key in _keys(call.scope.prefix, call):
            self._unserved[key].append(call)
        return False

    def _number(self, call: Call) -> None:
        numbers = call.scope.branches.current().calls if call.branch else call.scope.numbers
        while True:
            call.number = numbers[call.name] = numbers.get(call.name, 0) + 1
            call.stem, stored, call.canceled_as = _names(call.scope.prefix, call.name, call.number, call.branch)
            call.stored = stored + call.data if call.branch else stored
            if call.branch or stored not in self._old:
                return

    def note_delivery(self, call: Call) -> None:
        if call.is_part and call.record is not None and call.stored in self._old:
            self._old_received = max(self._old_received, call.record.position)

    def adopt(self, scope: Scope, record: Record) -> Call | None:
        """Gives a result that nobody has asked for to the waiting call that fits it best, if any does."""
        if record.call is not None or record.saved.name in self._old:
            return None
        for key in _keys(scope.prefix, record):
            calls = self._unserved[key]
            while calls and calls[0].answer is not None and calls[0] not in scope.held:
                calls.popleft()
            fitting = [call for call in calls if call in scope.held and call.is_awaited and self._fits(record, call)]
            if fitting:
                call = _only(fitting, record, fitting[0])
                self.assign(record, call)
                return call
        return None

    def adopt_passed_over(self, call: Call) -> bool:
        """Gives a call that is about to begin the remaining result that fits it best, if any does."""
        for key in _keys(call.scope.prefix, call):
            if fitting := [record for record in self._unowned.get(key, ()) if self._fits(record, call)]:
                self.assign(_only(fitting, call, call), call)
                return True
        return False

    def _fits(self, record: Record, call: Call) -> bool:
        if call.may_pass_unsaved:
            # That it has no result may be right, and a similar one that of its repetition.
            return bool(call.branch) and (record.branch, record.number) == (call.branch, call.number)
        branches = call.scope.branches
        is_unknown = record.branch not in branches.known
        # A branch that was canceled earlier than last time leaves results behind, also those of its children.
        if record.branch != call.branch and branches.may_have_canceled(record.branch):
            return False
        if record.data == call.data:
            return True
        if self._unowned.get(_keys(call.scope.prefix, call)[0]):
            return False
        if record.branch == call.branch:
            # The handler's own calls are found by their numbers alone.
            return bool(call.branch) and record.number == call.number
        # A new release may have moved the call to another task.
        return is_unknown

    def assign(self, record: Record, call: Call) -> None:
        call.record, record.call = record, call
        if self._old.get(record.saved.name) is record:
            return
        self.unowned_count -= 1
        for key in _keys(call.scope.prefix, record):
            del self._unowned[key][record]
        if record.data and record.data != call.data:
            self._guessed[call.scope.prefix, record.stem, record.data] = call


def _only(candidates: list[_Named], other: Record | Call, call: Call) -> _Named:
    """The candidate that goes with `other`. To pick one of several would be a guess."""
    candidates = [one for one in candidates if one.number == other.number] or candidates
    candidates = [one for one in candidates if one.branch == other.branch] or candidates
    if len(candidates) > 1:
        raise _ambiguous(call, "the handler has other branches than before, and several of them use that name")
    return candidates[0]


def _keys(prefix: str, named: Record | Call) -> tuple[_Key, _Key, _Key]:
    """What a call and a result may have in common beside scope and name, best first: data, place, or nothing."""
    return (
        (prefix, named.stem, f"data {named.data}"),
        (prefix, named.stem, f"branch {named.branch} {named.number}"),
        (prefix, named.stem, ""),
    )


def _ambiguous(call: Call, reason: str) -> TaskFailed:
    text = (
        f"cannot tell which saved result belongs to this call of {call.name!r}: {reason}. "
        f"Give each call a name of its own, such as {call.name + '-17'!r} for item 17"
    )
    return TaskFailed(text, code="ambiguous_part", permanent=True)


def ignored(part: str, question: str) -> TaskFailed:
    text = (
        f"the part {part!r} would begin before the handler has asked {question!r}, which a person has rejected or "
        "edited. Retry the session with code that asks first"
    )
    # A worker with the earlier code may get the next attempt.
    return TaskFailed(text, code="decision_ignored")


@functools.lru_cache(maxsize=1024)
def _names(prefix: str, name: str, number: int, branch: str) -> tuple[str, str, str]:
    """The stem of a call, its stored name without its data, and the name of its cancellation."""
    escaped, room = name.replace("#", "##"), _room(prefix)
    stem = _stem(escaped, prefix)
    own = f"{_numbered(stem, number)}#@{branch}" if branch else _numbered(escaped, number)
    return stem, prefix + (own if branch else _fit(own, room)), prefix + _fit(f"{own}#canceled", room)


def _numbered(name: str, number: int) -> str:
    return name if number == 1 else f"{name}#{number}"


def _inner_prefix(part: Call) -> str:
    return _fit(part.stored, _SCOPE_BYTES_MAX) + "#/"


def _room(prefix: str) -> int:
    return _NAME_BYTES_MAX - (_SCOPE_BYTES_MAX + 2 if prefix else 0)


def _stem(escaped: str, prefix: str) -> str:
    return _fit(escaped, _room(prefix) - _BRANCH_BYTES)


def _fit(text: str, limit: int) -> str:
    """A text of at most `limit` bytes that stands for this one."""
    encoded = text.encode()
    if len(encoded) <= limit:
        return text
    # FNV-1a, which every SDK can compute without a library.
    digest = 0xCBF29CE484222325
    for byte in encoded:
        digest = (digest ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return f"{cut(text.replace('#', ''), limit - _HASH_BYTES)}#~{digest:016x}"
