"""A wall clock that libfaketime sets wrong affects neither commit times nor restores."""

import contextlib
import glob

import pytest

from tests.cluster.test_backup import basalt, empty_cluster, sockets
from tests.cluster.test_operations import wait_until
from tests.harness.cluster import Cluster

pytestmark = [pytest.mark.optional, pytest.mark.needs("faketime")]


@contextlib.contextmanager
def cluster_with_a_false_clock(directory, count, factor, wrong):
    """Yields a cluster, and a function that sets the offset of the clock of node `wrong`."""
    cluster, offset = Cluster(count, factor=factor), directory / "offset"

    def set_offset(text):
        (directory / "next").write_text(text)
        (directory / "next").replace(offset)

    set_offset("+0")
    cluster.nodes[wrong].environment = {
        "LD_PRELOAD": glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")[0],
        "FAKETIME_TIMESTAMP_FILE": str(offset),
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    with cluster:
        yield cluster, set_offset


@pytest.mark.parametrize(
    ("count", "factor", "wrong", "offset"), [(2, 1, 0, "+1d"), (3, 3, 0, "+1d"), (3, 3, 2, "-1d")]
)
def test_restore_to_a_time_after_a_clock_was_wrong(tmp_path, count, factor, wrong, offset):
    backup = ["backup", "--incremental", f"--to={tmp_path / 'backup'}"]
    with cluster_with_a_false_clock(tmp_path, count, factor, wrong) as (cluster, set_offset):
        cluster.wait_balanced()
        node = cluster.nodes[wrong]
        node.admin("CREATE TABLE t (id int PRIMARY KEY);\n")
        basalt(*backup, *sockets(cluster))
        set_offset(offset)
        node.admin("INSERT INTO t SELECT generate_series(1, 10);\n")
        with contextlib.suppress(AssertionError):
            wait_until(lambda: "the clock of instance" in cluster.command("status"), 10)
        status = cluster.command("status")
        set_offset("+0")
        node.admin("INSERT INTO t SELECT generate_series(11, 100);\n")
        noted = node.value("SELECT clock_timestamp()::text FROM pg_sleep(0.5)")
        node.admin("SELECT pg_sleep(1);\nDELETE FROM t;\n")
        basalt(*backup, *sockets(cluster))
        with empty_cluster() as target:
            basalt("restore", f"--from={tmp_path / 'backup'}", f"--time={noted}", *sockets(target))
            assert target.live().value("SELECT count(*) FROM t") == "100"
    assert "the clock of instance" in status


def test_backups_end_after_the_only_clock_was_ahead(tmp_path):
    with cluster_with_a_false_clock(tmp_path, 1, 1, 0) as (cluster, set_offset):
        node = cluster.nodes[0]
        set_offset("+1d")
        node.admin("CREATE TABLE t AS SELECT 1;\nINSERT INTO t VALUES (1);\n")
        set_offset("+0")
        for _ in range(3):
            node.admin("INSERT INTO t VALUES (1);\n")
            basalt("backup", f"--to={tmp_path / 'backup'}", *sockets(cluster), timeout=20)
        wait_until(lambda: "because the clock was ahead" in cluster.command("status"), 10)
