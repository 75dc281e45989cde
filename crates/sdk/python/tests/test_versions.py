"""Versions of workers, and replays of stored sessions, against a real node."""

import asyncio
import time

import pytest
from test_sdk import LIMIT

from orchestra import Part, Repeat, TaskFailed, Worker, replay


def desk(url, calls, agent="desk", version=None):
    worker = Worker(url, version=version)

    def answer(text):
        calls.append(text)
        # So that the results need several pages.
        return "x" * (3 << 20)

    @worker.task("desk")
    async def chat(task):
        for turn in range(task.input):
            await task.run(Part(agent, kind="model"), answer, f"{version} {turn}")
        return await task.signal("end")

    return worker


def until_waiting(session):
    deadline = time.monotonic() + LIMIT
    while session.get().status != "waiting":
        assert time.monotonic() < deadline, "the session does not wait"
        time.sleep(0.02)
    return session


@pytest.fixture
def node(orchestra_node):
    return orchestra_node


def test_a_replay_lists_what_new_code_would_repeat_and_runs_nothing(node, orchestra_client):
    calls = []
    with node.serve(desk(node.url, calls)):
        session = until_waiting(orchestra_client.submit(queue="desk", input=2))
    assert asyncio.run(replay(desk(node.url, calls), session)) == []
    found = asyncio.run(replay(desk(node.url, calls, "renamed"), session.id))
    assert found == [Repeat(session.id, "task", "renamed", "model", ("desk", "desk#2"))]
    broken = Worker(node.url)
    broken.task("desk")(lambda task: task.input["missing"])
    with pytest.raises(TaskFailed, match=session.id):
        asyncio.run(replay(broken, session))
    with pytest.raises(ValueError, match="nothing was checked"):
        asyncio.run(replay(Worker(node.url), session))
    assert calls == ["None 0", "None 1"]


def test_a_session_stays_with_its_version(node, orchestra_client):
    calls = []
    with node.serve(desk(node.url, calls, version="1")):
        old = until_waiting(orchestra_client.submit(queue="desk", input=1))
    with node.serve(desk(node.url, calls, "renamed", version="2")):
        old.signal("end", "old")
        until_waiting(orchestra_client.submit(queue="desk", input=1))
        assert old.get().status == "running"
        with node.serve(desk(node.url, calls, version="1")):
            assert old.result(timeout=LIMIT) == "old"
    assert calls == ["1 0", "2 0"]
