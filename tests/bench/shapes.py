"""The query shapes of applications on large tables, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.shapes [--users 50000] [--replica-sets 1] [--only TEXT]

Prepares each statement of shapes.sql on both servers, as a driver does, and prints the rows that it
examines and the server's CPU time per execution. Fails if any result differs. Needs postgres,
initdb and psql on PATH.
"""

import argparse
import pathlib
import re
import statistics
import sys
import time

from tests.bench import shop

SLOW_RATIO = 3
# PostgreSQL settles on a plan after five executions, and Basalt builds key directories on demand.
WARM_UP_RUNS = 7
# A server is idle if it uses less than this share of a core for this long.
IDLE_SHARE, IDLE_SECONDS = 0.05, 0.05


def shapes():
    """Yields each statement of shapes.sql with the text of its arguments."""
    lines = pathlib.Path(__file__).with_suffix(".sql").read_text().splitlines()
    text = " ".join(line.strip() for line in lines if not line.startswith("--"))
    for statement in filter(None, map(str.strip, text.split(";"))):
        query, _, arguments = statement.partition(" \\bind ")
        yield query, arguments


def prepare(connection, name, query, arguments):
    """Prepares `query`, and returns a function that executes it and returns the result."""
    values = [value.strip("'").encode() for value in re.findall(r"'[^']*'|[^, ]+", arguments)]
    connection.execute(f"PREPARE {name} AS {query}")
    return lambda: connection.pgconn.exec_prepared(name.encode(), values)


def sorted_rows(result):
    """Returns the rows of `result` as text, in an order that does not depend on the plan."""
    assert not result.error_message, result.error_message
    rows, columns = range(result.ntuples), range(result.nfields)
    return sorted(repr([result.get_value(row, at) for at in columns]) for row in rows)


def cpu_nanoseconds(pids):
    """Returns the time for which all threads of the processes have run."""
    threads = (path for pid in pids for path in pathlib.Path(f"/proc/{pid}/task").iterdir())
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads)


def wait_until_idle(pids):
    """Waits for the end of the background work that the first executions have started."""
    while True:
        before = cpu_nanoseconds(pids)
        time.sleep(IDLE_SECONDS)
        if cpu_nanoseconds(pids) - before < IDLE_SECONDS * 1e9 * IDLE_SHARE * len(pids):
            return


def microseconds(execute, pids, seconds):
    """Repeats `execute` for about `seconds`, and returns the server's CPU time per execution."""
    before, end, count = cpu_nanoseconds(pids), time.monotonic() + seconds, 0
    while count < 3 or time.monotonic() < end:
        execute()
        count += 1
    return (cpu_nanoseconds(pids) - before) / count / 1000


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--users", type=int, default=50_000, help="the size of the tables")
    parser.add_argument("--replica-sets", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=0.5, help="per statement and server")
    parser.add_argument("--only", default="", help="a text that the statements must contain")
    options = parser.parse_args()
    ratios, differences = [], 0
    with shop.running(options.users, options.replica_sets) as (postgres, basalt, cluster):
        pids = [postgres.info.backend_pid], [node.process.pid for node in cluster.nodes]
        print(
            "    rows examined      CPU microseconds\nPostgreSQL  Basalt  PostgreSQL  Basalt  ratio"
        )
        for number, (query, arguments) in enumerate(shapes()):
            if options.only not in query:
                continue
            name = f"shape{number}"
            runs = [prepare(server, name, query, arguments) for server in (postgres, basalt)]
            for execute in runs * WARM_UP_RUNS:
                execute()
            wait_until_idle(pids[1])
            before = shop.rows_examined(cluster)
            results = [sorted_rows(execute()) for execute in runs]
            examined = shop.rows_examined(cluster) - before
            statement = f"EXECUTE {name} ({arguments})" if arguments else f"EXECUTE {name}"
            needed = shop.rows_examined_by_postgres(postgres, statement)
            theirs, ours = (microseconds(*server, options.seconds) for server in zip(runs, pids))
            ratios.append(ours / theirs)
            print(
                f"{needed:10}{examined:8}{theirs:12.0f}{ours:8.0f}{ratios[-1]:7.2f}  {query[:120]}"
            )
            if results[0] != results[1]:
                differences += 1
                print(f"the results differ: {results[0][:3]} and {results[1][:3]}")
    slow = sum(ratio > SLOW_RATIO for ratio in ratios)
    mean = statistics.geometric_mean(ratios)
    print(
        f"{len(ratios)} shapes, {slow} over {SLOW_RATIO} times the CPU, geometric mean {mean:.2f}"
    )
    return int(differences > 0)


if __name__ == "__main__":
    sys.exit(main())
