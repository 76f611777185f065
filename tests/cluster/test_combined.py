"""All features at once, during a rolling upgrade and then under faults.

Two data centers each have a replica of a hot, a cold and a compute tier, and a third has an
arbiter. Transfers change hot accounts and insert cold receipts, while a plugin on the compute tier
charges accounts according to a global table. A continuous backup and a PostgreSQL subscriber
follow.

`--soak-seconds` sets the duration of the faults. `pytest -s` prints the use of resources,
which must level off in a run of an hour or more. The first data center is paused but never killed
in that phase, because a restart would hide a leak.
"""

import contextlib
import itertools
import os
import random
import re
import statistics
import time
import types

import pytest

from tests.cluster.test_backup import basalt, continuous_backup, sockets
from tests.cluster.test_logical_replication import DEPOSITS
from tests.cluster.test_plugins import deployment
from tests.cluster.test_sites import wait_until_redundant
from tests.cluster.test_transfers import Bank, Client, check_total
from tests.harness.cluster import TRIAL_FORMAT, Cluster
from tests.harness.plugins import install_billing
from tests.harness.postgres import Postgres
from tests.harness.process import anonymous_bytes, run
from tests.harness.replication import (
    POSTGRES_SETTINGS,
    connect,
    connection_string,
    make_superuser,
    value,
    wait_copied,
    wait_equal,
    wait_for,
)

pytestmark = [pytest.mark.optional, pytest.mark.needs("initdb", "pg_ctl", "du")]

# A Raft log grows to an eighth of the memory before it is compacted. With the smallest limit, that
# happens several times in an hour.
MEMORY = 64 << 20
# Three snapshot intervals and five segments: see `log_compaction.rs` in the core.
WAL_MB_MAX = 3 * 8 + 5 * 64
TIERS = """{{default: {{replication_factor: {0}, bucket_count: 100}},
    cold: {{replication_factor: {0}, bucket_count: 50}},
    compute: {{replication_factor: {0}, bucket_count: 0, can_vote: false}},
    arbiter: {{arbiter: true}}}}"""
ACCOUNT = "CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL)"
RECEIPT = "CREATE TABLE receipt (id int PRIMARY KEY, payer int, payee int)"
CHARGE = 6
UNTRACKED_GROWTH_MB_MAX = 2


def cluster_of(tiers, factor, share):
    cluster = Cluster(len(tiers), factor, data_centers=2)
    for node, tier in zip(cluster.nodes, tiers):
        node.flags = ["--tier", tier, "--tiers", TIERS.format(factor), "--share-dir", str(share)]
        node.flags += ["--memory", str(MEMORY)]
        node.domain = "dc3" if tier == "arbiter" else node.domain
    return cluster


def deploy_billing(cluster, tier):
    """Enables the plugin that `Charges` calls in `tier`, and creates its accounts."""
    plugin = "\n".join(deployment("billing", "0.1.0", "charging"))
    cluster.live().admin(f"""
        {plugin.replace("TIER default", f"TIER {tier}")}
        INSERT INTO billing.tariff VALUES (1, 2);
        INSERT INTO billing.account SELECT n, 1, 1e9 FROM generate_series(1, 20) n;""")


def subscribe(postgres, cluster):
    """Returns a connection to `postgres` once it follows the accounts and receipts of `cluster`."""
    cluster.live().admin("CREATE PUBLICATION bank FOR TABLE account, receipt;")
    subscriber, source = connect(postgres), connection_string(cluster)
    subscriber.execute(f"{ACCOUNT}; {RECEIPT}")
    subscriber.execute(f"CREATE SUBSCRIPTION bank CONNECTION '{source}' PUBLICATION bank")
    wait_copied(subscriber)
    return subscriber


def create_schema(cluster):
    make_superuser(cluster)
    cluster.live().admin(
        f"{ACCOUNT}; {DEPOSITS}; {RECEIPT} USING vinyl DISTRIBUTED BY (id) IN TIER cold;"
    )
    deploy_billing(cluster, "compute")


class Charges:
    """Calls of the plugin, which are idempotent, so that each is repeated until it succeeds."""

    def __init__(self):
        self.confirmed = []

    def charge(self, db):
        request = len(self.confirmed)
        key = (request % 20 + 1, request)
        assert db.execute("CALL billing.reserve(%s, %s, 3, NULL)", key).fetchone() == (CHARGE,)
        db.execute("CALL billing.settle(%s, %s)", key)
        self.confirmed.append(request)

    def audit(self, db):
        spent = value(db, "SELECT sum(spent) FROM billing.account")
        assert spent - CHARGE * len(self.confirmed) in (0, CHARGE)


@contextlib.contextmanager
def paced_clients(cluster, *jobs):
    """Runs each job in a client of its own, slowly enough for a long run on a small machine."""
    clients = [
        Client(cluster, number, lambda db, job=job: (job(db), time.sleep(0.2)))
        for number, job in enumerate(jobs)
    ]
    for client in clients:
        client.start()
    try:
        yield
    finally:
        for client in clients:
            client.stop.set()
            client.join()
    assert [error for client in clients for error in client.errors] == []


def wait_recovered(cluster, bank, charges):
    for node in cluster.nodes:
        node.wait_ready(60)
    cluster.wait_online(len(cluster.nodes))
    wait_until_redundant(cluster, 60)
    transfers, settled = len(bank.confirmed), len(charges.confirmed)
    wait_for(lambda: len(bank.confirmed) > transfers + 10 and len(charges.confirmed) > settled)


def restart_site(cluster, site, is_upgraded):
    for node in (node for node in cluster.nodes if node.domain == site):
        node.stop()
        node.environment = TRIAL_FORMAT if is_upgraded else {}
        node.start()


def inject_fault(cluster):
    """Kills or pauses one instance or one site for a few seconds."""
    one = random.choice(cluster.nodes)
    victims = random.choice([[one], [node for node in cluster.nodes if node.domain == one.domain]])
    is_killed = one.domain != "dc1" and random.random() < 0.75
    for node in victims:
        node.kill() if is_killed else node.pause()
    time.sleep(random.uniform(1, 6))
    for node in victims:
        node.start() if is_killed else node.resume()


def resources(cluster):
    """Returns the highest memory use, number of open files and disk use of any instance."""
    pids = [node.process.pid for node in cluster.nodes]
    disk = (run("du", "-sm", node.directory / "wal").split()[0] for node in cluster.nodes)
    files = max(len(os.listdir(f"/proc/{pid}/fd")) for pid in pids)
    return max(map(anonymous_bytes, pids)), files, max(map(int, disk))


def heap_use(node):
    """Returns the MB of the heap that are accounted to rows, logs and statements, and the rest."""
    gauges = dict(re.findall(r"^basalt_memory_(\w+)_bytes (\d+)$", node.get("/metrics"), re.M))
    tracked, allocated = (int(gauges[name]) / (1 << 20) for name in ("tracked", "allocated"))
    return round(tracked, 1), round(allocated - tracked, 1)


def per_third(summarize, samples):
    """Applies `summarize` to each column of `samples` in each third of a run."""
    third = len(samples) // 3
    parts = samples[:third], samples[third:-third], samples[-third:]
    return [[summarize(column) for column in zip(*part)] for part in parts]


def check_no_leak(heaps):
    """Checks the `heap_use` of each instance. Its untracked part must not grow with the tables."""
    medians = [per_third(statistics.median_low, samples) for samples in zip(*heaps)]
    print("median MB of tracked and untracked heap per third:", *medians, sep="\n")
    for _, (_, second), (_, last) in medians:
        assert last - second <= UNTRACKED_GROWTH_MB_MAX, medians


def check_flat(samples):
    """Compares the peaks of `resources` in the last third of a run with those in the second."""
    first, second, last = per_third(max, samples)
    print(f"peak bytes of memory, files and MB of WAL per third: {first}, {second}, {last}")
    # The tables keep growing, and the WAL grows by whole segments.
    limits = [second[0] * 1.25, second[1] + 10, second[2] + 65]
    assert all(peak <= limit for peak, limit in zip(last, limits)), (last, limits)


def test_features_work_together_during_an_upgrade_and_faults(tmp_path, pytestconfig):
    share, backup = tmp_path / "share", tmp_path / "backup"
    install_billing(share)
    tiers = ["default", "default", "cold", "cold", "compute", "compute", "arbiter"]
    bank, charges, samples, heaps = Bank(), Charges(), [], []
    with cluster_of(tiers, 2, share) as cluster, Postgres(settings=POSTGRES_SETTINGS) as postgres:
        servers = types.SimpleNamespace(nodes=cluster.nodes[:-1], live=cluster.live)
        wait_for(lambda: cluster.live().value("SELECT count(*) FROM _pico_bucket"), "2")
        create_schema(cluster)
        subscriber = subscribe(postgres, servers)
        jobs = [bank.transfer, bank.transfer, check_total, charges.charge]
        with continuous_backup(servers, backup):
            with paced_clients(servers, *jobs, lambda _: check_total(subscriber)):
                for site, is_upgraded in [(1, True), (1, False), (1, True), (2, True), (3, True)]:
                    restart_site(cluster, f"dc{site}", is_upgraded)
                    wait_recovered(cluster, bank, charges)
                first = cluster.live()
                peer = [f"--peer=:{first.port}", f"--cluster-secret-file={first.secret}"]
                assert "is finalized" in basalt("upgrade", "finalize", *peer)
                start = time.monotonic()
                for fault in itertools.count(1):
                    inject_fault(cluster)
                    wait_recovered(cluster, bank, charges)
                    elapsed, (memory, files, disk) = time.monotonic() - start, resources(cluster)
                    print(f"{elapsed:4.0f} s, fault {fault}: {memory >> 20} MB of memory, ", end="")
                    print(f"{files} files, {disk} MB of WAL, {len(bank.confirmed)} transfers")
                    assert memory <= MEMORY and files < 150 and disk <= WAL_MB_MAX
                    samples.append((memory, files, disk))
                    heaps.append([heap_use(node) for node in cluster.nodes if node.domain == "dc1"])
                    print(f"        MB of tracked and untracked heap: {heaps[-1]}")
                    if elapsed > pytestconfig.getoption("soak_seconds"):
                        break
        with connect(cluster.live()) as db:
            bank.audit(db)
            charges.audit(db)
            wait_equal(db, subscriber, "account", "receipt")
    target = cluster_of(["default", "cold", "compute"], 1, share)
    try:
        for node in target.nodes:
            node.start()
            node.wait_ready()
        wait_for(lambda: target.live().value("SELECT count(*) FROM _pico_bucket"), "2")
        timeout = 120 + pytestconfig.getoption("soak_seconds") / 4
        basalt("restore", "--from", backup, *sockets(target), timeout=timeout)
        with connect(target.live()) as db:
            bank.audit(db)
            charges.audit(db)
    finally:
        target.__exit__()
    if pytestconfig.getoption("soak_seconds") >= 3600:
        check_no_leak(heaps)
        check_flat(samples)
