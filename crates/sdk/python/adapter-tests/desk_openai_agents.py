"""The agent of `test_agents.py`, in OpenAI Agents."""

from agents import Agent, OpenAIChatCompletionsModel, Runner, function_tool
from agents.run import set_default_agent_runner
from openai import AsyncOpenAI
from vendor import MODEL, use_tool

from orchestra.adapters.openai_agents import OrchestraRunner, decide

set_default_agent_runner(OrchestraRunner())


@function_tool
def lookup(key: str) -> str:
    return use_tool(key)


@function_tool(needs_approval=True)
def refund(order: str) -> str:
    return use_tool(f"refund {order}")


@function_tool(failure_error_function=lambda _, error: repr(error))
def fail() -> str:
    raise KeyError(use_tool("fail"))


@function_tool
async def delegate(input: str) -> str:
    return (await Runner.run(expert, input)).final_output


expert = Agent(name="expert", model=OpenAIChatCompletionsModel(MODEL, AsyncOpenAI()), tools=[lookup, refund])
tools = [lookup, refund, fail, delegate, expert.as_tool("escalate", None)]
desk = Agent(name="desk", model=MODEL, instructions="Be brief.", tools=tools, handoffs=[expert])


async def run(prompt):
    return (await Runner.run(desk, prompt)).final_output


async def stream(prompt):
    while True:
        result = Runner.run_streamed(desk, prompt)
        raw = [event.data async for event in result.stream_events() if event.type == "raw_response_event"]
        if not result.interruptions:
            return "".join(event.delta for event in raw if event.type == "response.output_text.delta")
        prompt = await decide(result)
