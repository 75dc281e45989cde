"""A vendor in OpenAI's format: `vendor.py ADDRESS`. A GET request returns the number of bytes that it has been sent.

It answers the prompt `turns=N` after N calls of a tool, `tokens=N` with N tokens, and any other with one token.
"""

import json
import re
import sys
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

received: list[int] = []


def deltas(request: bytes) -> Iterator[tuple[object, str | None]]:
    order = re.search(rb"(turns|tokens)=(\d+)", request)
    kind, count = (order[1], int(order[2])) if order else (b"", 1)
    turn = request.count(b'"tool_call_id"')
    if kind == b"turns" and turn < count:
        call = {"index": 0, "id": f"call-{turn}", "type": "function", "function": {"name": "read", "arguments": "{}"}}
        yield {"tool_calls": [call]}, "tool_calls"
        return
    if kind == b"tokens":
        # Followers have to be there before the first token, and a node merges tokens that arrive together.
        time.sleep(0.2)
        for _ in range(count):
            yield {"content": 'a "wörd" '}, None
            time.sleep(0.001)
    yield {"content": "Done."}, "stop"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def begin(self, content_type: str) -> None:
        self.send_response_only(200)
        self.send_header("content-type", content_type)
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()

    def write(self, text: str) -> None:
        """An empty text ends the response."""
        self.wfile.write(f"{len(text.encode()):x}\r\n{text}\r\n".encode())

    def do_GET(self) -> None:
        self.begin("text/plain")
        self.write(str(sum(received)))
        self.write("")

    def do_POST(self) -> None:
        request = self.rfile.read(int(self.headers["content-length"]))
        received.append(len(request))
        self.begin("text/event-stream")
        for delta, reason in deltas(request):
            self.write(f"data: {json.dumps({'choices': [{'index': 0, 'delta': delta, 'finish_reason': reason}]})}\n\n")
        usage = {"prompt_tokens": len(request) // 4, "completion_tokens": 1}
        self.write(f"data: {json.dumps({'choices': [], 'usage': usage})}\n\ndata: [DONE]\n\n")
        self.write("")


class Server(ThreadingHTTPServer):
    request_queue_size = 1024


if __name__ == "__main__":
    host, port = sys.argv[1].split(":")
    Server((host, int(port)), Handler).serve_forever()
