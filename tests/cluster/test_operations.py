"""Tests of an operator's tasks and mistakes that depend on real processes, ports and signals."""

import contextlib
import os
import signal
import time

import psycopg
import pytest

from tests.harness.cluster import PASSWORD, Cluster


def value(db, query):
    return db.execute(query).fetchone()[0]


def wait_until(condition, seconds=60):
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def two_cores():
    cores = sorted(os.sched_getaffinity(0))[:2]
    if len(cores) < 2:
        pytest.skip("needs two cores")
    return cores


def test_superuser_connects_when_other_roles_have_used_up_their_connections():
    cluster = Cluster(1)
    node = cluster.nodes[0]
    node.open_files = 128
    with cluster, contextlib.ExitStack() as sessions:
        node.admin(f"ALTER ROLE admin PASSWORD '{PASSWORD}';\n")
        with pytest.raises(psycopg.OperationalError) as refusal:
            for _ in range(node.open_files):
                sessions.enter_context(psycopg.connect(node.url()))
        with psycopg.connect(node.url(), user="admin") as db:
            assert int(value(db, "SHOW max_connections")) < node.open_files
        assert "reserved for superuser" in str(refusal.value)


def test_first_ports_of_a_process_outlive_its_first_instance():
    cluster = Cluster(1)
    node = cluster.nodes[0]
    node.use_cores(two_cores())

    def serves():
        try:
            with psycopg.connect(node.url()) as db:
                # A session's process ID contains the Raft ID of its instance.
                return value(db, "SELECT pg_backend_pid() >> 18") == 2 and node.health()["ready"]
        except (psycopg.OperationalError, OSError):
            return False

    with cluster:
        cluster.wait_balanced()
        cluster.command("expel", "--replicaset", "default_1")
        wait_until(lambda: "an instance was expelled" in node.log.read_text())
        wait_until(serves, 10)
        node.stop()
        node.start()
        wait_until(serves, 20)


def test_instances_of_one_process_join_different_replica_sets():
    cluster = Cluster(2)
    for node in cluster.nodes:
        node.use_cores(two_cores())
        node.peer, node.domain = cluster.nodes[0].peer, None
    with cluster:
        for node in cluster.nodes:
            replica_sets = node.value(
                "SELECT count(DISTINCT replicaset_name) FROM _pico_instance "
                "JOIN _pico_peer_address USING (raft_id) "
                f"WHERE address IN ('127.0.0.1:{node.port}', '127.0.0.1:{node.port + 1}')"
            )
            assert replica_sets == "2"


def test_open_transaction_can_use_every_instance_of_a_stopping_process():
    cluster = Cluster(1)
    node = cluster.nodes[0]
    node.use_cores(two_cores())
    with cluster:
        cluster.wait_balanced()
        with psycopg.connect(node.url()) as db:
            db.execute("CREATE TABLE t (id int PRIMARY KEY) DISTRIBUTED BY (id)")
            db.commit()
            db.execute("SELECT 1")
            node.signal(signal.SIGTERM)
            wait_until(lambda: node.log.read_text().count("shutting down: ") >= 2)
            db.execute("SELECT pg_sleep(0.5)")
            db.execute("INSERT INTO t SELECT generate_series(1, 100)")
            db.commit()
        assert node.process.wait(5) == 0
        node.start()
        node.wait_ready()
        assert node.value("SELECT count(*) FROM t") == "100"
