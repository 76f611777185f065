"""A cluster and scenarios that test a shard-aware driver in any language.

Each driver has a test program, which is run as `COMMAND... WORKLOAD URL`. It uses the tables of
`SCHEMA`, flushes each line that it prints, and exits with status 0 at the end of its input.

keyed        Runs statements whose key is a parameter on random accounts, at most 1,000 per second,
             without changing any balance. Prints `ready` once it has run each kind of statement.
             Fails on any error other than an unknown outcome.
bank         Runs concurrent transfers with the driver's retry helper. Each is one transaction that
             updates two accounts and inserts a row with a new `id` into `transfer`. Prints
             `committed ID`, `unknown ID` or `failed ID` for each, according to the driver.
reads        For each input line, reads that many balances of random accounts, one at a time with a
             prepared statement, and prints `done`.
plain-reads  The same with the plain PostgreSQL driver, connected to URL.
"""

import collections
import contextlib
import queue
import re
import subprocess
import threading
import time
import typing

import psycopg

from tests.harness.cluster import Cluster

ACCOUNTS, OPENING_BALANCE = 1000, 1000
# `transfer` has no unique key, so that a repeated transfer shows as a second row.
SCHEMA = f"""
DROP TABLE IF EXISTS account, transfer;
CREATE TABLE account (id bigint PRIMARY KEY, balance bigint NOT NULL) DISTRIBUTED BY (id);
CREATE TABLE transfer (id bigint, source bigint, target bigint, amount bigint)
    DISTRIBUTED BY (source);
INSERT INTO account SELECT g, {OPENING_BALANCE} FROM generate_series(1, {ACCOUNTS}) g;
"""
# Routing is good if at most 1% of this many consecutive statements leave their instance.
WINDOW = 500
# The number of statements that may leave their instance after a change. It is a third of the
# `keyed` workload of one second, but unlike a time, it does not depend on the machine's load.
MAX_MISROUTED = 333
TIMEOUT_SECONDS = 120


def wait_until(condition):
    """Polls `condition` until it returns a true value, and returns that value."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (value := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)
    return value


class Counters(typing.NamedTuple):
    """The numbers of statements that ran on their client's instance, and that did not."""

    local: int
    remote: int

    def __sub__(self, earlier):
        return Counters(self.local - earlier.local, self.remote - earlier.remote)


class Recovery(typing.NamedTuple):
    """The time until routing was good again, and the statements that were misrouted until then."""

    seconds: float
    misrouted: int


class DriverCluster(Cluster):
    """Three replica sets of three with the tables of `SCHEMA`. Leaders move only when told to."""

    def __init__(self, binary=None):
        super().__init__(9, factor=3, data_centers=3, binary=binary)

    def start(self):
        super().start()
        self.live().admin("ALTER SYSTEM SET governor_balance_leaders_period = 0;\n")
        self.wait_balanced(TIMEOUT_SECONDS)
        self.reset_tables()

    def reset_tables(self):
        with psycopg.connect(self.live().url(), autocommit=True) as connection:
            connection.execute(SCHEMA)

    def query(self, sql):
        """Returns the rows of a query, run on the first live node."""
        with psycopg.connect(self.live().url(), autocommit=True) as connection:
            return connection.execute(sql).fetchall()

    def counters(self):
        """Returns the routing counters, summed over the live nodes."""
        totals = collections.Counter()
        pattern = r"^basalt_statements_(local|forwarded|distributed)_total\S* (\d+)"
        for node in filter(lambda node: node.alive(), self.nodes):
            for route, count in re.findall(pattern, node.get("/metrics"), re.MULTILINE):
                totals[route] += int(count)
        return Counters(totals["local"], totals["forwarded"] + totals["distributed"])

    def members(self, replica_set):
        """Returns the leader of a replica set and the list of its followers, as (name, node)."""
        rows = self.query(f"""
            SELECT i.name, a.address, r.current_master_name IS NOT DISTINCT FROM i.name
            FROM _pico_instance i
            JOIN _pico_replicaset r ON r.name = i.replicaset_name
            JOIN _pico_peer_address a ON a.raft_id = i.raft_id AND a.connection_type = 'pgproto'
            WHERE r.name = '{replica_set}' ORDER BY 3 DESC, 1""")
        nodes = {f"127.0.0.1:{node.pg}": node for node in self.nodes}
        leader, *followers = [(name, nodes[address]) for name, address, _ in rows]
        return leader if rows[0][2] else None, followers

    def leader_of(self, replica_set):
        """Waits until the topology lists a live leader of a replica set, and returns its node."""

        def live_leader():
            leader, _ = self.members(replica_set)
            return leader and leader[1].alive() and leader[1]

        return wait_until(live_leader)

    @contextlib.contextmanager
    def leader_killed(self, replica_set):
        """Kills a leader and waits for its successor. Restarts the node when the context ends."""
        node = self.leader_of(replica_set)
        node.kill()
        try:
            self.leader_of(replica_set)
            yield node
        finally:
            node.start()
            node.wait_ready(TIMEOUT_SECONDS)
            self.wait_online(len(self.nodes), TIMEOUT_SECONDS)

    def promote_follower(self, replica_set):
        """Moves the leadership of a replica set without breaking any connection."""
        _, [(name, node), *_] = self.members(replica_set)
        self.command("promote", name)
        wait_until(lambda: self.leader_of(replica_set) is node)

    def move_buckets(self):
        """Moves 500 buckets to `default_1`, or back on the next call, and waits for the end."""
        owned = """
            SELECT sum(bucket_id_end - bucket_id_start + 1) FROM _pico_bucket
            WHERE current_replicaset_name = 'default_1'"""
        weight, share = ("2", 1500) if self.query(owned) == [(1000,)] else ("1", 1000)
        self.command("set-weight", "default_1", weight)
        wait_until(lambda: self.query(owned) == [(share,)])

    def wait_until_routed(self, program):
        """Waits for a `WINDOW` of well-routed statements, and returns the `Recovery` before it."""
        began = routed_since = time.monotonic()
        first = window_start = self.counters()

        def is_routed():
            nonlocal window_start, routed_since
            program.check_running()
            now = self.counters()
            assert (now - first).remote <= MAX_MISROUTED, f"not routed: {now - first}"
            if (now - window_start).remote > WINDOW // 100:
                window_start, routed_since = now, time.monotonic()
            return sum(now - window_start) >= WINDOW

        wait_until(is_routed)
        return Recovery(routed_since - began, (window_start - first).remote)


class Program:
    """A context manager for a driver's test program. It checks the exit status at the end."""

    def __init__(self, command, workload, url):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen([*command, workload, url], text=True, bufsize=1, **pipes)
        self.lines = []  # All output so far.
        self._unread = queue.SimpleQueue()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        for line in self.process.stdout:
            self.lines.append(line.strip())
            self._unread.put(line.strip())
        self._unread.put(None)

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        try:
            if kind is None:
                self.process.stdin.close()
                assert self.process.wait(TIMEOUT_SECONDS) == 0, "the program has failed"
        finally:
            self.process.kill()
            self.process.wait()
            self._reader.join()

    def check_running(self):
        assert self.process.poll() is None, "the program has exited"

    def send(self, line):
        print(line, file=self.process.stdin)

    def expect(self, line):
        """Waits for the next line of output, which must be `line`."""
        assert self._unread.get(timeout=TIMEOUT_SECONDS) == line


def check_routing(cluster, command):
    """Checks that the `keyed` workload is routed, also after each kind of change.

    Returns the `Recovery` from each change, measured from when the topology shows it.
    """
    recoveries = {}
    # The only address that the driver is given is that of the leader that will be killed.
    with Program(command, "keyed", cluster.leader_of("default_2").url()) as program:
        program.expect("ready")
        assert cluster.wait_until_routed(program).misrouted == 0
        with cluster.leader_killed("default_2"):
            recoveries["failover"] = cluster.wait_until_routed(program)
        cluster.promote_follower("default_3")
        recoveries["promotion"] = cluster.wait_until_routed(program)
        cluster.move_buckets()
        recoveries["bucket move"] = cluster.wait_until_routed(program)
    return recoveries


def check_bank(cluster, command):
    """Checks that the `bank` workload loses and repeats nothing while each leader is killed.

    Returns the number of transfers with each outcome.
    """
    cluster.reset_tables()
    with Program(command, "bank", cluster.live().url()) as program:

        def wait_for_commits():
            seen = len(program.lines)

            def has_committed():
                program.check_running()
                return sum(line.startswith("committed") for line in program.lines[seen:]) >= 50

            wait_until(has_committed)

        wait_for_commits()
        for replica_set in ("default_1", "default_2", "default_3"):
            with cluster.leader_killed(replica_set):
                wait_for_commits()
    outcomes = {int(number): outcome for outcome, number in map(str.split, program.lines)}
    assert len(outcomes) == len(program.lines), "the program has reused an id"
    # One statement reads both tables, because a transfer of unknown outcome can still commit.
    [(transfers, accounts)] = cluster.query("""
        SELECT (SELECT array_agg(ARRAY[id, source, target, amount]) FROM transfer),
               (SELECT array_agg(ARRAY[id, balance]) FROM account)""")
    stored = collections.Counter(number for number, *_ in transfers)
    allowed = {"committed": {1}, "unknown": {0, 1}, "failed": {0}}
    for number in outcomes.keys() | stored.keys():
        assert stored[number] in allowed[outcomes[number]], f"{outcomes[number]} {number}"
    balances = dict.fromkeys(range(1, ACCOUNTS + 1), OPENING_BALANCE)
    for _, source, target, amount in transfers:
        balances[source] -= amount
        balances[target] += amount
    assert dict(accounts) == balances
    return collections.Counter(outcomes.values())
