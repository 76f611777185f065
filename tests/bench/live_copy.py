"""The CPU time of a live copy between two clusters, and its distribution over their threads.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.live_copy [--rows 1000000] [--replica-sets 4]

Each replica set is one process without followers. Only the 112 bytes of a row's values count, and
not its key and framing. The changes are a backlog of updates of 100 rows each, which the copy
applies after its subscription has been disabled for a while.
"""

import argparse
import contextlib
import pathlib
import time

import psycopg

from tests.bench.backup import ROWS, TABLE
from tests.bench.results import Table
from tests.bench.servers import BINARY
from tests.harness.cluster import Cluster
from tests.harness.replication import connection_string, make_superuser

ROW_BYTES = 112
TARGET_BYTES_PER_SECOND = 3e9 / 8


@contextlib.contextmanager
def empty_cluster(replica_sets):
    cluster = Cluster(replica_sets, factor=1, binary=BINARY)
    try:
        for node in cluster.nodes:
            node.start()
            node.wait_ready()
        cluster.wait_balanced(seconds=300)
        yield cluster
    finally:
        cluster.__exit__()


def thread_times(cluster):
    """Returns the CPU seconds of every thread of `cluster`."""
    tasks = (pathlib.Path(f"/proc/{node.process.pid}/task") for node in cluster.nodes)
    threads = (thread for task in tasks for thread in task.iterdir())
    return {path: int((path / "schedstat").read_text().split()[0]) / 1e9 for path in threads}


def measure(table, phase, sides, rows, start, is_done):
    """Adds the cost from the call of `start` until `is_done` holds."""
    before = {side: thread_times(cluster) for side, cluster in sides.items()}
    start()
    while not is_done():
        time.sleep(0.2)
    for side, cluster in sides.items():
        used = [now - before[side].get(path, 0) for path, now in thread_times(cluster).items()]
        rate = rows * ROW_BYTES / sum(used)
        table.add(f"{phase}: MB per CPU second", {side: rate / 1e6})
        table.add(f"{phase}: cores for 3 Gbit/s", {side: TARGET_BYTES_PER_SECOND / rate})
        table.add(f"{phase}: busiest thread", {side: 100 * max(used) / sum(used)}, "%")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--replica-sets", type=int, default=4)
    arguments = parser.parse_args()
    rows, sets = arguments.rows, arguments.replica_sets
    table = Table("Measurement", f"Each side has {sets} replica sets. The table has {rows:,} rows.")
    with Cluster(sets, factor=1, binary=BINARY) as source, empty_cluster(sets) as copy:
        source.wait_balanced(seconds=300)
        make_superuser(source)
        sides, on_copy = {"Source": source, "Copy": copy}, copy.live()
        db = psycopg.connect(source.live().url(), autocommit=True)
        db.execute(TABLE)
        for first in range(1, rows + 1, 100_000):
            db.execute(f"{ROWS}({first}, {min(first + 99_999, rows)}) g")
        db.execute("CREATE PUBLICATION p FOR ALL TABLES WITH (publish_schema = true)")
        subscribe = f"CREATE SUBSCRIPTION s CONNECTION '{connection_string(source)}' PUBLICATION p;"
        is_open = "SELECT (NOT pg_is_in_recovery() AND EXISTS (SELECT FROM pg_publication))::text"
        measure(
            table,
            "Initial copy",
            sides,
            rows,
            start=lambda: on_copy.admin(subscribe),
            is_done=lambda: on_copy.value(is_open) == "true",
        )

        on_copy.admin("ALTER SUBSCRIPTION s DISABLE;")
        changed = rows // 500 * 100
        for first in range(1, changed, 100):
            db.execute("UPDATE t SET n = 1 WHERE id = ANY (%s)", [list(range(first, first + 100))])
        measure(
            table,
            "Changes",
            sides,
            changed,
            start=lambda: on_copy.admin("ALTER SUBSCRIPTION s ENABLE;"),
            is_done=lambda: on_copy.value(f"SELECT n FROM t WHERE id = {changed}") == "1",
        )
        totals = on_copy.value("SELECT count(*) || ' ' || sum(n) FROM t")
        assert totals == f"{rows} {changed}", totals
    table.publish()


if __name__ == "__main__":
    main()
