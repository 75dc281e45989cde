"""The handler and the clients in Python: `roles.py KIND SYSTEM serve URL`, or `roles.py KIND SYSTEM load URL PHASES`.

KIND is that of the parts' function: `async` or `def`.
"""

import asyncio
import json
import logging
import secrets
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import urlsplit

Call = Callable[[str], Awaitable[object]]


async def async_echo(value: str) -> str:
    return value


def plain_echo(value: str) -> str:
    return value


ECHOES: dict[str, Callable[[str], Any]] = {"async": async_echo, "def": plain_echo}
echo = ECHOES[sys.argv[1]]


async def serve_orchestra(url: str) -> None:
    from orchestra import Task, Worker

    worker = Worker(url, capacity=10_000)

    @worker.task("bench")
    async def parts(task: Task) -> str:
        value: str = task.input
        for name in "abc":
            value = await task.run(name, echo, value)
        return value

    await worker.run()


async def serve_restate(url: str) -> None:
    import restate
    from restate.serde import JsonSerde

    # By default, it would inspect the function's signature for each part.
    options = restate.RunOptions(serde=JsonSerde())

    async def parts(context: restate.Context, value: str) -> str:
        for name in "abc":
            value = await context.run_typed(name, echo, options, value)
        return value

    service = restate.Service("Bench")
    service.handler()(parts)
    # Its server would log every request.
    logging.disable(logging.INFO)
    await restate.serve(restate.app([service]), host="127.0.0.1", port=urlsplit(url).port)


async def load_orchestra(url: str) -> None:
    from orchestra import Client

    async with Client(url) as client:
        await load(lambda value: client.run(queue="bench", input=value))


async def load_restate(url: str) -> None:
    import aiohttp

    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), raise_for_status=True) as http:

        async def call(value: str) -> object:
            async with http.post(f"{url}/Bench/parts", json=value) as response:
                return await response.json()

        await load(call)


async def load(call: Call) -> None:
    print(json.dumps([await phase(call, *numbers) for numbers in json.loads(sys.argv[5])]))


async def phase(call: Call, clients: int, payload_bytes: int, seconds: float) -> dict[str, object]:
    """Each client starts a session when its last one has ended. The time counts until all have."""
    latencies, began = [], time.perf_counter()

    async def client() -> None:
        while time.perf_counter() < began + seconds:
            value, sent = secrets.token_hex(payload_bytes // 2), time.perf_counter()
            if await call(value) != value:
                raise RuntimeError("a session has returned another output")
            latencies.append(time.perf_counter() - sent)

    await asyncio.gather(*(client() for _ in range(clients)))
    return {"latencies": latencies, "seconds": time.perf_counter() - began}


if __name__ == "__main__":
    asyncio.run(globals()[f"{sys.argv[3]}_{sys.argv[2]}"](sys.argv[4]))
