"""Restoring the schema of a dump, whose tables are empty, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.restore [--tables 139]

Each table gets a primary key, two indexes and a foreign key, in the order of `pg_dump`. A result is
the CPU time of all server processes per statement. Both servers sync their commits to disk. Needs
postgres and initdb on PATH.
"""

import argparse
import functools
import os

from tests.bench import cpu, shop
from tests.bench.results import Table

STATEMENTS = [
    "CREATE TABLE t{n} (id bigint NOT NULL, p bigint, a text, b int, at timestamptz DEFAULT now())",
    "ALTER TABLE ONLY t{n} ADD PRIMARY KEY (id)",
    "CREATE INDEX ON t{n} (p)",
    "CREATE UNIQUE INDEX ON t{n} (a, b)",
    "ALTER TABLE ONLY t{n} ADD FOREIGN KEY (p) REFERENCES t{parent} (id)",
]
# The statements that enclose each kind of restore.
MODES = {"Statement by statement": ([], []), "In one transaction": (["BEGIN"], ["COMMIT"])}


def measure(database, tables):
    """Returns the CPU microseconds per statement for each of `MODES`."""
    script = [text.format(n=n, parent=n // 2) for text in STATEMENTS for n in range(tables)]

    def restore(statements):
        for statement in statements:
            database.connection.execute(statement)

    times = []
    for number, (before, after) in enumerate(MODES.values()):
        database.connection.execute(f"CREATE SCHEMA s{number}; SET search_path = s{number}")
        run = functools.partial(restore, before + script + after)
        times.append(cpu.microseconds(run, database.pids()) / len(script))
    return times


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--tables", type=int, default=139)
    tables = parser.parse_args().tables
    # As in shapes.py, an instance with a spare core would count its polling as work.
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    with shop.postgres("fsync=on") as postgres:
        references = measure(postgres, tables)
    table = Table("Restore", f"There are {tables} tables.")
    for replica_sets, name in enumerate(["one replica set", "two replica sets"], 1):
        with shop.basalt(replica_sets) as basalt:
            for mode, own, reference in zip(MODES, measure(basalt, tables), references):
                table.compare(f"{mode}, {name}", "µs", {"Basalt": [own], "PostgreSQL": [reference]})
    table.publish()


if __name__ == "__main__":
    main()
