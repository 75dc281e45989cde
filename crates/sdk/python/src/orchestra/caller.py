"""How a client calls the cluster: again, and at other nodes, until one takes the request."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import grpc.aio

from .connection import Connector, Error, check_process, check_urls, close, message
from .nearest import NearestKey, header
from .values import from_json

_SERVICE = "/orchestra.v1.SessionService/"
# How long a request is repeated while no node takes it, in seconds: longer than any election or takeover.
RETRY_TIMEOUT = 20.0
# A large request gets a second more for this many bytes.
_BYTES_PER_SECOND_MIN = 1 << 20
PAUSE_MIN, _PAUSE_MAX = 0.05, 1.0
_RETRYABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.DEADLINE_EXCEEDED)


class OldRelease(Error):
    """The nodes run a release that lacks a feature."""


def old_release(feature: str) -> OldRelease:
    return OldRelease("not_supported", f"{feature} needs nodes of release 0.4 or later")


def is_unknown_method(error: grpc.aio.AioRpcError) -> bool:
    return bool(error.code() == grpc.StatusCode.UNIMPLEMENTED)


def _timeout(request: Any) -> float:
    return RETRY_TIMEOUT + float(request.ByteSize()) / _BYTES_PER_SECOND_MIN


class Caller:
    """The connections of a client, and the node that it asks next."""

    def __init__(
        self, *urls: str, token: str | None = None, ca: bytes | None = None, region: str | None = None
    ) -> None:
        self._connector = Connector(token, ca, region)
        self._urls = check_urls(urls)
        # Opened when they are needed, because they belong to the loop that runs then.
        self._channels: dict[tuple[asyncio.AbstractEventLoop, str], grpc.aio.Channel] = {}
        self._current = 0
        # The region that a router has last named as the nearest.
        self._nearest = ""
        # The URLs of nodes that are known to run release 0.4 or later.
        self._upgraded: set[str] = set()

    async def close(self) -> None:
        """Closes all connections."""
        while self._channels:
            (loop, _), channel = self._channels.popitem()
            if loop.is_running() and loop is not asyncio.get_running_loop():
                asyncio.run_coroutine_threadsafe(close(channel), loop)
            else:
                await close(channel)

    async def _start(self, request: Any, key: str | NearestKey, feature: str) -> str:
        """Repeats a start as `_call` would, and follows routers to the nearest region."""
        timeout = _timeout(request)
        pause, until = PAUSE_MIN, time.monotonic() + timeout
        while True:
            node = self._current
            request.idempotency_key = str(key)
            try:
                await self._check_release(node, feature)
                method = await self._method(node, "StartSession", "StartSessionResponse")
                call = method(request, metadata=self._connector.metadata, timeout=timeout)
                started = await call
                self._learn_nearest(await call.initial_metadata(), await call.trailing_metadata())
                return str(started.id)
            except grpc.aio.AioRpcError as error:
                nearest = self._learn_nearest(error.initial_metadata(), error.trailing_metadata())
                code = header("orchestra-code", error.trailing_metadata())
                if isinstance(key, NearestKey) and key.redirect(code, nearest):
                    continue
                pause = await self._retry(error, pause, until)
                self._leave(node)

    def _learn_nearest(self, *metadata: Any) -> str:
        """Remembers and returns the region that a response names as the nearest. Only routers name one."""
        if nearest := header("orchestra-nearest", *metadata):
            self._nearest = nearest
        return nearest

    async def _call(self, name: str, /, *, feature: str = "", **fields: Any) -> Any:
        """Calls a method. Every request that changes something has a key, so a repetition has no further effect.
        `feature` names what the request has that release 0.3 lacks, if anything."""
        response = "Session" if name == "GetSession" else f"{name}Response"
        request = message(f"{name}Request")(**fields)
        timeout = _timeout(request)

        async def attempt(node: int) -> Any:
            await self._check_release(node, feature, fields.get("id", ""))
            method = await self._method(node, name, response)
            return await method(request, metadata=self._connector.metadata, timeout=timeout)

        return await self._repeat(attempt, timeout)

    async def _read_value(self, session: str, url: str) -> Any:
        """Reads a value that a response has left out."""

        async def attempt(node: int) -> bytes:
            method = await self._method(node, "ReadValue", "ReadValueResponse", streams=True)
            stream = method(message("ReadValueRequest")(id=session, url=url), metadata=self._connector.metadata)
            try:
                return b"".join([piece.data async for piece in stream])
            finally:
                stream.cancel()

        return await from_json(await self._repeat(attempt, None, "reading a large value"))

    async def _repeat(self, attempt: Callable[[int], Awaitable[Any]], timeout: float | None, feature: str = "") -> Any:
        """Makes attempts at one node after the other. Without `timeout`, the time counts from the first failure.
        `feature` names a method that only some nodes have during an upgrade."""
        pause, until = PAUSE_MIN, timeout and time.monotonic() + timeout
        asked, has_met_old = set(), False
        while True:
            node = self._current
            try:
                return await attempt(node)
            except grpc.aio.AioRpcError as error:
                until = until or time.monotonic() + RETRY_TIMEOUT
                asked.add(self._url(node))
                if feature and is_unknown_method(error):
                    has_met_old = True
                else:
                    pause = await self._retry(error, pause, until)
                self._leave(node)
                if has_met_old and asked.issuperset(self._urls):
                    raise old_release(feature) from None

    async def _check_release(self, node: int, feature: str, session: str = "") -> None:
        """Refuses a feature of level 4 at a node of release 0.3, which would ignore its fields and do something else.
        Nodes do not name their release over gRPC, so this asks for a method that came with 0.4."""
        if not feature or self._url(node) in self._upgraded:
            return
        method = await self._method(node, "ListSessionCalls", "ListSessionCallsResponse")
        request = message("ListSessionCallsRequest")(id=session, limit=1)
        try:
            await method(request, metadata=self._connector.metadata, timeout=RETRY_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            if is_unknown_method(error):
                raise old_release(feature) from None
            if error.code() in _RETRYABLE:
                raise
        self._upgraded.add(self._url(node))

    def _url(self, node: int) -> str:
        return self._urls[node % len(self._urls)]

    async def _method(self, node: int, name: str, response: str, streams: bool = False) -> Any:
        check_process()
        key = (asyncio.get_running_loop(), self._url(node))
        channel = self._channels.get(key)
        if channel is None:
            channel = self._channels[key] = self._connector.open(key[1])
            # Code that calls `asyncio.run` for each request leaves a channel behind every time.
            for other in list(self._channels):
                if other[0].is_closed() and (left := self._channels.pop(other, None)):
                    await close(left)
        kind = channel.unary_stream if streams else channel.unary_unary
        return kind(
            _SERVICE + name,
            request_serializer=lambda request: request.SerializeToString(),
            response_deserializer=message(response).FromString,
        )

    def _leave(self, node: int) -> None:
        """Asks another node from now on, unless another call has seen to that."""
        if self._current == node:
            self._current += 1

    async def _retry(self, error: grpc.aio.AioRpcError, pause: float, until: float) -> float:
        """Waits before the next attempt, and returns the next pause. Raises what a repetition would not change."""
        # Not `dict(…)`: gRPC's own class would be copied by its keys.
        metadata = {key: value for key, value in error.trailing_metadata() or ()}
        code = str(metadata.get("orchestra-code", error.code().name.lower()))
        asked = float(metadata.get("retry-after", 0))
        pause = max(pause, asked)
        if error.code() not in _RETRYABLE or time.monotonic() + pause > until:
            raise Error(code, error.details() or code) from None
        await asyncio.sleep(pause * random.uniform(0.5, 1) if asked == 0 else pause)
        return min(pause * 2, _PAUSE_MAX)
