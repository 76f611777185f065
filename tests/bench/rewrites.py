"""The cost of each kind of rewrite, and its effect on writers.

    tests/python -m tests.bench.rewrites [--rows N] [--nodes N] [--only PATTERN]

Two clients write throughout, and never retry. Each change runs three times: online, in a
transaction block, where writers wait, and online on a tenth of the rows. The run fails if an
acknowledged write is missing.
"""

import argparse
import dataclasses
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
    "ALTER TABLE t ADD CONSTRAINT by_code UNIQUE (code, id)",
    "REINDEX TABLE CONCURRENTLY t",
    "ALTER TABLE t SET (tier = 'default')",
    "ALTER TABLE t DISTRIBUTED BY (tenant)",
    "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (tenant, id)",
    "ALTER TABLE t SET ACCESS METHOD vinyl",
    "ALTER TABLE t SET ACCESS METHOD memtx",
]
LONGEST_TURN = r'basalt_net_longest_turn_cpu_seconds{.*work="([^"]+)".*} (\S+)'
TENANTS = 1000
WRITE_INTERVAL_SECONDS = 0.01
# The servers count as idle once they use less than a fifth of a core for this long.
IDLE_SECONDS = 0.1


@dataclasses.dataclass
class Cost:
    seconds: float
    cpu_seconds: float
    longest_wait_ms: float
    errors: list[psycopg.Error]
    acknowledged_writes: int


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


def cpu_when_idle(cluster: Cluster) -> float:
    """Waits for the background work of `cluster` to end, and returns its CPU time in seconds."""
    before = -1.0
    while True:
        used = sum(cpu_seconds(node.process.pid) for node in cluster.nodes)
        if used - before < IDLE_SECONDS / 5 * len(cluster.nodes):
            return used
        before = used
        time.sleep(IDLE_SECONDS)


def measure(cluster: Cluster, db: psycopg.Connection, change: str, rows: int) -> Cost:
    """Runs `change` beside new writers."""
    # An index of an earlier change would add its cost to all later ones.
    db.execute("ALTER TABLE t DROP CONSTRAINT IF EXISTS by_code")
    db.execute("DROP INDEX IF EXISTS by_code")
    if "REINDEX" in change:
        db.execute("CREATE INDEX by_code ON t ((code / 2))")
    writers = [Writer(cluster.live().url(), rows) for _ in range(2)]
    used, start = cpu_when_idle(cluster), time.monotonic()
    for writer in writers:
        writer.start()
    db.execute(change)
    elapsed = time.monotonic() - start
    # Freeing the old rows must not delay the writers either.
    time.sleep(IDLE_SECONDS)
    for writer in writers:
        writer.is_stopping = True
    for writer in writers:
        writer.join()
        writer.db.close()
    return Cost(
        seconds=elapsed,
        cpu_seconds=cpu_when_idle(cluster) - used,
        longest_wait_ms=1000 * max(writer.longest_seconds for writer in writers),
        errors=[error for writer in writers for error in writer.errors],
        acknowledged_writes=sum(writer.acknowledged for writer in writers),
    )


def run(scripts: list[str], rows: int, nodes: int) -> list[Cost]:
    """Runs `scripts` one after another on a new table of `rows` rows."""
    cluster = Cluster(nodes, factor=1, placement="home")
    for node in cluster.nodes:
        node.environment["BASALT_MEMORY"] = "3G"
    with cluster, psycopg.connect(cluster.live().url(), autocommit=True) as db:
        db.execute("CREATE TABLE t (id int PRIMARY KEY, tenant int NOT NULL, code int, n int)")
        db.execute(f"INSERT INTO t SELECT g, g % {TENANTS}, g, 0 FROM generate_series(1, {rows}) g")
        # The first write waits for the load to settle, which is no cost of a rewrite.
        db.execute("UPDATE t SET n = 0 WHERE id = 1")
        costs = [measure(cluster, db, script, rows) for script in scripts]
        acknowledged = sum(cost.acknowledged_writes for cost in costs)
        stored = db.execute("SELECT count(*), sum(n) FROM t").fetchone()
        assert stored == (rows, acknowledged), f"{stored} after {acknowledged} writes"
        turns = re.findall(LONGEST_TURN, cluster.live().get("/metrics"))
        seconds, work = max((float(seconds), work) for work, seconds in turns)
        print(f"{rows} rows: the longest turn has taken {1000 * seconds:.0f} ms of CPU ({work})")
        return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--nodes", type=int, default=1, help="the number of replica sets")
    parser.add_argument("--only", default="", help="a regular expression for the changes to run")
    arguments = parser.parse_args()
    rows, nodes = arguments.rows, arguments.nodes
    changes = list(filter(re.compile(arguments.only).search, CHANGES))
    blocks = [f"BEGIN; {change.replace('CONCURRENTLY ', '')}; COMMIT" for change in changes]
    runs = run(changes, rows, nodes), run(blocks, rows, nodes), run(changes, rows // 10, nodes)
    print("seconds     CPU wait (ms) errors CPU/block time/tenth change")
    for change, online, block, tenth in zip(changes, *runs, strict=True):
        print(
            f"{online.seconds:7.2f} {online.cpu_seconds:7.2f} {online.longest_wait_ms:9.0f}",
            f"{len(online.errors):6} {online.cpu_seconds / block.cpu_seconds:9.2f}",
            f"{online.seconds / tenth.seconds:10.1f} {change}",
            *online.errors[:1],
        )


if __name__ == "__main__":
    main()
