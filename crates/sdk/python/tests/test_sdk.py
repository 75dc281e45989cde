"""Tests against real nodes of the program that the environment names as BINARY."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import urllib.error
import urllib.request
from pathlib import Path

from orchestra import Client, Decision, Error, Part, Session, Task, TaskFailed, Usage, Worker

# Far longer than anything here takes.
LIMIT = 60

SUITE = json.loads((Path(__file__).resolve().parents[2] / "conformance.json").read_text())

WORKFLOW = """
name: order
steps:
  - {id: charge, timeout: 1m, retry: {max_attempts: 3, delay: 10ms}, task: {queue: payments, input: input}}
  - {id: shipped, wait: {signal: shipped}}
  - {id: thanks, value: "steps.charge.output"}
"""

# A worker that finishes one part, says so, and never finishes the next.
STUCK_WORKER = """
import asyncio, sys
from orchestra import Worker

worker = Worker(sys.argv[1])

async def mail():
    print("mailing", flush=True)
    await asyncio.Event().wait()

@worker.task("orders")
async def order(task):
    await task.run("charge", lambda: "first worker")
    await task.run("mail", mail)

asyncio.run(worker.run())
"""

# A worker whose handler forks children: some that end by themselves, one that it ends, and one that wants a client.
FORKING_WORKER = """
import asyncio, multiprocessing, sys, time
from orchestra import Client, Worker

worker = Worker(sys.argv[1])

def use_client():
    try:
        asyncio.run(Client(sys.argv[1]).start(queue="none"))
    except RuntimeError as error:
        sys.exit(7 if "spawn" in str(error) else 1)

@worker.task("forks")
def fork(task):
    calls = [(time.sleep, 0.1)] * 20 + [(use_client,), (time.sleep, 600)]
    children = [multiprocessing.get_context("fork").Process(target=call[0], args=call[1:]) for call in calls]
    for child in children:
        child.start()
    children[-1].terminate()
    for child in children:
        child.join(20)
        child.kill()
    return [child.exitcode for child in children]

asyncio.run(worker.run())
"""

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


class Cluster:
    """Nodes in processes of their own."""

    def __init__(self, size: int) -> None:
        self.directory = tempfile.TemporaryDirectory()
        self.nodes: list[subprocess.Popen[bytes]] = []
        self.urls: list[str] = []
        http, peers = [[free_address() for _ in range(size)] for _ in range(2)]
        environment = os.environ | {"ORCHESTRA_SIMULATED": "true"}
        for number in range(size):
            grpc = free_address()
            self.urls.append(f"http://{grpc}")
            addresses = ["--http", http[number], "--grpc", grpc, "--peer", peers[number]]
            self.log = Path(self.directory.name, f"node-{number}.log")
            data = ["--data-dir", f"node-{number}", "--join", ",".join(peers)]
            command = [os.environ["BINARY"], "node", *data, *addresses]
            with self.log.open("wb") as log:
                node = subprocess.Popen(command, cwd=self.directory.name, env=environment, stdout=log, stderr=log)
                self.nodes.append(node)
        init = [os.environ["BINARY"], "cluster", "init", "--url", f"http://{http[0]}"]
        deadline = time.monotonic() + LIMIT
        while subprocess.run(init, capture_output=True).returncode or not self.is_complete(http[0]):
            if time.monotonic() > deadline:
                raise AssertionError(f"no cluster:\n{self.log.read_text()}")
            time.sleep(0.1)

    def is_complete(self, http: str) -> bool:
        """Whether every node has a vote in every shard, so that any of them may be lost."""
        try:
            with urllib.request.urlopen(f"http://{http}/v1/cluster") as response:
                shards = json.load(response)["shards"].values()
        except urllib.error.HTTPError:
            # The node has no leader yet.
            return False
        return bool(shards) and all(len(shard["voters"]) == len(self.nodes) for shard in shards)

    def stop(self) -> None:
        for node in self.nodes:
            node.kill()
            node.wait()
        self.directory.cleanup()


class Tests(unittest.IsolatedAsyncioTestCase):
    async def cluster(self, size: int) -> Cluster:
        cluster = await asyncio.to_thread(Cluster, size)
        self.addCleanup(cluster.stop)
        return cluster

    async def client(self, cluster: Cluster) -> Client:
        client = Client(*cluster.urls)
        self.addAsyncCleanup(client.close)
        await client.apply_workflow(WORKFLOW)
        return client

    def run_worker(self, worker: Worker) -> "asyncio.Task[None]":
        running = asyncio.create_task(worker.run())
        self.addCleanup(running.cancel)
        return running

    async def test_sessions_are_started_followed_and_steered(self) -> None:
        cluster = await self.cluster(1)
        client = await self.client(cluster)
        worker = Worker(*cluster.urls)
        attempts: list[int] = []

        @worker.task("payments")
        async def charge(task: Task) -> dict[str, object]:
            attempts.append(task.attempt)
            task.progress("charging")
            if task.attempt == 1:
                raise TaskFailed("the bank does not answer", code="no_bank")
            return {"paid": task.input["price"], "key": len(task.idempotency_key) > 8}

        running = self.run_worker(worker)
        session, again = [
            await client.start("order", {"price": "5 €"}, key="order-1", labels={"shop": "north"}) for _ in range(2)
        ]
        self.assertEqual(session, again)
        seen = []
        async for event in client.events(session):
            seen.append(event.type)
            if event.type == "wait_started":
                await client.signal(session, "shipped")
        found = await client.wait(session, LIMIT)
        self.assertEqual((found.status, found.output), ("completed", {"paid": "5 €", "key": True}))
        self.assertEqual((attempts, seen[0], seen[-1]), ([1, 2], "session_started", "session_completed"))
        self.assertIn("step_failed", seen)
        worker.stop()
        await asyncio.wait_for(running, LIMIT)

    async def test_conformance_suite(self) -> None:
        # The debug mode of tests records a traceback for every future.
        asyncio.get_running_loop().set_debug(False)
        cluster = await self.cluster(1)
        client = await self.client(cluster)
        await client.apply_workflow(SUITE["workflow"])
        worker = Worker(*cluster.urls, concurrent_waits=True)
        calls: list[str] = []

        async def part(task: Task, op: dict) -> object:
            calls.append(op["run"])
            number = len(calls)
            if calls.count(op["run"]) <= op.get("fails", 0):
                raise TaskFailed("as the case wants it", code="broken", data=op.get("data"))
            if usage := dict(op.get("usage", {})):
                task.report_usage(Usage(cost_usd=usage.pop("cost_microusd") / 1e6, **usage))
            await asyncio.sleep(op.get("takes", 0) / 1000)
            return await interpret(task, op["inside"]) if "inside" in op else op.get("returns", number)

        async def branches(task: Task, programs: list) -> list[object]:
            order = []

            async def branch(index: int) -> object:
                results = await interpret(task, programs[index])
                order.append(index)
                return results

            results = await asyncio.gather(*map(branch, range(len(programs))))
            return [*results, await task.run("order", lambda: order) == order]

        def wait(task: Task, op: dict):
            timeout = op.get("timeout", 0) / 1000 or None
            if "signal" in op:
                return task.signal(op["signal"], timeout)
            if "call" in op:
                return task.call(queue="payments", input=op["call"], timeout=timeout)
            if "ask" in op:
                return task.ask(op["ask"], op["value"], timeout=timeout)
            return task.sleep(op["sleep"] / 1000)

        def plain(result: object) -> object:
            return [result.decision, result.value, result.reason] if isinstance(result, Decision) else result

        async def decide(session: str, prompt: str, decision: str, **rest: object) -> None:
            while not (
                found := [one async for one in client.inbox() if (one["session"], one["prompt"]) == (session, prompt)]
            ):
                await asyncio.sleep(0.02)
            send = client.reject if decision == "reject" else client.approve
            await send(session, found[0]["step"], digest=found[0]["digest"], **rest)

        async def interpret(task: Task, program: list) -> list[object]:
            results: list[object] = []
            for op in program:
                if op.get("attempt", task.attempt) != task.attempt:
                    continue
                try:
                    if "run" in op:
                        results.append(await task.run(Part(op["run"], kind=op.get("kind", "")), part, task, op))
                    elif "branches" in op:
                        results.append(await branches(task, op["branches"]))
                    elif "renew" in op:
                        await task.renew(op["renew"])
                    elif "any" in op:
                        index, result = await task.wait_any(*(wait(task, one) for one in op["any"]))
                        results.append([index, plain(result)])
                    elif "sleep" in op:
                        await wait(task, op)
                    else:
                        results.append(plain(await wait(task, op)))
                except TimeoutError:
                    results.append(None)
                except TaskFailed as failed:
                    if not op.get("catch"):
                        raise
                    results.append(failed.data if "data" in op else failed.code)
            return results

        @worker.task("payments")
        async def handle(task: Task) -> list[object]:
            return await interpret(task, task.input)

        self.run_worker(worker)
        for case in SUITE["cases"]:
            calls.clear()
            session = await client.start("case", case["program"])
            for payload in case["signals"]:
                await client.signal(session, "go", payload)
            for decision in case.get("decisions", ()):
                await asyncio.wait_for(decide(session, **decision), LIMIT)
            ended = await client.wait(session, LIMIT)
            if case.get("sorted"):
                calls.sort()
            self.assertEqual(ended.error and ended.error["code"], case.get("error"), case["name"])
            self.assertEqual((ended.output, calls), (case["output"], case["calls"]), case["name"])
            used = [ended.details["usage"][name] for name in ("tokens_in", "tokens_out", "cost_microusd")]
            wanted = [case.get("usage", {}).get(name, 0) for name in ("input_tokens", "output_tokens", "cost_microusd")]
            self.assertEqual(used, wanted, case["name"])
            children = [(await client.wait(child, LIMIT)).status for child in await client.children(session)]
            self.assertEqual(sorted(children), case.get("children", []), case["name"])

    async def test_tasks_go_on_with_what_they_have_saved(self) -> None:
        cluster = await self.cluster(1)
        client = await self.client(cluster)
        calls: list[str] = []

        def part(name: str) -> str:
            calls.append(name)
            if name == "broken":
                raise ValueError("no such part")
            return name.upper()

        async def ship(task: Task) -> object:
            both = await asyncio.gather(*(task.run(name, part, name) for name in ("a", "b")))
            try:
                await task.run("broken", part, "broken")
            except TaskFailed as failed:
                both.append(str(failed))
            await task.sleep(0.01)
            if task.attempt == 1:
                raise TaskFailed("unlucky")
            try:
                await task.signal("never", timeout=0.01)
            except TimeoutError:
                both.append(await task.signal("go"))
            await asyncio.gather(task.signal("x"), task.signal("y"))
            return both

        async def run(statuses: set[str]) -> Session:
            worker = Worker(*cluster.urls)
            worker.task("payments")(ship)
            running = self.run_worker(worker)
            while (found := await client.get(session)).status not in statuses:
                await asyncio.sleep(0.02)
            worker.stop()
            await asyncio.wait_for(running, LIMIT)
            return found

        session = await client.start("order", 1)
        await run({"waiting"})
        await client.signal(session, "go", "now")
        found = await run({"failed"})
        assert found.error is not None
        self.assertEqual(found.error["code"], "concurrent_waits")
        self.assertEqual(sorted(calls), ["a", "b", "broken"])
        saved = [event.data["name"] async for event in client.events(session) if event.type == "result_saved"]
        self.assertEqual((sorted(saved[:2]), saved[2]), (["a", "b"], "broken"))

    async def test_a_process_that_dies_or_hangs_within_a_part_loses_only_that_part(self) -> None:
        cluster = await self.cluster(1)
        client = await self.client(cluster)

        async def order(task: Task) -> object:
            return [await task.run(name, lambda: "second worker") for name in ("charge", "mail")]

        for number in (signal.SIGKILL, signal.SIGSTOP):
            session = await client.start(queue="orders", input=1)
            command = [sys.executable, "-c", STUCK_WORKER, cluster.urls[0]]
            first = subprocess.Popen(command, stdout=subprocess.PIPE)
            self.addCleanup(first.communicate)
            self.addCleanup(first.kill)
            assert first.stdout is not None
            line = await asyncio.wait_for(asyncio.to_thread(first.stdout.readline), LIMIT)
            self.assertEqual(line, b"mailing\n")
            first.send_signal(number)
            second = Worker(*cluster.urls)
            second.task("orders")(order)
            running = self.run_worker(second)
            ended = await client.wait(session, LIMIT)
            self.assertEqual(ended.output, ["first worker", "second worker"], number)
            second.stop()
            await asyncio.wait_for(running, LIMIT)

    async def test_a_failed_part_runs_again_with_the_next_attempt(self) -> None:
        cluster = await self.cluster(1)
        client = await self.client(cluster)
        worker = Worker(*cluster.urls)

        @worker.task("payments")
        async def book(task: Task) -> object:
            async def flight() -> str:
                if task.attempt == 1:
                    raise TaskFailed("no seats")
                return "flight"

            async def hotel() -> str:
                # It ends after the handler.
                await asyncio.sleep(0.1)
                return "hotel"

            return await asyncio.gather(task.run("flight", flight), task.run("hotel", hotel))

        self.run_worker(worker)
        session = await client.start("order")
        await client.signal(session, "shipped")
        self.assertEqual((await client.wait(session, LIMIT)).output, ["flight", "hotel"])

    async def test_handlers_without_async_run_in_threads_and_errors_are_reported(self) -> None:
        cluster = await self.cluster(1)
        client = await self.client(cluster)
        worker = Worker(*cluster.urls, capacity=2)
        both = threading.Barrier(2, timeout=LIMIT)

        @worker.task("payments")
        def charge(task: Task) -> object:
            if task.input == "wrong":
                return {1, 2}
            both.wait()
            return task.input

        self.run_worker(worker)
        sessions = [await client.start("order", number) for number in range(2)]
        for session in sessions:
            await client.signal(session, "shipped")
        self.assertEqual([(await client.wait(session, LIMIT)).output for session in sessions], [0, 1])
        failed = await client.wait(await client.start("order", "wrong"), LIMIT)
        assert failed.error is not None
        self.assertEqual((failed.status, failed.error["code"]), ("failed", "malformed_output"))

    async def test_no_outcome_is_lost_whatever_a_handler_does(self) -> None:
        cluster = await self.cluster(1)
        client = await self.client(cluster)
        worker = Worker(*cluster.urls)

        @worker.task("payments")
        async def charge(task: Task) -> object:
            if task.input == "long":
                raise TaskFailed("x" * (8 << 20), permanent=True)
            if task.input == "canceled":
                other = asyncio.create_task(asyncio.sleep(LIMIT))
                other.cancel()
                await other
            if task.input == "exit":
                raise SystemExit
            return "\ud800"

        running = self.run_worker(worker)
        codes = {"long": "failed", "canceled": "canceled", "exit": "exception", "surrogate": "malformed_output"}
        for kind, code in codes.items():
            failed = await client.wait(await client.start("order", kind), LIMIT)
            self.assertEqual((failed.status, (failed.error or {})["code"]), ("failed", code), kind)
        worker.stop()
        await asyncio.wait_for(running, LIMIT)
        with self.assertRaises(RuntimeError):
            await worker.run()

    async def test_workers_and_clients_survive_the_loss_of_their_node(self) -> None:
        cluster = await self.cluster(3)
        client = await self.client(cluster)
        # The worker knows only the node that is about to die.
        worker = Worker(cluster.urls[0])
        started, finish = asyncio.Event(), asyncio.Event()
        runs = 0

        @worker.task("payments")
        async def charge(task: Task) -> object:
            nonlocal runs
            runs += 1
            started.set()
            await finish.wait()
            return task.input

        running = self.run_worker(worker)
        session = await client.start("order", "kept")
        await asyncio.wait_for(started.wait(), LIMIT)
        while len(worker.urls) < 3:
            await asyncio.sleep(0.05)
        cluster.nodes[0].kill()
        finish.set()
        await client.signal(session, "shipped")
        self.assertEqual((await client.wait(session, LIMIT)).output, "kept")
        self.assertEqual(runs, 1)
        worker.stop()
        await asyncio.wait_for(running, LIMIT)

    async def test_tasks_need_no_workflow(self) -> None:
        cluster = await self.cluster(1)
        client = await self.client(cluster)
        worker = Worker(*cluster.urls)
        failures = ["declined"]

        @worker.task("emails")
        async def send(task: Task) -> object:
            if failures:
                raise TaskFailed("no", code=failures.pop(), permanent=True)
            return task.input

        running = self.run_worker(worker)
        session = await client.start(queue="emails", input="hello")
        self.assertEqual((await client.wait(session, LIMIT)).status, "failed")
        await client.retry(session)
        self.assertEqual((await client.wait(session, LIMIT)).output, "hello")
        for _ in range(2):
            await client.delete(session)
        with self.assertRaises(Error) as missing:
            await client.get(session)
        self.assertEqual(missing.exception.code, "not_found")
        worker.stop()
        await asyncio.wait_for(running, LIMIT)

    async def test_forked_children_run_and_take_their_own_signals(self) -> None:
        cluster = await self.cluster(1)
        client = await self.client(cluster)
        process = subprocess.Popen([sys.executable, "-c", FORKING_WORKER, cluster.urls[0]], stderr=subprocess.PIPE)
        self.addCleanup(process.kill)
        # The second task shows that the worker has not taken the child's signal for its own.
        for _ in range(2):
            ended = await client.wait(await client.start(queue="forks"), LIMIT)
            self.assertEqual(ended.output, [0] * 20 + [7, -signal.SIGTERM])
        process.terminate()
        _, logged = await asyncio.to_thread(process.communicate, timeout=LIMIT)
        self.assertEqual(process.returncode, 0)
        self.assertNotIn(b"fork_posix", logged)

    async def test_a_client_works_in_many_loops_and_refuses_values_that_would_change(self) -> None:
        cluster = await self.cluster(1)
        client = await self.client(cluster)

        def requests() -> list[str]:
            return [asyncio.run(client.start(queue="mail", input=number)) for number in range(5)]

        started = await asyncio.wait_for(asyncio.gather(*(asyncio.to_thread(requests) for _ in range(3))), LIMIT)
        self.assertEqual(len({session for sessions in started for session in sessions}), 15)
        self.assertLessEqual(len(client._links), 4)
        session = started[0][0]
        for bad, code in [(1 << 64, "number_too_long"), (float("nan"), "invalid_request"), ({1: 2}, "invalid_request")]:
            value = {"ids": [bad]}
            calls = (
                client.start("order", value),
                client.signal(session, "a", value),
                client.approve(session, value=value),
            )
            for call in calls:
                with self.assertRaisesRegex(Error, r"\$\.ids\[0\]") as refused:
                    await call
                self.assertEqual(refused.exception.code, code)

    async def test_refusals_have_a_code(self) -> None:
        cluster = await self.cluster(1)
        client = await self.client(cluster)
        for call, code in [
            (client.get("ses_00000_00000000000000000000"), "not_found"),
            (client.start("unknown"), "unknown_workflow"),
            (client.apply_workflow("name: x"), "invalid_workflow"),
        ]:
            with self.assertRaises(Error) as refused:
                await call
            self.assertEqual(refused.exception.code, code)
        # Only a router could take the session to its region.
        async with Client(*cluster.urls, region="eu") as elsewhere:
            with self.assertRaises(Error) as refused:
                await elsewhere.start("unknown")
        self.assertEqual(refused.exception.code, "not_supported")
        for urls in [(), ("127.0.0.1:7101",)]:
            with self.assertRaisesRegex(ValueError, "http://127.0.0.1:7101"):
                Client(*urls)
