"""The cost of schema changes beside many other tables, relative to their cost beside few.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.catalog_size [--tables 100 10000] [--rounds 40]

Two instances run the same statements in alternation, so that other load on the machine affects both
alike. A result is the mean CPU time of the instance's process, which includes occasional work such
as a snapshot. The script fails if any ratio exceeds 1.5.
"""

import argparse
import contextlib
import sys

from tests.bench.servers import BINARY
from tests.harness.cluster import Cluster
from tests.harness.process import scheduled_seconds
from tests.harness.wire import Connection

RATIO_MAX = 1.5
TABLES_PER_TRANSACTION = 100
# Each workload leaves the catalog as it was. Its statements commit separately.
WORKLOADS = {
    "table": "CREATE TABLE x (id serial PRIMARY KEY, t int REFERENCES t7); DROP TABLE x",
    "temporary table": "CREATE TEMP TABLE x (id int); DROP TABLE x",
    "column": "ALTER TABLE t1 ADD c int; ALTER TABLE t1 RENAME c TO d; ALTER TABLE t1 DROP d",
    "index": "CREATE UNIQUE INDEX CONCURRENTLY x ON t2 (k); DROP INDEX x",
    "rewrite": "ALTER TABLE t3 ALTER k TYPE int USING k + 1; TRUNCATE t3",
    "rename": "ALTER TABLE t4 RENAME TO x; ALTER TABLE x RENAME TO t4",
    "view": "CREATE VIEW x AS TABLE t5; COMMENT ON VIEW x IS 'x'; DROP VIEW x",
    "privilege": "GRANT SELECT ON t6 TO PUBLIC; REVOKE SELECT ON t6 FROM PUBLIC",
    "type": "CREATE TYPE x AS ENUM ('a'); ALTER TYPE x ADD VALUE 'b'; DROP TYPE x",
    "function": "CREATE FUNCTION x() RETURNS int LANGUAGE sql AS 'SELECT 1'; DROP FUNCTION x",
    "schema": "CREATE SCHEMA x; DROP SCHEMA x",
    "lookup": "SELECT * FROM information_schema.columns WHERE table_name = 't7'",
}


@contextlib.contextmanager
def instance_with(tables):
    """Yields a function that runs statements beside `tables` tables and returns their CPU time."""
    with Cluster(1, binary=BINARY) as cluster, Connection(cluster.nodes[0].pg, 120) as db:
        pid = cluster.nodes[0].process.pid
        creates = [f"CREATE TABLE t{n} (id int PRIMARY KEY, k int)" for n in range(tables)]
        for first in range(0, tables, TABLES_PER_TRANSACTION):
            db.query(";".join(creates[first : first + TABLES_PER_TRANSACTION]))
        cluster.nodes[0].admin("CHECKPOINT;")

        def measure(statements):
            before = scheduled_seconds(pid)
            for statement in statements.split(";"):
                db.query(statement)
            return scheduled_seconds(pid) - before

        yield measure


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--tables", type=int, nargs=2, default=[100, 10_000])
    parser.add_argument("--rounds", type=int, default=40)
    args, missed = parser.parse_args(), []
    with instance_with(args.tables[0]) as few, instance_with(args.tables[1]) as many:
        print(f"{'CPU ms with tables':20} {args.tables[0]:8} {args.tables[1]:8}")
        for name, statements in WORKLOADS.items():
            # The first round warms up the caches.
            rounds = [(few(statements), many(statements)) for _ in range(args.rounds + 1)][1:]
            base, cost = (1000 * sum(times) / args.rounds for times in zip(*rounds))
            print(f"{name:20} {base:8.2f} {cost:8.2f} {cost / base:6.2f}x", flush=True)
            if cost > RATIO_MAX * base:
                missed.append(name)
    sys.exit(f"missed: {', '.join(missed)}" if missed else 0)


if __name__ == "__main__":
    main()
