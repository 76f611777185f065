#!/usr/bin/env python3
"""Scans, groups and a join of whole tables on Basalt and on PostgreSQL, and what a row takes in memory.

    cargo build --profile dist -p basalt-server && python3 tests/bench/scans.py [--rows 500000] [--rounds 5]

Both servers run on this machine and take turns. A line has the median of each in milliseconds, as psql's \\timing shows
it, and the ratio. PostgreSQL may use several processes for one query, Basalt uses one core. Memory is what the process
holds for a table with a key of 8 bytes and a text of 100; for PostgreSQL, the size of the table with its index. Needs
postgres, initdb and psql on PATH. Everything runs on loopback in a temporary folder.
"""

import argparse
import pathlib
import re
import statistics

from servers import Basalt, Postgres, metric, running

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
    """Rows by statements of some each."""
    for first in range(1, rows + 1, STEP):
        last = min(rows, first + STEP - 1)
        server.psql(f"INSERT INTO {table} SELECT {select} FROM generate_series({first}::bigint, {last}) AS s(i);")


def held_bytes(server):
    """What a process has in physical memory."""
    status = pathlib.Path(f"/proc/{server.process.pid}/status").read_text()
    return int(re.search(r"VmRSS:\s+(\d+) kB", status).group(1)) * 1024


def bytes_a_row(basalt, postgres, rows):
    """What a row takes: in Basalt's process, by Basalt's own count for `--memory`, and in PostgreSQL's files."""

    def sizes():
        in_files = int(re.search(r"\d+", postgres.psql("SELECT pg_total_relation_size('kv');").stdout).group())
        counted = metric(basalt.http_port, "basalt_memory_tracked_bytes")
        return {"basalt": held_bytes(basalt), "counted": counted, "postgres": in_files}

    for server in (basalt, postgres):
        server.psql("CREATE TABLE kv (k bigint PRIMARY KEY, v text);")
    before = sizes()
    for server in (basalt, postgres):
        load(server, "kv", rows, "i, repeat('x', 100)")
    return {name: (size - before[name]) / rows for name, size in sizes().items()}


def fill(server, rows):
    """Makes the tables that QUERIES read."""
    server.psql("""CREATE TABLE t (id bigint PRIMARY KEY, g int, v int, n numeric(12,2), c text, pad text);
                   CREATE TABLE u (id bigint PRIMARY KEY, t bigint);""")
    load(server, "t", rows, "i, i % 100, i * 7919 % 1000, i % 1000 / 100.0, 'c' || i % 5, repeat('x', 60)")
    load(server, "u", 2 * rows, "i, i / 2")
    if isinstance(server, Postgres):
        server.psql("VACUUM ANALYZE;")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rows", type=int, default=500_000)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    with running(Basalt, Postgres) as servers:
        sizes = bytes_a_row(*servers, args.rows)
        print("bytes a row:", ", ".join(f"{name} {size:.0f}" for name, size in sizes.items()))
        for server in servers:
            fill(server, args.rows)
        for name, query in QUERIES.items():
            times = [[server.milliseconds(query) for server in servers] for _ in range(args.rounds)]
            ours, theirs = (statistics.median(column) for column in zip(*times))
            print(f"{name:26} basalt {ours:7.1f} ms  postgres {theirs:7.1f} ms  ratio {ours / theirs:.2f}", flush=True)


if __name__ == "__main__":
    main()
