"""What one run of a handler adds to the journal of its task."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any

from . import wire
from .failure import TaskFailed
from .journal import FORMAT, Journal
from .requests import resolve

Result = dict[str, Any]
OnSaved = Callable[[wire.Saved], object]
Send = Callable[[wire.Save, OnSaved], None]
"""Sends a save, and later passes on its answer, unless the task is gone. A future would cost a round of the loop."""


class Saver:
    """Has one save under way at a time."""

    def __init__(self, task: str, journal: Journal, send: Send) -> None:
        self.task, self.send = task, send
        self._journal = journal
        self.unanswered = 0
        """The number of results that are being saved."""
        self.notes: list[Result] = []
        """Results that nobody asks for. They stay listed until they are saved, so that the run does not end before."""
        self._notes_sent = 0

    def note_usage(self, described: Result) -> None:
        """Notes the usage of a model that has no result to go with."""
        self._journal.needs_format = True
        self.notes.append({"name": f"#usage#/{uuid.uuid4().hex}", "output_json": "null", "part": described})

    def note_latest(self, note: Result) -> None:
        """Adds a note in place of an unsent one with the same details."""
        self._journal.needs_format = True
        unsent = [one for one in self.notes[self._notes_sent :] if one["part"] != note["part"]]
        self.notes[self._notes_sent :] = [*unsent, note]

    async def save(self, results: list[Result], before_wait: bool = False) -> None:
        """Raises `TaskFailed` if the cluster refuses the results."""
        answer: asyncio.Future[wire.Saved] = asyncio.get_running_loop().create_future()
        self.begin(results, partial(resolve, answer), before_wait)
        if self.unanswered:
            self.end(await answer)

    def begin(self, results: list[Result], on_saved: OnSaved, before_wait: bool = False) -> None:
        """Sends the notes and these results, if there are any. The answer has to be given to :meth:`end`."""
        assert not self.unanswered, "a save says how many results precede it"
        journal, results = self._journal, self.notes + results
        if (results or before_wait) and journal.needs_format and not journal.has_format:
            journal.has_format = True
            results.insert(0, FORMAT)
        if results:
            self.send(wire.Save(task=self.task, after=journal.count, results=results), on_saved)
            self.unanswered, self._notes_sent = len(results), len(self.notes)

    def end(self, saved: wire.Saved) -> None:
        count, self.unanswered = self.unanswered, 0
        if saved.HasField("refused"):
            raise TaskFailed(saved.refused.message, code=saved.refused.code, permanent=saved.refused.permanent)
        self._journal.count += count
        del self.notes[: self._notes_sent]
        self._notes_sent = 0
