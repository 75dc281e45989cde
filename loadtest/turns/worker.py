"""A worker of `bench.py`: `worker.py FRAMEWORK URL QUEUE`. The agents are those of the adapters' tests."""

import asyncio
import importlib
import sys

from orchestra import Task, Worker

framework, url, queue = sys.argv[1:]
worker = Worker(url)


@worker.task(queue)
async def turn(task: Task) -> object:
    task.state["messages"] = task.state.get("messages", 0) + 1
    if framework == "plain":
        return await task.run("answer", lambda history: f"{task.input} after {len(history)} messages", task.history)
    return await importlib.import_module(f"desk_{framework}").run(task.input)


asyncio.run(worker.run())
