"""A run works on a saved copy of its ADK session, so a replay neither sees nor repeats what the first run has added.

The session service gets the new events in every run of the handler, unless it has them. A part would not do: the
service may be in the memory of a worker that has died, or the handler may create the session anew.
"""

from __future__ import annotations

import copy
import uuid
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any

from google.adk.events import Event
from google.adk.runners import Runner
from google.adk.sessions import BaseSessionService, InMemorySessionService, Session

from ...task import Task
from ...trials import HarmlessPart
from .. import _calls, _objects, _turns
from . import _runs
from ._turns import Turn


class _Copy(BaseSessionService):
    """Has the run's session. A tool that asks for another gets it from the real service."""

    def __init__(self, session: Session, service: BaseSessionService) -> None:
        self._session, self._service = session, service
        self.added: list[Event] = []

    def _has(self, app: str, user: str, id: str) -> bool:
        return (app, user, id) == (self._session.app_name, self._session.user_id, self._session.id)

    async def get_session(self, **asked: Any) -> Session | None:
        is_own = self._has(asked["app_name"], asked["user_id"], asked["session_id"])
        return self._session if is_own else await self._service.get_session(**asked)

    async def create_session(self, **asked: Any) -> Session:
        return await self._service.create_session(**asked)

    async def list_sessions(self, **asked: Any) -> Any:
        return await self._service.list_sessions(**asked)

    async def delete_session(self, **asked: Any) -> None:
        await self._service.delete_session(**asked)

    async def get_user_state(self, **asked: Any) -> dict[str, Any]:
        return await self._service.get_user_state(**asked)

    async def append_event(self, session: Session, event: Event) -> Event:
        if not self._has(session.app_name, session.user_id, session.id):
            return await self._service.append_event(session, event)
        event = await super().append_event(session, event)
        if not event.partial:
            # Tools go on to change the values of its state in place.
            self.added.append(event.model_copy(deep=True))
        return event


async def run_on_copy(
    run: _runs.Run, runner: Runner, run_async: Callable[..., AsyncGenerator[Event, None]], arguments: dict[str, Any]
) -> AsyncGenerator[Event, None]:
    user, id = arguments["user_id"], arguments["session_id"]

    async def read() -> dict[str, Any]:
        config = getattr(arguments.get("run_config"), "get_session_config", None)
        found = await runner._get_or_create_session(user_id=user, session_id=id, get_session_config=config)
        return {"key": uuid.uuid4().hex, "state": _objects.dump(found.state), "events": _objects.dump(found.events)}

    def as_saved() -> Session:
        state, events = _objects.load(saved["state"]), _objects.load(saved["events"])
        return Session(id=id, app_name=runner.app_name, user_id=user, state=state, events=events)

    def new_context(session: Session, *, invocation_id: str | None = None, **options: Any) -> Any:
        invocation_id = invocation_id or f"e-{saved['key']}"
        return type(runner)._new_invocation_context(private, session, invocation_id=invocation_id, **options)

    saved = await _calls.record(run.task, HarmlessPart("adk_session"), read)
    session, private = as_saved(), copy.copy(runner)
    service = private.session_service = _Copy(session, runner.session_service)
    vars(private)["_new_invocation_context"] = new_context
    turn, written = None, 0
    if (conversation := _turns.conversation_of(run.task)) is not None:
        run.conversation, turn = conversation, Turn(conversation, service.added)
        arguments = {**arguments, "state_delta": turn.begin(session, runner.agent.name, arguments.get("state_delta"))}

    async def write() -> None:
        nonlocal written
        new = {f"{saved['key']}-{number}": event for number, event in enumerate(service.added) if number >= written}
        written += len(new)
        if turn is not None:
            turn.keep_state(new.values())
        if new and _may_write(run.task, runner.session_service):
            await _append(runner.session_service, session, as_saved, new)

    async with aclosing(run_async(private, **arguments)) as events:
        async for event in events:
            # Many handlers stop reading at such an event. After an error, the next attempt takes another way.
            if event.is_final_response() and not event.error_code:
                await write()
            yield event
    await write()


def _may_write(task: Task, service: BaseSessionService) -> bool:
    """A trial or a check changes nothing outside, but its handler may read its results from the session."""
    return isinstance(service, InMemorySessionService) or not (task.is_trial or task._parts.is_check)


async def _append(
    service: BaseSessionService, session: Session, as_saved: Callable[[], Session], new: dict[str, Event]
) -> None:
    """`new` has the events by ids that are the same in every run of the handler."""
    owner: dict[str, Any] = {"app_name": session.app_name, "user_id": session.user_id, "session_id": session.id}
    if (stored := await service.get_session(**owner)) is None:
        before = as_saved()
        stored = await service.create_session(**owner, state=before.state)
        await service.append_events(stored, before.events)
    # Some services give events ids of their own, but all keep their metadata.
    known = {(event.custom_metadata or {}).get("orchestra_id") for event in stored.events}
    missing = [
        event.model_copy(update={"custom_metadata": {**(event.custom_metadata or {}), "orchestra_id": id}})
        for id, event in new.items()
        if id not in known
    ]
    await service.append_events(stored, missing)
    await service.flush_session(**owner)
