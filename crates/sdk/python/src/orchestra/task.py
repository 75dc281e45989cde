"""What a handler is given."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NoReturn, ParamSpec, TypeVar, overload

from . import processes, published, trials
from .conversation import Conversation, Link, unlinked
from .durations import Duration
from .failure import TaskFailed, build, encode
from .models import Returned, returned_model
from .options import Part, ReservedPart, Usage, plain_part
from .parts import Parts
from .transcript import Item, Sink, Transcript, hiding
from .updates import OpenQuestion, Update, Updates
from .waits import Decision, Wait, first, question

_F = TypeVar("_F", bound=Callable[..., Any])
_P = ParamSpec("_P")
_T = TypeVar("_T")

current: ContextVar[Task | None] = ContextVar("orchestra_task", default=None)


def current_task() -> Task | None:
    """The task whose handler has called this, also by way of parts, their threads or asyncio tasks."""
    return current.get()


def _like_async(method: _F) -> _F:
    """Marks a method that returns a coroutine, for mocks and frameworks that look for `async def`."""
    if hasattr(inspect, "markcoroutinefunction"):
        inspect.markcoroutinefunction(method)
    else:
        vars(method)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return method


@dataclass(frozen=True)
class Resources:
    """What a task needs of its worker; `None` where its step does not say."""

    memory_bytes: int | None = None
    cpus: float | None = None


@dataclass(frozen=True)
class Task:
    """A task to run."""

    id: str
    """Id of this assignment of the task."""
    session: str
    """Id of the session."""
    step: str
    """Id of the step, as shown in events."""
    queue: str
    """The queue it came from."""
    attempt: int
    """Attempt number, starting at 1."""
    input: Any
    """Input from the workflow."""
    idempotency_key: str
    """Pass this to the systems that you change. It is the same in all attempts, retries, forks and imports."""
    traceparent: str
    """Parent of the task's spans in the trace of the session, as W3C Trace Context."""
    timeout: float | None
    """Time limit of the attempt in seconds."""
    _report: Callable[[str, str], None] = field(repr=False, compare=False)
    _parts: Parts = field(repr=False, compare=False)
    resources: Resources = field(default_factory=Resources)
    """What the step declares that it needs. The SDK does not enforce it."""
    _write: Callable[[str], None] = field(default=lambda _: None, repr=False, compare=False)
    _write_answer: Callable[[str, Item], None] | None = field(default=None, repr=False, compare=False)
    conversation: Conversation | None = field(default=None, repr=False, compare=False)
    """The conversation in which it takes a turn, if its start has named one."""
    _call_conversation: Link = field(default=unlinked, repr=False, compare=False)
    _feature_level: int = field(default=0, repr=False, compare=False)

    @property
    def history(self) -> list[dict[str, Any]]:
        """What was said in the conversation before this turn, with the calls of tools, as the messages of OpenAI's chat
        completions. The input and the output of the task are added when it completes. Empty without a conversation."""
        return self.conversation._history if self.conversation else []

    @property
    def state(self) -> dict[str, Any]:
        """JSON that is kept with the conversation, at most 256 KiB. Change it in the handler, or in the tools of an
        adapter. Changes are saved when the task completes, and before it asks a person or calls a child. Other turns
        may run during that wait, and their changes are here afterwards."""
        if self.conversation is None:
            text = "`task.state` is kept with a conversation: start the task with `conversation=NAME`"
            raise TaskFailed(text, code="no_conversation", permanent=True)
        return self.conversation._visible_state()

    @property
    def waiting(self) -> list[OpenQuestion]:
        """The questions that the handler is waiting for, oldest first: those of :meth:`ask`, and of the adapters."""
        return self._updates.questions()

    @functools.cached_property
    def _updates(self) -> Updates:
        return Updates(self._parts, self.conversation)

    @property
    def in_part(self) -> bool:
        """Whether the caller is inside a part, where it cannot wait."""
        return self._parts.is_in_part

    @property
    def is_trial(self) -> bool:
        """Whether `orchestra eval` runs it over a past session. Only parts of the kind `model` run then: the others get
        their recorded results, or fail with `not_recorded`. Code outside of parts runs as always."""
        return self._parts.trial is not None

    def input_as(self, kind: type[_T]) -> _T:
        """The input as a dataclass, a Pydantic model or any type made of those. Fails the task if it does not fit."""
        built: _T = build(kind, self.input, "the input", "malformed_input")
        return built

    def report_usage(self, usage: Usage) -> None:
        """Reports what a call of a model has used, from inside the part that has made it. It counts once, towards
        budgets and service levels, even if the part then fails."""
        self._parts.report_usage(usage)

    def progress(self, text: str) -> None:
        """Reports progress as text for people, of at most 1 KiB. It may start with a percentage: `40% indexing`."""
        self._report(self.id, text)

    def output(self, text: str) -> None:
        """Appends text to the task's output, which those who follow the session's stream see at once.

        It is not stored, and is no part of the result. This never waits, and works in any thread: beyond 255 KiB that
        could not be sent yet, the line `[output dropped]` replaces further text.

        In a part of the kind `model`, the text is the answer of an agent with the part's name, and is saved with it.
        """
        transcript = self._parts.transcript
        answer = transcript.output if transcript else None
        (answer.write if answer else self._write)(str(text))

    def private(self) -> AbstractContextManager[None]:
        """`with task.private():` keeps the calls of models and tools inside it out of the session's stream."""
        return hiding()

    async def _transcribe(self, part: Part, work: Callable[[], Awaitable[Any]]) -> Any:
        """Runs the function of a part, and saves its answers and its calls of tools with it."""
        send = self._write_answer and functools.partial(self._write_answer, self.id)
        transcript = self._parts.transcript = Transcript(part, Sink(self._write, send))
        return await transcript.run(work)

    def set(self, name: str, value: object) -> None:
        """Publishes JSON of at most 64 KiB, which clients read with `published` without waking the handler. A session
        may have 64 names. This never waits, and works in any thread. The value is saved before the task goes on to its
        next result, wait or end, and a replay does not bring back an older one."""
        self._parts.publish(name, published.checked(name, value))

    @_like_async
    def score(self, name: str, value: float) -> Coroutine[Any, Any, None]:
        """Gives the session a score, which replaces the one of that name. `True` is 1. It may have 16 names."""
        published.checked(name, number := trials.score_value(value))

        async def work() -> float:
            return number

        async def save(saving: Awaitable[object]) -> None:
            await saving

        return save(self._parts.run(ReservedPart(f"score:{name}", kind="score", input=name), work, (), None))

    @overload
    def run(
        self, name: str | Part, function: Callable[_P, Awaitable[_T]], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> Coroutine[Any, Any, _T]: ...

    @overload
    def run(
        self, name: str | Part, function: Callable[_P, _T], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> Coroutine[Any, Any, _T]: ...

    @_like_async
    def run(
        self, name: str | Part, function: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Coroutine[Any, Any, Any]:
        """Runs a part of the task whose result is needed only once, and returns what `function` returns.

        That passes through JSON. Dataclasses and Pydantic models are built again as the function's annotation says.

        The result is saved in the cluster. If the task is handed out again, because its worker was lost, an attempt has
        failed, or after a wait, the handler starts from the beginning, and `run` returns the saved results without
        calling the functions. So what happens between two parts must depend on nothing but the input and their results.

        Parts may share a name, run at the same time and contain other parts. They finish in the same order in every
        run. Each result may have 64 MiB, within the limit of its session; one that cannot be saved ends the task.
        A function that is not `async` runs in a thread. An exception counts as the result if the handler goes on after
        it; it arrives as `TaskFailed`, unless a :class:`Part` in place of the name says otherwise. A part cannot wait.

        A function may be called again if the worker is lost before its result is saved: give what it changes elsewhere
        a key that stays the same, such as `f"{task.idempotency_key}/charge"`.
        """
        part = name if isinstance(name, Part) else plain_part(name)
        work = functools.partial(processes.call, part.name, function, *args, **kwargs)
        if part.kind:
            work = functools.partial(self._transcribe, part, work)
        returns = returned_model(function) if part.returns is None else part.returns
        return self._parts.run(part, work, (args, kwargs, function), returns)

    @_like_async
    def sleep(self, seconds: Duration) -> Coroutine[Any, Any, None]:
        """Waits without occupying this worker: the handler may end here, and the task is handed out again when the
        time is over, to any worker. Zero or less is over at once."""
        return self._suspend(Wait("sleep", seconds))

    @_like_async
    def signal(
        self, name: str, timeout: Duration | None = None, *, returns: type[Returned] | None = None
    ) -> Coroutine[Any, Any, Returned]:
        """Waits for a signal to the session, and returns its payload. Like :meth:`sleep`, this does not occupy the
        worker. Raises `TimeoutError` if there is none within `timeout`."""
        return self._suspend(Wait(name, timeout, "signal", name, returns=returns))

    def on_update(self, name: str, function: Callable[[Any], object], *, takes: type | None = None) -> None:
        """From now on, answers each update of this name with what `function` returns for its payload, or for the type
        `takes` built from that. A permanent `TaskFailed` refuses the update; any other error fails the attempt.

        Updates arrive while the handler waits, also for a person. The function is part of the handler: it is replayed,
        so its effects belong in parts, and it may wait too, while further updates arrive. The task ends or starts over
        only when all are answered. To wait for something that they change, use :meth:`wait_until`, not an asyncio lock
        or event.
        """
        self._updates.register(name, function, takes)

    @_like_async
    def update(self, name: str, timeout: Duration | None = None) -> Coroutine[Any, Any, Update]:
        """Waits for one update like :meth:`signal`. It is refused if the handler ends or renews without a reply."""
        return self._updates.receive(name, timeout)

    async def wait_until(self, condition: Callable[[], object], timeout: Duration | None = None) -> None:
        """Waits like :meth:`sleep` until updates have made a condition true. Raises `TimeoutError` after `timeout`."""
        if not condition() and not await self._suspend(Wait("until", timeout, condition=condition)):
            raise TimeoutError("the condition has not come true in time")

    async def withdraw(self, question: OpenQuestion | None = None, reason: str = "") -> bool:
        """Takes one of :attr:`waiting` out of the inbox, or all of them, and returns whether there was any. To whoever
        has asked, it is rejected with this reason, even if a person has approved it meanwhile."""
        return await self._updates.withdraw(question, reason)

    @_like_async
    def call(
        self,
        workflow: str = "",
        input: object = None,
        *,
        queue: str = "",
        name: str = "",
        timeout: Duration | None = None,
        returns: type[Returned] | None = None,
    ) -> Coroutine[Any, Any, Returned]:
        """Runs a child session of a workflow, or with a single task in `queue`, and waits for its output.

        The child counts towards the budget of this session, and is canceled with it. If it fails, this raises
        `TaskFailed` with the code `child_failed`, whose `data` has its `session`, `status`, `code` and `message`.
        After `timeout` it is canceled, and this raises `TimeoutError`.
        """
        if bool(workflow) == bool(queue):
            raise TypeError("expected either a workflow or a queue")
        fields = {"workflow": workflow, "queue": queue}
        return self._suspend(Wait(name or workflow or queue, timeout, "child", fields, input, returns))

    @_like_async
    def ask(
        self,
        prompt: str,
        value: object = None,
        *,
        name: str = "ask",
        by: str | None = None,
        timeout: Duration | None = None,
        returns: type[Returned] | None = None,
    ) -> Coroutine[Any, Any, Decision[Returned]]:
        """Puts a question into the inbox, and waits until a person approves, edits or rejects `value`. Raises
        `TimeoutError` after `timeout`. Only the first 4 KiB of `prompt` are shown. `by` is the access role that the
        person must have.

        A saved decision holds only for this very prompt and value. If either has changed, the person is asked again.
        """
        return self._ask(question(name, prompt, value, timeout, returns, by))

    def _ask(self, wait: Wait) -> Coroutine[Any, Any, Any]:
        # A node of release 0.4 would let anybody decide.
        if "role" in wait.fields and self._feature_level == 4:
            text = "a question to a role needs a higher feature level: run `orchestra cluster finalize`"
            self._parts.refuse(TaskFailed(text, code="not_supported", permanent=True))
        return self._suspend(wait)

    def _suspend(self, wait: Wait) -> Coroutine[Any, Any, Any]:
        return self.conversation._suspend(wait) if self.conversation and not self.in_part else self._parts.suspend(wait)

    async def wait_any(self, *waits: Awaitable[_T]) -> tuple[int, _T]:
        """Waits for the first of several calls of :meth:`sleep`, :meth:`signal`, :meth:`call` and :meth:`ask`, and
        returns its index and its result. The others take no signal, and their children and questions are withdrawn."""
        if not waits:
            raise TypeError("expected at least one wait")
        return await first(waits)

    async def renew(self, input: object) -> NoReturn:
        """Ends the handler, and lets the task start over with another input, without its saved results and with a new
        idempotency key. The session keeps its signals, and the number of the attempt stays the same."""
        if not self.in_part:
            await self._finish_updates("started over")
        if self.conversation and not self.in_part:
            await self.conversation._save_state("renew", by_name=True)
        await self._parts.renew(await encode(input, "the new input"))

    async def _finish_updates(self, how: str) -> None:
        if "_updates" in vars(self):
            await self._updates.finish(how)
