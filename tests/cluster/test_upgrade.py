"""A rolling upgrade of two replica sets of three, with a rollback, under load and crashes.

List appends, schema changes, transfers with receipts in a cold table, and the charges of a plugin
that reads a global table run at the same time, and a PostgreSQL subscriber follows the transfers.
Each step restarts one data center with another release, or finalizes the upgrade, and is followed
by the kill of a leader. Unlike the timed schedule of `basalt-jepsen test --nemesis upgrade`, the
test proceeds only when buckets have moved and every workload has committed, so that no step can
pass without load.

With `--upgrade-from`, the test upgrades that executable to $BASALT. Otherwise it upgrades $BASALT,
which must then be the server that `cargo test` builds, to the trial format. With
`--upgrade-plugin`, both releases load that build of the plugin. `basalt-jepsen` must be in the
directory of $BASALT. `pytest -s` prints the progress.
"""

import contextlib
import dataclasses
import itertools
import json
import pathlib
import random
import shutil
import time

import psycopg
import pytest

from tests.cluster.test_combined import (
    ACCOUNT,
    RECEIPT,
    Charges,
    deploy_billing,
    paced_clients,
    subscribe,
)
from tests.cluster.test_logical_replication import DEPOSITS
from tests.cluster.test_transfers import Bank, check_total, leaders, lock_all
from tests.harness.cluster import TRIAL_FORMAT, Cluster
from tests.harness.paths import server_binary
from tests.harness.plugins import install_billing
from tests.harness.postgres import Postgres
from tests.harness.process import run
from tests.harness.replication import (
    POSTGRES_SETTINGS,
    connect,
    make_superuser,
    value,
    wait_equal,
    wait_for,
)

pytestmark = [pytest.mark.optional, pytest.mark.needs("initdb", "pg_ctl")]

# The data centers that run the new release after each step.
STEPS = [["dc1"], ["dc1", "dc2"], ["dc2"], [], ["dc3"], ["dc2", "dc3"], ["dc1", "dc2", "dc3"]]
LIST = "CREATE TABLE list (id int PRIMARY KEY, elements int[] NOT NULL)"
APPEND = """INSERT INTO list VALUES (%s, ARRAY[%s::int])
    ON CONFLICT (id) DO UPDATE SET elements = list.elements || excluded.elements"""
MOVED = """SELECT coalesce(sum(bucket_id_end - bucket_id_start + 1), 0) FROM _pico_bucket
    WHERE current_replicaset_name = 'default_2'"""


@dataclasses.dataclass
class Release:
    name: str
    binary: pathlib.Path
    environment: dict

    def install(self, node):
        node.binary, node.environment, node.release = self.binary, self.environment, self


@pytest.fixture
def releases(pytestconfig):
    """Returns the old and the new release."""
    if previous := pytestconfig.getoption("upgrade_from"):
        return Release("old", previous.absolute(), {}), Release("new", server_binary(), {})
    return Release("old", server_binary(), {}), Release("new", server_binary(), TRIAL_FORMAT)


class Lists:
    """The list-append workload, with its history in the format of `basalt-jepsen check`."""

    def __init__(self):
        self.processes, self.elements = itertools.count(), itertools.count()
        self.history, self.confirmed = [], []

    def record(self, process, kind, steps):
        self.history.append(
            json.dumps({"process": process, "type": kind, "f": "txn", "value": steps})
        )

    def transact(self, db):
        # The window of keys advances, which keeps lists short and reaches many buckets.
        process = next(self.processes)
        keys = [process // 10 + random.randrange(8) for _ in range(3)]
        steps = [random.choice([["r", k, None], ["append", k, next(self.elements)]]) for k in keys]
        self.record(process, "invoke", steps)
        results = []
        try:
            with db.transaction():
                for function, key, element in steps:
                    if function == "append":
                        db.execute(APPEND, (key, element))
                        results.append([function, key, element])
                    else:
                        found = value(db, f"SELECT (SELECT elements FROM list WHERE id = {key})")
                        results.append([function, key, found or []])
        except psycopg.Error as error:
            is_aborted = len(results) < len(steps) or error.sqlstate in ("40001", "40P01", "57P03")
            self.record(process, "fail" if is_aborted else "info", steps)
            raise
        self.record(process, "ok", results)
        self.confirmed.append(steps)

    def audit(self, db):
        """Checks that every confirmed append is present, and adds that read to the history."""
        lists, process = dict(db.execute("SELECT id, elements FROM list")), next(self.processes)
        self.record(process, "invoke", [["r", key, None] for key in lists])
        self.record(process, "ok", [["r", *item] for item in lists.items()])
        for function, key, element in itertools.chain(*self.confirmed):
            assert function == "r" or element in lists.get(key, []), "a confirmed append was lost"


class SchemaChanges:
    """Transactions that each replace a table with a copy that has one more row.

    The last table therefore lists all the transactions that have committed.
    """

    TABLES = "SELECT relname FROM pg_class WHERE relname LIKE 'round%' AND relkind = 'r'"

    def __init__(self):
        self.numbers, self.confirmed = itertools.count(1), set()

    def table(self, db):
        tables = db.execute(self.TABLES).fetchall()
        assert len(tables) == 1, f"a schema change was partially applied: {tables}"
        return tables[0][0]

    def change(self, db):
        number = next(self.numbers)
        new = f"round_{number}"
        # The table disappears if an earlier attempt with an unknown outcome commits late.
        with contextlib.suppress(psycopg.errors.UndefinedTable):
            with db.transaction():
                old = self.table(db)
                db.execute(f"""
                    CREATE TABLE {new} AS SELECT id FROM {old} UNION ALL SELECT {number};
                    ALTER TABLE {new} ADD note text DEFAULT 'n'; CREATE INDEX ON {new} (id);
                    DROP TABLE {old}""")
            self.confirmed.add(number)

    def audit(self, db):
        table = self.table(db)
        found = value(db, f"SELECT array_agg(id) FROM {table} WHERE note = 'n'")
        assert self.confirmed <= set(found), "a confirmed schema change was lost"
        assert table == f"round_{max(found)}" and len(found) == len(set(found))
        assert value(db, f"SELECT count(*) FROM pg_indexes WHERE indexname = '{table}_id_idx'") == 1


def moved_buckets(cluster):
    return int(cluster.live().value(MOVED))


def start(cluster, nodes):
    for node in nodes:
        node.start()
    for node in cluster.nodes:
        node.wait_ready(60)
    cluster.wait_online(len(cluster.nodes))


def wait_for_move(cluster):
    before = moved_buckets(cluster)
    wait_for(lambda: moved_buckets(cluster) > before)


@contextlib.contextmanager
def step(name, cluster, workloads):
    """Runs the body and then kills a leader, with buckets moving before and after each."""
    started = time.monotonic()
    cluster.live().admin("ALTER SYSTEM RESET governor_move_buckets;")
    wait_for_move(cluster)
    yield
    before = [len(workload.confirmed) for workload in workloads]
    wait_for_move(cluster)
    victim = random.choice(leaders(cluster))
    victim.kill()
    start(cluster, [victim])
    wait_for_move(cluster)
    # Only 1,500 buckets have to move, and they must last for all steps.
    cluster.live().admin("ALTER SYSTEM SET governor_move_buckets = false;")
    for workload, count in zip(workloads, before):
        wait_for(lambda: len(workload.confirmed) > count + 3)
    commits = ", ".join(f"{type(each).__name__} {len(each.confirmed)}" for each in workloads)
    print(
        f"{name}: {time.monotonic() - started:.0f} s, killed leader {victim.number} "
        f"({victim.release.name}), "
        f"{moved_buckets(cluster)} buckets moved, commits: {commits}"
    )


def switch_releases(cluster, releases, upgraded):
    """Restarts nodes so that exactly the data centers in `upgraded` run the new release."""
    nodes = [node for node in cluster.nodes if node.release != releases[node.domain in upgraded]]
    for node in nodes:
        random.choice([node.stop, node.kill])()
        releases[node.domain in upgraded].install(node)
    start(cluster, nodes)
    if not upgraded:
        assert "no upgrade is pending" in cluster.command("upgrade", "finalize")
    elif upgraded != STEPS[-1]:
        with pytest.raises(RuntimeError, match="not all instances support"):
            cluster.command("upgrade", "finalize")


def test_upgrade_with_a_rollback_loses_nothing(releases, tmp_path, pytestconfig):
    install_billing(tmp_path / "share")
    if library := pytestconfig.getoption("upgrade_plugin"):
        shutil.copy(library, tmp_path / "share/billing/0.1.0/libbilling.so")
    cluster = Cluster(6, 3, data_centers=3)
    for node in cluster.nodes:
        releases[0].install(node)
        node.flags = ["--share-dir", str(tmp_path / "share")]
    cluster.nodes, second_set = cluster.nodes[:3], cluster.nodes[3:]
    workloads = lists, bank, charges, schema = Lists(), Bank(), Charges(), SchemaChanges()
    with cluster, Postgres(settings=POSTGRES_SETTINGS) as postgres:
        make_superuser(cluster)
        cluster.live().admin(f"""
            {ACCOUNT}; {DEPOSITS}; {RECEIPT} USING vinyl; {LIST}; CREATE TABLE round_0 (id int);
            ALTER SYSTEM SET governor_move_buckets = false;
            ALTER SYSTEM SET governor_buckets_at_once = 2;""")
        deploy_billing(cluster, "default")
        cluster.nodes += second_set
        start(cluster, second_set)
        subscriber = subscribe(postgres, cluster)
        jobs = [*[lists.transact] * 4, *[bank.transfer] * 2, charges.charge, schema.change]
        jobs += [check_total, lambda _: check_total(subscriber)]
        with paced_clients(cluster, *jobs):
            for upgraded in STEPS:
                with step(f"new release in {upgraded}", cluster, workloads):
                    switch_releases(cluster, releases, upgraded)
            with step("finalized", cluster, workloads):
                assert "is finalized" in cluster.command("upgrade", "finalize")
            # Recovery has to replay logs that contain both formats.
            for node in cluster.nodes:
                node.kill()
            start(cluster, cluster.nodes)
            cluster.live().admin("""
                ALTER SYSTEM RESET governor_buckets_at_once;
                ALTER SYSTEM RESET governor_move_buckets;""")
            cluster.wait_balanced(120)
        for node in cluster.nodes:
            version = node.value("SELECT value FROM _pico_property WHERE key = 'cluster_version'")
            assert node.recorded_format() == version
            with connect(node) as db:
                for workload in workloads:
                    workload.audit(db)
                wait_equal(db, subscriber, "account", "receipt")
        lock_all(cluster)
    history = tmp_path / "history.jsonl"
    history.write_text("\n".join(lists.history))
    print(run(server_binary().with_name("basalt-jepsen"), "check", "--model=list-append", history))
