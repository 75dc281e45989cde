"""Takes a command line and a node through the product, and records what both answer."""

from __future__ import annotations

import json
import shlex
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from harness import ENVIRONMENT, LIMIT, Node, Process, free_address, request, wait_until

# Its sessions have every type of event that needs neither a crash nor an SDK.
_WORKFLOW = """
name: tour
retry: {max_attempts: 2, delay: 1ms}
steps:
  - id: ask
    agent: {role: default, prompt: Say something., temperature: 0}
  - id: desk
    agent:
      role: default
      prompt: Where is my order?
      tools: [{name: orders, description: Looks up an order., arguments: {type: object}, task: {queue: echo}}]
  - {id: skipped, when: "false", value: "1"}
  - {id: choose, branch: {cases: [{when: "true", steps: [{id: chosen, value: "1"}]}]}}
  - {id: both, fork: {left: [{id: one, value: "1"}], right: [{id: two, value: "2"}]}}
  - {id: each, map: {items: "[0]", on_failure: continue, steps: [{id: item_task, task: {queue: broken}}]}}
  - {id: again, loop: {until: "true", steps: [{id: round, value: "1"}]}}
  - {id: fragile, task: {queue: broken}, recover: {steps: [{id: instead, value: "1"}]}}
  - {id: note, memory: {namespace: notes, write: A parcel takes four days., key: parcel}}
  - {id: recall, memory: {namespace: notes, search: parcel}}
  - {id: nap, wait: {for: 1ms}}
  - {id: go, wait: {signal: go, timeout: 1h}}
  - {id: decision, wait: {approval: go, timeout: 1h}}
"""
_CHAT = """
name: chat
conversation: {name: ann}
limits: {steps: 1, on_exceeded: pause}
steps:
  - {id: answer, agent: {role: default, conversation: true, prompt: Say something.}}
  - {id: part, child: {workflow: child}}
"""
_CONFIG = """
[node]
shards = 1
disk_free_min_mib = 1
[simulated.behaviour]
latency_min_ms = 0
latency_max_ms = 1
[capacity]
sessions = 1000
[alerts]
rules = "../alerts.toml"
every_seconds = 1
[partner]
urls = ["http://{partner}"]
"""
_ALERTS = 'alerts = [{name = "has workers", when = "workers > 0", severity = "warning", action = "None."}]'
# It prints the variables that it gets, as an object.
_WORKER = """
[ "$ORCHESTRA_QUEUE" = echo ] || { echo "as the tour wants it" >&2; exit 1; }
printf '{%s"PATH": ""}' "$(env | sed -n 's/^\\([A-Z_]*\\)=.*/"\\1": "", /p')"
"""
_SDK_PROGRAM = """
import asyncio, sys
from orchestra import Client, Worker

worker = Worker(sys.argv[1])

@worker.task("parts")
async def handler(task):
    await task.run("part", int)
    await task.sleep(0.001)
    if task.input == "first":
        await task.renew("second")
    return await task.signal("go")

async def main():
    async with Client(sys.argv[1]) as client:
        session = await client.start(queue="parts", input="first")
        await client.signal(session, "go", 1)
    await worker.run()

asyncio.run(main())
"""


class Tour:
    """A region with an owner, a standby, a router and a worker. Any step that fails raises an exception."""

    def __init__(self, client: Path, server: Path, codes: Iterable[str], sdk: Path) -> None:
        self.answers: dict[str, list[Any]] = defaultdict(list)
        self._client, self._server = client, server
        with ExitStack() as stack:
            self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            self._start(server, stack)
            self.openapi: dict[str, Any] = self._owner.call("GET", "/openapi.json")
            pages = {code: request("GET", f"{self._owner.url}/errors/{code}") for code in codes}
            self.error_pages: dict[str, str] = {code: page for code, (status, page) in pages.items() if status == 200}
            self._sessions()
            self._parts(sdk, stack)
            self._conversations_and_children()
            self._memory()
            self._schedules()
            self._operations()
            self._refusals()
            urls = (self._owner.url, self._standby.url, self._router)
            self.metrics = "".join(request("GET", f"{url}/metrics")[1] for url in urls)

    def _start(self, server: Path, stack: ExitStack) -> None:
        (self._directory / "alerts.toml").write_text(_ALERTS)
        self._owner, self._standby = (Node(server, self._directory / name) for name in ("owner", "standby"))
        stack.callback(self._owner.kill)
        stack.callback(self._standby.kill)
        self._owner.start(_CONFIG.format(partner=self._standby.grpc), health="/health/live")
        self._standby.start(_CONFIG.format(partner=self._owner.grpc), "--standby")
        wait_until("the owner", lambda: request("GET", f"{self._owner.url}/health/active")[0] == 200)
        listen, urls = free_address(), [self._owner.url, self._standby.url]
        config = f'region = "eu"\nlisten = "{listen}"\nregions.eu = {{number = 0, urls = {json.dumps(urls)}}}\n'
        (self._directory / "router.toml").write_text(config)
        router = Process([server, "router", "--config", "router.toml"], self._directory / "router.log")
        stack.callback(router.kill)
        self._router = f"http://{listen}"
        router.until_answers(f"{self._router}/v1/workflows")
        options = ["--endpoints", f"http://{self._owner.grpc}", "--queue", "echo", "--queue", "broken"]
        worker = Process(
            [self._client, "run-worker", *options, "--", "sh", "-c", _WORKER], self._directory / "worker.log"
        )
        stack.callback(worker.kill)

    def _run(self, command: str, *statuses: int, url: str = "") -> str:
        words, environment = shlex.split(command), ENVIRONMENT | {"ORCHESTRA_URL": url or self._owner.url}
        # These commands read stored records themselves, which needs a program that knows their feature level.
        program = self._server if command.startswith(("backup verify", "import ")) else self._client
        ended = subprocess.run(
            [program, *words], cwd=self._directory, env=environment, capture_output=True, text=True, timeout=LIMIT
        )
        if ended.returncode not in (statuses or (0,)):
            raise RuntimeError(f"`{program.name} {command}` exits with {ended.returncode}: {ended.stderr}")
        return ended.stdout

    def _command(self, command: str, *statuses: int, session: str = "", url: str = "") -> Any:
        """Runs a command with `--output json`, and returns the last value that it prints."""
        text = self._run(f"{command.replace('SESSION', session)} --output json", *statuses, url=url).strip()
        answers = self.answers[f"`orchestra {command}`"]
        while text.startswith(("{", "[")):
            value, end = json.JSONDecoder().raw_decode(text)
            answers.append(value)
            text = text[end:].lstrip()
        return answers[-1] if answers else None

    def _look(self, command: str, *statuses: int, session: str = "", url: str = "") -> None:
        """Runs a command that changes nothing, also for its table."""
        self._command(command, *statuses, session=session, url=url)
        self._run(command.replace("SESSION", session), *statuses, url=url)

    def _request(self, route: str, body: object = None, session: str = "", url: str = "") -> Any:
        method, path = route.replace("SESSION", session).split()
        status, answer = request(method, (url or self._owner.url) + path, body)
        # The status and the code are part of the question, so other ones count as a change.
        code = f" {answer['code']}" if status >= 400 else ""
        self.answers[f"{route} ({status}{code})"].append(answer)
        return answer

    def _inspect(self, session: str) -> None:
        for command in ("sessions get", "sessions describe", "sessions events", "audit verify"):
            self._look(f"{command} SESSION", session=session)
        for path in ("", "/describe", "/events", "/history", "/audit"):
            self._request(f"GET /v1/sessions/SESSION{path}", session=session)

    def _until_step(self, session: str, step: str) -> None:
        def is_waiting() -> bool:
            described = self._owner.call("GET", f"/v1/sessions/{session}/describe")
            if described["ended_at"]:
                raise RuntimeError(f"the session has ended before {step}: {described}")
            return any((coming["step"], coming["status"]) == (step, "waiting") for coming in described["coming"])

        wait_until(f"the step {step}", is_waiting)

    def _sessions(self) -> None:
        (self._directory / "tour.yaml").write_text(_WORKFLOW)
        self._command("workflows apply tour.yaml")
        start = "start --workflow tour --input {} --lock-key door --label team=a --priority high --fairness-key ann"
        first, second = (self._command(start)["id"] for _ in range(2))
        self._until_step(first, "go")
        self._inspect(second)
        self._command("sessions signal SESSION go 60", session=first)
        self._until_step(first, "decision")
        self._inspect(first)
        self._look("inbox")
        self._command("sessions approve SESSION --edit 50", session=first)
        self._owner.until_status(first, "completed")
        self._until_step(second, "go")
        # Not the second one: a fork of a session that holds its lock is refused.
        unlocked = self._command("start --queue nobody")["id"]
        fork = self._command("sessions fork SESSION", session=unlocked)["id"]
        for session in (second, unlocked, fork):
            self._command("sessions cancel SESSION --reason enough", session=session)
        failed = self._command("start --queue broken")["id"]
        self._owner.until_status(failed, "failed")
        self._command("sessions retry SESSION", session=failed)
        self._owner.until_status(failed, "failed")
        for session in (first, second, fork, failed):
            self._inspect(session)
        self._command("sessions delete SESSION", session=failed)
        self._command("start --queue echo --idempotency-key once --wait")
        (self._directory / "inputs.jsonl").write_text("1\n2\n")
        self._command("start --queue echo --inputs inputs.jsonl --delay 1h")
        exported = self._run(f"export {first}")
        self.answers["`orchestra export`"] += map(json.loads, exported.splitlines())
        (self._directory / "export.jsonl").write_text(exported)
        self._command("import export.jsonl")
        (self._directory / "project").mkdir()
        (self._directory / "project/app.py").write_text("print(1)\n")
        self._command("start 'Add a comment.' --workdir project --wait --out result")
        for command in ("sessions list --label team=a", "sessions stats", "workflows list", "workflows show tour"):
            self._look(command)

    def _parts(self, sdk: Path, stack: ExitStack) -> None:
        command = [sys.executable, "-c", _SDK_PROGRAM, f"http://{self._owner.grpc}"]
        stack.callback(Process(command, self._directory / "sdk.log", {"PYTHONPATH": str(sdk)}).kill)
        listed = "/v1/sessions?workflow=parts&status=completed"
        sessions = wait_until("the task of the SDK", lambda: self._owner.call("GET", listed)["sessions"])
        self._inspect(sessions[0]["id"])

    def _conversations_and_children(self) -> None:
        (self._directory / "chat.yaml").write_text(_CHAT)
        (self._directory / "child.yaml").write_text('{name: child, steps: [{id: one, value: "1"}]}')
        for name in ("child", "chat"):
            self._run(f"workflows apply {name}.yaml")
        session = self._command("start --workflow chat")["id"]
        wait_until("the pause", lambda: self._owner.call("GET", "/v1/inbox").get("paused"))
        self._look("inbox")
        self._command("sessions resume SESSION --raise steps=10", session=session)
        self._owner.until_status(session, "completed")
        self._inspect(session)
        for command in ("sessions calls SESSION", "sessions profile SESSION", "sessions list --parent SESSION"):
            self._look(command, session=session)
        for command in ("list", "show ann"):
            self._look(f"conversations {command}")
        for command in ("conversations delete ann", "workflows delete chat"):
            self._command(command)

    def _memory(self) -> None:
        self._command("memory configure notes --preset semantic")
        self._command("""memory put notes 'Returns are free.' --key returns --metadata '{"lang": "en"}'""")
        for command in ("list", "get notes returns", "search notes returns", "usage notes"):
            self._look(f"memory {command}")
        exported = self._run("memory export notes")
        self.answers["`orchestra memory export`"] += map(json.loads, exported.splitlines())
        (self._directory / "records.jsonl").write_text(exported)
        for command in ("import archive records.jsonl", "copy notes copy", "delete copy returns", "delete copy --all"):
            self._command(f"memory {command}")
        self._run("lock release -- sh -c 'test -n \"$ORCHESTRA_LOCK_TOKEN\"'")

    def _schedules(self) -> None:
        (self._directory / "one.yaml").write_text('{name: one, steps: [{id: one, value: "1"}]}')
        self._run("workflows apply one.yaml")
        self._command("schedules set once --cron '* * * * * *' --workflow one --max-runs 1")
        wait_until("the schedule's session", lambda: self._owner.call("GET", "/v1/schedules/once")["started"])
        for command in ("list", "show once"):
            self._look(f"schedules {command}")
        for command in ("run", "pause", "resume", "delete"):
            self._command(f"schedules {command} once")

    def _is_alerting(self) -> bool:
        alerts = self._owner.call("GET", "/v1/alerts")["alerts"]
        return any((alert["alert"], alert["state"]) == ("has workers", "firing") for alert in alerts)

    def _operations(self) -> None:
        for command in (
            "workers limit echo 100 --per 1s",
            "budgets set default tokens=1000000",
            "tenants set default sessions=1000",
            "log info",
            "cluster finalize",
            "backup create --to backups",
        ):
            self._command(command)
        for command in ("workers list", "workers stranded", "cluster status", "cluster verify", "cache stats", "log"):
            self._look(command)
        for command in ("budgets list", "tenants list", "tenants show", "keys list"):
            self._look(command)
        for command in ("backup list --from backups", "backup verify --from backups"):
            self._look(command)
        # These exit with 4 if the machine was too slow for an objective, or the standby is not there yet.
        for command in ("sla report", "standby status"):
            self._look(command, 0, 4)
        # From then on, the metrics of alerts exist too.
        wait_until("the alert to fire", self._is_alerting)
        self._run("sla alerts", 0, 4)
        self._look("regions status", url=self._router)
        self._command("cache clear")
        for path in ("/v1/cluster", "/v1/cluster/replicas", "/v1/workers", "/v1/queues", "/health", "/health/ready"):
            self._request(f"GET {path}")
        self._request("GET /v1/regions", url=self._router)

    def _refusals(self) -> None:
        ended = self._request("POST /v1/sessions?wait_ms=60000", {"workflow": "one"})["id"]
        for action in ("signal", "retry", "approve"):
            self._request(f"POST /v1/sessions/SESSION/{action}", {"name": "go"} if action == "signal" else {}, ended)
        for fields in ({"workflow": "none"}, {"workflow": {"name": "empty"}}, {"unknown": 1}, {"lock_limit": 2}):
            self._request("POST /v1/sessions", {"workflow": "one", **fields})
        self._request("GET /v1/sessions/ses_00000_00000000000000000000")
        self._request("PUT /v1/schedules/never", {"cron": "never", "workflow": "one"})
        self._request("DELETE /v1/workflows")
        self._request("POST /v1/sessions", {"workflow": "one"}, url=self._standby.url)
