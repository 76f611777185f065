"""Checks that a picopyn pool given only $URL connects to every instance. See test_picopyn.py."""

import asyncio
import os

from picopyn.asynchronous import Pool


async def main():
    pool = Pool(dsn=os.environ["URL"], enable_discovery=True)
    await pool.open()
    try:
        instances = await pool.fetch("SELECT name FROM _pico_instance")
        # The start time, in microseconds, identifies an instance.
        starts = {(await pool.fetch("SELECT pg_postmaster_start_time()"))[0][0] for _ in range(50)}
        assert len(starts) == len(instances), (starts, instances)
    finally:
        await pool.close()


if __name__ == "__main__":
    asyncio.run(main())
