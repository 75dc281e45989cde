"""Requests for the tokens that a page in a browser may hold."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Literal

from .durations import Duration, to_millis
from .starts import StartOptions, start_request

TokenRight = Literal["stream", "read", "signal", "approve", "cancel", "send", "history", "score"]


def token_request(rights: Iterable[TokenRight] | None, ttl: Duration | str) -> dict[str, Any]:
    if isinstance(rights, str):
        raise TypeError(f"rights: expected a list, such as [{rights!r}]")
    return {
        "rights": None if rights is None else list(rights),
        "ttl": ttl if isinstance(ttl, str) else f"{to_millis('ttl', ttl)}ms",
    }


async def start_of_messages(
    workflow: str, input: Mapping[str, object] | None, options: StartOptions
) -> dict[str, Any] | None:
    """A start as the HTTP API takes it, unless nothing is given."""
    if not workflow and input is None and not options:
        return None
    if unfit := options.keys() & {"source", "key", "conversation"}:
        raise TypeError(f"{min(unfit)}: the token for a conversation takes no such option")
    start = _fields(await start_request(workflow, None, options))
    del start["input_json"]
    if "priority" not in options:
        # The workflow may have one.
        del start["priority"]
    return {**start, "input": None if input is None else dict(input)}


def _fields(message: Any) -> dict[str, Any]:
    """The fields that are set. Protobuf's own JSON would turn large numbers into strings."""

    def plain(value: Any) -> Any:
        if isinstance(value, Mapping):
            return dict(value)
        return _fields(value) if hasattr(value, "ListFields") else value

    return {field.name: plain(value) for field, value in message.ListFields()}
