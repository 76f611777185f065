"""Distributed transactions during rebalancing and crashes.

Clients on all nodes transfer money between accounts. Each transaction updates two rows and inserts
a receipt, while other clients check that the total balance never changes. First, half of the
buckets move to a second replica set, after which every transfer spans both sets. Then the test
kills each leader, a follower, and a whole data center. Every confirmed transfer must have its
receipt, the receipts must account for every balance, and no row may remain locked.
"""

import contextlib
import itertools
import random
import signal
import threading
import time

import psycopg

from tests.harness.cluster import Cluster

ACCOUNTS, INITIAL_BALANCE = 1_000, 100
# Serialization failures, deadlocks, and errors of a node that is starting or has no leader.
RETRYABLE = {"40001", "40P01", "57P01", "57P03", "08007", "08006"}
# Transfers must resume within this many seconds after a kill, even on a busy machine.
OUTAGE_MAX = 3


class Client(threading.Thread):
    """A thread that calls `work` until stopped, and reconnects to the next node after a failure."""

    def __init__(self, cluster, number, work):
        super().__init__(daemon=True)
        self.cluster, self.number, self.work = cluster, number, work
        self.done, self.errors, self.stop = [], [], threading.Event()

    def run(self):
        attempt, db = self.number, None
        while not self.stop.is_set():
            try:
                if db is None or db.closed:
                    attempt += 1
                    url = self.cluster.nodes[attempt % len(self.cluster.nodes)].url()
                    db = psycopg.connect(url, autocommit=True, connect_timeout=2)
                self.work(db)
                self.done.append(time.monotonic())
            except psycopg.Error as error:
                if error.sqlstate and error.sqlstate not in RETRYABLE:
                    self.errors.append(f"{error.sqlstate} {error}")
                time.sleep(0.005)
            except AssertionError as error:
                self.errors.append(str(error))


class Bank:
    """A workload of transfers between two groups of accounts, with a record of confirmed ones."""

    def __init__(self):
        self.groups = [range(1, ACCOUNTS + 1, 2), range(2, ACCOUNTS + 1, 2)]
        self.numbers, self.confirmed = itertools.count(), set()
        self.sums, self.errors = 0, []

    def transfer(self, db):
        payer, payee = (random.choice(group) for group in random.sample(self.groups, 2))
        number = next(self.numbers)
        with db.transaction():
            db.execute("UPDATE account SET balance = balance - 1 WHERE id = %s", (payer,))
            db.execute("UPDATE account SET balance = balance + 1 WHERE id = %s", (payee,))
            db.execute("INSERT INTO receipt VALUES (%s, %s, %s)", (number, payer, payee))
        self.confirmed.add(number)

    def audit(self, db):
        balances = dict.fromkeys(range(1, ACCOUNTS + 1), INITIAL_BALANCE)
        receipts = db.execute("SELECT id, payer, payee FROM receipt").fetchall()
        for _, payer, payee in receipts:
            balances[payer] -= 1
            balances[payee] += 1
        lost = self.confirmed - {number for number, *_ in receipts}
        assert not lost, f"confirmed transfers were lost: {sorted(lost)[:10]}"
        assert dict(db.execute("SELECT id, balance FROM account")) == balances, (
            "a transfer was partially applied"
        )


def check_total(db):
    found = db.execute("SELECT count(*), sum(balance) FROM account").fetchone()
    assert found == (ACCOUNTS, ACCOUNTS * INITIAL_BALANCE), f"{found} is not a consistent snapshot"


@contextlib.contextmanager
def workload(cluster, bank):
    """Runs one writer per node and two checkers of the total. Yields the writers."""
    writers = [Client(cluster, k, bank.transfer) for k in range(len(cluster.nodes))]
    checkers = [Client(cluster, k, check_total) for k in (1, 4)]
    for client in writers + checkers:
        client.start()
    try:
        yield writers
    finally:
        for client in writers + checkers:
            client.stop.set()
    for client in writers + checkers:
        client.join(10)
    bank.sums += sum(len(client.done) for client in checkers)
    bank.errors += [error for client in writers + checkers for error in client.errors]


def add_replica_set(cluster, new_nodes):
    """Starts a second replica set and returns the seconds until the buckets are balanced."""
    node = cluster.live()
    started = time.monotonic()
    for new_node in new_nodes:
        cluster.nodes.append(new_node)
        new_node.start()
    smallest_share = """
        SELECT min(n) FROM (
            SELECT sum(bucket_id_end - bucket_id_start + 1) n FROM _pico_bucket
            GROUP BY current_replicaset_name
            HAVING (SELECT count(DISTINCT current_replicaset_name) FROM _pico_bucket) = 2) s"""
    while node.value(smallest_share) != "1500":
        assert time.monotonic() < started + 60, (
            f"buckets were not rebalanced: {node.value(smallest_share)}"
        )
        time.sleep(0.2)
    return time.monotonic() - started


def leaders(cluster):
    """Returns the leader of each replica set."""
    addresses = """
        SELECT string_agg(a.address, ',') FROM _pico_replicaset r
        JOIN _pico_instance i ON i.name = r.current_master_name
        JOIN _pico_peer_address a ON a.raft_id = i.raft_id WHERE a.connection_type = 'iproto'
    """
    ports = {address.rsplit(":", 1)[1] for address in cluster.live().value(addresses).split(",")}
    return [node for node in cluster.nodes if str(node.port) in ports]


def longest_gap(clients, started):
    done = sorted(at for client in clients for at in client.done if at >= started) + [
        time.monotonic()
    ]
    return max(after - before for before, after in zip([started, *done], done))


def lock_all(cluster):
    """Updates every account and rolls back. Times out if any row is still locked or prepared."""
    with psycopg.connect(cluster.live().url(), autocommit=True) as db:
        db.execute("SET statement_timeout = '1s'")
        with db.transaction(force_rollback=True):
            db.execute("UPDATE account SET balance = balance")


def kill_under_load(cluster, name, victims, bank):
    """Kills nodes during transfers, checks the length of the outage, and restarts them."""
    with workload(cluster, bank) as writers:
        time.sleep(0.5)
        for node in victims:
            node.signal(signal.SIGKILL)
        started = time.monotonic()
        time.sleep(OUTAGE_MAX + 0.5)
        gap = longest_gap(writers, started)
    for node in victims:
        node.process.wait(10)
    lock_all(cluster)
    unlocked = time.monotonic() - started
    print(f"{name} killed: longest gap {gap:.2f} s, no locks after {unlocked:.1f} s")
    assert gap < OUTAGE_MAX, f"transfers did not resume after {name} was killed"
    for node in victims:
        node.start()
    for node in victims:
        node.wait_ready()


def test_transfers_during_rebalancing_and_crashes():
    cluster = Cluster(6, 3, data_centers=3)
    cluster.nodes, new_nodes = cluster.nodes[:3], cluster.nodes[3:]
    with cluster:
        with psycopg.connect(cluster.nodes[0].url(), autocommit=True) as db:
            db.execute("CREATE TABLE account (id INT PRIMARY KEY, balance BIGINT NOT NULL)")
            db.execute("CREATE TABLE receipt (id INT PRIMARY KEY, payer INT, payee INT)")
            db.execute(
                f"INSERT INTO account SELECT g, {INITIAL_BALANCE} "
                f"FROM generate_series(1, {ACCOUNTS}) g"
            )
        bank = Bank()
        with workload(cluster, bank) as writers:
            started = time.monotonic()
            seconds = add_replica_set(cluster, new_nodes)
            gap = longest_gap(writers, started)
            print(f"1,500 buckets moved in {seconds:.1f} s, longest gap {gap:.2f} s")
        bank.groups = list(cluster.keys_by_replica_set("account", range(1, ACCOUNTS + 1)).values())
        for node in leaders(cluster):
            kill_under_load(cluster, "a leader", [node], bank)
        leading = leaders(cluster)
        kill_under_load(
            cluster, "a follower", [next(n for n in cluster.nodes if n not in leading)], bank
        )
        kill_under_load(
            cluster,
            "a data center",
            [n for n in cluster.nodes if n.domain == leading[0].domain],
            bank,
        )
        with psycopg.connect(cluster.nodes[5].url(), autocommit=True) as db:
            check_total(db)
            bank.audit(db)
        print(f"{len(bank.confirmed)} transfers, {bank.sums} sums")
        assert not bank.errors
        assert len(bank.confirmed) > 100 and bank.sums > 10
