"""The agent of `test_agents.py`, in Google's ADK."""

import asyncio

from google.adk.agents import Agent, RunConfig
from google.adk.agents.run_config import StreamingMode
from google.adk.apps import App
from google.adk.runners import InMemoryRunner
from google.adk.tools import AgentTool, FunctionTool
from google.genai import types
from vendor import MODEL, use_tool

from orchestra.adapters.google_adk import OrchestraPlugin


# ADK may call a plain function in the event loop, where a tool that is held would stop the worker.
async def lookup(key: str) -> str:
    return await asyncio.to_thread(use_tool, key)


def refund(order: str) -> str:
    return use_tool(f"refund {order}")


def fail() -> str:
    raise KeyError(use_tool("fail"))


async def delegate(input: str) -> str:
    return await run(input, expert)


def name_the_request(tool, args, tool_context):
    if isinstance(tool, AgentTool):
        args["request"] = args.pop("input")


def tell_the_error(tool, args, tool_context, error):
    return {"error": repr(error)}


confirmed_refund = FunctionTool(refund, require_confirmation=True)
expert = Agent(name="escalate", model=MODEL, tools=[lookup, confirmed_refund])
desk = Agent(
    name="desk",
    model=MODEL,
    instruction="Be brief.",
    tools=[lookup, confirmed_refund, fail, delegate, AgentTool(expert)],
    before_tool_callback=name_the_request,
    on_tool_error_callback=tell_the_error,
)


def message(text):
    return types.Content(role="user", parts=[types.Part(text=text)])


def text_of(event):
    return "".join(part.text or "" for part in event.content.parts) if event.content else ""


async def play(prompt, agent=desk, *, state=None, config=None, **options):
    """The events of a run in a new session, and the state that the session has then."""
    runner = InMemoryRunner(app=App(name="shop", root_agent=agent, plugins=[OrchestraPlugin(**options)]))
    session = await runner.session_service.create_session(app_name="shop", user_id="ann", state=state)
    ids = {"user_id": "ann", "session_id": session.id}
    events = [event async for event in runner.run_async(**ids, new_message=message(prompt), run_config=config)]
    return events, (await runner.session_service.get_session(app_name="shop", **ids)).state


async def run(prompt, agent=desk, **options):
    events, _ = await play(prompt, agent, **options)
    return text_of(events[-1])


async def stream(prompt, **options):
    events, _ = await play(prompt, config=RunConfig(streaming_mode=StreamingMode.SSE), **options)
    return "".join(text_of(event) for event in events if event.partial)
