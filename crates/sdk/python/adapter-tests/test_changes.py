"""What tools change in the context of their run, across replays."""

import asyncio
import threading
from dataclasses import dataclass, field

import kit
import pytest
from kit import LIMIT, script
from vendor import MODEL, use_tool

from orchestra import Part, SessionFailed, TaskFailed, current_task
from orchestra.adapters import _changes


@dataclass
class Cart:
    items: list = field(default_factory=list)
    total: int = 0
    lock: object = field(default_factory=threading.Lock)


def add(cart, item):
    with cart.lock:
        cart.items.append(item)
        cart.total += 1
    if item == "bad":
        raise ValueError(use_tool(item))
    return use_tool(item)


def pydantic_ai(timeout):
    from pydantic_ai import Agent, ModelRetry, RunContext

    from orchestra.adapters.pydantic_ai import OrchestraDurability

    desk = kit.desk("pydantic_ai")
    agent = Agent(desk.model, name="shop", capabilities=[OrchestraDurability(approval_timeout=timeout)])
    agent.tool_plain(desk.refund, requires_approval=True)

    @agent.tool
    def buy(ctx: RunContext, item: str) -> str:
        try:
            return add(ctx.deps, item)
        except ValueError as error:
            raise ModelRetry(str(error)) from None

    async def run(prompt, cart):
        return (await agent.run(prompt, deps=cart)).output

    return run


def openai_agents(timeout):
    from agents import Agent, RunContextWrapper, function_tool

    from orchestra.adapters.openai_agents import OrchestraRunner

    @function_tool
    def buy(ctx: RunContextWrapper, item: str) -> str:
        return add(ctx.context, item)

    agent = Agent(name="shop", model=MODEL, tools=[buy, kit.desk("openai_agents").refund])

    async def run(prompt, cart):
        return (await OrchestraRunner(approval_timeout=timeout).run(agent, prompt, context=cart)).final_output

    return run


def langchain(timeout):
    from langchain.agents import create_agent
    from langchain.agents.middleware import HumanInTheLoopMiddleware, ToolRetryMiddleware
    from langchain.tools import ToolRuntime

    from orchestra.adapters.langchain import OrchestraMiddleware, invoke

    def buy(runtime: ToolRuntime[Cart], item: str) -> str:
        """Buys."""
        return add(runtime.context, item)

    desk, retries = kit.desk("langchain"), ToolRetryMiddleware(max_retries=0, retry_on=(ValueError,))
    middleware = [HumanInTheLoopMiddleware({"refund": True}), retries, OrchestraMiddleware()]
    agent = create_agent(desk.model, [buy, desk.refund], middleware=middleware, context_schema=Cart)

    async def run(prompt, cart):
        return (await invoke(agent, {"messages": prompt}, context=cart, approval_timeout=timeout))["messages"][-1].text

    return run


def google_adk(timeout):
    from google.adk.agents import Agent
    from google.adk.tools import ToolContext

    desk = kit.desk("google_adk")

    def buy(tool_context: ToolContext, item: str) -> str:
        # ADK copies the state of a session, so it cannot hold a lock.
        cart = Cart(tool_context.state["items"], tool_context.state["total"])
        try:
            return add(cart, item)
        finally:
            tool_context.state["total"] = len(cart.items)

    tools = [buy, desk.confirmed_refund]
    agent = Agent(name="shop", model=MODEL, tools=tools, on_tool_error_callback=desk.tell_the_error)

    async def run(prompt, cart):
        events, state = await desk.play(prompt, agent, state={"items": [], "total": 0}, approval_timeout=timeout)
        vars(cart).update(state)
        return desk.text_of(events[-1])

    return run


@pytest.mark.parametrize("framework", kit.FRAMEWORKS)
def test_a_context_is_the_same_after_an_approval_that_nobody_gave(framework, node, client, vendor):
    run = globals()[framework](timeout=0.01)

    async def work(prompt):
        output = await run(prompt, cart := Cart())
        return [sorted(cart.items), cart.total, "in time" in output]

    turns = [[["buy", {"item": item}] for item in items] for items in (["a", "b"], ["bad"], ["c"])]
    prompt = script(*turns[:2], [kit.refund("1")], turns[2])
    assert kit.result_of(node, client, work, prompt) == [["a", "b", "bad", "c"], 4, True]
    assert vendor.tool_calls == {"a": 1, "b": 1, "bad": 1, "c": 1}


async def part(name, cart, work):
    return await _changes.record(current_task(), Part(name, by_name=True), work, {"context": cart})


def changing(change):
    async def work():
        change()

    return work


def test_a_change_that_cannot_be_saved_fails_the_task_even_if_that_is_caught(node, client):
    async def work(_):
        cart = Cart()
        with pytest.raises(TaskFailed):
            await part("load", cart, changing(lambda: cart.items.append(threading.Lock())))

    with pytest.raises(SessionFailed, match=r"'load' has changed context.items\[0\].*Keep JSON"):
        kit.result_of(node, client, work)


def test_a_part_saves_the_changes_of_those_in_it_and_those_before_its_failure(node, client):
    async def work(_):
        cart = Cart()

        async def outer():
            await part("inner", cart, changing(lambda: cart.items.append("a")))
            raise TaskFailed("sold out", data=[1])

        with pytest.raises(TaskFailed) as failed:
            await part("outer", cart, outer)
        return [cart.items, failed.value.data]

    assert kit.result_of(node, client, work) == [["a"], [1]]


def test_an_object_that_tasks_share_is_not_set_back(node, client):
    stock = {"left": 9}

    async def work(_):
        await part("take", Cart(items=[stock]), changing(lambda: stock.update(left=8)))
        await current_task().run("another task", lambda: stock.update(left=7))

    kit.result_of(node, client, work)
    assert stock == {"left": 7}


@pytest.mark.parametrize("is_early", [True, False])
def test_a_call_that_is_repeated_does_not_change_anything_twice(is_early, node, client):
    async def work(_):
        cart, is_first = Cart(), not current_task()._parts.journal.count

        async def slow():
            cart.items += ["slow"] if is_early else []
            if is_first:
                await asyncio.Event().wait()
            cart.items += [] if is_early else ["slow"]

        async def quick():
            await part("quick", cart, changing(lambda: cart.items.append("quick")))
            if is_first:
                # The handler ends while `slow` is under way, as with a worker that dies.
                current_task()._parts.refuse(TaskFailed("lost", permanent=True))

        await asyncio.gather(part("slow", cart, slow), quick())
        return cart.items

    with kit.session_of(node, client, work) as session:
        assert session.wait(LIMIT).error["message"].endswith("lost")
        client.retry(session.id)
        ended = session.wait(LIMIT)
    assert "done that twice" in ended.error["message"] if is_early else ended.output == ["quick", "slow"]
