"""Runs 1,000 jobs on two worker processes of Procrastinate, which compete for the same queue."""

import asyncio
import os
import subprocess
import sys

import procrastinate

JOBS = 1000
app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=os.environ["URL"]))


@app.task(name="report")
async def report(number):
    print(number)


async def install():
    async with app.open_async():
        await app.schema_manager.apply_schema_async()
        await report.batch_defer_async(*({"number": n} for n in range(JOBS)))


if sys.argv[1:] == ["worker"]:
    app.run_worker(wait=False, concurrency=3)
else:
    asyncio.run(install())
    command = [sys.executable, __file__, "worker"]
    workers = [subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for _ in range(2)]
    shares = [list(map(int, worker.communicate()[0].split())) for worker in workers]
    assert [worker.returncode for worker in workers] == [0, 0]
    assert all(shares), "one worker has run all jobs"
    assert sorted(shares[0] + shares[1]) == list(range(JOBS))
