"""The handlers in Python: `worker.py GRPC-URL`. `sdk.mjs` has the same ones."""

import asyncio
import sys

from orchestra import Task, Worker


async def page() -> str:
    return "text " * 200


async def main() -> None:
    worker = Worker(sys.argv[1], capacity=32)

    @worker.task("python")
    async def handle(task: Task) -> int:
        kind, numbers = task.input["prompt"], range(task.input["count"])
        if kind == "children":
            await asyncio.gather(*(task.call("plain", {"count": number}) for number in numbers))
            return len(numbers)
        for number in numbers:
            await task.run(f"part-{number}", page)
            if kind == "sleeps":
                await task.sleep(0.001)
        return len(numbers)

    await worker.run()


if __name__ == "__main__":
    asyncio.run(main())
