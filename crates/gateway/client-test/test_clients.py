"""The official clients against three nodes behind a router, and the conformance suite against a node without tokens."""

import asyncio
import json
import os
import re
import shutil
import subprocess
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from fnmatch import fnmatch
from pathlib import Path

import openai
import pydantic
from harness import ENVIRONMENT, LIMIT, Process, free_address, request, wait_until
from mcp import Client, MCPError, types
from mcp.client.streamable_http import streamable_http_client
from mcp.shared._httpx_utils import create_mcp_http_client
from vendor import Vendor

HERE = Path(__file__).parent
BINARY = os.environ["BINARY"]
NPM_PROGRAMS = Path(os.environ["NPM_PROGRAMS"])
TOKENS = {name: f"{name}-{'0' * 32}" for name in ("ADMIN", "DEVELOPER", "VIEWER", "OTHER", "AUDIT")}
ADMIN = TOKENS["ADMIN"]
CONFIG = """
node = {{ region = 1, shards = 3 }}
audit.key_env = "AUDIT"
memory.embed = "mock/vectors"
providers.mock = {{ wire = "openai", base_url = "{url}", circuit_failures = 1000 }}
providers.local = {{ wire = "ollama", base_url = "{url}" }}
prices."mock/large" = {{ input_usd = 1, output_usd = 2 }}
roles.default = ["mock/large"]
roles."gpt-4.1" = ["mock/down", "mock/large"]
roles."gpt-5.4" = ["mock/large"]
roles.local = ["local/small"]
tokens = [
  {{ tenant = "shop", subject = "ann", token_env = "ADMIN", admin = true }},
  {{ tenant = "shop", token_env = "DEVELOPER", roles = ["developer"] }},
  {{ tenant = "shop", token_env = "VIEWER", roles = ["viewer"] }},
  {{ tenant = "other", token_env = "OTHER" }},
]
"""
WEATHER = {"name": "weather", "parameters": {"type": "object", "properties": {"city": {"type": "string"}}}}
TASKS = {"extensions": {"io.modelcontextprotocol/tasks": {}}, "elicitation": {}}


def api(url, method, path, body=None, token=ADMIN, headers=None):
    return request(method, url + path, body, {"authorization": f"Bearer {token}", **(headers or {})})


def apply_workflows(url):
    for source in (HERE / "workflows.yaml").read_text().split("---\n"):
        status, answer = api(url, "POST", "/v1/workflows", source.encode(), headers={"content-type": "text/yaml"})
        assert status < 300, answer


def say(text, model="default", **parameters):
    return {"model": model, "messages": [{"role": "user", "content": text}], **parameters}


def text_of(chunks):
    return "".join(choice.delta.content or "" for chunk in chunks for choice in chunk.choices)


class Nodes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))

    @classmethod
    def start(cls, name, config, *arguments):
        directory = cls.directory / name
        directory.mkdir()
        (directory / "config.toml").write_text(config)
        process = Process([BINARY, *arguments, "--config", "config.toml"], directory / "log", TOKENS)
        cls.addClassCleanup(process.kill)
        return process

    @classmethod
    def start_router(cls, nodes):
        """Serves the workflows at `cls.url`, through a router in front of these nodes."""
        address = free_address()
        region = f"regions.eu = {{ number = 1, urls = {json.dumps(nodes)} }}"
        router = cls.start("router", f'region = "eu"\nlisten = "{address}"\n{region}', "router")
        cls.url = f"http://{address}"
        router.until_answers(f"{cls.url}/health/ready")
        apply_workflows(cls.url)

    @classmethod
    def start_node(cls, name, config, peer, *role):
        address = free_address()
        addresses = ["--http", address, "--grpc", free_address(), "--peer", peer]
        process = cls.start(name, config, "node", "--until-stdin-closes", "--data-dir", "data", *addresses, *role)
        process.until_answers(f"http://{address}/health/ready")
        return process, f"http://{address}"


class Clients(Nodes):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.vendor, first = Vendor(), free_address()
        cls.addClassCleanup(cls.vendor.server_close)
        config = CONFIG.format(url=cls.vendor.url)
        nodes = [cls.start_node("node-0", config, first, "--found")]
        nodes += [cls.start_node(f"node-{number}", config, free_address(), "--join", first) for number in (1, 2)]
        cls.processes, cls.urls = zip(*nodes, strict=True)
        cls.start_router(cls.urls)

    def setUp(self):
        self.vendor.released.clear()
        self.addCleanup(self.vendor.released.set)
        self.openai = self.enterContext(openai.OpenAI(base_url=f"{self.url}/v1", api_key=ADMIN))
        self.create = self.openai.chat.completions.create

    def session(self, session):
        return api(self.url, "GET", f"/v1/sessions/{session}")[1]

    def refusal(self, status, code, call, **parameters):
        with self.assertRaises(openai.APIStatusError) as raised:
            call(**parameters)
        self.assertEqual((raised.exception.status_code, raised.exception.code), (status, code), raised.exception)
        return raised.exception

    @asynccontextmanager
    async def mcp(self, mode, token=ADMIN, **options):
        async with create_mcp_http_client({"authorization": f"Bearer {token}"}) as http:
            transport = streamable_http_client(f"{self.url}/mcp", http_client=http)
            async with Client(transport, mode=mode, **options) as client:
                yield client

    def rpc(self, url, method, token=ADMIN, **params):
        """Neither official client has the tasks extension yet."""
        meta = {"protocolVersion": "2026-07-28", "clientCapabilities": TASKS}
        headers = {"mcp-protocol-version": "2026-07-28", "mcp-method": method}
        headers["mcp-name"] = params.get("name") or params["taskId"]
        params["_meta"] = {f"io.modelcontextprotocol/{name}": value for name, value in meta.items()}
        message = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        answer = api(url, "POST", "/mcp", message, token, headers)[1]
        return answer.get("result") or answer["error"]

    def test_an_answer_has_its_usage_and_is_a_session(self):
        answer = self.create(**say("plain", top_p=0.5, stop="END", seed=7, user="ann", metadata={"team": "blue"}))
        self.assertEqual((answer.choices[0].message.content, answer.choices[0].finish_reason), ("echo: plain", "stop"))
        self.assertEqual((answer.usage.total_tokens, answer.usage.prompt_tokens_details.cached_tokens), (18, 3))
        self.assertEqual((answer.orchestra["model"], answer.orchestra["cost_microusd"]), ("mock/large", 25))
        [sent] = self.vendor.asked("plain")
        self.assertEqual((sent["top_p"], sent["stop"], sent["seed"]), (0.5, ["END"], 7))
        self.assertEqual(self.session(answer.id)["labels"], {"endpoint": "openai", "team": "blue", "user": "ann"})
        self.assertEqual(self.create(**say("cut", max_tokens=1)).choices[0].finish_reason, "length")
        large = "é" * 3_000_000
        self.assertEqual(
            self.create(
                **say("a")
                | {"messages": say(large)["messages"] + [{"role": "assistant", "content": "b"}, *say("c")["messages"]]}
            )
            .choices[0]
            .message.content,
            "echo: c",
        )

    def test_a_model_is_a_role_a_model_or_a_workflow(self):
        names = [model.id for model in self.openai.models.list()]
        self.assertLessEqual({"default", "gpt-4.1", "mock/large", "mock/vectors", "workflow:desk"}, set(names))
        self.assertEqual(self.openai.models.retrieve("mock/large").id, "mock/large")
        for model in ("gpt-4.1", "down", "mock/large", "role:default"):
            self.assertEqual(self.create(**say("fallback", model)).orchestra["model"], "mock/large")
        chunks = list(self.create(**say("why", "desk", stream=True, extra_body={"tone": "warm"})))
        self.assertEqual((text_of(chunks), chunks[-1].usage.total_tokens), ("echo: warm echo: why", 36))
        self.refusal(400, "unsupported_parameter", self.create, **say("why", "desk", max_tokens=9))
        self.refusal(404, "model_not_found", self.create, **say("a", "hidden"))
        self.assertIn("`default`", self.refusal(404, "model_not_found", self.create, **say("a", "defalt")).message)

    def test_a_stream_has_tokens_as_they_are_written(self):
        text = "hold \u0085\u2028 stream"
        stream = self.create(**say(text, stream=True, stream_options={"include_usage": True}))
        chunks = [next(stream)]
        self.vendor.released.set()
        chunks += stream
        self.assertEqual(text_of(chunks), f"echo: {text}")
        self.assertEqual([chunk.choices[0].delta.role for chunk in chunks[:-1]], ["assistant", None, None])
        self.assertEqual((chunks[-1].choices, chunks[-1].usage.completion_tokens), ([], 7))
        lines = api(self.url, "POST", "/v1/chat/completions", say(text, stream=True))[1].splitlines()
        self.assertEqual({line[:6] for line in lines if line}, {"data: "})

    def test_tools_schemas_and_embeddings(self):
        asked = say("Weather?", tools=[{"type": "function", "function": WEATHER}])
        message = self.create(**asked).choices[0].message
        result = {"role": "tool", "tool_call_id": message.tool_calls[0].id, "content": "snow"}
        answer = self.create(**asked | {"messages": [*asked["messages"], message, result]})
        self.assertEqual(answer.choices[0].message.content, "echo: snow")
        self.assertEqual(
            [sent["role"] for sent in self.vendor.asked("snow")[0]["messages"]], ["user", "assistant", "tool"]
        )

        class Weather(pydantic.BaseModel):
            degrees: int

        with self.openai.chat.completions.stream(**say("How cold?"), response_format=Weather) as stream:
            answer = stream.get_final_completion()
        self.assertEqual((answer.choices[0].message.parsed, answer.usage.total_tokens), (Weather(degrees=4), 36))
        for options in ({}, {"encoding_format": "float"}):
            vectors = self.openai.embeddings.create(model="vectors", input=["a", "abc"], **options)
            self.assertEqual(([item.embedding[0] for item in vectors.data], vectors.usage.total_tokens), ([1, 3], 5))
        self.refusal(
            400, "unsupported_parameter", self.openai.embeddings.create, model="vectors", input="a", dimensions=1
        )

    def test_a_completion_is_dated_in_seconds(self):
        before = int(time.time())
        dates = [self.create(**say("a")).created, *(chunk.created for chunk in self.create(**say("a", stream=True)))]
        self.assertTrue(all(before <= date <= time.time() for date in dates), dates)

    def test_errors_have_their_status_also_before_the_first_token(self):
        once = self.openai.with_options(max_retries=0)
        create = once.chat.completions.create
        for stream in (False, True):
            self.refusal(429, "rate_limited", create, **say("limited", stream=stream))
            self.refusal(502, "unavailable", create, **say("a", "mock/down", stream=stream))
            failed = self.refusal(400, "context_length_exceeded", create, **say("long", stream=stream))
            self.assertEqual(self.session(failed.request_id)["status"], "failed")
        with self.assertRaises(openai.APIError):
            list(create(**say("break", stream=True)))
        for name, asked in [
            ("logprobs", say("a", logprobs=True)),
            ("tool_choice", say("a", "local", tool_choice="none", tools=[{"type": "function", "function": WEATHER}])),
        ]:
            self.assertEqual(self.refusal(400, "unsupported_parameter", create, **asked).param, name)
        self.refusal(401, "unauthenticated", once.with_options(api_key="wrong").models.list)
        self.refusal(403, "forbidden", once.with_options(api_key=TOKENS["VIEWER"]).chat.completions.create, **say("a"))
        self.refusal(403, "forbidden", create, **say("a", extra_headers={"origin": "https://other.example"}))
        other = once.with_options(api_key=TOKENS["OTHER"]).chat.completions.create
        self.refusal(404, "model_not_found", other, **say("a", "desk"))
        self.assertEqual(api(self.url, "PUT", "/v1/budgets/other", {"tokens": 1})[0], 200)

        def is_refused():
            return api(self.url, "POST", "/v1/chat/completions", say("a"), TOKENS["OTHER"])[0] == 402

        wait_until("the budget to apply", is_refused)

    def test_a_call_ends_with_its_client_unless_it_has_a_key(self):
        with self.create(**say("hold left", stream=True)) as stream:
            session = next(stream).id
        wait_until("the cancellation", lambda: self.session(session)["status"] == "canceled")
        key = {"extra_headers": {"idempotency-key": "once"}}
        with self.create(**say("hold kept", stream=True, **key)) as stream:
            session = next(stream).id
        self.vendor.released.set()
        self.assertEqual((self.create(**say("hold kept", **key)).id, len(self.vendor.asked("hold kept"))), (session, 1))

    def test_mcp_tools_and_approvals_in_both_revisions(self):
        answers = []

        async def form(_context, params):
            self.assertIn('"amount": 80', params.message)
            return answers.pop()

        async def use(mode, revision):
            async with self.mcp(mode, elicitation_callback=form) as client:
                self.assertEqual(client.protocol_version, revision)
                tools = {tool.name: tool for tool in (await client.list_tools()).tools}
                self.assertEqual((tools["greet"].input_schema["required"], "hidden" in tools), (["name"], False))
                self.assertEqual((await client.call_tool("greet", {"name": "Ada"})).content[0].text, "Hello, Ada!")
                self.assertIn("input.name", (await client.call_tool("greet", {"name": 1})).content[0].text)
                with self.assertRaises(MCPError):
                    await client.call_tool("hidden")
                answers.append(types.ElicitResult(action="accept", content={"confirm": True}))
                self.assertEqual((await client.call_tool("refund", {"amount": 80})).structured_content, {"amount": 80})
                answers.append(types.ElicitResult(action="accept", content={"confirm": False, "reason": "too much"}))
                rejected = await client.call_tool("refund", {"amount": 80})
                self.assertTrue(rejected.is_error and "too much" in rejected.content[0].text, rejected)

                started = await client.call_tool("orchestra_start", {"workflow": "parked"})
                session = {"session": started.meta["orchestra/session"]}
                await client.call_tool("orchestra_signal", {**session, "name": "go", "payload": {"a": 1}})
                self.assertEqual((await client.call_tool("orchestra_get", session)).structured_content, {"a": 1})

                # A call that the client gives up is canceled.
                call = asyncio.create_task(client.call_tool("desk", {"question": f"hold {mode}"}))
                await asyncio.to_thread(wait_until, "the call", lambda: self.vendor.asked(f"hold {mode}"))
                [running] = api(self.url, "GET", "/v1/sessions?workflow=desk&status=running")[1]["sessions"]
                call.cancel()
                await asyncio.to_thread(
                    wait_until, "its end", lambda: self.session(running["id"])["status"] == "canceled"
                )
            # Whoever may not approve is not asked.
            async with self.mcp(mode, TOKENS["DEVELOPER"], elicitation_callback=form) as client:
                self.assertIn(
                    "waits for an approval", (await client.call_tool("refund", {"amount": 80})).content[0].text
                )

        asyncio.run(use("auto", "2026-07-28"))
        asyncio.run(use("legacy", "2025-11-25"))
        for url in (self.url, self.urls[1]):
            self.assertEqual(api(url, "POST", "/mcp", {}, headers={"origin": "https://other.example"})[0], 403)
            self.assertEqual(api(url, "POST", "/mcp", {}, "wrong")[0], 401)

    def test_z_calls_and_tasks_outlast_a_node(self):
        # It comes last, because the node stays down.
        wait_until(
            "three voters",
            lambda: all(
                len(shard["voters"]) == 3 for shard in api(self.urls[0], "GET", "/v1/cluster")[1]["shards"].values()
            ),
        )
        task = self.rpc(self.urls[0], "tools/call", name="refund", arguments={"amount": 80})["taskId"]
        script = shutil.copy(HERE / "clients.ts", NPM_PROGRAMS.parent.parent / "clients.mts")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        typescript = self.enterContext(subprocess.Popen(["node", script, self.url, ADMIN], env=ENVIRONMENT, **pipes))
        self.addCleanup(typescript.kill)
        pool = self.enterContext(ThreadPoolExecutor(8))
        self.addCleanup(self.vendor.released.set)
        texts = [f"hold python {number}" for number in range(6)]
        # One goes straight to the node that is killed, and comes back with its key to another one.
        direct = self.openai.with_options(base_url=f"{self.urls[0]}/v1", max_retries=0).chat.completions.create
        keyed = say("hold keyed", extra_headers={"idempotency-key": "kill"})
        lost = direct(**keyed, stream=True)
        session = next(lost).id
        calls = [pool.submit(self.create, **say(text)) for text in texts]

        def kill():
            self.assertEqual(typescript.stdout.readline(), "waiting\n")
            wait_until("the calls", lambda: all(map(self.vendor.asked, [*texts, "hold typescript 2"])))
            self.processes[0].kill()
            self.vendor.released.set()
            typescript.stdin.close()

        async def form(_context, _params):
            await asyncio.to_thread(kill)
            return types.ElicitResult(action="accept", content={})

        async def refund():
            async with self.mcp("auto", elicitation_callback=form) as client:
                return (await client.call_tool("refund", {"amount": 80})).structured_content

        self.assertEqual(asyncio.run(refund()), {"amount": 80})
        lost.close()
        self.assertEqual(
            [call.result().choices[0].message.content for call in calls], [f"echo: {text}" for text in texts]
        )
        self.assertEqual(self.create(**keyed).id, session)
        self.assertEqual(typescript.wait(LIMIT), 0)

        [key] = wait_until("the form", lambda: self.rpc(self.urls[1], "tasks/get", taskId=task).get("inputRequests"))
        update = {"taskId": task, "inputResponses": {key: {"action": "accept"}}}
        self.assertEqual(self.rpc(self.url, "tasks/update", TOKENS["OTHER"], **update)["data"]["code"], "not_found")
        self.assertEqual(self.rpc(self.url, "tasks/update", TOKENS["DEVELOPER"], **update)["data"]["code"], "forbidden")
        self.rpc(self.urls[2], "tasks/update", **update)
        result = wait_until("the result", lambda: self.rpc(self.url, "tasks/get", taskId=task).get("result"))
        self.assertEqual(result["structuredContent"], {"amount": 80})

        def audited():
            entries = api(self.url, "GET", "/v1/audit?action=ApproveStep")[1]["entries"]
            return any(
                (entry.get("object"), entry["subject"], entry["outcome"]) == (task, "ann", "done") for entry in entries
            )

        wait_until("the decision in the audit log", audited)


class Conformance(Nodes):
    def test_the_suite_passes_except_for_what_the_manual_names(self):
        _, url = self.start_node("node", "node.shards = 1", free_address(), "--found")
        apply_workflows(url)
        manual = (HERE / "CONFORMANCE.md").read_text().partition("| case |")[2]
        named = set(re.findall(r"`([a-z0-9*:-]+)`", manual))

        def run(revision):
            results = self.directory / revision
            command = [NPM_PROGRAMS / "conformance", "server", "--url", f"{url}/mcp", "--requirements", revision]
            subprocess.run(
                [*command, "--output-dir", results], env=ENVIRONMENT, capture_output=True, timeout=LIMIT, check=False
            )
            for path in results.glob("*/checks.json"):
                scenario = re.fullmatch(r"server-(.*)-\d{4}-\d\d-\d\dT.*", path.parent.name)[1]
                for check in json.loads(path.read_text()):
                    yield scenario, check

        with ThreadPoolExecutor() as pool:
            checks = [
                check
                for found in pool.map(lambda revision: list(run(revision)), ["2026-07-28", "2025-11-25"])
                for check in found
            ]
        used, unexpected = set(), []
        for scenario, check in checks:
            if check["status"] in ("FAILURE", "WARNING"):
                excuses = {
                    name for name in named if fnmatch(scenario, name) or fnmatch(f"{scenario}:{check['id']}", name)
                }
                used |= excuses
                if not excuses:
                    unexpected.append(f"{scenario}:{check['id']}: {check.get('errorMessage')}")
        self.assertEqual(unexpected, [], "\n".join(["", *unexpected]))
        self.assertEqual(named - used, set(), "the manual names cases that pass")
        self.assertGreater(sum(check["status"] == "SUCCESS" for _, check in checks), 100)
