"""What a user's type checker infers. mypy checks this file; nothing runs it."""

from dataclasses import dataclass
from typing import Any

from typing_extensions import assert_type

from orchestra import BlockingClient, Client, Decision, Part, Record, Task


@dataclass
class Order:
    id: int


async def fetch(id: int) -> Order:
    return Order(id)


async def handler(task: Task) -> None:
    assert_type(await task.run("fetch", fetch, 1), Order)
    assert_type(await task.run(Part("count"), len, "text"), int)
    await task.run("fetch", fetch, "one")  # type: ignore[call-overload]
    assert_type(task.input_as(list[Order]), list[Order])
    assert_type(await task.signal("paid"), Any)
    assert_type(await task.call("order", returns=Order), Order)
    assert_type(await task.ask("Ship it?", returns=Order), Decision[Order])


async def clients(client: Client, blocking: BlockingClient) -> None:
    assert_type(await client.run("order", returns=Order), Order)
    await client.start("order", keys="misspelt")  # type: ignore[call-arg]
    assert_type(blocking.run("order", returns=Order), Order)
    assert_type(blocking.submit("order", key="1").result(), Any)
    assert_type(blocking.get("ses_1").details["usage"]["tokens_in"], int)
    assert_type(list(blocking.memory.records("notes")), list[Record])
