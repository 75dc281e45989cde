"""Backup, restore and archive on a real S3 server, which checks signatures: `make suite NAME=s3`.

BINARY is the program, and WEED what `deploy/dev/seaweedfs.sh` prints. Everything listens on loopback only.
"""

import hashlib
import json
import os
import random
import subprocess
import tempfile
import unittest
from pathlib import Path

from harness import ENVIRONMENT, LIMIT, Node, Process, free_address, request, wait_until

BINARY = Path(os.environ["BINARY"]).resolve()
WEED = Path(os.environ["WEED"]).resolve()
KEY, SECRET = "test-key", "test-secret"
PORTS = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]


class Server:
    """SeaweedFS with the bucket `bucket`. It keeps its ports and its data when it is started again."""

    def __init__(self, directory):
        directory.mkdir()
        self.directory = directory
        self.ports = {name: free_address().split(":")[1] for name in PORTS}
        self.url = f"http://127.0.0.1:{self.ports['s3.port']}"
        credentials = [{"accessKey": KEY, "secretKey": SECRET}]
        identity = {"name": "test", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))

    def start(self):
        command = [WEED, "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3.ip.bind=127.0.0.1"]
        command += ["-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=50"]
        command += ["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]
        command += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
        command += [f"-{name}={port}" for name, port in self.ports.items()]
        self.process = Process(command, self.directory / "log")
        wait_until("the bucket", lambda: self.curl("PUT", "") in ("200", "409"))
        wait_until("a volume to write to", lambda: self.curl("PUT", "/probe", "probe") == "200")

    def kill(self):
        self.process.kill()
        # No flag moves these sockets.
        for port in self.ports.values():
            for socket in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                socket.unlink()

    def curl(self, method, key, body=""):
        """Sends a signed request, and returns its status."""
        command = ["curl", "--silent", "--noproxy", "*", "--output", os.devnull, "--write-out", "%{http_code}"]
        command += ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{KEY}:{SECRET}", "--max-time", "10"]
        # Older releases of curl leave out this header, without which the server refuses the signature of a body.
        command += ["--header", f"x-amz-content-sha256: {hashlib.sha256(body.encode()).hexdigest()}"]
        command += ["--data", body] if body else []
        command += ["--request", method, f"{self.url}/bucket{key}"]
        return subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, check=False).stdout


def setUpModule():
    global root, server
    directory = tempfile.TemporaryDirectory()
    unittest.addModuleCleanup(directory.cleanup)
    root = Path(directory.name)
    server = Server(root / "s3")
    unittest.addModuleCleanup(server.kill)
    server.start()
    # Every program that the harness starts inherits these.
    ENVIRONMENT.update(AWS_ACCESS_KEY_ID=KEY, AWS_SECRET_ACCESS_KEY=SECRET, AWS_REGION="us-east-1")
    ENVIRONMENT.update(AWS_ENDPOINT=server.url, AWS_ALLOW_HTTP="true")


def run(*args, **environment):
    options = {"capture_output": True, "text": True, "timeout": LIMIT}
    return subprocess.run([BINARY, *args], env={**ENVIRONMENT, **environment}, check=False, **options)


class Case(unittest.TestCase):
    def orchestra(self, *args):
        """Returns the JSON that a successful command prints."""
        result = run(*args)
        self.assertEqual(result.returncode, 0, result.stderr)
        return json.loads(result.stdout)

    def node(self, name):
        node = Node(BINARY, root / name)
        self.addCleanup(node.kill)
        return node

    def until_reported(self, node, job, condition):
        def reported():
            report = node.call("GET", "/v1/cluster")["upkeep"][job]
            return report if report and condition(report) else None

        return wait_until(f"a report of {job}", reported)


def start(node, workflow, value):
    return node.call("POST", "/v1/sessions", {"workflow": workflow, "input": value})["id"]


class Backups(Case):
    def test_a_backup_is_created_pruned_verified_and_restored(self):
        store, old = "s3://bucket/backups", self.node("old")
        old.start("")
        old.call("POST", "/v1/workflows", {"name": "waits", "steps": [{"id": "gate", "wait": {"signal": "go"}}]})
        # Enough for an upload in several parts.
        generator = random.Random(0)
        sessions = [start(old, "waits", generator.randbytes(100_000).hex()) for _ in range(120)]
        create = ["backup", "create", "--to", store, "--url", old.url, "--keep", "1", "--output", "json"]
        first, second = self.orchestra(*create), self.orchestra(*create)
        self.assertGreater(first["new_bytes"], 10 << 20)
        self.assertEqual(second["deleted"], [first["id"]])
        self.assertTrue(self.orchestra("backup", "verify", "--from", store, "--output", "json")["good"])
        old.kill()

        new = self.node("new")
        restored = run("backup", "restore", "--from", store, "--data-dir", new.directory / "data")
        self.assertEqual(restored.returncode, 0, restored.stderr)
        new.start("")
        signaled = run("sessions", "signal", sessions[-1], "go", "1", "--url", new.url)
        self.assertEqual(signaled.returncode, 0, signaled.stderr)
        new.until_status(sessions[-1], "completed")

        self.assertEqual(server.curl("DELETE", f"/backups/backups/{second['id']}/CURRENT"), "204")
        self.assertEqual(run("backup", "verify", "--from", store).returncode, 4)

    def test_a_wrong_secret_is_refused(self):
        result = run("backup", "list", "--from", "s3://bucket/backups", AWS_SECRET_ACCESS_KEY="mistyped")
        self.assertEqual(result.returncode, 1)
        self.assertIn("SignatureDoesNotMatch", result.stderr)


class Upkeep(Case):
    def test_scheduled_verification_notices_a_missing_file(self):
        node = self.node("scheduled")
        node.start('[backup]\nto = "s3://bucket/scheduled"\nevery_minutes = 1\nverify_every = "1s"\n')
        last = self.until_reported(node, "verification", lambda report: report["last"])["last"]
        self.assertEqual(last["problems"], [])
        self.assertEqual(server.curl("DELETE", f"/scheduled/backups/{last['backup']}/CURRENT"), "204")
        self.until_reported(node, "verification", lambda report: report["last"]["problems"])

    def test_sessions_are_archived_once_also_after_the_server_was_away(self):
        store, node = "s3://bucket/archive", self.node("archiving")
        node.start(f'[archive]\nto = "{store}"\nevery_ms = 100\n')
        self.until_reported(node, "archive", lambda report: report["active"])
        node.call("POST", "/v1/workflows", {"name": "w", "retention": "3s", "steps": [{"id": "a", "value": "input"}]})

        server.kill()
        try:
            # More than one page of a listing.
            sessions = [start(node, "w", number) for number in range(1_100)]
            self.until_reported(node, "archive", lambda report: report["failure"])
            self.assertEqual(node.call("GET", f"/v1/sessions/{sessions[0]}")["status"], "completed")
        finally:
            server.start()
        self.until_reported(node, "archive", lambda report: report["archived"] == len(sessions))
        self.assertEqual(request("GET", f"{node.url}/v1/sessions/{sessions[0]}")[0], 404)

        listed = self.orchestra("archive", "list", "--from", store, "--output", "json")["sessions"]
        self.assertEqual([entry["id"] for entry in listed], sorted(sessions))
        self.assertEqual(self.orchestra("archive", "get", sessions[7], "--from", store)["input"], 7)
        new = self.orchestra("archive", "import", sessions[7], "--from", store, "--url", node.url, "--output", "json")
        self.assertEqual(node.call("GET", f"/v1/sessions/{new['id']}")["input"], 7)


if __name__ == "__main__":
    unittest.main()
