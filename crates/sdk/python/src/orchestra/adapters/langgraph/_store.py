"""The store.

An item is a record with its value as JSON, under the key `LABEL.LABEL..KEY`: labels have no dots and are not empty.
`NAMESPACE.text` has the text that searches look into, under the same key, which is also in its metadata.
`NAMESPACE.large` has what one record cannot hold, in pieces that the item's metadata names.
"""

from __future__ import annotations

import contextlib
import json
import uuid
from collections.abc import AsyncIterator, Iterable, Iterator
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
# A node ends its answer to a search after 2 MiB of records.
_UNCUT_BYTES_MAX = 1 << 20
_KEYS_AT_ONCE = 500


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
        text = ""
        if op.value is None:
            await self._items.delete([key])
        else:
            content = await to_json(dict(op.value))
            text = "" if op.index is False else _searched_text(json.loads(content), op.index)
            metadata: dict[str, Any] = {"created_at": old.metadata.get("created_at", old.written_at)} if old else {}
            if len(content.encode()) > _CONTENT_BYTES_MAX:
                content, *pieces = (
                    content[start : start + _PIECE_CHARS] for start in range(0, len(content), _PIECE_CHARS)
                )
                metadata.update(large=uuid.uuid4().hex, pieces=len(pieces))
                named = zip(_piece_keys(metadata), pieces, strict=True)
                await self._large.write(NewRecord(key=name, content=piece) for name, piece in named)
            await self._items.write([NewRecord(key=key, content=content, metadata=metadata)])
        if text:
            await self._texts.write([NewRecord(key=key, content=text, metadata={"key": key})])
        elif old is not None:
            await self._texts.delete([key])
        await self._large.delete(_piece_keys(old.metadata) if old else ())

    async def _search(self, op: SearchOp) -> list[SearchItem]:
        found: list[SearchItem] = []
        async for item, score in self._candidates(op):
            if _passes(item, op):
                found.append(SearchItem(item.namespace, item.key, item.value, item.created_at, item.updated_at, score))
            if len(found) >= op.offset + op.limit:
                break
        return found[op.offset : op.offset + op.limit]

    async def _candidates(self, op: SearchOp) -> AsyncIterator[tuple[Item, float | None]]:
        prefix = _prefix(op.namespace_prefix)
        if not op.query:
            async for item in self._scan(prefix):
                yield item, None
            return
        async for match in self._ranked(op, op.query, prefix):
            if (found := await self._get(match.key)) is not None:
                yield found, match.score

    async def _scan(self, prefix: str) -> AsyncIterator[Item]:
        async for record in self._items.scan(prefix):
            if (item := await self._item(record)) is not None:
                yield item

    async def _ranked(self, op: SearchOp, query: str, prefix: str) -> AsyncIterator[Record]:
        """The texts that match, best first. A node gives only its best, and cannot apply a filter. So if those are not
        enough, it is asked about the other items that pass the filter, by their keys."""
        best, is_cut = await self._best(query, prefix)
        for match in best:
            yield match
        if not is_cut:
            return
        passing = {_key(item.namespace, item.key) async for item in self._scan(prefix) if _passes(item, op)}
        keys, rest = sorted(passing - {match.key for match in best}), []
        for start in range(0, len(keys), _KEYS_AT_ONCE):
            left, count, is_cut = set(keys[start : start + _KEYS_AT_ONCE]), 0, True
            while left and is_cut and count < op.offset + op.limit:
                best, is_cut = await self._best(query, prefix, {"key": sorted(left)})
                left -= {match.key for match in best}
                count += len(best)
                rest += best
        for match in sorted(rest, key=lambda one: (one.score, datetime.fromisoformat(one.written_at)), reverse=True):
            yield match

    async def _best(self, query: str, prefix: str, metadata: dict[str, Any] | None = None) -> tuple[list[Record], bool]:
        """The best matches, and whether there may be more."""
        memory, best = self._client.aio.memory, []
        with contextlib.suppress(NotFound):
            found = await memory.search(self._texts.name, query, prefix=prefix, metadata=metadata, limit=_MATCHES_MAX)
            best = found.records
        return best, len(best) == _MATCHES_MAX or sum(len(one.content.encode()) for one in best) > _UNCUT_BYTES_MAX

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


def _searched_text(value: dict[str, Any], paths: list[str] | None) -> str:
    fields = [_decoded(text) for path in paths for text in get_text_at_path(value, path)] if paths else [value]
    return cut("\n".join(_texts(fields)), _CONTENT_BYTES_MAX)


def _decoded(text: str) -> object:
    """LangGraph gives a list or an object as JSON, in which an escape such as that of a line break joins a word."""
    with contextlib.suppress(ValueError, RecursionError):
        return json.loads(text) if text.startswith(("[", "{")) else text
    return text


def _texts(value: object) -> Iterator[str]:
    """Names of fields are left out, or they would find every item. But a flag that is set says only its name."""
    if isinstance(value, dict):
        for name, member in value.items():
            yield from _texts(name if member is True else member)
    elif isinstance(value, list):
        for member in value:
            yield from _texts(member)
    elif value is not None and value != "" and not isinstance(value, bool):
        yield str(value)


def _passes(item: Item, op: SearchOp) -> bool:
    return all(_matches(item.value.get(name), wanted) for name, wanted in (op.filter or {}).items())


def _matches(value: object, wanted: object) -> bool:
    try:
        return _compare_values(value, wanted)
    except TypeError:
        # An item without the field that a range asks for.
        return False
