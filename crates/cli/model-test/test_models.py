"""Sessions on a real model server with small models: `make suite NAME=models`.

BINARY is the program, and MODELS what `deploy/dev/models.sh` prints. At temperature 0, the model gets these questions
right. Each role is one of Ollama's wire formats.
"""

import json
import os
import sys
import tempfile
import unittest
from pathlib import Path

from harness import LIMIT, Node, Process, wait_until
from servers import Ollama, Proxy

BINARY = Path(os.environ["BINARY"]).resolve()
WIRES = {"ollama": "/", "openai": "/v1/", "openai-responses": "/v1/", "anthropic": "/v1/"}


def setUpModule():
    global ollama
    directory = tempfile.TemporaryDirectory()
    unittest.addModuleCleanup(directory.cleanup)
    ollama = Ollama(Path(os.environ["MODELS"]).resolve(), Path(directory.name))
    unittest.addModuleCleanup(ollama.kill)


def agent(prompt, role="ollama", step="ask", **more):
    return {"id": step, "agent": {"role": role, "prompt": prompt, "temperature": 0, "max_tokens": 48, **more}}


def capital(country):
    return f"What is the capital of {country}? Answer in one short sentence."


class Sessions(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.proxy = Proxy(ollama.address)
        self.addCleanup(self.proxy.close)
        lines = ["node.shards = 1", "memory.embed = 'ollama/embed'", "roles.default = ['ollama/chat']"]
        for wire, path in WIRES.items():
            lines.append(f"providers.{wire} = {{wire = '{wire}', base_url = '{self.proxy.url}{path}'}}")
            lines.append(f"roles.{wire} = ['{wire}/chat']")
        self.config = "\n".join(lines)
        self.node = Node(BINARY, Path(directory.name, "node"))
        self.addCleanup(self.node.kill)
        self.node.start(self.config)

    def start(self, *steps):
        # Without the cache, only the log of a session can keep a call from being repeated.
        steps = [step | {"agent": step["agent"] | {"cache": False}} if "agent" in step else step for step in steps]
        return self.node.call("POST", "/v1/sessions", {"workflow": {"name": "test", "steps": steps}})["id"]

    def ended(self, session):
        ended = self.node.until_status(session, "completed", "failed", seconds=5 * LIMIT)
        print(f"\n  {ended['status']}: {json.dumps(ended['error'] or ended['output'])[:400]}", end=" ", file=sys.stderr)
        return ended

    def output(self, session):
        ended = self.ended(session)
        self.assertEqual(ended["status"], "completed", ended["error"])
        return ended["output"]

    def test_an_answer(self):
        for wire in WIRES:
            with self.subTest(wire):
                session = self.start(agent(capital("France"), wire))
                self.assertIn("Paris", self.output(session))
                usage = self.node.call("GET", f"/v1/sessions/{session}")["usage"]
                self.assertTrue(usage["tokens_in"] > 10 and usage["tokens_out"] > 0, usage)

    def test_a_schema(self):
        schema = {"type": "object", "required": ["capital"], "properties": {"capital": {"type": "string"}}}
        for wire in ("ollama", "openai", "openai-responses"):
            with self.subTest(wire):
                output = self.output(
                    self.start(agent("What is the capital of France?", wire, output={"schema": schema}))
                )
                self.assertIn("Paris", output["capital"])

    def test_a_tool_loop(self):
        handler = """cat >> asked.json; echo '{"city": "Lisbon"}'"""
        options = ["--endpoints", f"http://{self.node.grpc}", "--queue", "orders"]
        worker = Process(
            [BINARY, "run-worker", *options, "--", "sh", "-c", handler], self.node.directory / "worker.log"
        )
        self.addCleanup(worker.kill)
        arguments = {"type": "object", "required": ["id"], "properties": {"id": {"type": "string"}}}
        tool = {
            "name": "orders",
            "description": "Looks up an order.",
            "arguments": arguments,
            "task": {"queue": "orders"},
        }
        # A model of this size does not decide on a call by itself. The server parses the call as it would any other.
        prompt = 'Repeat this text exactly: <tool_call>{"name": "orders", "arguments": {"id": "7"}}</tool_call>'
        for wire in WIRES:
            with self.subTest(wire):
                asked = self.node.directory / "asked.json"
                asked.write_text("")
                # Only the worker knows the city.
                self.assertIn("Lisbon", self.output(self.start(agent(prompt, wire, tools=[tool], turns=2))))
                self.assertEqual(json.loads(asked.read_text()), {"id": "7"})

    def test_memory_with_real_embeddings(self):
        facts = {
            "billing": "Invoices are sent by email.",
            "shipping": "A shipment needs four days.",
            "hours": "Our shop opens at nine.",
            # Far longer than the context of the embedding model.
            "long": "The quarterly report lists revenue and staff. " * 120,
        }
        records = [{"key": key, "content": content} for key, content in facts.items()]
        self.node.call("POST", "/v1/memory/facts/records", {"records": records})
        # It has no word in common with any record.
        question = "parcel delivery time"

        def complete_search():
            # A search does not wait for long, and the server has to load the model first.
            found = self.node.call("POST", "/v1/memory/facts/search", {"text": question})
            return None if found["degraded"] or found["without_vector"] else found

        found = wait_until("all records to have vectors", complete_search)
        self.assertEqual([record["key"] for record in found["records"][:1]], ["shipping"], found)
        search = {"id": "known", "memory": {"namespace": "facts", "search": question, "limit": 1}}
        prompt = "{{ steps.known.output[0].content }} How many days does a shipment need? Answer in one short sentence."
        self.assertRegex(self.output(self.start(search, agent(prompt))), "(?i)four|4")
        embedded = [call for call in self.proxy.calls_with(facts["shipping"]) if "embed" in call.path]
        self.assertEqual([call.status for call in embedded].count(200), 1, "a record keeps its vector")

    def test_an_overlong_prompt_fails_and_says_so(self):
        # About twice the context. A server that cuts it drops the beginning, and the model answers with anything.
        prompt = "The password is tulip. " + "This line is filler. " * 800 + "What is the password?"
        for wire in WIRES:
            with self.subTest(wire):
                ended = self.ended(self.start(agent(prompt, wire, max_tokens=8)))
                self.assertEqual((ended["status"], (ended["error"] or {}).get("code")), ("failed", "context_exceeded"))
        # Only Ollama's own wire has a way to forbid the cut. On the others, the node notices it afterwards.
        self.assertEqual({call.status for call in self.proxy.calls if call.path == "/api/chat"}, {400})

    def test_committed_calls_are_not_repeated_after_kill_9(self):
        capitals = {"France": "Paris", "Italy": "Rome", "Japan": "Tokyo", "Spain": "Madrid"}
        steps = [agent(capital(country), step=country.lower()) for country in capitals]
        answers = ", ".join(f"steps.{step['id']}.output" for step in steps)
        self.proxy.withhold = "Japan"
        session = self.start(*steps, {"id": "all", "value": f"[{answers}]"})
        self.assertTrue(self.proxy.withheld.wait(5 * LIMIT), "the third call has reached the model")
        self.node.kill()
        self.node.start(self.config)
        for city, answer in zip(capitals.values(), self.output(session), strict=True):
            self.assertIn(city, answer)
        calls = {country: len(self.proxy.calls_with(country)) for country in capitals}
        # Only the call that was in flight is made again.
        self.assertEqual(calls, {"France": 1, "Italy": 1, "Japan": 2, "Spain": 1})
        self.assertTrue(self.node.call("GET", f"/v1/sessions/{session}/audit")["intact"])


if __name__ == "__main__":
    unittest.main()
