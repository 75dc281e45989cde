"""Runs the work of `loadtest bench --only queues` on agentexec, with a Redis and an SQLite database of its own.

Redis keeps everything in memory, whereas Orchestra syncs every commit. The rates leave out the time to enqueue.
"""

import asyncio
import logging
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

# Worker processes import this file too, and inherit the directory. agentexec reads its settings on import.
if __name__ == "__main__":
    directory = tempfile.TemporaryDirectory()
    os.chdir(directory.name)
    os.environ.update(AGENTEXEC_REDIS_URL=f"unix://{directory.name}/redis", AGENTEXEC_NUM_WORKERS="8")
logging.basicConfig(level=logging.CRITICAL)

import agentexec
from agentexec.state import backend
from pydantic import BaseModel
from sqlalchemy import event
from sqlalchemy.ext.asyncio import create_async_engine

KEYS, TASKS_PER_KEY, WORK_SECONDS = 1_000, 10, 0.025
EMPTY_TASKS = 2_000
# Without a task for this long, the rest of a backlog counts as stuck.
STUCK_SECONDS = 30
PICKUPS = Path("pickups")


class Work(BaseModel):
    key: int = 0
    seconds: float = 0


async def handle(agent_id: object, context: Work) -> Work:
    with PICKUPS.open("a") as pickups:
        print(context.key, time.monotonic(), file=pickups)
    await asyncio.sleep(context.seconds)
    return context


async def drain(name: str, backlog: list[Work]) -> tuple[list[float], float]:
    """Returns when each key got its first task, in seconds, and the tasks per second."""
    tasks = [await agentexec.Task.create(task_name=name, context=work) for work in backlog]
    PICKUPS.write_text("")
    # All at once, as if the workers started now. `enqueue` would ignore the lock key.
    async with backend.client.pipeline() as push:
        for task, work in zip(tasks, backlog):
            push.lpush(backend.queue._queue_key(str(work.key) if name == "keyed" else None), task.model_dump_json())
        await push.execute()
    while len(lines := PICKUPS.read_text().splitlines()) < len(tasks):
        if time.time() - PICKUPS.stat().st_mtime > STUCK_SECONDS:
            print(f"agentexec: {len(tasks) - len(lines)} tasks are stuck")
            break
        await asyncio.sleep(0.5)
    pickups = sorted((float(at), key) for key, at in map(str.split, lines))
    began, ended = pickups[0][0], pickups[-1][0]
    first = {key: at - began for at, key in reversed(pickups)}
    return list(first.values()), len(pickups) / (ended - began)


async def round_trip() -> float:
    began = time.monotonic()
    await agentexec.get_result(await agentexec.enqueue("plain", Work()))
    return time.monotonic() - began


async def measure() -> None:
    engine = create_async_engine("sqlite+aiosqlite:///activity.db", pool_size=1, max_overflow=0)
    event.listen(engine.sync_engine, "connect", lambda sqlite, _: sqlite.execute("PRAGMA synchronous = OFF"))
    async with engine.begin() as connection:
        await connection.run_sync(agentexec.Base.metadata.create_all)
    pool = agentexec.Pool(engine=engine)
    pool.add_task("plain", handle)
    pool.add_task("keyed", handle, lock_key="{key}")
    running = asyncio.create_task(pool.start())
    try:
        p50 = statistics.median([await round_trip() for _ in range(21)])
        print(f"agentexec, from start to result, one client, p50: {p50 * 1000:.0f} ms")
        _, rate = await drain("plain", [Work()] * EMPTY_TASKS)
        print(f"agentexec, empty tasks: {rate:.0f} tasks/s")
        backlog = [Work(key=key, seconds=WORK_SECONDS) for key in range(KEYS) for _ in range(TASKS_PER_KEY)]
        first, rate = await drain("keyed", backlog)
        print(f"agentexec, 1,000 keys, first task of the median key: {statistics.median(first):.1f} s")
        print(f"agentexec, 1,000 keys, first task of the last key: {max(first):.1f} s")
        print(f"agentexec, 1,000 keys, 8 slots, 25 ms a task: {rate:.0f} tasks/s")
    finally:
        running.cancel()
        await asyncio.wait([running])


if __name__ == "__main__":
    # Debian's package of tools has the server under this name.
    options = ["redis-server", "--port", "0", "--unixsocket", "redis", "--save", ""]
    with directory, subprocess.Popen(options, executable="redis-check-rdb", stdout=subprocess.DEVNULL) as redis:
        try:
            while redis.poll() is None and not Path("redis").exists():
                time.sleep(0.05)
            asyncio.run(measure())
        finally:
            redis.kill()
