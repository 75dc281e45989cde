"""Pydantic AI's own suite for durable engines, and what only this adapter has."""

import asyncio
import re
from dataclasses import replace
from types import SimpleNamespace

import kit
import pytest
from pydantic_ai import Agent, RunContext
from pydantic_ai.capabilities import HandleDeferredToolCalls, ModelFallback
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun
from vendor import BROKEN_MODEL, INPUT_TOKENS, MODEL

from orchestra import Worker
from orchestra.adapters.pydantic_ai import OrchestraDurability


class Engine:
    """A run is a session, and its recovery a fork of that, for which the node hands out the saved results."""

    name = "Orchestra"

    def __init__(self, client, queue):
        self.client, self.queue = client, queue
        self.outputs = {}

    def durability(self):
        return OrchestraDurability()

    async def handle(self, task):
        try:
            self.outputs[task.session] = await self.agent.run(task.input)
        except Exception as error:
            self.outputs[task.session] = error

    async def run(self, agent, prompt):
        self.agent = agent
        return await asyncio.to_thread(lambda: self.finish(self.client.submit(queue=self.queue, input=prompt)))

    async def recover(self, run, *, after=None):
        last = [event for event in self.parts(run.id) if not event.data.get("error")][:after][-1]
        return await asyncio.to_thread(lambda: self.finish(self.client.fork(run.id, at=last.seq)))

    def parts(self, session):
        events = [event for event in self.client.events(session) if event.type == "result_saved"]
        return [event for event in events if event.data["name"] != "#format"]

    def finish(self, session):
        session.result(timeout=kit.LIMIT)
        output = self.outputs[session.id]
        run = EngineRun(session.id, output if isinstance(output, Exception) else output.output)
        for event in self.parts(session.id):
            (run.failed if event.data.get("error") else run.units).append(event.data["name"])
        return run


@pytest.fixture(scope="module")
def serving_engine(node, client):
    engine, worker = Engine(client, kit.new_name()), Worker(node.url)
    worker.task(engine.queue)(engine.handle)
    with node.serve(worker):
        yield engine


class TestConformance(DurableEngineSuite):
    @pytest.fixture
    def engine(self, serving_engine):
        return serving_engine

    async def test_traced_run_records_the_same_units(self, engine):
        """This compares two sessions, whose parts differ in the random keys of tools and the ids of asyncio tasks."""

        async def run(agent, prompt):
            done = await engine.run(agent, prompt)
            return replace(done, units=[re.sub(r":[0-9a-f]{10}$|#@[0-9a-f]{20}$", "", name) for name in done.units])

        await super().test_traced_run_records_the_same_units(SimpleNamespace(durability=engine.durability, run=run))


def test_a_fallback_is_taken_again_without_a_call_of_the_failed_model(node, client, vendor):
    capabilities = [ModelFallback(f"openai-chat:{MODEL}"), OrchestraDurability()]
    agent = Agent(f"openai-chat:{BROKEN_MODEL}", name="desk", capabilities=capabilities)

    async def work(prompt):
        result = await agent.run(prompt, timeout=600)
        return [result.output, result.run_id, result.conversation_id]

    assert kit.result_of(node, client, work, kit.script("hello"))[0] == "hello"
    assert [(model, count) for (model, _), count in vendor.model_calls.items()] == [(BROKEN_MODEL, 1), (MODEL, 1)]


def test_a_signal_resolves_the_token_of_an_agent_with_its_own_approvals(node, client, vendor):
    tokens = []

    async def notify(ctx, requests, token):
        tokens.append((token, requests.approvals[0].tool_call_id))

    capabilities = [HandleDeferredToolCalls(notify), OrchestraDurability()]
    agent = Agent(f"openai-chat:{MODEL}", name="desk", capabilities=capabilities)
    agent.tool_plain(kit.desk("pydantic_ai").refund, requires_approval=True)

    async def work(prompt):
        return (await agent.run(prompt)).output

    with kit.session_of(node, client, work, kit.script([kit.refund("1")])) as session:
        ((token, call),) = kit.wait_until(lambda: tokens)
        client.signal(*token.split("/"), {"approvals": {call: True}})
        assert session.result(timeout=kit.LIMIT) == "<refund 1>"
    assert len(tokens) == 1 and vendor.tool_calls == {"refund 1": 1}


@pytest.mark.parametrize("is_durable", [True, False])
def test_sub_agents_count_once_towards_the_run_and_the_session(is_durable, node, client, vendor):
    agent = Agent(f"openai-chat:{MODEL}", name="desk", capabilities=[OrchestraDurability()])
    helper = Agent(f"openai-chat:{MODEL}", name="helper", capabilities=[OrchestraDurability()] if is_durable else [])

    @agent.tool
    async def ask(ctx: RunContext, input: str) -> str:
        return (await helper.run(input, usage=ctx.usage)).output

    async def work(prompt):
        usage = (await agent.run(prompt)).usage
        return [usage.requests, usage.input_tokens]

    prompt = kit.script([["ask", {"input": kit.script(text)}] for text in ("a", "bb")])
    with kit.session_of(node, client, work, prompt) as session:
        assert session.result(timeout=kit.LIMIT) == [4, 4 * INPUT_TOKENS]
    assert session.get().details["usage"]["tokens_in"] == 4 * INPUT_TOKENS
