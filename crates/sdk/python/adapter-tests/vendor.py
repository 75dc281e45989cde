"""A model vendor with OpenAI's two APIs, and the service behind the agents' tools. It counts the calls of both.

A prompt is a script in JSON: for each turn, a list of calls `[tool, arguments]`. After the last turn the model answers
with the results that it was sent, or with the text that is in the turn's place.

As a program, `vendor.py PORT`, it is the vendor of a test in another process.
"""

import json
import os
import sys
import threading
from collections import Counter, defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import harness

MODEL, BROKEN_MODEL = "gpt-4o", "gpt-4o-mini"
INPUT_TOKENS, OUTPUT_TOKENS = 1000, 100
# At the list price of the model.
COST_MICROUSD = 3500


def use_tool(what):
    """What the tools of all agents do."""
    harness.request("POST", f"{os.environ['OPENAI_BASE_URL']}/tool", {"what": what})
    return f"<{what}>"


class Vendor(ThreadingHTTPServer):
    daemon_threads = True

    def __init__(self, port=0):
        super().__init__(("127.0.0.1", port), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/v1"
        self.lock = threading.Lock()
        self.reset()

    def reset(self):
        self.model_calls, self.tool_calls = Counter(), Counter()
        # A tool whose argument begins with `hold` returns once its event is set, and so does a text from that word on.
        self.released = defaultdict(threading.Event)
        # The script for a prompt in plain words.
        self.script = []
        self.prompts = []

    def hold(self, what):
        if what.startswith("hold"):
            with self.lock:
                released = self.released[what]
            assert released.wait(harness.LIMIT)

    def release(self, what):
        with self.lock:
            self.released[what].set()

    def handle_error(self, *_):
        """Killed workers leave their connections behind."""

    def answer(self, model, items):
        """The text and the calls of the next turn."""
        starts = [index for index, item in enumerate(items) if item.get("role") == "user"]
        self.prompts = [text_of(items[index]["content"]) for index in starts]
        script = json.loads(self.prompts[-1]) if self.prompts[-1].startswith("[") else self.script
        sent = [item for item in items[starts[-1] :] if "output" in item or item.get("role") == "tool"]
        results = {item.get("call_id") or item["tool_call_id"]: item.get("output") or item["content"] for item in sent}
        turn = len({id.split("-")[2] for id in results})
        name = f"{len(self.prompts[-1])}-{len(starts)}-{turn}"
        with self.lock:
            self.model_calls[model, name] += 1
        if turn == len(script):
            return " ".join(unwrapped(text_of(results[id])) for id in sorted(results)), []
        if isinstance(script[turn], str):
            return script[turn], []
        return "", [(f"{name}-{index}", tool, json.dumps(given)) for index, (tool, given) in enumerate(script[turn])]


def text_of(content):
    return content if isinstance(content, str) else "".join(part["text"] for part in content)


def unwrapped(result):
    """Google's ADK sends every result as an object."""
    is_wrapped = result.startswith(('{"result": "', '{"error": "', '{"notice": "'))
    return "".join(map(str, json.loads(result).values())) if is_wrapped else result


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_POST(self):
        vendor, request = self.server, json.loads(self.rfile.read(int(self.headers["content-length"])))
        if self.path.endswith("/release"):
            vendor.release(request["what"])
            return self.send(200, {})
        if self.path.endswith("/tool"):
            with vendor.lock:
                vendor.tool_calls[request["what"]] += 1
            vendor.hold(request["what"])
            return self.send(200, {})
        text, calls = vendor.answer(request["model"], request.get("messages") or request["input"])
        if request["model"] == BROKEN_MODEL:
            return self.send(404, {"error": {"message": "no such model"}})
        whole, events = (completion if "messages" in request else response)(text, calls)
        if not request.get("stream"):
            return self.send(200, whole)
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.end_headers()
        for word, event in events:
            vendor.hold(word)
            self.wfile.write(f"data: {json.dumps(event)}\n\n".encode())

    def send(self, status, body):
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


def words(text):
    return [(word, f" {word}" if index else word) for index, word in enumerate(text.split())]


def completion(text, calls):
    head = {"id": f"chat-{os.urandom(8).hex()}", "created": 1, "model": MODEL}
    usage = {"prompt_tokens": INPUT_TOKENS, "completion_tokens": OUTPUT_TOKENS}
    usage["total_tokens"] = INPUT_TOKENS + OUTPUT_TOKENS
    message = {"role": "assistant", "content": text or None}
    if calls:
        message["tool_calls"] = [
            {"index": index, "id": id, "type": "function", "function": {"name": name, "arguments": arguments}}
            for index, (id, name, arguments) in enumerate(calls)
        ]
    end = {"index": 0, "finish_reason": "tool_calls" if calls else "stop"}
    chunk = {**head, "object": "chat.completion.chunk"}
    events = [("", {**chunk, "choices": [{"index": 0, "delta": {**message, "content": ""}}]})]
    events += [(word, {**chunk, "choices": [{"index": 0, "delta": {"content": delta}}]}) for word, delta in words(text)]
    # With the fingerprint, as a node's own endpoint sends it.
    events.append(("", {**chunk, "choices": [{**end, "delta": {}}], "usage": usage, "system_fingerprint": head["id"]}))
    return {**head, "object": "chat.completion", "choices": [{**end, "message": message}], "usage": usage}, events


def response(text, calls):
    content = [{"type": "output_text", "text": text, "annotations": []}]
    output = [
        {"type": "function_call", "id": f"fc-{id}", "call_id": id, "name": name, "arguments": arguments}
        for id, name, arguments in calls
    ] or [{"type": "message", "id": "msg", "role": "assistant", "status": "completed", "content": content}]
    usage = {
        "input_tokens": INPUT_TOKENS,
        "output_tokens": OUTPUT_TOKENS,
        "total_tokens": INPUT_TOKENS + OUTPUT_TOKENS,
        "input_tokens_details": {"cached_tokens": 0},
        "output_tokens_details": {"reasoning_tokens": 0},
    }
    whole = {"id": f"resp-{os.urandom(8).hex()}", "object": "response", "created_at": 1, "model": MODEL}
    whole.update(status="completed", output=output, usage=usage)
    place = {"item_id": "msg", "output_index": 0, "content_index": 0}
    events = [(word, {"type": "response.output_text.delta", "delta": delta, **place}) for word, delta in words(text)]
    return whole, [*events, ("", {"type": "response.completed", "response": whole})]


if __name__ == "__main__":
    Vendor(int(sys.argv[1])).serve_forever()
