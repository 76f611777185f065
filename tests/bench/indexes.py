"""The size and build time of indexes, and the cost of planning, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.indexes [--users 50000] [--baseline OLDER_BINARY]

Builds the indexes of shop.py, and plans joins of ten tables with `EXPLAIN`. With a baseline, also
compares the CPU time of the operations that depend on the layout of tables and indexes: point
reads, inserts in random order, and moving half of the buckets to a new replica set. Needs postgres,
initdb and psql on PATH.
"""

import argparse
import itertools
import pathlib
import random
import statistics
import time

from tests.bench import cpu, shop
from tests.bench.servers import BINARY
from tests.harness.cluster import Node

# The conditions that join table `t{k}` to the earlier ones.
JOIN_GRAPHS = {
    "chain": lambda k: f"t{k}.id = t{k - 1}.user_id",
    "star": lambda k: f"t{k}.id = t0.{['user_id', 'tenant', 'total'][k % 3]} + {k}",
    "one key": lambda k: f"t{k}.user_id = t{k - 1}.user_id",
}
ROUNDS = 3


def build_index(database, name, definition):
    """Returns the size in bytes of a new index, and the seconds that it takes to build."""
    cpu.wait_until_idle(database.pids())
    started = time.perf_counter()
    database.connection.execute(f"CREATE INDEX {name} ON {definition}")
    seconds = time.perf_counter() - started
    return database.connection.execute(f"SELECT pg_relation_size('{name}')").fetchone()[0], seconds


def compare_indexes(databases):
    """Prints a line per index, and returns a summary."""
    print("      kilobytes          milliseconds\nPostgreSQL  Basalt  PostgreSQL  Basalt")
    rows = []
    for number, definition in enumerate(shop.INDEXES):
        sizes, times = zip(*(build_index(of, f"index{number}", definition) for of in databases))
        rows.append((*sizes, *times))
        print(
            f"{sizes[0] >> 10:10}{sizes[1] >> 10:8}{times[0] * 1000:12.0f}{times[1] * 1000:8.0f}"
            f"  {definition}"
        )
    totals = list(map(sum, zip(*rows)))
    size, seconds = (max(row[at + 1] / row[at] for row in rows) for at in (0, 2))
    return (
        f"indexes: {totals[1] / totals[0]:.2f} times the space (at most {size:.2f}) and "
        f"{totals[3] / totals[2]:.2f} times the build time (at most {seconds:.2f})"
    )


def planning_microseconds(database, condition):
    """Returns the CPU time of parsing, planning and explaining a join of ten tables."""
    joins = " ".join(f"JOIN orders t{k} ON {condition(k)}" for k in range(1, 10))
    numbers = itertools.count()

    def explain():
        # A new alias keeps the statement out of Basalt's plan cache.
        select = f"SELECT t9.total AS total{next(numbers)} FROM orders t0 {joins}"
        database.connection.execute(f"EXPLAIN (COSTS OFF) {select} WHERE t0.id = 77")

    explain()
    return cpu.microseconds(explain, database.pids(), seconds=0.5, runs=3)


def compare_planning(databases):
    for database in databases:
        database.connection.execute("ANALYZE")
        cpu.wait_until_idle(database.pids())
    ratios = []
    for name, condition in JOIN_GRAPHS.items():
        theirs, ours = (planning_microseconds(database, condition) for database in databases)
        print(f"planning a {name} join: {theirs:.0f} and {ours:.0f} microseconds")
        ratios.append(f"{ours / theirs:.2f} ({name})")
    return f"planning ten tables: {', '.join(ratios)} times the CPU"


def storage_microseconds(binary, rows):
    """Returns the CPU time of the operations that depend on the layout of storage, by name."""
    with shop.basalt(binary=binary) as database:
        connection, cluster, pids = database.connection, database.cluster, database.pids()
        connection.execute(
            "CREATE TABLE t (id bigint PRIMARY KEY, code int, note text) DISTRIBUTED BY (id)"
        )
        connection.execute("CREATE INDEX ON t (code)")
        keys = random.Random(1).sample(range(1 << 40), rows)

        def insert():
            statement = "INSERT INTO t SELECT k, k %% 1000003, 'n' || k FROM unnest(%s::int8[]) k"
            for at in range(0, rows, 1000):
                connection.execute(statement, [keys[at : at + 1000]], prepare=True)
            cpu.wait_until_idle(pids)

        def read():
            with connection.pipeline():
                for key in keys[:20_000]:
                    connection.execute("SELECT * FROM t WHERE id = %s::int8", [key], prepare=True)

        times = {"random inserts": cpu.microseconds(insert, pids)}
        times["point reads"] = cpu.microseconds(read, pids)
        before = cpu.nanoseconds(pids)
        node = Node(cluster.directory, 2, cluster.nodes[0].peer, 1, "dc2", binary)
        cluster.nodes.append(node)
        node.start()
        node.wait_ready()
        cluster.wait_balanced(seconds=300, replica_sets=2)
        cpu.wait_until_idle(database.pids())
        times["rebalancing"] = (cpu.nanoseconds(database.pids()) - before) / 1000
        return times


def compare_storage(baseline, rows):
    rounds = [[storage_microseconds(of, rows) for of in (baseline, BINARY)] for _ in range(ROUNDS)]
    ratios = (
        f"{statistics.median(new[name] / old[name] for old, new in rounds):.2f} ({name})"
        for name in rounds[0][0]
    )
    return f"storage: {', '.join(ratios)} times the baseline's CPU"


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--users", type=int, default=50_000, help="the size of the tables")
    parser.add_argument("--baseline", type=pathlib.Path, help="the server of an older release")
    options = parser.parse_args()
    with shop.postgres() as postgres, shop.basalt() as basalt:
        databases = [postgres, basalt]
        for database in databases:
            shop.load(database, options.users, indexes=[])
        summaries = [compare_indexes(databases), compare_planning(databases)]
    if options.baseline:
        summaries.append(compare_storage(options.baseline.absolute(), 4 * options.users))
    print("; ".join(summaries))


if __name__ == "__main__":
    main()
