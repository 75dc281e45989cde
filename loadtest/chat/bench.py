"""Chat calls to a vendor that answers at once: directly, through Orchestra and through LiteLLM's proxy, in alternation.

The vendor and the client do little more than copy bytes, so that they leave the cores to the proxies. Both proxies
check a key. The node syncs two commits a call; LiteLLM has a worker for each core, and stores nothing.
"""

from __future__ import annotations

import argparse
import asyncio
import fcntl
import importlib.metadata
import json
import multiprocessing
import os
import re
import secrets
import socket
import statistics
import struct
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import cast

import uvloop
from harness import Process, free_address, wait_until

CLIENTS = 64
ADDED_MS_MAX = 3.0
FACTOR_MIN = 5.0
HEADROOM_MIN = 3.0
"""How much faster than any proxy the client and the vendor have to be by themselves."""

ANSWER = "The order was sent on Monday."
USAGE = {"prompt_tokens": 250, "completion_tokens": 8, "total_tokens": 258}
CONTENT_LENGTH = re.compile(rb"content-length: *(\d+)", re.IGNORECASE)


def message(first_line: str, content_type: str, body: str) -> bytes:
    head = f"{first_line}\r\ncontent-type: {content_type}\r\ncontent-length: {len(body)}\r\n"
    return f"{head}\r\n{body}".encode()


def completion(kind: str, field: str) -> str:
    choice = {"index": 0, field: {"role": "assistant", "content": ANSWER}, "finish_reason": "stop"}
    return json.dumps({"id": "a", "object": kind, "created": 1, "model": "m", "choices": [choice], "usage": USAGE})


KEY = f"sk-{secrets.token_hex(32)}"
MESSAGES = [{"role": "system", "content": "Be brief. " * 90}, {"role": "user", "content": "Where is order 7?"}]
REQUEST = message(
    f"POST /v1/chat/completions HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {KEY}",
    "application/json",
    json.dumps({"model": "default", "messages": MESSAGES}),
)
WHOLE = message("HTTP/1.1 200 OK", "application/json", completion("chat.completion", "message"))
STREAMED = message(
    "HTTP/1.1 200 OK", "text/event-stream", f"data: {completion('chat.completion.chunk', 'delta')}\n\ndata: [DONE]\n\n"
)


class Connection(asyncio.Protocol):
    """Receives messages of HTTP/1.1 that have a length, one at a time."""

    buffer = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self.buffer += data
        head, found, body = self.buffer.partition(b"\r\n\r\n")
        length = CONTENT_LENGTH.search(head)
        if found and len(body) >= (int(length[1]) if length else 0):
            self.buffer = b""
            self.received(head, body)

    def received(self, head: bytes, body: bytes) -> None:
        raise NotImplementedError


class Vendor(Connection):
    def received(self, head: bytes, body: bytes) -> None:
        self.transport.write(STREAMED if b'"stream":true' in body else WHOLE)


class Client(Connection):
    """Sends the next call as soon as it has an answer."""

    def begin(self, until: float, latencies: list[float]) -> asyncio.Future[None]:
        self.until, self.latencies = until, latencies
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.send()
        return self.done

    def send(self) -> None:
        self.sent = time.perf_counter()
        self.transport.write(REQUEST)

    def received(self, head: bytes, body: bytes) -> None:
        now = time.perf_counter()
        self.latencies.append(now - self.sent)
        if not head.startswith(b"HTTP/1.1 200") or ANSWER.encode() not in body:
            self.done.set_exception(RuntimeError(f"a call has failed: {head!r} {body!r}"))
        elif now < self.until:
            self.send()
        else:
            self.done.set_result(None)


async def serve_vendor(listener: socket.socket) -> None:
    await (await asyncio.get_running_loop().create_server(Vendor, sock=listener)).serve_forever()


async def load(address: str, clients: int, seconds: float) -> tuple[float, float]:
    """Returns the median latency in milliseconds, and the calls per second."""
    (host, port), loop = address.split(":"), asyncio.get_running_loop()
    connections = [await loop.create_connection(Client, host, int(port)) for _ in range(clients)]
    began, latencies = time.perf_counter(), list[float]()
    calls = asyncio.gather(*(client.begin(began + seconds, latencies) for _, client in connections))
    await asyncio.wait_for(calls, seconds + 60)
    took = time.perf_counter() - began
    for transport, _ in connections:
        transport.close()
    return statistics.median(latencies) * 1000, len(latencies) / took


def enable_loopback() -> None:
    """In a new network namespace, it is down."""
    get_flags, set_flags, up = 0x8913, 0x8914, 1
    with socket.socket() as control:
        [flags] = struct.unpack("16xH22x", fcntl.ioctl(control, get_flags, struct.pack("40s", b"lo")))
        if not flags & up:
            fcntl.ioctl(control, set_flags, struct.pack("16sH22x", b"lo", flags | up))


def start_all(program: Path, directory: Path, stack: ExitStack) -> dict[str, str]:
    """Returns the address of each target."""
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=1024))
    vendor = multiprocessing.get_context("fork").Process(target=lambda: uvloop.run(serve_vendor(listener)))
    vendor.start()
    stack.callback(vendor.kill)
    direct, http, proxy = f"127.0.0.1:{listener.getsockname()[1]}", free_address(), free_address()

    provider = f'{{ wire = "openai", base_url = "http://{direct}/v1/", concurrency = {CLIENTS} }}'
    tokens = 'tokens = [{ tenant = "shop", token_env = "KEY" }]'
    (directory / "node.toml").write_text(f'providers.mock = {provider}\nroles.default = ["mock/m"]\n{tokens}\n')
    options = f"--config node.toml --data-dir data --http {http} --grpc {free_address()} --peer {free_address()}"
    node = Process([program, "node", "--found", *options.split()], directory / "node.log", {"KEY": KEY})
    stack.callback(node.kill)
    node.until_answers(f"http://{http}/health/ready")

    model = {"model": "openai/m", "api_base": f"http://{direct}/v1", "api_key": "unused"}
    (directory / "litellm.yaml").write_text(
        json.dumps({"model_list": [{"model_name": "default", "litellm_params": model}]})
    )
    options = f"--config litellm.yaml --host 127.0.0.1 --port {proxy.split(':')[1]}"
    # By default, a worker that needs more than five seconds to answer its parent is replaced, also while it starts.
    options += " --timeout_worker_healthcheck 120"
    command = [str(Path(sys.executable).with_name("litellm")), *options.split(), "--num_workers", str(cores())]
    environment = {"LITELLM_LOCAL_MODEL_COST_MAP": "True", "LITELLM_MODE": "PRODUCTION", "LITELLM_MASTER_KEY": KEY}
    environment |= {"LITELLM_TELEMETRY_DISABLED": "true", "LITELLM_LOCAL_ANTHROPIC_BETA_HEADERS": "True"}
    litellm = Process(command, directory / "litellm.log", environment)
    stack.callback(litellm.kill)
    try:
        wait_until("all workers of LiteLLM", lambda: litellm.log.read_text().count("startup complete") >= cores())
    except TimeoutError:
        sys.exit(f"LiteLLM has not started:\n{litellm.log.read_text()[-4000:]}")
    return {"directly": direct, "Orchestra": http, "LiteLLM": proxy}


def cores() -> int:
    return len(os.sched_getaffinity(0))


def spread(values: list[float], digits: int) -> str:
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("--directory", type=Path, required=True, help="on the disk that the node is to use")
    parser.add_argument("--quick", action="store_true", help="one short round, which only shows that it works")
    arguments = parser.parse_args()
    rounds, seconds = (1, 1.0) if arguments.quick else (5, 7.0)
    enable_loopback()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=arguments.directory.resolve())))
        targets = start_all(arguments.program, directory, stack)
        p50: dict[str, list[float]] = {name: [] for name in targets}
        rates: dict[str, list[float]] = {name: [] for name in targets}
        for address in targets.values():
            uvloop.run(load(address, CLIENTS, seconds / 2))
        for number in range(rounds):
            for name in list(targets)[:: -1 if number % 2 else 1]:
                p50[name].append(uvloop.run(load(targets[name], 1, seconds / 3))[0])
                rates[name].append(uvloop.run(load(targets[name], CLIENTS, seconds))[1])

    print(f"LiteLLM {importlib.metadata.version('litellm')}, {cores()} cores; median and range of {rounds} rounds\n")
    print(f"| | p50 of one client, ms | calls per second of {CLIENTS} clients |\n|---|---|---|")
    for name in targets:
        print(f"| {name} | {spread(p50[name], 2)} | {spread(rates[name], 0)} |")
    latency, rate = ({name: statistics.median(of) for name, of in all_of.items()} for all_of in (p50, rates))
    added, factor = latency["Orchestra"] - latency["directly"], rate["Orchestra"] / rate["LiteLLM"]
    headroom = rate["directly"] / max(rate["Orchestra"], rate["LiteLLM"])
    verdicts = {
        f"Orchestra adds {added:.2f} ms at p50; the target is at most {ADDED_MS_MAX:g}": added <= ADDED_MS_MAX,
        f"it serves {factor:.1f} times the calls of LiteLLM; the target is {FACTOR_MIN:g}": factor >= FACTOR_MIN,
        f"client and vendor alone are {headroom:.1f} times as fast; {HEADROOM_MIN:g} are needed": headroom
        >= HEADROOM_MIN,
    }
    print()
    for text, is_met in verdicts.items():
        print(f"{'met' if is_met else 'MISSED'}: {text}")
    return 0 if arguments.quick or all(verdicts.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
