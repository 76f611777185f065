"""Counts the instructions of schema changes and catalog queries beside few and many other tables.

    python -m tests.bench.catalog_size [--tables 100 10000] [--keep DIRECTORY]

Callgrind counts the whole server, including its timers. Each result is the minimum of a few rounds,
which omits occasional work such as a snapshot.
"""

import argparse
import pathlib
import tempfile

import psycopg

from tests.harness.callgrind import all_instructions, under_callgrind
from tests.harness.cluster import Cluster
from tests.harness.process import run

ROUNDS = 3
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


def measure(tables, directory):
    """Returns the instructions of each workload beside `tables` tables."""
    cluster, counts, dumps = Cluster(1), {}, 0
    (node,) = cluster.nodes
    with cluster:
        db = psycopg.connect(node.url(), autocommit=True)
        creates = [f"CREATE TABLE t{n} (id int PRIMARY KEY, k int)" for n in range(tables)]
        for first in range(0, tables, TABLES_PER_TRANSACTION):
            db.execute(";".join(creates[first : first + TABLES_PER_TRANSACTION]))
        node.admin("CHECKPOINT;")
        node.kill()
        node.binary = under_callgrind(node.binary, directory)
        node.start()
        node.wait_ready(300)
        db = psycopg.connect(node.url(), autocommit=True)
        run("vgdb", f"--pid={node.process.pid}", "instrumentation", "on")
        for name, statements in WORKLOADS.items():
            for _ in range(ROUNDS):
                for statement in statements.split(";"):
                    db.execute(statement)
                run("vgdb", f"--pid={node.process.pid}", "dump")
                dumps += 1
                count = all_instructions(directory / f"counts.{dumps}")
                counts[name] = min(count, counts.get(name, count))
        node.kill()
    return counts


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tables", type=int, nargs=2, default=[100, 10_000])
    parser.add_argument("--keep", help="a directory in which to keep the profiles")
    options, results = parser.parse_args(), []
    with tempfile.TemporaryDirectory() as temporary:
        for tables in options.tables:
            directory = pathlib.Path(options.keep or temporary, str(tables))
            directory.mkdir(parents=True)
            results.append(measure(tables, directory))
    few, many = results
    for name in WORKLOADS:
        print(f"{name:16} {few[name]:12,} {many[name]:12,} {many[name] / few[name]:6.2f}")


if __name__ == "__main__":
    main()
