"""The size and build time of indexes, and the cost of planning, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.indexes [--users 50000]

Builds the indexes of shop.py, and plans joins of ten tables with `EXPLAIN`. Needs postgres, initdb
and psql on PATH.
"""

import argparse
import itertools
import statistics
import time

from tests.bench import cpu, shop
from tests.bench.results import Table

# The conditions that join table `t{k}` to the earlier ones.
JOIN_GRAPHS = {
    "chain": lambda k: f"t{k}.id = t{k - 1}.user_id",
    "star": lambda k: f"t{k}.id = t0.{['user_id', 'tenant', 'total'][k % 3]} + {k}",
    "one key": lambda k: f"t{k}.user_id = t{k - 1}.user_id",
}


def build_index(database, name, definition):
    """Returns the size in bytes of a new index, and the seconds that it takes to build."""
    cpu.wait_until_idle(database.pids())
    started = time.perf_counter()
    database.connection.execute(f"CREATE INDEX {name} ON {definition}")
    seconds = time.perf_counter() - started
    return database.connection.execute(f"SELECT pg_relation_size('{name}')").fetchone()[0], seconds


def compare_indexes(databases, table):
    """Prints a line per index, and adds the totals to `table`."""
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
    for at, name in (0, f"Total size of {len(rows)} indexes"), (2, "Total time to build them"):
        worst = max(row[at + 1] / row[at] for row in rows)
        table.add(name, {"Ratio to PostgreSQL": totals[at + 1] / totals[at], "Worst ratio": worst})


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


def compare_planning(databases, table):
    for database in databases:
        database.connection.execute("ANALYZE")
        cpu.wait_until_idle(database.pids())
    ratios = []
    for name, condition in JOIN_GRAPHS.items():
        theirs, ours = (planning_microseconds(database, condition) for database in databases)
        print(f"planning a {name} join: {theirs:.0f} and {ours:.0f} microseconds")
        ratios.append(ours / theirs)
    figures = {"Ratio to PostgreSQL": statistics.geometric_mean(ratios), "Worst ratio": max(ratios)}
    table.add("CPU of planning a join of ten tables", figures)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--users", type=int, default=50_000, help="the size of the tables")
    options = parser.parse_args()
    with shop.postgres() as postgres, shop.basalt() as basalt:
        databases = [postgres, basalt]
        for database in databases:
            shop.load(database, options.users, indexes=[])
        rows = max(shop.sizes(options.users).values())
        table = Table("Measurement", f"The largest tables have {rows:,} rows.")
        compare_indexes(databases, table)
        compare_planning(databases, table)
    table.publish()


if __name__ == "__main__":
    main()
