"""Agent memory: records in namespaces."""

from __future__ import annotations

import dataclasses
import uuid
from collections.abc import AsyncGenerator, Iterable, Mapping
from typing import Literal
from urllib.parse import quote

from . import types
from .caller import Caller
from .durations import Duration
from .messages import from_message


@dataclasses.dataclass(frozen=True)
class ImportedDocument:
    """How many pieces a document has, how many of them were written, and how many earlier ones were removed."""

    pieces: int
    written: int
    removed: int


class Memory:
    """`client.memory`."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller

    async def write(self, namespace: str, records: Iterable[types.NewRecord]) -> list[str]:
        """Writes up to 64 records, all or none, and returns their keys. Creates the namespace if necessary."""
        # If the node chose the keys, a repeated request would write these records twice.
        keyed = [record if record.key else dataclasses.replace(record, key=uuid.uuid4().hex) for record in records]
        return list((await self._caller._ask("WriteRecords", namespace=namespace, records=keyed)).keys)

    async def import_document(
        self,
        namespace: str,
        name: str,
        text: str,
        *,
        format: Literal["text", "markdown"] | None = None,
        piece_chars: int | None = None,
        overlap_chars: int | None = None,
        metadata: Mapping[str, object] | None = None,
    ) -> ImportedDocument:
        """Splits a text into the records `NAME#00001` and so on, which replace those of its earlier import. An empty
        text removes them. The request may have 1 MiB; `orchestra memory import-documents` takes 8.

        By default, a name such as `faq.md` means Markdown, and pieces have up to 1,500 characters and do not overlap.
        Their metadata also has `document`, the name, and `piece`, their number.
        """
        body = {
            "name": name,
            "text": text,
            "format": format,
            "piece_chars": piece_chars,
            "overlap_chars": overlap_chars,
            "metadata": None if metadata is None else dict(metadata),
        }
        done = await self._caller._call_http("PUT", f"/v1/memory/{quote(namespace, '')}/document", body, "")
        return ImportedDocument(done["pieces"], done["written"], done["removed"])

    async def get(self, namespace: str, key: str) -> types.Record:
        """Reads a record. Raises `NotFound` if there is none."""
        return from_message(types.Record, await self._caller._ask("GetRecord", namespace=namespace, key=key))

    async def records(self, namespace: str, *, prefix: str = "") -> AsyncGenerator[types.Record, None]:
        """The records whose keys begin with `prefix`, by key."""
        async for page in self._caller._pages("ListRecords", namespace=namespace, prefix=prefix):
            for record in page.records:
                yield from_message(types.Record, record)

    async def delete(self, namespace: str, key: str, *, if_version: int | None = None) -> None:
        """Deletes a record, if it exists."""
        await self._caller._ask("DeleteRecord", namespace=namespace, key=key, if_version=if_version)

    async def search(
        self,
        namespace: str,
        text: str = "",
        *,
        prefix: str = "",
        context: str = "",
        metadata: Mapping[str, object] | None = None,
        limit: int | None = None,
        min_score: float | None = None,
        half_life: Duration | None = None,
    ) -> types.SearchRecordsResponse:
        """The records that match a text best, or without one the newest. They have the values of `metadata`.
        `limit`, `min_score` and `half_life` are by default those of the namespace."""
        found = await self._caller._ask(
            "SearchRecords",
            namespace=namespace,
            text=text,
            prefix=prefix,
            context=context,
            metadata=None if metadata is None else dict(metadata),
            limit=limit,
            min_score=min_score,
            half_life=half_life,
        )
        return from_message(types.SearchRecordsResponse, found)

    async def changes(
        self, namespace: str, *, after: int | None = None, wait: Duration = 0
    ) -> types.ListChangesResponse:
        """What has changed since the `next` of an earlier response. Waits up to 20 seconds for a change, if told to."""
        changes = await self._caller._ask("ListChanges", namespace=namespace, after=after, wait=wait)
        return from_message(types.ListChangesResponse, changes)

    async def usage(self, namespace: str, by: Literal["hour", "day"] = "day") -> list[types.Period]:
        """How many records were written, deleted and expired in the last 90 days."""
        usage = await self._caller._ask("GetUsage", namespace=namespace, by=by)
        return from_message(types.GetUsageResponse, usage).periods

    async def namespaces(self) -> AsyncGenerator[types.Namespace, None]:
        """All namespaces, by name."""
        async for page in self._caller._pages("ListNamespaces"):
            for namespace in page.namespaces:
                yield from_message(types.Namespace, namespace)

    async def namespace(self, name: str) -> types.Namespace:
        return from_message(types.Namespace, await self._caller._ask("GetNamespace", name=name))

    async def configure(self, name: str, settings: types.MemorySettings) -> types.Namespace:
        """Changes the given settings of a namespace. Creates it if necessary."""
        return from_message(
            types.Namespace, await self._caller._ask("ConfigureNamespace", name=name, settings=settings)
        )

    async def copy(self, name: str, to: str) -> types.CopyNamespaceResponse:
        """Copies a namespace as it is now into a new one."""
        return from_message(types.CopyNamespaceResponse, await self._caller._ask("CopyNamespace", name=name, to=to))

    async def verify(self, name: str) -> types.VerifyNamespaceResponse:
        """Compares the vectors of a large namespace in Redis with its records."""
        return from_message(types.VerifyNamespaceResponse, await self._caller._ask("VerifyNamespace", name=name))

    async def reindex(self, name: str) -> None:
        """Removes the vectors of a namespace from Redis. The next searches write them again."""
        await self._caller._ask("ReindexNamespace", name=name)

    async def delete_namespace(self, name: str) -> None:
        """Deletes a namespace with all its records, if it exists."""
        await self._caller._ask("DeleteNamespace", name=name)
