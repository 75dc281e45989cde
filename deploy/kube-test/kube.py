"""Drives the Kubernetes of cluster.sh, and releases of the chart in it."""

import base64
import itertools
import json
import os
import ssl
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, TypeVar

DEPLOY = Path(__file__).resolve().parent.parent
LOGS = Path(os.environ["LOGS"])
T = TypeVar("T")


class CommandError(Exception):
    """A program has failed. The message has its output."""


def run(*command: str, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=600, check=False)
    if done.returncode:
        raise CommandError(f"{' '.join(command)}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_for(what: str, condition: Callable[[], T], seconds: float = 240) -> T:
    """Waits until the condition is true and does not fail, and returns its value."""
    deadline, last = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except (CommandError, OSError) as error:
            last = f": {error}"
        time.sleep(1)
    raise TimeoutError(f"waited {seconds} s for {what}{last}")


def apply(*objects: dict[str, Any]) -> None:
    run("kubectl", "apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def provide_volumes(count: int) -> None:
    """Makes a default storage class with directories as its volumes. Each is used once."""
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    storage_class = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "local", "annotations": default},
        "provisioner": "kubernetes.io/no-provisioner",
    }
    machine = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    volumes = []
    for number in range(count):
        path = Path(f"/run/kube/volumes/{number}")
        path.mkdir(parents=True, exist_ok=True)
        spec = {
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "local",
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [machine]}},
        }
        volumes.append(
            {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"v{number}"}, "spec": spec}
        )
    apply(storage_class, *volumes)


class Namespace:
    """A new namespace that admits only pods of the standard `restricted`."""

    def __init__(self, name: str) -> None:
        self.name = name
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return run("kubectl", "--namespace", self.name, *arguments, stdin=stdin)

    def get(self, *what: str) -> Any:
        return json.loads(self.kubectl("get", *what, "--output", "json"))

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(self.get("secret", name)["data"][key]).decode()

    def helm(self, release: str, values: dict[str, Any], *flags: str) -> None:
        """Installs or upgrades a release."""
        chart = str(DEPLOY / "helm/orchestra")
        command = ["helm", "upgrade", "--install", release, chart, "--namespace", self.name, "--timeout", "8m"]
        run(*command, "--values", "-", *flags, stdin=json.dumps(values))

    def create_secrets(self, hosts: list[str], tokens: list[str]) -> None:
        """Creates orchestra-tls and orchestra-tokens, as deploy/kubernetes/kustomization.yaml does."""
        with tempfile.TemporaryDirectory() as certs:
            run(os.environ["BINARY"], "certs", "dev", "--out", certs, *(f"--host={host}" for host in hosts))
            names = {"tls.crt": "node.pem", "tls.key": "node.key", "ca.crt": "ca.pem"}
            files = [f"--from-file={key}={certs}/{name}" for key, name in names.items()]
            self.kubectl("create", "secret", "generic", "orchestra-tls", *files)
        literals = [f"--from-literal={name}={os.urandom(24).hex()}" for name in tokens]
        self.kubectl("create", "secret", "generic", "orchestra-tokens", *literals)

    def client(self, host: str, port: int, variable: str = "API_TOKEN") -> "Client":
        ca, token = self.secret("orchestra-tls", "ca.crt"), self.secret("orchestra-tokens", variable)
        return Client(f"{host}.{self.name}.svc.cluster.local", port, ca, token)

    def pods(self, component: str) -> dict[str, Any]:
        found = self.get("pods", "--selector", f"app.kubernetes.io/component={component}")["items"]
        return {pod["metadata"]["name"]: pod for pod in found}

    def await_rollouts(self) -> None:
        """Waits until all pods are new and available, and no old one is left."""

        def is_done() -> bool:
            for owner in self.get("statefulsets,deployments")["items"]:
                status = owner.get("status", {})
                counts = {status.get(name) for name in ("replicas", "updatedReplicas", "availableReplicas")}
                if status.get("observedGeneration") != owner["metadata"]["generation"]:
                    return False
                if counts != {owner["spec"]["replicas"]}:
                    return False
            return not any("deletionTimestamp" in pod["metadata"] for pod in self.get("pods")["items"])

        wait_for("all pods", is_done, 480)

    def lose_volume(self, pod: str) -> None:
        self.kubectl("delete", "persistentvolumeclaim", f"data-{pod}", "--wait=false")
        self.kubectl("delete", "pod", pod)

    def remove(self) -> None:
        """Saves the logs and the events, and ends all pods."""
        (LOGS / f"{self.name}.txt").write_text(self.kubectl("get", "pods,jobs,persistentvolumeclaims,events"))
        for pod in self.get("pods")["items"]:
            name = pod["metadata"]["name"]
            with (LOGS / f"{self.name}-{name}.log").open("w") as log:
                command = ["kubectl", "--namespace", self.name, "logs", name]
                subprocess.run(command, stdout=log, stderr=log, check=False)
        self.kubectl("delete", "statefulsets,deployments,jobs", "--all", "--wait=false")
        self.kubectl("delete", "pods", "--all", "--grace-period=1", "--wait=false")


class Client:
    """Calls the API with a new connection each time, and repeats nothing."""

    def __init__(self, host: str, port: int, ca: str, token: str) -> None:
        self.host, self.port, self.token = host, port, token
        self.context = ssl.create_default_context(cadata=ca)

    def call(self, method: str, path: str, body: Any = None) -> Any:
        connection = HTTPSConnection(self.host, self.port, context=self.context, timeout=60)
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if response.status >= 300:
            raise OSError(f"{method} {path} at {self.host}: {response.status} {text}")
        return json.loads(text)

    def start(self, body: dict[str, Any]) -> str:
        return str(self.call("POST", "/v1/sessions", body)["id"])

    def output(self, session: str) -> Any:
        def ended() -> Any:
            found = self.call("GET", f"/v1/sessions/{session}")
            return found["status"] not in ("queued", "running", "waiting") and found

        found = wait_for(f"the end of {session}", ended, 90)
        return found["output"] if found["status"] == "completed" else found


class Load:
    """Starts and reads about four sessions a second at each client, for workers of the queue `echo`.

    At the end of the block, no call may have failed, and every session must have its input as its output.
    """

    def __init__(self, *clients: Client) -> None:
        self.clients, self.stop = clients, threading.Event()
        self.sessions: dict[str, dict[str, int]] = {}
        self.failures: list[str] = []
        self.threads = [threading.Thread(target=self.generate, args=(client,), daemon=True) for client in clients]

    def generate(self, client: Client) -> None:
        for number in itertools.count():
            try:
                session = client.start({"queue": "echo", "input": {"number": number}})
                self.sessions[session] = {"number": number}
                client.call("GET", f"/v1/sessions/{session}")
            except (OSError, HTTPException) as error:
                self.failures.append(f"{time.strftime('%T')} {client.host}: {error!r}")
            if self.stop.wait(0.25):
                return

    def __enter__(self) -> None:
        for thread in self.threads:
            thread.start()

    def __exit__(self, error_type: object, *_: object) -> None:
        self.stop.set()
        for thread in self.threads:
            thread.join()
        if error_type:
            return
        calls = 2 * len(self.sessions)
        assert not self.failures, f"{len(self.failures)} of about {calls} calls failed:\n" + "\n".join(self.failures)
        assert self.sessions, "no session was started"
        for session, expected in self.sessions.items():
            output = self.clients[0].output(session)
            assert output == expected, f"{session}: expected {expected}, found {output}"
        print(f"{calls} calls, none failed ... ", end="", flush=True)
