"""Times each feature through each interface at two sizes. Ten times the job may take at most 13 times as long.

Times are processor milliseconds, so waiting does not count: of the node with its evaluators and its router, and of
the client with the workers. Each of the two is judged by itself, by the median of rounds in which the two sizes
alternate. `features.py` has the jobs.
"""

from __future__ import annotations

import argparse
import math
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from deployment import Deployment
from features import GROUPS, Group, Job
from interfaces import INTERFACES, Interface

FACTOR = 10
GROWTH_MAX = 13
JUDGED_MS_MIN = 10
"""A time below this at the larger size is mostly noise."""
VENDOR_MS_PER_MIB = 2
"""A vendor is sent the whole conversation in each turn. This allows for the bytes that grow faster than the job."""
SAMPLE_SECONDS = 0.06
"""A shorter job is repeated within a sample."""
EVERY_ROW = 3, 0.6
"""The maximum number of rounds, and the seconds after which no further pair of them begins."""
GROWTH_DOUBTFUL = 12
DOUBTFUL_ROW = 7, 4
"""The same for a row that has grown more than `GROWTH_DOUBTFUL` in those."""


class Cost(NamedTuple):
    server_ms: float
    client_ms: float
    vendor_mib: float


class Growth(NamedTuple):
    factor: float
    small_ms: float
    large_ms: float

    def exceeds(self, limit: float) -> bool:
        return self.factor > limit and self.large_ms >= JUDGED_MS_MIN

    def __str__(self) -> str:
        verdict = " **missed**" * self.exceeds(GROWTH_MAX)
        return f"{self.small_ms:.1f} → {self.large_ms:.1f} | {self.factor:.1f}{verdict}"


@dataclass
class Case:
    """A job of one size."""

    job: Job
    client: Interface
    size: int
    runs: int = 1

    def sample(self) -> Cost:
        """The mean of some runs, with the work that they leave to the node."""
        deployment, runs = self.client.deployment, self.runs
        # A node stores and parses a value only once, so each run gets its own.
        inputs = [self.job.make(deployment, self.size) for _ in range(runs)]
        vendor_mib, server_ms = deployment.vendor_mib(), deployment.server_ms_when_quiet()
        client_ms, began = deployment.client_ms(), time.monotonic()
        for input in inputs:
            self.job.work(self.client, input)
        self.runs = math.ceil(runs * SAMPLE_SECONDS / (time.monotonic() - began))
        client_ms = deployment.client_ms() - client_ms
        server_ms = deployment.server_ms_when_quiet() - server_ms
        return Cost(server_ms / runs, client_ms / runs, (deployment.vendor_mib() - vendor_mib) / runs)


def medians(rounds: list[tuple[Cost, Cost]]) -> list[Growth]:
    """The middle round for the node, and that for the client."""

    def growth(small_ms: float, large_ms: float, excused_ms: float = 0) -> Growth:
        return Growth(max(0, large_ms - excused_ms) / max(small_ms, 0.001), small_ms, large_ms)

    server, client = [], []
    for small, large in rounds:
        allowance = VENDOR_MS_PER_MIB * max(0, large.vendor_mib - FACTOR * small.vendor_mib)
        server.append(growth(small.server_ms, large.server_ms, allowance))
        client.append(growth(small.client_ms, large.client_ms))
    return [sorted(growths)[len(rounds) // 2] for growths in (server, client)]


def compare(small: Case, large: Case, is_quick: bool) -> list[Growth]:
    """Times the two in alternation, because the speed of a machine changes from one second to the next."""
    if is_quick:
        return medians([(small.sample(), large.sample())])
    # Connections and caches are cold, and a first search indexes what has been stored.
    small.sample()
    if "among" in large.job.name:
        large.sample()
    rounds: list[tuple[Cost, Cost]] = []
    began = time.monotonic()

    def repeat(rounds_max: int, seconds: float) -> None:
        # An odd number of rounds has a middle one.
        while len(rounds) % 2 == 0 or (len(rounds) < rounds_max and time.monotonic() < began + seconds):
            rounds.append((small.sample(), large.sample()))

    repeat(*EVERY_ROW)
    if any(growth.exceeds(GROWTH_DOUBTFUL) for growth in medians(rounds)):
        repeat(*DOUBTFUL_ROW)
    return medians(rounds)


def run(options: argparse.Namespace, group: Group, pairs: list[tuple[Job, str]], is_tls: bool) -> Iterator[bool]:
    """Prints a row for each job and interface, from new nodes, and yields whether it meets the target."""
    small = 2 if options.quick and group.size > 1 else group.size
    sizes = small, FACTOR * small
    with ExitStack() as stack:

        def deploy(size: int) -> dict[str, Interface]:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.directory)))
            deployment = Deployment(options.program, directory, stack, is_tls)
            group.prepare(deployment, size)
            return {name: INTERFACES[name](deployment) for name in {name for _, name in pairs}}

        of_small = deploy(sizes[0])
        of_large = deploy(sizes[1]) if group.fill else of_small
        for job, name in pairs:
            try:
                cases = Case(job, of_small[name], sizes[0]), Case(job, of_large[name], sizes[1])
                growths = compare(*cases, options.quick)
                cells = " | ".join(map(str, growths))
                is_met = options.quick or not any(growth.exceeds(GROWTH_MAX) for growth in growths)
            except Exception as error:
                cells, is_met = f"**failed**: {repr(error).replace('|', '/'):.300} | | |", False
            print(f"| {job.name} | {name} | {sizes[0]:,} → {sizes[1]:,} | {cells} |", flush=True)
            yield is_met


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("--directory", type=Path, required=True, help="for the nodes' data")
    parser.add_argument("--only", default="", help="run only rows whose feature or interface contains this")
    parser.add_argument("--quick", action="store_true", help="only show that it works, and ignore missed targets")
    options = parser.parse_args()
    # An exception ends the servers, which a signal to this process alone would leave behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print(f"| feature | interface | sizes | node, ms | growth | client, ms | growth |\n{'|---' * 7}|", flush=True)
    verdicts: list[bool] = []
    for group in GROUPS:
        rows = [(job, name) for job in group.jobs for name in job.through if options.only in f"{job.name}\n{name}"]
        for is_tls in False, True:
            if pairs := [(job, name) for job, name in rows if ("TLS" in name) == is_tls]:
                verdicts += run(options, group, pairs, is_tls)
    if not verdicts:
        parser.error(f"--only: no feature in features.py and no interface has {options.only!r} in its name")
    print(f"\n{len(verdicts)} rows; {verdicts.count(False)} have failed or grow more than {GROWTH_MAX} times.")
    sys.exit(0 if all(verdicts) else 1)


if __name__ == "__main__":
    main()
