"""Compares the throughput of a cluster in the middle of an upgrade with that of a uniform one.

    BASALT=target/debug/basalt tests/python -m tests.bench.upgrade [--rounds 30]
    BASALT=old/basalt tests/python -m tests.bench.upgrade --upgrade-to new/basalt

Two clusters each have two replica sets of three. In the mixed one, every other instance runs the
new release, including one of the leaders. Eight clients run transfers through both leaders, and
half of the transfers span both replica sets. Within a round, the clusters take turns of 0.1 s, so
that other load on the machine affects them alike. CPU is the user and system time of all six
instances per transaction. The clients are written in Python and may limit the rate of an optimized
build, so compare the CPU time as well.

Without --upgrade-to, the new release is the trial format, which only the server that `cargo test`
builds has. Both releases then run the same code, so the ratio shows only the cost of being mixed.
"""

import argparse
import contextlib
import math
import pathlib
import random
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg

from tests.bench.results import show
from tests.bench.servers import BINARY
from tests.cluster.test_transfers import leaders
from tests.harness.cluster import TRIAL_FORMAT, Cluster
from tests.harness.process import cpu_seconds
from tests.harness.replication import connect

SCHEMA = """CREATE TABLE account (id int PRIMARY KEY, balance bigint);
INSERT INTO account SELECT g, 0 FROM generate_series(1, 10000) g"""
TRANSFER = """UPDATE account SET balance = balance - 1 WHERE id = {};
UPDATE account SET balance = balance + 1 WHERE id = {}"""
CLIENTS_PER_LEADER = 4
TURNS_PER_ROUND, TURN_SECONDS = 10, 0.1


@contextlib.contextmanager
def running(cluster):
    """Starts a cluster whose leaders are its first and fourth nodes, and yields its clients."""
    cluster.nodes, second_set = cluster.nodes[:3], cluster.nodes[3:]
    with cluster:
        cluster.live().admin("ALTER SYSTEM SET governor_balance_leaders_period = 0;")
        for node in second_set:
            cluster.nodes.append(node)
            node.start()
            node.wait_ready()
        cluster.wait_balanced()
        clients = [connect(node) for node in leaders(cluster) * CLIENTS_PER_LEADER]
        clients[0].execute(SCHEMA)
        yield clients


def transfer_until(db, deadline):
    count = 0
    while time.monotonic() < deadline:
        with contextlib.suppress(psycopg.errors.SerializationFailure):
            db.execute(TRANSFER.format(random.randint(1, 5000), random.randint(5001, 10000)))
            count += 1
    return count


def take_turn(cluster, clients):
    """Returns the number of transactions, their elapsed seconds and the servers' CPU seconds."""

    def cpu():
        return sum(cpu_seconds(node.process.pid) for node in cluster.nodes)

    before, started = cpu(), time.monotonic()
    with ThreadPoolExecutor(len(clients)) as pool:
        count = sum(pool.map(lambda db: transfer_until(db, started + TURN_SECONDS), clients))
    return count, time.monotonic() - started, cpu() - before


def measure_round(clients):
    """Returns the figures, by unit, of each cluster that is a key of `clients`."""
    turns = {cluster: [] for cluster in clients}
    for _ in range(TURNS_PER_ROUND):
        for cluster in random.sample(list(clients), len(clients)):
            turns[cluster].append(take_turn(cluster, clients[cluster]))
    totals = (map(sum, zip(*each)) for each in turns.values())
    return [{"per s": count / wall, "CPU us": cpu * 1e6 / count} for count, wall, cpu in totals]


def mean_ratio(mixed, uniform):
    """Formats the geometric mean of the rounds' ratios, with a range of two standard errors."""
    logs = [math.log(ours / theirs) for ours, theirs in zip(mixed, uniform)]
    mean, margin = statistics.mean(logs), 2 * statistics.stdev(logs) / math.sqrt(len(logs))
    return f"{math.exp(mean):.3f} ({math.exp(mean - margin):.3f} to {math.exp(mean + margin):.3f})"


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=30, help="at least 2")
    parser.add_argument("--upgrade-to", type=pathlib.Path, help="executable of the new release")
    args = parser.parse_args()
    mixed, uniform = (Cluster(6, 3, data_centers=3, binary=BINARY) for _ in range(2))
    # The first instance runs the old release, so it creates the cluster in the old format.
    upgraded = mixed.nodes[1::2]
    for node in upgraded:
        if args.upgrade_to:
            node.binary = args.upgrade_to.absolute()
        else:
            node.environment = TRIAL_FORMAT
    with running(mixed) as mixed_clients, running(uniform) as uniform_clients:
        assert args.upgrade_to or "run the old release" in mixed.command("status")
        clients = {mixed: mixed_clients, uniform: uniform_clients}
        measure_round(clients)  # Warms up the caches.
        rounds = [measure_round(clients) for _ in range(args.rounds)]
        for cluster in clients:
            if leaders(cluster) != cluster.nodes[::3]:
                print("warning: a leader has changed, so the clusters are not comparable")
    print(f"{'work':26} {'unit':9} {'cluster':22} {'min':>10} {'median':>10} {'max':>10}")
    for unit in ("per s", "CPU us"):
        ours, theirs = ([figures[unit] for figures in each] for each in zip(*rounds))
        show("transfer", unit, {"mixed": ours, "uniform": theirs}, base="mixed")
        print(f"mean ratio, with two standard errors: {mean_ratio(ours, theirs)}")


if __name__ == "__main__":
    main()
