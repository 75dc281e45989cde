"""Compares the Python and TypeScript SDKs with Restate's: the same handler and clients, in alternation.

The handler has three parts, each of which returns the session's input. In Python they are `async`, or plain functions,
which both SDKs run in threads. The handler is one process, and 256 clients, or one for the latency, are another.
Orchestra's share a stream; Restate's post over kept-alive HTTP/1.1 connections. Each round starts new processes without
data, so it ends before compaction costs much. The targets apply to the geometric mean of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import signal
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from harness import ENVIRONMENT, LIMIT, Node, Process, free_address, request, wait_until

PARTS = 3
SYSTEMS = ("orchestra", "restate")
PYTHON_PATH = {"PYTHONPATH": os.environ.get("PYTHONPATH", ""), "PYTHONDONTWRITEBYTECODE": "1"}


class Load(NamedTuple):
    title: str
    payload_bytes: int
    is_latency: bool
    target: float
    """For Orchestra's figure divided by Restate's: the least for a rate, and the most for a latency."""


LOADS = (
    Load("parts/s, 100 bytes", 100, False, 4),
    Load("parts/s, 4 KiB", 4096, False, 4),
    Load("p50 with one client, ms", 100, True, 0.5),
)


@contextmanager
def orchestra(program: Path, roles: list[str], directory: Path) -> Iterator[str]:
    with ExitStack() as stack:
        node = Node(program, directory / "node")
        stack.callback(node.kill)
        node.start("")
        url = f"http://{node.grpc}"
        stack.callback(Process([*roles, "orchestra", "serve", url], directory / "worker.log", PYTHON_PATH).kill)
        wait_until("the worker", lambda: node.call("GET", "/v1/workers")["workers"])
        yield url


@contextmanager
def restate(program: Path, roles: list[str], directory: Path) -> Iterator[str]:
    """A server with its default settings, except for its addresses."""
    ingress, admin, node, service = (free_address() for _ in range(4))
    command = [str(program), "--no-logo", "--node-name", "bench", "--listen-mode", "tcp", "--bind-address", node]
    environment = {"RESTATE_INGRESS__BIND_ADDRESS": ingress, "RESTATE_ADMIN__BIND_ADDRESS": admin}
    environment |= {"RESTATE_LOG_FILTER": "warn", "DO_NOT_TRACK": "1"}

    def succeeds(url: str, body: object) -> bool:
        with suppress(OSError):
            return request("POST", url, body)[0] < 300
        return False

    with ExitStack() as stack:
        stack.callback(Process([*command, "--base-dir", directory / "data"], directory / "log", environment).kill)
        quiet = {"RESTATE_LOGGING": "WARN", **PYTHON_PATH}
        stack.callback(Process([*roles, "restate", "serve", f"http://{service}"], directory / "worker.log", quiet).kill)
        wait_until("the service", lambda: succeeds(f"http://{admin}/deployments", {"uri": f"http://{service}"}))
        wait_until("Restate", lambda: succeeds(f"http://{ingress}/Bench/parts", ""))
        yield f"http://{ingress}"


def measure(options: argparse.Namespace, system: str, roles: list[str]) -> list[float]:
    """One figure for each load, from new processes with no data."""
    phases = [(1 if load.is_latency else options.clients, load.payload_bytes, options.seconds) for load in LOADS]
    # The first phase only warms up.
    phases.insert(0, phases[0])
    serve = orchestra if system == "orchestra" else restate
    with (
        tempfile.TemporaryDirectory(dir=options.directory) as directory,
        serve(getattr(options, system), roles, Path(directory)) as url,
    ):
        command = [*roles, system, "load", url, json.dumps(phases)]
        timeout = LIMIT + options.seconds * len(phases)
        printed = subprocess.check_output(command, env={**ENVIRONMENT, **PYTHON_PATH}, timeout=timeout)
    return [
        statistics.median(phase["latencies"]) * 1000
        if load.is_latency
        else len(phase["latencies"]) * PARTS / phase["seconds"]
        for load, phase in zip(LOADS, json.loads(printed)[1:], strict=True)
    ]


def report(language: str, load: Load, ours: list[float], theirs: list[float]) -> bool:
    """Prints a row, and returns whether its target is met."""
    ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
    ratio = statistics.geometric_mean(ratios)
    error = f" ± {ratio * statistics.stdev(map(math.log, ratios)) / math.sqrt(len(ratios)):.2f}" if ratios[1:] else ""
    is_met = ratio <= load.target if load.is_latency else ratio >= load.target
    figures = " | ".join(f"{statistics.geometric_mean(side):.{2 * load.is_latency}f}" for side in (ours, theirs))
    verdict = f"at {'most' if load.is_latency else 'least'} {load.target}x: {'met' if is_met else 'missed'}"
    print(f"| {language} | {load.title} | {figures} | {ratio:.2f}{error} | {verdict} |")
    return is_met


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("--orchestra", "--restate", "--roles", "--directory"):
        parser.add_argument(name, type=Path, required=True, help="set by run.sh")
    parser.add_argument("--clients", type=int, default=256)
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=3, help="of each load in a round")
    parser.add_argument("--quick", action="store_true", help="only show that it works, and ignore missed targets")
    options = parser.parse_args()
    if options.quick:
        options.clients, options.rounds, options.seconds = 16, 1, 0.3
    if min(options.clients, options.rounds, options.seconds) <= 0:
        parser.error("--clients, --rounds and --seconds must be above 0")
    # An exception ends the servers, which a signal to this process alone would leave behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    python = [sys.executable, str(Path(__file__).resolve().with_name("roles.py"))]
    languages = {
        "Python, `async def`": [*python, "async"],
        "Python, `def`": [*python, "def"],
        "TypeScript": ["node", str(options.roles)],
    }
    rounds: dict[tuple[str, str], list[list[float]]] = {}
    for number in range(options.rounds):
        for language, roles in languages.items():
            for system in SYSTEMS[:: -1 if number % 2 else 1]:
                figures = measure(options, system, roles)
                rounds.setdefault((language, system), []).append(figures)
                print(f"round {number + 1}, {language}, {system}:", *(f"{one:.1f}" for one in figures), file=sys.stderr)
    print(f"{options.clients} clients; geometric means of {options.rounds} rounds of {options.seconds} s.\n")
    print("| SDK | figure | Orchestra | Restate | ratio ± standard error | target |\n|---|---|---|---|---|---|")
    verdicts = [
        report(language, load, *([figures[index] for figures in rounds[language, system]] for system in SYSTEMS))
        for language in languages
        for index, load in enumerate(LOADS)
    ]
    sys.exit(0 if options.quick or all(verdicts) else 1)


if __name__ == "__main__":
    main()
