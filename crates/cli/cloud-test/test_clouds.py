"""Compares a node's requests with those of the makers' SDKs, at a mock of the clouds: `make suite NAME=clouds`.

BINARY is the program. Every client has dummy keys and explicit endpoints, and no metadata service but the mock's. The
mock is also the proxy for all other hosts, so a request that strays fails its test and goes nowhere.
"""

import base64
import json
import os
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import anthropic
import boto3
import openai
from answers import TEXT, TOKENS_IN, TOKENS_OUT, VECTOR
from azure import identity
from cloud import KEY, TENANT, Cloud
from google import genai
from google.auth import identity_pool
from google.oauth2.credentials import Credentials as UserCredentials
from harness import ENVIRONMENT, Node, wait_until
from openai.providers import bedrock

BINARY = Path(os.environ["BINARY"]).resolve()
REGION, PROJECT, LOCATION = "eu-west-1", "acme", "europe-west4"
BEDROCK, VERTEX = f"bedrock.region = '{REGION}'", f"vertex = {{project = '{PROJECT}', location = '{LOCATION}'}}"
GOOGLE_SCOPE = "https://www.googleapis.com/auth/cloud-platform"
OPENAI_SCOPE, FOUNDRY_SCOPE = "https://cognitiveservices.azure.com/.default", "https://ai.azure.com/.default"
SYSTEM, PROMPT, LIMIT = "Be brief.", "Grüß Gott!", 100
USER = {"role": "user", "content": PROMPT}
GPT, CLAUDE, GEMINI = "gpt-5.5", "claude-sonnet-5", "gemini-2.5-flash"


def chat(client, model):
    messages = [{"role": "system", "content": SYSTEM}, USER]
    options = {"max_tokens": LIMIT, "stream": True, "stream_options": {"include_usage": True}}
    chunks = client.chat.completions.create(model=model, messages=messages, **options)
    return "".join(choice.delta.content for chunk in chunks for choice in chunk.choices)


def respond(client, model):
    options = {"max_output_tokens": LIMIT, "store": False, "stream": True}
    events = client.responses.create(model=model, instructions=SYSTEM, input=[USER], **options)
    return "".join(event.delta for event in events if event.type == "response.output_text.delta")


def message(client, model, content=PROMPT):
    messages = [{"role": "user", "content": content}]
    events = client.messages.create(model=model, system=SYSTEM, messages=messages, max_tokens=LIMIT, stream=True)
    return "".join(event.delta.text for event in events if event.type == "content_block_delta")


def generate(client, model):
    config = {"system_instruction": {"parts": [{"text": SYSTEM}]}, "max_output_tokens": LIMIT}
    config["automatic_function_calling"] = {"disable": True}
    chunks = client.models.generate_content_stream(model=model, contents=PROMPT, config=config)
    return "".join(chunk.text for chunk in chunks)


class CloudTest(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name)
        self.cloud = Cloud(self.root)
        self.addCleanup(self.cloud.close)
        self.addCleanup(lambda: self.assertEqual(self.cloud.strays, []))
        for patched in (patch.dict(ENVIRONMENT), patch.dict(os.environ, ENVIRONMENT, clear=True)):
            patched.start()
            self.addCleanup(patched.stop)
        self.url, ca = self.cloud.url, str(self.cloud.ca)
        self.export(HOME=str(self.root), SSL_CERT_FILE=ca, REQUESTS_CA_BUNDLE=ca)
        self.export(HTTP_PROXY=self.url, HTTPS_PROXY=self.url, NO_PROXY="127.0.0.1")
        self.export(AWS_EC2_METADATA_DISABLED="true", AWS_ENDPOINT_URL_STS=f"{self.url}/sign-in/aws-sts")
        self.export(GCE_METADATA_HOST=self.url.removeprefix("http://"), AZURE_AUTHORITY_HOST=self.cloud.authority)
        self.export(IDENTITY_ENDPOINT=f"{self.url}/sign-in/azure-identity", IDENTITY_HEADER="dummy")

    def export(self, **variables):
        """Sets variables for the node and for the SDKs."""
        ENVIRONMENT.update(variables)
        os.environ.update(variables)

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return str(path)

    def start(self, embed=None, **roles):
        """Starts a node. Each role has a provider of its name: a wire format, a path, further settings and a model."""
        first = next(iter(roles))
        config = f"roles.default = ['{first}/{roles[first][3]}']\n"
        config += f"memory.embed = '{first}/{embed}'\n" if embed else ""
        config += "".join(f"roles.{name} = ['{name}/{model}']\n" for name, (*_, model) in roles.items())
        for name, (wire, path, settings, _) in roles.items():
            config += f"[providers.{name}]\nwire = '{wire}'\nbase_url = '{self.url}{path}'\n{settings}\n"
        self.node = Node(BINARY, Path(tempfile.mkdtemp(dir=self.root)) / "node")
        self.addCleanup(self.node.kill)
        self.node.start(config)

    def run_agent(self, role="default", document=None, **fields):
        agent = {"role": role, "system": SYSTEM, "prompt": PROMPT, "max_tokens": LIMIT, **fields}
        workflow = {"name": "w", "retry": {"max_attempts": 1}, "steps": [{"id": "a", "agent": agent}]}
        body = {"workflow": workflow, "input": {"document": document}}
        return self.node.call("POST", "/v1/sessions?wait_ms=60000", body)

    def ask(self, role="default", **fields):
        session = self.run_agent(role, **fields)
        self.assertEqual(session.get("output"), TEXT, session)
        usage = self.node.call("GET", f"/v1/sessions/{session['id']}")["usage"]
        self.assertEqual((usage["tokens_in"], usage["tokens_out"]), (TOKENS_IN, TOKENS_OUT))
        self.assertGreater(usage["cost_microusd"], 0, "the model has a list price")

    def compare(self, role, by_sdk, **fields):
        """Expects the same call and the same sign-in of both, and of the node's renewal if it has signed in."""
        self.assertEqual(by_sdk(), TEXT)
        calls, statuses, sign_ins = self.cloud.take()
        self.assertEqual(statuses, [200])
        sign_ins = sign_ins[-1:]
        for _, sent in sign_ins:
            # Microsoft's library for Python also asks for details of the account.
            sent.pop("client_info", None)
        self.ask(role, **fields)
        self.assertEqual(self.cloud.take(), (calls, [200], sign_ins))
        self.ask(role, **fields)
        self.assertEqual(self.cloud.take(), (calls, [200], []))
        if sign_ins:
            self.cloud.revoke()
            self.ask(role, **fields)
            refusal = 403 if calls[0].headers["authorization"].startswith("signature") else 401
            self.assertEqual(self.cloud.take(), (calls * 2, [refusal, 200], sign_ins))

    def compare_vectors(self, model, texts, by_sdk):
        self.assertEqual(by_sdk(), [VECTOR] * len(texts))
        calls = self.cloud.take()[0]
        answer = self.node.call("POST", "/v1/embeddings", {"model": model, "input": texts})
        self.assertEqual([item["embedding"] for item in answer["data"]], [VECTOR] * len(texts))
        self.assertGreaterEqual(answer["usage"]["prompt_tokens"], TOKENS_IN)
        self.assertEqual(self.cloud.take()[:2], (calls, [200] * len(calls)))
        self.node.kill()

    def compare_expiry(self, by_sdk):
        """Expects that neither sends credentials beyond their expiry."""
        self.cloud.lifetime = 3
        for _ in range(2):
            wait_until("all credentials to expire", lambda: time.time() > max([0, *self.cloud.expiries.values()]))
            self.assertEqual(by_sdk(), TEXT)
            self.ask()
        calls, statuses, _ = self.cloud.take()
        self.assertEqual((calls, statuses), (calls[:1] * 4, [200] * 4))

    def failure(self):
        """The message of a step that fails for its credentials. No secret is in its session or in the log."""
        session = self.run_agent()
        self.assertEqual(session["error"]["code"], "credentials", session)
        events = self.node.call("GET", f"/v1/sessions/{session['id']}/history")
        self.assertNotIn("canary", json.dumps([session, events]) + (self.node.directory / "log").read_text())
        return session["error"]["message"]


class Bedrock(CloudTest):
    CHAT = ("openai", "/openai/v1/", BEDROCK, f"openai.{GPT}")
    MESSAGES = ("anthropic", "/anthropic/v1/", f"{BEDROCK}\nbedrock.mantle = true", f"anthropic.{CLAUDE}")

    def openai(self, **options):
        provider = bedrock(endpoint="runtime", region=REGION, base_url=f"{self.url}/openai/v1", **options)
        return openai.OpenAI(provider=provider, max_retries=0)

    def anthropic(self, **keys):
        return anthropic.AnthropicBedrockMantle(aws_region=REGION, base_url=f"{self.url}/anthropic", **keys)

    def in_container(self):
        self.export(AWS_CONTAINER_CREDENTIALS_FULL_URI=f"{self.url}/sign-in/aws-container")

    def test_the_role_of_a_container_signs_all_formats(self):
        self.in_container()
        responses = ("openai-responses", *self.CHAT[1:])
        self.start(chat=self.CHAT, responses=responses, messages=self.MESSAGES)
        self.compare("chat", lambda: chat(self.openai(), f"openai.{GPT}"))
        self.compare("responses", lambda: respond(self.openai(), f"openai.{GPT}"))
        self.compare("messages", lambda: message(self.anthropic(), f"anthropic.{CLAUDE}"))

    def test_a_web_identity_assumes_its_role(self):
        self.export(AWS_WEB_IDENTITY_TOKEN_FILE=self.write("token", "assertion"), AWS_REGION=REGION)
        self.export(AWS_ROLE_ARN="arn:aws:iam::123456789012:role/node", AWS_ROLE_SESSION_NAME="test")
        self.start(chat=self.CHAT)
        self.compare("chat", lambda: chat(self.openai(), f"openai.{GPT}"))

    def test_a_named_profile_wins_over_the_environment(self):
        self.export(AWS_ACCESS_KEY_ID="AKIAOTHER", AWS_SECRET_ACCESS_KEY="other", AWS_BEARER_TOKEN_BEDROCK="other")
        self.write(".aws/credentials", f"[models]\naws_access_key_id = AKIALASTING\naws_secret_access_key = {KEY}\n")
        self.start(chat=("openai", "/openai/v1/", f"{BEDROCK}\nbedrock.profile = 'models'", f"openai.{GPT}"))
        self.compare("chat", lambda: chat(self.openai(profile="models"), f"openai.{GPT}"))

    def test_a_key_in_the_environment_needs_no_signature(self):
        self.in_container()
        self.export(AWS_BEARER_TOKEN_BEDROCK=KEY)
        self.start(chat=self.CHAT, messages=self.MESSAGES)
        self.compare("chat", lambda: chat(self.openai(), f"openai.{GPT}"))
        self.compare("messages", lambda: message(self.anthropic(), f"anthropic.{CLAUDE}"))

    def test_the_signature_covers_files(self):
        self.export(AWS_ACCESS_KEY_ID="AKIALASTING", AWS_SECRET_ACCESS_KEY=KEY)
        self.start(messages=self.MESSAGES)
        data = base64.b64encode(bytes(range(256)) * 1200).decode()
        picture = {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": data}}
        content = [picture, {"type": "text", "text": PROMPT}]
        fields = {"files": "input.document", "document": {"media_type": "image/png", "base64": data}}
        # Without keys of its own, the SDK would use the credentials that it has found in an earlier test.
        client = self.anthropic(aws_access_key="AKIALASTING", aws_secret_key=KEY)
        self.compare("messages", lambda: message(client, f"anthropic.{CLAUDE}", content), **fields)

    def test_embeddings(self):
        self.in_container()
        client = boto3.Session().client("bedrock-runtime", REGION, endpoint_url=self.url)
        titan, cohere, texts = "amazon.titan-embed-text-v2:0", "cohere.embed-v4:0", ["one", "two"]

        def invoke(model, **body):
            response = client.invoke_model(modelId=model, body=json.dumps(body), contentType="application/json")
            return json.load(response["body"])

        self.start(titan, chat=self.CHAT)
        self.compare_vectors(titan, texts, lambda: [invoke(titan, inputText=text)["embedding"] for text in texts])
        self.start(cohere, chat=self.CHAT)
        body = {"texts": texts, "input_type": "search_document", "embedding_types": ["float"]}
        self.compare_vectors(cohere, texts, lambda: invoke(cohere, **body)["embeddings"]["float"])

    def test_credentials_are_renewed_before_they_expire(self):
        self.in_container()
        self.start(chat=self.CHAT)
        client = self.openai()
        self.compare_expiry(lambda: chat(client, f"openai.{GPT}"))

    def test_expired_credentials_get_one_renewal(self):
        self.in_container()
        self.cloud.refuses_calls = True
        self.start(chat=self.CHAT)
        self.assertIn("The security token [redacted]", self.failure())
        _, statuses, sign_ins = self.cloud.take()
        self.assertEqual((statuses, len(sign_ins)), ([403, 403], 2))

    def test_without_credentials_the_error_names_the_chain(self):
        self.start(chat=self.CHAT)
        self.assertIn("no credentials for AWS: tried AWS_ACCESS_KEY_ID, the profile, a web identity", self.failure())


class Vertex(CloudTest):
    CONTENT = ("gemini", "/v1/", VERTEX, GEMINI)

    def as_user(self):
        user = {"type": "authorized_user", "client_id": "app", "client_secret": "dummy", "refresh_token": "dummy"}
        user |= {"token_uri": f"{self.url}/sign-in/google", "quota_project_id": "payer"}
        self.write(".config/gcloud/application_default_credentials.json", json.dumps(user))
        # Python's library ignores the address in the file.
        return UserCredentials.from_authorized_user_info(user, [GOOGLE_SCOPE]).with_token_uri(user["token_uri"])

    def as_workload(self):
        account = {
            "type": "external_account",
            "audience": "//iam.googleapis.com/projects/1/locations/global/workloadIdentityPools/p/providers/p",
            "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
            "token_url": f"{self.url}/sign-in/google-sts",
            "credential_source": {"file": self.write("token", "assertion")},
            "quota_project_id": "payer",
        }
        self.export(GOOGLE_APPLICATION_CREDENTIALS=self.write("account.json", json.dumps(account)))
        return identity_pool.Credentials.from_info(account, scopes=[GOOGLE_SCOPE])

    def genai(self, credentials):
        options = {"base_url": self.url, "api_version": "v1"}
        place = {"project": PROJECT, "location": LOCATION}
        client = genai.Client(vertexai=True, credentials=credentials, http_options=options, **place)
        self.addCleanup(client.close)
        return client

    def test_a_user_asks_gemini(self):
        client = self.genai(self.as_user())
        self.start(content=self.CONTENT)
        self.compare("content", lambda: generate(client, GEMINI))

    def test_a_federated_workload_asks_gemini(self):
        client = self.genai(self.as_workload())
        self.start(content=self.CONTENT)
        self.compare("content", lambda: generate(client, GEMINI))

    def test_claude(self):
        model, options = "claude-sonnet-4-5@20250929", {"base_url": f"{self.url}/v1", "credentials": self.as_user()}
        # Unlike Google's clients, Anthropic's leaves the project for quotas to its caller.
        options["default_headers"] = {"x-goog-user-project": "payer"}
        client = anthropic.AnthropicVertex(region=LOCATION, project_id=PROJECT, max_retries=0, **options)
        self.start(messages=("anthropic", "/v1/", VERTEX, model))
        self.compare("messages", lambda: message(client, model))
        self.ask(temperature=0.5)
        self.assertEqual([call.body["anthropic_version"] for call in self.cloud.take()[0]], ["vertex-2023-10-16"])

    def test_embeddings(self):
        client, texts = self.genai(self.as_user()), ["one", "two"]

        def embed(model, *batches):
            answers = [client.models.embed_content(model=model, contents=batch) for batch in batches]
            return [embedding.values for answer in answers for embedding in answer.embeddings]

        self.start("text-embedding-005", content=self.CONTENT)
        self.compare_vectors("text-embedding-005", texts, lambda: embed("text-embedding-005", texts))
        self.start("gemini-embedding-001", content=self.CONTENT)
        self.compare_vectors("gemini-embedding-001", texts, lambda: embed("gemini-embedding-001", *texts))

    def test_calls_share_one_renewal_at_the_metadata_server(self):
        self.start(content=self.CONTENT)
        self.assertEqual(self.cloud.take()[2], [], "nothing is asked before a call needs it")
        for _ in range(2):
            with ThreadPoolExecutor(8) as pool:
                list(pool.map(lambda _: self.ask(), range(8)))
            paths = [path for path, _ in self.cloud.take()[2]]
            self.assertEqual(paths, ["/computeMetadata/v1/instance/service-accounts/default/token"])
            self.cloud.revoke()

    def test_a_file_that_is_missing_is_named(self):
        self.export(GOOGLE_APPLICATION_CREDENTIALS=str(self.root / "missing.json"))
        self.start(content=self.CONTENT)
        self.assertIn("missing.json", self.failure())
        self.assertEqual(self.cloud.take(), ([], [], []))


class Azure(CloudTest):
    CHAT = ("openai", "/openai/v1/", "azure = {}", GPT)

    def openai(self, credential):
        key = identity.get_bearer_token_provider(credential, OPENAI_SCOPE)
        return openai.OpenAI(base_url=f"{self.url}/openai/v1/", api_key=key, max_retries=0)

    def with_secret(self):
        self.export(AZURE_TENANT_ID=TENANT, AZURE_CLIENT_ID="app", AZURE_CLIENT_SECRET=KEY)
        return identity.EnvironmentCredential(disable_instance_discovery=True)

    def test_a_client_secret_serves_all_formats(self):
        self.with_secret()
        messages = ("anthropic", "/anthropic/v1/", "azure = {}", CLAUDE)
        self.start("text-embedding-3-small", chat=self.CHAT, responses=("openai-responses", *self.CHAT[1:]), m=messages)
        self.compare("chat", lambda: chat(self.openai(self.with_secret()), GPT))
        self.compare("responses", lambda: respond(self.openai(self.with_secret()), GPT))
        tokens = identity.get_bearer_token_provider(self.with_secret(), FOUNDRY_SCOPE)
        foundry = anthropic.AnthropicFoundry(base_url=f"{self.url}/anthropic/", azure_ad_token_provider=tokens)
        self.compare("m", lambda: message(foundry, CLAUDE))
        client, model = self.openai(self.with_secret()), "text-embedding-3-small"
        # The SDK would ask for Base64, which not every server has.
        options = {"model": model, "input": ["one"], "encoding_format": "float"}
        options["extra_body"] = {"encoding_format": openai.omit}
        # The later comparisons have revoked the token of this provider.
        self.ask("chat")
        self.cloud.take()
        self.compare_vectors(model, ["one"], lambda: [client.embeddings.create(**options).data[0].embedding])

    def test_a_workload_identity(self):
        self.export(AZURE_TENANT_ID=TENANT, AZURE_CLIENT_ID="app")
        self.export(AZURE_FEDERATED_TOKEN_FILE=self.write("token", "assertion"))
        self.start(chat=self.CHAT)
        self.compare("chat", lambda: chat(self.openai(identity.WorkloadIdentityCredential()), GPT))
        self.write("token", "rotated")
        self.cloud.revoke()
        self.ask()
        self.assertEqual([fields["client_assertion"] for _, fields in self.cloud.take()[2]], ["rotated"])

    def test_a_managed_identity(self):
        self.export(AZURE_CLIENT_ID="assigned")
        self.start(chat=self.CHAT)
        self.compare("chat", lambda: chat(self.openai(identity.ManagedIdentityCredential(client_id="assigned")), GPT))

    def test_the_command_line(self):
        token = self.cloud.issue()
        printed = {"accessToken": token, "expires_on": self.cloud.expiries[token], "tokenType": "Bearer"}
        Path(self.write("bin/az", f"#!/bin/sh\necho '{json.dumps(printed)}'\n")).chmod(0o755)
        self.export(PATH=f"{self.root}/bin:{os.environ['PATH']}", AZURE_TOKEN_CREDENTIALS="AzureCliCredential")
        self.start(chat=self.CHAT)
        self.compare("chat", lambda: chat(self.openai(identity.AzureCliCredential()), GPT))

    def test_a_gateway_that_compresses_unasked(self):
        self.cloud.compresses = True
        self.start(chat=self.CHAT)
        self.compare("chat", lambda: chat(self.openai(identity.ManagedIdentityCredential()), GPT))

    def test_a_key(self):
        self.export(AZURE_KEY=KEY)
        settings = "azure = {}\napi_key_env = 'AZURE_KEY'"
        dated = ("openai", "/openai/deployments/{model}?api-version=2024-10-21", settings, GPT)
        self.start(chat=dated, messages=("anthropic", "/anthropic/v1/", settings, CLAUDE))
        client = openai.AzureOpenAI(azure_endpoint=self.url, api_key=KEY, api_version="2024-10-21")
        self.compare("chat", lambda: chat(client, GPT))
        foundry = anthropic.AnthropicFoundry(base_url=f"{self.url}/anthropic/", api_key=KEY)
        self.compare("messages", lambda: message(foundry, CLAUDE))

    def test_tokens_are_renewed_before_they_expire(self):
        client = self.openai(self.with_secret())
        self.start(chat=self.CHAT)
        self.compare_expiry(lambda: chat(client, GPT))

    def test_a_refused_token_gets_one_renewal(self):
        self.cloud.refuses_calls = True
        self.start(chat=self.CHAT)
        self.assertIn("[redacted] is not valid", self.failure())
        _, statuses, sign_ins = self.cloud.take()
        self.assertEqual((statuses, len(sign_ins)), ([401, 401], 2))

    def test_a_refused_secret_is_not_followed_by_another_identity(self):
        self.with_secret()
        self.cloud.refuses_sign_ins = True
        self.start(chat=self.CHAT)
        self.assertIn("tried AZURE_CLIENT_SECRET (the mock refuses", self.failure())
        self.assertEqual([path for path, _ in self.cloud.take()[2]], [f"/{TENANT}/oauth2/v2.0/token"])


if __name__ == "__main__":
    unittest.main()
