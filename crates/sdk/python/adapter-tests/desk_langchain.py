"""The agent of `test_agents.py`, in LangChain."""

from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware, ToolRetryMiddleware
from langchain_core.messages import AIMessage
from langchain_openai import ChatOpenAI
from vendor import MODEL, use_tool

from orchestra.adapters.langchain import OrchestraMiddleware, invoke


def lookup(key: str) -> str:
    """Looks something up."""
    return use_tool(key)


def refund(order: str) -> str:
    """Refunds an order."""
    return use_tool(f"refund {order}")


def fail() -> str:
    """Fails."""
    raise KeyError(use_tool("fail"))


async def delegate(input: str) -> str:
    """Asks the expert."""
    return (await expert.ainvoke({"messages": input}))["messages"][-1].text


async def escalate(input: str) -> str:
    """Asks the expert."""
    return await delegate(input)


model = ChatOpenAI(model=MODEL, use_responses_api=False)
middleware = [HumanInTheLoopMiddleware({"refund": True}, interrupt_mode="per_call"), OrchestraMiddleware()]
expert = create_agent(model, [lookup, refund], name="expert", middleware=middleware)
middleware = [
    HumanInTheLoopMiddleware({"refund": True}),
    ToolRetryMiddleware(max_retries=0, tools=["fail"], retry_on=(KeyError,)),
    OrchestraMiddleware(),
]
tools = [lookup, refund, fail, delegate, escalate]
desk = create_agent(model, tools, name="desk", system_prompt="Be brief.", middleware=middleware)


async def run(prompt):
    return (await invoke(desk, {"messages": prompt}))["messages"][-1].text


async def stream(prompt):
    messages = [message async for message, _ in desk.astream({"messages": prompt}, stream_mode="messages")]
    return "".join(message.text for message in messages if isinstance(message, AIMessage))
