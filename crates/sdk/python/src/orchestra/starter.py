"""Starts and waits on a shared stream. Those of one round of the event loop travel as one message."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import itertools
import math
from collections import deque
from typing import Any

import grpc
import grpc.aio

from . import wire
from .connection import Connector
from .nearest import header

# A node takes no more unanswered requests on one stream.
_UNANSWERED_MAX = 1024
# A larger request would hold up the others.
_REQUEST_BYTES_MAX, _BATCH_BYTES_MAX = 256 << 10, 512 << 10
# An open stream counts as a waiting request of its tenant, so it is closed after being idle for so many seconds.
_IDLE = 5.0
# A request is a call of its own if none has been for so many seconds. So a client with few requests opens no stream,
# and a busy one keeps learning from routers which region is the nearest.
_CALL_INTERVAL = 1.0
# For so many seconds, a node that has not taken the stream is not asked again.
_REFUSAL_PAUSE = 60.0
_CLOSE_TIMEOUT = 0.25
_STATUSES = {status.value[0]: status for status in grpc.StatusCode}

Request = wire.StartSessionRequest | wire.WaitSessionRequest


def rpc_error(status: grpc.StatusCode, text: str, *trailers: tuple[str, str]) -> grpc.aio.AioRpcError:
    return grpc.aio.AioRpcError(status, grpc.aio.Metadata(), grpc.aio.Metadata(*trailers), text)


class Starter:
    """The stream of one channel. It is opened when it is needed."""

    def __init__(self, channel: grpc.aio.Channel, connector: Connector) -> None:
        self._open = channel.stream_stream(
            "/orchestra.v1.SessionService/StartSessions",
            request_serializer=wire.StartSessionsRequest.SerializeToString,
            response_deserializer=wire.StartSessionsResponse.FromString,
        )
        self._connector = connector
        self._loop = asyncio.get_running_loop()
        self._tags = itertools.count(1)
        self._unanswered: dict[int, asyncio.Future[wire.StartSessionResponse | None]] = {}
        self._unsent: deque[wire.StartSessionsRequest] = deque()
        self._has_unsent = asyncio.Event()
        self._running: asyncio.Task[None] | None = None
        self._next_call = self._next_attempt = self._used_at = 0.0

    async def ask(self, request: Request, timeout: float) -> wire.StartSessionResponse | None:
        """Raises what a call would. Returns `None`, having done nothing, if the request is to be a call of its own."""
        self._used_at = now = self._loop.time()
        if now >= self._next_call:
            self._next_call = now + _CALL_INTERVAL
            return None
        if now < self._next_attempt or len(self._unanswered) >= _UNANSWERED_MAX:
            return None
        if request.ByteSize() > _REQUEST_BYTES_MAX:
            return None
        if self._running is None:
            # In a context of its own, so that it does not count as a branch of a handler that has made the request.
            self._running = contextvars.Context().run(asyncio.Task, self._run(), loop=self._loop)
        tag = next(self._tags)
        self._unanswered[tag] = self._loop.create_future()
        answer = self._unanswered[tag]
        kind = "wait" if isinstance(request, wire.WaitSessionRequest) else "start"
        self._send(wire.StartSessionsRequest(tag=tag, **{kind: request}))
        timer = self._loop.call_later(timeout, _expire, answer)
        try:
            return await answer
        finally:
            timer.cancel()
            # The node counts it until it has responded, so the tag stays.
            if tag in self._unanswered:
                self._send(wire.StartSessionsRequest(tag=tag, abandon=True))

    def _send(self, request: wire.StartSessionsRequest) -> None:
        self._unsent.append(request)
        self._has_unsent.set()

    async def _run(self) -> None:
        error: BaseException | None = rpc_error(grpc.StatusCode.UNAVAILABLE, "the stream of starts was closed")
        stream = writing = None
        try:
            stream = self._open(metadata=self._connector.metadata)
            if header("orchestra-batches", await stream.initial_metadata()):
                writing = self._loop.create_task(self._write(stream))
                while (response := await stream.read()) is not grpc.aio.EOF:
                    for one in response.batch or (response,):
                        self._receive(one)
            else:
                await stream.done_writing()
                if await stream.code() != grpc.StatusCode.UNAVAILABLE:
                    # Nothing was sent, so the requests become calls. If the node has refused the stream, they show why.
                    self._next_attempt, error = self._loop.time() + _REFUSAL_PAUSE, None
                else:
                    await stream.read()
        except (grpc.aio.AioRpcError, grpc.aio.UsageError) as broken:
            # gRPC reports a connection that breaks during a write as a fault of its own, which nobody would repeat.
            if not (isinstance(broken, grpc.aio.AioRpcError) and broken.details() == "Internal error from Core"):
                error = broken
        finally:
            for running in (writing, stream):
                if running is not None:
                    running.cancel()
            self._end(error)

    def _end(self, error: BaseException | None) -> None:
        unanswered, self._unanswered, self._running = self._unanswered, {}, None
        self._unsent.clear()
        for answer in unanswered.values():
            if not answer.done():
                answer.set_exception(error) if error else answer.set_result(None)

    async def close(self) -> None:
        """Cancels the requests, as closing a channel cancels its calls."""
        if (running := self._running) is None or self._loop is not asyncio.get_running_loop():
            return
        for answer in self._unanswered.values():
            answer.cancel()
        # Lets the stream end in order. The end of a canceled one might be reported to a loop that is closed by then.
        self._used_at = -math.inf
        self._has_unsent.set()
        await asyncio.wait([running], timeout=_CLOSE_TIMEOUT)
        running.cancel()

    async def _write(self, stream: Any) -> None:
        watch = self._loop.call_later(_IDLE, self._has_unsent.set)
        try:
            # The reader learns why the stream has broken.
            with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
                while self._unsent or self._is_needed():
                    batch, size = [], 0
                    while self._unsent and size < _BATCH_BYTES_MAX:
                        batch.append(self._unsent.popleft())
                        size += batch[-1].ByteSize()
                    if batch:
                        await stream.write(wire.StartSessionsRequest(batch=batch))
                        continue
                    if watch.when() <= self._loop.time():
                        watch = self._loop.call_later(_IDLE, self._has_unsent.set)
                    self._has_unsent.clear()
                    await self._has_unsent.wait()
                await stream.done_writing()
        finally:
            watch.cancel()

    def _is_needed(self) -> bool:
        return self._loop.time() < self._used_at + _IDLE or not all(one.done() for one in self._unanswered.values())

    def _receive(self, response: wire.StartSessionsResponse) -> None:
        answer = self._unanswered.pop(response.tag, None)
        if answer is None or answer.done():
            return
        if response.HasField("started"):
            answer.set_result(response.started)
        elif response.error.code == "wrong_region":
            # Nothing was done, and only the response to a call names the nearest region.
            answer.set_result(None)
        else:
            error = response.error
            trailers = ("orchestra-code", error.code), ("retry-after", str(error.retry_after_ms / 1000))
            answer.set_exception(rpc_error(_STATUSES[error.status], error.message, *trailers))


def _expire(answer: asyncio.Future[Any]) -> None:
    if not answer.done():
        answer.set_exception(rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, "the node has not responded in time"))
