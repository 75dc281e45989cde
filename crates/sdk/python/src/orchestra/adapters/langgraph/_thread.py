"""The records of one thread, which has a namespace of agent memory to itself.

| key | content |
|---|---|
| `c/GRAPH/ID` | a `Head`. `GRAPH` is the digest of `checkpoint_ns`; `ID` is inverted, so that the newest comes first |
| `w/GRAPH/ID/TASK` | the `Writes` of one task |
| `d/DIGEST` | a chunk |
| `thread` | the id of the thread, if the name of the namespace has only its digest |
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterator
from itertools import chain
from typing import Any, TypedDict

import ormsgpack

from ...client import Client
from ...types import NewRecord, Record
from . import _chunks, _pieces
from ._chunks import Cache, Chunks
from ._records import Records

_READABLE_ID = re.compile(r"[\w.:-]{1,79}", re.ASCII)


class Head(TypedDict):
    """A checkpoint. Its bytes are references."""

    id: str
    ns: str
    parent: str | None
    rest: bytes
    """The checkpoint without its values, and its metadata."""
    values: dict[str, bytes]


class Writes(TypedDict):
    task: str
    path: str
    writes: list[tuple[int, str, bytes]]
    """Index, channel and reference."""


class Thread:
    def __init__(self, client: Client, prefix: str, id: object, cache: Cache) -> None:
        if id is None:
            raise ValueError("thread_id: expected the id of a thread, got None")
        self.id = str(id)
        self._is_readable = bool(_READABLE_ID.fullmatch(self.id))
        self.records = Records(client, f"{prefix}:{self.id}" if self._is_readable else f"{prefix}@{_digest(self.id)}")
        self.chunks = Chunks(self.records, cache)

    async def head(self, ns: str, id: str | None) -> Head | None:
        """A checkpoint, or the latest one."""
        if id is None:
            return await anext(self.heads(ns, None), None)
        record = await self.records.get(head_key(ns, id))
        return None if record is None else await self.read(record)

    async def heads(self, ns: str | None, before: str | None) -> AsyncIterator[Head]:
        """The checkpoints of a graph, or of all graphs, newest first."""
        if ns is not None:
            after = head_key(ns, before) if before else ""
            async for record in self.records.scan(f"c/{_digest(ns)}/", after=after, page_len=1):
                yield await self.read(record)
            return
        heads: list[Head] = [await self.read(record) async for record in self.records.scan("c/")]
        for head in sorted(heads, key=lambda head: head["id"], reverse=True):
            if before is None or head["id"] < before:
                yield head

    async def writes(self, head: Head) -> list[Writes]:
        return [await self.read(record) async for record in self.records.scan(_writes_prefix(head["ns"], head["id"]))]

    async def read(self, record: Record) -> Any:
        return ormsgpack.unpackb(await self.chunks.read(_chunks.from_text(record.content)))

    async def write(self, key: str, content: Head | Writes, known: Head | None, if_version: int | None = None) -> None:
        """Stores a record after the chunks that have been added for it, except those that `known` has."""
        reference = self.chunks.add(_pieces.cut(ormsgpack.packb(content)), _pieces.PIECE_BYTES_MAX)
        stored = await self.chunks.reachable(known["values"].values()) if known else set()
        last = NewRecord(key=key, content=_chunks.to_text(reference), if_version=if_version)
        await self.records.write(chain(self.id_records(), self.chunks.to_records(stored), [last]))

    def id_records(self) -> Iterator[NewRecord]:
        if not self._is_readable:
            yield NewRecord(key="thread", content=self.id)

    async def remove(self, heads: list[Head]) -> None:
        """Deletes checkpoints, their writes, and then the chunks that nothing needs any more."""
        await self.records.delete(head_key(head["ns"], head["id"]) for head in heads)
        gone = {_writes_prefix(head["ns"], head["id"]) for head in heads}
        unused, chunks, references = [], [], []
        async for record in self.records.scan(""):
            if record.key.startswith(_chunks.PREFIX):
                chunks.append(record.key)
            elif record.key[: record.key.rfind("/") + 1] in gone:
                unused.append(record.key)
            elif record.key.startswith(("c/", "w/")):
                content = await self.read(record)
                references.append(_chunks.from_text(record.content))
                if record.key.startswith("c/"):
                    references += [content["rest"], *content["values"].values()]
                else:
                    references += [reference for _, _, reference in content["writes"]]
        used = {_chunks.PREFIX + name.hex() for name in await self.chunks.reachable(set(references))}
        await self.records.delete(unused)
        await self.records.delete(key for key in chunks if key not in used)


async def thread_ids(client: Client, prefix: str) -> AsyncIterator[str]:
    async for namespace in client.memory.namespaces():
        if namespace.name.startswith(f"{prefix}:"):
            yield namespace.name[len(prefix) + 1 :]
        elif namespace.name.startswith(f"{prefix}@") and (id := await Records(client, namespace.name).get("thread")):
            yield id.content


def head_key(ns: str, id: str) -> str:
    # The last character puts an id behind those that begin with it.
    return f"c/{_digest(ns)}/{bytes(255 - byte for byte in id.encode()).hex()}~"


def writes_key(ns: str, id: str, task: str) -> str:
    return _writes_prefix(ns, id) + _digest(task)


def _writes_prefix(ns: str, id: str) -> str:
    return f"w/{_digest(ns)}/{id}/"


def _digest(text: str) -> str:
    return _chunks.digest(text.encode()).hex()
