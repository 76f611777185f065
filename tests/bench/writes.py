"""Server CPU time of large writes to each kind of table, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.writes [--rows 100000] [--binary PATH]

The first table gives the CPU time of `INSERT ... SELECT` and of an `UPDATE` of all rows. The second
gives the elapsed time of `COPY FROM` and of `pgbench -i`, with ten times as many rows. Each figure
is the best round, in milliseconds. Needs pgbench, postgres, initdb and psql on PATH.
"""

import argparse
import pathlib
import tempfile
import time

import psycopg

from tests.bench import servers, targets

COLUMNS = "id int PRIMARY KEY, u int, parent int, n int, pad text"
TABLES = {
    "primary key only": f"CREATE TABLE t ({COLUMNS})",
    "a second unique index": f"CREATE TABLE t ({COLUMNS}, UNIQUE (u))",
    "a foreign key": f"CREATE TABLE t ({COLUMNS}, FOREIGN KEY (parent) REFERENCES parent)",
    "one partition": f"CREATE TABLE t ({COLUMNS}) PARTITION BY RANGE (id);"
    "CREATE TABLE leaf PARTITION OF t DEFAULT",
    "a trigger": f"CREATE TABLE t ({COLUMNS});"
    "CREATE TRIGGER pass BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION pass()",
}
SETUP = """
    CREATE TABLE parent (id int PRIMARY KEY);
    INSERT INTO parent SELECT generate_series(0, 999);
    CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
"""
STATEMENTS = [
    "INSERT INTO t SELECT g, g, g % 1000, 0, repeat('x', 40) FROM generate_series(1, {rows}) g",
    "UPDATE t SET n = n + 1",
]
# Work that follows the reply, such as garbage collection, counts too.
SETTLE_SECONDS = 0.5
# The largest acceptable ratios to PostgreSQL.
CPU_TARGET, COPY_TARGET, INITIALIZE_TARGET = 0.7, 0.6, 1.5


def measure(server, definition, rows):
    """Returns the CPU milliseconds of each statement on a new table."""
    costs = []
    with psycopg.connect(server.url(), autocommit=True) as db:
        db.execute("DROP TABLE IF EXISTS t")
        db.execute(definition)
        time.sleep(SETTLE_SECONDS)
        for statement in STATEMENTS:
            before = server.cpu_seconds()
            assert db.execute(statement.format(rows=rows)).rowcount == rows
            time.sleep(SETTLE_SECONDS)
            costs.append((server.cpu_seconds() - before) * 1000)
    return costs


def measure_loads(server, data, rows):
    """Returns the elapsed milliseconds of `COPY FROM` the file `data` and of `pgbench -i`."""
    server.psql("DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, n int, pad text);")
    targets.wait_until_idle([server.process.pid])
    copy = server.milliseconds(f"\\copy t FROM '{data}'")
    server.psql("DROP TABLE t;")
    targets.wait_until_idle([server.process.pid])
    initialize = targets.initialize(server.url(), rows)
    server.psql("DROP TABLE pgbench_accounts;")
    targets.wait_until_idle([server.process.pid])
    return copy, initialize


def compare(both, rounds, work, *arguments):
    """Returns Basalt's and PostgreSQL's least value of each figure that `work` returns."""
    results = [[work(server, *arguments) for server in both] for _ in range(rounds)]
    return list(zip(*(map(min, zip(*figures)) for figures in zip(*results))))


def format_cells(basalt, postgres, target):
    verdict = "" if basalt <= target * postgres else f" (over {target})"
    return f"{basalt:.0f} | {postgres:.0f} | {basalt / postgres:.2f}{verdict}"


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--binary", type=pathlib.Path, default=servers.BINARY)
    args = parser.parse_args()

    class Basalt(servers.Basalt):
        def __init__(self, name, directory):
            super().__init__(name, directory, args.binary)

    with servers.running(Basalt, servers.Postgres) as both:
        for server in both:
            server.psql(SETUP)
        print("| Table | `INSERT` | PostgreSQL | Ratio | `UPDATE` | PostgreSQL | Ratio |")
        for name, definition in TABLES.items():
            costs = compare(both, args.rounds, measure, definition, args.rows)
            cells = (format_cells(*pair, CPU_TARGET) for pair in costs)
            print(f"| {name} | {' | '.join(cells)} |", flush=True)
        rows = 10 * args.rows
        with tempfile.NamedTemporaryFile("w") as data:
            targets.write_rows(data, rows)
            copy, initialize = compare(both, args.rounds, measure_loads, data.name, rows)
        scale = max(1, rows // targets.ROWS_PER_SCALE)
        print("\n| Load | Basalt | PostgreSQL | Ratio |")
        print(f"| `COPY FROM` | {format_cells(*copy, COPY_TARGET)} |")
        print(f"| `pgbench -i -s {scale}` | {format_cells(*initialize, INITIALIZE_TARGET)} |")


if __name__ == "__main__":
    main()
