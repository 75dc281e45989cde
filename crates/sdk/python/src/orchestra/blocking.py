"""A client for code without asyncio."""

from __future__ import annotations

import asyncio
import functools
import threading
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar

from .client import Client
from .connection import check_process
from .durations import Duration
from .handle import SessionHandle
from .memory import Memory
from .models import Returned
from .schedules import Schedules
from .starts import StartOptions

if TYPE_CHECKING:
    from typing_extensions import Unpack
from .tokens import Token

_P = ParamSpec("_P")
_T = TypeVar("_T")
_A = TypeVar("_A")

# In seconds.
_LINGER = 0.05


class LoopThread:
    """An event loop in a thread of its own."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._serve, name="orchestra-loop", daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        self._loop.run_forever()
        while left := asyncio.all_tasks(self._loop):
            for task in left:
                task.cancel()
            self._loop.run_until_complete(asyncio.gather(*left, return_exceptions=True))
        # gRPC reports the end of a canceled call from a thread of its own, and logs an error if the loop is closed.
        self._loop.run_until_complete(asyncio.sleep(_LINGER))
        self._loop.close()

    @property
    def is_stopped(self) -> bool:
        return not self._thread.is_alive()

    def run(self, work: Callable[[], Awaitable[_T]]) -> _T:
        """Waits for something that the loop does. An interrupt cancels it."""
        check_process()
        if self.is_stopped:
            raise RuntimeError("the client is closed, or was made before this process was forked: make a new one")

        async def call() -> tuple[Any, Exception | None]:
            # Python would replace a `TimeoutError` on its way between the threads.
            try:
                return await work(), None
            except Exception as error:
                return None, error

        future = asyncio.run_coroutine_threadsafe(call(), self._loop)
        try:
            result: _T
            result, error = future.result()
        finally:
            future.cancel()
        if error is not None:
            raise error
        return result

    def stop(self, last: Callable[[], Awaitable[None]]) -> None:
        """Does one last thing, and cancels all others."""

        async def end() -> None:
            try:
                await last()
            finally:
                self._loop.stop()

        if not self.is_stopped:
            asyncio.run_coroutine_threadsafe(end(), self._loop)
            # The garbage collector may call this in any thread.
            if threading.current_thread() is not self._thread:
                self._thread.join()


class _Blocking(Generic[_A]):
    def __init__(self, aio: _A, client: BlockingClient) -> None:
        self.aio = aio
        """The same for asyncio."""
        self._client = client

    def _run(self, work: Callable[[], Awaitable[_T]]) -> _T:
        return self._client._thread.run(work)


def _blocks(method: Callable[Concatenate[Any, _P], Awaitable[_T]]) -> Callable[Concatenate[Any, _P], _T]:
    @functools.wraps(method)
    def call(self: _Blocking[Any], /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return self._run(lambda: method(self.aio, *args, **kwargs))

    return call


def _iterates(
    method: Callable[Concatenate[Any, _P], AsyncGenerator[_T, None]],
) -> Callable[Concatenate[Any, _P], Generator[_T, None, None]]:
    @functools.wraps(method)
    def call(self: _Blocking[Any], /, *args: _P.args, **kwargs: _P.kwargs) -> Generator[_T, None, None]:
        # The loop closes an abandoned generator by itself.
        items = method(self.aio, *args, **kwargs)
        while (item := self._run(lambda: anext(items, None))) is not None:
            yield item

    return call


def _gives_handle(
    method: Callable[Concatenate[Any, _P], Awaitable[SessionHandle]],
) -> Callable[Concatenate[Any, _P], BlockingHandle]:
    @functools.wraps(method)
    def call(self: BlockingClient, /, *args: _P.args, **kwargs: _P.kwargs) -> BlockingHandle:
        return BlockingHandle(self._run(lambda: method(self.aio, *args, **kwargs)), self)

    return call


class BlockingHandle(_Blocking[SessionHandle]):
    """A :class:`SessionHandle` whose methods block."""

    @property
    def id(self) -> str:
        return self.aio.id

    # Type checkers would lose the default of `Returned` in `_blocks`.
    def result(self, *, returns: type[Returned] | None = None, timeout: Duration | None = None) -> Returned:
        return self._client.result(self.id, returns=returns, timeout=timeout)

    def update(
        self,
        name: str,
        payload: object = None,
        *,
        key: str | None = None,
        returns: type[Returned] | None = None,
        timeout: Duration | None = None,
    ) -> Returned:
        return self._client.update(self.id, name, payload, key=key, returns=returns, timeout=timeout)

    wait = _blocks(SessionHandle.wait)
    get = _blocks(SessionHandle.get)
    events = _iterates(SessionHandle.events)
    stream = _iterates(SessionHandle.stream)
    signal = _blocks(SessionHandle.signal)
    published = _blocks(SessionHandle.published)
    score = _blocks(SessionHandle.score)
    approve = _blocks(SessionHandle.approve)
    reject = _blocks(SessionHandle.reject)
    cancel = _blocks(SessionHandle.cancel)


class BlockingMemory(_Blocking[Memory]):
    write = _blocks(Memory.write)
    import_document = _blocks(Memory.import_document)
    get = _blocks(Memory.get)
    records = _iterates(Memory.records)
    delete = _blocks(Memory.delete)
    search = _blocks(Memory.search)
    changes = _blocks(Memory.changes)
    usage = _blocks(Memory.usage)
    namespaces = _iterates(Memory.namespaces)
    namespace = _blocks(Memory.namespace)
    configure = _blocks(Memory.configure)
    copy = _blocks(Memory.copy)
    verify = _blocks(Memory.verify)
    reindex = _blocks(Memory.reindex)
    delete_namespace = _blocks(Memory.delete_namespace)


class BlockingSchedules(_Blocking[Schedules]):
    set = _blocks(Schedules.set)
    get = _blocks(Schedules.get)
    list = _iterates(Schedules.list)
    pause = _blocks(Schedules.pause)
    resume = _blocks(Schedules.resume)
    delete = _blocks(Schedules.delete)


class BlockingClient(_Blocking[Client]):
    """A :class:`Client` whose methods block. Any number of threads may share it, and then share its connections."""

    _kind = Client

    def __init__(
        self, *urls: str, token: Token | None = None, ca: bytes | None = None, region: str | None = None
    ) -> None:
        self.aio = self._kind(*urls, token=token, ca=ca, region=region)
        self._thread = LoopThread()
        self._stop = weakref.finalize(self, self._thread.stop, self.aio.close)

    def _run(self, work: Callable[[], Awaitable[_T]]) -> _T:
        return self._thread.run(work)

    def __enter__(self) -> BlockingClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes all connections, and ends the client's thread."""
        self._stop()

    def session(self, id: str) -> BlockingHandle:
        return BlockingHandle(self.aio.session(id), self)

    @property
    def memory(self) -> BlockingMemory:
        return BlockingMemory(self.aio.memory, self)

    @property
    def schedules(self) -> BlockingSchedules:
        return BlockingSchedules(self.aio.schedules, self)

    def run(
        self,
        workflow: str = "",
        input: object = None,
        *,
        returns: type[Returned] | None = None,
        timeout: Duration | None = None,
        **options: Unpack[StartOptions],
    ) -> Returned:
        return self._run(lambda: self.aio.run(workflow, input, returns=returns, timeout=timeout, **options))

    def result(
        self, session: str, *, returns: type[Returned] | None = None, timeout: Duration | None = None
    ) -> Returned:
        return self._run(lambda: self.aio.result(session, returns=returns, timeout=timeout))

    def update(
        self,
        session: str,
        name: str,
        payload: object = None,
        *,
        key: str | None = None,
        returns: type[Returned] | None = None,
        timeout: Duration | None = None,
    ) -> Returned:
        return self._run(lambda: self.aio.update(session, name, payload, key=key, returns=returns, timeout=timeout))

    start = _blocks(Client.start)
    start_many = _blocks(Client.start_many)
    submit = _gives_handle(Client.submit)
    fork = _gives_handle(Client.fork)
    get = _blocks(Client.get)
    wait = _blocks(Client.wait)
    describe = _blocks(Client.describe)
    audit = _blocks(Client.audit)
    events = _iterates(Client.events)
    stream = _iterates(Client.stream)
    print_stream = _blocks(Client.print_stream)
    calls = _iterates(Client.calls)
    children = _blocks(Client.children)
    signal = _blocks(Client.signal)
    published = _blocks(Client.published)
    score = _blocks(Client.score)
    session_token = _blocks(Client.session_token)
    conversation_token = _blocks(Client.conversation_token)
    approve = _blocks(Client.approve)
    reject = _blocks(Client.reject)
    cancel = _blocks(Client.cancel)
    resume = _blocks(Client.resume)
    retry = _blocks(Client.retry)
    delete = _blocks(Client.delete)
    sessions = _iterates(Client.sessions)
    inbox = _iterates(Client.inbox)
    paused = _iterates(Client.paused)
    apply_workflow = _blocks(Client.apply_workflow)
    workflows = _blocks(Client.workflows)
    workflow = _blocks(Client.workflow)
    budgets = _blocks(Client.budgets)
    set_budget = _blocks(Client.set_budget)
    remove_budget = _blocks(Client.remove_budget)
    budget_keys = _iterates(Client.budget_keys)
    budget_key = _blocks(Client.budget_key)
    reset_budget_key = _blocks(Client.reset_budget_key)
    queues = _blocks(Client.queues)
    limit_queue = _blocks(Client.limit_queue)
    workers = _blocks(Client.workers)
    request = _blocks(Client.request)
