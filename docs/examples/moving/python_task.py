"""Does one task of the queue `python` with the tools and the sandbox of Configurable Agents.

    orchestra run-worker --queue python -- python python_task.py

It needs the package `configurable_agents`. Register your own tools before `run` is called.
"""

import contextlib
import json
import sys
from importlib import import_module
from typing import Any

# This exit code rules out a retry.
PERMANENT = 65


def run(task: dict[str, Any]) -> Any:
    if "tool" in task:
        tool = import_module("configurable_agents.tools").get_tool(task["tool"]).func
        # Most tools are wrapped in a lambda that takes all arguments as one dict.
        return tool(task["arguments"]) if tool.__name__ == "<lambda>" else tool(**task["arguments"])
    sandbox, settings = import_module("configurable_agents.sandbox"), task["run"].get("sandbox", {})
    resources = {**sandbox.get_preset(settings.get("preset", "medium")), **settings.get("resources", {})}
    if not settings.get("network", True):
        resources["network"] = False
    call = {"code": task["run"]["code"], "inputs": task["inputs"]}
    call["timeout"] = settings.get("timeout") or resources["timeout"]
    if settings.get("mode") == "docker":
        result = sandbox.DockerSandboxExecutor().execute(**call, resources=resources)
    else:
        result = sandbox.PythonSandboxExecutor().execute(**call)
    if not result.success:
        print(result.error)
        sys.exit(PERMANENT)
    return result.output


if __name__ == "__main__":
    with contextlib.redirect_stdout(sys.stderr):
        output = run(json.load(sys.stdin))
    json.dump(output, sys.stdout, default=str)
