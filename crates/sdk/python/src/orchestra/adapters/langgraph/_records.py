"""Agent memory as the checkpointer and the store use it."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import TypeVar

from ...blocking import BlockingClient
from ...client import Client
from ...errors import NotFound
from ...messages import from_message
from ...types import NewRecord, Record

_T = TypeVar("_T")
_R = TypeVar("_R")

# The cluster takes no more in one request, or gives no more in one page.
_WRITE_RECORDS_MAX, _WRITE_BYTES_MAX, _PAGE_LEN_MAX = 64, 1 << 20, 100
_REQUESTS_AT_ONCE = 32


def check_arguments(client: object, namespace: str) -> None:
    if not isinstance(client, BlockingClient):
        raise TypeError(f"expected an orchestra.BlockingClient, which also serves async graphs, got {client!r:.60}")
    if not re.fullmatch(r"[A-Za-z0-9][\w.-]{0,47}", namespace, re.ASCII):
        raise ValueError(
            f"namespace: expected a letter or digit, then up to 47 of those and ._-, got {namespace!r:.60}"
        )


class Records:
    """One namespace. One that does not exist is empty."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self.name = name

    async def get(self, key: str) -> Record | None:
        try:
            return await self._client.memory.get(self.name, key)
        except NotFound:
            return None

    async def scan(self, prefix: str, *, after: str = "", page_len: int = _PAGE_LEN_MAX) -> AsyncIterator[Record]:
        """Records by key. A caller that may need only the first begins with a short page, and later ones grow."""
        with contextlib.suppress(NotFound):
            while True:
                request = {"namespace": self.name, "prefix": prefix, "cursor": after, "limit": page_len}
                page = await self._client._ask("ListRecords", **request)
                for record in page.records:
                    yield from_message(Record, record)
                if not (after := page.next_cursor):
                    return
                page_len = min(page_len * 10, _PAGE_LEN_MAX)

    async def write(self, records: Iterable[NewRecord]) -> None:
        """Writes records in their order, so that the last one exists only if all do."""
        batch: list[NewRecord] = []
        room = _WRITE_BYTES_MAX
        for record in records:
            size = len(record.key.encode()) + len(record.content.encode()) + len(str(record.metadata))
            if len(batch) == _WRITE_RECORDS_MAX or size > room:
                await self._client.memory.write(self.name, batch)
                batch, room = [], _WRITE_BYTES_MAX
            batch.append(record)
            room -= size
        await self._client.memory.write(self.name, batch)

    async def delete(self, keys: Iterable[str]) -> None:
        with contextlib.suppress(NotFound):
            await each(lambda key: self._client.memory.delete(self.name, key), keys)


async def each(function: Callable[[_T], Awaitable[_R]], items: Iterable[_T]) -> list[_R]:
    """Calls a function for all items, a few at a time."""
    items, results = list(items), []
    for start in range(0, len(items), _REQUESTS_AT_ONCE):
        results += await asyncio.gather(*map(function, items[start : start + _REQUESTS_AT_ONCE]))
    return results
