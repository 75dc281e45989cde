"""Does one task of the queue `orka` with OrKa's own classes, which it configures from the original workflows.

    orchestra run-worker --queue orka -- python orka_task.py WORKFLOW.yml...

It needs the package `orka-reasoning`. Agents of the type `brain` keep their skills in the Redis at REDIS_URL.
"""

import asyncio
import contextlib
import inspect
import json
import os
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

Config = dict[str, Any]


def agents(parent: Config) -> Iterator[Config]:
    """The agents of a workflow, and those inside its loops and failovers."""
    for agent in parent.get("agents") or parent.get("children") or []:
        yield agent
        yield from agents(agent.get("internal_workflow") or agent)


def build(agent_id: str) -> Any:
    files = [import_module("yaml").safe_load(Path(path).read_bytes()) for path in sys.argv[1:]]
    found = [agent for file in files for agent in agents(file) if agent["id"] == agent_id]
    if not found or any(agent != found[0] for agent in found):
        sys.exit(f"expected one agent {agent_id!r} in {', '.join(sys.argv[1:])}; found {len(found)}")
    memory = None
    if found[0]["type"] == "brain":
        create = import_module("orka.memory_logger").create_memory_logger
        memory = create(backend="redisstack", redis_url=os.environ["REDIS_URL"])
    factory = import_module("orka.orchestrator.agent_factory").AgentFactory({}, found[:1], memory)
    return factory._init_agents()[agent_id]


async def run(task: Config) -> Any:
    given = task.get("previous_outputs", {})
    outputs = {name: value if isinstance(value, dict) else {"response": value} for name, value in given.items()}
    if "score" in task:
        return await build(task["score"])._extract_score(outputs)
    context = {"input": task["input"], "previous_outputs": outputs, "loop_number": task.get("loop_number", 1)}
    if "prompt" in task:
        context["formatted_prompt"] = task["prompt"]
    response = build(task["agent"]).run(context)
    if inspect.isawaitable(response):
        response = await response
    if response["status"] == "error":
        sys.exit(response["error"])
    if task.get("failover") and not import_module("orka.nodes").FailoverNode("")._is_valid_result(response):
        sys.exit("the result is not usable")
    return response["result"]


if __name__ == "__main__":
    with contextlib.redirect_stdout(sys.stderr):
        result = asyncio.run(run(json.load(sys.stdin)))
    json.dump(result, sys.stdout, default=str)
