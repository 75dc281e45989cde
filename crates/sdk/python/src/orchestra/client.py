"""Client for sessions."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
import uuid
from collections.abc import AsyncGenerator, Collection
from types import TracebackType
from typing import Any, TextIO

import grpc
import grpc.aio

from .caller import PAUSE_MIN, RETRY_TIMEOUT, Caller, OldRelease, is_unknown_method, old_release
from .connection import Error, message
from .nearest import NearestKey
from .sessions import Budget, budget_fields, limit_fields
from .sessions import Event as Event
from .sessions import Session as Session
from .stream import Printer, StreamItem
from .values import NotJson, TooLarge, from_json, to_json

# No attempt to connect takes longer than this, in seconds.
_CONNECTED_AFTER = 5.0
_PAGE_LEN = 500
# An event has its value in one of these fields.
_VALUE_FIELDS = ("input", "output", "payload", "value")
_ITEM_FIELDS = frozenset(StreamItem.__dataclass_fields__)


class _Unsendable(Error, TypeError, ValueError):
    """A value would not arrive as it is. Callers may expect the errors of `json.dumps`, or those of the cluster."""


async def _encode(value: Any, what: str) -> str:
    try:
        return await to_json(value)
    except NotJson as error:
        raise _Unsendable(error.code, f"{what} is not JSON: {error}") from None
    except TooLarge as error:
        raise Error("too_large", f"{what} {error}") from None


class Client(Caller):
    """Starts sessions, reads them, and sends them signals and decisions.

    `urls` are gRPC URLs of nodes, also of a standby cluster. While one does not respond, the next is asked, for up to
    20 seconds. `token` is by default `$ORCHESTRA_TOKEN`, and `ca` the certificate in `$ORCHESTRA_CA`. Use the client as
    an async context manager, or call :meth:`close`. It works in any number of event loops and threads.

    With URLs of routers, `region` is where new sessions live, by default `$ORCHESTRA_REGION`. If neither is given,
    a session's `lock` or `key` decides, and one that has neither starts in the nearest region that takes requests.
    """

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def start(
        self,
        workflow: str = "",
        input: Any = None,
        *,
        queue: str = "",
        key: str | None = None,
        labels: dict[str, str] | None = None,
        lock: str = "",
        lock_limit: int = 1,
        lock_hold: float = 0,
        if_locked: str = "",
        priority: str = "normal",
        fairness_key: str = "",
        fairness_weight: int = 0,
        delay: float = 0,
        durability: str = "",
        budget: Budget | None = None,
    ) -> str:
        """Starts a session of a workflow, and returns its id. With `queue` instead of a workflow, the session is a
        single task for the workers of that queue, and their result is its output.

        Equal starts with the same `key` are one session, for as long as the cluster remembers it: by default until 7
        days after its end. Without a key, only the client's own repetitions are recognized, and a router starts the
        session in the nearest region.

        Sessions with the same `lock` run one at a time, or as many at once as `lock_limit` says. Each holds the lock
        for at least `lock_hold` seconds, so no more of them begin within any such time. `priority` decides who goes
        first among those that wait for a lock or a worker: highest, high, normal, low or lowest. While tasks wait for a
        worker, those of sessions with different `fairness_key` take turns, whatever their priority. The session begins
        after `delay` seconds. `durability` is `local` or `geo`, and by default what the workflow says.

        `if_locked` is `wait` by default, or `refuse`, `replace` (cancels the previous such session) or `replace_queued`
        (only if that has not begun; with `delay`, this debounces).

        `fairness_weight` is how many tasks the fairness key gets per turn: 1 to 100, by default 1.

        `budget` limits what the session and its descendants may use, and says what happens then.
        """
        request = message("StartSessionRequest")(
            workflow=workflow,
            queue=queue,
            input_json=await _encode(input, "the input"),
            labels=labels or {},
            lock_key=lock,
            lock_limit=lock_limit if lock else 0,
            lock_hold_ms=round(lock_hold * 1000),
            if_locked=if_locked,
            priority=priority,
            fairness_key=fairness_key,
            fairness_weight=fairness_weight,
            delay_ms=round(delay * 1000),
            durability=durability,
            budget=budget and budget_fields(budget),
        )
        asks = budget is not None and (budget.on_exceeded or budget.decide_within)
        feature = "a budget with `on_exceeded` or `decide_within`" if asks else ""
        return await self._start(request, key or NearestKey(self._nearest), feature)

    async def get(self, session: str, *, stale: bool = False, large_values: bool = True) -> Session:
        """Reads a session. With `stale`, from any node that has it, even if that lags behind.

        An input or output of more than a megabyte takes a further request, which is never stale. To poll a session,
        turn `large_values` off: they are then `None`.
        """
        found = await self._call("GetSession", id=session, stale=stale)
        details = await from_json(found.json)
        read = Session(found.id, found.status, details.get("output"), details.get("error"), details)
        return await self._with_values(read) if large_values else read

    async def _with_values(self, found: Session) -> Session:
        for name in ("input", "output"):
            if url := found.details.get(f"{name}_url"):
                # Release 0.3 serves an output of more than 8 MiB only over HTTP.
                with contextlib.suppress(OldRelease):
                    found.details[name] = await self._read_value(found.id, url)
                    del found.details[f"{name}_url"]
        return Session(found.id, found.status, found.details.get("output"), found.error, found.details)

    async def wait(self, session: str, timeout: float | None = None) -> Session:
        """Waits until a session has ended. Raises `TimeoutError` after `timeout` seconds."""
        try:
            return await asyncio.wait_for(self._wait(session), timeout)
        except asyncio.TimeoutError:
            # Another class before Python 3.11.
            raise TimeoutError(f"session {session} has not ended within {timeout} s") from None

    async def _wait(self, session: str) -> Session:
        while not (found := await self.get(session, large_values=False)).has_ended:
            async for _ in self.events(session, after=found.details["events"] - 1, large_values=False):
                pass
        return await self._with_values(found)

    async def events(self, session: str, *, after: int = -1, large_values: bool = True) -> AsyncGenerator[Event, None]:
        """The events of a session behind the number `after`, as they happen, until the session ends.

        If another region takes over without events that were already yielded, an event of the type `reset` follows,
        and then all events from the first: discard what you have derived from the earlier ones.

        Without `large_values`, a value of more than a megabyte is not read, and is `None`.
        """
        after_hash, missing = "", ""
        pause, until = PAUSE_MIN, time.monotonic() + RETRY_TIMEOUT
        while True:
            began, node = time.monotonic(), self._current
            stream = (await self._method(node, "StreamEvents", "Event", streams=True))(
                message("StreamEventsRequest")(id=session, from_seq=after + 1, follow=True),
                metadata=self._connector.metadata + ([("orchestra-after-hash", after_hash)] if after_hash else []),
            )
            try:
                async for event in stream:
                    is_reset = event.type == "reset"
                    data = {} if is_reset else await from_json(event.data_json)
                    if large_values and "value_url" in data:
                        name = next((name for name in _VALUE_FIELDS if name in data), "value")
                        try:
                            data[name] = await self._read_value(session, data.pop("value_url"))
                        except Error as error:
                            if error.code != "not_found" or missing == event.hash:
                                raise
                            # Another region may have taken over without this event. A new stream shows that.
                            missing = event.hash
                            break
                    after, after_hash = (-1, "") if is_reset else (event.seq, event.hash)
                    yield Event(after, event.type, event.step or None, data, event.at)
                    pause, until = PAUSE_MIN, time.monotonic() + RETRY_TIMEOUT
                else:
                    found = await self.get(session, large_values=False)
                    if found.has_ended and found.details["events"] <= after + 1:
                        return
                # The node is stopping, or no longer owns the session.
                self._leave(node)
                await asyncio.sleep(pause)
            except grpc.aio.AioRpcError as error:
                if time.monotonic() - began > _CONNECTED_AFTER:
                    # It was open, however long ago the last event was.
                    pause, until = PAUSE_MIN, time.monotonic() + RETRY_TIMEOUT
                pause = await self._retry(error, pause, until)
                self._leave(node)
            finally:
                stream.cancel()

    async def stream(self, session: str, *, after: str = "") -> AsyncGenerator[StreamItem, None]:
        """What the agents and workers of a session write, while they write it, up to the item `ended`.

        It begins with the first step, or behind the item with the id `after`, and goes on at another node if its own is
        lost. Text is never doubled, but a `reset` discards some: :class:`StreamText` keeps track of that.
        """
        pause, until = PAUSE_MIN, time.monotonic() + RETRY_TIMEOUT
        given = after
        old: set[str] = set()
        while True:
            began, node = time.monotonic(), self._current
            method = await self._method(node, "StreamSession", "StreamItem", streams=True)
            items = method(message("StreamSessionRequest")(id=session, after=after), metadata=self._connector.metadata)
            try:
                async for item in items:
                    after = item.id
                    fields = {field.name: value for field, value in item.ListFields() if field.name in _ITEM_FIELDS}
                    yield StreamItem(**fields)
                    if item.type == "ended":
                        return
                    pause, until = PAUSE_MIN, time.monotonic() + RETRY_TIMEOUT
                # The stream is empty after the id of `ended`.
                if given and after == given and (await self.get(session, large_values=False)).has_ended:
                    return
                empty = grpc.aio.Metadata()
                error = grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, empty, empty, "the stream was closed early")
            except grpc.aio.AioRpcError as broken:
                error = broken
            finally:
                items.cancel()
            if time.monotonic() - began > _CONNECTED_AFTER:
                # It was open, however long ago the last item was.
                pause, until, old = PAUSE_MIN, time.monotonic() + RETRY_TIMEOUT, set()
            if is_unknown_method(error):
                old.add(self._url(node))
                if old.issuperset(self._urls):
                    raise old_release("the stream of a session")
            else:
                pause = await self._retry(error, pause, until)
            self._leave(node)

    async def print_stream(
        self, session: str, *, kinds: Collection[str] = ("text", "reasoning", "output"), file: TextIO | None = None
    ) -> None:
        """Prints the stream of a session until it ends, by default to standard output. Each line begins with its step,
        and control characters are escaped."""
        printer = Printer(file or sys.stdout, kinds)
        try:
            async with contextlib.aclosing(self.stream(session)) as items:
                async for item in items:
                    printer.add(item)
        finally:
            printer.end_line()

    async def calls(self, session: str, *, full: bool = False) -> AsyncGenerator[dict[str, Any], None]:
        """What the models of a session have been asked so far, and what they answered, as in the HTTP API. Texts and
        files above 16 KiB are shortened, unless `full` is set."""
        request = message("ListSessionCallsRequest")(id=session, full=full)

        async def attempt(node: int) -> Any:
            method = await self._method(node, "ListSessionCalls", "ListSessionCallsResponse")
            # A whole call may be of any size, so no time limit would suit it.
            return await method(request, metadata=self._connector.metadata, timeout=None if full else RETRY_TIMEOUT)

        while True:
            page = await from_json((await self._repeat(attempt, None, "reading calls")).json)
            for call in page["calls"]:
                yield call
            if page["next"] is None:
                return
            setattr(request, "from", page["next"])

    async def children(self, session: str) -> list[str]:
        """The ids of the children that a session has started, newest first."""
        # Release 0.3 has no children, and would list all sessions instead.
        if not (await self.get(session, large_values=False)).children:
            return []
        children, cursor = [], ""
        while True:
            page = await self._call("ListSessions", parent=session, limit=_PAGE_LEN, cursor=cursor)
            children += [child.id for child in page.sessions]
            if not (cursor := page.next_cursor):
                return children

    async def signal(self, session: str, name: str, payload: Any = None) -> None:
        """Sends a session a named value."""
        await self._call(
            "SignalSession",
            id=session,
            name=name,
            payload_json=await _encode(payload, "the payload"),
            idempotency_key=uuid.uuid4().hex,
        )

    async def approve(self, session: str, step: str = "", *, value: Any = None, reason: str = "") -> None:
        """Approves a step, with another value if one is given. `step` may be empty if only one waits."""
        decision = {"decision": "approve"}
        if value is not None:
            decision = {"decision": "edit", "value_json": await _encode(value, "the value")}
        await self._decide(session, step, reason, **decision)

    async def reject(self, session: str, step: str = "", *, reason: str = "") -> None:
        """Rejects a step that waits for an approval. `step` may be empty if only one waits."""
        await self._decide(session, step, reason, decision="reject")

    async def _decide(self, session: str, step: str, reason: str, **decision: str) -> None:
        key = uuid.uuid4().hex
        await self._call("ApproveStep", id=session, step=step, reason=reason, idempotency_key=key, **decision)

    async def cancel(self, session: str, reason: str = "") -> None:
        """Cancels a session."""
        await self._call("CancelSession", id=session, reason=reason, idempotency_key=uuid.uuid4().hex)

    async def resume(
        self,
        session: str,
        *,
        steps: int = 0,
        iterations: int = 0,
        tokens: int = 0,
        cost_usd: float = 0,
        duration: float = 0,
        pause: int = 0,
    ) -> None:
        """Adds these amounts to the limits of a paused session, and lets it go on. To refuse, cancel the session.

        With the number `pause` of :attr:`Session.paused`, a late decision cannot apply to the next pause.
        """
        more = Budget(steps=steps, iterations=iterations, tokens=tokens, cost_usd=cost_usd, duration=duration)
        fields = {"raise": limit_fields(more), "pause": pause, "idempotency_key": uuid.uuid4().hex}
        await self._call("ResumeSession", feature="resuming a session", id=session, **fields)

    async def retry(self, session: str, *, workflow_source: str | None = None, latest: bool = False) -> None:
        """Runs the failed steps of a failed session again. What has completed is kept.

        It goes on with a corrected workflow if you give its `workflow_source`, or with `latest` the version that was
        last applied under the same name.
        """
        if workflow_source == "":
            raise ValueError("workflow_source is empty: expected the source of a workflow, or None")
        await self._call(
            "RetrySession",
            feature="a corrected workflow" if workflow_source or latest else "",
            id=session,
            workflow_source=workflow_source,
            latest=latest,
            idempotency_key=uuid.uuid4().hex,
        )

    async def delete(self, session: str) -> None:
        """Deletes a session that has ended, with everything about it. Does nothing if there is no such session."""
        try:
            await self._call("DeleteSession", id=session)
        except Error as error:
            if error.code != "not_found":
                raise

    async def apply_workflow(self, source: str) -> int:
        """Stores a workflow under the name in its source, and returns its version."""
        return int((await self._call("ApplyWorkflow", source=source)).version)
