"""ADBC against the server in $URL: Arrow tables in and out, which its driver moves by binary COPY alone."""

import datetime
import decimal
import os
import sys

import adbc_driver_postgresql.dbapi as adbc
import duckdb
import pyarrow

from report import Report

ROWS = 20_000


def equal(got, want, what):
    assert got == want, f"{what}: got {got!r:.300}, not {want!r:.300}"


def table():
    day = datetime.date(2024, 2, 29)
    moment = datetime.datetime(2024, 2, 29, 12, 30, 0, 1)
    return pyarrow.table({
        "id": pyarrow.array(range(ROWS), pyarrow.int64()),
        "small": pyarrow.array([k % 100 for k in range(ROWS)], pyarrow.int16()),
        "name": [f"row {k} ☃" if k % 7 else None for k in range(ROWS)],
        "share": [k / 3 for k in range(ROWS)],
        "raw": [bytes([k % 256]) for k in range(ROWS)],
        "day": [day + datetime.timedelta(k % 1000) for k in range(ROWS)],
        "at": pyarrow.array([moment] * ROWS, pyarrow.timestamp("us")),
        "is_odd": [k % 2 == 1 for k in range(ROWS)],
    })


def ingested(connection):
    """A table that the driver makes, fills, and fills further."""
    rows = table()
    with connection.cursor() as cursor:
        equal(cursor.adbc_ingest("arrow_rows", rows, mode="create"), ROWS, "rows made")
        more = rows.slice(0, 10)
        equal(cursor.adbc_ingest("arrow_rows", more, mode="append"), 10, "rows added")
        cursor.execute("DELETE FROM arrow_rows WHERE id < 10")
    connection.commit()


def fetched(connection):
    with connection.cursor() as cursor:
        cursor.execute("SELECT * FROM arrow_rows ORDER BY id")
        equal(cursor.fetch_arrow_table().to_pylist(), table().slice(10).to_pylist(), "rows")


def values(connection):
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1.50::numeric AS n, ARRAY[1, NULL] AS a, '1 day'::interval AS i, NULL::text AS t, 'x'::varchar AS v")
        row = cursor.fetchone()
        equal((decimal.Decimal(row[0]), row[1], row[3], row[4]), (decimal.Decimal("1.50"), [1, None], None, "x"), "row")


def parameters(connection):
    with connection.cursor() as cursor:
        cursor.execute("SELECT id, name FROM arrow_rows WHERE id = $1", (11,))
        equal(cursor.fetchall(), [(11, "row 11 ☃")], "row")
        cursor.executemany("UPDATE arrow_rows SET small = $1 WHERE id = $2", [(1, 11), (2, 12)])
        cursor.execute("SELECT sum(small) FROM arrow_rows WHERE id IN (11, 12)")
        equal(int(cursor.fetchone()[0]), 3, "sum")
    connection.rollback()


def described(connection):
    """Tables and columns as the driver reads them from the catalog."""
    schema = connection.adbc_get_table_schema("arrow_rows")
    equal([str(field.type) for field in schema][:4], ["int64", "int16", "string", "double"], "types")
    objects = connection.adbc_get_objects(depth="columns", table_name_filter="arrow_rows").read_all().to_pylist()
    found = [table for catalog in objects for schema in catalog["catalog_db_schemas"] for table in schema["db_schema_tables"]]
    # The driver asks for them in no order.
    columns = sorted(column["column_name"] for column in found[0]["table_columns"])
    equal(columns, sorted(table().column_names), "columns")


def duckdb_over_arrow(connection):
    """DuckDB asks the rows while they come."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT small, id FROM arrow_rows")
        rows = cursor.fetch_record_batch()
        found = duckdb.sql("SELECT small, sum(id)::bigint FROM rows GROUP BY small ORDER BY small LIMIT 2").fetchall()
    sums = [sum(k for k in range(10, ROWS) if k % 100 == small) for small in (0, 1)]
    equal(found, list(enumerate(sums)), "sums")


def main():
    report = Report()
    with adbc.connect(os.environ["URL"]) as connection:
        for body in (ingested, fetched, values, parameters, described, duckdb_over_arrow):
            report.case(body.__name__.replace("_", " "), lambda b=body: body_of(b, connection))
        with connection.cursor() as cursor:
            cursor.execute("DROP TABLE arrow_rows")
        connection.commit()
    return 1 if report.failed else 0


def body_of(body, connection):
    try:
        body(connection)
    except BaseException:
        connection.rollback()
        raise


sys.exit(main())
