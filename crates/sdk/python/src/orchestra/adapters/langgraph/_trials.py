"""A graph in a trial, which must leave the thread of its original as it is."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import merge_configs
from langgraph.checkpoint.base import BaseCheckpointSaver, CheckpointTuple
from langgraph.checkpoint.memory import InMemorySaver


async def copy_thread(saver: BaseCheckpointSaver[Any], config: RunnableConfig, last: str | None) -> InMemorySaver:
    """A saver in memory with a checkpoint and its ancestors, whose writes some channels are made of."""
    line: list[CheckpointTuple] = []
    place = merge_configs(config, {"configurable": {"checkpoint_id": last}}) if last else None
    while place and (found := await saver.aget_tuple(place)):
        line.append(found)
        place = found.parent_config
    copy = InMemorySaver(serde=saver.serde)
    # Versions of different savers cannot be compared.
    vars(copy)["get_next_version"] = saver.get_next_version
    place = {"configurable": {"thread_id": config["configurable"]["thread_id"], "checkpoint_ns": ""}}
    for one in reversed(line):
        place = await copy.aput(place, one.checkpoint, one.metadata, one.checkpoint["channel_versions"])
        writes: dict[str, list[tuple[str, Any]]] = {}
        # Those of the last one are what the original went on to do.
        for task, channel, value in () if one is line[0] else one.pending_writes or ():
            writes.setdefault(task, []).append((channel, value))
        for task, written in writes.items():
            await copy.aput_writes(place, written, task)
    return copy


def readdress(state: object, writes: Iterable[tuple[str, Any]]) -> None:
    """Lets the recorded messages of a node with tools answer the calls that the trial's model has made of those."""
    messages = state.get("messages") if isinstance(state, dict) else getattr(state, "messages", state)
    last = messages[-1] if isinstance(messages, list) and messages else None
    calls = list(last.tool_calls) if isinstance(last, AIMessage) else []
    for _, value in writes:
        for message in value if isinstance(value, list) else [value]:
            if isinstance(message, ToolMessage) and (fitting := [one for one in calls if one["name"] == message.name]):
                call = next((one for one in fitting if one["id"] == message.tool_call_id), fitting[0])
                message.tool_call_id = call["id"] or ""
                calls.remove(call)
