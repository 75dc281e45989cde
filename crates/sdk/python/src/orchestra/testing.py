"""For your tests: :func:`run_handler` needs no node, and :class:`Node` is a real one on which time can be skipped."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import socket
import subprocess
import sysconfig
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from . import wire
from .blocking import BlockingClient, LoopThread
from .chat import Chat
from .client import Client
from .differences import ReplayDiffers
from .durations import Duration, to_millis
from .handler_runs import HandlerRun, SavedPart, arun_handler, run_handler
from .script import Child, Decide, Question, Signal
from .worker import Worker

__all__ = [
    "Chat",
    "Child",
    "Decide",
    "HandlerRun",
    "Node",
    "Question",
    "ReplayDiffers",
    "SavedPart",
    "Signal",
    "SkippingClient",
    "arun_handler",
    "run_handler",
]

# In seconds.
_START_TIMEOUT, _LEAVE_TIMEOUT = 120.0, 0.5


class SkippingClient(Client):
    """While it waits for the end of a session that has only timers left, the node's clock jumps to the next of them."""

    _wait_seconds_max = 0.02

    async def _wait_once(self, session: str, seconds: float) -> wire.StartSessionResponse:
        await self.request("POST", "/v1/clock/skip", {"session": session})
        return await super()._wait_once(session, seconds)


class _BlockingSkippingClient(BlockingClient):
    _kind = SkippingClient


class Node:
    """`orchestra dev` on free ports, with its data in a temporary directory. Use it as a context manager.

    `config` is the text of a configuration file. Without providers in it, models are simulated. The program is
    `binary`, or `$ORCHESTRA_BINARY`, or the `orchestra` that is installed beside Python or on the `PATH`.
    """

    def __init__(self, config: str = "", *, binary: str | os.PathLike[str] | None = None) -> None:
        wanted = os.fspath(binary or os.environ.get("ORCHESTRA_BINARY") or "orchestra")
        found = shutil.which(wanted, path=sysconfig.get_path("scripts")) or shutil.which(wanted)
        if found is None:
            raise FileNotFoundError(
                f"cannot find the program {wanted}: install it, or set ORCHESTRA_BINARY to its path"
            )
        self._binary = os.path.abspath(found)
        self._directory = tempfile.TemporaryDirectory(prefix="orchestra-")
        self._log = Path(self._directory.name, "node.log")
        Path(self._directory.name, "node.toml").write_text(config, encoding="utf-8")
        self._process: subprocess.Popen[bytes] | None = None
        self._choose_ports()

    def _choose_ports(self) -> None:
        with contextlib.ExitStack() as stack:
            listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
            self._http, self._grpc, self._peer = (f"127.0.0.1:{one.getsockname()[1]}" for one in listeners)

    @property
    def url(self) -> str:
        """For clients and workers."""
        return f"http://{self._grpc}"

    @property
    def http_url(self) -> str:
        """Of the HTTP API and the dashboard."""
        return f"http://{self._http}"

    @property
    def log(self) -> str:
        return self._log.read_text(encoding="utf-8", errors="replace")

    def __enter__(self) -> Node:
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self._directory.cleanup()

    def start(self) -> None:
        """Starts the node, or after :meth:`kill` starts it again with its data and ports. Returns once it is ready."""
        if self._process is not None:
            return
        addresses = ["--http", self._http, "--grpc", self._grpc, "--peer", self._peer]
        command = [self._binary, "dev", "--skip-time", "--config", "node.toml", *addresses]
        # Settings for a real cluster must not reach this node, and it has no reason to look for a local Ollama.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ORCHESTRA_")}
        environment["OLLAMA_HOST"] = self._http
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                command, cwd=self._directory.name, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        deadline = time.monotonic() + _START_TIMEOUT
        while not self._is_ready():
            if self._process.poll() is not None or time.monotonic() > deadline:
                self.kill()
                raise RuntimeError(f"the node did not start:\n{self.log}")
            time.sleep(0.02)

    def _is_ready(self) -> bool:
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with contextlib.suppress(OSError), without_proxy.open(f"{self.http_url}/health/ready", timeout=5):
            return True
        return False

    def kill(self) -> None:
        """Ends the node as a crash would."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def client(self, *, skips_time: bool = True) -> BlockingClient:
        """A new client, by default like a :class:`SkippingClient`."""
        return (_BlockingSkippingClient if skips_time else BlockingClient)(self.url, region="")

    def skip(self, duration: Duration) -> None:
        """Lets the node's clock jump, for all its sessions. Timers that are due have fired when this returns."""
        with self.client() as client:
            client.request("POST", "/v1/clock/skip", {"by_ms": to_millis("duration", duration)})

    @contextlib.contextmanager
    def serve(self, worker: Worker) -> Iterator[None]:
        """Runs the handlers of a worker in a thread, against this node whatever the worker's URLs are. At the end,
        running handlers are canceled, and their tasks go to the next worker."""
        if not worker._handlers:
            raise ValueError("the worker has no handlers: register them with @worker.task(QUEUE)")
        copy, thread = worker._copy_for(self.url), LoopThread()

        async def begin() -> asyncio.Task[None]:
            return asyncio.create_task(copy.run(handle_signals=False))

        async def leave() -> None:
            copy.stop()
            await asyncio.wait([running], timeout=_LEAVE_TIMEOUT)

        running = thread.run(begin)
        try:
            yield
        finally:
            thread.stop(leave)
            if not running.cancelled():
                running.result()
