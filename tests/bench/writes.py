"""Server CPU time of large writes to each kind of table, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.writes [--rows 100000] [--binary PATH]

Prints the milliseconds of the best round for `INSERT ... SELECT` and for an `UPDATE` of all rows.
"""

import argparse
import pathlib
import time

import psycopg

from tests.bench import servers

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
            rounds = [
                [measure(server, definition, args.rows) for server in both]
                for _ in range(args.rounds)
            ]
            basalt, postgres = (map(min, zip(*costs)) for costs in zip(*rounds))
            cells = (f"{a:.0f} | {b:.0f} | {a / b:.2f}" for a, b in zip(basalt, postgres))
            print(f"| {name} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
