"""Saved results that a handler has skipped, because its code has changed. A call that begins then may repeat them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from .failure import TaskFailed
from .journal import Call, Journal, Record
from .options import Part

_PAID_KINDS = ("model", "tool")
_NODE = "node:"


@dataclass(frozen=True)
class NodePart(Part):
    """A node of a graph. Any node may call models and tools, and one ends unsaved only for a graph inside it."""


def classify(call: Call, part: Part, journal: Journal) -> None:
    """Notes what a call may repeat. It has its stored name."""
    is_node = isinstance(part, NodePart)
    call.kind = "node" if is_node else part.kind if part.kind in _PAID_KINDS else ""
    call.may_have_run = call.may_pass_unsaved and (not is_node or journal.has_inside(call))


def note_delivery(call: Call) -> None:
    if call.record is not None:
        scope, position = call.scope, call.record.position
        scope.reached = max(scope.reached, position)
        # A plain part that new code has added is saved last, but is delivered before the results that follow it.
        if call.kind or not call.is_part:
            scope.reached_paid = max(scope.reached_paid, position)


def results(call: Call) -> Iterator[Record]:
    """The results that no call has asked for, and that were saved after the handler had come this far; last first."""
    passed = call.scope.passed
    while passed and not _is_skipped(passed[-1]):
        passed.pop()
    for record in () if call.scope.has_rerun else reversed(passed):
        if record.position <= call.after_paid:
            break
        if _is_skipped(record) and (record.position > call.after or _is_signal(record) or _is_paid(record, call)):
            yield record


def repeated(call: Call, journal: Journal) -> tuple[Call, Record] | None:
    """The earliest result that a call of a model or a tool may repeat, with that call or the part around it."""
    outer = call if call.kind else None
    while outer is not None:
        skipped = list(results(outer))
        found = [record for record in skipped if _is_paid(record, call)]
        # One more call of a name in each turn of a chat would shift the results of that name into earlier turns.
        if not found and skipped and journal.named(call.name):
            found = [record for record in skipped if _is_signal(record)]
        # A branch that was canceled earlier than last time leaves results behind.
        if found := [one for one in found if not (one.branch and outer.scope.branches.may_have_canceled(one.branch))]:
            return outer, found[-1]
        outer = outer.scope.owner
    return None


def changed(call: Call, record: Record) -> TaskFailed:
    return changed_code(
        f"the part {call.name!r} would run before the handler has asked for the saved result {record.saved.name!r}, "
        "so it may repeat a call"
    )


def changed_code(finding: str) -> TaskFailed:
    text = (
        f"{finding}. Undo the change to the code, such as a renamed agent, and retry the session. To deploy such a "
        "change, give the old and the new workers a `version`"
    )
    # A worker with the earlier code may get the next attempt.
    return TaskFailed(text, code="code_changed")


def _is_skipped(record: Record) -> bool:
    return record.call is None and not record.is_claimed


def _is_signal(record: Record) -> bool:
    return record.saved.part.kind == "signal"


def _is_paid(record: Record, call: Call) -> bool:
    return record.saved.part.kind in _PAID_KINDS or (call.kind == "node" and record.saved.name.startswith(_NODE))
