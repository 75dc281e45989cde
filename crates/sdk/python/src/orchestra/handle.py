"""One session, and what a client can do with it."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from .durations import Duration
from .models import Returned
from .sessions import Event, Session
from .stream import StreamItem

if TYPE_CHECKING:
    from .client import Client


@dataclass(frozen=True)
class SessionHandle:
    """The methods are those of :class:`Client`, without the session's id."""

    client: Client = field(repr=False, compare=False)
    id: str

    async def result(self, *, returns: type[Returned] | None = None, timeout: Duration | None = None) -> Returned:
        return await self.client.result(self.id, returns=returns, timeout=timeout)

    async def wait(self, timeout: Duration | None = None) -> Session:
        return await self.client.wait(self.id, timeout)

    async def get(self, *, stale: bool = False, large_values: bool = True) -> Session:
        return await self.client.get(self.id, stale=stale, large_values=large_values)

    def events(self, *, after: int = -1, large_values: bool = True) -> AsyncGenerator[Event, None]:
        return self.client.events(self.id, after=after, large_values=large_values)

    def stream(self, *, after: str = "") -> AsyncGenerator[StreamItem, None]:
        return self.client.stream(self.id, after=after)

    async def signal(self, name: str, payload: object = None, *, key: str | None = None) -> None:
        await self.client.signal(self.id, name, payload, key=key)

    async def update(
        self,
        name: str,
        payload: object = None,
        *,
        key: str | None = None,
        returns: type[Returned] | None = None,
        timeout: Duration | None = None,
    ) -> Returned:
        return await self.client.update(self.id, name, payload, key=key, returns=returns, timeout=timeout)

    async def published(self) -> dict[str, Any]:
        return await self.client.published(self.id)

    async def score(self, name: str, value: float | None, *, comment: str = "") -> None:
        await self.client.score(self.id, name, value, comment=comment)

    async def approve(self, step: str = "", *, value: object = None, reason: str = "", digest: str = "") -> None:
        await self.client.approve(self.id, step, value=value, reason=reason, digest=digest)

    async def reject(self, step: str = "", *, reason: str = "", digest: str = "") -> None:
        await self.client.reject(self.id, step, reason=reason, digest=digest)

    async def cancel(self, reason: str = "") -> None:
        await self.client.cancel(self.id, reason)
