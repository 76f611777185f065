"""picopyn, Picodata's driver, against the server in $URL: the examples of its README, as its package has them."""

import asyncio
import contextlib
import importlib.metadata
import io
import os
import re
import sys

from picopyn.asynchronous import Pool
from picopyn.synchronous import connect

from report import Report

URL = os.environ["URL"]
# The only part of an example that is replaced. It names no database, and neither does what takes its place.
EXAMPLE_ADDRESS = "postgresql://admin:pass@localhost:5432"
PRINTED = {"asynchronous": "[<Record id=1 item='test'>]", "synchronous": "[(1, 'test')]"}


def example(module):
    readme = importlib.metadata.metadata("picopyn").get_payload()
    blocks = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)
    (code,) = [block for block in blocks if f"from picopyn.{module} " in block]
    printed = io.StringIO()
    try:
        with contextlib.redirect_stdout(printed):
            exec(code.replace(EXAMPLE_ADDRESS, URL.rpartition("/")[0]), {})
    finally:
        with connect(URL) as connection:
            connection.cursor().execute("DROP TABLE IF EXISTS warehouse")
    assert printed.getvalue().strip() == PRINTED[module], printed.getvalue()


async def discovery():
    """A pool that is given one address connects to all instances."""
    pool = Pool(dsn=URL, enable_discovery=True)
    await pool.open()
    try:
        instances = await pool.fetch("SELECT name FROM _pico_instance")
        # No two instances started in the same microsecond.
        starts = {(await pool.fetch("SELECT pg_postmaster_start_time()"))[0][0] for _ in range(50)}
        assert len(starts) == len(instances), (starts, instances)
    finally:
        await pool.close()


def main():
    report = Report()
    for module in PRINTED:
        report.case(f"{module} example", lambda m=module: example(m))
    report.case("discovery", lambda: asyncio.run(discovery()))
    return 1 if report.failed else 0


sys.exit(main())
