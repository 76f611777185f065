"""Enqueues jobs with pgqueuer and drains the queue."""

import asyncio
import os

import asyncpg
from pgqueuer import AsyncpgDriver, Queries, QueueManager
from pgqueuer.types import QueueExecutionMode


async def main():
    queries = Queries(AsyncpgDriver(await asyncpg.connect(os.environ["URL"])))
    manager, done = QueueManager(queries), []

    @manager.entrypoint("record")
    async def record(job):
        done.append(int(job.payload))

    await queries.enqueue(["record"] * 20, [b"%d" % n for n in range(20)], [0] * 20)
    await manager.run(mode=QueueExecutionMode.drain)
    assert sorted(done) == list(range(20)), done
    assert await queries.log_statistics(10)


asyncio.run(main())
