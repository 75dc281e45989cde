"""Stands in for the conversation that a node keeps, while a test runs a handler."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from . import wire
from .conversation import OPENING, WaitingApproval


class Chat:
    """A conversation for `run_handler`. Each run with it is a turn, and adds to it. Its history is never trimmed.

    `history` has the prompt and the answer of each earlier exchange.
    """

    def __init__(
        self, history: Iterable[tuple[str, str]] = (), state: Mapping[str, Any] | None = None, *, name: str = "test"
    ) -> None:
        self.name = name
        self.state = dict(state or {})
        self.waiting: list[WaitingApproval] = []
        """The questions that earlier turns have left open. Those turns do not go on."""
        self.withdrawn: list[WaitingApproval] = []
        self._exchanges: list[Any] = [{"question": {"prompt": one}, "answer": other} for one, other in history]

    @property
    def history(self) -> list[tuple[str, str]]:
        return [(exchange["question"]["prompt"], exchange["answer"]) for exchange in self._exchanges]

    def _opening(self) -> wire.SavedResult:
        notes = (
            f"[The earlier message {json.dumps(one.input)} waits for a person's approval number {number}: {one.prompt} "
            f"{json.dumps(one.value)}. Only if the user takes that request back, call withdraw_approval.]"
            for number, one in enumerate(self.waiting, 1)
        )
        waiting = {"waiting": [vars(one) for one in self.waiting], "waiting_note": "\n".join(notes)}
        opening = {"name": self.name, "state": self.state, "exchanges": self._exchanges, **waiting}
        return wire.SavedResult(name=OPENING, output_json=json.dumps(opening))

    async def _call(self, _: str, call: dict[str, str]) -> str:
        if "withdraw" not in call:
            # No other turn runs meanwhile, so the task keeps the state that it has.
            return ""
        found = [one for one in self.waiting if one.id == call["withdraw"]]
        self.waiting = [one for one in self.waiting if one not in found]
        self.withdrawn += found
        return json.dumps(bool(found))

    def _note(self, session: str, input_json: str, saved: list[wire.SavedResult], outcome: wire.Outcome) -> None:
        """Keeps what a task has done that has completed, waits or starts over."""
        for result in saved:
            if result.part.kind == "state":
                self.state = json.loads(result.output_json)
            elif result.part.kind == "turn":
                ending = json.loads(result.output_json)
                self.state = {key: value for key, value in self.state.items() if key not in ending["remove"]}
                self.state.update(ending["set"])
                question = {"tools": list(_own_calls(saved)), **ending, "prompt": _plain(ending["prompt"])}
                self._exchanges.append({"question": question, "answer": _plain(json.loads(outcome.output_json))})
        for asked in (wait.question for wait in outcome.waits.waits if wait.HasField("question")):
            input, value = json.loads(input_json), json.loads(asked.value_json)
            self.waiting.append(WaitingApproval(uuid.uuid4().hex, session, input, asked.prompt, value))


def _own_calls(saved: list[wire.SavedResult]) -> Iterator[dict[str, str]]:
    for result in saved:
        if result.part.kind == "tool" and "#/" not in result.name:
            name = result.name.partition("#")[0].partition(":")[0]
            said = _plain(json.loads(result.output_json)) if result.output_json else f"Error: {result.failure.message}"
            yield {"name": name, "arguments": result.part.input_json or "{}", "result": said}


def _plain(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, separators=(",", ":"))
