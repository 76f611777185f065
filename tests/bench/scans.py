"""Full scans, aggregation, a hash join and memory per row, beside PostgreSQL and DuckDB.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.scans [--rows 500000] [--rounds 5]

The servers run each query alternately, and each figure is the median elapsed time. PostgreSQL and
DuckDB may use several cores, while Basalt uses one. Memory is measured for eight times as many
rows, with an 8-byte key and a 100-byte text: RSS growth for Basalt, and the size of the table and
its index for PostgreSQL. Needs postgres, initdb and psql on PATH.
"""

import argparse
import re

from tests.bench.results import Table, alternate
from tests.bench.servers import Basalt, DuckDb, Postgres, running
from tests.harness.process import resident_bytes

STEP = 100_000
QUERIES = {
    "`count(*)`": "SELECT count(*) FROM t",
    "`sum` of integers": "SELECT sum(v) FROM t",
    "Four aggregates in 100 groups": "SELECT g, count(*), sum(v), avg(v), max(v) FROM t GROUP BY g",
    "Filter on two columns": "SELECT count(*) FROM t WHERE v > 500 AND g < 50",
    "Groups by text": "SELECT c, count(*) FROM t GROUP BY c",
    "`sum` of numerics": "SELECT sum(n * v) FROM t WHERE n > 3",
    "Join with a second table": "SELECT t.g, count(*) FROM t JOIN u ON t.id = u.t GROUP BY t.g",
}


def load(server, table, rows, select):
    """Inserts `rows` generated rows in batches of STEP."""
    for first in range(1, rows + 1, STEP):
        last = min(rows, first + STEP - 1)
        server.psql(
            f"INSERT INTO {table} SELECT {select} "
            f"FROM generate_series({first}::bigint, {last}) AS s(i);"
        )


def bytes_per_row(basalt, postgres, rows):
    """Returns bytes per row by Basalt's RSS and by PostgreSQL's files."""

    def sizes():
        in_files = int(
            re.search(r"\d+", postgres.psql("SELECT pg_total_relation_size('kv');").stdout).group()
        )
        return {basalt.title: resident_bytes(basalt.process.pid), postgres.title: in_files}

    for server in (basalt, postgres):
        server.psql("CREATE TABLE kv (k bigint PRIMARY KEY, v text);")
    before = sizes()
    for server in (basalt, postgres):
        load(server, "kv", rows, "i, repeat('x', 100)")
    basalt.wait_until_idle()
    return {name: (size - before[name]) / rows for name, size in sizes().items()}


def fill(server, rows):
    """Creates and loads the tables that QUERIES read."""
    server.psql(
        "CREATE TABLE t (id bigint PRIMARY KEY, g int, v int, n numeric(12,2), c text, pad text);"
        "CREATE TABLE u (id bigint PRIMARY KEY, t bigint);"
    )
    load(
        server,
        "t",
        rows,
        "i, i % 100, i * 7919 % 1000, i % 1000 / 100.0, 'c' || i % 5, repeat('x', 60)",
    )
    load(server, "u", 2 * rows, "i, i / 2")
    if isinstance(server, Postgres):
        server.psql("VACUUM ANALYZE;")


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--rows", type=int, default=500_000)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    rows = args.rows
    note = f"The first table has {rows:,} rows, and the second {2 * rows:,}."
    table = Table("Query", f"{note} Memory is measured with {8 * rows:,} rows.")
    with running(Basalt, Postgres, DuckDb) as servers:
        for server in servers:
            fill(server, rows)
        for server in servers[:2]:
            server.wait_until_idle()
        for name, query in QUERIES.items():
            times = alternate(args.rounds, servers, lambda server: server.milliseconds(query))
            table.compare(name, "ms", times)
    with running(Basalt, Postgres) as servers:
        sizes = bytes_per_row(*servers, 8 * rows)
    table.compare("Space per row of 108 bytes", "bytes", {of: [sizes[of]] for of in sizes})
    table.publish()


if __name__ == "__main__":
    main()
