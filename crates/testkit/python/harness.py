"""Servers on loopback and requests to them, for the tests that are written in Python."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

LIMIT = 120
"""Seconds: far longer than anything takes, even on a busy machine."""

ENVIRONMENT = {name: os.environ[name] for name in ("PATH", "TMPDIR") if name in os.environ}
"""All that programs inherit, so that they see nobody's keys, proxies or settings."""

_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))

_GIVEN_PORTS: set[int] = set()


def free_address() -> str:
    """Never the same twice: the kernel may offer a port again before its node listens on it."""
    while True:
        with socket.socket() as listener:
            listener.bind(("127.0.0.1", 0))
            port = listener.getsockname()[1]
        if port not in _GIVEN_PORTS:
            _GIVEN_PORTS.add(port)
            return f"127.0.0.1:{port}"


def wait_until(what: str, condition: Callable[[], T | None], seconds: float = LIMIT) -> T:
    """Returns the first result of `condition` that is true."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} seconds for {what}")
        time.sleep(0.05)
    return result


def request(method: str, url: str, body: object = None, headers: Mapping[str, str] | None = None) -> tuple[int, Any]:
    """Returns the status and the body of the response, parsed if it is JSON. The body may be JSON or its bytes."""
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    sent = urllib.request.Request(url, data, {"content-type": "application/json", **(headers or {})}, method=method)
    try:
        response = _OPENER.open(sent, timeout=5 * LIMIT)
    except urllib.error.HTTPError as refusal:
        response = refusal
    with response:
        text = response.read().decode()
        is_json = text and response.headers.get_content_type().endswith("json")
        return response.status, json.loads(text) if is_json else text


class Process:
    """A program in the background, with its output in a file."""

    def __init__(self, command: Sequence[str | Path], log: Path, environment: Mapping[str, str] | None = None) -> None:
        self.log = log
        with log.open("ab") as output:
            self._process = subprocess.Popen(
                command,
                cwd=log.parent,
                env={**ENVIRONMENT, **(environment or {})},
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.pid = self._process.pid

    def until_answers(self, url: str) -> None:
        def answers() -> bool:
            if self._process.poll() is not None:
                raise RuntimeError(f"{self._process.args!r} has exited:\n{self.log.read_text()[-4000:]}")
            with suppress(OSError):
                return request("GET", url)[0] == 200
            return False

        try:
            wait_until(url, answers)
        except BaseException:
            self.kill()
            raise

    def stop(self) -> None:
        """Sends the program SIGTERM, and waits for its end."""
        self._process.terminate()
        self._process.wait(LIMIT)

    def kill(self) -> None:
        """Ends the program and its children with SIGKILL."""
        if self._process.returncode is None:
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.communicate()


class Node:
    """A node with its data in a directory. It keeps its addresses when it is started again."""

    def __init__(self, program: Path, directory: Path) -> None:
        directory.mkdir(parents=True)
        self.program, self.directory = program, directory
        self.http, self.grpc, self._peer = free_address(), free_address(), free_address()
        self.url = f"http://{self.http}"
        self._process: Process | None = None

    def start(self, config: str, role: str = "--found", health: str = "/health/ready") -> None:
        if "shards =" not in config:
            # The default would make every test slower.
            in_table = config.replace("[node]\n", "[node]\nshards = 4\n", 1)
            config = in_table if in_table != config else f"node.shards = 4\n{config}"
        (self.directory / "node.toml").write_text(config)
        files = ["--config", "node.toml", "--data-dir", "data"]
        addresses = ["--http", self.http, "--grpc", self.grpc, "--peer", self._peer]
        command = [str(self.program), "node", role, "--until-stdin-closes", *files, *addresses]
        self._process = Process(command, self.directory / "log", {"ORCHESTRA_SIMULATED": "true"})
        self._process.until_answers(self.url + health)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process = None

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Returns the body of a response that has to be a success."""
        status, answer = request(method, self.url + path, body)
        if status >= 300:
            raise RuntimeError(f"{method} {path}: {status}: {answer}")
        return answer

    def until_status(self, session: str, *statuses: str, seconds: float = LIMIT) -> Any:
        def reached() -> Any:
            found = self.call("GET", f"/v1/sessions/{session}")
            if found["status"] not in statuses and found["ended_at"]:
                raise RuntimeError(f"{session} has ended instead of being {statuses}: {found}")
            return found if found["status"] in statuses else None

        return wait_until(f"{session} to be {statuses}", reached, seconds)
