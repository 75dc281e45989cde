"""Fulfills orders: reserves the items, sends an invoice, waits for the payment, and ships."""

import asyncio

import shop
from orchestra import Task, TaskFailed, Worker

WEEK_SECONDS = 7 * 24 * 60 * 60

worker = Worker("http://127.0.0.1:7101", capacity=8)


@worker.task("orders")
async def fulfill(task: Task) -> dict[str, str]:
    items = task.input.get("items")
    if not items:
        raise TaskFailed("an order needs at least one item", code="empty_order", permanent=True)
    # A part runs again if the worker dies before its result is saved. This key lets the shop recognize that.
    key = task.idempotency_key

    reservations = await asyncio.gather(
        *(task.run(f"reserve-{index}", shop.reserve, item, f"{key}/{index}") for index, item in enumerate(items))
    )
    invoice = await task.run("invoice", shop.send_invoice, items, key)

    try:
        await task.signal("paid", timeout=task.input.get("pay_within_seconds", WEEK_SECONDS))
    except TimeoutError:
        # A `finally` block would be wrong here: the handler may also end whenever it begins to wait.
        await task.run("release", shop.release, reservations, key)
        return {"status": "unpaid", "invoice": invoice}

    parcel = await task.run("ship", shop.ship, reservations, key)
    return {"status": "shipped", "invoice": invoice, "parcel": parcel}


if __name__ == "__main__":
    asyncio.run(worker.run())
