"""The saved results of recent tasks. A task that comes back to this worker brings only those that are new."""

from __future__ import annotations

import asyncio
import copy
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field

from . import wire
from .failure import TaskFailed

# Maximum memory for the results of all tasks. Those that were used longest ago give way.
_BYTES_MAX = 256 << 20
# What a result takes in memory beside its texts, roughly.
_RESULT_BYTES = 512


@dataclass(slots=True)
class _Entry:
    """The first results of a task."""

    task: str = ""
    """Id of the latest assignment, which alone may add to them."""
    mark: str = ""
    results: list[wire.SavedResult] = field(default_factory=list)
    size: int = 0

    def extend(self, results: Iterable[wire.SavedResult]) -> None:
        for result in results:
            self.results.append(result)
            self.size += _RESULT_BYTES + result.ByteSize()


class Cache:
    """Saved results by the keys of their journals."""

    def __init__(self, bytes_max: int = _BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._entries: OrderedDict[str, _Entry] = OrderedDict()
        # The keys by the ids of their tasks.
        self._keys: dict[str, str] = {}
        self.size = 0

    async def load(
        self, task: wire.Task, fetch: Callable[[wire.Fetch], Awaitable[wire.Fetched]]
    ) -> list[wire.SavedResult]:
        """All saved results of a task that has a journal. Raises `TaskFailed` if the node cannot read missing ones."""
        entry = self._take(task.journal.key) or _Entry()
        if entry.mark != task.journal.mark:
            # A field keeps its whole message in memory, and that has the input.
            pages = [[copy.deepcopy(result) for result in task.saved]]
            count, mark = task.journal.earlier, task.journal.earlier_mark
            while count > 0 and mark != entry.mark:
                # With as many results or more, but another mark, the entry is of another history.
                known = len(entry.results) if len(entry.results) < count else 0
                fetched = await fetch(wire.Fetch(task=task.id, count=count, mark=mark, known=known))
                if fetched.HasField("refused"):
                    refused = fetched.refused
                    raise TaskFailed(refused.message, code=refused.code, permanent=refused.permanent)
                pages.append(fetched.results)
                count, mark = fetched.journal.earlier, fetched.journal.earlier_mark
            if count == 0:
                entry = _Entry()
            for page in reversed(pages):
                await asyncio.sleep(0)
                entry.extend(page)
        entry.task, entry.mark = task.id, task.journal.mark
        # Another assignment may have come during a fetch.
        self._take(task.journal.key)
        self._put(task.journal.key, entry)
        return list(entry.results)

    def append(self, save: wire.Save, journal: wire.Journal) -> None:
        """Adds results that the cluster has saved, if those before them are here."""
        key, after = journal.key, save.after
        entry = self._take(key)
        if after == 0:
            entry = _Entry(save.task)
        elif entry is None or entry.task != save.task or len(entry.results) != after:
            return
        # A repeated field has no iterator of its own, so a slice is faster.
        entry.extend(save.results[:])
        entry.mark = journal.mark
        self._put(key, entry)

    def last(self, task: str, count: int) -> tuple[wire.SavedResult | None, int]:
        """The last result of an assignment and the size of all, if just so many are here."""
        entry = self._entries.get(self._keys.get(task, ""))
        return (entry.results[-1], entry.size) if entry and len(entry.results) == count else (None, 0)

    def forget(self, task: str) -> None:
        """Drops the results of a task that will not come back with them."""
        if task in self._keys:
            self._take(self._keys[task])

    def _take(self, key: str) -> _Entry | None:
        if (entry := self._entries.pop(key, None)) is not None:
            self._keys.pop(entry.task, None)
            self.size -= entry.size
        return entry

    def _put(self, key: str, entry: _Entry) -> None:
        if entry.size > self._bytes_max:
            return
        while self.size + entry.size > self._bytes_max:
            self._take(next(iter(self._entries)))
        self._entries[key], self._keys[entry.task] = entry, key
        self.size += entry.size
