"""The agent of `test_agents.py`, in Pydantic AI."""

from pydantic_ai import Agent, ModelRetry, RunContext
from pydantic_ai.models.openai import OpenAIChatModel
from vendor import MODEL, use_tool

from orchestra.adapters.pydantic_ai import OrchestraDurability

model = OpenAIChatModel(MODEL)
desk = Agent(model, name="desk", instructions="Be brief.", capabilities=[OrchestraDurability()])
expert = Agent(model, name="expert", capabilities=[OrchestraDurability()])


def lookup(key: str) -> str:
    return use_tool(key)


def refund(order: str) -> str:
    return use_tool(f"refund {order}")


for agent in (desk, expert):
    agent.tool_plain(lookup)
    agent.tool_plain(refund, requires_approval=True)


@desk.tool_plain
def fail() -> str:
    raise ModelRetry(use_tool("fail"))


@desk.tool
async def delegate(ctx: RunContext, input: str) -> str:
    return (await expert.run(input, usage=ctx.usage)).output


@desk.tool(durable=False)
async def escalate(ctx: RunContext, input: str) -> str:
    return (await expert.run(input, usage=ctx.usage)).output


async def run(prompt):
    return (await desk.run(prompt)).output


async def stream(prompt):
    async with desk.run_stream(prompt) as result:
        return "".join([text async for text in result.stream_text(delta=True)])
