"""What each adapter adds to a call of a model: `bench.py [CALLS]`, with the program in `ORCHESTRA_BINARY`.

In one handler, the same agent runs in turn with and without its adapter. Its model answers at once, so the difference
is all that the adapter costs, including the commit that saves the answer.
"""

from __future__ import annotations

import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from itertools import cycle
from typing import Any

import agents
import pydantic_ai
from agents.run import AgentRunner
from agents.testing import assistant_message
from langchain.agents import create_agent
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.messages import AIMessage
from pydantic_ai.models.function import FunctionModel

from orchestra import Task, Worker
from orchestra.adapters.langchain import OrchestraMiddleware
from orchestra.adapters.openai_agents import OrchestraRunner
from orchestra.adapters.pydantic_ai import OrchestraDurability
from orchestra.testing import Node

TARGET_MS = 3.0
WARM_UP = 20
# A model with a list price, so that looking it up counts.
MODEL, PROMPT, ANSWER = "gpt-4o", "Where is my order?", "It was sent on Monday. " * 20

Run = Callable[[], Awaitable[object]]


def pydantic_agent(is_durable: bool) -> Run:
    async def answer(*_: object) -> pydantic_ai.ModelResponse:
        return pydantic_ai.ModelResponse([pydantic_ai.TextPart(ANSWER)])

    capabilities = [OrchestraDurability[object]()] if is_durable else []
    agent = pydantic_ai.Agent(FunctionModel(answer, model_name=MODEL), name="desk", capabilities=capabilities)
    return lambda: agent.run(PROMPT)


class InstantModel(agents.Model):
    model = MODEL

    async def get_response(self, *_: Any, **__: Any) -> agents.ModelResponse:
        return agents.ModelResponse([assistant_message(ANSWER)], agents.Usage(requests=1, output_tokens=100), None)

    def stream_response(self, *_: Any, **__: Any) -> Any:
        raise NotImplementedError


def openai_agent(is_durable: bool) -> Run:
    runner, agent = OrchestraRunner() if is_durable else AgentRunner(), agents.Agent(name="desk", model=InstantModel())
    return lambda: runner.run(agent, PROMPT)


def langchain_agent(is_durable: bool) -> Run:
    model = GenericFakeChatModel(messages=cycle([AIMessage(ANSWER, response_metadata={"model_name": MODEL})]))
    agent = create_agent(model, middleware=[OrchestraMiddleware()] if is_durable else [])
    return lambda: agent.ainvoke({"messages": [{"role": "user", "content": PROMPT}]})


AGENTS = {"Pydantic AI": pydantic_agent, "OpenAI Agents": openai_agent, "LangChain": langchain_agent}


async def measure(task: Task) -> list[float]:
    """The median milliseconds of a run without the adapter, and with it."""
    framework, calls = task.input
    timings: dict[Run, list[float]] = {AGENTS[framework](is_durable): [] for is_durable in (False, True)}
    for _ in range(WARM_UP + calls):
        for run, seconds in timings.items():
            began = time.perf_counter()
            await run()
            seconds.append(time.perf_counter() - began)
    return [statistics.median(seconds[WARM_UP:]) * 1000 for seconds in timings.values()]


def main(calls: str = "1000") -> int:
    print("| adapter | p50 without | p50 with | added | target |\n|---|---|---|---|---|")
    status = 0
    with Node() as node, node.client(skips_time=False) as client:
        worker = Worker(node.url)
        worker.task("bench")(measure)
        with node.serve(worker):
            for framework in AGENTS:
                plain, durable = client.run(queue="bench", input=[framework, int(calls)])
                is_missed = durable - plain > TARGET_MS
                verdict = f"{TARGET_MS:g} ms: {'missed' if is_missed else 'met'}"
                print(f"| {framework} | {plain:.2f} ms | {durable:.2f} ms | {durable - plain:.2f} ms | {verdict} |")
                status |= is_missed
    return status


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
