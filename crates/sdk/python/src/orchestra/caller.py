"""How a client calls the cluster: again, and at other nodes, until one takes the request."""

from __future__ import annotations

import asyncio
import json
import logging
import math
import random
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any, TypeVar

import grpc
import grpc.aio

from . import wire
from .connection import Connector, Error, bind, check_process, check_urls, close, message
from .messages import encode, to_fields
from .nearest import NearestKey, header
from .starter import Request, Starter, rpc_error
from .tokens import Bearer, Token
from .values import from_json

_T = TypeVar("_T")

_log = logging.getLogger("orchestra")

# How long a request is repeated while no node takes it, in seconds: longer than any election or takeover.
RETRY_TIMEOUT = 20.0
# A large request gets a second more for this many bytes.
_BYTES_PER_SECOND_MIN = 1 << 20
PAUSE_MIN, _PAUSE_MAX = 0.05, 1.0
# No attempt to connect takes longer than this, in seconds.
CONNECTED_AFTER = 5.0
_PAGE_LEN = 100
_RETRYABLE_HTTP = (421, 429, 503, 507)
_RETRYABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.DEADLINE_EXCEEDED)


def _was_cut_off(error: grpc.aio.AioRpcError, began: float) -> bool:
    """Whether a node had taken a long request, and was lost meanwhile."""
    is_lost = error.code() == grpc.StatusCode.UNAVAILABLE and not header("orchestra-code", error.trailing_metadata())
    return is_lost and time.monotonic() - began > CONNECTED_AFTER


def _timeout(request: wire.Message) -> float:
    return RETRY_TIMEOUT + float(request.ByteSize()) / _BYTES_PER_SECOND_MIN


class _Link:
    """The channel of one event loop to one node."""

    def __init__(self, connector: Connector, url: str) -> None:
        self._channel = connector.open(url)
        self._methods: dict[str, Any] = {}
        self.starter = Starter(self._channel, connector)

    def method(self, name: str) -> Any:
        if name not in self._methods:
            self._methods[name] = bind(self._channel, name)
        return self._methods[name]

    async def close(self) -> None:
        await self.starter.close()
        await close(self._channel)


class Caller:
    """The connections of a client, and the node that it asks next."""

    def __init__(
        self, *urls: str, token: Token | None = None, ca: bytes | None = None, region: str | None = None
    ) -> None:
        self._connector = Connector(token, ca, region)
        self._urls = check_urls(urls)
        # Opened when they are needed, because they belong to the loop that runs then.
        self._links: dict[tuple[asyncio.AbstractEventLoop, str], _Link] = {}
        self._current = 0
        # The region that a router has last named as the nearest.
        self._nearest = ""
        # What the response to the last start has suggested for the end of keys.
        self._key_suffix = ""

    async def close(self) -> None:
        """Closes all connections."""
        while self._links:
            (loop, _), link = self._links.popitem()
            if loop.is_running() and loop is not asyncio.get_running_loop():
                asyncio.run_coroutine_threadsafe(link.close(), loop)
            else:
                await link.close()

    async def _start(self, request: wire.StartSessionRequest, key: str | NearestKey) -> wire.StartSessionResponse:
        """Repeats a start as `_call` would, and follows routers to the nearest region."""
        timeout = _timeout(request) + request.wait_ms / 1000
        pause, until = PAUSE_MIN, 0.0 if request.wait_ms else time.monotonic() + timeout
        bearer = Bearer(self._connector.tokens)
        while True:
            await bearer.prepare()
            began, node = time.monotonic(), self._current
            request.idempotency_key = str(key)
            try:
                started = await self._start_or_wait(node, "StartSession", request, timeout)
                self._key_suffix = started.key_suffix
                return started
            except grpc.aio.AioRpcError as error:
                nearest = self._learn_nearest(error.initial_metadata(), error.trailing_metadata())
                code = header("orchestra-code", error.trailing_metadata())
                if isinstance(key, NearestKey) and key.redirect(code, nearest):
                    continue
                if bearer.renews(error):
                    continue
                if not until or (request.wait_ms and _was_cut_off(error, began)):
                    until = time.monotonic() + _timeout(request)
                pause = await self._retry(error, pause, until)
                self._leave(node)

    async def _wait_once(self, session: str, seconds: float) -> wire.StartSessionResponse:
        """Waits for the end of a session, but no longer than this."""
        request = wire.WaitSessionRequest(id=session, wait_ms=math.ceil(seconds * 1000))

        def attempt(node: int) -> Awaitable[wire.StartSessionResponse]:
            return self._start_or_wait(node, "WaitSession", request, RETRY_TIMEOUT + seconds)

        return await self._repeat(attempt, None)

    async def _start_or_wait(self, node: int, name: str, request: Request, timeout: float) -> wire.StartSessionResponse:
        link = await self._link(node)
        if (response := await link.starter.ask(request, timeout)) is not None:
            return response
        call = link.method(name)(request, metadata=self._connector.metadata, timeout=timeout)
        called: wire.StartSessionResponse = await call
        self._learn_nearest(await call.initial_metadata(), await call.trailing_metadata())
        return called

    def _learn_nearest(self, *metadata: Any) -> str:
        """Remembers and returns the region that a response names as the nearest. Only routers name one."""
        if nearest := header("orchestra-nearest", *metadata):
            self._nearest = nearest
        return nearest

    async def _call(self, name: str, /, **fields: Any) -> Any:
        """Calls a method. Every request that changes something has a key, so a repetition has no further effect."""
        request = message(f"{name}Request")(**fields)
        timeout = _timeout(request) + fields.get("wait_ms", 0) / 1000

        async def attempt(node: int) -> Any:
            method = await self._method(node, name)
            return await method(request, metadata=self._connector.metadata, timeout=timeout)

        return await self._repeat(attempt, timeout)

    async def _ask(self, name: str, /, **values: Any) -> Any:
        """Calls a method with values as `types` has them."""
        return await self._call(name, **await to_fields(f"{name}Request", values))

    async def _pages(self, name: str, /, limit: int = _PAGE_LEN, **fields: Any) -> AsyncGenerator[Any, None]:
        cursor = ""
        while True:
            page = await self._call(name, limit=limit, cursor=cursor, **fields)
            if missing := getattr(page, "missing_regions", None):
                _log.warning("the list lacks the regions %s, which take no requests", ", ".join(missing))
            yield page
            if not (cursor := page.next_cursor):
                return

    async def _call_http(self, verb: str, path: str, body: object, key: str) -> Any:
        body_json = "" if body is None else await encode(body, "the body")
        request = wire.CallHttpRequest(method=verb, path=path, body_json=body_json, idempotency_key=key)

        async def attempt(node: int) -> str:
            method = await self._method(node, "CallHttp")
            response: wire.CallHttpResponse = await method(
                request, metadata=self._connector.metadata, timeout=_timeout(request)
            )
            if response.status < 400:
                return response.body_json
            problem = json.loads(response.body_json or "{}")
            status = grpc.StatusCode.UNAVAILABLE if response.status in _RETRYABLE_HTTP else grpc.StatusCode.UNKNOWN
            trailers = (
                ("orchestra-code", problem.get("code", "unknown")),
                ("retry-after", str(response.retry_after_ms / 1000)),
            )
            raise rpc_error(status, problem.get("detail", f"HTTP status {response.status}"), *trailers)

        return await from_json(await self._repeat(attempt, _timeout(request)) or "null")

    async def _read_value(self, session: str, url: str) -> Any:
        """Reads a value that a response has left out."""

        async def attempt(node: int) -> bytes:
            method = await self._method(node, "ReadValue")
            stream = method(message("ReadValueRequest")(id=session, url=url), metadata=self._connector.metadata)
            try:
                return b"".join([piece.data async for piece in stream])
            finally:
                stream.cancel()

        return await from_json(await self._repeat(attempt, None))

    async def _repeat(self, attempt: Callable[[int], Awaitable[_T]], timeout: float | None) -> _T:
        """Makes attempts at one node after the other. Without `timeout`, the time counts from the first failure."""
        pause, until = PAUSE_MIN, timeout and time.monotonic() + timeout
        bearer = Bearer(self._connector.tokens)
        while True:
            await bearer.prepare()
            began, node = time.monotonic(), self._current
            try:
                return await attempt(node)
            except grpc.aio.AioRpcError as error:
                if bearer.renews(error):
                    continue
                if not until or (timeout is None and _was_cut_off(error, began)):
                    until = time.monotonic() + RETRY_TIMEOUT
                pause = await self._retry(error, pause, until)
                self._leave(node)

    def _url(self, node: int) -> str:
        return self._urls[node % len(self._urls)]

    async def _method(self, node: int, name: str) -> Any:
        return (await self._link(node)).method(name)

    async def _link(self, node: int) -> _Link:
        check_process()
        key = (asyncio.get_running_loop(), self._url(node))
        link = self._links.get(key)
        if link is None:
            link = self._links[key] = _Link(self._connector, key[1])
            # Code that calls `asyncio.run` for each request leaves a channel behind every time.
            for other in list(self._links):
                if other[0].is_closed() and (left := self._links.pop(other, None)):
                    await left.close()
        return link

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
        # Never sooner than asked, and not together with all others that were refused.
        await asyncio.sleep(pause * (random.uniform(1, 1.5) if asked else random.uniform(0.5, 1)))
        return min(pause * 2, _PAUSE_MAX)
