"""The agent of the desk, and its worker: `desk.py VERSION`."""

import asyncio
import os
import sys
from dataclasses import dataclass
from pathlib import Path

import simulated
from orchestra import Client, Task, Worker
from orchestra.adapters.pydantic_ai import OrchestraDurability
from pydantic_ai import Agent, RunContext, Tool

NODE = os.environ.get("DESK_GRPC_URL", "http://127.0.0.1:7101")
# The prices in euros, by customer and order.
ORDERS = {"ann": {"1001": 45, "1002": 120}, "bob": {"2001": 30}}

client = Client(NODE)


@dataclass
class Message:
    customer: str
    """The page's token fixes it, so neither the page nor the model can name somebody else."""
    text: str


async def search_help(question: str) -> str:
    """Returns the passages of the help pages that fit a question."""
    found = await client.memory.search("help", question, limit=3)
    return "\n\n".join(record.content for record in found.records) or "The help pages say nothing about this."


def refund(context: RunContext[str], order: str, reason: str) -> str:
    """Pays back an order of the customer in full."""
    euros = ORDERS.get(context.deps, {}).get(order)
    if euros is None:
        return f"You have no order {order}."
    # A tool runs again if its worker dies. With the order as the payment's key, the money is paid once.
    Path(f"refund-{order}.txt").write_text(f"{euros} euros to {context.deps}: {reason}\n")
    return f"Order {order} is refunded: {euros} euros."


agent = Agent(
    os.environ.get("DESK_MODEL") or simulated.model,
    name="desk",
    deps_type=str,
    instructions=(
        "You answer the customers of a kitchen shop, in at most three sentences of plain text. Search the help pages "
        "instead of guessing. Refund damaged goods, and mention a refund only after the tool has confirmed it."
    ),
    tools=[search_help, Tool(refund, requires_approval=True)],
    capabilities=[OrchestraDurability()],
)


async def answer(task: Task) -> str:
    message = task.input_as(Message)
    result = await agent.run(message.text, deps=message.customer)
    return str(result.output)


if __name__ == "__main__":
    worker = Worker(NODE, version=sys.argv[1])
    worker.task("desk")(answer)
    asyncio.run(worker.run())
