"""Workers run the `task` steps that wait in their queues.

A worker has one connection at a time, to any node. A lost connection loses no work: tasks continue, and the worker
reports them to another node, whose address it has learned from the cluster. It keeps every outcome until the cluster
confirms that it is recorded. `proto/orchestra/v1/workers.proto` defines the protocol.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import os
import random
import socket
import time
import uuid
from collections.abc import Callable
from typing import Any, TypeVar
from urllib.parse import urlsplit

import grpc
import grpc.aio

from . import handlers, parking, pieces, processes, wire
from .cache import Cache
from .connection import Connector, Error, check_urls, close
from .failure import TaskFailed, cut, describe
from .handlers import Handler
from .late import Bill, LateSaves, usages
from .outbox import Outbox, batch
from .output import Output
from .parts import Parts
from .requests import Request, Requests, resolve
from .saver import OnSaved
from .task import Task as Task
from .tokens import Bearer, Token
from .tools import Tool, Toolbox

_H = TypeVar("_H", bound=Handler)
_F = TypeVar("_F", bound=Callable[..., object])

_log = logging.getLogger("orchestra")

# Workers that stop when the process is asked to.
_stoppable: set[Worker] = set()

# The cluster keeps no more of a progress report.
_PROGRESS_BYTES_MAX = 1024
# Pauses between attempts to connect, in seconds. They double after every failure.
_PAUSE_MIN, _PAUSE_MAX = 0.05, 1.0
# A node that does not greet the worker within this time is given up.
_CONNECT_TIMEOUT = 5.0
# Time between two messages about the same unreachable node, in seconds.
_LOG_INTERVAL = 30.0
_REFUSED = (
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.PERMISSION_DENIED,
    grpc.StatusCode.UNAUTHENTICATED,
    grpc.StatusCode.UNIMPLEMENTED,
)


class Worker:
    """Runs the tasks of its queues.

    `urls` are gRPC URLs of nodes. One is enough: the worker learns the others. `capacity` is the number of tasks that
    it runs at the same time. `token` is by default `$ORCHESTRA_TOKEN`, and `ca` the certificate in `$ORCHESTRA_CA`.
    A token that expires is a function or the path of a file, as for :class:`Client`. Tasks go on with the next one.

    With a `version`, such as a commit or a date, a session's tasks of a queue stay with the version that got the first
    of them. New sessions go to the version that was the last to connect for the first time.

    With `concurrent_waits`, the branches of a handler may sleep and wait for signals at the same time. Otherwise that
    raises `TaskFailed`, except in :meth:`Task.wait_any`.

    With `trials`, `orchestra eval` may run its handlers over past sessions. Set it only if they change nothing outside
    of parts, because that code runs for real. Otherwise a trial fails with `not_supported`.
    """

    def __init__(
        self,
        *urls: str,
        capacity: int = 8,
        name: str | None = None,
        token: Token | None = None,
        ca: bytes | None = None,
        concurrent_waits: bool = False,
        version: str | None = None,
        trials: bool = False,
    ) -> None:
        if version is not None and not (isinstance(version, str) and version):
            raise ValueError(f"version: expected a string that is not empty, or None, got {version!r}")
        self._version = version or ""
        self._given = check_urls(urls)
        self.urls = self._given
        """The nodes that the worker knows."""
        self._connector = Connector(token, ca)
        self._bearer = Bearer(self._connector.tokens)
        self._capacity = capacity
        self._concurrent_waits = concurrent_waits
        self._trials = trials
        self._name = name or f"{socket.gethostname()}-{os.getpid()}"
        self._instance = uuid.uuid4().hex
        self._handlers: dict[str, Handler] = {}
        self._toolboxes: dict[str, Toolbox] = {}
        self._running: dict[str, asyncio.Task[None]] = {}
        # The outcomes that are not recorded yet, by task.
        self._unrecorded: dict[str, wire.Outcome] = {}
        self._requests = Requests(self._send_request)
        self._outputs: dict[str, Output] = {}
        self._bills: dict[str, Bill] = {}
        self._late = LateSaves()
        self._cache = Cache()
        self._parking = parking.Parking(self._cache)
        self._outbox = Outbox()
        self._is_leaving = False
        self._quiet_until: dict[str, float] = {}
        self._finished = asyncio.Event()

    def task(self, queue: str) -> Callable[[_H], _H]:
        """Registers the handler of a queue. What it returns is the step's output, as JSON.

        A handler that is not `async` runs in a thread. Such a thread cannot be stopped: if its task is canceled, it
        goes on, and its result is dropped.
        """

        def register(handler: _H) -> _H:
            if queue in self._toolboxes:
                raise ValueError(f"the queue {queue!r} has tools: give the handler another queue")
            self._handlers[queue] = handler
            return handler

        return register

    def tool(self, queue: str, *, name: str | None = None, description: str | None = None) -> Callable[[_F], _F]:
        """Offers a function to the agents of workflows, which name it as `mcp: {queue: QUEUE, tools: [NAME]}`.

        The model sees its name and docstring, and a schema made from its annotations. It is told of an exception, and
        goes on; a `TaskFailed` that is not permanent is retried first. :func:`current_task` gives the call's task.
        """

        def register(function: _F) -> _F:
            toolbox = self._toolboxes.get(queue) or Toolbox()
            if self._handlers.get(queue, toolbox.serve) != toolbox.serve:
                raise ValueError(f"the queue {queue!r} has a handler: give the tools another queue")
            toolbox.add(name or function.__name__, Tool(function, description))
            self._toolboxes[queue], self._handlers[queue] = toolbox, toolbox.serve
            return function

        return register

    def _copy_for(self, url: str) -> Worker:
        """A new worker with the same handlers."""
        copy = Worker(url, capacity=self._capacity, name=self._name, concurrent_waits=self._concurrent_waits)
        copy._trials = self._trials
        copy._handlers, copy._version = self._handlers, self._version
        return copy

    def stop(self) -> None:
        """Takes no more tasks. :meth:`run` returns once the running ones are finished and recorded."""
        if not self._is_leaving:
            self._is_leaving = True
            self._parking.close()
            self._outbox.put(wire.Leaving())
            self._check_finished()

    async def run(self, *, handle_signals: bool = True) -> None:
        """Runs until :meth:`stop` is called or, unless told otherwise, the process gets SIGINT or SIGTERM.

        Raises :class:`Error` if the cluster rejects the token, the name or a queue. Unreachable nodes are no error: the
        worker keeps trying.
        """
        if not self._handlers:
            raise ValueError("the worker has no handlers: register them with @worker.task(QUEUE)")
        if self._is_leaving:
            raise RuntimeError("the worker was stopped: make a new one")
        if handle_signals:
            _stoppable.add(self)
            processes.handle_signals(_stop_all)
        number, pause = random.randrange(len(self.urls)), _PAUSE_MIN
        renewal = asyncio.create_task(self._connector.tokens.keep_fresh())
        try:
            while not self._finished.is_set():
                began = time.monotonic()
                url = self.urls[number % len(self.urls)]
                number += 1
                try:
                    await self._connection(url)
                    pause = _PAUSE_MIN
                    continue
                except grpc.aio.AioRpcError as error:
                    if self._bearer.renews(error):
                        continue
                    if error.code() in _REFUSED:
                        raise Error("refused", f"the cluster rejected the worker: {error.details()}") from None
                    self._log_lost(url, error.details() or error.code().name)
                except (asyncio.TimeoutError, asyncio.InvalidStateError, ConnectionError) as error:
                    # gRPC raises `InvalidStateError` for a message to a node that has just closed the connection.
                    self._log_lost(url, str(error) or "no response")
                if time.monotonic() - began > _PAUSE_MAX:
                    pause = _PAUSE_MIN
                await asyncio.sleep(pause * random.uniform(0.5, 1))
                pause = min(pause * 2, _PAUSE_MAX)
            await self._parking.wait_closed()
        finally:
            renewal.cancel()
            self._parking.drop_all()
            _stoppable.discard(self)
            if handle_signals and not _stoppable:
                processes.handle_signals(None)
            canceled, self._running = self._running, {}
            for running in canceled.values():
                running.cancel()

    @functools.cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        """Known from the first task on, also to the threads of handlers."""
        return asyncio.get_running_loop()

    def _log_lost(self, url: str, reason: str) -> None:
        """Logs that a node is lost, and from then on only every now and then."""
        now = time.monotonic()
        if now >= self._quiet_until.get(url, 0):
            self._quiet_until[url] = now + _LOG_INTERVAL
            _log.warning("%s: %s; trying another node", url, reason)

    async def _connection(self, url: str) -> None:
        """Runs one connection, until the node asks for its end or the work is done."""
        try:
            await self._bearer.prepare()
        except Exception as error:
            raise ConnectionError(f"cannot get a token: {type(error).__name__}: {error}") from error
        channel = self._connector.open(url)
        try:
            work = channel.stream_stream(
                "/orchestra.v1.WorkerService/Work", response_deserializer=wire.ToWorker.FromString
            )
            stream = work(metadata=self._connector.metadata)
            try:
                welcome = await self._greet(stream, url)
                parts = [
                    asyncio.create_task(self._receive(stream, url)),
                    asyncio.create_task(self._finished.wait()),
                    asyncio.create_task(self._send(stream, welcome)),
                    asyncio.create_task(self._beat(max(welcome.lease_ms, 100) / 4000)),
                ]
                try:
                    done, _ = await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
                    for part in done:
                        part.result()
                finally:
                    for part in parts:
                        part.cancel()
                    await asyncio.gather(*parts, return_exceptions=True)
            finally:
                stream.cancel()
        finally:
            await close(channel)

    async def _greet(self, stream: Any, url: str) -> wire.Welcome:
        in_hand = [*self._running, *self._unrecorded]
        hello = {
            "name": self._name,
            "instance": self._instance,
            "queues": list(self._handlers),
            "capacity": self._capacity,
            "in_hand": in_hand,
            "large_values": True,
            "batches": True,
            "trials": self._trials,
            "version": self._version,
        }
        # A node that refuses the token may have ended the call already. Reading then raises its reason.
        with contextlib.suppress(asyncio.InvalidStateError, grpc.aio.AioRpcError):
            await stream.write(wire.FromWorker(hello=hello).SerializeToString())
        # Before Python 3.12, `wait_for` drops a cancellation that comes together with the result.
        reading = asyncio.ensure_future(stream.read())
        try:
            if not (await asyncio.wait([reading], timeout=_CONNECT_TIMEOUT))[0]:
                raise asyncio.TimeoutError
        finally:
            reading.cancel()
        first = reading.result()
        if first is grpc.aio.EOF or first.WhichOneof("message") != "welcome":
            raise ConnectionError("the node closed the connection")
        if self._version and not first.welcome.versions:
            raise ConnectionError("a worker with a version needs release 0.5")
        _log.info("connected to %s", url)
        self._quiet_until.clear()
        self._bearer.note_accepted()
        welcome: wire.Welcome = first.welcome
        self._learn(url, welcome.endpoints)
        # What was on its way to the last node may not have arrived.
        self._outbox = Outbox()
        requests = [*self._requests.all_sent(), *self._late.repeat()]
        for waiting in (*self._outputs.values(), *self._unrecorded.values(), *requests):
            self._outbox.put(waiting)
        if self._is_leaving:
            self._outbox.put(wire.Leaving())
        return welcome

    async def _beat(self, interval: float) -> None:
        while True:
            await asyncio.sleep(interval)
            self._late.expire()
            self._check_finished()
            if self._outbox.is_empty:
                self._outbox.put(wire.Heartbeat())

    async def _send(self, stream: Any, welcome: wire.Welcome) -> None:
        while True:
            messages = await self._outbox.take()
            if welcome.batches and len(messages) > 1:
                messages = [batch(messages)]
            for sent in messages:
                for piece in pieces.split(sent):
                    await stream.write(piece)

    async def _receive(self, stream: Any, url: str) -> None:
        joiner = pieces.Joiner()
        while (received := await stream.read()) is not grpc.aio.EOF:
            received = joiner.join(received)
            for one in received.batch.messages or (received,):
                if not self._take(one, url):
                    return
        raise ConnectionError("the node closed the connection")

    def _take(self, received: wire.ToWorker, url: str) -> bool:
        """Handles a message. Returns whether the connection goes on."""
        kind = received.WhichOneof("message")
        if kind == "task":
            assigned = received.task
            self._running[assigned.id] = self._loop.create_task(self._run(assigned))
        elif kind == "recorded":
            self._drop(received.recorded)
        elif kind == "revoked":
            self._drop(received.revoked)
        elif kind == "saved":
            self._note_saved(received.saved)
        elif kind == "fetched":
            self._requests.answer(received.fetched)
        elif kind == "endpoints":
            self._learn(url, received.endpoints.endpoints)
        return kind != "leave"

    def _note_saved(self, saved: wire.Saved) -> None:
        if (answered := self._requests.answer(saved)) is None:
            self._late.note_answer(saved.task)
            self._check_finished()
        elif isinstance(answered, wire.Save) and saved.HasField("journal"):
            self._cache.append(answered, saved.journal)

    def _learn(self, url: str, addresses: list[str]) -> None:
        """Remembers the nodes of the cluster, beside those that the worker was given."""
        known = {urlsplit(given).netloc for given in self._given}
        scheme = urlsplit(url).scheme
        self.urls = [*self._given, *(f"{scheme}://{address}" for address in addresses if address not in known)]

    def _drop(self, task: str) -> None:
        """Forgets a task that the cluster no longer needs."""
        self._unrecorded.pop(task, None)
        self._release(task)
        if running := self._running.pop(task, None):
            running.cancel()
        self._check_finished()

    def _release(self, task: str) -> None:
        """Gives up the requests of a run. The calls of models that it leaves behind still count."""
        if bill := self._bills.pop(task, None):
            if isinstance(unanswered := self._requests.drop(task), wire.Save) and usages(unanswered):
                self._late.keep(unanswered)
            bill.close()

    def _save_late(self, save: wire.Save) -> None:
        self._late.keep(save)
        self._outbox.put(save)

    def _check_finished(self) -> None:
        if self._is_leaving and not self._running and not self._unrecorded and self._late.is_empty:
            self._finished.set()

    def _send_request(self, request: wire.Save | wire.Fetch) -> None:
        if isinstance(request, wire.Save):
            task = request.task
            self._bills[task].note_sent(request)
            # What a part has written goes ahead of its result, even if it is not announced yet.
            if not (output := self._outputs[task]).is_empty:
                self._outbox.put(output)
        self._outbox.put(request)

    def _save(self, save: wire.Save, on_saved: OnSaved) -> None:
        if save.task in self._running:
            self._requests.add(Request(save, on_saved))

    async def _ask(self, request: wire.Save | wire.Fetch) -> Any:
        """Sends a request of a task, and returns the answer."""
        if request.task not in self._running:
            raise asyncio.CancelledError
        answer: asyncio.Future[Any] = self._loop.create_future()
        self._requests.add(Request(request, functools.partial(resolve, answer), answer.cancel))
        return await answer

    async def _inquire(self, task: str, fields: dict[str, Any]) -> wire.Saved:
        """Works in any thread. If the caller is canceled, the answer must still not pass for that of a later save."""
        asking = asyncio.run_coroutine_threadsafe(self._ask(wire.Save(task=task, **fields)), self._loop)
        saved: wire.Saved = await asyncio.shield(asyncio.wrap_future(asking))
        return saved

    async def _call_conversation(self, task: str, call: dict[str, str]) -> str:
        saved = await self._inquire(task, {"conversation": call})
        if saved.HasField("refused"):
            raise TaskFailed(saved.refused.message, code=saved.refused.code, permanent=saved.refused.permanent)
        return saved.conversation_json

    async def _run(self, assigned: wire.Task) -> None:
        id = assigned.id
        output = self._outputs[id] = Output(id, self._announce)
        self._bills[id] = Bill(id, self._save_late, self._loop)
        what = f"task of session {assigned.session}, step {assigned.step},"
        try:
            outcome = wire.Outcome(task=id, **await self._handle(assigned, output, what))
        except (Exception, asyncio.CancelledError) as error:
            if id not in self._running:
                raise
            # Without an outcome, the task would keep its slot for ever.
            _log.error("%s failed: %s", what, error, exc_info=not isinstance(error, TaskFailed))
            outcome = wire.Outcome(task=id, **describe(error))
        finally:
            self._outputs.pop(id, None)
            has_text = output.close()
            self._release(id)
        # A revoked task is not reported.
        if self._running.pop(id, None):
            if outcome.WhichOneof("result") in ("output_json", "renew_json"):
                self._cache.forget(id)
            if has_text:
                self._outbox.put(output)
            self._unrecorded[id] = outcome
            self._outbox.put(outcome)

    def _announce(self, output: Output) -> None:
        # The handler may be in a thread of its own, which may outlive the loop.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(lambda: self._outbox.put(output))

    def _report(self, task: str, text: str) -> None:
        # The handler may be in a thread of its own.
        self._loop.call_soon_threadsafe(lambda: self._outbox.put_progress(task, cut(text, _PROGRESS_BYTES_MAX)))

    def _write_answer(self, task: str, piece: dict[str, Any]) -> None:
        if (output := self._outputs.get(task)) is not None:
            output.write_answer(piece)

    async def _handle(self, assigned: wire.Task, output: Output, what: str) -> dict[str, Any]:
        """Runs the handler of a task with all its saved results, and returns the fields of its outcome."""
        id, saved = output.task, assigned.saved[:]
        note_usage = self._bills[id].add
        if assigned.HasField("journal"):
            saved = await self._cache.load(assigned, self._ask)
            if run := await self._parking.resume(assigned, saved, self._save, note_usage, output.write):
                return await self._parking.outcome(assigned, run)
        journal, timeout = await handlers.new_journal(saved), handlers.timeout(assigned)
        parts = Parts(id, journal, self._save, what, timeout, self._concurrent_waits, note_usage)
        parts.trial = self._inquire if assigned.trial else None
        task = await handlers.new_task(
            assigned,
            parts,
            _report=self._report,
            _call_conversation=self._call_conversation,
            _write=output.write,
            _write_answer=self._write_answer if assigned.feature_level >= 5 else None,
        )
        handler = functools.partial(handlers.call_handler, self._handlers[task.queue], task)
        if len(saved) < parking.RESULTS_MIN:
            return await parts.handle(handler)
        return await self._parking.outcome(assigned, self._parking.start(assigned, task, handler))


def _stop_all() -> None:
    """Stops all workers at the first SIGINT or SIGTERM. The second one ends the process, as usual."""
    processes.handle_signals(None)
    for worker in list(_stoppable):
        worker.stop()
