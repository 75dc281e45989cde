"""Parts of a task: their saved results, and the waits between them."""

from __future__ import annotations

import asyncio
import json
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, NoReturn

from .connection import message
from .failure import TaskFailed, encode, failure

# A handler that waits is given up once nothing else has begun for this long, in seconds.
_SETTLE = 0.01


class Suspended(BaseException):
    """Ends a handler that waits. Its task is handed out again after the wait."""


class Parts:
    """The parts of a task that are finished, and what its handler waits for."""

    def __init__(
        self, task: str, saved: Iterable[Any], send: Callable[[Any], Awaitable[dict[str, Any] | None]]
    ) -> None:
        self._task = task
        results = list(saved)
        self._saved = {result.name: result for result in results}
        self._count = len(results)
        self._names: Counter[str] = Counter()
        # Failures that count only if the handler goes on after them.
        self._failures: list[dict[str, Any]] = []
        self._is_over = False
        self._send = send
        self._saving = asyncio.Lock()
        self._begun = self._running = 0
        self._wait: str | None = None
        self.suspended: dict[str, Any] | None = None
        """The outcome of a handler that has ended to wait, or to start over."""

    async def run(self, name: str, work: Callable[[], Awaitable[Any]]) -> Any:
        name, saved = self._next(name)
        if saved is not None:
            return self._result(name, saved)
        self._begun += 1
        self._running += 1
        try:
            # The next worker must not take another way than this one.
            await self._save()
            # Parts that begin together all get here first. One that began after a failure would save it as handled.
            await asyncio.sleep(0)
            try:
                output = await work()
            except Exception as error:
                failed = error if isinstance(error, TaskFailed) else TaskFailed(f"{type(error).__name__}: {error}")
                self._failures.append({"name": name, **failure(failed.code, str(failed), failed.permanent)})
                if failed is error:
                    raise
                # The same that later runs of the handler get.
                raise failed from error
            encoded = encode(output, f"the result of {name!r}")
            await self._save({"name": name, "output_json": encoded})
            return json.loads(encoded)
        finally:
            self._running -= 1

    async def suspend(self, name: str, signal: str, seconds: float | None) -> Any:
        """Waits for a signal, and returns its payload. Raises `TimeoutError` if the time is over first."""
        name, saved = self._next(name)
        if saved is not None:
            if saved.WhichOneof("result") == "elapsed":
                raise TimeoutError(f"no signal {signal!r} within {seconds} seconds")
            return self._result(name, saved)
        if seconds is not None and not 0 < seconds < math.inf:
            raise ValueError(f"expected a positive number of seconds, got {seconds!r}")
        await self.give_back(name, wait={"name": name, "signal": signal, "for_ms": math.ceil((seconds or 0) * 1000)})

    async def give_back(self, name: str, **outcome: Any) -> NoReturn:
        """Ends the handler with this outcome, once its running parts are finished."""
        await self._save()
        if self._wait is not None:
            text = f"the handler waits for {self._wait!r} already; it can wait for one thing at a time"
            raise TaskFailed(text, code="concurrent_waits", permanent=True)
        self._wait = name
        try:
            begun = -1
            while self._running or begun != self._begun:
                begun = self._begun
                await asyncio.sleep(_SETTLE)
            await self._save()
        except BaseException:
            # The handler needs the signal no longer.
            self._wait = None
            raise
        self.suspended = outcome
        raise Suspended

    async def settle(self) -> None:
        """Waits until no part is running, such as those beside one that has failed. The handler has ended."""
        self._is_over = True
        while self._running:
            await asyncio.sleep(_SETTLE)

    def _next(self, name: str) -> tuple[str, Any]:
        """The name under which a result is saved: a repeated name gets a number. Returns the result too, if known."""
        if self.suspended is not None:
            # The handler has caught the end of its wait.
            raise Suspended
        self._names[name] += 1
        uses = self._names[name]
        name = name if uses == 1 else f"{name}#{uses}"
        return name, self._saved.pop(name, None)

    def _result(self, name: str, saved: Any) -> Any:
        kind = saved.WhichOneof("result")
        if kind == "output_json":
            return json.loads(saved.output_json)
        if kind == "failure":
            failed = saved.failure
            raise TaskFailed(failed.message, code=failed.code, permanent=failed.permanent)
        text = f"the saved result of {name!r} is the end of a wait, not what the handler expects"
        raise TaskFailed(text, code="unexpected_result", permanent=True)

    async def _save(self, result: dict[str, Any] | None = None) -> None:
        """Saves a result, after the failures that the handler has gone on from.

        Ends even if the handler stops waiting for it, because later requests depend on the number of saved results.
        """
        failures, self._failures = self._failures, []
        results = [] if self._is_over else failures
        if result is not None:
            results.append(result)
        if results:
            await asyncio.shield(asyncio.ensure_future(self._save_next(results)))

    async def _save_next(self, results: list[dict[str, Any]]) -> None:
        async with self._saving:
            save = message("Save")(task=self._task, after=self._count, results=results)
            refused = await self._send(save)
            if refused is not None:
                raise TaskFailed(refused["message"], code=refused["code"], permanent=refused["permanent"])
            self._count += len(results)
