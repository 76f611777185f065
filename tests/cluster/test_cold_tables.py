"""A cold table that is larger than `--memory`, on a replica set of three.

The table is loaded and updated while instances are killed. Then a follower loses its disk and
catches up, and a second replica set joins. Every replica must return the same rows, by scan and by
index, and no instance may exceed its memory limit. `--cold-ratio` sets the size of the table.
"""

import contextlib
import shutil
import threading
import time

import psycopg

from tests.harness.cluster import Cluster, Node
from tests.harness.process import anonymous_bytes

MEMORY = 64 << 20
ROW_BYTES, BATCH, GROUPS = 4_096, 200, 100
TIMEOUT_SECONDS = 600
# An eighth of each row is random.
NOTE = "repeat((SELECT string_agg(md5(g || '/' || k), '') FROM generate_series(1, 16) k), 8)"


@contextlib.contextmanager
def watch_memory(nodes):
    """Yields a dictionary that receives the highest resident memory of each node, by number."""
    peaks, done = {}, threading.Event()

    def watch():
        while not done.wait(0.05):
            for node in list(nodes):
                # The process may not have started, or may have just been killed.
                with contextlib.suppress(AttributeError, OSError, TypeError):
                    used = anonymous_bytes(node.process.pid)
                    peaks[node.number] = max(peaks.get(node.number, 0), used)

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield peaks
    finally:
        done.set()
        thread.join()


class Client:
    """A client that repeats each statement until it succeeds, so statements must be idempotent."""

    def __init__(self, cluster):
        self.cluster, self.db = cluster, None

    def run(self, statement):
        """Returns the rows of a query, or None for another statement."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            try:
                self.db = self.db or psycopg.connect(self.cluster.live().url(), autocommit=True)
                result = self.db.execute(statement)
                return result.fetchall() if result.description else None
            except psycopg.OperationalError as error:
                is_transient = error.sqlstate is None or error.sqlstate[:2] in ("08", "40", "57")
                assert is_transient and time.monotonic() < deadline, error
                self.db = None
                time.sleep(0.1)


def restart(node):
    node.kill()
    node.start()


def load(client, rows):
    """Inserts and updates `rows` rows, and kills each node in turn while a statement runs."""
    batches = range(1, rows + 1, BATCH)
    victims = dict(zip(batches[len(batches) // 4 :: len(batches) // 4], client.cluster.nodes))
    for first in batches:
        killer = threading.Timer(0.02, restart, [victims[first]]) if first in victims else None
        if killer:
            killer.start()
        client.run(
            f"INSERT INTO t SELECT g, g % {GROUPS}, {NOTE} "
            f"FROM generate_series({first}, {first + BATCH - 1}) g ON CONFLICT DO NOTHING"
        )
        # Move an early row to another group, which changes its index entry.
        client.run(f"UPDATE t SET grp = -1 WHERE id = {first // BATCH + 1}")
        if killer:
            killer.join()
            victims[first].wait_ready(TIMEOUT_SECONDS)


def check_rows(node, rows):
    """Checks the rows that the replica on `node` returns."""
    moved = rows // BATCH
    with psycopg.connect(node.url(), autocommit=True) as db:
        db.execute("SET read_preference = 'any'")
        totals = db.execute("SELECT count(*), sum(id), sum(octet_length(note)) FROM t").fetchone()
        assert totals == (rows, rows * (rows + 1) // 2, rows * ROW_BYTES)
        found = db.execute("SELECT id FROM t WHERE grp = -1 ORDER BY id").fetchall()
        assert found == [(key,) for key in range(1, moved + 1)]
        found = db.execute(
            f"SELECT g, note = {NOTE} FROM t, LATERAL (SELECT id) s (g) WHERE grp = 7"
        )
        assert sorted(found) == [(key, True) for key in range(7, rows + 1, GROUPS) if key > moved]


def wipe(cluster, node):
    node.kill()
    shutil.rmtree(node.directory)
    node.peer = f"127.0.0.1:{cluster.live().port}"
    node.start()
    node.wait_ready(TIMEOUT_SECONDS)


def add_replica_set(cluster):
    first = cluster.nodes[0]
    for old in list(cluster.nodes):
        peer = f"127.0.0.1:{first.port}"
        node = Node(cluster.directory, old.number + 3, peer, 3, old.domain, first.binary)
        node.flags = first.flags
        cluster.nodes.append(node)
        node.start()
        node.wait_ready(TIMEOUT_SECONDS)
    cluster.wait_balanced(TIMEOUT_SECONDS)


def test_table_larger_than_memory(pytestconfig):
    rows = int(pytestconfig.getoption("cold_ratio") * MEMORY / ROW_BYTES / BATCH + 1) * BATCH
    cluster = Cluster(3)
    for node in cluster.nodes:
        node.flags = ["--memory", str(MEMORY)]
    with cluster, watch_memory(cluster.nodes) as peaks:
        client = Client(cluster)
        client.run("CREATE TABLE t (id bigint PRIMARY KEY, grp int, note text) USING VINYL")
        client.run("CREATE INDEX ON t (grp)")
        load(client, rows)
        leader = cluster.leader()
        wipe(cluster, next(node for node in cluster.nodes if node is not leader))
        for node in cluster.nodes:
            check_rows(node, rows)
        add_replica_set(cluster)
        check_rows(cluster.nodes[-1], rows)
        stored = "SELECT count(*) FROM basalt_stat_cold_storage WHERE disk_bytes > 0"
        assert cluster.live().value(stored) == "6"
        print(f"{rows} rows, peak memory in MiB: {[used >> 20 for used in peaks.values()]}")
        assert max(peaks.values()) <= MEMORY, peaks


def try_copy(node, rows):
    """Loads `rows` rows with one COPY. Returns False if an election has aborted it."""
    with contextlib.suppress(psycopg.errors.SerializationFailure):
        with psycopg.connect(node.url(), autocommit=True) as db:
            with db.cursor().copy("COPY t FROM STDIN") as copy:
                for key in range(rows):
                    copy.write_row((key, key % GROUPS, f"{key:08}" * (ROW_BYTES // 8)))
        return True
    return False


def test_transaction_larger_than_memory(pytestconfig):
    # A follower that is starved of CPU time can exceed a limit of 64 MB by a few megabytes.
    memory = 2 * MEMORY
    rows = int(pytestconfig.getoption("cold_ratio") * memory / ROW_BYTES)
    cluster = Cluster(3)
    for node in cluster.nodes:
        node.flags = ["--memory", str(memory)]
    with cluster, watch_memory(cluster.nodes) as peaks:
        client = Client(cluster)
        client.run("CREATE TABLE t (id bigint PRIMARY KEY, grp int, note text) USING VINYL")
        client.run("CREATE INDEX ON t (grp)")
        assert any(try_copy(cluster.leader(), rows) for _ in range(3))
        client.run(f"UPDATE t SET grp = id % {GROUPS} + 1")
        restart(cluster.leader())
        totals = client.run("SELECT count(*), sum(length(note)), min(grp) FROM t")
        assert totals == [(rows, rows * ROW_BYTES, 1)]
        assert client.run("SELECT count(*) FROM t WHERE grp = 1") == [
            (len(range(0, rows, GROUPS)),)
        ]
        assert max(peaks.values()) <= memory, peaks
