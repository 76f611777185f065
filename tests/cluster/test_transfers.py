#!/usr/bin/env python3
"""Several replica sets of real processes: transfers while buckets move, and while instances are killed.

    cargo build --release -p basalt-server && python3 tests/clients/run.py psycopg
    target/venv/bin/python tests/clients/spread.py

Clients move money between accounts, two rows and a receipt a transaction, on all instances, and others add up all accounts
again and again. The sum is the same in each answer. First half of the buckets go to a second replica set. From then on each
transfer is between the two, and SIGKILL strikes the leader of each, an instance that only has clients, and a whole data
centre. After each it prints the longest time without a transfer, and sees that no row stays locked. A transfer may end in
40001 or 40P01, or with its connection; one that was confirmed has its receipt, and the receipts explain every balance.
"""

import contextlib
import itertools
import random
import signal
import sys
import threading
import time

import psycopg

from cluster import Cluster

ACCOUNTS, START = 1_000, 100
# Retry the transaction; an instance that starts, or knows no leader yet.
RETRY = {"40001", "40P01", "57P03", "08007", "08006"}
# Seconds after a kill by which transfers have to go on, however busy the machine is.
OUTAGE_MAX = 3


class Client(threading.Thread):
    """Calls `work` with a connection until it is told to stop, and connects elsewhere when that breaks."""

    def __init__(self, cluster, number, work):
        super().__init__(daemon=True)
        self.cluster, self.number, self.work = cluster, number, work
        self.done, self.wrong, self.stop = [], [], threading.Event()

    def run(self):
        turn, db = self.number, None
        while not self.stop.is_set():
            try:
                if db is None or db.closed:
                    turn += 1
                    url = self.cluster.nodes[turn % len(self.cluster.nodes)].url()
                    db = psycopg.connect(url, autocommit=True, connect_timeout=2)
                self.work(db)
                self.done.append(time.monotonic())
            except psycopg.Error as error:
                if error.sqlstate and error.sqlstate not in RETRY:
                    self.wrong.append(f"{error.sqlstate} {error}")
                time.sleep(0.005)
            except AssertionError as error:
                self.wrong.append(str(error))


class Bank:
    """Transfers from one of two groups of accounts to the other, and remembers those that were confirmed."""

    def __init__(self):
        self.groups = [range(1, ACCOUNTS + 1, 2), range(2, ACCOUNTS + 1, 2)]
        self.numbers, self.confirmed = itertools.count(), set()
        self.sums, self.wrong = 0, []

    def transfer(self, db):
        payer, payee = (random.choice(group) for group in random.sample(self.groups, 2))
        number = next(self.numbers)
        with db.transaction():
            db.execute("UPDATE account SET balance = balance - 1 WHERE id = %s", (payer,))
            db.execute("UPDATE account SET balance = balance + 1 WHERE id = %s", (payee,))
            db.execute("INSERT INTO receipt VALUES (%s, %s, %s)", (number, payer, payee))
        self.confirmed.add(number)

    def audit(self, db):
        balances = dict.fromkeys(range(1, ACCOUNTS + 1), START)
        receipts = db.execute("SELECT id, payer, payee FROM receipt").fetchall()
        for _, payer, payee in receipts:
            balances[payer] -= 1
            balances[payee] += 1
        lost = self.confirmed - {number for number, *_ in receipts}
        assert not lost, f"confirmed transfers are gone: {sorted(lost)[:10]}"
        assert dict(db.execute("SELECT id, balance FROM account")) == balances, "a transfer is there in part"


def add_up(db):
    found = db.execute("SELECT count(*), sum(balance) FROM account").fetchone()
    assert found == (ACCOUNTS, ACCOUNTS * START), f"{found} is not the sum of one moment"


@contextlib.contextmanager
def at_work(cluster, bank):
    """Has a client transfer through each instance, and two add up. Gives those that transfer."""
    movers = [Client(cluster, k, bank.transfer) for k in range(len(cluster.nodes))]
    checkers = [Client(cluster, k, add_up) for k in (1, 4)]
    for client in movers + checkers:
        client.start()
    yield movers
    for client in movers + checkers:
        client.stop.set()
    for client in movers + checkers:
        client.join(10)
    bank.sums += sum(len(client.done) for client in checkers)
    bank.wrong += [what for client in movers + checkers for what in client.wrong]


def spread(cluster, newcomers):
    """Starts the instances of a second replica set, and waits until each has its share of the buckets."""
    node = cluster.live()
    begun = time.monotonic()
    for newcomer in newcomers:
        cluster.nodes.append(newcomer)
        newcomer.start()
    least = "SELECT min(n) FROM (SELECT sum(bucket_id_end - bucket_id_start + 1) n FROM _pico_bucket " \
            "GROUP BY current_replicaset_name HAVING (SELECT count(DISTINCT current_replicaset_name) FROM _pico_bucket) = 2) s"
    while node.value(least) != "1500":
        assert time.monotonic() < begun + 60, f"buckets do not spread: {node.value(least)}"
        time.sleep(0.2)
    return time.monotonic() - begun


def leaders(cluster):
    """The nodes that lead a replica set."""
    masters = "SELECT string_agg(a.address, ',') FROM _pico_replicaset r JOIN _pico_instance i ON i.name = r.current_master_name " \
              "JOIN _pico_peer_address a ON a.raft_id = i.raft_id WHERE a.connection_type = 'iproto'"
    ports = {address.rsplit(":", 1)[1] for address in cluster.live().value(masters).split(",")}
    return [node for node in cluster.nodes if str(node.port) in ports]


def longest_gap(clients, begun):
    done = sorted(at for client in clients for at in client.done if at >= begun) + [time.monotonic()]
    return max(after - before for before, after in zip([begun, *done], done))


def lock_all(cluster):
    """Writes every account and takes it back, which fails where a row is locked or prepared for long."""
    with psycopg.connect(cluster.live().url(), autocommit=True) as db:
        db.execute("SET statement_timeout = '1s'")
        with db.transaction(force_rollback=True):
            db.execute("UPDATE account SET balance = balance")


def strike(cluster, name, victims, bank):
    """Kills instances in the middle of transfers, measures what clients notice, and starts the instances again."""
    with at_work(cluster, bank) as movers:
        time.sleep(0.5)
        for node in victims:
            node.signal(signal.SIGKILL)
        begun = time.monotonic()
        time.sleep(OUTAGE_MAX + 0.5)
        gap = longest_gap(movers, begun)
    for node in victims:
        node.process.wait(10)
    lock_all(cluster)
    unlocked = time.monotonic() - begun
    print(f"{name} killed: longest gap {gap:.2f} s, no row locked after {unlocked:.1f} s", flush=True)
    assert gap < OUTAGE_MAX, "nobody took over"
    for node in victims:
        node.start()
    for node in victims:
        node.wait_ready()


def main():
    cluster = Cluster(6, 3, centres=3)
    cluster.nodes, newcomers = cluster.nodes[:3], cluster.nodes[3:]
    with cluster:
        with psycopg.connect(cluster.nodes[0].url(), autocommit=True) as db:
            db.execute("CREATE TABLE account (id INT PRIMARY KEY, balance BIGINT NOT NULL)")
            db.execute("CREATE TABLE receipt (id INT PRIMARY KEY, payer INT, payee INT)")
            db.execute(f"INSERT INTO account SELECT g, {START} FROM generate_series(1, {ACCOUNTS}) g")
        bank = Bank()
        with at_work(cluster, bank) as movers:
            begun = time.monotonic()
            seconds = spread(cluster, newcomers)
            print(f"1,500 buckets moved in {seconds:.1f} s, longest gap {longest_gap(movers, begun):.2f} s", flush=True)
        bank.groups = list(cluster.keys_by_set("account", range(1, ACCOUNTS + 1)).values())
        for node in leaders(cluster):
            strike(cluster, "a leader", [node], bank)
        leading = leaders(cluster)
        strike(cluster, "an instance with a client", [next(n for n in cluster.nodes if n not in leading)], bank)
        strike(cluster, "a data centre", [n for n in cluster.nodes if n.domain == leading[0].domain], bank)
        with psycopg.connect(cluster.nodes[5].url(), autocommit=True) as db:
            add_up(db)
            bank.audit(db)
        print(f"{len(bank.confirmed)} transfers, each whole; {bank.sums} sums, {len(bank.wrong)} wrong")
        for what in bank.wrong[:10]:
            print(what)
        assert len(bank.confirmed) > 100 and bank.sums > 10
        return 1 if bank.wrong else 0


if __name__ == "__main__":
    sys.exit(main())
