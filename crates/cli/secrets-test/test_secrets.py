"""Nodes whose secrets and master keys are in a real Vault and in moto, which imitates AWS: `make suite NAME=secrets`.

BINARY is the program, and PROGRAMS what `deploy/dev/secret-stores.sh` prints. Everything listens on loopback only, and
every program has dummy keys and explicit endpoints, so that none looks for credentials elsewhere.
"""

import base64
import json
import os
import subprocess
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness import ENVIRONMENT, LIMIT, Node, Process, free_address, request, wait_until

BINARY = Path(os.environ["BINARY"]).resolve()
PROGRAMS = Path(os.environ["PROGRAMS"]).resolve()
VAULT, MOTO = f"http://{free_address()}", f"http://{free_address()}"
ROOT_TOKEN, REGION = "canary-root-token", "eu-west-1"
POLICY = """
path "secret/data/*" { capabilities = ["read"] }
path "transit/encrypt/*" { capabilities = ["update"] }
path "transit/decrypt/*" { capabilities = ["update"] }
"""


def vault(method, path, body=None):
    status, answer = request(method, f"{VAULT}/v1/{path}", body, {"x-vault-token": ROOT_TOKEN})
    if status >= 300:
        raise RuntimeError(f"{method} {path}: {status}: {answer}")
    return answer


def aws(service, target, body):
    # moto reads the service and the region from the header, and checks no signature.
    credential = f"dummy/20270101/{REGION}/{service}/aws4_request"
    headers = {"content-type": "application/x-amz-json-1.1", "x-amz-target": target}
    headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders=host, Signature=0"
    status, answer = request("POST", f"{MOTO}/", body, headers)
    if status >= 300:
        raise RuntimeError(f"{target}: {status}: {answer}")
    return json.loads(answer) if isinstance(answer, str) else answer


def setUpModule():
    global root
    directory = tempfile.TemporaryDirectory()
    unittest.addModuleCleanup(directory.cleanup)
    root = Path(directory.name)
    # Every program that the harness starts inherits these.
    ENVIRONMENT.update(AWS_ACCESS_KEY_ID="dummy", AWS_SECRET_ACCESS_KEY="canary-aws-key", AWS_REGION=REGION)
    ENVIRONMENT.update(AWS_ENDPOINT_URL_SECRETS_MANAGER=MOTO, AWS_ENDPOINT_URL_KMS=MOTO)
    ENVIRONMENT.update(AWS_EC2_METADATA_DISABLED="true", VAULT_ADDR=VAULT, HOME=str(root))
    command = [PROGRAMS / "vault/bin/vault", "server", "-dev", "-dev-no-store-token"]
    command += [f"-dev-root-token-id={ROOT_TOKEN}", f"-dev-listen-address={VAULT.removeprefix('http://')}"]
    server = Process(command, root / "vault.log")
    unittest.addModuleCleanup(server.kill)
    command = [PROGRAMS / "moto/bin/moto_server", "-H", "127.0.0.1", "-p", MOTO.rsplit(":", 1)[1]]
    moto = Process(command, root / "moto.log")
    unittest.addModuleCleanup(moto.kill)
    server.until_answers(f"{VAULT}/v1/sys/health")
    moto.until_answers(f"{MOTO}/moto-api/")
    # Vault is healthy before it has mounted the engine.
    probe = ("POST", f"{VAULT}/v1/secret/data/probe", {"data": {}}, {"x-vault-token": ROOT_TOKEN})
    wait_until("the KV engine", lambda: request(*probe)[0] == 200)
    vault("POST", "sys/policies/acl/node", {"policy": POLICY})
    vault("POST", "sys/mounts/transit", {"type": "transit"})
    vault("POST", "sys/auth/approle", {"type": "approle"})


class Vendor(BaseHTTPRequestHandler):
    """Answers every prompt but `echo`, to which it repeats the key in an error."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        key = self.headers["authorization"].removeprefix("Bearer ")
        self.server.keys.append(key)
        if b'"echo"' in body:
            message = f"you sent {key}, which is {base64.b64encode(key.encode()).decode()}"
            status, kind, text = 400, "application/json", json.dumps({"error": {"message": message}})
        else:
            chunk = {"choices": [{"index": 0, "delta": {"content": "ok"}, "finish_reason": "stop"}]}
            status, kind, text = 200, "text/event-stream", f"data: {json.dumps(chunk)}\n\ndata: [DONE]\n\n"
        self.send_response(status)
        self.send_header("content-type", kind)
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


class VendorServer(ThreadingHTTPServer):
    request_queue_size = 64


class Case(unittest.TestCase):
    def setUp(self):
        self.name = self._testMethodName
        self.directory = root / self.name
        self.node = Node(BINARY, self.directory / "node")
        self.addCleanup(self.node.kill)

    def file(self, text):
        """A reference to a file with this text, outside the directory of the node."""
        (self.directory / "credential").write_text(text)
        return f"secret://file{self.directory}/credential"

    def token_login(self, **options):
        """The settings for a new token, and what Vault says about that."""
        auth = vault("POST", "auth/token/create", {"policies": ["node"], **options})["auth"]
        return f"[secrets.vault]\ntoken_env = '{self.file(auth['client_token'])}'\n", auth

    def orchestra(self, *args, **environment):
        options = {"capture_output": True, "text": True, "timeout": LIMIT, "cwd": self.directory}
        environment = {**ENVIRONMENT, "ORCHESTRA_URL": self.node.url, **environment}
        return subprocess.run([BINARY, *args], env=environment, check=False, **options)

    def succeed(self, *args, **environment):
        result = self.orchestra(*args, **environment)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout


class Secrets(Case):
    def start(self, reference, stores=""):
        vendor = VendorServer(("127.0.0.1", 0), Vendor)
        self.keys = vendor.keys = []
        threading.Thread(target=vendor.serve_forever, daemon=True).start()
        self.addCleanup(vendor.server_close)
        self.addCleanup(vendor.shutdown)
        config = f"[providers.p]\nwire = 'openai'\nbase_url = 'http://127.0.0.1:{vendor.server_port}/v1'\n"
        config += f"api_key_env = '{reference}'\n[roles]\ndefault = ['p/m']\n[log]\nlevel = 'debug'\n"
        self.node.start(f"{config}[secrets]\nrefresh_seconds = 1\n{stores}")

    def ask(self, prompt="hello"):
        """Returns the session of one call, once it has ended."""
        step = {"id": "a", "agent": {"role": "default", "prompt": prompt}}
        workflow = {"name": "w", "retry": {"max_attempts": 1}, "steps": [step]}
        session = self.node.call("POST", "/v1/sessions", {"workflow": workflow})["id"]
        return self.node.until_status(session, "completed", "failed")

    def rotate_under_load(self, store):
        """Has `store` replace the key three times while calls go on, of which none may fail."""
        done = threading.Event()

        def call():
            while not done.is_set():
                session = self.ask()
                self.assertEqual(session["status"], "completed", session)

        with ThreadPoolExecutor(8) as pool:
            callers = [pool.submit(call) for _ in range(8)]
            try:
                for key in ("canary-1", "canary-2", "canary-3"):
                    store(key)
                    wait_until(key, lambda key=key: key in self.keys or any(caller.done() for caller in callers))
            finally:
                done.set()
            for caller in callers:
                caller.result()

    def assert_no_trace(self, *credentials):
        session = self.ask("echo")
        self.assertIn("you sent [redacted], which is [redacted]", session["error"]["message"])
        paths = [f"/v1/sessions/{session['id']}/{part}" for part in ("events", "history")] + ["/metrics"]
        places = {path: str(self.node.call("GET", path)).encode() for path in paths}
        (self.node.directory / "backups").mkdir()
        self.succeed("backup", "create", "--to", self.node.directory / "backups")
        self.node.kill()
        places.update({path: path.read_bytes() for path in self.node.directory.rglob("*") if path.is_file()})
        for secret in (b"canary", base64.b64encode(b"canary"), *(text.encode() for text in credentials)):
            self.assertEqual([place for place, content in places.items() if secret in content], [])

    def store_in_vault(self, key):
        vault("POST", f"secret/data/{self.name}", {"data": {"key": key}})

    def test_a_key_in_vault_is_rotated_and_deleted(self):
        self.store_in_vault("canary-0")
        stores, auth = self.token_login()
        self.start(f"secret://vault/secret/{self.name}#key", stores)
        self.rotate_under_load(self.store_in_vault)
        vault("DELETE", f"secret/data/{self.name}")
        self.assertEqual(wait_until("the deletion", lambda: self.ask()["error"])["code"], "credentials")
        self.store_in_vault("canary-4")
        wait_until("the new version", lambda: self.ask()["status"] == "completed")
        self.assert_no_trace(auth["client_token"])

    def test_a_token_is_renewed(self):
        self.store_in_vault("canary-0")
        stores, auth = self.token_login(period="15s")
        self.start(f"secret://vault/secret/{self.name}#key", stores)
        times = set()

        def is_renewed_twice():
            token = vault("POST", "auth/token/lookup-accessor", {"accessor": auth["accessor"]})["data"]
            times.add(token["expire_time"])
            return len(times) > 2

        wait_until("two renewals", is_renewed_twice)
        self.rotate_under_load(self.store_in_vault)

    def test_approle_logs_in_again_when_its_token_is_revoked(self):
        self.store_in_vault("canary-0")
        vault("POST", "auth/approle/role/node", {"role_id": "node", "token_policies": ["node"]})
        secret_id = vault("POST", "auth/approle/role/node/secret-id", {})["data"]["secret_id"]
        stores = f"[secrets.vault.approle]\nrole_id = 'node'\nsecret_id_env = '{self.file(secret_id)}'\n"
        self.start(f"secret://vault/secret/{self.name}#key", stores)

        def revoke_and_store(key):
            vault("POST", "sys/leases/revoke-prefix/auth/approle/login", {"sync": True})
            self.store_in_vault(key)

        self.rotate_under_load(revoke_and_store)
        self.assert_no_trace(secret_id, "hvs.")

    def test_a_key_in_aws_is_rotated_and_deleted(self):
        def manager(operation, **body):
            return aws("secretsmanager", f"secretsmanager.{operation}", body)

        arn = manager("CreateSecret", Name="prod/key", SecretString=json.dumps({"key": "canary-0"}))["ARN"]
        self.start(f"secret://aws/{arn}#key")
        self.rotate_under_load(
            lambda key: manager("PutSecretValue", SecretId=arn, SecretString=json.dumps({"key": key}))
        )
        manager("DeleteSecret", SecretId=arn)
        self.assertEqual(wait_until("the deletion", lambda: self.ask()["error"])["code"], "credentials")
        manager("RestoreSecret", SecretId=arn)
        wait_until("the restored secret", lambda: self.ask()["status"] == "completed")
        self.assert_no_trace()


class MasterKeys(Case):
    def exercise(self, master, other, stores, rotate):
        """Data outlasts a rotation and a restart, and neither it nor its backup opens with the `other` key."""
        config = f"[encryption]\nmaster = '{master}'\n{stores}"
        self.node.start(config)
        workflow = {"name": "w", "steps": [{"id": "a", "value": "input"}]}
        session = self.node.call("POST", "/v1/sessions", {"workflow": workflow, "input": "canary"})["id"]
        self.node.until_status(session, "completed")
        rotate()
        (self.directory / "backups").mkdir()
        self.succeed("backup", "create", "--to", "backups")
        self.node.kill()

        verify = ("backup", "verify", "--from", "backups", "--master")
        self.succeed(*verify, master, VAULT_TOKEN=ROOT_TOKEN)
        self.assertIn(f"{master} is needed", self.orchestra(*verify, other, VAULT_TOKEN=ROOT_TOKEN).stderr)
        with self.assertRaisesRegex(RuntimeError, f"{master} is needed"):
            self.node.start(config.replace(master, other))
        self.node.start(config)
        self.assertEqual(self.node.call("GET", f"/v1/sessions/{session}")["output"], "canary")
        self.node.kill()
        files = [path for path in self.directory.rglob("*") if path.is_file()]
        self.assertEqual([path for path in files if b"canary" in path.read_bytes()], [])

    def test_a_master_key_in_vault(self):
        for key in ("first", "other"):
            vault("POST", f"transit/keys/{key}", {})

        def rotate():
            vault("POST", "transit/keys/first/rotate", {})
            self.succeed("keys", "rotate", "--master")
            vault("POST", "transit/keys/first/config", {"min_decryption_version": 2})

        self.exercise("vault:transit/first", "vault:transit/other", self.token_login()[0], rotate)

    def test_a_master_key_in_kms(self):
        first, other = (aws("kms", "TrentService.CreateKey", {})["KeyMetadata"]["Arn"] for _ in range(2))
        self.exercise(f"kms:aws:{first}", f"kms:aws:{other}", "", lambda: self.succeed("keys", "rotate", "--master"))


if __name__ == "__main__":
    unittest.main()
