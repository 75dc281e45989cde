"""What a message of a chat costs its worker: `bench.py [CHATS]`. The 100th may cost twice what the second does.

Each agent has its real client for OpenAI, and calls a tool for every fourth message. The vendor is in this process, and
answers at once. `make bench NAME=breadth` has the growth of sleeps and children.
"""

from __future__ import annotations

import importlib
import json
import os
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path

from orchestra import BlockingClient
from orchestra.testing import Node

HERE = Path(__file__).resolve().parent
FACTOR_MAX = 2.0
MESSAGES = 100
ANSWER = "It was sent on Monday, and should be with you by Thursday. " * 3
WORKERS = {
    "Python": [sys.executable, "worker.py", "plain"],
    "Pydantic AI": [sys.executable, "worker.py", "pydantic_ai"],
    "OpenAI Agents": [sys.executable, "worker.py", "openai_agents"],
    "LangChain": [sys.executable, "worker.py", "langchain"],
    "TypeScript": ["node", "worker.mjs"],
}


def chat(client: BlockingClient, queue: str, name: str, pid: int, count: int) -> list[float]:
    """The milliseconds of the worker's processor time for each message."""
    clock, costs = ~pid << 3 | 2, []
    for number in range(1, count + 1):
        calls = [[["lookup", {"key": str(number)}]]] if number % 4 == 1 else []
        before = time.clock_gettime(clock)
        client.run(queue=queue, input=json.dumps([*calls, ANSWER]), conversation=name, timeout=120)
        costs.append((time.clock_gettime(clock) - before) * 1000)
    return costs


def main(chats: str = "5") -> int:
    vendor = importlib.import_module("vendor").Vendor()
    threading.Thread(target=vendor.serve_forever, daemon=True).start()
    environment = {**os.environ, "OPENAI_BASE_URL": vendor.url, "OPENAI_API_KEY": "unused", "NO_PROXY": "127.0.0.1"}
    print(f"| worker | 2nd message | {MESSAGES}th | times | target |\n|---|---|---|---|---|")
    status = 0
    with Node("[node]\nworker_lease_ms = 120000\n") as node, node.client(skips_time=False) as client:
        for number, (title, command) in enumerate(WORKERS.items()):
            queue = f"q{number}"
            with subprocess.Popen([*command, node.url, queue], cwd=HERE, env=environment) as worker:
                try:
                    chat(client, queue, f"{queue}-warm", worker.pid, 20)
                    runs = [chat(client, queue, f"{queue}-{n}", worker.pid, MESSAGES) for n in range(int(chats))]
                finally:
                    worker.kill()
            second, last = (statistics.median(costs[index] for costs in runs) for index in (1, -1))
            is_missed = last > FACTOR_MAX * second
            verdict = f"{FACTOR_MAX:g}: {'missed' if is_missed else 'met'}"
            print(f"| {title} | {second:.1f} ms | {last:.1f} ms | {last / second:.1f} | {verdict} |", flush=True)
            status |= is_missed
    return status


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
