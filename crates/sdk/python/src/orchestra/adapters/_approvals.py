"""Approvals of tool calls as questions. A call that has been asked about runs only as a person has decided, even if
a new release of the handler would not ask.

The names of the parts and questions are stored. Running sessions depend on them.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NoReturn

import jsonschema
import referencing

from ..durations import Duration
from ..failure import TaskFailed
from ..options import ReservedPart
from ..task import Task
from ..waits import question
from . import _changes
from ._calls import Request, ToolCall, Verdict, find, has_result, record, shown, tool_part


@dataclass(frozen=True)
class Terms:
    """How a call is asked about."""

    timeout: Duration | None = None
    prompt: str = ""
    allowed: Sequence[str] = ("approve", "edit", "reject")
    roots: _changes.Roots = field(default_factory=dict)
    """What a tool may have changed before it asked for approval itself."""
    by: str | None = None
    """The access role of those who may decide."""


async def review(task: Task, call: ToolCall, terms: Terms, request: Request | None = None) -> Verdict:
    """Puts a call of a tool into the inbox, and waits for a decision that can be used."""
    request = request or find(task, call, lambda one: one.is_reviewed or (one.is_taken and not call.id))
    return await _decide(task, request, call, terms)


async def review_all(task: Task, calls: Iterable[ToolCall], terms: Terms) -> list[Verdict]:
    """Puts several calls into the inbox at once."""
    return await asyncio.gather(*(review(task, call, terms) for call in calls))


def is_skipped(task: Task, request: Request) -> bool:
    """Whether an earlier run has asked about a call which this one is about to make without asking."""
    if request.verdict is not None:
        return False
    if request.key:
        return task._parts.journal.has(f"asked:{_name(request)}")
    for saved in task._parts.journal.named(f"approve:{request.call.name}"):
        if (objection := saved.objection()) is None:
            continue
        if "shown" in objection:
            if objection["shown"] == request.call.arguments:
                return True
        # A node of release 0.4 does not say what was shown, so it may be any call that has not been made.
        elif saved.call is None and not has_result(task, request):
            return True
    return False


async def verdict_on(task: Task, request: Request) -> Verdict:
    """What holds for a call that the framework is about to make."""
    if not is_skipped(task, request):
        return request.verdict or Verdict()
    if task.in_part or not request.key:
        refuse(task, request)
    return await _decide(task, request, request.call, Terms())


def refuse(task: Task, request: Request) -> NoReturn:
    """Ends a task that has skipped an approval, and cannot make up for that."""
    text = (
        f"a person has been asked about this call of {request.call.name!r}, but the handler would make it without "
        "asking. Retry the session with code in which the tool needs approval"
    )
    task._parts.refuse(TaskFailed(text, code="decision_ignored"))


def notice(edit: dict[str, Any]) -> str:
    """What the model is told before the result of a call that was edited."""
    return f"A person changed this call. The arguments that were used: {json.dumps(edit, ensure_ascii=False)}\n"


def _name(request: Request) -> str:
    # A tool may run once in order to say that it needs approval.
    return f"{request.name}:{request.runs}" if request.runs else request.name


async def _decide(task: Task, request: Request, call: ToolCall, terms: Terms) -> Verdict:
    request.is_reviewed = True
    name, allowed, by, note = call.name, terms.allowed, terms.by, ""
    prompt = terms.prompt or f"May the agent call the tool {call.name}?"
    if request.key:
        if not request.runs and has_result(task, request) and not is_skipped(task, request):
            if not task._parts.journal.has(f"asked:{request.name}:1"):
                # A release that did not ask has made the call, and no decision can change its result.
                return Verdict()
            # The tool itself has asked. That saved error is not the result of the call that may follow.
            with contextlib.suppress(Exception):
                await _changes.record(task, tool_part(request, call), lambda: asyncio.sleep(0), terms.roots)

        async def asked() -> Any:
            return {"prompt": prompt, "allowed": allowed, "by": by}

        # A node tells a worker of decisions, but not of the questions that are still open.
        name = _name(request)
        saved = await record(task, ReservedPart(f"asked:{name}", by_name=True), asked)
        prompt, allowed, by = saved["prompt"], saved["allowed"], by or saved.get("by")
    arguments = shown(call.arguments)
    while True:
        asking = question(f"approve:{name}", note + prompt, arguments, terms.timeout, by=by)
        try:
            decision = await task._ask(replace(asking, by_name=bool(request.key)))
        except TimeoutError:
            request.verdict = Verdict("Nobody has approved this call in time.")
            return request.verdict
        kind = "approve" if decision.approved and decision.value == arguments else decision.decision
        if kind == "edit" and (problem := _problem(decision.value, request.schema_of(call.name))):
            note = f"The edit was not used: {problem}.\n\n"
        elif kind not in allowed and not (kind == "reject" and "respond" in allowed):
            note = f"The decision was not used: this tool allows only {', '.join(allowed)}.\n\n"
        else:
            refusal = None if decision.approved else decision.reason or "A person has rejected this call."
            request.verdict = Verdict(refusal, decision.value if kind == "edit" else None)
            return request.verdict


def _problem(edit: Any, schema: Any) -> str | None:
    if not isinstance(edit, dict):
        return "the arguments of a tool are a JSON object"
    # With a registry of its own, a validator fetches no schema that this one refers to.
    validator = jsonschema.validators.validator_for(schema or {})(schema or {}, registry=referencing.Registry())
    error = jsonschema.exceptions.best_match(validator.iter_errors(edit))
    return None if error is None else f"{error.json_path}: {error.message:.500}"
