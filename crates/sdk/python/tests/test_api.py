"""Tests of the whole API, written as a user would: for pytest, with the SDK's fixtures, on one real node."""

import asyncio
import concurrent.futures
import inspect
import json
import pickle
import time
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Annotated, Literal
from unittest import mock

import pydantic
import pytest

from orchestra import (
    BlockingClient,
    BlockingHandle,
    Budget,
    Client,
    Error,
    MemorySettings,
    NewRecord,
    Part,
    ScheduleSettings,
    SessionFailed,
    SessionHandle,
    Start,
    TaskFailed,
    Usage,
    Worker,
    blocking,
    current_task,
    errors,
)
from orchestra.memory import Memory
from orchestra.schedules import Schedules
from orchestra.starter import Starter

LIMIT = 60


@dataclass
class Trip:
    city: str
    nights: int = 1


class Quote(pydantic.BaseModel):
    trip: Trip
    euros: float


@dataclass
class Route:
    stop: str
    then: "Route | None" = None


class Declined(ValueError):
    def __init__(self, *, status):
        super().__init__(f"declined with {status}")
        self.status = status


def until(find):
    deadline = time.monotonic() + LIMIT
    while not (found := find()):
        assert time.monotonic() < deadline
        time.sleep(0.02)
    return found


@pytest.fixture
def worker():
    return Worker("http://elsewhere.invalid:7101", capacity=64)


def test_a_trip_is_quoted_approved_and_paid_a_month_later(orchestra_node, orchestra_client, worker):
    @worker.task("quotes")
    def quote(task):
        trip = task.input_as(Trip)
        return Quote(trip=trip, euros=80.0 * trip.nights)

    @worker.task("trips")
    async def trip(task):
        quoted = await task.call(queue="quotes", input=task.input, returns=Quote)
        decision = await task.ask("Book it?", quoted)
        await task.sleep(timedelta(days=30))
        index, _ = await task.wait_any(task.signal("canceled"), task.sleep(timedelta(days=1)))
        assert index == 1 and decision.approved
        return decision.value.trip

    with orchestra_node.serve(worker):
        session = orchestra_client.submit(queue="trips", input=Trip("Oslo", 2))
        [question] = until(lambda: list(orchestra_client.inbox()))
        assert (question["prompt"], question["value"]["euros"]) == ("Book it?", 160)
        with pytest.raises(Error):
            session.approve(question["step"], digest="0" * 64)
        session.approve(value=Quote(trip=Trip("Oslo", 3), euros=200), digest=question["digest"])
        assert session.result(returns=Trip, timeout=LIMIT) == Trip("Oslo", 3)
        with pytest.raises(SessionFailed, match=r"\$.nights: expected int") as failed:
            orchestra_client.run(queue="quotes", input={"city": "Oslo", "nights": "two"})
    assert (failed.value.code, failed.value.status) == ("malformed_input", "failed")
    assert pickle.loads(pickle.dumps(failed.value)).session == failed.value.session
    assert [event.type for event in session.events()][-1] == "session_completed"
    assert orchestra_client.audit(session.id).intact
    assert [child.id for child in orchestra_client.sessions(parent=session.id)] == orchestra_client.children(session.id)


def test_exceptions_and_usage_outlast_a_wait(orchestra_node, orchestra_client, worker):
    seen = []

    async def ask_model(error):
        for model in ("first", "second"):
            current_task().report_usage(Usage(model=model, input_tokens=10, output_tokens=1, cost_usd=0.5))
        if error:
            raise error

    @worker.task("models")
    async def handler(task):
        await task.run(Part("model", input={"question": "?"}), ask_model, None)
        for error in (Declined(status=402), FileNotFoundError(2, "no such file", "a.txt")):
            try:
                await task.run(Part("model", raises=(Exception,)), ask_model, error)
            except (Declined, OSError) as caught:
                seen.append((type(caught), str(caught), vars(caught)))
        await task.sleep(3600)
        await task.run("last", ask_model, TaskFailed("no", permanent=True))

    with orchestra_node.serve(worker):
        ended = orchestra_client.submit(queue="models").wait(LIMIT)
    assert seen[:2] == seen[2:] and seen[0] == (Declined, "declined with 402", {"status": 402})
    usage = ended.details["usage"]
    assert (ended.status, usage["tokens_in"], usage["cost_microusd"]) == ("failed", 80, 4_000_000)


def test_a_function_is_the_tool_of_an_agent(orchestra_node, orchestra_client, worker):
    @worker.tool("travel")
    def book(trip: Trip, seat: Annotated[Literal["aisle", "window"], "Where to sit."] = "aisle") -> Quote:
        """Books a trip."""
        if trip.nights > 9:
            raise ValueError("too long")
        return Quote(trip=trip, euros=len(seat))

    @worker.tool("travel", name="plan")
    async def plan_route(route: Route): ...

    def call(arguments):
        step = {"id": "a", "mcp": {"queue": "travel", "tool": "book", "arguments": json.dumps(arguments)}}
        return orchestra_client.run(source=json.dumps({"name": "call", "steps": [step]}), timeout=LIMIT)

    with orchestra_node.serve(worker):
        assert call({"trip": {"city": "Oslo"}, "seat": "window"}) == {"trip": {"city": "Oslo", "nights": 1}, "euros": 6}
        for arguments, text in [({"trip": {"city": "", "nights": 10}}, "too long"), ({"trip": 1}, "expected Trip")]:
            with pytest.raises(SessionFailed, match=f"tool_error.*{text}"):
                call(arguments)
        listed = orchestra_client.run(queue="travel", input={"list": True})
        agent = {"role": "agent", "prompt": "Book.", "tools": [{"mcp": {"queue": "travel", "tools": ["book", "plan"]}}]}
        session = orchestra_client.submit(source=json.dumps({"name": "desk", "steps": [{"id": "a", "agent": agent}]}))
        session.wait(LIMIT)
    assert "book" in json.dumps(next(orchestra_client.calls(session.id))["request"]["tools"])
    schema = listed["book"]["arguments"]
    assert (listed["book"]["description"], schema["required"]) == ("Books a trip.", ["trip"])
    assert schema["properties"]["seat"] == {
        "type": "string",
        "enum": ["aisle", "window"],
        "description": "Where to sit.",
    }
    assert listed["plan"]["arguments"]["$defs"]["Route"]["properties"]["then"]["anyOf"][0] == {"$ref": "#/$defs/Route"}


def test_many_runs_share_a_stream_and_outlast_the_node(orchestra_node, worker):
    @worker.task("echo")
    async def echo(task):
        if task.input == 70 and not has_crashed:
            has_crashed.append(True)
            await asyncio.to_thread(lambda: (orchestra_node.kill(), orchestra_node.start()))
        return task.input

    has_crashed = []
    receive = mock.patch.object(Starter, "_receive", autospec=True, side_effect=Starter._receive)
    with orchestra_node.serve(worker), orchestra_node.client(skips_time=False) as client, receive as received:
        with concurrent.futures.ThreadPoolExecutor(25) as threads:
            outputs = threads.map(lambda n: client.run(queue="echo", input=n, labels={"test": "many"}), range(100))
            assert list(outputs) == list(range(100))
        assert len(list(client.sessions(label="test=many", status="completed"))) == 100
        assert has_crashed and received.call_count > 50
        first, unknown, again = client.start_many(
            [Start(queue="echo", key="k"), Start("none"), Start(queue="echo", key="k")]
        )
        assert first == again and isinstance(unknown, errors.UnknownWorkflow)


def test_a_result_that_is_late_leaves_its_session_alone(orchestra_node, orchestra_client):
    with pytest.raises(TimeoutError, match=r"session ses_\w+ has not ended") as late:
        orchestra_client.run(queue="nobody", timeout=0.05, at=datetime.now(timezone.utc))
    session = orchestra_client.session(str(late.value).split()[1])
    assert "nobody" in json.dumps(orchestra_client.describe(session.id))
    fork = orchestra_client.fork(session.id, at=0)
    session.cancel("too late")
    with pytest.raises(SessionFailed) as canceled:
        session.result()
    assert canceled.value.status == "canceled" and not fork.get().has_ended


def test_memory(orchestra_client):
    memory = orchestra_client.memory
    settings = memory.configure("notes", MemorySettings(retention=timedelta(days=900))).settings
    assert settings.retention == timedelta(days=900)
    for start in range(0, 120, 60):
        memory.write("notes", [NewRecord(key=f"n{n:03}", content=f"word{n}") for n in range(start, start + 60)])
    [key] = memory.write("notes", [NewRecord(content="tea, no milk", metadata={"about": "Zoë"}, if_version=0)])
    [found] = memory.search("notes", "tea", metadata={"about": "Zoë"}).records
    assert (found.key, found.metadata, len(list(memory.records("notes", prefix="n")))) == (key, {"about": "Zoë"}, 120)
    after = memory.changes("notes").next
    with pytest.raises(errors.Conflict):
        memory.delete("notes", key, if_version=found.version + 1)
    memory.delete("notes", key)
    assert [(change.key, change.record) for change in memory.changes("notes", after=after).changes] == [(key, None)]
    with pytest.raises(errors.NotFound):
        memory.get("notes", key)
    assert memory.copy("notes", "copy").records == 120 == memory.usage("notes")[-1].records
    memory.delete_namespace("notes")
    assert [namespace.name for namespace in memory.namespaces()] == ["copy"]


def test_a_description_has_the_steps_of_all_pages(orchestra_client):
    client = orchestra_client
    steps = [{"id": f"w{number}", "after": [], "wait": {"signal": "never"}} for number in range(4)]
    wide = {"id": "m", "map": {"items": "input", "parallel": 256, "steps": steps}}
    client.apply_workflow(json.dumps({"name": "wide", "steps": [wide]}))
    session = client.submit("wide", list(range(256))).id
    until(lambda: len(client.describe(session)["coming"]) == 1024)
    client.cancel(session)


def test_schedules_workflows_budgets_and_queues(orchestra_node, orchestra_client):
    client = orchestra_client
    source = "{name: nightly, steps: [{id: a, value: input}]}"
    client.apply_workflow(source)
    assert client.workflow("nightly").source == source and "nightly" in [one.name for one in client.workflows()]
    budget = Budget(cost_usd=1.5, duration=timedelta(hours=1))
    settings = ScheduleSettings(
        cron="0 3 * * *", time_zone="UTC", workflow="nightly", input={"n": 1}, labels={"a": "b"}, budget=budget
    )
    assert client.schedules.set("nightly", settings).settings == settings
    orchestra_node.skip(timedelta(days=1))
    assert client.result(until(lambda: client.schedules.get("nightly").session)) == {"n": 1}
    assert client.schedules.pause("nightly").paused and not client.schedules.resume("nightly").paused
    client.schedules.delete("nightly")
    assert list(client.schedules.list()) == []

    client.set_budget("default", cost_usd=1000)
    client.set_budget("default", tokens=10**9)
    assert [one["cost_microusd"] for one in client.budgets()] == [1_000_000_000]
    client.remove_budget("default")
    client.limit_queue("slow", 1, per=timedelta(seconds=3))
    client.limit_queue("slow", 2)
    assert [(one["limit"], one["per_ms"]) for one in client.queues() if one["queue"] == "slow"] == [(2, 3000)]
    with pytest.raises(errors.NotFound):
        client.request("GET", "/v1/conversations/none")


def test_the_http_port_names_the_right_one(orchestra_node):
    port = orchestra_node.url.rpartition(":")[2]
    with BlockingClient(orchestra_node.http_url) as client, pytest.raises(Error, match=f"HTTP port.*{port}"):
        client.start(queue="q")
    worker = Worker(orchestra_node.http_url)
    worker.task("q")(print)
    with pytest.raises(Error, match=f"HTTP port.*{port}"):
        asyncio.run(worker.run(handle_signals=False))


def test_the_blocking_classes_lack_nothing():
    pairs = {Client: BlockingClient, SessionHandle: BlockingHandle}
    pairs |= {Memory: blocking.BlockingMemory, Schedules: blocking.BlockingSchedules}
    for kind, twin in pairs.items():
        names = [name for name, _ in inspect.getmembers(kind) if not name.startswith("_") and name != "client"]
        assert [name for name in names if not hasattr(twin, name)] == []
