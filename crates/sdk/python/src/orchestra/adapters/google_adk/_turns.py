"""A run of ADK as a turn in a conversation.

The history goes into the run's copy of its session. From there ADK decides which agent goes on, and what each one sees.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from google.adk.events import Event
from google.adk.sessions import Session, State
from google.genai import types

from ...conversation import AgentRun, Conversation
from .. import _objects, _turns
from ._models import text_of

_FORMAT = "google-adk"
_STATE_KEY = "session"
_FIELDS = {"author", "branch", "content", "invocation_id", "isolation_scope", "node_info"}


class Turn:
    def __init__(self, conversation: Conversation, added: list[Event]) -> None:
        """`added` gets the events of the run."""
        self._conversation, self._added = conversation, added
        self._keeps_state = False
        conversation._runs.append(self._describe)

    def begin(self, session: Session, agent: str, delta: dict[str, Any] | None) -> dict[str, Any] | None:
        """Gives a session without a history that of the conversation. Returns the run's `state_delta`."""
        if any(event.content for event in session.events):
            return delta
        self._keeps_state = True
        earlier = self._conversation._messages(_FORMAT, lambda stored: map(Event.model_validate, stored))
        session.events[:0] = [_from_chat(one, agent) if isinstance(one, dict) else one for one in earlier]
        kept = {key: _objects.load(value) for key, value in self._conversation._state.get(_STATE_KEY, {}).items()}
        return {**kept, **(delta or {})} or None

    def keep_state(self, events: Iterable[Event]) -> None:
        """What users or the whole app share stays with the session service."""
        for event in events if self._keeps_state else ():
            for key, value in event.actions.state_delta.items():
                if not key.startswith((State.APP_PREFIX, State.USER_PREFIX)):
                    self._conversation._state.setdefault(_STATE_KEY, {})[key] = _objects.dump(value)

    def _describe(self) -> AgentRun | None:
        events = [event for event in self._added if event.content]
        answers = [text for event in events if event.author != "user" and (text := text_of(event.content))]
        if all(event.author == "user" for event in events):
            return None
        asked: dict[str | None, types.FunctionCall] = {}
        calls = []
        for event in events:
            asked.update((call.id, call) for call in event.get_function_calls())
            for response in event.get_function_responses():
                if call := asked.pop(response.id, None):
                    result = response.response or {}
                    calls.append(
                        (call.name or "", call.args or {}, result["result"] if [*result] == ["result"] else result)
                    )
        prompt = "\n".join(text_of(event.content) for event in events if event.author == "user")
        stored = None if asked else [one.model_dump(mode="json", include=_FIELDS, exclude_none=True) for one in events]
        return _turns.agent_run(answers[-1] if answers else None, prompt, calls, _FORMAT, stored)


def _from_chat(message: dict[str, Any], agent: str) -> Event:
    author, role = ("user", "user") if message["role"] == "user" else (agent, "model")
    return Event(author=author, content=types.Content(role=role, parts=[types.Part(text=message["content"])]))
