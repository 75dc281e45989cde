"""Checks new code against what the tasks of a stored session have saved."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from . import skipped, wire
from .blocking import BlockingHandle
from .client import Client
from .failure import TaskFailed
from .handle import SessionHandle
from .offline import Run
from .sessions import Session
from .worker import Worker

# In the others, the code that saved the results may have failed as well.
_SOUND_STATUSES = ("ready", "waiting", "completed")


@dataclass(frozen=True)
class Repeat:
    """A part that would run, although its task has already gone further."""

    session: str
    step: str
    part: str
    kind: str
    """`model`, `tool` or empty."""
    skipped: tuple[str, ...]
    """The saved results from there on that the handler has not asked for, such as those under an old name."""


async def replay(worker: Worker, session: str | Session | SessionHandle | BlockingHandle) -> list[Repeat]:
    """Gives the handlers of a worker the saved results of a session's tasks, and lists the parts that would run again.

    No part runs, and the session does not change; code outside of parts does run. So each branch of a handler is
    followed up to its first part without a saved result. Tasks of other queues are left out, as are children.

    A handle reads the session through its client. Otherwise the worker's URLs and token are used, which then needs the
    right `sessions.read`. Raises `TaskFailed` if a handler fails on the results of a task that has not failed, and
    `ValueError` if the worker serves none of the tasks that have results.
    """
    id = session if isinstance(session, str) else session.id
    handle = session.aio if isinstance(session, BlockingHandle) else session
    if isinstance(handle, SessionHandle):
        return await _replay(worker, handle.client, id)
    client = Client(*worker.urls)
    client._connector = worker._connector
    async with client:
        return await _replay(worker, client, id)


async def _replay(worker: Worker, client: Client, session: str) -> list[Repeat]:
    repeats, queues = [], set()
    async for status, task in _stored_tasks(client, session):
        queues.add(task.queue)
        if task.queue in worker._handlers:
            repeats += await _replay_task(worker, task, status)
    if queues and queues.isdisjoint(worker._handlers):
        raise ValueError(f"nothing was checked: the worker serves none of the queues of {session}, {sorted(queues)}")
    return repeats


async def _stored_tasks(client: Client, session: str) -> AsyncIterator[tuple[str, wire.Task]]:
    """The tasks that have saved results, each with its status."""
    path, query = f"/v1/sessions/{quote(session, safe='')}/journal", ""
    pages: list[dict[str, Any]] = []
    while True:
        page = await client.request("GET", path + query)
        if "task" in page and pages:
            yield _join(session, pages)
            pages = []
        if "task" in page or pages:
            pages.append(page)
        if page["next_cursor"] is None:
            break
        query = f"?cursor={quote(page['next_cursor'])}"
    if pages:
        yield _join(session, pages)


def _join(session: str, pages: list[dict[str, Any]]) -> tuple[str, wire.Task]:
    task = pages[0]["task"]
    fields = {name: task[name] for name in ("step", "queue", "attempt", "idempotency_key", "input_json")}
    saved = [_result(result) for page in reversed(pages) for result in page["saved"]]
    return task["status"], wire.Task(id=f"{session}/{task['step']}", session=session, saved=saved, **fields)


def _result(result: dict[str, Any]) -> dict[str, Any]:
    fields = {name: value for name, value in result.items() if name != "kind"}
    elapsed = {} if "output_json" in result or "failure" in result else {"elapsed": True}
    return {**fields, **elapsed, "part": {"kind": result["kind"]}}


async def _replay_task(worker: Worker, task: wire.Task, status: str) -> list[Repeat]:
    run = await Run.of(worker._handlers[task.queue], task, concurrent_waits=worker._concurrent_waits)
    run.may_begin = lambda _: False
    run.task._parts.allow_repeats()
    try:
        outcome = await run.go()
        found = [(call, [record.saved.name for record in skipped.results(call.inner)]) for call in run.held]
    finally:
        await run.close()
    if outcome.HasField("failure") and (status in _SOUND_STATUSES or outcome.failure.code == "code_changed"):
        text = f"the handler fails on session {task.session}, step {task.step}: {outcome.failure.message}"
        raise TaskFailed(text, code=outcome.failure.code, permanent=outcome.failure.permanent) from run.error
    return [
        Repeat(task.session, task.step, call.name, getattr(call.asked, "kind", ""), tuple(reversed(names)))
        for call, names in found
        if names
    ]
