"""The store.

An item is a record with its value as JSON, under the key `LABEL.LABEL..KEY`: labels have no dots and are not empty.
`NAMESPACE.text` has the text that searches look into, under the same key. `NAMESPACE.large` has what one record cannot
hold, in pieces that the item's metadata names.
"""

from __future__ import annotations

import contextlib
import json
import uuid
from collections.abc import AsyncIterator, Iterable
from datetime import datetime
from typing import Any

from langgraph.store.base import (
    BaseStore,
    GetOp,
    InvalidNamespaceError,
    Item,
    ListNamespacesOp,
    Op,
    PutOp,
    Result,
    SearchItem,
    SearchOp,
)
from langgraph.store.base.embed import get_text_at_path
from langgraph.store.memory import _compare_values, _does_match

from ...blocking import BlockingClient
from ...errors import NotFound
from ...failure import cut
from ...task import current_task
from ...types import NewRecord, Record
from ...values import to_json
from ._records import Records, check_arguments, each

_CONTENT_BYTES_MAX = 64 << 10
# A character has up to four bytes.
_PIECE_CHARS = _CONTENT_BYTES_MAX // 4
_MATCHES_MAX = 100


class OrchestraStore(BaseStore):
    """Keeps LangGraph's long-term memory in the cluster. A `query` is a search of agent memory: by words, and also by
    meaning if the nodes have an embedding model."""

    def __init__(self, client: BlockingClient, namespace: str = "langgraph-store") -> None:
        check_arguments(client, namespace)
        self._client = client
        self._items, self._texts, self._large = (
            Records(client.aio, namespace + end) for end in ("", ".text", ".large")
        )

    def batch(self, ops: Iterable[Op]) -> list[Result]:
        return self._client._run(lambda: self.abatch(ops))

    async def abatch(self, ops: Iterable[Op]) -> list[Result]:
        return [await self._apply(op) for op in ops]

    async def _apply(self, op: Op) -> Result:
        if isinstance(op, GetOp):
            return await self._get(_key(op.namespace, op.key))
        if isinstance(op, SearchOp):
            return await self._search(op)
        if isinstance(op, ListNamespacesOp):
            return await self._namespaces(op)
        if (task := current_task()) is None or not task.is_trial:
            await self._put(op)
        return None

    async def _get(self, key: str) -> Item | None:
        return await self._item(await self._items.get(key))

    async def _item(self, record: Record | None) -> Item | None:
        if record is None:
            return None
        pieces = await each(self._large.get, _piece_keys(record.metadata))
        if not all(pieces):
            newer = await self._items.get(record.key)
            if newer is not None and newer.version == record.version:
                raise NotFound(
                    "not_found", f"a part of the item {record.key!r} has been deleted from {self._large.name}"
                )
            return await self._item(newer)
        path, _, key = record.key.partition("..")
        return Item(
            value=json.loads(record.content + "".join(piece.content for piece in pieces if piece)),
            key=key,
            namespace=tuple(path.split(".")),
            created_at=datetime.fromisoformat(record.metadata.get("created_at", record.written_at)),
            updated_at=datetime.fromisoformat(record.written_at),
        )

    async def _put(self, op: PutOp) -> None:
        key = _key(op.namespace, op.key)
        old = await self._items.get(key)
        if op.value is None:
            await self._items.delete([key])
        else:
            content = await to_json(dict(op.value))
            metadata: dict[str, Any] = {"created_at": old.metadata.get("created_at", old.written_at)} if old else {}
            if len(content.encode()) > _CONTENT_BYTES_MAX:
                content, *pieces = (
                    content[start : start + _PIECE_CHARS] for start in range(0, len(content), _PIECE_CHARS)
                )
                metadata.update(large=uuid.uuid4().hex, pieces=len(pieces))
                named = zip(_piece_keys(metadata), pieces, strict=True)
                await self._large.write(NewRecord(key=name, content=piece) for name, piece in named)
            await self._items.write([NewRecord(key=key, content=content, metadata=metadata)])
        if text := _searched_text(op):
            await self._texts.write([NewRecord(key=key, content=text)])
        elif old is not None:
            await self._texts.delete([key])
        await self._large.delete(_piece_keys(old.metadata) if old else ())

    async def _search(self, op: SearchOp) -> list[SearchItem]:
        found: list[SearchItem] = []
        async for item, score in self._candidates(_prefix(op.namespace_prefix), op.query):
            if len(found) >= op.offset + op.limit:
                break
            if item and all(_matches(item.value.get(name), wanted) for name, wanted in (op.filter or {}).items()):
                found.append(SearchItem(item.namespace, item.key, item.value, item.created_at, item.updated_at, score))
        return found[op.offset :]

    async def _candidates(self, prefix: str, query: str | None) -> AsyncIterator[tuple[Item | None, float | None]]:
        if not query:
            async for record in self._items.scan(prefix):
                yield await self._item(record), None
            return
        with contextlib.suppress(NotFound):
            matches = await self._client.aio.memory.search(self._texts.name, query, prefix=prefix, limit=_MATCHES_MAX)
            for match in matches.records:
                yield await self._get(match.key), match.score

    async def _namespaces(self, op: ListNamespacesOp) -> list[tuple[str, ...]]:
        paths = {tuple(record.key.partition("..")[0].split(".")) async for record in self._items.scan("")}
        matching = (path for path in paths if all(_does_match(match, path) for match in op.match_conditions or ()))
        return sorted({path[: op.max_depth] for path in matching})[op.offset : op.offset + op.limit]


def _key(namespace: tuple[str, ...], key: str) -> str:
    return f"{_prefix(namespace)}.{key}"


def _prefix(namespace: tuple[str, ...]) -> str:
    # `batch` does not check this, and the label `ann.notes` would reach into the namespace of `ann`.
    if not all(label and "." not in label for label in namespace):
        raise InvalidNamespaceError(f"expected labels that are not empty and have no dots, got {namespace!r}")
    return "".join(f"{label}." for label in namespace)


def _piece_keys(metadata: Any) -> list[str]:
    return [f"{metadata['large']}/{number}" for number in range(metadata.get("pieces", 0))]


def _searched_text(op: PutOp) -> str:
    if op.value is None or op.index is False:
        return ""
    texts = (text for path in op.index or ["$"] for text in get_text_at_path(dict(op.value), path))
    return cut("\n".join(texts), _CONTENT_BYTES_MAX)


def _matches(value: object, wanted: object) -> bool:
    try:
        return _compare_values(value, wanted)
    except TypeError:
        # An item without the field that a range asks for.
        return False
