"""Reads and changes the tables of keys.sql with DuckDB's scanner, which divides them by `ctid`."""

import concurrent.futures
import contextlib
import os
import pathlib
import threading

import duckdb
import duckdb_extension_postgres_scanner
import psycopg2

URL = os.environ["URL"]
source = psycopg2.connect(URL)
source.autocommit = True
copy = duckdb.connect()


def query(text):
    with source.cursor() as cursor:
        cursor.execute(text)
        return cursor.fetchall() if cursor.description else None


def check(table):
    rows = f"SELECT serial, n FROM {{}}{table} ORDER BY serial"
    assert copy.execute(rows.format("source.")).fetchall() == query(rows.format("")), table


@contextlib.contextmanager
def updates(table):
    """Keeps adding 1 to all rows of `table`, and moving them to other keys."""
    is_done = threading.Event()

    def update():
        while not is_done.is_set():
            query(f"UPDATE {table} SET n = n + 1, serial = -serial, id = DEFAULT")

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        task = pool.submit(update)
        try:
            yield
        finally:
            is_done.set()
            task.result()


package = pathlib.Path(duckdb_extension_postgres_scanner.__file__).parent
copy.execute(f"LOAD '{next(package.rglob('*.duckdb_extension'))}'")
copy.execute(f"ATTACH '{URL}' AS source (TYPE postgres)")
# Small ranges make several connections share each scan.
copy.execute("SET pg_pages_per_task = 1; SET threads = 3")
for (table,) in query("SELECT tablename FROM pg_tables WHERE schemaname = 'public'"):
    check(table)
    ((count,),) = query(f"SELECT count(*) FROM {table}")
    with updates(table):
        for _ in range(3):
            rows = copy.execute(f"SELECT abs(serial), n FROM source.{table} ORDER BY 1").fetchall()
            assert rows == [(serial + 1, rows[0][1]) for serial in range(count)], table
    check(table)
    print(table)

copy.execute("UPDATE source.by_integer SET n = -1 WHERE serial % 2 = 0")
assert query("SELECT bool_and((n = -1) = (serial % 2 = 0)) FROM by_integer") == [(True,)]
