"""A vendor on loopback whose answers follow from the last message, and which remembers its requests."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from harness import LIMIT

USAGE = {"prompt_tokens": 11, "completion_tokens": 7, "prompt_tokens_details": {"cached_tokens": 3}}
ERRORS = {"limited": (429, "rate_limit_exceeded"), "long": (400, "context_length_exceeded")}


class Vendor(ThreadingHTTPServer):
    """The model `down` always fails. An answer to `hold …` stops after its first word until `released` is set."""

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/v1/"
        self.requests: list[Any] = []
        self.released = threading.Event()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def asked(self, text: str) -> list[Any]:
        """The requests whose last message begins with a text."""
        return [body for body in self.requests if body["messages"][-1]["content"].startswith(text)]

    def deltas(self, body: Any) -> Iterator[tuple[dict[str, Any], str | None]]:
        last = body["messages"][-1]
        text = last["content"]
        if "tools" in body and last["role"] == "user":
            # Any other tool is one through which a framework asks for structured output.
            name = body["tools"][0]["function"]["name"]
            arguments = '{"city": "Oslo"}' if name == "weather" else '{"degrees": 4}'
            call = {"index": 0, "id": "a", "function": {"name": name, "arguments": arguments}}
            calls = [call, call | {"index": 1, "id": "b"}] if text == "twice" else [call]
            yield {"tool_calls": calls}, "tool_calls"
        elif "response_format" in body:
            # Only after a correction does the answer satisfy the schema.
            yield {"content": '{"degrees": 4}' if "could not be used" in text else '{"degrees": "cold"}'}, "stop"
        else:
            yield {"content": "echo: "}, None
            if text.startswith("hold"):
                self.released.wait(LIMIT)
            if text == "break":
                return
            yield {"content": text}, "length" if body.get("max_tokens") == 1 else "stop"


class _Handler(BaseHTTPRequestHandler):
    server: Vendor

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if self.path.endswith("embeddings"):
            data = [{"index": index, "embedding": [len(text), 0.1]} for index, text in enumerate(body["input"])]
            return self._send(200, {"data": data, "usage": {"prompt_tokens": 5}})
        self.server.requests.append(body)
        error = (503, "overloaded") if body["model"] == "down" else ERRORS.get(body["messages"][-1]["content"])
        if error:
            return self._send(error[0], {"error": {"code": error[1], "message": "as scripted"}})
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.end_headers()
        with suppress(ConnectionError):
            for delta, reason in self.server.deltas(body):
                chunk = {"choices": [{"delta": delta, "finish_reason": reason}], "usage": USAGE if reason else None}
                self.wfile.write(f"data: {json.dumps(chunk)}\n\n".encode())
        return None

    def _send(self, status: int, body: object) -> None:
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_: object) -> None:
        pass
