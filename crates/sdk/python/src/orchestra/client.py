"""Client for sessions."""

from __future__ import annotations

import asyncio
import contextlib
import math
import sys
import time
import uuid
from collections.abc import AsyncGenerator, Awaitable, Collection, Iterable, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, TextIO, TypeVar
from urllib.parse import quote

import grpc
import grpc.aio

from . import http_types, types, wire
from .caller import CONNECTED_AFTER, PAUSE_MIN, RETRY_TIMEOUT
from .catalog import Catalog
from .connection import Error, message
from .durations import Duration, to_seconds
from .handle import SessionHandle
from .messages import build, encode, from_message
from .models import Returned
from .nearest import NearestKey
from .session_tokens import TokenRight, start_of_messages, token_request
from .sessions import ENDED, Budget, SessionFailed, limit_fields, read_session
from .sessions import Event as Event
from .sessions import Session as Session
from .starter import rpc_error
from .starts import Start, StartOptions, start_request
from .stream import Printer, StreamItem
from .tokens import Bearer
from .trials import score_value
from .values import from_json

if TYPE_CHECKING:
    from typing_extensions import Unpack

_T = TypeVar("_T")

_STARTS_AT_ONCE = 256
# How long a node holds a request for a reply. If it is lost meanwhile, most of the time for retries is left.
_UPDATE_POLL = RETRY_TIMEOUT / 4
# An event has its value in one of these fields.
_VALUE_FIELDS = ("input", "output", "payload", "value")
_ITEM_FIELDS = frozenset(StreamItem.__dataclass_fields__)


class Client(Catalog):
    """Starts sessions, reads them, and sends them signals and decisions.

    `urls` are gRPC URLs of nodes, also of a standby cluster. While one does not respond, the next is asked, for up to
    20 seconds. `token` is by default `$ORCHESTRA_TOKEN`, and `ca` the certificate in `$ORCHESTRA_CA`. Use the client as
    an async context manager, or call :meth:`close`. It works in any number of event loops and threads.

    A `token` that expires is a function, which may be `async`, or the `Path` of a file, by default
    `$ORCHESTRA_TOKEN_FILE`. It is asked for the first request, shortly before a JWT expires, and once after the cluster
    has refused its token. Requests and streams then go on.

    With URLs of routers, `region` is where new sessions live, by default `$ORCHESTRA_REGION`. If neither is given,
    a session's `lock` or `key` decides, and one that has neither starts in the nearest region that takes requests.
    """

    # How long a node may hold one request that waits for the end of a session.
    _wait_seconds_max = 30.0

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def start(self, workflow: str = "", input: object = None, **options: Unpack[StartOptions]) -> str:
        """Starts a session of a workflow, and returns its id. With `queue` instead of a workflow, the session is a
        single task for the workers of that queue, and their result is its output. With `source`, it runs the
        workflow with that text.

        Equal starts with the same `key` are one session, for as long as the cluster remembers it: by default until 7
        days after its end. For 24 hours after that, a repetition raises `IdempotencyKeyReused`. Without a key, only
        the client's own repetitions are recognized, and a router starts the session in the nearest region.

        With `conversation`, the task of a `queue` takes a turn in the conversation of that name: its handler gets
        `task.history` and `task.state`. Turns run one at a time, but none waits behind a question to a person.

        Sessions with the same `lock` run one at a time, or as many at once as `lock_limit` says. Each holds the lock
        for at least `lock_hold`, so no more of them begin within any such time. `priority` decides who goes
        first among those that wait for a lock or a worker: highest, high, normal, low or lowest. While tasks wait for a
        worker, those of sessions with different `fairness_key` take turns, whatever their priority. The session begins
        after `delay`, or `at` a time. `durability` is `local` or `geo`, and by default what the workflow says.

        `if_locked` is `wait` by default, or `refuse`, `replace` (cancels the previous such session) or `replace_queued`
        (only if that has not begun; with `delay`, this debounces).

        `fairness_weight` is how many tasks the fairness key gets per turn: 1 to 100, by default 1.

        `budget` limits what the session and its descendants may use, and says what happens then. With `budget_key`,
        such as a customer, its tokens and cost limit what all sessions with that key spend together: within any
        `budget_period`, or else in the calendar month.
        """
        return (await self._begin(workflow, input, options)).id

    async def _begin(
        self, workflow: str, input: object, options: StartOptions, wait: float = 0
    ) -> wire.StartSessionResponse:
        request = await start_request(workflow, input, options)
        request.wait_ms = math.ceil(wait * 1000)
        return await self._start(request, options.get("key") or NearestKey(self._nearest, self._key_suffix))

    async def submit(self, workflow: str = "", input: object = None, **options: Unpack[StartOptions]) -> SessionHandle:
        """Like :meth:`start`, but returns a handle."""
        return self.session(await self.start(workflow, input, **options))

    def session(self, id: str) -> SessionHandle:
        """The handle of a session. This makes no request."""
        return SessionHandle(self, id)

    async def start_many(self, starts: Iterable[Start]) -> list[str | Error]:
        """Starts any number of sessions. Returns for each its id, or why it has not started."""
        results: dict[int, str | Error] = {}
        left = enumerate(starts)

        async def start_next() -> None:
            for index, start in left:
                try:
                    results[index] = await self.start(start.workflow, start.input, **start.options)
                except Error as error:
                    results[index] = error

        starting = [asyncio.create_task(start_next()) for _ in range(_STARTS_AT_ONCE)]
        try:
            await asyncio.gather(*starting)
        finally:
            for task in starting:
                task.cancel()
        return [results[index] for index in range(len(results))]

    async def run(
        self,
        workflow: str = "",
        input: object = None,
        *,
        returns: type[Returned] | None = None,
        timeout: Duration | None = None,
        **options: Unpack[StartOptions],
    ) -> Returned:
        """:meth:`start` and :meth:`result` in one request. `timeout` does not interrupt the start itself."""
        deadline = _deadline(timeout)
        started = await self._begin(workflow, input, options, self._wait_seconds(deadline))
        if started.status not in ENDED:
            started = await _until(deadline, self._await_end(started.id), started.id, timeout)
        return await self._output(started, returns)

    async def result(
        self, session: str, *, returns: type[Returned] | None = None, timeout: Duration | None = None
    ) -> Returned:
        """Waits for the output of a session, and with `returns` builds that type from it.

        Raises :class:`SessionFailed` if it fails or is canceled, and `TimeoutError` after `timeout`, while it goes on.
        """
        return await self._output(await _until(_deadline(timeout), self._await_end(session), session, timeout), returns)

    def _wait_seconds(self, deadline: float) -> float:
        return min(max(deadline - time.monotonic(), 0.001), self._wait_seconds_max)

    async def _await_end(self, session: str) -> wire.StartSessionResponse:
        while (ended := await self._wait_once(session, self._wait_seconds_max)).status not in ENDED:
            pass
        return ended

    async def _output(self, ended: wire.StartSessionResponse, returns: type[Returned] | None) -> Returned:
        if ended.HasField("error"):
            raise SessionFailed(ended.error.code, ended.error.message, ended.id, ended.status)
        if ended.status == "completed" and ended.output_json:
            output = await from_json(ended.output_json)
        else:
            found = await self.get(ended.id, large_values=False)
            if ended.status != "completed":
                code, text = (found.error["code"], found.error["message"]) if found.error else (ended.status, "")
                raise SessionFailed(code, text, ended.id, ended.status)
            url = found.details.get("output_url")
            output = await self._read_value(ended.id, url) if url else found.output
        built: Returned = build(returns, output, f"the output of session {ended.id}")
        return built

    async def get(self, session: str, *, stale: bool = False, large_values: bool = True) -> Session:
        """Reads a session. With `stale`, from any node that has it, even if that lags behind.

        An input or output of more than a megabyte takes a further request, which is never stale. To poll a session,
        turn `large_values` off: they are then `None`.
        """
        read = await read_session(await self._call("GetSession", id=session, stale=stale))
        return await self._with_values(read) if large_values else read

    async def _with_values(self, found: Session) -> Session:
        details: Any = found.details
        for name in ("input", "output"):
            if url := details.get(f"{name}_url"):
                details[name] = await self._read_value(found.id, url)
                del details[f"{name}_url"]
        return Session(found.id, found.status, found.details.get("output"), found.error, found.details)

    async def wait(self, session: str, timeout: Duration | None = None) -> Session:
        """Waits until a session has ended. Raises `TimeoutError` after `timeout`."""

        async def read_end() -> Session:
            while True:
                await self._await_end(session)
                # Somebody may have retried it meanwhile.
                if (found := await self.get(session)).has_ended:
                    return found

        return await _until(_deadline(timeout), read_end(), session, timeout)

    async def describe(self, session: str) -> http_types.Description:
        """Why a session is not progressing: what each active or waiting step waits for, and its last error."""
        description: http_types.Description = await from_json((await self._call("DescribeSession", id=session)).json)
        cursor = description.pop("next_cursor", None)
        while cursor:
            page = await from_json((await self._call("DescribeSession", id=session, cursor=cursor)).json)
            description["coming"] += page["coming"]
            cursor = page.get("next_cursor")
        return description

    async def audit(self, session: str) -> types.AuditSessionResponse:
        """Verifies the hash chain over the events of a session."""
        return from_message(types.AuditSessionResponse, await self._call("AuditSession", id=session))

    async def fork(self, session: str, *, at: int | None = None, key: str | None = None) -> SessionHandle:
        """Starts a session with the history of another one, up to the event with the number `at` or else all of it."""
        forked = await self.request("POST", f"/v1/sessions/{quote(session, '')}/fork", {"at": at}, key=key)
        return self.session(forked["id"])

    async def events(self, session: str, *, after: int = -1, large_values: bool = True) -> AsyncGenerator[Event, None]:
        """The events of a session behind the number `after`, as they happen, until the session ends.

        If another region takes over without events that were already yielded, an event of the type `reset` follows,
        and then all events from the first: discard what you have derived from the earlier ones.

        Without `large_values`, a value of more than a megabyte is not read, and is `None`.
        """
        after_hash, missing, bearer = "", "", Bearer(self._connector.tokens, is_stream=True)
        pause, until = PAUSE_MIN, time.monotonic() + RETRY_TIMEOUT
        while True:
            await bearer.prepare()
            began, node = time.monotonic(), self._current
            stream = (await self._method(node, "StreamEvents"))(
                message("StreamEventsRequest")(id=session, from_seq=after + 1, follow=True),
                metadata=self._connector.metadata + ([("orchestra-after-hash", after_hash)] if after_hash else []),
            )
            try:
                async for event in stream:
                    bearer.note_accepted()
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
                if time.monotonic() - began > CONNECTED_AFTER:
                    # It was open, however long ago the last event was.
                    pause, until = PAUSE_MIN, time.monotonic() + RETRY_TIMEOUT
                if not bearer.renews(error):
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
        given, bearer = after, Bearer(self._connector.tokens, is_stream=True)
        while True:
            await bearer.prepare()
            began, node = time.monotonic(), self._current
            method = await self._method(node, "StreamSession")
            items = method(message("StreamSessionRequest")(id=session, after=after), metadata=self._connector.metadata)
            try:
                async for item in items:
                    bearer.note_accepted()
                    after = item.id
                    fields = {field.name: value for field, value in item.ListFields() if field.name in _ITEM_FIELDS}
                    yield StreamItem(**fields)
                    if item.type == "ended":
                        return
                    pause, until = PAUSE_MIN, time.monotonic() + RETRY_TIMEOUT
                # The stream is empty after the id of `ended`.
                if given and after == given and (await self.get(session, large_values=False)).has_ended:
                    return
                error = rpc_error(grpc.StatusCode.UNAVAILABLE, "the stream was closed early")
            except grpc.aio.AioRpcError as broken:
                error = broken
            finally:
                items.cancel()
            if time.monotonic() - began > CONNECTED_AFTER:
                # It was open, however long ago the last item was.
                pause, until = PAUSE_MIN, time.monotonic() + RETRY_TIMEOUT
            if not bearer.renews(error):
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

    async def calls(self, session: str, *, full: bool = False) -> AsyncGenerator[http_types.ModelCall, None]:
        """What the models of a session have been asked so far, and what they answered, as in the HTTP API. Texts and
        files above 16 KiB are shortened, unless `full` is set."""
        request = message("ListSessionCallsRequest")(id=session, full=full)

        async def attempt(node: int) -> Any:
            method = await self._method(node, "ListSessionCalls")
            # A whole call may be of any size, so no time limit would suit it.
            return await method(request, metadata=self._connector.metadata, timeout=None if full else RETRY_TIMEOUT)

        while True:
            page = await from_json((await self._repeat(attempt, None)).json)
            for call in page["calls"]:
                yield call
            if page["next"] is None:
                return
            setattr(request, "from", page["next"])

    async def children(self, session: str) -> list[str]:
        """The ids of the children that a session has started, newest first."""
        # A list alone would not tell a session without children from one that does not exist.
        if not (await self.get(session, large_values=False)).children:
            return []
        return [child.id async for page in self._pages("ListSessions", parent=session) for child in page.sessions]

    async def signal(self, session: str, name: str, payload: object = None, *, key: str | None = None) -> None:
        """Sends a session a named value. A repetition with the same `key` sends nothing."""
        await self._call(
            "SignalSession",
            id=session,
            name=name,
            payload_json=await encode(payload, "the payload"),
            idempotency_key=key or uuid.uuid4().hex,
        )

    async def update(
        self,
        session: str,
        name: str,
        payload: object = None,
        *,
        key: str | None = None,
        returns: type[Returned] | None = None,
        timeout: Duration | None = None,
    ) -> Returned:
        """Sends the handler of a session a request of at most 1 MiB, and waits for its reply. A repetition with the
        same `key` sends nothing, and gets the same reply, also after the session has ended.

        Raises `UpdateRefused` with the handler's reason, `AlreadyEnded` if the session ends without a reply, and
        `TimeoutError` after `timeout`, while the handler still gets the update. That does not interrupt the sending.
        """
        key, deadline, body = key or uuid.uuid4().hex, _deadline(timeout), {"name": name, "payload": payload}
        while True:
            wait_ms = math.ceil(min(self._wait_seconds(deadline), _UPDATE_POLL) * 1000)
            path = f"/v1/sessions/{quote(session, '')}/update?wait_ms={wait_ms}"
            updated = await self.request("POST", path, body, key=key)
            if updated["status"] == "replied":
                built: Returned = build(returns, updated["reply"], f"the reply to the update {name!r}")
                return built
            if time.monotonic() >= deadline:
                raise TimeoutError(f"session {session} has not replied in time: to wait further, repeat with {key=}")

    async def published(self, session: str) -> dict[str, Any]:
        """The values that the handlers of a session have published with `task.set`, by name. This wakes none."""
        values: dict[str, Any] = (await self.request("GET", f"/v1/sessions/{quote(session, '')}/published"))["values"]
        return values

    async def score(self, session: str, name: str, value: float | None, *, comment: str = "") -> None:
        """Gives a session a score, even after its end. That replaces the one of this name, and `None` removes it."""
        score = {"name": name, "value": None if value is None else score_value(value), "comment": comment}
        await self.request("POST", f"/v1/sessions/{quote(session, '')}/scores", score)

    async def session_token(
        self, session: str, *, rights: Iterable[TokenRight] | None = None, ttl: Duration | str = "1h"
    ) -> str:
        """A token with which a page of any site may use this session through the HTTP API, and nothing else.

        `rights` are `stream`, the default, `read`, `signal`, `approve`, `score` and `cancel`. You need them yourself.
        It ends after `ttl`, which is at most a day, or when your own token does.
        """
        path = f"/v1/sessions/{quote(session, '')}/token"
        return str((await self.request("POST", path, token_request(rights, ttl)))["token"])

    async def conversation_token(
        self,
        name: str,
        *,
        workflow: str = "",
        input: Mapping[str, object] | None = None,
        rights: Iterable[TokenRight] | None = None,
        ttl: Duration | str = "1h",
        **options: Unpack[StartOptions],
    ) -> str:
        """Like :meth:`session_token`, for a conversation and all its sessions. The right `history` lists its exchanges.

        With a `queue` or a `workflow`, it has the right `send`: `POST /v1/conversations/NAME/messages` then starts
        that, with these options of :meth:`start`. `input` has the fields that a message cannot choose, such as the
        customer. The page can read them.
        """
        body = {**token_request(rights, ttl), "start": await start_of_messages(workflow, input, options)}
        return str((await self.request("POST", f"/v1/conversations/{quote(name, '')}/token", body))["token"])

    async def approve(
        self, session: str, step: str = "", *, value: object = None, reason: str = "", digest: str = ""
    ) -> None:
        """Approves a step or a question, with another value if one is given. `step` may be empty if only one waits.

        With the `digest` from the inbox, the decision applies only to what was shown there. Without it, one that could
        be meant for an earlier approval of the session raises `AlreadyDecided`.
        """
        decision = {"decision": "approve"}
        if value is not None:
            decision = {"decision": "edit", "value_json": await encode(value, "the value")}
        await self._decide(session, step, reason, digest, **decision)

    async def reject(self, session: str, step: str = "", *, reason: str = "", digest: str = "") -> None:
        """Rejects a step that waits for an approval. `step` may be empty if only one waits."""
        await self._decide(session, step, reason, digest, decision="reject")

    async def _decide(self, session: str, step: str, reason: str, digest: str, **decision: str) -> None:
        fields = {"reason": reason, "digest": digest, "idempotency_key": uuid.uuid4().hex, **decision}
        await self._call("ApproveStep", id=session, step=step, **fields)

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
        duration: Duration = 0,
        pause: int = 0,
    ) -> None:
        """Adds these amounts to the limits of a paused session, and lets it go on. To refuse, cancel the session.

        With the number `pause` of :attr:`Session.paused`, a late decision cannot apply to the next pause. It is needed
        once the session has been resumed before. This also continues a session that has failed at a limit.
        """
        more = Budget(steps=steps, iterations=iterations, tokens=tokens, cost_usd=cost_usd, duration=duration)
        fields = {"raise": limit_fields(more), "pause": pause, "idempotency_key": uuid.uuid4().hex}
        await self._call("ResumeSession", id=session, **fields)

    async def retry(self, session: str, *, workflow_source: str | None = None, latest: bool = False) -> None:
        """Runs the failed steps of a failed session again. What has completed is kept.

        It goes on with a corrected workflow if you give its `workflow_source`, or with `latest` the version that was
        last applied under the same name.
        """
        if workflow_source == "":
            raise ValueError("workflow_source is empty: expected the source of a workflow, or None")
        await self._call(
            "RetrySession",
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


def _deadline(timeout: Duration | None) -> float:
    return math.inf if timeout is None else time.monotonic() + to_seconds(timeout)


async def _until(deadline: float, end: Awaitable[_T], session: str, timeout: Duration | None) -> _T:
    if timeout is None:
        return await end
    try:
        return await asyncio.wait_for(end, deadline - time.monotonic())
    except asyncio.TimeoutError:
        # Another class before Python 3.11.
        raise TimeoutError(f"session {session} has not ended within {to_seconds(timeout)} s") from None
