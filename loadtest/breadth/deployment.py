"""A node with default settings on loopback, the programs around it, and the processor time that they use."""

from __future__ import annotations

import ctypes
import http.client
import json
import os
import resource
import ssl
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from functools import cached_property, partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from harness import LIMIT, Process, free_address, request, wait_until

HERE = Path(__file__).resolve().parent
WAIT_MS = 1000 * LIMIT
BATCH = 500
REFUSAL_PAUSE = 0.05
QUIET_SECONDS, QUIET_MS_MAX = 0.005, 1
"""A node is quiet once it uses less processor time than this in such a period."""
_LIBC = ctypes.CDLL(None)


def family_ms(pid: int) -> float:
    """The processor time of a process and of its descendants, past and present."""
    clock, total = ctypes.c_int(), 0.0
    # A process may end at any moment. Its parent then counts its time.
    with suppress(OSError):
        if _LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)) == 0:
            total += 1000 * time.clock_gettime(clock.value)
        # `cutime` and `cstime` of proc_pid_stat(5).
        ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
        total += 1000 * sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):
            total += sum(family_ms(int(child)) for child in children.read_text().split())
    return total


class Deployment:
    """`stack` ends all its programs."""

    def __init__(self, program: Path, directory: Path, stack: ExitStack, is_tls: bool) -> None:
        self.program, self.directory, self.stack = program, directory, stack
        self.servers: list[int] = []
        self.clients: list[int] = []
        self.ca = self._certify() if is_tls else None
        self._context = ssl.create_default_context(cafile=self.ca) if is_tls else None
        vendor, http, grpc = free_address(), free_address(), free_address()
        scheme = "https" if is_tls else "http"
        self.url, self.grpc, self._vendor = f"{scheme}://{http}", f"{scheme}://{grpc}", f"http://{vendor}"
        if is_tls:
            # Node.js refuses an IP address as the name of a TLS server.
            self.grpc = self.grpc.replace("127.0.0.1", "localhost")
        self._spawn("vendor", [sys.executable, HERE / "vendor.py", vendor]).until_answers(self._vendor)
        config = f'[node]\nregion = 1\n[roles]\ndefault = ["v/m"]\n[providers.v]\nbase_url = "{self._vendor}/"\n'
        config += 'wire = "openai"\n' + is_tls * '[tls]\ncert = "node.pem"\nkey = "node.key"\nca = "ca.pem"\n'
        arguments = ["--found", "--data-dir", "data", "--http", http, "--grpc", grpc, "--peer", free_address()]
        self._start_node = partial(self._serve, "node", config, arguments, self.url)
        self._node = self._start_node()

    def restart(self) -> None:
        """Stops the node in order, and starts it again."""
        self.servers.remove(self._node.pid)
        self._node.stop()
        self._node = self._start_node()

    def _certify(self) -> Path:
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 1"
        for arguments in (
            "-keyout ca.key -out ca.pem -subj /CN=ca -addext keyUsage=keyCertSign",
            "-keyout node.key -out node.pem -subj /CN=node -CA ca.pem -CAkey ca.key"
            " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:localhost",
        ):
            subprocess.run(f"{new} {arguments}".split(), cwd=self.directory, check=True, capture_output=True)
        return self.directory / "ca.pem"

    @property
    def environment(self) -> dict[str, str]:
        python = {"PYTHONPATH": os.environ.get("PYTHONPATH", ""), "PYTHONDONTWRITEBYTECODE": "1"}
        return python | ({"ORCHESTRA_CA": str(self.ca)} if self.ca else {})

    def _spawn(self, name: str, command: Sequence[str | Path]) -> Process:
        process = Process(command, self.directory / f"{name}.log", self.environment)
        self.stack.callback(process.kill)
        return process

    def _serve(self, role: str, config: str, arguments: list[str], url: str) -> Process:
        (self.directory / f"{role}.toml").write_text(config)
        process = self._spawn(role, [self.program, role, "--until-stdin-closes", f"--config={role}.toml", *arguments])
        self.servers.append(process.pid)

        def answers() -> bool:
            with suppress(OSError, RuntimeError):
                return self.send(url, "GET", "/health/ready") is not None
            return False

        try:
            wait_until(f"the {role}", answers)
        except TimeoutError as error:
            raise RuntimeError(process.log.read_text()[-4000:]) from error
        return process

    @cached_property
    def router(self) -> str:
        """The URL of a router in front of the node."""
        address = free_address()
        config = f'region = "eu"\nlisten = "{address}"\n[regions.eu]\nnumber = 1\nurls = ["{self.url}"]\n'
        self._serve("router", config, [], f"http://{address}")
        return f"http://{address}"

    def start_workers(self) -> None:
        for name, command in ("python", [sys.executable, "worker.py"]), ("typescript", ["node", "sdk.mjs", "work"]):
            self.clients.append(self._spawn(name, [command[0], HERE / command[1], *command[2:], self.grpc]).pid)
        wait_until("both workers", lambda: len(self.call("GET", "/v1/workers")["workers"]) == 2)

    def server_ms(self) -> float:
        return sum(map(family_ms, self.servers))

    def server_ms_when_quiet(self) -> float:
        """Waits for what the node does after it has answered, such as writing and compacting."""
        used, until = self.server_ms(), time.monotonic() + LIMIT
        while time.monotonic() < until:
            time.sleep(QUIET_SECONDS)
            before, used = used, self.server_ms()
            if used - before < QUIET_MS_MAX:
                break
        return used

    def client_ms(self) -> float:
        """Includes this process, and the commands that it has waited for."""
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        own = time.process_time() + commands.ru_utime + commands.ru_stime
        return 1000 * own + sum(map(family_ms, self.clients))

    def vendor_mib(self) -> float:
        return int(request("GET", self._vendor)[1]) / (1 << 20)

    def send(self, url: str, method: str, path: str, body: object = None) -> bytes:
        """Returns the body of a response that has to be a success. Waits while a busy node refuses the request."""
        address, until = urlsplit(url).netloc, time.monotonic() + LIMIT
        data = None if body is None else json.dumps(body).encode()
        while True:
            with closing(
                http.client.HTTPSConnection(address, timeout=2 * LIMIT, context=self._context)
                if url.startswith("https")
                else http.client.HTTPConnection(address, timeout=2 * LIMIT)
            ) as connection:
                connection.request(method, path, data, {"content-type": "application/json"} if data else {})
                response = connection.getresponse()
                text = response.read()
            if response.status < 300:
                return text
            if response.status != 429 or time.monotonic() > until:
                raise RuntimeError(f"{method} {path}: {response.status}: {text[:400]!r}")
            time.sleep(REFUSAL_PAUSE)

    def call(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(self.send(self.url, method, path, body))

    def start_all(self, starts: Iterable[object]) -> None:
        left, until = list(starts), time.monotonic() + 5 * LIMIT
        while left:
            batch, left = left[:BATCH], left[BATCH:]
            results = self.call("POST", "/v1/sessions/batch", {"sessions": batch})["results"]
            for start, result in zip(batch, results, strict=True):
                if result["status"] == 429 and time.monotonic() < until:
                    left.append(start)
                elif result["status"] >= 300:
                    raise RuntimeError(f"a start has failed: {result}")
            time.sleep(REFUSAL_PAUSE)

    def settle(self) -> None:
        """Waits until no session is running."""

        def is_idle() -> bool:
            page = self.call("GET", "/v1/sessions?status=running&limit=1")
            return not page["sessions"] and not page.get("next_cursor")

        wait_until("the sessions to end", is_idle)
