"""The checkpointer."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    BaseCheckpointSaver,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
    get_checkpoint_id,
    get_checkpoint_metadata,
    writes_sort_key,
)
from langgraph.checkpoint.serde.base import SerializerProtocol

from ...blocking import BlockingClient
from ...errors import Conflict, NotFound
from ...types import Record
from . import _pieces
from ._chunks import Cache
from ._records import check_arguments
from ._thread import Head, Thread, Writes, head_key, thread_ids, writes_key

# Writes with more chunks than this may be a whole state again, so it pays to look for them in the latest checkpoint.
_FEW_CHUNKS_MAX = 16
_REST_INLINE_BYTES_MAX = 8 << 10


class OrchestraSaver(BaseCheckpointSaver[int]):
    """Keeps LangGraph's checkpoints in the cluster. What the checkpoints of a thread have in common is stored once.

    The thread `ID` is the namespace `NAMESPACE:ID` of agent memory.
    """

    def __init__(
        self, client: BlockingClient, namespace: str = "langgraph", *, serde: SerializerProtocol | None = None
    ) -> None:
        check_arguments(client, namespace)
        super().__init__(serde=serde)
        self._client = client
        self._namespace = namespace
        self._cache = Cache()

    async def aput(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        thread, ns, parent_id = self._locate(config)
        parent = await thread.head(ns, parent_id) if parent_id else None
        versions = (await self._rest(thread, parent))[0]["channel_versions"] if parent else {}
        values = {}
        for channel, value in checkpoint["channel_values"].items():
            is_old = channel not in new_versions and versions.get(channel, ()) == checkpoint["channel_versions"].get(
                channel
            )
            old = parent["values"].get(channel) if parent and is_old else None
            values[channel] = old or thread.chunks.add(_pieces.encode(self.serde, value))
        rest = ({**checkpoint, "channel_values": {}}, get_checkpoint_metadata(config, metadata))
        reference = thread.chunks.add(_pieces.encode(self.serde, rest), _REST_INLINE_BYTES_MAX)
        head = Head(id=checkpoint["id"], ns=ns, parent=parent_id, rest=reference, values=values)
        await thread.write(head_key(ns, head["id"]), head, parent)
        return _config(thread, ns, head["id"])

    async def aput_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        thread, ns, _ = self._locate(config)
        key = writes_key(ns, config["configurable"]["checkpoint_id"], task_id)
        new = [
            (WRITES_IDX_MAP.get(channel, index), channel, thread.chunks.add(_pieces.encode(self.serde, value)))
            for index, (channel, value) in enumerate(writes)
        ]
        known = await thread.head(ns, None) if len(thread.chunks.unwritten) > _FEW_CHUNKS_MAX else None
        # All writes of a task are one record, so that a crash cannot leave a task that looks finished with only some.
        record: Record | None = None
        while True:
            earlier: Sequence[Any] = () if record is None else (await thread.read(record))["writes"]
            merged = {write[0]: write for write in earlier}
            # An error or an interrupt replaces an earlier one. Of other writes, the first counts.
            merged.update((write[0], write) for write in new if write[0] < 0 or write[0] not in merged)
            content = Writes(task=task_id, path=task_path, writes=[*merged.values()])
            try:
                return await thread.write(key, content, known, record.version if record else 0)
            except Conflict:
                record = await thread.records.get(key)

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        thread, ns, id = self._locate(config)
        head = await thread.head(ns, id)
        return None if head is None else await self._load(thread, head)

    async def alist(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[CheckpointTuple]:
        wanted, count = (config or {}).get("configurable", {}), 0
        if limit is not None and limit <= 0:
            return
        async for thread in self._threads(wanted.get("thread_id")):
            async for head in thread.heads(wanted.get("checkpoint_ns"), get_checkpoint_id(before) if before else None):
                if (wanted.get("checkpoint_id") or head["id"]) != head["id"]:
                    continue
                _, metadata = await self._rest(thread, head)
                if all(metadata.get(name) == value for name, value in (filter or {}).items()):
                    yield await self._load(thread, head)
                    if (count := count + 1) == limit:
                        return

    async def adelete_thread(self, thread_id: str) -> None:
        await self._client.aio.memory.delete_namespace(self._thread(thread_id).records.name)

    async def acopy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        """The target must not exist."""
        source, target = self._thread(source_thread_id), self._thread(target_thread_id)
        with contextlib.suppress(NotFound):
            await self._client.aio.memory.copy(source.records.name, target.records.name)
            if records := [*target.id_records()]:
                await target.records.write(records)

    async def adelete_for_runs(self, run_ids: Sequence[str]) -> None:
        """This reads all threads. None of those that it changes may be running."""
        runs = set(map(str, run_ids))
        async for thread in self._threads(None):
            heads = [head async for head in thread.heads(None, None)]
            if heads := [head for head in heads if str((await self._rest(thread, head))[1].get("run_id")) in runs]:
                await thread.remove(heads)

    async def aprune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        """None of the threads may be running."""
        if strategy not in ("keep_latest", "delete"):
            raise ValueError(f'strategy: expected "keep_latest" or "delete", got {strategy!r}')
        for id in thread_ids:
            await (self.adelete_thread(id) if strategy == "delete" else self._keep_latest(self._thread(id)))

    async def _keep_latest(self, thread: Thread) -> None:
        others: dict[tuple[str, str | None], Head] = {}
        latest: dict[str, Head] = {}
        async for head in thread.heads(None, None):
            if latest.setdefault(head["ns"], head) is not head:
                others[head["ns"], head["id"]] = head
        for head in latest.values():
            # A `DeltaChannel` is rebuilt from the writes since its last snapshot, so those checkpoints stay.
            _, metadata = await self._rest(thread, head)
            deltas = set(metadata.get("counters_since_delta_snapshot") or ())
            while (deltas := deltas - head["values"].keys()) and (head["ns"], head["parent"]) in others:
                head = others.pop((head["ns"], head["parent"]))
        await thread.remove([*others.values()])

    def _thread(self, id: object) -> Thread:
        return Thread(self._client.aio, self._namespace, id, self._cache)

    async def _threads(self, only: object) -> AsyncIterator[Thread]:
        if only is not None:
            yield self._thread(only)
            return
        async for id in thread_ids(self._client.aio, self._namespace):
            yield self._thread(id)

    def _locate(self, config: RunnableConfig) -> tuple[Thread, str, str | None]:
        where = config["configurable"]
        return self._thread(where["thread_id"]), where.get("checkpoint_ns", ""), get_checkpoint_id(config) or None

    async def _value(self, thread: Thread, reference: bytes) -> Any:
        return _pieces.decode(self.serde, await thread.chunks.read(reference))

    async def _rest(self, thread: Thread, head: Head) -> tuple[Checkpoint, CheckpointMetadata]:
        checkpoint, metadata = await self._value(thread, head["rest"])
        return checkpoint, metadata

    async def _load(self, thread: Thread, head: Head) -> CheckpointTuple:
        checkpoint, metadata = await self._rest(thread, head)
        checkpoint["channel_values"] = {name: await self._value(thread, at) for name, at in head["values"].items()}
        writes = {
            writes_sort_key(task["path"], task["task"], index): (task["task"], channel, await self._value(thread, at))
            for task in await thread.writes(head)
            for index, channel, at in task["writes"]
        }
        parent = _config(thread, head["ns"], head["parent"]) if head["parent"] else None
        pending = [writes[key] for key in sorted(writes)]
        return CheckpointTuple(_config(thread, head["ns"], head["id"]), checkpoint, metadata, parent, pending)

    def put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        return self._client._run(lambda: self.aput(config, checkpoint, metadata, new_versions))

    def put_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        self._client._run(lambda: self.aput_writes(config, writes, task_id, task_path))

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        return self._client._run(lambda: self.aget_tuple(config))

    def list(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> Iterator[CheckpointTuple]:
        found = self.alist(config, filter=filter, before=before, limit=limit)
        while (one := self._client._run(lambda: anext(found, None))) is not None:
            yield one

    def delete_thread(self, thread_id: str) -> None:
        self._client._run(lambda: self.adelete_thread(thread_id))

    def copy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        self._client._run(lambda: self.acopy_thread(source_thread_id, target_thread_id))

    def delete_for_runs(self, run_ids: Sequence[str]) -> None:
        self._client._run(lambda: self.adelete_for_runs(run_ids))

    def prune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        self._client._run(lambda: self.aprune(thread_ids, strategy=strategy))


def _config(thread: Thread, ns: str, id: str) -> RunnableConfig:
    return {"configurable": {"thread_id": thread.id, "checkpoint_ns": ns, "checkpoint_id": id}}
