"""An operator's controls on real servers: weights, moves, leadership and the WAL directory."""

import json
import time

import psycopg

from tests.harness.cluster import Cluster

CREATE = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 1000)"


def load(node):
    with psycopg.connect(node.url(), autocommit=True) as connection:
        connection.execute(CREATE)


def wait_for_value(node, query, expected, seconds=60):
    end = time.monotonic() + seconds
    while (value := node.value(query)) != expected:
        assert time.monotonic() < end, f"{query} returns {value}, not {expected}"
        time.sleep(0.1)


def test_buckets_follow_a_weight_that_survives_a_crash():
    with Cluster(2, factor=1) as cluster:
        first, second = cluster.nodes
        cluster.wait_balanced()
        load(first)
        cluster.command("set-weight", "default_2", "2")
        second.kill()
        second.start()
        second.wait_ready()
        owned = """SELECT sum(bucket_id_end - bucket_id_start + 1) FROM _pico_bucket
                   WHERE current_replicaset_name = 'default_2'"""
        wait_for_value(first, owned, "2000")
        assert second.value("SELECT count(*) FROM t") == "1000"


def test_each_promoted_instance_leads_with_all_rows():
    with Cluster(3) as cluster:
        observer = cluster.nodes[0]
        observer.admin("ALTER SYSTEM SET governor_balance_leaders_period = 0;\n")
        load(observer)
        for node in reversed(cluster.nodes):
            name = f"default_1_{node.number}"
            cluster.command("promote", name)
            wait_for_value(observer, "SELECT current_master_name FROM _pico_replicaset", name)
            assert node.value("SELECT count(*) FROM t") == "1000"


def test_a_separate_wal_recovers_a_crash_and_is_required(tmp_path):
    cluster, wal = Cluster(1), tmp_path / "wal"
    (node,) = cluster.nodes
    node.flags += ["--wal-dir", str(wal)]
    with cluster:
        load(node)
        node.kill()
        assert (node.directory / "wal").resolve() == wal.resolve() and any(wal.iterdir())

        # An unmounted disk leaves an empty directory.
        unmounted = wal.rename(tmp_path / "unmounted")
        wal.mkdir()
        node.start()
        assert node.process.wait(20) != 0 and not any(wal.iterdir())

        wal.rmdir()
        unmounted.rename(wal)
        node.start()
        node.wait_ready()
        assert node.value("SELECT count(*) FROM t") == "1000"


def test_a_moved_bucket_appears_in_the_log_and_on_the_cluster_page():
    with Cluster(2, 1) as cluster:
        node = cluster.nodes[0]
        cluster.wait_balanced()
        load(node)
        reply = cluster.command("move", "--bucket", "7", "--to", "default_2")
        assert "bucket 7 is on replica set default_2" in reply
        assert node.value("SELECT count(*) FROM t") == "1000"
        logs = "".join(member.log.read_text() for member in cluster.nodes)
        assert any("bucket 7" in line and "operator" in line for line in logs.splitlines())
        cluster.command("move", "--bucket", "7", "--unpin")
        (move,) = json.loads(node.get("/api/v1/cluster"))["moves"]
        assert (move["subject"], move["to"], move["is_pinned"]) == ("bucket 7", "default_2", False)
