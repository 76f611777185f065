"""Durability and availability of one replica set while nodes are killed, paused and restarted.

Each test injects a fault while writers record the outcome of every insert. It then makes each node
the leader in turn and reads all rows from it. Acknowledged rows must be present, refused rows must
be absent, and rows with an unknown outcome may be either. Writes must succeed both before and after
the fault, and the longest gap between acknowledgments is bounded.
"""

import signal
import threading
import time

import psycopg
import pytest

WRITERS = 4
# Errors of a clean shutdown: admin_shutdown between statements, and cannot_connect_now.
SHUTDOWN_STATES = {"57P01", "57P03"}
# If 57P01 immediately follows a response, libpq treats it as a notice and reports only this text.
CONNECTION_CLOSED = "server closed the connection unexpectedly"


class Writer(threading.Thread):
    """A thread that inserts increasing IDs through any available node and records each outcome."""

    def __init__(self, cluster, number):
        super().__init__(daemon=True)
        self.cluster, self.number = cluster, number
        self.acked, self.refused, self.unknown = set(), set(), set()
        self.acks = []
        self.errors = []  # (SQLSTATE, message) of each failed statement.
        self.done = threading.Event()

    def run(self):
        attempt, connection, n = self.number, None, 0
        while not self.done.is_set():
            n += 1
            row = self.number * 1_000_000 + n
            try:
                if connection is None:
                    attempt += 1
                    node = self.cluster.nodes[attempt % len(self.cluster.nodes)]
                    connection = psycopg.connect(node.url(), autocommit=True, connect_timeout=2)
                    connection.execute("SET statement_timeout = '3s'")
            except psycopg.Error:
                time.sleep(0.02)
                n -= 1
                continue
            try:
                connection.execute(
                    "INSERT INTO written (id, writer) VALUES (%s, %s)", (row, self.number)
                )
                self.acked.add(row)
                self.acks.append(time.monotonic())
            except psycopg.Error as error:
                # Classes 40 and 53 and shutdown errors guarantee that the statement had no
                # effect. After any other error the outcome is unknown.
                state = error.sqlstate or ""
                self.errors.append((state, str(error).strip()))
                had_no_effect = (
                    state.startswith(("40", "53")) and state != "40003" or state in SHUTDOWN_STATES
                )
                (self.refused if had_no_effect else self.unknown).add(row)
                connection.close()
                connection = None
        if connection is not None:
            connection.close()


def read_rows(node):
    with psycopg.connect(node.url(), autocommit=True, connect_timeout=5) as connection:
        return {row[0] for row in connection.execute("SELECT id FROM written")}


def longest_gap(writers, since, until):
    """Returns the longest time without an acknowledgment in an interval, in seconds."""
    times = sorted(t for w in writers for t in w.acks if since <= t <= until)
    return max(b - a for a, b in zip([since] + times, times + [until]))


def make_leader(cluster, node):
    """Restarts the current leader until `node` is the leader."""
    end = time.monotonic() + 60
    while True:
        leader = cluster.leader()
        if leader is node:
            return
        if time.monotonic() > end:
            pytest.fail(f"node {node.number} did not become the leader")
        # Pausing the third node makes `node` the only candidate for the leadership transfer.
        third = next(n for n in cluster.nodes if n is not leader and n is not node)
        third.signal(signal.SIGSTOP)
        time.sleep(0.5)
        leader.signal(signal.SIGTERM)
        leader.process.wait(15)
        third.signal(signal.SIGCONT)
        leader.start()
        leader.wait_ready()
        cluster.wait_online(len(cluster.nodes))


def row_problems(node, acked, refused, unknown):
    found = read_rows(node)
    if acked - found:
        yield f"node {node.number} lost {len(acked - found)} acknowledged rows"
    if refused & found:
        yield f"node {node.number} has {len(refused & found)} refused rows"
    if found - acked - unknown - refused:
        yield f"node {node.number} has rows that were never inserted"


def run_with_fault(
    cluster, inject_fault, resumes_within=1.0, extra_check=lambda writers, found: []
):
    """Injects a fault under write load and checks the rows and the length of the outage.

    `resumes_within` is in seconds. `extra_check` yields descriptions of further problems.
    """
    with psycopg.connect(cluster.nodes[0].url(), autocommit=True) as connection:
        connection.execute("CREATE TABLE written (id BIGINT PRIMARY KEY, writer INTEGER)")
    writers = [Writer(cluster, k) for k in range(1, WRITERS + 1)]
    for writer in writers:
        writer.start()
    time.sleep(1.5)
    before = time.monotonic()
    try:
        inject_fault(cluster)
        fault_ended = time.monotonic()
        time.sleep(3)
        after = time.monotonic()
    finally:
        for writer in writers:
            writer.done.set()
    for writer in writers:
        writer.join(15)
    gap = longest_gap(writers, before, after)
    for node in cluster.nodes:
        if not node.alive():
            node.start()
            node.wait_ready()
    cluster.wait_online(3)
    acked = set().union(*(w.acked for w in writers))
    refused = set().union(*(w.refused for w in writers))
    unknown = set().union(*(w.unknown for w in writers))
    problems = list(extra_check(writers, read_rows(cluster.nodes[0])))
    times = [t for w in writers for t in w.acks]
    for when, some in (
        ("before", any(t < before for t in times)),
        ("after", any(t > fault_ended for t in times)),
    ):
        if not some:
            problems.append(f"nothing was acknowledged {when} the fault")
    for node in cluster.nodes:
        make_leader(cluster, node)
        problems.extend(row_problems(node, acked, refused, unknown))
    if gap > resumes_within:
        problems.append(f"writes stalled for {gap:.2f} s, more than {resumes_within} s")
    print(f"{len(acked)} acknowledged, {len(unknown)} unknown, {len(refused)} refused")
    print(f"longest gap {gap:.2f} s")
    assert not problems, "\n".join(problems)


def kill_leader(cluster):
    cluster.leader().kill()


def kill_follower(which):
    def inject_fault(cluster):
        leader = cluster.leader()
        [n for n in cluster.nodes if n is not leader][which].kill()

    return inject_fault


def kill_all(cluster):
    for node in cluster.nodes:
        node.signal(signal.SIGKILL)
    for node in cluster.nodes:
        node.process.wait(10)
    for node in cluster.nodes:
        node.start()
    for node in cluster.nodes:
        node.wait_ready()


def pause_leader(cluster):
    """Pauses the leader until it is replaced, and checks that it then serves no stale read."""
    leader = cluster.leader()
    with psycopg.connect(leader.url(), autocommit=True) as old:
        old.execute("SELECT count(*) FROM written").fetchone()
        leader.signal(signal.SIGSTOP)
        time.sleep(5)
        other = next(n for n in cluster.nodes if n is not leader)
        with psycopg.connect(other.url(), autocommit=True) as new:
            new.execute("INSERT INTO written (id, writer) VALUES (99000001, 99)")
        marker = 99000001
        leader.signal(signal.SIGCONT)
        try:
            query = "SELECT count(*) FROM written WHERE id = %s"
            (seen,) = old.execute(query, (marker,)).fetchone()
        except psycopg.Error:
            seen = 1
        with psycopg.connect(other.url(), autocommit=True) as new:
            new.execute("DELETE FROM written WHERE id = 99000001")
    assert seen == 1, "the former leader served a stale read"


def corrupt_first_node(cluster):
    """Corrupts the WAL of the bootstrap node, whose only `--peer` is itself.

    The node must rejoin the existing cluster as a new member.
    """
    first = cluster.nodes[0]
    newest = "SELECT max(raft_id) FROM _pico_instance"
    before = first.value(newest)
    first.kill()
    segment = sorted((first.directory / "wal").iterdir())[0]
    with open(segment, "r+b") as file:
        file.seek(3)  # Corrupt the first batch header, which cannot be taken for a torn write.
        byte = file.read(1)[0]
        file.seek(3)
        file.write(bytes([byte ^ 1]))
    first.start()
    first.wait_ready()
    cluster.wait_online(len(cluster.nodes))
    assert first.value(newest) != before, "the node did not rejoin with a new Raft ID"


def rolling_restart(cluster):
    """Shuts down and restarts each node in turn."""
    for node in cluster.nodes:
        node.signal(signal.SIGTERM)
        node.process.wait(15)
        assert node.process.returncode == 0
        node.start()
        node.wait_ready()
        cluster.wait_online(len(cluster.nodes))


def shutdown_problems(writers, found):
    """Yields every effect of a clean shutdown other than a disconnect between statements."""
    for state, message in (error for w in writers for error in w.errors):
        if state not in SHUTDOWN_STATES and not (state == "" and CONNECTION_CLOSED in message):
            yield f"a client received {state or 'no SQLSTATE'}: {message.splitlines()[0]}"
    cut = found & set().union(*(w.unknown for w in writers))
    if cut:
        yield f"{len(cut)} statements were committed but not acknowledged"


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(kill_leader, id="kill-leader"),
        pytest.param(kill_follower(0), id="kill-first-follower"),
        pytest.param(kill_follower(1), id="kill-second-follower"),
        pytest.param(corrupt_first_node, id="corrupt-wal"),
        # Writers connected to the paused node block, so the others must keep the gap short.
        pytest.param(pause_leader, id="pause-leader"),
    ],
)
def test_single_node_fault(cluster, fault):
    run_with_fault(cluster, fault)


def test_kill_all_nodes(cluster):
    run_with_fault(cluster, kill_all, resumes_within=5.0)


def test_rolling_restart(cluster):
    run_with_fault(cluster, rolling_restart, extra_check=shutdown_problems)
