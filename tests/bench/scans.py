"""Full scans, aggregation, a hash join and memory per row, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.scans [--rows 500000] [--rounds 5]

The servers run each query alternately. Each line gives both medians, as reported by psql's
\\timing, and their ratio. PostgreSQL may use parallel workers; Basalt uses one core. Memory is
measured for rows with an 8-byte key and a 100-byte text: RSS growth for Basalt, and the size of the
table and its index for PostgreSQL. Needs postgres, initdb and psql on PATH.
"""

import argparse
import re
import statistics

from tests.bench.servers import Basalt, Postgres, metric, running
from tests.harness.process import resident_bytes

STEP = 100_000
QUERIES = {
    "count": "SELECT count(*) FROM t",
    "sum": "SELECT sum(v) FROM t",
    "four aggregates by group": "SELECT g, count(*), sum(v), avg(v), max(v) FROM t GROUP BY g",
    "filter of two columns": "SELECT count(*) FROM t WHERE v > 500 AND g < 50",
    "groups by text": "SELECT c, count(*) FROM t GROUP BY c",
    "sum of numerics": "SELECT sum(n * v) FROM t WHERE n > 3",
    "hash join": "SELECT t.g, count(*) FROM t JOIN u ON t.id = u.t GROUP BY t.g",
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
    """Returns bytes per row by Basalt's RSS, its memory accounting, and PostgreSQL's files."""

    def sizes():
        in_files = int(
            re.search(r"\d+", postgres.psql("SELECT pg_total_relation_size('kv');").stdout).group()
        )
        tracked = metric(basalt.http_port, "basalt_memory_tracked_bytes")
        return {
            "basalt": resident_bytes(basalt.process.pid),
            "tracked": tracked,
            "postgres": in_files,
        }

    for server in (basalt, postgres):
        server.psql("CREATE TABLE kv (k bigint PRIMARY KEY, v text);")
    before = sizes()
    for server in (basalt, postgres):
        load(server, "kv", rows, "i, repeat('x', 100)")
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
    with running(Basalt, Postgres) as servers:
        sizes = bytes_per_row(*servers, args.rows)
        print("bytes per row:", ", ".join(f"{name} {size:.0f}" for name, size in sizes.items()))
        for server in servers:
            fill(server, args.rows)
        for name, query in QUERIES.items():
            times = [[server.milliseconds(query) for server in servers] for _ in range(args.rounds)]
            ours, theirs = (statistics.median(column) for column in zip(*times))
            print(
                f"{name:26} basalt {ours:7.1f} ms  postgres {theirs:7.1f} ms  "
                f"ratio {ours / theirs:.2f}",
                flush=True,
            )


if __name__ == "__main__":
    main()
