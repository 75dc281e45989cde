"""The call of a handler, with or without a node."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from . import conversation, processes, wire
from .journal import Journal
from .parts import Parts
from .task import Resources, Task, current
from .threads import in_thread
from .values import from_json

Handler = Callable[[Task], Any]

# More saved results than this are indexed in a thread.
_FEW_RESULTS_MAX = 4096
_NO_RESOURCES = Resources()


async def new_journal(saved: list[wire.SavedResult]) -> Journal:
    return Journal(saved) if len(saved) <= _FEW_RESULTS_MAX else await in_thread("index", lambda: Journal(saved))


def timeout(assigned: wire.Task) -> float | None:
    return assigned.timeout_ms / 1000 or None


async def new_task(assigned: wire.Task, parts: Parts, **links: Any) -> Task:
    """What a handler is given. `links` are the fields of the task that need a connection."""
    return Task(
        id=assigned.id,
        session=assigned.session,
        step=assigned.step,
        queue=assigned.queue,
        attempt=assigned.attempt,
        input=await from_json(assigned.input_json or "null"),
        idempotency_key=assigned.idempotency_key,
        traceparent=assigned.traceparent,
        timeout=timeout(assigned),
        resources=_resources(assigned.resources) if assigned.HasField("resources") else _NO_RESOURCES,
        _parts=parts,
        _feature_level=assigned.feature_level,
        **links,
    )


def _resources(declared: wire.Resources) -> Resources:
    return Resources(declared.memory_bytes or None, declared.millicpus / 1000 or None)


async def call_handler(handler: Handler, task: Task) -> Any:
    current.set(task)
    if task._parts.journal.has(conversation.OPENING):
        return await conversation.take_turn(task, functools.partial(_call_and_finish, handler, task))
    return await _call_and_finish(handler, task)


async def _call_and_finish(handler: Handler, task: Task) -> Any:
    output = await processes.call(task.id, handler, task)
    await task._finish_updates("ended")
    return output
