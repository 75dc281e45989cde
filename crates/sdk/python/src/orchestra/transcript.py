"""What a part says for the session's stream and its list of calls: answers of models, calls of tools, and results."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from .failure import cut, text_of
from .options import Part
from .values import small_json

# A node keeps no more of a part.
_ANSWER_BYTES_MAX = 1000 << 10
# For arguments and results. A stream shows no more.
_TOOL_BYTES_MAX = 16_000
_NAME_BYTES_MAX = 128

Item = dict[str, Any]
"""The fields of a message `PartItem` or `AnswerPiece`."""

_is_hidden: ContextVar[bool] = ContextVar("orchestra_is_hidden", default=False)


def is_private() -> bool:
    return _is_hidden.get()


@contextlib.contextmanager
def hiding(is_hidden: bool = True) -> Iterator[None]:
    """Keeps the calls that are made inside out of the stream."""
    token = _is_hidden.set(is_hidden or _is_hidden.get())
    try:
        yield
    finally:
        _is_hidden.reset(token)


async def privately(work: Callable[[], Awaitable[Any]]) -> Any:
    """For a part that was called inside `hiding`, and may be awaited outside."""
    with hiding():
        return await work()


@dataclass(frozen=True)
class Sink:
    """Where the text of answers goes while they are written."""

    write: Callable[[str], None]
    write_answer: Callable[[Item], None] | None
    """`None` if the cluster stores no answers. Their text is then part of the task's output."""


@dataclass(frozen=True)
class ToolLabel:
    tool: str
    id: str
    """Pairs the call with its result."""
    agent: str = ""


class Answer:
    """The text of one call of a model."""

    def __init__(self, agent: str, sink: Sink, is_hidden: bool) -> None:
        # Random, so that a call which is made again is another one.
        self.call = secrets.randbits(48) or 1
        self.agent, self.is_hidden = cut(agent, _NAME_BYTES_MAX), is_hidden
        self._sink = sink
        self.written = bytearray()

    def write(self, text: str) -> None:
        offset, encoded = len(self.written), text.encode(errors="replace")
        if offset <= _ANSWER_BYTES_MAX:
            self.written += encoded
        if self.is_hidden or not text:
            return
        if self._sink.write_answer is None:
            self._sink.write(text)
        elif offset <= _ANSWER_BYTES_MAX:
            self._send({"offset": offset, "text": encoded.decode()})

    def discard(self) -> None:
        if self.written and not self.is_hidden:
            self._send({"discarded": True})

    def _send(self, piece: Item) -> None:
        if self._sink.write_answer is not None:
            self._sink.write_answer({"call": self.call, "agent": self.agent, **piece})


class Transcript:
    """The items of one attempt of a part."""

    def __init__(self, part: Part, sink: Sink) -> None:
        self.items: list[Item] = []
        self.part, self._sink, self._is_hidden = part, sink, _is_hidden.get()
        self._answers: list[Answer] = []
        # The answer that `task.output` writes.
        self.output = self.begin(part.name) if part.kind == "model" else None
        # The tool that the part runs.
        self.tool = ToolLabel(part.name, secrets.token_hex(6)) if part.kind == "tool" else None
        self._is_adapted = False
        if self.tool is not None:
            self.add_call(self.tool, part.input)

    def adapt(self) -> None:
        """Leaves the items to an adapter, whose results are wrapped for its framework."""
        self.items, self.output, self.tool, self._is_adapted = [], None, None, True

    async def run(self, work: Callable[[], Awaitable[Any]]) -> Any:
        try:
            output = await work()
        except BaseException as error:
            if not isinstance(error, Exception) or isinstance(error, self.part.unsaved):
                self.items.clear()
            elif self.tool is not None:
                self.add_result(self.tool, text_of(error) or type(error).__name__, failed=True)
            raise
        else:
            if self.tool is not None and not self._is_adapted:
                self.add_result(self.tool, output)
            if self.output is not None and self.output.written:
                self._add_answer(self.output, self.output.written.decode())
            return output
        finally:
            self.output, saved = None, {item.get("call") for item in self.items}
            for answer in self._answers:
                if answer.call not in saved:
                    answer.discard()

    def begin(self, agent: str, is_hidden: bool = False) -> Answer:
        answer = Answer(agent, self._sink, is_hidden or self._is_hidden or _is_hidden.get())
        self._answers.append(answer)
        return answer

    def finish(self, answer: Answer, text: str) -> None:
        """Adds an answer. What has not been written of it reaches clients when it is saved."""
        if self._sink.write_answer is None and text and not answer.is_hidden:
            self._sink.write("\n" if answer.written else f"{text}\n")
        self._add_answer(answer, text)

    def add_call(self, label: ToolLabel, arguments: object, answer: Answer | None = None) -> None:
        said = {"call": answer.call, "hidden": answer.is_hidden} if answer else {}
        self._add_tool("tool_called", label, _as_json(arguments), said)

    def add_result(self, label: ToolLabel, result: object, failed: bool = False) -> None:
        text = result if isinstance(result, str) else _as_json(result)
        self._add_tool("tool_result", label, text, {"failed": failed})

    def _add_answer(self, answer: Answer, text: str) -> None:
        hidden = answer.is_hidden or self._sink.write_answer is None
        names = {"kind": "answer", "agent": answer.agent, "call": answer.call}
        self.items.append({**names, "text": _shortened(text, _ANSWER_BYTES_MAX), "hidden": hidden})

    def _add_tool(self, kind: str, label: ToolLabel, text: str, more: Item) -> None:
        agent, tool, id = (cut(name, _NAME_BYTES_MAX) for name in (label.agent, label.tool, label.id))
        names = {"kind": kind, "agent": agent, "tool": tool, "tool_call": id}
        hidden = self._is_hidden or _is_hidden.get()
        self.items.append({**names, "text": _shortened(text, _TOOL_BYTES_MAX), "hidden": hidden, **more})


def _as_json(value: object) -> str:
    return small_json(value, takes_objects=True) or '"[not shown]"'


def _shortened(text: str, size: int) -> str:
    # No character has less than one byte, so the rest need not be converted.
    kept = cut(text[: size + 1], size)
    return f"{kept}\n[truncated]" if len(kept) < len(text) else kept
