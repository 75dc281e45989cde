"""Saves the tools that each agent of a run gets from an `McpToolset`."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Callable
from typing import Any
from weakref import ref

from google.adk.agents.readonly_context import ReadonlyContext
from google.adk.tools.base_toolset import BaseToolset

from .. import _calls, _mcp
from . import _runs


def install() -> None:
    _calls.wrap(BaseToolset, "get_tools_with_prefix", _uncached)
    # ADK's extra `mcp` is optional.
    with contextlib.suppress(ImportError):
        from google.adk.tools.mcp_tool.mcp_toolset import McpToolset
        from mcp.types import Tool

        _calls.wrap(McpToolset, "get_tools", lambda get: _listing(get, Tool))


def _uncached(get: Callable[..., Any]) -> Callable[..., Any]:
    async def get_tools(toolset: BaseToolset, readonly_context: ReadonlyContext | None = None) -> Any:
        """ADK keeps a toolset's last list by the id of the invocation. That is the same in a replay, and whether an
        agent finds the list of another depends on which other tasks the worker has."""
        if (run := _runs.current()) is not None:
            user = ref(run), _reader(readonly_context)
            if vars(toolset).get("_orchestra_user") != user:
                vars(toolset).update(_orchestra_user=user, _cached_prefixed_tools=None)
        return await get(toolset, readonly_context)

    return get_tools


def _listing(get: Callable[..., Any], kind: Any) -> Callable[..., Any]:
    async def get_tools(toolset: Any, readonly_context: ReadonlyContext | None = None) -> Any:
        if (run := _runs.current()) is None:
            return await get(toolset, readonly_context)

        async def ask() -> list[Any]:
            unfiltered = copy.copy(toolset)
            unfiltered.tool_filter, unfiltered._use_mcp_resources = None, False
            return [tool.raw_mcp_tool for tool in await get(unfiltered, readonly_context)]

        agent, _ = reader = _reader(readonly_context)
        key = toolset, reader
        if key not in run.mcp_tools or not toolset._use_invocation_cache:
            run.mcp_tools[key] = await _mcp.list_tools(run.task, agent, kind, ask)
        # This copy makes its tools as if the saved list were in its cache.
        saved = copy.copy(toolset)
        saved._read_tool_list_cache = lambda _: run.mcp_tools[key]
        return await get(saved, readonly_context)

    return get_tools


def _reader(context: ReadonlyContext | None) -> tuple[str, str | None]:
    """The agent that asks, and its branch."""
    return (context.agent_name, context._invocation_context.branch) if context else ("", None)
