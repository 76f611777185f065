"""Fails if the server needs many more instructions for a common workload than it used to.

Callgrind counts the instructions of the development build, so the result does not depend on the
load of the machine. After an intended change, record the new counts with `--update`.
"""

import json
import pathlib
import platform
import random
import re

import psycopg
import pytest

from tests.harness.callgrind import all_instructions, under_callgrind
from tests.harness.cluster import Cluster
from tests.harness.paths import server_binary
from tests.harness.process import run

RECORDED = pathlib.Path(__file__).with_name("instructions.json")
# Leaves room for other compilers and C libraries, and for timers that fire during a workload.
TOLERANCE = 1.3
ROWS = 2_500
LOADED_ROWS = 10_000
STATEMENTS = 20
SCANS = 50
DIMENSIONS = 64


def copy_from(db):
    with db.cursor().copy("COPY t FROM STDIN") as copy:
        copy.write("".join(f"{id}\t{id % 1000}\t{'x' * 100}\n" for id in range(ROWS)))
    return ROWS


def copy_to(db):
    with db.cursor().copy("COPY t TO STDOUT") as copy:
        return sum(1 for _ in copy)


def load(db):
    with db.transaction():
        db.execute("CREATE TABLE loaded (id int NOT NULL, n int, pad char(84))")
        with db.cursor().copy("COPY loaded FROM STDIN") as copy:
            copy.write("".join(f"{id}\t{id % 1000}\t\n" for id in range(LOADED_ROWS)))
    return LOADED_ROWS


def after_load(statement):
    def workload(db):
        db.execute(statement)
        return LOADED_ROWS

    return workload


def bulk(statement):
    def workload(db):
        assert db.execute(statement).rowcount in (ROWS, -1)
        return ROWS

    return workload


def keyed(*statements):
    def workload(db):
        with db.pipeline() as pipeline:
            for k in range(STATEMENTS):
                for statement in statements:
                    db.execute(statement, {"id": k * 37} if "%" in statement else None)
                pipeline.sync()
        return STATEMENTS

    return workload


def scan(statement):
    def workload(db):
        for id in range(SCANS):
            db.execute(statement, {"id": id})
        return SCANS * ROWS

    return workload


def load_vectors(db):
    generator = random.Random(0)
    db.execute(f"CREATE TABLE v (id int PRIMARY KEY, e vector({DIMENSIONS}))")
    with db.cursor().copy("COPY v FROM STDIN") as copy:
        for id in range(ROWS):
            copy.write_row([id, str([generator.randint(-9, 9) for _ in range(DIMENSIONS)])])
    db.execute("CREATE INDEX ON v USING hnsw (e vector_l2_ops)")


SELECT = "SELECT n FROM t WHERE id = %(id)s"
UPDATE = "UPDATE t SET n = n + 1 WHERE id = %(id)s"
FUNCTION = """
    CREATE FUNCTION increment(key int) RETURNS int LANGUAGE plpgsql AS $$
    DECLARE result int;
    BEGIN
        UPDATE u SET n = n + 1 WHERE id = key;
        SELECT n INTO result FROM u WHERE id = key;
        RETURN result;
    END $$
"""

# Each workload returns its number of rows or transactions.
WORKLOADS = {
    "COPY FROM": copy_from,
    "COPY TO": copy_to,
    "INSERT ... SELECT": bulk("INSERT INTO u SELECT * FROM t"),
    "CREATE INDEX": bulk("CREATE INDEX ON u (n)"),
    "point read": keyed(SELECT),
    "point update": keyed(UPDATE),
    "transaction": keyed("BEGIN", UPDATE, SELECT, "COMMIT"),
    "insert with keys": keyed("INSERT INTO child VALUES (%(id)s, %(id)s, %(id)s)"),
    "computed bound": scan("SELECT count(*) FROM u WHERE n + 0 > length(%(id)s::text)"),
    "IN under OR": scan(
        "SELECT count(*) FROM u WHERE n = %(id)s OR n IN (SELECT u FROM child WHERE n < 100)"
    ),
    "vector search": scan(
        "SELECT id FROM v ORDER BY e <-> (SELECT e FROM v WHERE id = %(id)s) LIMIT 10"
    ),
    "UPDATE": bulk("UPDATE t SET n = n + 1"),
    "DELETE": bulk("DELETE FROM t"),
    "function": bulk(f"SELECT increment(id - 1) FROM generate_series(1, {ROWS}) id"),
    "COPY into a new table": load,
    "ADD PRIMARY KEY": after_load("ALTER TABLE loaded ADD PRIMARY KEY (id)"),
    "ADD FOREIGN KEY": after_load("ALTER TABLE loaded ADD FOREIGN KEY (n) REFERENCES u"),
    "ADD UNIQUE": after_load("ALTER TABLE loaded ADD UNIQUE (n, id)"),
}


def statement_instructions(dump):
    """Counts only the execution of statements, which timers and protocol code would dwarf."""
    report = run("callgrind_annotate", "--inclusive=yes", "--auto=no", "--threshold=100", dump)
    count = re.search(r"^ *([\d,]+) .*basalt_session::execution::run::", report, re.M)[1]
    return int(count.replace(",", ""))


@pytest.mark.needs("valgrind", "vgdb", "callgrind_annotate", "taskset")
@pytest.mark.skipif(platform.machine() != "x86_64", reason="the counts are for x86-64")
def test_instruction_counts(request, tmp_path):
    cluster, counts = Cluster(1, binary=server_binary("debug")), {}
    (node,) = cluster.nodes
    node.binary = under_callgrind(node.binary, tmp_path)
    with cluster, psycopg.connect(node.url(), autocommit=True, prepare_threshold=0) as db:
        for table in "tu":
            db.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, n int, pad text)")
        db.execute("CREATE TABLE child (id int PRIMARY KEY, n int UNIQUE, u int REFERENCES u)")
        db.execute(FUNCTION)
        node.admin("CREATE EXTENSION vector")
        load_vectors(db)
        run("vgdb", f"--pid={node.process.pid}", "instrumentation", "on")
        for number, (name, workload) in enumerate(WORKLOADS.items(), 1):
            operations = workload(db)
            run("vgdb", f"--pid={node.process.pid}", "dump")
            dump = tmp_path / f"counts.{number}"
            count = statement_instructions if operations == STATEMENTS else all_instructions
            counts[name] = count(dump) // operations
        node.kill()
    if request.config.getoption("update"):
        RECORDED.write_text(json.dumps(counts, indent=2) + "\n")
    recorded = json.loads(RECORDED.read_text())
    grown = [name for name, count in counts.items() if count > TOLERANCE * recorded[name]]
    assert not grown, {name: f"{recorded[name]} -> {counts[name]}" for name in grown}
