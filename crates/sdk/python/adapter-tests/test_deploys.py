"""Decisions and results across a new release of a handler. As a program, a worker: `… FRAMEWORK URL QUEUE`."""

import asyncio
import contextlib
import json
import os
import subprocess
import sys

import kit
import pytest
from kit import LIMIT, questions, script, wait_until
from vendor import MODEL, use_tool

# As a program, this file also runs with the SDK of release 0.4, which lacks `replay`.
import orchestra

pytestmark = pytest.mark.parametrize("framework", kit.FRAMEWORKS)
RELEASE_0_4 = "0d3e029b"


def pay(euros: int) -> str:
    """Pays."""
    return use_tool(f"pay {euros}")


def pydantic_ai(name, limit):
    from pydantic_ai import Agent, ApprovalRequired, RunContext

    from orchestra.adapters.pydantic_ai import OrchestraDurability

    def ask_first(ctx: RunContext, euros: int) -> str:
        if euros > limit and not ctx.tool_call_approved:
            raise ApprovalRequired
        return pay(euros)

    agent = Agent(kit.desk("pydantic_ai").model, name=name, capabilities=[OrchestraDurability()])
    agent.tool(ask_first, name="pay", requires_approval=limit == 0)

    async def run(prompt):
        return (await agent.run(prompt)).output

    return run


def openai_agents(name, limit):
    from agents import Agent, Runner, function_tool

    async def is_large(_context, arguments, _id):
        return arguments["euros"] > limit

    kit.desk("openai_agents")
    agent = Agent(name=name, model=MODEL, tools=[function_tool(pay, needs_approval=is_large)])

    async def run(prompt):
        return (await Runner.run(agent, prompt)).final_output

    return run


def langchain(name, limit):
    from langchain.agents import create_agent
    from langchain.agents.middleware import HumanInTheLoopMiddleware

    from orchestra.adapters.langchain import OrchestraMiddleware, invoke

    rule = {
        "allowed_decisions": ["approve", "edit", "reject"],
        "when": lambda one: one.tool_call["args"]["euros"] > limit,
    }
    middleware = [HumanInTheLoopMiddleware({"pay": rule}), OrchestraMiddleware()]
    agent = create_agent(kit.desk("langchain").model, [pay], name=name, middleware=middleware)

    async def run(prompt):
        return (await invoke(agent, {"messages": prompt}))["messages"][-1].text

    return run


def google_adk(name, limit):
    from google.adk.agents import Agent
    from google.adk.tools import FunctionTool

    agent = Agent(name=name, model=MODEL, tools=[FunctionTool(pay, require_confirmation=lambda euros: euros > limit)])
    return lambda prompt: kit.desk("google_adk").run(prompt, agent)


def release(framework, url, queue, limit=0, name="desk"):
    """A worker whose agent asks before it pays more than `limit`."""
    return kit.worker_of(url, queue, globals()[framework](name, limit))


def paying(*turns):
    return script(*([["pay", {"euros": euros}] for euros in turn] for turn in turns))


def asked(client, session, euros):
    """Waits for the question about an amount, and returns what names it in a decision."""

    def find():
        assert not (found := client.get(session.id)).has_ended, found
        return [one for one in client.inbox() if (one["session"], one["value"]) == (session.id, {"euros": euros})]

    (question,) = wait_until(find)
    return {"step": question["step"], "digest": question["digest"]}


@pytest.mark.parametrize("before, after", [(0, 50), (0, 1000), (10, 1000)])
def test_decisions_hold_when_a_release_asks_less(framework, before, after, node, client, vendor):
    queue = kit.new_name()
    session = client.submit(queue=queue, input=paying([20], [900, 800, 700]))
    with node.serve(release(framework, node.url, queue, before)):
        session.approve(**asked(client, session, 20))
        questions(client, session, 3)
    session.reject(**asked(client, session, 900), reason="too much")
    with node.serve(release(framework, node.url, queue, after)):
        wait_until(lambda: client.get(session.id).status != "running")
        assert vendor.tool_calls == {"pay 20": 1}, "the others are still being asked about"
        session.approve(**asked(client, session, 800), value={"euros": 8})
        session.approve(**asked(client, session, 700))
        output = session.result(timeout=LIMIT)
    assert vendor.tool_calls == {"pay 20": 1, "pay 8": 1, "pay 700": 1}
    assert "too much" in output and output.count('{"euros": 8}') == 1
    assert list(vendor.model_calls.values()) == [1] * 3


def test_a_release_that_asks_more_leaves_alone_what_is_done(framework, node, client, vendor):
    queue = kit.new_name()
    session = client.submit(queue=queue, input=paying([20], [900, 800], [5]))
    with node.serve(release(framework, node.url, queue, 50)):
        rejected, approved = (asked(client, session, euros) for euros in (900, 800))
    session.reject(**rejected, reason="too much")
    session.approve(**approved)
    with node.serve(release(framework, node.url, queue)):
        session.approve(**asked(client, session, 5))
        assert "too much" in session.result(timeout=LIMIT)
    assert vendor.tool_calls == {"pay 20": 1, "pay 800": 1, "pay 5": 1}


def test_a_renamed_agent_repeats_nothing_and_the_old_code_goes_on(framework, node, client, vendor):
    queue, vendor.script = kit.new_name(), json.loads(paying([20], [900]))
    session = client.submit(queue=queue, input="Pay.")
    with node.serve(release(framework, node.url, queue)):
        session.approve(**asked(client, session, 20))
        last = asked(client, session, 900)
    session.approve(**last)
    same, renamed = (release(framework, node.url, queue, name=name) for name in ("desk", "renamed"))
    assert asyncio.run(orchestra.replay(same, session)) == []
    assert [repeat.part for repeat in asyncio.run(orchestra.replay(renamed, session))] == ["model:renamed"]
    with node.serve(renamed):
        assert session.wait(LIMIT).error["code"] == "code_changed"
    with node.serve(same):
        client.retry(session.id)
        session.result(timeout=LIMIT)
    assert vendor.tool_calls == {"pay 20": 1, "pay 900": 1} and sum(vendor.model_calls.values()) == 3


def test_tasks_that_release_0_4_began_go_on(framework, node, client, vendor, tmp_path):
    if framework == "google_adk":
        pytest.skip("release 0.4 has no such adapter")
    export = f"git archive {RELEASE_0_4}:crates/sdk/python/src | tar -x -C {tmp_path}"
    subprocess.run(export, shell=True, check=True, cwd=os.path.join(os.path.dirname(__file__), "../../../.."))
    environment = {**os.environ, "PYTHONPATH": f"{tmp_path}:{os.environ['PACKAGES_0_4']}:{os.environ['PYTHONPATH']}"}
    queues = [kit.new_name() for _ in range(3)]
    # The ids of the vendor's calls follow from the length of the prompt.
    same, lenient, unasking = sessions = [
        client.submit(queue=queue, input=paying([20 + index], [900], [5]) + " " * index)
        for index, queue in enumerate(queues)
    ]
    with kit.process(__file__, framework, node.url, *queues, env=environment):
        for index, session in enumerate(sessions):
            session.approve(**asked(client, session, 20 + index))
        last = [asked(client, session, 900) for session in sessions]
    for session, question in zip(sessions, last, strict=True):
        session.reject(**question, reason="too much")
    with contextlib.ExitStack() as stack:
        for queue, limit in zip(queues, (0, 50, 1000), strict=True):
            stack.enter_context(node.serve(release(framework, node.url, queue, limit)))
        same.approve(**asked(client, same, 5))
        assert "too much" in same.result(timeout=LIMIT)
        # The calls of release 0.4 are found by their order. Where new code upsets that, the task has to stop.
        stops = ("decision_ignored", "ambiguous_part", "code_changed")
        ended = lenient.wait(LIMIT)
        assert ended.error["code"] in stops if ended.error else "too much" in ended.output
        assert unasking.wait(LIMIT).error["code"] in stops
    assert vendor.tool_calls == {"pay 20": 1, "pay 21": 1, "pay 22": 1, "pay 5": 1 if ended.error else 2}
    assert set(vendor.model_calls.values()) == {1}


if __name__ == "__main__":

    async def serve(framework, url, *queues):
        await asyncio.gather(*(release(framework, url, queue).run() for queue in queues))

    asyncio.run(serve(*sys.argv[1:]))
