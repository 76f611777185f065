"""Runs 1,000 jobs on two worker processes of Procrastinate, which compete for the same queue."""

import asyncio
import os
import subprocess
import sys

import procrastinate
import psycopg

JOBS = 1000
UNFINISHED = "SELECT 1 FROM procrastinate_jobs WHERE status IN ('todo', 'doing') LIMIT 1"
app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=os.environ["URL"]))


@app.task(name="report")
async def report(number):
    print(number)


async def run_jobs():
    """Returns the numbers of the jobs that each worker has run."""
    async with app.open_async():
        await app.schema_manager.apply_schema_async()
        await report.batch_defer_async(*({"number": n} for n in range(JOBS)))
    command = [sys.executable, __file__, "worker"]
    workers = [subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for _ in range(2)]
    try:
        with psycopg.connect(os.environ["URL"], autocommit=True) as db:
            while db.execute(UNFINISHED).fetchone():
                assert [worker.poll() for worker in workers] == [None, None]
                await asyncio.sleep(0.5)
    finally:
        for worker in workers:
            worker.terminate()
        outputs = [worker.communicate()[0] for worker in workers]
    assert [worker.returncode for worker in workers] == [0, 0]
    return [list(map(int, output.split())) for output in outputs]


if sys.argv[1:] == ["worker"]:
    app.run_worker(concurrency=3)
else:
    first, second = asyncio.run(run_jobs())
    assert first and second, "one worker has run all jobs"
    assert sorted(first + second) == list(range(JOBS))
