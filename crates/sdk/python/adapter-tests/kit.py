"""What the tests share. As a program, a worker for the agent of one framework: `kit.py FRAMEWORK URL QUEUE`."""

import asyncio
import contextlib
import importlib
import json
import subprocess
import sys
import uuid

import harness

from orchestra import Worker

FRAMEWORKS = ["pydantic_ai", "openai_agents", "langchain", "google_adk"]
LIMIT = harness.LIMIT


def wait_until(condition):
    return harness.wait_until("a condition", condition)


def new_name():
    return f"q{uuid.uuid4().hex}"


def script(*turns):
    return json.dumps(turns)


def lookup(key):
    return ["lookup", {"key": key}]


def refund(order):
    return ["refund", {"order": order}]


def desk(framework):
    return importlib.import_module(f"desk_{framework}")


def worker_of(url, queue, work):
    """Its handler waits once `work` is done, and so goes through it again with saved results."""

    async def handle(task):
        output = await work(task.input)
        assert output == await task.run("first", lambda: output)
        await task.sleep(0.001)
        return output

    worker = Worker(url)
    worker.task(queue)(handle)
    return worker


@contextlib.contextmanager
def session_of(node, client, work, input=None):
    queue = new_name()
    with node.serve(worker_of(node.url, queue, work)):
        yield client.submit(queue=queue, input=input)


def result_of(node, client, work, input=None):
    with session_of(node, client, work, input) as session:
        return session.result(timeout=LIMIT)


def questions(client, session, count):
    """Waits until a session has this many open questions."""

    def find():
        found = client.get(session.id)
        assert not found.has_ended, found
        asked = [question for question in client.inbox() if question["session"] == session.id]
        return asked if len(asked) == count else None

    return wait_until(find)


def saved(client, session):
    """The events of the parts that a session has saved so far."""
    events = client.request("GET", f"/v1/sessions/{session.id}/events?limit=500")["events"]
    return [event for event in events if event["type"] == "result_saved"]


@contextlib.contextmanager
def process(*arguments, **options):
    started = subprocess.Popen([sys.executable, *arguments], **options)
    try:
        yield started
    finally:
        started.kill()
        started.wait()


if __name__ == "__main__":
    framework, url, queue = sys.argv[1:]
    asyncio.run(worker_of(url, queue, desk(framework).run).run())
