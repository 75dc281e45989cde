"""The tools of an MCP server as a part. A saved answer may name one that the server no longer has.

The names of the parts, and the form of their results, are stored.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from pydantic import BaseModel

from ..options import ReservedPart
from ..task import Task
from . import _calls

_Tool = TypeVar("_Tool", bound=BaseModel)

# The lists that each run of a handler has received, by their digests. An agent may ask before each call of its model.
_lists: WeakKeyDictionary[object, dict[str, list[Any]]] = WeakKeyDictionary()


async def list_tools(
    task: Task, agent: str, kind: type[_Tool], ask: Callable[[], Awaitable[Sequence[_Tool]]]
) -> list[_Tool]:
    """What `ask` has returned when the agent first came here."""
    name = f"mcp_tools:{agent}"
    if _is_before_first_list(task, name, agent):
        return list(await ask())
    known = _lists.setdefault(task._parts, {})

    async def work() -> dict[str, Any]:
        tools = [tool.model_dump(mode="json", by_alias=True, exclude_unset=True) for tool in await ask()]
        digest = hashlib.sha256(json.dumps(tools).encode()).hexdigest()[:32]
        return {"digest": digest} if digest in known else {"digest": digest, "tools": tools}

    # A trial asks the server, because its tools may be what has changed.
    saved = await _calls.record(task, ReservedPart(name), work)
    if (tools := saved.get("tools", known.get(saved["digest"]))) is None:
        # New code has dropped the run that saved this list.
        return list(await ask())
    # Later runs skip what is inside a finished part.
    if not task.in_part:
        known[saved["digest"]] = tools
    return [kind.model_validate(tool) for tool in tools]


def _is_before_first_list(task: Task, name: str, agent: str) -> bool:
    """Whether the agent's next answer was saved without a list, as by release 0.4. A new part before it would delay
    every run, and could not begin at all before a saved rejection."""
    if task.in_part:
        return False
    journal = task._parts.journal
    first = min((record.position for record in journal.named(name)), default=journal.count)
    answers = (record for record in journal.named(f"model:{agent}") if "#/" not in record.saved.name)
    return any(record.call is None and record.position < first for record in answers)
