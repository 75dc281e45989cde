"""A node's MCP client in the client scenarios of the conformance suite.

The suite starts a server, and runs this file as its client. That starts a node, which calls the server's tools.
"""

import json
import os
import shlex
import subprocess
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import harness
from harness import ENVIRONMENT, LIMIT, Process, free_address, request, wait_until

# For each scenario, the tools to call and the code with which each step fails. The suite's other scenarios are about
# forms for a user, and about grants other than client credentials with a secret.
SCENARIOS: dict[str, dict[str, str | None]] = {
    "initialize": {"absent": "tool_unknown"},
    "tools_call": {"add_numbers": None},
    "sse-retry": {"test_reconnection": None},
    "request-metadata": {"absent": "tool_unknown"},
    "http-standard-headers": {"test_headers": None},
    "http-custom-headers": {"test_custom_headers": None, "test_custom_headers_null": None},
    "http-invalid-tool-headers": {"valid_tool": None, "invalid_empty_header": "tool_unknown"},
    "json-schema-ref-no-deref": {"absent": "tool_unknown"},
    "auth/client-credentials-basic": {"test-tool": None},
}
ARGUMENTS = {"add_numbers": {"a": 1, "b": 2}, "valid_tool": {"region": "eu"}}
CONFIG = """
node.shards = 1
tools.private = {{ localhost = ["127.0.0.1"], "127.0.0.1" = ["127.0.0.1"] }}
tools.allow.mcp = ["suite"]
tools.mcp.suite.url = "{url}"
"""
OAUTH = 'tools.mcp.suite.oauth = {{ client_id = "{client_id}", client_secret_env = "SECRET" }}'


def call(node: str, tool: str, arguments: dict[str, Any]) -> Any:
    """Runs a session that calls a tool once, and returns it when it has ended."""
    step = {"id": "a", "mcp": {"server": "suite", "tool": tool, "arguments": "input"}, "retry": {"max_attempts": 1}}
    start = {"workflow": {"name": "w", "steps": [step]}, "input": arguments}
    status, session = request("POST", f"{node}/v1/sessions", start)
    assert status == 201, session

    def ended() -> Any:
        found = request("GET", f"{node}/v1/sessions/{session['id']}")[1]
        return found["ended_at"] and found

    return wait_until("the session to end", ended)


def be_client(url: str) -> None:
    context = json.loads(os.environ.get("MCP_CONFORMANCE_CONTEXT", "{}"))
    arguments = ARGUMENTS | {given["name"]: given["arguments"] for given in context.get("toolCalls", [])}
    config = CONFIG.format(url=url) + (OAUTH.format(**context) if "client_id" in context else "")
    with tempfile.TemporaryDirectory() as name:
        directory, address = Path(name), free_address()
        (directory / "config.toml").write_text(config)
        command = [os.environ["BINARY"], "node", "--found", "--until-stdin-closes", "--config", "config.toml"]
        command += ["--data-dir", "data", "--http", address, "--grpc", free_address(), "--peer", free_address()]
        node = Process(command, directory / "log", {"SECRET": context.get("client_secret", "")})
        try:
            node.until_answers(f"http://{address}/health/ready")
            for tool, code in SCENARIOS[os.environ["MCP_CONFORMANCE_SCENARIO"]].items():
                session = call(f"http://{address}", tool, arguments.get(tool, {}))
                assert (session.get("error") or {}).get("code") == code, session
        finally:
            node.kill()


def faults_in(scenario: str) -> list[str]:
    command = [Path(os.environ["NPM_PROGRAMS"]) / "conformance", "client", "--scenario", scenario]
    command += ["--command", shlex.join([sys.executable, "-B", __file__]), "--timeout", str(LIMIT * 1000)]
    environment = {**ENVIRONMENT, "BINARY": os.environ["BINARY"], "PYTHONPATH": str(Path(harness.__file__).parent)}
    with tempfile.TemporaryDirectory() as results:
        run = subprocess.run(
            [*command, "--output-dir", results], env=environment, capture_output=True, text=True, check=False
        )
        checks = [check for path in Path(results).rglob("checks.json") for check in json.loads(path.read_text())]
        # The suite tolerates a client that fails in some scenarios.
        faults = [text for path in Path(results).rglob("stderr.txt") if "Traceback" in (text := path.read_text())]
    failed = [check for check in checks if check["status"] in ("FAILURE", "WARNING")]
    faults += [f"{check['id']}: {check.get('errorMessage') or check['description']}" for check in failed]
    if run.returncode != 0 or not any(check["status"] == "SUCCESS" for check in checks):
        faults.append(run.stdout[-2000:] + run.stderr[-2000:])
    return faults


class ClientConformance(unittest.TestCase):
    def test_a_node_passes_the_scenarios_of_a_client_without_a_user(self) -> None:
        with ThreadPoolExecutor(2) as pool:
            for scenario, faults in zip(SCENARIOS, pool.map(faults_in, SCENARIOS), strict=True):
                with self.subTest(scenario):
                    self.assertFalse(faults, "\n".join(faults))


if __name__ == "__main__":
    be_client(sys.argv[1])
