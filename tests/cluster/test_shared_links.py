"""Tests of the connections and the disk space of processes with several instances."""

import pathlib
import shlex
import sys

import psycopg
import pytest

from tests.harness import unpinned
from tests.harness.cluster import USER, Cluster
from tests.harness.replication import wait_for

CORES = 4


def processes(count, factor, cores=CORES):
    """Returns a cluster of `count` processes with `cores` instances each."""
    cluster = Cluster(count, factor=factor, placement="sharded")
    for node in cluster.nodes:
        node.use_cores(range(cores))
        node.peer = cluster.nodes[0].peer
        command = shlex.join(map(str, [sys.executable, unpinned.__file__, node.binary]))
        node.binary = cluster.directory / f"basalt{node.number}"
        node.binary.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        node.binary.chmod(0o755)
    return cluster


def connections(cluster):
    """Returns the number of established connections to the peer ports of `cluster`."""
    ports = {node.port + k for node in cluster.nodes for k in range(node.instances)}
    sockets = [line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return sum(of[3] == "01" and int(of[2].split(":")[1], 16) in ports for of in sockets)


def connect_to_each_instance(nodes):
    return [
        psycopg.connect(node.url(), port=node.pg + k, autocommit=True)
        for node in nodes
        for k in range(node.instances)
    ]


def create_table(cluster):
    cluster.nodes[0].admin(
        f"CREATE TABLE t (id int PRIMARY KEY, n int); GRANT ALL ON t TO {USER};\n"
        "INSERT INTO t SELECT g, 0 FROM generate_series(1, 100) g;\n"
    )


# Raft has a link in each direction between the ring leader and the four remote instances. Two
# replicas add three pairs that do not include the ring leader.
@pytest.mark.parametrize(("factor", "budget"), [(1, 8), (2, 14)])
def test_requests_need_no_connections_beyond_those_of_raft(factor, budget):
    with processes(2, factor) as cluster:
        cluster.wait_balanced()
        files = (path for node in cluster.nodes for path in node.directory.rglob("*"))
        assert sum(path.stat().st_blocks for path in files) * 512 <= 300_000_000
        create_table(cluster)
        sessions, updates = connect_to_each_instance(cluster.nodes), 0

        def has_settled():
            nonlocal updates
            for session in sessions:
                assert session.execute("UPDATE t SET n = n + 1").rowcount == 100
                updates += 1
            return connections(cluster) <= budget

        wait_for(has_settled, seconds=60)
        assert has_settled()
        assert sessions[-1].execute("SELECT min(n), max(n) FROM t").fetchone() == (updates, updates)


def test_killed_process_releases_its_locks_and_rejoins():
    with processes(3, 3, cores=2) as cluster:
        cluster.wait_balanced()
        create_table(cluster)
        victim = cluster.nodes[2]
        sessions = connect_to_each_instance(cluster.nodes)

        def all_read(total):
            try:
                return all(
                    db.execute("SELECT sum(n) FROM t").fetchone()[0] == total for db in sessions
                )
            except psycopg.errors.SerializationFailure:
                return False

        # Pairs of instances would have 24 connections.
        wait_for(lambda: all_read(0) and connections(cluster) <= 18, seconds=60)
        sessions[-1].execute("BEGIN; UPDATE t SET n = n + 1000")
        victim.kill()
        del sessions[-2:]
        sessions[0].execute("SET statement_timeout = '30s'; UPDATE t SET n = 1")
        victim.start()
        victim.wait_ready()

        def reconnects():
            # The ring may still list the instances as online from before the kill.
            try:
                sessions.extend(connect_to_each_instance([victim]))
                return True
            except psycopg.OperationalError:
                return False

        wait_for(reconnects, seconds=60)
        wait_for(lambda: all_read(100) and connections(cluster) <= 18, seconds=60)
