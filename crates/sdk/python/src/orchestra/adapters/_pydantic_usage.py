"""The usage of agents that a tool of Pydantic AI runs.

Agents side by side add to the same `RunUsage`, so only the functions that do the adding can tell whose share is which.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

from pydantic_ai import RunUsage, _agent_graph, _usage_attribution, durable_exec, messages

from ..options import Usage
from . import _calls

_KEY = "orchestra_usage"

# Those of all tools that the caller is in.
_tallies: ContextVar[tuple[Tally, ...]] = ContextVar("orchestra_tallies", default=())
# Whether the caller is in a saved tool, and there in no agent that saves its own calls.
_is_unsaved: ContextVar[bool] = ContextVar("orchestra_is_unsaved", default=False)


class Tally:
    """What one call of a tool adds to the usage of its run."""

    def __init__(self, usage: RunUsage) -> None:
        self.usage, self.added = usage, RunUsage()
        self._has_run = False

    async def run(self, work: _calls.Work) -> Any:
        self._has_run = True
        with _calls.setting(_tallies, (*_tallies.get(), self)), _calls.setting(_is_unsaved, True):
            result = await work()
        return {**result, _KEY: durable_exec.JSON_CODEC.dump(RunUsage, self.added)} if self.added.requests else result

    def restore(self, result: Any) -> Any:
        if isinstance(result, dict) and (saved := result.pop(_KEY, None)) and not self._has_run:
            _tallied(RunUsage.incr)(self.usage, durable_exec.JSON_CODEC.load(RunUsage, saved))
        return result


@contextlib.contextmanager
def saved_run() -> Iterator[None]:
    with _calls.setting(_is_unsaved, False):
        yield


def usage_of(response: messages.ModelResponse) -> Usage:
    """Also gives the response its cost."""
    used = response.usage
    if used.cost is None:
        with contextlib.suppress(LookupError, ValueError):
            used.cost = response.cost().total_price
    return Usage(
        provider=response.provider_name or "",
        model=response.model_name or "",
        input_tokens=used.input_tokens,
        output_tokens=used.output_tokens,
        cached_tokens=used.cache_read_tokens,
        cache_written_tokens=used.cache_write_tokens,
        reasoning_tokens=used.details.get("reasoning_tokens", 0),
        cost_usd=None if used.cost is None else float(used.cost),
        response_id=response.provider_response_id or "",
    )


def _tallied(add: Callable[..., None]) -> Callable[..., None]:
    def add_to_all(usage: RunUsage, *amount: Any) -> None:
        add(usage, *amount)
        for tally in _tallies.get():
            if tally.usage is usage:
                # Otherwise the span of the current run would be credited again.
                with _usage_attribution.accumulate(None):
                    add(tally.added, *amount)

    return add_to_all


def _reported(record: Callable[..., None]) -> Callable[..., None]:
    def report(usage: RunUsage, billed: messages.ModelResponse) -> None:
        record(usage, billed)
        if _is_unsaved.get() and (task := _calls.recording_task()) is not None:
            task.report_usage(_calls.priced(usage_of(billed)))

    return report


for _name in ("record_request", "record_tool_call", "record_usage"):
    _calls.wrap(_usage_attribution, _name, _tallied)
_calls.wrap(_agent_graph, "_record_billed_usage", _reported)
