"""Copies the tables of keys.sql to DuckDB with dlt's replication source, while they change.

The source keeps the change with the highest position for each key, whatever its order of arrival.
"""

import os

import dlt
import psycopg2
from pg_replication import replication_resource
from pg_replication.helpers import init_replication

URL = os.environ["URL"]
# Each list is one transaction. All but the last change a key more than once.
CHANGES = [
    ["UPDATE {} SET n = 1", "UPDATE {} SET n = 2"],
    [
        "CREATE TEMP TABLE saved ON COMMIT DROP AS TABLE {}",
        "DELETE FROM {}",
        "INSERT INTO {} (id, serial, n) SELECT id, serial, 7 FROM saved WHERE serial % 5 > 0",
    ],
    ["INSERT INTO {} (serial) VALUES (-1), (-2)", "DELETE FROM {} WHERE serial = -1"],
    ["UPDATE {} SET n = n + serial WHERE serial % 2 = 0"],
]

os.environ["SOURCES__PG_REPLICATION__CREDENTIALS"] = URL
os.environ["RUNTIME__DLTHUB_TELEMETRY"] = "false"
source = psycopg2.connect(URL)
pipeline = dlt.pipeline("copy", pipelines_dir=".", destination="duckdb", dataset_name="target")


def transaction(*statements):
    with source, source.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
        return cursor.fetchall() if cursor.description else None


def check():
    with pipeline.sql_client() as copy:
        for table in tables:
            rows = f"SELECT serial, n FROM {table} ORDER BY serial"
            assert copy.execute_sql(rows) == transaction(rows), table


# dlt can merge the changes of a table only if it has a primary key.
keyed = "SELECT tablename FROM pg_tables WHERE schemaname = 'public' AND hasindexes"
tables = [table for (table,) in transaction(keyed)]
snapshots = init_replication("copy", "copy", "public", tables, persist_snapshots=True)
try:
    pipeline.run(snapshots)
    check()
    for batch in CHANGES[:1], CHANGES[1:]:
        for statements in batch:
            for table in tables:
                transaction(*(statement.format(table) for statement in statements))
        pipeline.run(replication_resource("copy", "copy"))
        check()
finally:
    transaction("SELECT pg_drop_replication_slot('copy')")
print(*tables, sep="\n")
