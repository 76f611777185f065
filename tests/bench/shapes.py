"""The query shapes of applications on large tables, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.shapes [--users 50000] [--replica-sets 3] [--only TEXT]

The shapes are the statements of shapes.sql and tracker.sql, and those that recorded.py takes from
applications. Each is prepared, as a driver does. Prints the server's CPU time per execution on one
replica set, and the rows that it examines there and on several. Fails if any result differs. Needs
postgres, initdb, pg_dump and psql on PATH.
"""

import argparse
import dataclasses
import os
import pathlib
import re
import statistics
import sys

from tests.bench import cpu, recorded, shop, tracker
from tests.bench.results import Table

SLOW_RATIO = 3
# PostgreSQL settles on a plan after five executions, and Basalt builds key directories on demand.
WARM_UP_RUNS = 7
# The file of statements for each module that loads tables.
SCHEMAS = {"shop": (shop, "shapes.sql"), "tracker": (tracker, "tracker.sql")}


def read_shapes(name):
    """Yields each statement of the file `name` with the text of its arguments."""
    lines = pathlib.Path(__file__).with_name(name).read_text().splitlines()
    text = " ".join(line.strip() for line in lines if not line.startswith("--"))
    for statement in filter(None, map(str.strip, text.split(";"))):
        query, _, arguments = statement.partition(" \\bind ")
        yield query, arguments


def parse_arguments(arguments):
    """Returns the values of a list of literals."""
    literals = re.findall(r"'(?:[^']|'')*'|[^, ]+", arguments)
    unquoted = (re.sub(r"^'(.*)'$", r"\1", text, flags=re.S) for text in literals)
    return [
        None if literal == "NULL" else text.replace("''", "'").encode()
        for literal, text in zip(literals, unquoted)
    ]


def sorted_rows(result):
    """Returns the rows of `result` as text, in an order that does not depend on the plan."""
    assert not result.error_message, result.error_message
    rows, columns = range(result.ntuples), range(result.nfields)
    return sorted(repr([result.get_value(row, at) for at in columns]) for row in rows)


@dataclasses.dataclass
class Measurement:
    rows: list
    examined: int
    microseconds: float


def measure(database, query, arguments, seconds):
    """Prepares and repeats `query`. It is not timed if `seconds` is 0."""
    connection, pids, values = database.connection, database.pids(), parse_arguments(arguments)
    query, is_member = re.subn(r"^\\member ", "", query)
    if is_member:
        connection.execute(f"SET ROLE {tracker.ROLE}")
    connection.execute(f"PREPARE shape AS {query}")
    is_write = re.search(r"\b(INSERT|UPDATE|DELETE)\b", query)

    def undone(action):
        """Returns the result of `action`, and rolls back any writes."""
        if not is_write:
            return action()
        connection.pgconn.exec_(b"BEGIN")
        result = action()
        connection.pgconn.exec_(b"ROLLBACK")
        return result

    def execute():
        return undone(lambda: connection.pgconn.exec_prepared(b"shape", values))

    for _ in range(2 if database.cluster else WARM_UP_RUNS):
        execute()
    if database.cluster:
        cpu.wait_until_idle(pids)
        before = shop.rows_examined(database.cluster)
        rows = sorted_rows(execute())
        examined = shop.rows_examined(database.cluster) - before
    else:
        rows, statement = sorted_rows(execute()), f"EXECUTE shape ({arguments})"
        statement = statement.removesuffix("()")
        examined = undone(lambda: shop.rows_examined_by_postgres(connection, statement))
    microseconds = cpu.microseconds(execute, pids, seconds, runs=3) if seconds else 0
    connection.execute("DEALLOCATE shape; RESET ROLE")
    return Measurement(rows, examined, microseconds)


def compare(databases, query, arguments, seconds):
    """Prints a shape's line.

    Returns its ratios of CPU time and of rows, whether results differ, and PostgreSQL's CPU time.
    """
    postgres, one, *several = [
        measure(database, query, arguments, seconds if at < 2 else 0)
        for at, database in enumerate(databases)
    ]
    sharded = several[0] if several else one
    ratio = one.microseconds / postgres.microseconds
    print(
        f"{postgres.examined:10}{one.examined:8}{sharded.examined:8}"
        f"{postgres.microseconds:12.0f}{one.microseconds:8.0f}{ratio:7.2f}  "
        + " ".join(query.split())[:160],
        flush=True,
    )
    # A limit without an order allows any rows.
    is_arbitrary = re.search(r"\bLIMIT\b", query) and "ORDER BY" not in query
    found = [len(of.rows) if is_arbitrary else of.rows for of in (postgres, one, sharded)]
    differs = found[0] != found[1] or found[0] != found[2]
    if differs:
        print("the results differ:", *(of.rows[:3] for of in (postgres, one, sharded)))
    return ratio, sharded.examined / max(1, one.examined), differs, postgres.microseconds


def summarize(ratios, references, users):
    """Returns the `ratios` to PostgreSQL, grouped by its CPU microseconds in `references`."""
    table = Table("Shapes", f"The largest tables have {max(shop.sizes(users).values()):,} rows.")
    groups = {
        "All": ratios,
        "Under 100 µs in PostgreSQL": [ratio for ratio, us in zip(ratios, references) if us < 100],
        "Over 1 ms in PostgreSQL": [ratio for ratio, us in zip(ratios, references) if us > 1000],
    }
    for name, group in groups.items():
        if group:
            mean = statistics.geometric_mean(group)
            table.add(name, {"Number": len(group), "Mean ratio": mean, "Worst ratio": max(group)})
    return table


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--users", type=int, default=50_000, help="the size of the tables")
    parser.add_argument("--replica-sets", type=int, default=3, help="of the sharded cluster")
    parser.add_argument("--seconds", type=float, default=0.1, help="per statement and server")
    parser.add_argument("--only", default="", help="a text that the statements must contain")
    parser.add_argument("--schemas", nargs="*", choices=SCHEMAS, default=list(SCHEMAS))
    parser.add_argument("--applications", nargs="*", default=list(recorded.PROGRAMS))
    options = parser.parse_args()
    # The servers inherit this single core. An instance with a spare one would poll its socket while
    # the client runs, and that waiting would count as the CPU time of the statement.
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    results = []

    def compare_all(databases, shapes):
        for query, arguments in shapes:
            if options.only in query:
                results.append(compare(databases, query, arguments, options.seconds))

    with (
        shop.postgres() as postgres,
        shop.basalt() as one,
        shop.basalt(options.replica_sets) as sharded,
    ):
        databases = [postgres, one, sharded][: 3 if options.replica_sets > 1 else 2]
        print("        rows examined           CPU microseconds")
        print("PostgreSQL  Basalt Sharded  PostgreSQL  Basalt  ratio")
        for schema, statements in map(SCHEMAS.get, options.schemas):
            for database in databases:
                schema.load(database, options.users)
            compare_all(databases, read_shapes(statements))
        own = len(results)
        for application in options.applications:
            with recorded.grown(application, databases, options.users) as (copies, shapes):
                compare_all(copies, shapes)
    if not results:
        sys.exit(f"no statement contains {options.only!r}")
    times, rows, differences, references = zip(*results)
    print(
        f"{len(times)} shapes, of which {len(times) - own} are recorded: "
        f"{sum(ratio > SLOW_RATIO for ratio in times)} over {SLOW_RATIO} times the CPU "
        f"(at most {max(times):.1f}), geometric mean {statistics.geometric_mean(times):.2f}; "
        f"{sum(ratio > SLOW_RATIO for ratio in rows)} examine over {SLOW_RATIO} times the rows on "
        f"{options.replica_sets} replica sets; {sum(differences)} different results"
    )
    if any(differences):
        return 1
    summarize(times, references, options.users).publish()
    return 0


if __name__ == "__main__":
    sys.exit(main())
