"""A subscription notices that its slot has moved past changes which its tables lack."""

import shutil

import pytest

from tests.harness.cluster import Cluster
from tests.harness.postgres import Postgres
from tests.harness.replication import (
    POSTGRES_SETTINGS,
    connect,
    make_superuser,
    rows,
    value,
    wait_for,
)

pytestmark = pytest.mark.needs("initdb", "pg_ctl", "psql")

LAST_ERROR = "SELECT coalesce(max(last_error), '') FROM pg_stat_subscription_stats"


@pytest.fixture(params=["basalt", "postgres"])
def source(request):
    """Yields a server that publishes the table `t`."""
    is_basalt = request.param == "basalt"
    with Cluster(1) if is_basalt else Postgres(settings=POSTGRES_SETTINGS) as server:
        if is_basalt:
            make_superuser(server)
        node = server.live() if is_basalt else server
        with connect(node) as db:
            db.execute("CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE other (id int)")
            db.execute("INSERT INTO t VALUES (1); CREATE PUBLICATION p FOR TABLE t")
        yield node


def write_and_confirm(publisher, statement):
    publisher.execute(statement)
    position = value(publisher, "SELECT pg_current_wal_lsn()::text")
    query = f"SELECT confirmed_flush_lsn >= '{position}' FROM pg_replication_slots"
    wait_for(lambda: value(publisher, f"{query} WHERE slot_name = 's'"))


def test_reverted_subscriber_stops_until_the_gap_is_skipped(source, tmp_path):
    with Cluster(1) as cluster, connect(source) as publisher:
        make_superuser(cluster)
        node, snapshot = cluster.live(), tmp_path / "snapshot"
        with connect(node) as db:
            db.execute("CREATE TABLE t (id int PRIMARY KEY)")
            db.execute(f"CREATE SUBSCRIPTION s CONNECTION '{source.url()}' PUBLICATION p")

        # A position that was confirmed without any change is no gap, even after a crash.
        write_and_confirm(publisher, "INSERT INTO other VALUES (1)")
        node.kill()
        shutil.copytree(node.directory, snapshot, ignore=shutil.ignore_patterns("admin.sock"))
        node.start()
        write_and_confirm(publisher, "INSERT INTO t VALUES (2)")

        node.kill()
        shutil.rmtree(node.directory)
        shutil.move(snapshot, node.directory)
        publisher.execute("INSERT INTO t VALUES (3)")
        node.start()
        node.wait_ready()
        with connect(node) as db:
            wait_for(lambda: "has the changes only up to" in value(db, LAST_ERROR), seconds=20)
            assert rows(db, "t") == ["(1)"]
            db.execute(value(db, LAST_ERROR).rpartition("run ")[2].removesuffix("."))
            wait_for(lambda: rows(db, "t"), ["(1)", "(3)"], 20)
            assert value(db, LAST_ERROR) == ""
