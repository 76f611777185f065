"""asyncpg against the server in $URL: binary values of types it looks up itself, COPY, cursors, a pool."""

import asyncio
import datetime
import decimal
import io
import os
import sys
import uuid

import asyncpg

from report import Report

TIMES = datetime.timezone.utc
VALUES = {
    "boolean": True,
    "smallint": -(2**15),
    "integer": 2**31 - 1,
    "bigint": -(2**63),
    "double precision": 1e-300,
    "numeric": decimal.Decimal("-123456789012345678901234567890.50"),
    "text": "žluťoučký ☃",
    "varchar(5)": "☃☃☃☃☃",
    "bytea": bytes(range(256)),
    "date": datetime.date(2024, 2, 29),
    "time": datetime.time(23, 59, 59, 999999),
    "timestamp": datetime.datetime(1, 1, 1),
    "timestamptz": datetime.datetime(2024, 2, 29, 12, tzinfo=TIMES),
    "interval": datetime.timedelta(days=400, microseconds=1),
    "uuid": uuid.UUID(int=2**128 - 1),
    "jsonb": '{"a": [1, null]}',
    "integer[]": [1, None, -(2**31)],
    "text[]": ["", "NULL", None, 'a "b", {c}\\'],
    "timestamptz[]": [datetime.datetime(2024, 2, 29, 12, tzinfo=TIMES)],
}


def equal(got, want, what):
    assert got == want, f"{what}: got {got!r:.300}, not {want!r:.300}"


async def values(connection):
    for ty, value in VALUES.items():
        equal(await connection.fetchval(f"SELECT $1::{ty}", value), value, ty)
        equal(await connection.fetchval(f"SELECT $1::{ty}", None), None, f"no {ty}")


async def own_types(connection):
    """An enum, an array of it, and a domain: their codecs come from the catalog."""
    await connection.execute("CREATE TYPE mood AS ENUM ('sad', 'happy')")
    await connection.execute("CREATE DOMAIN small AS int CHECK (value < 10)")
    row = await connection.fetchrow("SELECT $1::mood AS a, $2::mood[] AS b, $3::small AS c", "sad", ["happy", None], 9)
    equal(tuple(row), ("sad", ["happy", None], 9), "values")
    await connection.execute("DROP TYPE mood")
    await connection.execute("DROP DOMAIN small")


async def transactions(connection):
    await connection.execute("CREATE TABLE item (id int PRIMARY KEY, v text)")
    await connection.executemany("INSERT INTO item VALUES ($1, $2)", [(k, f"row {k}") for k in range(200)])
    try:
        async with connection.transaction(isolation="serializable"):
            await connection.execute("DELETE FROM item WHERE id < 100")
            try:
                async with connection.transaction():
                    await connection.execute("INSERT INTO item VALUES (150, 'again')")
            except asyncpg.UniqueViolationError as error:
                equal((error.table_name, error.constraint_name), ("item", "item_pkey"), "what is violated")
            equal(await connection.fetchval("SELECT count(*) FROM item"), 100, "behind the savepoint")
            raise KeyError
    except KeyError:
        pass
    equal(await connection.fetchval("SELECT count(*) FROM item"), 200, "rolled back")


async def cursors(connection):
    async with connection.transaction():
        found = [row["id"] async for row in connection.cursor("SELECT id FROM item WHERE id < $1 ORDER BY id", 120, prefetch=7)]
        equal(found, list(range(120)), "in pieces")
        cursor = await connection.cursor("SELECT id FROM item ORDER BY id")
        await cursor.forward(50)
        equal([row["id"] for row in await cursor.fetch(2)], [50, 51], "moved")


async def copies(connection):
    await connection.execute("CREATE TABLE copied (id int PRIMARY KEY, at timestamptz, n numeric, a int[])")
    at = datetime.datetime(2024, 2, 29, 12, tzinfo=TIMES)
    rows = [(k, at, decimal.Decimal(k) / 4, [k, None]) for k in range(5_000)]
    tag = await connection.copy_records_to_table("copied", records=rows)
    equal(tag, "COPY 5000", "binary in")
    equal([tuple(row) for row in await connection.fetch("TABLE copied ORDER BY id")], rows, "rows")
    text = io.BytesIO()
    await connection.copy_from_query("SELECT id, n FROM copied WHERE id < $1 ORDER BY id", 3, output=text, format="csv")
    equal(text.getvalue().split(), [b"0,0", b"1,0.25", b"2,0.5"], "csv out")
    await connection.execute("DROP TABLE copied")


async def changed_table(connection):
    """A statement that asyncpg keeps is prepared again where the columns of its table changed."""
    equal(len(await connection.fetchrow("SELECT * FROM item WHERE id = 1")), 2, "columns")
    await connection.execute("ALTER TABLE item ADD COLUMN w int DEFAULT 5")
    try:
        row = await connection.fetchrow("SELECT * FROM item WHERE id = 1")
    except asyncpg.InvalidCachedStatementError:
        row = await connection.fetchrow("SELECT * FROM item WHERE id = 1")
    equal(tuple(row), (1, "row 1", 5), "with the new one")


async def refusals(connection):
    """Errors are the classes that asyncpg has for their codes."""
    for sql, kind in {
        "SELECT 1/0": asyncpg.DivisionByZeroError,
        "SELECT * FROM nowhere": asyncpg.UndefinedTableError,
        "INSERT INTO item VALUES (NULL)": asyncpg.NotNullViolationError,
        "SELECT 'x'::int": asyncpg.InvalidTextRepresentationError,
    }.items():
        try:
            await connection.fetch(sql)
        except kind:
            continue
        raise AssertionError(f"{sql}: no {kind.__name__}")


async def cancelled(connection):
    try:
        await connection.fetchval("SELECT count(*) FROM generate_series(1, 1000000000)", timeout=0.3)
    except asyncio.TimeoutError:
        equal(await connection.fetchval("SELECT 1"), 1, "after it")
    else:
        raise AssertionError("not cancelled")


async def pool(connection):
    """Each connection is reset when it comes back."""
    async with asyncpg.create_pool(os.environ["URL"], min_size=2, max_size=4) as connections:
        async def one(k):
            async with connections.acquire() as own:
                await own.execute(f"SET application_name = 'number {k}'")
                return await own.fetchval("SELECT $1::int * 2", k)
        equal(await asyncio.gather(*map(one, range(40))), [k * 2 for k in range(40)], "values")
        async with connections.acquire() as own:
            equal(await own.fetchval("SHOW application_name"), "", "reset")
    await connection.execute("DROP TABLE item")


def main():
    report = Report()
    with asyncio.Runner() as runner:
        connection = runner.run(asyncpg.connect(os.environ["URL"], timeout=10))
        for body in (values, own_types, transactions, cursors, copies, changed_table, refusals, cancelled, pool):
            report.case(body.__name__.replace("_", " "), lambda b=body: runner.run(b(connection)))
        runner.run(connection.close())
    return 1 if report.failed else 0


sys.exit(main())
