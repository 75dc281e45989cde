"""The jobs, in groups that share a node and a size. A job that says `among` stays the same while the node fills."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from typing import Any, NamedTuple

from deployment import WAIT_MS, Deployment
from interfaces import INTERFACES, Input, Interface, expect

Step = dict[str, Any]

ALL = tuple(INTERFACES)
NATIVE = tuple(name for name in ALL if name not in ("OpenAI", "MCP"))
WITHOUT_GRPC = tuple(name for name in NATIVE if name != "gRPC")
HTTP = ("HTTP", "router", "HTTP with TLS")


class Job(NamedTuple):
    name: str
    through: Sequence[str]
    work: Callable[[Interface, Any], object]
    """What is timed. Each run gets a result of `make`."""
    make: Callable[[Deployment, int], Any] = lambda deployment, size: size


class Group(NamedTuple):
    size: int
    """The smaller one."""
    jobs: Sequence[Job]
    fill: Callable[[Deployment, range], object] | None = None
    """Stores the things with these numbers. Each size then has a node of its own."""
    has_workers: bool = False

    def prepare(self, deployment: Deployment, size: int) -> None:
        for name, steps in WORKFLOWS.items():
            apply(deployment, name, steps, **({"conversation": {"name": "{{ input.text }}"}} if name == "chat" else {}))
        if self.fill:
            self.fill(deployment, range(size))
            # A node keeps the last rows that it has written in memory, which would be all of the smaller size.
            deployment.restart()
        if self.has_workers:
            deployment.start_workers()


def apply(deployment: Deployment, name: str, steps: list[Step], **more: object) -> None:
    defaults = {"prompt": ("string", "Go."), "text": ("string", ""), "items": ("any", []), "count": ("integer", 0)}
    inputs = {field: {"type": kind, "default": value} for field, (kind, value) in defaults.items()}
    workflow = {"name": name, "expose": ["openai", "mcp"], "inputs": inputs, "steps": steps, **more}
    deployment.call("POST", "/v1/workflows", workflow)


def agent(**more: object) -> Step:
    return {"id": "ask", "agent": {"role": "default", "prompt": "{{ input.prompt }}", **more}}


def over_items(step: Step, id: str = "each") -> Step:
    return {"id": id, "map": {"items": "input.items", "parallel": 32, "steps": [{**step, "id": f"{id}_item"}]}}


READ = {"name": "read", "description": "Reads a page.", "arguments": {"type": "object"}}
WORKFLOWS: dict[str, list[Step]] = {
    "plain": [{"id": "v", "value": "input.count"}],
    "echo": [{"id": "v", "value": "input.items"}],
    "approval": [{"id": "v", "value": "input.text"}, {"id": "w", "wait": {"approval": "v"}}],
    "ask": [agent()],
    "chat": [agent(conversation=True)],
    "turns": [agent(turns=1000, tools=[{**READ, "steps": [{"id": "page", "value": "input.text"}]}])],
    "loop": [
        {
            "id": "again",
            "loop": {
                "until": "iteration >= input.count",
                "max_iterations": 10_000,
                "steps": [{"id": "v", "value": "1"}],
            },
        }
    ],
    "copies": [over_items({"value": "item"})],
    "expressions": [over_items({"value": "item + string(index)"})],
    "indexes": [over_items({"value": "input.items[size(input.items) - 1 - index]"})],
    "joins": [over_items({"value": "item + '!'"}, "first"), over_items({"value": "steps.first.output[index]"})],
    "timers": [over_items({"wait": {"for": "5ms"}})],
    "asks": [over_items(agent())],
    "children": [over_items({"child": {"workflow": "plain", "input": "{'text': item}"}})],
    "tasks": [over_items({"task": {"queue": "python", "input": "{'prompt': item, 'count': 0}"}})],
    **{queue: [{"id": "t", "task": {"queue": queue, "input": "input"}}] for queue in ("python", "typescript")},
}


def words(length: int) -> str:
    """A text of about that many bytes, of words that rarely repeat."""
    return secrets.token_bytes(4 * (length // 9 + 1)).hex(" ", 4)


def items(length: int = 1) -> Callable[[int], Input]:
    return lambda count: {"items": [words(length) for _ in range(count)]}


def objects(ten_thousands: int) -> Input:
    # All numbers have as many digits, or the larger job would have more than ten times the bytes.
    first = 100_000 + secrets.randbelow(800_000)
    return {"items": [{"n": first + n} for n in range(ten_thousands * 10_000)]}


def session(name: str, workflow: str, input: Callable[[int], Input], through: Sequence[str] = HTTP) -> Job:
    return Job(name, through, lambda client, made: client.run(workflow, made), lambda _, size: input(size))


def request(name: str, line: str, make: Callable[[Deployment, int], object] = lambda deployment, size: "") -> Job:
    """`line` is a method with a path, or a command. `ID` in it is the result of `make`, and `NEW` a new name."""
    through = ("HTTP",) if line.startswith(("GET", "POST")) else ("command line",)
    return Job(name, through, lambda client, made: client.ask(*line.replace("ID", made).split()), make)


def listing(kind: str, through: Sequence[str]) -> Job:
    return Job(f"list of {kind}", through, lambda client, size: expect((n := client.count(kind)) >= size, n))


def afterwards(size: int, name: str, workflow: str, input: Callable[[int], Input]) -> Group:
    """What people do with a session that has ended."""

    @cache
    def ended(deployment: Deployment, size: int) -> object:
        body = {"workflow": workflow, "input": input(size)}
        started = deployment.call("POST", f"/v1/sessions?wait_ms={WAIT_MS}", body)
        expect(started["status"] == "completed", started)
        return started["id"]

    lines = {"read": "GET /v1/sessions/ID", "fork": "POST /v1/sessions/ID/fork", "export": "export ID"}
    lines |= {command: f"sessions {command} ID" for command in ("events", "profile", "calls", "stream")}
    jobs = [request(f"{name}: {what}", line, ended) for what, line in lines.items()]
    return Group(size, jobs, lambda deployment, numbers: ended(deployment, len(numbers)))


def one_more(among: str) -> list[Job]:
    return [
        session(f"a session among {among}", "plain", lambda _: {}, ("HTTP", "MCP")),
        request(f"metrics among {among}", "GET /metrics"),
    ]


def turns(count: int) -> Input:
    return {"prompt": f"turns={count}", "text": words(4096)}


def converse(client: Interface, messages: int) -> None:
    name = secrets.token_hex(8)
    for _ in range(messages):
        client.run("chat", {"prompt": words(400), "text": name})


def follow_together(client: Interface, followers: int) -> None:
    id = client.deployment.call("POST", "/v1/sessions", {"workflow": "ask", "input": {"prompt": "tokens=300"}})["id"]
    with ThreadPoolExecutor(followers) as threads:
        list(threads.map(lambda _: client.ask("GET", f"/v1/sessions/{id}/stream"), range(followers)))


def drain(client: Interface, starts: list[object]) -> None:
    client.deployment.start_all(starts)
    client.deployment.settle()


def backlog(name: str, start: Callable[[int], object]) -> Job:
    return Job(name, ("HTTP",), drain, lambda _, size: [start(number) for number in range(size)])


def handler(name: str, kind: str, queue: str) -> Job:
    return session(f"{name} of a {queue} handler", queue, lambda count: {"prompt": kind, "count": count}, ("HTTP",))


@cache
def chain(deployment: Deployment, length: int) -> str:
    steps = [{"id": f"s{n}", "value": f"steps.s{n - 1}.output" if n else "1"} for n in range(length)]
    apply(deployment, f"chain-{length}", steps)
    return f"chain-{length}"


def store_sessions(deployment: Deployment, numbers: range) -> None:
    deployment.start_all(
        {"workflow": "plain" if n % 10 else "approval", "input": {"text": words(200)}, "labels": {"n": str(n)}}
        for n in numbers
    )
    deployment.settle()


def store_records(deployment: Deployment, numbers: range) -> None:
    for first in range(0, len(numbers), 64):
        records = [{"key": str(n), "content": f"note word{n % 100} {words(400)}"} for n in numbers[first : first + 64]]
        deployment.call("POST", "/v1/memory/notes/records", {"records": records})


def store_workflows(deployment: Deployment, numbers: range) -> None:
    for number in numbers:
        apply(deployment, f"w{number}", WORKFLOWS["ask"])


def store_schedules(deployment: Deployment, numbers: range) -> None:
    for number in numbers:
        deployment.call("PUT", f"/v1/schedules/s{number}", {"cron": "0 0 29 2 *", "workflow": "plain", "input": {}})


GROUPS = [
    Group(
        10, [session("agent turns of 4 KiB", "turns", turns, ALL), Job("followers of a stream", HTTP, follow_together)]
    ),
    afterwards(10, "agent turns", "turns", turns),
    Group(20, [Job("messages of a conversation", ALL, converse)]),
    Group(200, [Job("tokens", (*NATIVE, "OpenAI"), lambda client, n: client.follow("ask", {"prompt": f"tokens={n}"}))]),
    Group(1000, [session("map items", "copies", items(), ALL)]),
    afterwards(1000, "map items", "copies", items()),
    Group(
        100,
        [
            session("map items with an expression", "expressions", items(1000)),
            session("map items with a computed index", "indexes", items(1000)),
            session("map items that look into an earlier map", "joins", items()),
            session("map items that wait", "timers", items()),
            session("map items with an agent", "asks", items()),
            session("children", "children", items(), ALL),
            session("iterations of a loop", "loop", lambda count: {"count": count}),
            Job("steps of a workflow", HTTP, lambda client, name: client.run(name, {}), chain),
            backlog("sessions in line for a lock", lambda _: {"workflow": "ask", "input": {}, "lock_key": "one"}),
        ],
    ),
    Group(
        50,
        [
            *(
                handler(name, kind, queue)
                for name, kind in (("parts", "parts"), ("parts with sleeps", "sleeps"), ("children", "children"))
                for queue in ("python", "typescript")
            ),
            session("map items with a task", "tasks", items()),
            backlog("tasks with fairness keys", lambda n: {"workflow": "python", "input": {}, "fairness_key": str(n)}),
        ],
        has_workers=True,
    ),
    Group(
        1,
        [
            # The result of an MCP tool has at most 8 MiB.
            session("text in and out, in 768 KiB", "echo", lambda size: {"items": words(size * 768 << 10)}, ALL),
            session("10,000s of objects in", "plain", objects, ALL),
        ],
    ),
    Group(
        2000,
        [
            listing("sessions", NATIVE),
            request("first page among sessions", "GET /v1/sessions"),
            request("a label among sessions", "sessions list --label n=1"),
            request("a text among sessions", "sessions list --text absent"),
            request("inbox", "inbox"),
            request("statistics of sessions", "sessions stats --limit 1000000"),
            request("export of all sessions", "export"),
            request("backup", "backup create --to NEW"),
            *one_more("sessions"),
        ],
        store_sessions,
    ),
    Group(
        1000,
        [
            Job("search among records", WITHOUT_GRPC, lambda client, _: client.search("notes", "note word1")),
            request("export of records", "memory export notes"),
        ],
        store_records,
    ),
    Group(100, [listing("workflows", ALL), *one_more("workflows")], store_workflows),
    Group(100, [listing("schedules", WITHOUT_GRPC), *one_more("schedules")], store_schedules),
    Group(
        100,
        [request("list of queues", "GET /v1/queues"), *one_more("queues")],
        lambda deployment, numbers: deployment.start_all({"queue": f"q{number}"} for number in numbers),
    ),
]
