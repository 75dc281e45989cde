"""What a client can list and set beyond a single session."""

from __future__ import annotations

import uuid
from collections.abc import AsyncGenerator
from typing import Any, Literal
from urllib.parse import quote, urlencode

from . import http_types, types
from .caller import Caller
from .durations import Duration, to_millis
from .memory import Memory
from .messages import from_message
from .schedules import Schedules
from .sessions import Session, read_session, units
from .values import from_json


class Catalog(Caller):
    """The part of :class:`Client` for lists, workflows, budgets and queues."""

    @property
    def memory(self) -> Memory:
        return Memory(self)

    @property
    def schedules(self) -> Schedules:
        return Schedules(self)

    async def sessions(
        self, *, status: str = "", workflow: str = "", label: str = "", parent: str = ""
    ) -> AsyncGenerator[Session, None]:
        """The sessions of your tenant, newest first, without their steps and values. `label` is `key=value`."""
        async for page in self._pages("ListSessions", status=status, workflow=workflow, label=label, parent=parent):
            for found in page.sessions:
                yield await read_session(found)

    async def inbox(self) -> AsyncGenerator[http_types.InboxApproval, None]:
        """The steps and questions that wait for a person, oldest first."""
        async for page in self._inbox_pages():
            for approval in page["approvals"]:
                yield approval

    async def paused(self) -> AsyncGenerator[http_types.InboxPaused, None]:
        """The sessions that wait for :meth:`resume`, oldest first."""
        async for page in self._inbox_pages():
            for paused in page.get("paused", ()):
                yield paused

    async def _inbox_pages(self) -> AsyncGenerator[http_types.InboxPage, None]:
        cursor: str | None = ""
        while cursor is not None:
            page = await from_json((await self._call("ListInbox", cursor=cursor)).json)
            yield page
            cursor = page["next_cursor"]

    async def apply_workflow(self, source: str) -> int:
        """Stores a workflow under the name in its source, and returns its version."""
        return int((await self._call("ApplyWorkflow", source=source)).version)

    async def workflows(self) -> list[types.Workflow]:
        """The workflows of your tenant and the built-in ones, without their sources."""
        pages = self._pages("ListWorkflows", limit=1000)
        return [from_message(types.Workflow, one) async for page in pages for one in page.workflows]

    async def workflow(self, name: str) -> types.Workflow:
        return from_message(types.Workflow, await self._call("GetWorkflow", name=name))

    async def budgets(self, *, all_tenants: bool = False) -> list[http_types.TenantBalance]:
        """What your tenant has spent this month, and what it may."""
        listed: http_types.BudgetList = await self.request("GET", "/v1/budgets" + "?all_tenants=true" * all_tenants)
        return listed["budgets"]

    async def set_budget(
        self,
        tenant: str,
        *,
        cost_usd: float | None = None,
        tokens: int | None = None,
        on_exceeded: Literal["pause", "stop"] | None = None,
    ) -> None:
        """Sets what a tenant may spend in a month. What is not given stays as it is."""
        cost = None if cost_usd is None else units("cost_usd", cost_usd, 1_000_000, 63)
        given = {"cost_microusd": cost, "tokens": tokens, "on_exceeded": on_exceeded}
        body = {name: value for name, value in given.items() if value is not None}
        await self.request("PUT", f"/v1/budgets/{quote(tenant, '')}", body)

    async def remove_budget(self, tenant: str) -> None:
        await self.request("DELETE", f"/v1/budgets/{quote(tenant, '')}")

    async def budget_keys(self) -> AsyncGenerator[http_types.KeyBalance, None]:
        """The budget keys that have spent something in their periods, in the order of their names."""
        query: dict[str, object] = {"limit": 500}
        while True:
            page: http_types.BudgetKeyPage = await self.request("GET", f"/v1/budget-keys?{urlencode(query)}")
            for balance in page["keys"]:
                yield balance
            if page["next_cursor"] is None:
                return
            query["cursor"] = page["next_cursor"]

    async def budget_key(self, key: str) -> http_types.KeyBalance:
        """What a budget key has spent in its period, which may be nothing."""
        page: http_types.BudgetKeyPage = await self.request("GET", f"/v1/budget-keys?{urlencode({'key': key})}")
        return page["keys"][0]

    async def reset_budget_key(self, key: str) -> None:
        """Removes what a budget key has spent. The sessions that it has paused go on."""
        await self.request("DELETE", f"/v1/budget-keys?{urlencode({'key': key})}")

    async def queues(self) -> list[http_types.Queue]:
        listed: http_types.QueueList = await self.request("GET", "/v1/queues")
        return listed["queues"]

    async def limit_queue(self, queue: str, limit: int | None, *, per: Duration | None = None) -> None:
        """Limits how many tasks of a queue run at once, or with `per` how many begin in that time. `None` lifts it.
        Without `per`, a limit keeps its period; 0 removes that."""
        body = {"limit": limit}
        if per is not None:
            body["per_ms"] = to_millis("per", per) or None
        await self.request("PUT", f"/v1/queues/{quote(queue, '')}", body)

    async def workers(self) -> list[http_types.Worker]:
        listed: http_types.WorkerList = await self.request("GET", "/v1/workers")
        return listed["workers"]

    async def request(self, method: str, path: str, body: object = None, *, key: str | None = None) -> Any:
        """Makes any JSON request of the HTTP API, such as `GET /v1/sla`, over the client's connections.

        Like all others, it is repeated while no node takes it. `key` is its `Idempotency-Key`.
        """
        return await self._call_http(method.upper(), path, body, key or uuid.uuid4().hex)
