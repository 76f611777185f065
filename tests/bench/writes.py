"""Statements that read or write whole tables, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.writes [bulk|kinds|load] [--rows N] [--rounds 3]

`bulk` measures the elapsed time of loading, exporting, indexing, updating and deleting rows of
about 110 bytes, by default a million. `kinds` measures the server's CPU time for writing to each
kind of table, by default 100,000 rows. `load` measures the server's CPU time for `pgbench -i`,
the elapsed time of `COPY` into a table with a primary key, and in separate runs the latency of
another client's reads during both. The servers take turns, and each figure is the median over the
rounds. Needs pgbench, postgres, initdb and psql on PATH.
"""

import argparse
import contextlib
import multiprocessing
import tempfile
import time

import psycopg

from tests.bench.bulk import read_rows
from tests.bench.results import Table, alternate
from tests.bench.servers import Basalt, Postgres, running
from tests.harness.process import run

ROWS_PER_SCALE = 100_000
BULK_STATEMENTS = {
    "`COPY FROM`": "\\copy t FROM '{data}'",
    "`COPY TO`": "\\copy t TO '/dev/null'",
    "`INSERT … SELECT`": "INSERT INTO u SELECT * FROM t",
    "`CREATE INDEX`": "CREATE INDEX ON u (n)",
    "`UPDATE` of all rows": "UPDATE t SET n = n + 1",
    "`DELETE` of all rows": "DELETE FROM t",
}
COLUMNS = "id int PRIMARY KEY, u int, parent int, n int, pad text"
KINDS = {
    "primary key only": f"CREATE TABLE t ({COLUMNS})",
    "a second unique index": f"CREATE TABLE t ({COLUMNS}, UNIQUE (u))",
    "a foreign key": f"CREATE TABLE t ({COLUMNS}, FOREIGN KEY (parent) REFERENCES parent)",
    "one partition": f"CREATE TABLE t ({COLUMNS}) PARTITION BY RANGE (id);"
    "CREATE TABLE leaf PARTITION OF t DEFAULT",
    "a trigger": f"CREATE TABLE t ({COLUMNS});"
    "CREATE TRIGGER pass BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION pass()",
}
KINDS_SETUP = """
    CREATE TABLE parent (id int PRIMARY KEY);
    INSERT INTO parent SELECT generate_series(0, 999);
    CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
"""
KINDS_STATEMENTS = {
    "`INSERT`": "INSERT INTO t SELECT g, g, g % 1000, 0, repeat('x', 40) "
    "FROM generate_series(1, {rows}) g",
    "`UPDATE`": "UPDATE t SET n = n + 1",
}


def add_rows(table, unit, results):
    """Adds a row for each figure in `results`, which has a dictionary per server and round."""
    for name in results["Basalt"][0]:
        table.compare(name, unit, {title: [of[name] for of in results[title]] for title in results})


@contextlib.contextmanager
def data_file(rows):
    """Yields the name of a temporary file with `rows` rows for `COPY`."""
    with tempfile.NamedTemporaryFile("w") as data:
        data.writelines(f"{id}\t{id * 7919 % 100_000}\t{'x' * 100}\n" for id in range(rows))
        data.flush()
        yield data.name


def initialize(server, rows):
    run("pgbench", "-i", "-q", "-s", str(max(1, rows // ROWS_PER_SCALE)), server.url())


def bulk_seconds(server, data, rows):
    """Returns the duration of each operation by name, and leaves the server empty."""
    seconds = {}
    for table in "tu":
        server.psql(f"CREATE TABLE {table} (id int PRIMARY KEY, n int, pad text);")
    for name, statement in BULK_STATEMENTS.items():
        server.wait_until_idle()
        seconds[name] = server.milliseconds(statement.format(data=data)) / 1000
    server.psql("DROP TABLE t, u;")
    server.wait_until_idle()
    started = time.perf_counter()
    initialize(server, rows)
    seconds["`pgbench -i`"] = time.perf_counter() - started
    run("pgbench", "-i", "--init-steps=d", server.url())
    server.wait_until_idle()
    return seconds


def bulk(servers, rows, rounds):
    table = Table("Operation", f"Each operation processes {rows:,} rows.")
    with data_file(rows) as data:
        results = alternate(rounds, servers, lambda server: bulk_seconds(server, data, rows))
    add_rows(table, "s", results)
    table.publish()


def kinds_milliseconds(server, rows):
    """Returns the CPU time of each statement on each kind of table, with the work that follows."""
    costs = {}
    with psycopg.connect(server.url(), autocommit=True) as db:
        for kind, definition in KINDS.items():
            db.execute(f"DROP TABLE IF EXISTS t; {definition}")
            server.wait_until_idle()
            for name, statement in KINDS_STATEMENTS.items():
                before = server.cpu_seconds()
                assert db.execute(statement.format(rows=rows)).rowcount == rows
                server.wait_until_idle()
                costs[f"{name} with {kind}"] = (server.cpu_seconds() - before) * 1000
    return costs


def kinds(servers, rows, rounds):
    table = Table("Server CPU", f"Each statement writes {rows:,} rows.")
    for server in servers:
        server.psql(KINDS_SETUP)
    add_rows(table, "ms", alternate(rounds, servers, lambda of: kinds_milliseconds(of, rows)))
    table.publish()


def read_p99_milliseconds(server, work):
    """Returns the 99th percentile of the latency of another client's reads during `work`."""
    ready, stop, results = multiprocessing.Event(), multiprocessing.Event(), multiprocessing.Queue()
    reader = multiprocessing.Process(target=read_rows, args=(server.url(), ready, stop, results))
    reader.start()
    ready.wait(30)
    try:
        work()
    finally:
        stop.set()
    elapsed = results.get(timeout=60)
    reader.join()
    return elapsed[len(elapsed) * 99 // 100]


def load_milliseconds(server, data, rows):
    """Returns the figures of `load` by name."""

    def reset():
        run("pgbench", "-i", "--init-steps=d", server.url())
        server.psql("DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, n int, pad text);")
        server.wait_until_idle()

    def copy():
        return server.milliseconds(f"\\copy t FROM '{data}'")

    reset()
    before = server.cpu_seconds()
    initialize(server, rows)
    server.wait_until_idle()
    figures = {"`pgbench -i`, server CPU": (server.cpu_seconds() - before) * 1000}
    reset()
    figures["`COPY`, elapsed"] = copy()
    for name, work in {"`pgbench -i`": lambda: initialize(server, rows), "`COPY`": copy}.items():
        reset()
        figures[f"Reads during {name}, p99"] = read_p99_milliseconds(server, work)
    return figures


def load(servers, rows, rounds):
    table = Table("Figure", f"Each load has {rows:,} rows.")
    for server in servers:
        server.psql("CREATE TABLE probe (id int PRIMARY KEY, v int);")
        server.psql("INSERT INTO probe SELECT g, g FROM generate_series(1, 1000) g;")
    with data_file(rows) as data:
        results = alternate(rounds, servers, lambda server: load_milliseconds(server, data, rows))
    add_rows(table, "ms", results)
    table.publish()


# Each part, with its default number of rows.
PARTS = {"bulk": (bulk, 1_000_000), "kinds": (kinds, 100_000), "load": (load, 1_000_000)}


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("part", nargs="?", choices=PARTS, default="bulk")
    parser.add_argument("--rows", type=int)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    part, rows = PARTS[args.part]
    with running(Basalt, Postgres) as servers:
        part(servers, args.rows or rows, args.rounds)


if __name__ == "__main__":
    main()
