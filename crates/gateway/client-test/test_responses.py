"""The Responses API through a router: OpenAI's client, and the frameworks as their manuals set them up."""

import hashlib
import json
import os
import shutil
import subprocess

import openai
import pydantic
from harness import ENVIRONMENT, LIMIT, free_address
from test_clients import ADMIN, CONFIG, HERE, NPM_PROGRAMS, WEATHER, Nodes
from vendor import Vendor

# tiktoken would download this, unless its cache has it under the hash of the URL.
ENCODING_URL = b"https://openaipublic.blob.core.windows.net/encodings/cl100k_base.tiktoken"
NO_TRACING = {"OPENAI_AGENTS_DISABLE_TRACING": "1", "LANGSMITH_TRACING": "false", "OTEL_SDK_DISABLED": "true"}


class Responses(Nodes):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.vendor = Vendor()
        cls.addClassCleanup(cls.vendor.server_close)
        _, node = cls.start_node("node", CONFIG.format(url=cls.vendor.url), free_address(), "--found")
        cls.start_router([node])

    def setUp(self):
        self.vendor.released.clear()
        self.addCleanup(self.vendor.released.set)
        client = openai.OpenAI(base_url=f"{self.url}/v1", api_key=ADMIN, max_retries=0)
        self.responses = self.enterContext(client).responses

    def run_framework(self, name, *command, **variables):
        variables |= {"OPENAI_BASE_URL": f"{self.url}/v1", "OPENAI_API_KEY": ADMIN}
        environment = ENVIRONMENT | NO_TRACING | variables
        run = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=LIMIT, check=False)
        self.assertEqual(run.returncode, 0, run.stderr)
        # However it sends a second turn, the model gets the first one.
        turns = {tuple(sent["content"] for sent in body["messages"]) for body in self.vendor.asked(f"{name} again")}
        self.assertEqual(turns, {("Be brief.", "one", "echo: one", f"{name} again")})

    def run_python(self, name, **variables):
        self.run_framework(name, os.environ["FRAMEWORKS_PYTHON"], "-B", HERE / "frameworks.py", name, **variables)

    def test_a_response_is_valid_and_has_a_fallback(self):
        response = self.responses.create(model="gpt-4.1", input="plain")
        type(response).model_validate(response.to_dict())
        self.assertEqual((response.output_text, response.orchestra["model"]), ("echo: plain", "mock/large"))
        self.assertEqual((response.usage.total_tokens, response.usage.input_tokens_details.cached_tokens), (18, 3))
        self.assertEqual(self.responses.retrieve(response.id).output, response.output)
        cut = self.responses.create(model="default", input="cut", max_output_tokens=1)
        self.assertEqual((cut.status, cut.incomplete_details.reason), ("incomplete", "max_output_tokens"))
        self.assertEqual(self.responses.create(model="desk", input="why").output_text, "echo: calm echo: why")

    def test_a_stream_has_tokens_as_they_are_written(self):
        with self.responses.stream(model="default", input="hold \u2028") as stream:
            events = []
            for event in stream:
                events.append(event)
                if event.type == "response.output_text.delta" and not self.vendor.released.is_set():
                    self.assertEqual(self.responses.retrieve(events[0].response.id).status, "in_progress")
                    self.vendor.released.set()
            self.assertEqual(stream.get_final_response().output_text, "echo: hold \u2028")
        self.assertTrue(self.vendor.released.is_set())
        self.assertEqual([event.sequence_number for event in events], list(range(len(events))))

    def test_tools_and_schemas(self):
        asked = {"model": "default", "tools": [{"type": "function", **WEATHER}]}
        with self.responses.stream(**asked, input="Weather?") as stream:
            first = stream.get_final_response()
        [call] = first.output
        self.assertEqual(json.loads(call.arguments), {"city": "Oslo"})
        result = {"type": "function_call_output", "call_id": call.call_id, "output": "snow"}
        second = self.responses.create(**asked, previous_response_id=first.id, input=[result])
        self.assertEqual(second.output_text, "echo: snow")
        for is_parallel, count in [(True, 2), (False, 1)]:
            response = self.responses.create(**asked, input="twice", parallel_tool_calls=is_parallel)
            self.assertEqual(len(response.output), count)

        class Weather(pydantic.BaseModel):
            degrees: int

        parsed = self.responses.parse(model="default", input="How cold?", text_format=Weather)
        self.assertEqual(parsed.output_parsed, Weather(degrees=4))

    def test_errors_have_their_status_until_the_first_token(self):
        for parameters, expected in [
            ({"input": "a", "tools": [{"type": "web_search"}]}, (400, "unsupported_parameter", "tools[0].type")),
            ({"previous_response_id": "resp_1"}, (400, "previous_response_not_found", "previous_response_id")),
            ({"input": "long", "stream": True}, (400, "context_length_exceeded", None)),
        ]:
            with self.assertRaises(openai.APIStatusError) as raised:
                self.responses.create(model="default", **parameters)
            self.assertEqual((raised.exception.status_code, raised.exception.code, raised.exception.param), expected)
        failed = self.responses.retrieve(raised.exception.request_id)
        self.assertEqual((failed.status, failed.error.code), ("failed", "context_length_exceeded"))
        with self.assertRaises(openai.APIError):
            list(self.responses.create(model="default", input="break", stream=True))

    def test_openai_agents(self):
        self.run_python("openai_agents")
        self.assertEqual(self.vendor.asked("openai_agents again")[0]["verbosity"], "low")

    def test_pydantic_ai(self):
        self.run_python("pydantic_ai")

    def test_langchain(self):
        shutil.copy(os.environ["CL100K_BASE"], self.directory / hashlib.sha1(ENCODING_URL).hexdigest())
        self.run_python("langchain", TIKTOKEN_CACHE_DIR=str(self.directory))

    def test_the_vercel_ai_sdk(self):
        script = shutil.copy(HERE / "frameworks.ts", NPM_PROGRAMS.parent.parent / "frameworks.mts")
        self.run_framework("vercel", "node", script)
