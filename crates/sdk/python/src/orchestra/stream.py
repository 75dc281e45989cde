"""The items of a session's stream, and two things to do with them: join them, or print them."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import TextIO

# Control characters, and those that change the direction of text. Tabs and line feeds are harmless.
_UNPRINTABLE = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")


@dataclass(frozen=True)
class StreamItem:
    """An item of a session's stream. Skip types and kinds that you do not know."""

    id: str
    """To resume after it."""
    type: str
    """`delta`: append `text`. `reset`: discard what the step has got since its last `committed`. `committed`: that is
    final. `ended`: the session has ended. `tool_called`, `tool_result`, `approval_requested`, `approval_decided`,
    `paused` and `resumed` report these facts."""
    step: str | None = None
    """The path of the step. The answer of a handler's model is a step of its own, `TASK/CALL`. A `reset` without one
    discards everything, and the stream begins again."""
    dispatch: int | None = None
    """The step's dispatch, for `delta` and `committed`."""
    kind: str | None = None
    """For `delta`: `text`, `reasoning` or `output`. A `reset` that has a kind discards only that."""
    offset: int | None = None
    """Where `text` begins, in bytes of UTF-8. It skips ahead if reasoning or output was dropped."""
    text: str = ""
    """Empty except in a `delta`."""
    reason: str | None = None
    """For `reset`: `restarted`, `failed`, `canceled`, `revised` or `takeover`. For `paused`: the limit, such as
    `key_cost`. For `ended`: the code of the error, if the session has failed."""
    seq: int | None = None
    """For `committed`, tools, approvals and pauses: the number of the event."""
    turn: int | None = None
    """For `committed`: the agent's turn, if it has called tools and goes on."""
    status: str | None = None
    """For `ended`: the status of the session."""
    agent: str | None = None
    """The agent that writes, or calls the tool."""
    call: str | None = None
    """Identifies a call of a model within the session."""
    tool: str | None = None
    """The name of the tool."""
    tool_call: str | None = None
    """Pairs a `tool_result` with the latest `tool_called` that has it."""
    arguments: str | None = None
    """For `tool_called`: JSON, shortened above 16 KiB."""
    result: str | None = None
    """For `tool_result`: a text or JSON, shortened above 16 KiB."""
    failed: bool | None = None
    """For `tool_result`: whether that is an error."""
    prompt: str | None = None
    """For `approval_requested`: what a task asks."""
    value: str | None = None
    """For `approval_requested`: what is to be approved, as JSON. `None` above 64 KiB."""
    digest: str | None = None
    """For `approval_requested`: to send with the decision, like `step`."""
    until: str | None = None
    """For `approval_requested` and `paused`: when it times out, in RFC 3339."""
    decision: str | None = None
    """For `approval_decided`: `approve`, `edit` or `reject`, or without a decision `expired` or `canceled`."""


class StreamText:
    """What the steps of a session have written, without what resets have discarded."""

    def __init__(self) -> None:
        # Both are by step, and then by kind.
        self._open: dict[str, dict[str, list[str]]] = {}
        self._committed: dict[str, dict[str, list[str]]] = {}

    def add(self, item: StreamItem) -> None:
        """Takes the next item of the stream."""
        if item.step is None:
            if item.type == "reset":
                self._open, self._committed = {}, {}
        elif item.type == "delta":
            self._open.setdefault(item.step, {}).setdefault(item.kind or "", []).append(item.text)
        elif item.type == "committed":
            self._committed[item.step] = self._open.pop(item.step, {})
        elif item.type == "reset" and item.kind is None:
            self._open.pop(item.step, None)
        elif item.type == "reset":
            self._open.get(item.step, {}).pop(item.kind or "", None)

    @property
    def steps(self) -> list[str]:
        """The steps that are writing, or have committed something."""
        return list({**self._committed, **self._open})

    def get(self, step: str, kind: str = "text") -> str:
        """What a step is writing, or else what it has last committed."""
        kinds = self._open.get(step, self._committed.get(step, {}))
        return "".join(kinds.get(kind, ()))


class Printer:
    """Prints deltas as lines that begin with their step. It cannot take text back, so it says when that is void."""

    def __init__(self, file: TextIO, kinds: Collection[str]) -> None:
        self._file = file
        self._kinds = (kinds,) if isinstance(kinds, str) else kinds
        # The beginning of the line that has not ended, if there is one.
        self._label = ""
        self._has_printed = False
        # The kinds that each step has printed since its last `committed`.
        self._open: dict[str, set[str]] = {}

    def add(self, item: StreamItem) -> None:
        """Takes the next item of the stream."""
        step = item.step or ""
        if item.type == "delta" and item.kind in self._kinds and item.text:
            self._has_printed = True
            self._open.setdefault(step, set()).add(item.kind or "")
            # The path of a handler's call does not tell its agent.
            agent = "" if step.rpartition("/")[2] == item.agent else (item.agent or "").replace("\n", " ")
            note = "reasoning" if item.kind == "reasoning" else agent
            self._write(f"{step} ({note}) | " if note else f"{step} | ", item.text)
        elif item.type == "committed":
            if self._open.pop(step, set()):
                self.end_line()
        elif item.type == "reset" and self._discard(item):
            self.end_line()
            self._write(f"{step or 'session'} | ", f"[{item.reason}: the text above is discarded]\n")

    def end_line(self) -> None:
        if self._label:
            self._label = ""
            print(file=self._file, flush=True)

    def _discard(self, reset: StreamItem) -> bool:
        """Returns whether a reset concerns anything that was printed."""
        if reset.step is None:
            has_printed, self._has_printed, self._open = self._has_printed, False, {}
            return has_printed
        printed = self._open.get(reset.step, set())
        discarded = printed & {reset.kind} if reset.kind else set(printed)
        printed -= discarded
        return bool(discarded)

    def _write(self, label: str, text: str) -> None:
        if label != self._label:
            self.end_line()
        shown = []
        for line in re.findall("[^\n]*\n|[^\n]+", text.replace("\r\n", "\n")):
            shown.append(line if self._label else label + line)
            self._label = "" if line.endswith("\n") else label
        escaped = _UNPRINTABLE.sub(lambda found: found[0].encode("unicode_escape").decode(), "".join(shown))
        print(escaped, end="", file=self._file, flush=True)
