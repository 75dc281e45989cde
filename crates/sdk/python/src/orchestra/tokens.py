"""Bearer tokens that expire, and where the next one comes from."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import contextvars
import json
import math
import os
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import grpc
import grpc.aio

from . import processes

Token = str | os.PathLike[str] | Callable[[], str | Awaitable[str]]
"""A token, the path of a file with one, or a function that returns one."""

# How many seconds before its end a JWT is replaced.
_MARGIN = 60.0
# Pause after a source has failed, or has given a token that has expired by this machine's clock.
_PAUSE = 5.0
_ASK_TIMEOUT = 20.0
# How often a node checks the token of a stream, and a worker its own.
_CHECK_INTERVAL = 1.0


class TokenSource:
    """Keeps a token until shortly before its end, or until the cluster refuses it. Event loops may share it."""

    def __init__(self, token: Token | None) -> None:
        token = token or os.environ.get("ORCHESTRA_TOKEN", "")
        if not token and (path := os.environ.get("ORCHESTRA_TOKEN_FILE")):
            token = Path(path)
        if isinstance(token, os.PathLike):
            token = Path(token).read_text
        if not isinstance(token, str) and not callable(token):
            raise TypeError(f"token: expected a string, a path or a function, got {type(token).__name__}")
        self._ask = None if isinstance(token, str) else token
        self.current = token.strip() if isinstance(token, str) else ""
        self._renew_at = math.inf if self._ask is None else 0.0
        self._is_usable = False
        self._asking: dict[asyncio.AbstractEventLoop, asyncio.Task[None]] = {}

    async def get(self) -> str:
        """The token to send now. Raises what the source does, unless an earlier token may still be valid."""
        if self._ask is not None and time.monotonic() >= self._renew_at:
            loop = asyncio.get_running_loop()
            if loop not in self._asking:
                # In a context of its own, so that it does not count as a branch of a handler that makes a request.
                self._asking[loop] = contextvars.Context().run(asyncio.Task, self._renew(self._ask), loop=loop)
                self._asking[loop].add_done_callback(lambda _: self._asking.pop(loop))
            await asyncio.shield(self._asking[loop])
        return self.current

    def forget(self, refused: str) -> bool:
        """Takes note that the cluster has refused a token. Returns whether there may be another one."""
        if self._ask is not None and refused == self.current:
            self._renew_at, self._is_usable = 0.0, False
        return self._ask is not None

    async def keep_fresh(self) -> None:
        """Has the next token ready before it is needed: a worker has only seconds to connect again."""
        while self._ask is not None:
            await asyncio.sleep(_CHECK_INTERVAL)
            # The next connection reports a failure.
            with contextlib.suppress(Exception):
                await self.get()

    async def _renew(self, ask: Callable[[], object]) -> None:
        try:
            token = await asyncio.wait_for(processes.call("token", ask), _ASK_TIMEOUT)
            token = token.strip() if isinstance(token, str) else ""
            if not (token and token.isascii() and token.isprintable()):
                raise ValueError("token: expected the function or the file to give one line of ASCII")
        except Exception:
            if not self._is_usable:
                raise
            self._renew_at = time.monotonic() + _PAUSE
        else:
            self.current, self._is_usable = token, True
            self._renew_at = time.monotonic() + _time_to_renewal(token)


class Bearer:
    """The token of a request over all its attempts, which is renewed once if the cluster refuses it."""

    def __init__(self, source: TokenSource, *, is_stream: bool = False) -> None:
        self._source, self._is_stream = source, is_stream
        self._token, self._sent_at = "", 0.0
        self._refused: str | None = None

    async def prepare(self) -> None:
        """Sees to it that the source has a token for the next attempt."""
        self._token = await self._source.get()
        self._sent_at = time.monotonic()

    def note_accepted(self) -> None:
        self._refused = None

    def renews(self, error: grpc.aio.AioRpcError) -> bool:
        """Whether an attempt has failed for its token, and the next one may have a better one."""
        if error.code() != grpc.StatusCode.UNAUTHENTICATED or not self._source.forget(self._token):
            return False
        refused, self._refused = self._refused, self._token
        # A stream outlives any number of tokens, even if it is silent.
        was_open = self._is_stream and time.monotonic() - self._sent_at >= _CHECK_INTERVAL
        return refused is None or (was_open and refused != self._token)


def _time_to_renewal(token: str) -> float:
    """Infinite unless the token is a JWT with an end."""
    try:
        left = float(json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))["exp"]) - time.time()
    except (LookupError, TypeError, ValueError):
        return math.inf
    # A source with a cache of its own may give the same token again, and is then asked ever sooner.
    return max(left - _MARGIN, left / 2, _CHECK_INTERVAL) if left > 0 else _PAUSE
