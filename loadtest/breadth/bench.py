"""Times each feature through each interface at two sizes. Ten times the job may take at most 13 times as long.

Times are processor milliseconds, so waiting does not count: of the node with its evaluators and its router, and of
the client with the workers. Each of the two is judged by itself. `features.py` has the jobs.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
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


class Cost(NamedTuple):
    server_ms: float
    client_ms: float
    vendor_mib: float


def measure(deployment: Deployment, work: Callable[[], object], seconds: float) -> Cost:
    """The mean of as many runs as take that long, and of at least one."""

    def used() -> Cost:
        return Cost(deployment.server_ms(), deployment.client_ms(), deployment.vendor_mib())

    before, until, runs = used(), time.monotonic() + seconds, 0
    while not runs or time.monotonic() < until:
        work()
        runs += 1
    return Cost(*((now - then) / runs for then, now in zip(before, used(), strict=True)))


def judge(small: Cost, large: Cost) -> tuple[str, bool]:
    """The cells of a row, and whether it meets the target."""
    allowance = VENDOR_MS_PER_MIB * max(0, large.vendor_mib - FACTOR * small.vendor_mib)
    cells, is_met = [], True
    for before, after, excused in (small.server_ms, large.server_ms, allowance), (small.client_ms, large.client_ms, 0):
        growth = max(0, after - excused) / max(before, 0.001)
        is_missed = growth > GROWTH_MAX and after >= JUDGED_MS_MIN
        cells += [f"{before:.1f} → {after:.1f}", f"{growth:.1f}{' **missed**' * is_missed}"]
        is_met &= not is_missed
    return " | ".join(cells), is_met


def run(options: argparse.Namespace, group: Group, pairs: list[tuple[Job, str]], is_tls: bool) -> Iterator[bool]:
    """Prints a row for each job and interface, from a new node, and yields whether it meets the target."""
    small = 2 if options.quick and group.size > 1 else group.size
    sizes, seconds = (small, FACTOR * small), 0 if options.quick else 0.25
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.directory)))
        deployment = Deployment(options.program, directory, stack, is_tls)
        group.prepare(deployment)
        clients: dict[str, Interface] = {name: INTERFACES[name](deployment) for name in {name for _, name in pairs}}
        costs: list[list[Cost | Exception]] = [[] for _ in pairs]
        for stored, size in zip((0, small), sizes, strict=True):
            if group.fill:
                group.fill(deployment, range(stored, size))
            for (job, name), measured in zip(pairs, costs, strict=True):
                try:
                    work = partial(job.work, clients[name], job.make(deployment, size))
                    if size == small or (group.fill and "among" in job.name):
                        work()  # Connections and caches are cold, and a first search indexes what has been stored.
                    measured.append(measure(deployment, work, seconds))
                except Exception as error:
                    measured.append(error)
    for (job, name), (first, second) in zip(pairs, costs, strict=True):
        if isinstance(first, Cost) and isinstance(second, Cost):
            cells, is_met = judge(first, second)
            is_met |= options.quick
        else:
            failure = repr(second if isinstance(first, Cost) else first).replace("|", "/")
            cells, is_met = f"**failed**: {failure:.300} | | |", False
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
