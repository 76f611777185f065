"""Installs Procrastinate's schema, and runs jobs with locks and a retry on four workers."""

import asyncio
import os

import procrastinate

app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=os.environ["URL"]))
done = []


@app.task(name="record")
async def record(number):
    done.append(number)


@app.task(name="fail", retry=1)
async def fail():
    raise ValueError("expected")


async def main():
    async with app.open_async():
        await app.schema_manager.apply_schema_async()
        await record.batch_defer_async(*({"number": n} for n in range(10)))
        for number in range(10, 20):
            await record.configure(lock="serial").defer_async(number=number)
        await fail.defer_async()
        while await app.job_manager.list_jobs_async(status="todo"):
            await app.run_worker_async(wait=False, concurrency=4)
    assert sorted(done) == list(range(20)), done
    assert [n for n in done if n >= 10] == list(range(10, 20)), done


asyncio.run(main())
