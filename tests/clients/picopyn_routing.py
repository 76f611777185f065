"""Checks that picopyn's pools send every keyed statement to its owner. See test_picopyn.py.

$URL names one instance of a cluster with three replica sets. Statements are counted by the server,
because the driver counts a statement as routed even if it has computed the wrong bucket.
"""

import asyncio
import datetime
import decimal
import os
import time
import uuid

import psycopg
from picopyn import asynchronous, synchronous

URL = os.environ["URL"]
ROWS = 30
EPOCH = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
# Generates distinct values of each type that the driver can hash.
KEYS = {
    "smallint": lambda n: n * 500 - 7_000,
    "integer": lambda n: n * 70_001,
    "bigint": lambda n: (-4) ** n,
    "text": lambda n: f"é{n}",
    "varchar(9)": lambda n: "x" * (n % 5) + str(n),
    "float8": lambda n: n / 4,
    "numeric": lambda n: decimal.Decimal(f"{n - 9}.25"),
    "uuid": lambda n: uuid.UUID(int=n << 70),
    "timestamptz": lambda n: EPOCH + datetime.timedelta(seconds=n / 2),
}
# The driver appends its own options to these with a comma.
OPTIONS = {"dsn": f"{URL}?options=-c%20statement_timeout%3D20s", "enable_discovery": True}

admin = psycopg.connect(URL, autocommit=True)


def counters():
    """Returns the local statements of each instance, and the total of all other statements."""
    rows = admin.execute(
        "SELECT local_statements, forwarded_statements + distributed_statements "
        "FROM basalt_stat_routing ORDER BY instance_name"
    ).fetchall()
    return [local for local, _ in rows], sum(remote for _, remote in rows)


def check_routed(before, count, what):
    local, remote = counters()
    growth = [new - old for new, old in zip(local, before[0], strict=True)]
    assert (sum(growth), remote - before[1]) == (count, 0) and all(growth), (what, growth, remote)


def check_factory(factory, table, value):
    (expected,) = admin.execute("SELECT bucket_id(%s, %s, 7)", (table, value)).fetchone()
    assert factory.create_key({"k": value, "part": 7}).bucket_id == expected, (table, value)


async def check_asynchronous_pool():
    pool = asynchronous.Pool(**OPTIONS, max_size=3)
    await pool.open()
    try:
        assert (await pool.fetchrow("SHOW statement_timeout"))[0] == "20s"
        for number, (name, key) in enumerate(KEYS.items()):
            insert = f"INSERT INTO t{number} (part, k) VALUES ($1, $2)"
            update = f"UPDATE t{number} SET n = 1 WHERE k = $1 AND part = $2"
            for statement in (insert, update):
                # Otherwise the first execution is not routed, but only requests the metadata.
                await pool.get_query_metadata(statement)
            before = counters()
            for n in range(ROWS):
                await pool.execute(insert, 7, key(n))
                assert await pool.execute(update, key(n), 7) == "UPDATE 1"
            check_routed(before, 2 * ROWS, name)
            check_factory(
                await pool.create_sharding_key_factory(f"t{number}"), f"t{number}", key(1)
            )
    finally:
        await pool.close()


def check_synchronous_pool():
    pool = synchronous.Pool(**OPTIONS, max_size=3)
    pool.open()
    try:
        for number, (name, key) in enumerate(KEYS.items()):
            insert = f"INSERT INTO t{number} (part, k) VALUES (%s, %s)"
            # This pool can prepare a statement only with parameters, so it needs an execution.
            pool.execute(insert, (9, key(0)))
            while pool.get_query_metadata(insert) is None:
                time.sleep(0.01)
            before = counters()
            for n in range(ROWS):
                pool.execute(insert, (8, key(n)))
            check_routed(before, ROWS, name)
    finally:
        pool.close()


if __name__ == "__main__":
    for number, name in enumerate(KEYS):
        admin.execute(
            f"CREATE TABLE t{number} (k {name}, part int, n int, PRIMARY KEY (k, part)) "
            "DISTRIBUTED BY (k, part)"
        )
    asyncio.run(check_asynchronous_pool())
    check_synchronous_pool()
