"""The cost of each kind of rewrite, and its effect on writers.

    tests/python -m tests.bench.rewrites [--rows N] [--nodes N] [--only PATTERN] [--blocking]

Two clients write throughout, and never retry. With `--blocking`, each change runs in a transaction
block, which gives the CPU time to compare with. The run fails if an acknowledged write is missing.
"""

import argparse
import random
import re
import threading
import time

import psycopg

from tests.harness.cluster import Cluster
from tests.harness.process import cpu_seconds

CHANGES = [
    "ALTER TABLE t ALTER n TYPE numeric",
    "CREATE UNIQUE INDEX by_code ON t (code)",
    "ALTER TABLE t DISTRIBUTED BY (tenant)",
    "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (tenant, id)",
    "ALTER TABLE t SET ACCESS METHOD vinyl",
    "ALTER TABLE t SET ACCESS METHOD memtx",
]
TENANTS = 1000
WRITE_INTERVAL_SECONDS = 0.01


class Writer(threading.Thread):
    """A client that increments `n` in random rows, and records its longest wait."""

    def __init__(self, url, rows):
        super().__init__(daemon=True)
        self.db, self.rows = psycopg.connect(url, autocommit=True), rows
        self.acknowledged, self.errors, self.longest_seconds = 0, [], 0
        self.is_stopping = False

    def run(self):
        while not self.is_stopping:
            key, start = random.randint(1, self.rows), time.monotonic()
            try:
                update = f"UPDATE t SET n = n + 1 WHERE tenant = {key % TENANTS} AND id = {key}"
                self.acknowledged += self.db.execute(update).rowcount
            except psycopg.Error as error:
                self.errors.append(error)
            self.longest_seconds = max(self.longest_seconds, time.monotonic() - start)
            time.sleep(WRITE_INTERVAL_SECONDS)


def measure(cluster, db, change, rows):
    """Runs `change` beside new writers, prints its cost, and returns their acknowledged writes."""
    writers = [Writer(cluster.live().url(), rows) for _ in range(2)]
    used = -sum(cpu_seconds(node.process.pid) for node in cluster.nodes)
    start = time.monotonic()
    for writer in writers:
        writer.start()
    db.execute(change)
    elapsed = time.monotonic() - start
    for writer in writers:
        writer.is_stopping = True
    for writer in writers:
        writer.join()
        writer.db.close()
    used += sum(cpu_seconds(node.process.pid) for node in cluster.nodes)
    longest_ms = 1000 * max(writer.longest_seconds for writer in writers)
    errors = [error for writer in writers for error in writer.errors]
    print(f"{elapsed:7.2f} {used:7.2f} {longest_ms:9.0f} {len(errors):7} {change}", *errors[:1])
    return sum(writer.acknowledged for writer in writers)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--nodes", type=int, default=1, help="the number of replica sets")
    parser.add_argument("--only", default="", help="a regular expression for the changes to run")
    parser.add_argument("--blocking", action="store_true")
    arguments = parser.parse_args()
    cluster = Cluster(arguments.nodes, factor=1, placement="home")
    for node in cluster.nodes:
        node.environment["BASALT_MEMORY"] = "2G"
    with cluster, psycopg.connect(cluster.live().url(), autocommit=True) as db:
        db.execute("CREATE TABLE t (id int PRIMARY KEY, tenant int NOT NULL, code int, n int)")
        keys = f"generate_series(1, {arguments.rows})"
        db.execute(f"INSERT INTO t SELECT g, g % {TENANTS}, g, 0 FROM {keys} g")
        # The first write waits for the load to settle, which is no cost of a rewrite.
        db.execute("UPDATE t SET n = 0 WHERE id = 1")
        print("seconds     CPU wait (ms)  errors change")
        acknowledged = 0
        for change in filter(re.compile(arguments.only).search, CHANGES):
            script = f"BEGIN; {change}; COMMIT" if arguments.blocking else change
            acknowledged += measure(cluster, db, script, arguments.rows)
            stored = db.execute("SELECT count(*), sum(n) FROM t").fetchone()
            assert stored == (arguments.rows, acknowledged), f"{stored} after {acknowledged} writes"
        print(cluster.command("verify"))


if __name__ == "__main__":
    main()
