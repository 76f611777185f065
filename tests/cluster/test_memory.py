"""The `--memory` limit.

Most tests insert rows of one shape until the server reports SQLSTATE 53200. Peak RSS must stay
within 1.1 times the limit, and tracked memory within 10% of allocated memory. The rows must remain
readable, and deleting half of them must make room for new ones.
"""

import signal
import subprocess
import time

import psycopg
import pytest

from tests.harness.cluster import Cluster
from tests.harness.process import anonymous_bytes, peak_resident_bytes, resident_bytes, run
from tests.harness.wire import Connection, ServerError

pytestmark = pytest.mark.optional

MIB = 1 << 20
OUT_OF_MEMORY = "53200"
# The largest allowed ratio of peak RSS to the limit, and the largest allowed relative difference
# between allocated and tracked memory.
RESIDENT_MAX, UNTRACKED_MAX = 1.1, 0.1
# An allowance for code and thread stacks, which matter when the limit is small.
PROCESS_BYTES = 16 * MIB


class Server:
    """A node with a memory limit, and a connection to it."""

    def __init__(self, node, limit):
        self.node, self.limit = node, limit
        self.pg = Connection(node.pg, 120)

    def memory(self):
        """Returns the memory metrics in bytes, by name."""
        lines = self.node.get("/metrics").splitlines()
        names = {"limit", "tracked", "allocated", "resident"}
        return {
            name: int(line.split()[-1])
            for name in names
            for line in lines
            if line.startswith(f"basalt_memory_{name}_bytes ")
        }

    def value(self, query):
        [[value]] = self.pg.query(query)
        return int(value)

    def runs_out_of_memory(self, statement):
        """Runs a statement and returns whether it failed with SQLSTATE 53200."""
        try:
            self.pg.query(statement)
            return False
        except ServerError as error:
            assert error.code == OUT_OF_MEMORY, error
            self.pg.expect(b"Z")
            return True


class Table:
    """A row shape: column definitions, and expressions that derive a row from its number `g`."""

    def __init__(self, columns, values, batch, indexes=()):
        self.columns, self.values, self.batch, self.indexes = columns, values, batch, indexes

    def create(self, server):
        server.pg.query(f"CREATE TABLE t (id BIGINT PRIMARY KEY, {self.columns})")
        for column in self.indexes:
            server.pg.query(f"CREATE INDEX t_{column} ON t ({column})")

    def insert(self, first, count):
        last = first + count - 1
        return f"INSERT INTO t SELECT g, {self.values} FROM generate_series({first}, {last}) g"

    def fill(self, server):
        """Inserts rows until memory is exhausted and returns their number."""
        self.create(server)
        rows = 0
        while not server.runs_out_of_memory(self.insert(rows + 1, self.batch)):
            rows += self.batch
            assert rows * 24 < server.limit * 2, f"the limit was not enforced after {rows} rows"
        return rows


class UpdatedTable(Table):
    """A table whose rows are all updated several times once they fill half of the memory."""

    ROUNDS = 5

    def fill(self, server):
        """Inserts rows until memory is exhausted and returns their number."""
        self.create(server)
        rows = 0
        while server.memory()["allocated"] < server.limit / 2:
            server.pg.query(self.insert(rows + 1, self.batch))
            rows += self.batch
        for _ in range(self.ROUNDS):
            for first in range(1, rows, self.batch):
                last = first + self.batch - 1
                server.pg.query(f"UPDATE t SET v = v || 'x' WHERE id BETWEEN {first} AND {last}")
        total = rows
        while not server.runs_out_of_memory(self.insert(total + 1, self.batch)):
            total += self.batch
        return total


CASES = {
    "small": Table("n BIGINT", "g", 20_000),
    "text": Table("v TEXT", "repeat('x', 100)", 20_000),
    "large": Table("v TEXT", "repeat('x', 20000)", 200),
    "mixed": Table("v TEXT", "repeat('x', g % 3000)", 2_000),
    "indexed": Table(
        "a BIGINT, b TEXT", "g::bigint * 7919 % 1000003, 'b' || g", 10_000, indexes=("a", "b")
    ),
    "updated": UpdatedTable("v TEXT", "repeat('x', 100)", 20_000),
}


@pytest.mark.parametrize("name", CASES)
def test_memory_limit(name, pytestconfig):
    limit = pytestconfig.getoption("memory_mib") * MIB
    cluster = Cluster(1)
    cluster.nodes[0].flags = ["--memory", str(limit)]
    table = CASES[name]
    with cluster:
        server = Server(cluster.nodes[0], limit)
        began = time.monotonic()
        rows = table.fill(server)
        seconds = time.monotonic() - began
        time.sleep(0.3)
        peak, memory = peak_resident_bytes(server.node.process.pid), server.memory()
        print(
            f"{rows} rows in {seconds:.0f} s, {memory['allocated'] // max(rows, 1)} bytes per row"
        )
        for kind, size in sorted({**memory, "peak": peak}.items()):
            print(f"{kind}: {size / limit:.0%} of the limit")
        assert server.value("SELECT count(*) FROM t") == rows
        assert server.value(f"SELECT id FROM t WHERE id = {rows}") == rows
        delete_half(server, rows, table.batch)
        assert server.value("SELECT count(*) FROM t") == rows - rows // 2
        refill(server, table, rows)
        assert server.node.alive()
        assert peak <= RESIDENT_MAX * limit + PROCESS_BYTES, f"peak RSS is {peak}, limit is {limit}"
        untracked = abs(memory["allocated"] - memory["tracked"]) - PROCESS_BYTES
        assert untracked <= UNTRACKED_MAX * memory["allocated"], memory


def delete_half(server, rows, batch):
    for first in range(1, rows // 2 + 1, batch):
        last = min(first + batch - 1, rows // 2)
        server.pg.query(f"DELETE FROM t WHERE id BETWEEN {first} AND {last}")


def refill(server, table, rows):
    """Checks that a quarter of the original row count fits again after the deletion."""
    time.sleep(0.5)
    for first in range(rows + 1, rows + rows // 4, table.batch):
        assert not server.runs_out_of_memory(table.insert(first, table.batch))


def wait_for(condition, seconds=120):
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


def peak_without_program(pid):
    """Returns the peak resident size without the pages of the program file."""
    return peak_resident_bytes(pid) - (resident_bytes(pid) - anonymous_bytes(pid))


def spilled_files(node):
    return [path for path in node.directory.glob("cold/**/*") if path.is_file()]


@pytest.mark.needs("pgbench", "pg_dump", "psql")
@pytest.mark.parametrize("replicas", [1, 3])
def test_table_of_half_the_limit_is_loaded_updated_and_restored(replicas, pytestconfig, tmp_path):
    limit = pytestconfig.getoption("memory_mib") * MIB
    scale = 40 * limit // (1024 * MIB)
    update = "UPDATE pgbench_accounts SET abalance = abalance + 1"
    cluster = Cluster(replicas)
    for node in cluster.nodes:
        node.flags = ["--memory", str(limit)]
    with cluster:
        leader = cluster.leader()

        def psql(*arguments):
            return run("psql", "-XAtq", "-vON_ERROR_STOP=1", leader.url(), *arguments, timeout=1800)

        def check():
            totals = "SELECT count(*), min(abalance), max(abalance) FROM pgbench_accounts"
            assert psql("-c", totals) == f"{scale * 100_000}|1|1\n"
            wait_for(lambda: not any(map(spilled_files, cluster.nodes)))
            peaks = [peak_without_program(node.process.pid) for node in cluster.nodes]
            print("peaks:", *(f"{peak / limit:.2f}" for peak in peaks))
            assert max(peaks) <= RESIDENT_MAX * limit + PROCESS_BYTES

        run("pgbench", "-i", "-q", "-s", str(scale), leader.url(), timeout=1800)
        psql("-c", update)
        check()
        dump = str(tmp_path / "dump.sql")
        run("pg_dump", "-t", "pgbench_accounts", "-f", dump, leader.url(), timeout=1800)
        psql("-c", "DROP TABLE pgbench_accounts", "-f", dump)
        check()
        for is_killed in (False, True):
            leader = cluster.leader()
            with subprocess.Popen(["psql", "-X", leader.url(), "-c", update]) as client:
                wait_for(lambda node=leader: spilled_files(node), 600)
                if is_killed:
                    leader.kill()
                    leader.start()
                    leader.wait_ready(600)
                else:
                    client.send_signal(signal.SIGINT)
            assert client.returncode != 0
            check()


def test_insert_of_many_narrow_rows_keeps_to_the_limit():
    limit, rows = 64 * MIB, 500_000
    cluster = Cluster(1)
    (node,) = cluster.nodes
    node.flags = ["--memory", str(limit)]
    with cluster, psycopg.connect(node.url(), autocommit=True) as db:
        db.execute("CREATE TABLE n (id int PRIMARY KEY)")
        for _ in range(3):
            with db.transaction():
                db.execute("TRUNCATE n")
                db.execute(f"INSERT INTO n SELECT g FROM generate_series(1, {rows}) g")
        assert db.execute("SELECT count(*) FROM n").fetchone() == (rows,)
        peak = peak_without_program(node.process.pid)
        print(f"peak: {peak / limit:.2f}")
        assert peak <= RESIDENT_MAX * limit


def test_cascade_across_replica_sets_keeps_to_the_limit():
    limit, rows = 64 * MIB, 60_000
    cluster = Cluster(3, factor=1)
    for node in cluster.nodes:
        node.flags = ["--memory", str(limit)]
    node = cluster.nodes[-1]
    with cluster, psycopg.connect(node.url(), autocommit=True) as db:
        cluster.wait_balanced()
        db.execute("CREATE TABLE tree (id int PRIMARY KEY, up int)")
        db.execute("CREATE INDEX ON tree (up)")
        db.execute("ALTER TABLE tree ADD FOREIGN KEY (up) REFERENCES tree ON DELETE CASCADE")
        db.execute(f"INSERT INTO tree SELECT g, g / 50 FROM generate_series(0, {rows}) g")
        db.execute("DELETE FROM tree WHERE id = 0")
        assert db.execute("SELECT count(*) FROM tree").fetchone() == (0,)
        peak = peak_without_program(node.process.pid)
        print(f"peak: {peak / limit:.2f}")
        assert peak <= RESIDENT_MAX * limit + PROCESS_BYTES


def test_small_log_entries_do_not_retain_large_messages():
    """A follower receives query results and log entries through the same buffer."""
    with Cluster(3) as cluster:
        leader = cluster.leader()
        follower = Server(next(node for node in cluster.nodes if node is not leader), None)
        follower.pg.query("CREATE TABLE wide (id int PRIMARY KEY, n int, body text)")
        follower.pg.query("INSERT INTO wide VALUES (1, 0, repeat('x', 50000)), (2, 0, '')")
        for _ in range(2000):
            follower.pg.query("SELECT body FROM wide WHERE id = 1")
            follower.pg.query("UPDATE wide SET n = n + 1 WHERE id = 2")
        memory = follower.memory()
        print(memory)
        assert memory["allocated"] - memory["tracked"] <= PROCESS_BYTES, memory
