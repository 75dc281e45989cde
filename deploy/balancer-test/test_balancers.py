"""nginx and HAProxy with the sample files, in front of three nodes that restart in turn."""

import grp
import http.client
import json
import os
import pwd
import shutil
import signal
import ssl
import subprocess
import tempfile
import threading
import time
import unittest
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

import grpc
from google.protobuf import descriptor_pb2, message_factory
from harness import LIMIT, Process, free_address, wait_until

DEPLOY = Path(__file__).resolve().parent.parent
BINARY = os.environ["BINARY"]
TOKEN = "the-token-of-the-clients"
CALLS_MIN = 10_000
STREAMS = 6
CONFIG = """
[node]
lame_duck_seconds = 5
[http]
trusted_proxies = ["127.0.0.1"]
[tls]
cert = "../certs/node.pem"
key = "../certs/node.key"
ca = "../certs/ca.pem"
[[tokens]]
tenant = "default"
token_env = "TOKEN"
admin = true
"""
ECHO = {"name": "echo", "steps": [{"id": "echo", "value": "input"}]}
TICKS = {
    "name": "ticks",
    "steps": [
        {
            "id": "ticks",
            "loop": {
                "max_iterations": 10_000,
                "until": "steps.tick.output",
                "steps": [
                    {"id": "tick", "wait": {"signal": "tick"}},
                ],
            },
        }
    ],
}
DESCRIPTORS = (DEPLOY.parent / "crates/sdk/python/src/orchestra/api.bin").read_bytes()
MESSAGES = message_factory.GetMessages(descriptor_pb2.FileDescriptorSet.FromString(DESCRIPTORS).file)


class Balancer:
    """The tests. No client repeats a call, so every failure shows."""

    def configure_balancer(self):
        raise NotImplementedError

    def setUp(self):
        self.directory = Path(tempfile.mkdtemp(prefix="balancer-test-"))
        print(f"logs in {self.directory} unless it passes")
        self.http, self.grpc = free_address(), free_address()
        self.nodes = [{port: free_address() for port in ("http", "grpc", "peer")} for _ in range(3)]
        self.processes = {}
        self.addCleanup(lambda: [process.kill() for process in self.processes.values()])
        certs = self.directory / "certs"
        subprocess.run(
            [BINARY, "certs", "dev", "--out", certs, "--host", "nodes.example.com"], check=True, capture_output=True
        )
        shutil.copy(certs / "node.pem", certs / "balancer.crt")
        shutil.copy(certs / "node.key", certs / "balancer.key")
        self.context = ssl.create_default_context(cafile=certs / "ca.pem")

    def start_all(self, config=CONFIG):
        for number in range(3):
            self.start_node(number, config)
        self.until_answers(self.nodes[0]["http"], "/health")
        self.cli(self.nodes[0]["http"], "cluster", "init")
        for node in self.nodes:
            self.until_answers(node["http"], "/health/ready")
        libraries = {"LD_LIBRARY_PATH": os.environ.get("LD_LIBRARY_PATH", "")}
        command = self.configure_balancer()
        subprocess.run([*command, self.CHECK], check=True)
        # Like the nodes, the balancer ends with this process.
        command = ["setpriv", "--pdeathsig", "TERM", *command]
        self.processes["balancer"] = Process(command, self.directory / "balancer.log", libraries)
        self.until_answers(self.http, "/health/ready")

    def sample(self, path, more):
        """Writes a sample with the addresses and paths of this test, and returns its path."""
        text = (DEPLOY / path).read_text()
        replacements = {"/etc/orchestra/": f"{self.directory}/certs/", **more}
        for number, node in enumerate(self.nodes, 11):
            replacements |= {f"10.0.0.{number}:7100": node["http"], f"10.0.0.{number}:7101": node["grpc"]}
        for old, new in replacements.items():
            self.assertIn(old, text)
            text = text.replace(old, new)
        self.assertNotIn("10.0.0.", text)
        written = self.directory / Path(path).name
        written.write_text(text)
        return written

    def start_node(self, number, config=CONFIG):
        directory = self.directory / f"node-{number}"
        directory.mkdir(exist_ok=True)
        (directory / "node.toml").write_text(config)
        command = [BINARY, "node", "--until-stdin-closes", "--config", "node.toml", "--data-dir", "data"]
        command += [f"--{port}={address}" for port, address in self.nodes[number].items()]
        command += ["--join", ",".join(node["peer"] for node in self.nodes)]
        self.processes[number] = Process(command, directory / "log", {"TOKEN": TOKEN})

    def restart_node(self, number):
        pid_file = self.directory / f"node-{number}/data/pid"
        pid = int(wait_until("the id of the process", lambda: pid_file.exists() and pid_file.read_text()))
        os.kill(pid, signal.SIGTERM)
        exited = wait_until("the node to exit", lambda: os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT))
        self.assertEqual((exited.si_code, exited.si_status), (os.CLD_EXITED, 0))
        self.processes[number].kill()
        self.start_node(number)
        self.until_answers(self.nodes[number]["http"], "/health/ready")

    def cli(self, address, *arguments):
        remote = ["--url", f"https://{address}", "--ca", self.directory / "certs/ca.pem", "--token", TOKEN]
        subprocess.run([BINARY, *arguments, *remote], check=True, stdout=subprocess.DEVNULL)

    def connect(self, address=None, source="127.0.0.1"):
        options = {"context": self.context, "timeout": LIMIT, "source_address": (source, 0)}
        return closing(http.client.HTTPSConnection(address or self.http, **options))

    def send(self, connection, path, body=None, headers=None):
        headers = {"authorization": f"Bearer {TOKEN}", "content-type": "application/json", **(headers or {})}
        connection.request("GET" if body is None else "POST", path, body and json.dumps(body), headers)
        return connection.getresponse()

    def call(self, connection, path, body=None):
        response = self.send(connection, path, body)
        text = response.read()
        self.assertLess(response.status, 300, f"{path}: {text}")
        return json.loads(text or "null")

    def until_answers(self, address, path):
        def answers():
            with suppress(OSError), self.connect(address) as connection:
                return self.send(connection, path).status == 200

        wait_until(f"{address}{path}", answers)

    def channel(self):
        credentials = grpc.ssl_channel_credentials((self.directory / "certs/ca.pem").read_bytes())
        return grpc.secure_channel(self.grpc, credentials, [("grpc.enable_retries", 0), ("grpc.enable_http_proxy", 0)])

    def rpc(self, channel, method, response, **fields):
        request = MESSAGES[f"orchestra.v1.{method}Request"](**fields).SerializeToString()
        call = channel.unary_unary(f"/orchestra.v1.SessionService/{method}")
        answer = call(request, metadata=[("authorization", f"Bearer {TOKEN}")], timeout=LIMIT)
        return MESSAGES[f"orchestra.v1.{response}"].FromString(answer)

    def call_http(self, stop, counts):
        with self.connect() as connection:
            while not stop.is_set():
                session = self.call(connection, "/v1/sessions", {"workflow": "echo", "input": 1})["id"]
                self.call(connection, f"/v1/sessions/{session}")
                counts["http"] += 2
                stop.wait(0.02)

    def call_grpc(self, stop, counts):
        with self.channel() as channel:
            while not stop.is_set():
                session = self.rpc(channel, "StartSession", "StartSessionResponse", workflow="echo", input_json="1").id
                self.assertEqual(self.rpc(channel, "GetSession", "Session", id=session).id, session)
                counts["grpc"] += 2
                stop.wait(0.02)

    def follow(self, session, seen, counts):
        """Reads the events of a session like a browser, which resumes a stream that ends but not one that fails."""
        while True:
            headers = {"accept": "text/event-stream", **({"last-event-id": str(seen[-1])} if seen else {})}
            with self.connect() as connection:
                response = self.send(connection, f"/v1/sessions/{session}/events", headers=headers)
                if response.status == 204:
                    return
                self.assertEqual(response.status, 200)
                counts["streams"] += 1
                for line in response:
                    if line.startswith(b"id:"):
                        seen.append(int(line[3:]))

    def tick(self, session, streams, stop):
        """Causes an event, and waits until every stream has it. A balancer that buffers would hold it back."""
        with self.connect() as connection:
            while not stop.wait(0.2):
                before = max(map(len, streams))
                self.call(connection, f"/v1/sessions/{session}/signal", {"name": "tick", "payload": False})
                wait_until("an event on every stream", lambda before=before: min(map(len, streams)) > before, 10)
            self.call(connection, f"/v1/sessions/{session}/cancel", {"reason": "done"})

    def test_a_rolling_restart_loses_no_call_and_no_event(self):
        self.start_all()
        with self.connect() as connection:
            self.call(connection, "/v1/workflows", ECHO)
            session = self.call(connection, "/v1/sessions", {"workflow": TICKS})["id"]
        stop, failures, threads, counters = threading.Event(), [], [], []
        self.addCleanup(stop.set)

        def spawn(client, *arguments):
            def run():
                try:
                    client(*arguments)
                except Exception as error:
                    failures.append(f"{time.strftime('%T')} {client.__name__}: {error!r}")

            threads.append(threading.Thread(target=run, daemon=True))
            threads[-1].start()

        def counter():
            counters.append(Counter(http=0, grpc=0, streams=0))
            return counters[-1]

        streams = [[] for _ in range(STREAMS)]
        for seen in streams:
            spawn(self.follow, session, seen, counter())
        spawn(self.tick, session, streams, stop)
        for client in [self.call_http, self.call_grpc] * 4:
            spawn(client, stop, counter())
        wait_until("every stream to begin", lambda: all(streams) or failures)
        restarts, counts = 0, Counter()
        while not failures and (restarts < 3 or counts["http"] + counts["grpc"] < CALLS_MIN):
            self.restart_node(restarts % 3)
            restarts, counts = restarts + 1, sum(counters, Counter())
        stop.set()
        self.assertEqual(failures, [])
        for thread in threads:
            thread.join(LIMIT)
        self.assertEqual((failures, [thread for thread in threads if thread.is_alive()]), ([], []))
        with self.connect() as connection:
            rest = self.call(connection, f"/v1/sessions/{session}/events?from={streams[0][-1]}")["events"]
        self.assertEqual([event["type"] for event in rest], ["session_canceled"])
        self.assertEqual(streams, [list(range(rest[0]["seq"] + 1))] * STREAMS)
        self.assertGreaterEqual(counts["streams"], 2 * STREAMS, "every stream has lost its node")
        print(f"{restarts} restarts, {dict(counts)}, {len(streams[0])} events")
        self.passed()

    def test_a_node_that_is_not_ready_gets_no_requests(self):
        self.start_all()
        with self.connect() as connection, self.connect(self.nodes[0]["http"]) as direct:

            def answering():
                return {self.call(connection, "/v1/cluster")["node"] for _ in range(60)}

            wait_until("all nodes to answer", lambda: len(answering()) == 3)
            drained = self.call(direct, "/v1/cluster")["node"]
            self.cli(self.nodes[0]["http"], "cluster", "drain")
            wait_until("the node to be left out", lambda: drained not in answering(), 30)
            self.cli(self.nodes[0]["http"], "cluster", "drain", "--undo")
            wait_until("the node to be used again", lambda: drained in answering())
        self.passed()

    def test_clients_are_limited_by_their_own_address(self):
        self.start_all(CONFIG + "[limits]\nper_address_per_minute = 5\n")

        def statuses(source, count):
            with self.connect(source=source) as connection:
                for number in range(count):
                    # The balancer must not pass on what a client claims to be.
                    response = self.send(connection, "/v1/sessions", headers={"x-forwarded-for": f"192.0.2.{number}"})
                    response.read()
                    yield response.status

        self.assertIn(429, list(statuses("127.0.0.2", 60)))
        self.assertEqual(list(statuses("127.0.0.3", 4)), [200] * 4)
        self.passed()

    def passed(self):
        self.doCleanups()
        shutil.rmtree(self.directory)


class Nginx(Balancer, unittest.TestCase):
    CHECK = "-qt"

    def configure_balancer(self):
        listeners = {"listen 443": f"listen {self.http}", "listen 8443": f"listen {self.grpc}"}
        sample = self.sample("nginx/orchestra.conf", listeners)
        paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        main = "daemon off; pid pid; worker_processes 2; events {}"
        main += f"http {{ access_log off; {paths} include {sample}; }}"
        (self.directory / "nginx.conf").write_text(main)
        return ["nginx", "-e", "stderr", "-p", self.directory, "-c", "nginx.conf"]


class HAProxy(Balancer, unittest.TestCase):
    CHECK = "-c"

    def configure_balancer(self):
        replacements = {
            "bind :443": f"bind {self.http}",
            "bind :8443": f"bind {self.grpc}",
            # Only the installed package creates that account.
            "user haproxy": f"user {pwd.getpwuid(os.getuid()).pw_name}",
            "group haproxy": f"group {grp.getgrgid(os.getgid()).gr_name}",
        }
        return ["haproxy", "-db", "-f", self.sample("haproxy/haproxy.cfg", replacements)]
