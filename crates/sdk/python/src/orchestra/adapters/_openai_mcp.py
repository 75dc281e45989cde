"""Saves the lists of tools that OpenAI Agents gets from MCP servers, before each call of a model."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from agents.mcp import MCPUtil

from . import _calls, _mcp


def install() -> None:
    _calls.wrap(MCPUtil, "_list_tools_with_span", _listing)


def _listing(ask: Callable[..., Any]) -> Callable[..., Any]:
    async def list_tools(server: Any, context: Any, agent: Any) -> Any:
        if (task := _calls.recording_task()) is None:
            return await ask(server, context, agent)
        # Like the framework, this leaves the slow import to those who have a server.
        from mcp.types import Tool

        return await _mcp.list_tools(task, getattr(agent, "name", ""), Tool, lambda: ask(server, context, agent))

    return list_tools
