"""The same few calls through each interface of a node."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any
from urllib.parse import quote, urlsplit

import grpc
from deployment import HERE, WAIT_MS, Deployment
from harness import ENVIRONMENT, LIMIT
from orchestra import BlockingClient, wire

Input = dict[str, Any]


def expect(is_right: object, answer: object) -> None:
    if not is_right:
        raise RuntimeError(f"unexpected answer: {answer!r:.400}")


def pages(read: Callable[[str], tuple[int, str | None]]) -> Iterator[int]:
    """The lengths of a list's pages. `read` takes a cursor, and returns a length and the next cursor."""
    length, cursor = read("")
    yield length
    while cursor:
        length, cursor = read(cursor)
        yield length


class Interface:
    """Each call raises an exception unless it succeeds. An interface overrides those that it has."""

    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment

    def run(self, workflow: str, input: Input) -> None:
        """Runs a session to its end."""
        raise NotImplementedError

    def follow(self, workflow: str, input: Input) -> None:
        """Starts a session, and reads its tokens."""
        raise NotImplementedError

    def count(self, kind: str) -> int:
        """Reads the whole list of `sessions`, `workflows` or `schedules`."""
        raise NotImplementedError

    def search(self, namespace: str, text: str) -> None:
        """Searches agent memory."""
        raise NotImplementedError

    def ask(self, *words: str) -> None:
        """Sends what only this interface has: a method with a path, or the arguments of a command."""
        raise NotImplementedError


class Http(Interface):
    def __init__(self, deployment: Deployment, url: str = "") -> None:
        super().__init__(deployment)
        self.url = url or deployment.url

    def call(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(self.deployment.send(self.url, method, path, body))

    def run(self, workflow: str, input: Input) -> None:
        session = self.call("POST", f"/v1/sessions?wait_ms={WAIT_MS}", {"workflow": workflow, "input": input})
        expect(session["status"] == "completed", session)

    def follow(self, workflow: str, input: Input) -> None:
        session = self.call("POST", "/v1/sessions", {"workflow": workflow, "input": input})
        events = self.deployment.send(self.url, "GET", f"/v1/sessions/{session['id']}/stream")
        expect(b"Done." in events, events[-400:])

    def count(self, kind: str) -> int:
        def read(cursor: str) -> tuple[int, str | None]:
            page = self.call("GET", f"/v1/{kind}{cursor and '?cursor=' + quote(cursor)}")
            return len(page[kind]), page.get("next_cursor")

        return sum(pages(read))

    def search(self, namespace: str, text: str) -> None:
        self.call("POST", f"/v1/memory/{namespace}/search", {"text": text})

    def ask(self, *words: str) -> None:
        method, path = words
        self.deployment.send(self.url, method, path, {} if method == "POST" else None)


class OpenAi(Http):
    def chat(self, workflow: str, input: Input, **options: bool) -> bytes:
        fields = {name: value for name, value in input.items() if name != "prompt"}
        body = {"model": workflow, "messages": [{"role": "user", "content": input.get("prompt", "Go.")}]}
        return self.deployment.send(self.url, "POST", "/v1/chat/completions", body | fields | options)

    def run(self, workflow: str, input: Input) -> None:
        self.chat(workflow, input)

    def follow(self, workflow: str, input: Input) -> None:
        events = self.chat(workflow, input, stream=True)
        expect(b"[DONE]" in events, events[-400:])

    def count(self, kind: str) -> int:
        return len(self.call("GET", "/v1/models")["data"])


class Mcp(Http):
    def rpc(self, method: str, **params: object) -> Any:
        answer = self.call("POST", "/mcp", {"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        expect("result" in answer and not answer["result"].get("isError"), answer)
        return answer["result"]

    def run(self, workflow: str, input: Input) -> None:
        self.rpc("tools/call", name=workflow, arguments=input)

    def count(self, kind: str) -> int:
        def read(cursor: str) -> tuple[int, str | None]:
            page = self.rpc("tools/list", **({"cursor": cursor} if cursor else {}))
            return len(page["tools"]), page.get("nextCursor")

        return sum(pages(read))


class CommandLine(Interface):
    def command(self, *words: str) -> str:
        command = [str(self.deployment.program), *words, "--url", self.deployment.url]
        ended = subprocess.run(
            command, cwd=self.deployment.directory, env=ENVIRONMENT, input=b"", capture_output=True, timeout=LIMIT
        )
        expect(ended.returncode == 0, ended.stderr[-400:])
        return ended.stdout.decode()

    def start(self, workflow: str, input: Input, *options: str) -> str:
        (self.deployment.directory / "input.json").write_text(json.dumps(input))
        return self.command("start", "--workflow", workflow, "--input", "@input.json", *options)

    def run(self, workflow: str, input: Input) -> None:
        self.start(workflow, input, "--wait")

    def follow(self, workflow: str, input: Input) -> None:
        self.command("sessions", "stream", self.start(workflow, input).split()[0])

    def count(self, kind: str) -> int:
        return len(self.command(kind, "list", *["--limit", "1000000"] * (kind == "sessions")).splitlines())

    def search(self, namespace: str, text: str) -> None:
        self.command("memory", "search", namespace, text)

    def ask(self, *words: str) -> None:
        self.command(*(word.replace("NEW", os.urandom(8).hex()) for word in words))


class Python(Interface):
    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment)
        self.client = deployment.stack.enter_context(BlockingClient(deployment.grpc, token=""))

    def run(self, workflow: str, input: Input) -> None:
        self.client.run(workflow, input, timeout=LIMIT)

    def follow(self, workflow: str, input: Input) -> None:
        list(self.client.stream(self.client.start(workflow, input)))

    def count(self, kind: str) -> int:
        return len(list(self.client.schedules.list() if kind == "schedules" else getattr(self.client, kind)()))

    def search(self, namespace: str, text: str) -> None:
        self.client.memory.search(namespace, text)


class TypeScript(Interface):
    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment)
        command, pipe = ["node", str(HERE / "sdk.mjs"), "call", deployment.grpc], subprocess.PIPE
        process = subprocess.Popen(command, env=ENVIRONMENT | deployment.environment, stdin=pipe, stdout=pipe)
        deployment.stack.enter_context(process)
        deployment.stack.callback(process.kill)
        deployment.clients.append(process.pid)
        assert process.stdin and process.stdout
        self.requests, self.replies = process.stdin, process.stdout
        # Its start must not count towards the first job.
        self.count("workflows")

    def call(self, *words: object) -> Any:
        self.requests.write(json.dumps(words).encode() + b"\n")
        self.requests.flush()
        reply = json.loads(self.replies.readline())
        expect("error" not in reply, reply)
        return reply.get("result")

    def run(self, workflow: str, input: Input) -> None:
        self.call("run", workflow, input)

    def follow(self, workflow: str, input: Input) -> None:
        self.call("follow", workflow, input)

    def count(self, kind: str) -> int:
        return int(self.call("count", kind))

    def search(self, namespace: str, text: str) -> None:
        self.call("search", namespace, text)


class Grpc(Interface):
    """One call for each request, whereas the SDKs start sessions over a stream."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment)
        channel = grpc.insecure_channel(urlsplit(deployment.grpc).netloc, [("grpc.enable_http_proxy", 0)])
        self.channel = deployment.stack.enter_context(closing(channel))

    def call(self, method: str, **fields: object) -> Any:
        request, response = (getattr(wire, method + part) for part in ("Request", "Response"))
        send = self.channel.unary_unary(f"/orchestra.v1.SessionService/{method}")
        return response.FromString(send(request(**fields).SerializeToString(), timeout=2 * LIMIT))

    def run(self, workflow: str, input: Input) -> None:
        session = self.call("StartSession", workflow=workflow, input_json=json.dumps(input), wait_ms=WAIT_MS)
        expect(session.status == "completed", session)

    def follow(self, workflow: str, input: Input) -> None:
        session = self.call("StartSession", workflow=workflow, input_json=json.dumps(input))
        send = self.channel.unary_stream("/orchestra.v1.SessionService/StreamSession")
        list(send(wire.StreamSessionRequest(id=session.id).SerializeToString(), timeout=LIMIT))

    def count(self, kind: str) -> int:
        def read(cursor: str) -> tuple[int, str | None]:
            page = self.call(f"List{kind.title()}", **({"cursor": cursor} if cursor else {}))
            return len(getattr(page, kind)), getattr(page, "next_cursor", None)

        return sum(pages(read))


INTERFACES: dict[str, Callable[[Deployment], Interface]] = {
    "HTTP": Http,
    "router": lambda deployment: Http(deployment, deployment.router),
    "HTTP with TLS": Http,
    "command line": CommandLine,
    "Python": Python,
    "TypeScript": TypeScript,
    "TypeScript with TLS": TypeScript,
    "gRPC": Grpc,
    "OpenAI": OpenAi,
    "MCP": Mcp,
}
"""Those with `TLS` in their name get a node with certificates."""
