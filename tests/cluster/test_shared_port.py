"""Tests of the PostgreSQL port that the instances of one process share."""

import contextlib
import os
import socket
import struct
import time
import urllib.request

import psycopg
import pytest

from tests.harness.cluster import USER, Cluster
from tests.harness.process import run

# A session's process ID contains the Raft ID of its instance.
INSTANCE = "SELECT pg_backend_pid() >> 18"


def cluster_with_tls(directory):
    """Returns a process with two replica sets of one instance each, which offers TLS."""
    cores = sorted(os.sched_getaffinity(0))[:2]
    if len(cores) < 2:
        pytest.skip("needs two cores")
    certificate, key = directory / "certificate.pem", directory / "key.pem"
    run(
        "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
        "-subj", "/CN=localhost", "-keyout", key, "-out", certificate,
    )  # fmt: skip
    cluster = Cluster(1)
    cluster.nodes[0].use_cores(cores)
    cluster.nodes[0].flags += ["--tls-cert", str(certificate), "--tls-key", str(key)]
    return cluster


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    cluster = cluster_with_tls(tmp_path_factory.mktemp("tls"))
    with cluster:
        cluster.wait_balanced()
        cluster.live().admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        yield cluster.live()


def connect(node, database="basalt", **options):
    return psycopg.connect(node.url(), dbname=database, autocommit=True, **options)


def value(db, query):
    return db.execute(query).fetchone()[0]


def instance_of(node, database, **options):
    with connect(node, database, **options) as db:
        return value(db, INSTANCE)


@pytest.fixture(scope="module")
def distant(node):
    """Returns a database whose home is on the second instance."""
    with connect(node) as db:
        db.execute("CREATE TABLE here (id int PRIMARY KEY)")
        db.execute("CREATE DATABASE distant")
    with connect(node, "distant") as db:
        db.execute("CREATE TABLE t (id serial PRIMARY KEY, a int)")
    # The governor gives each replica set one of the two homes.
    deadline = time.monotonic() + 30
    while [instance_of(node, name) for name in ("basalt", "distant") * 2] not in (
        [1, 2] * 2,
        [2, 1] * 2,
    ):
        assert time.monotonic() < deadline
        time.sleep(0.2)
    return "distant" if instance_of(node, "distant") == 2 else "basalt"


@pytest.mark.parametrize("sslmode", ["disable", "require"])
def test_client_is_served_where_its_database_is(node, distant, sslmode):
    with connect(node, distant, sslmode=sslmode) as db:
        assert (value(db, INSTANCE), db.pgconn.ssl_in_use) == (2, sslmode == "require")
        assert len(value(db, "SELECT repeat('x', 3000000)")) == 3_000_000
        db.execute("SET statement_timeout = '20s'")
        db.pgconn.send_query(b"SELECT pg_sleep(30)")
        time.sleep(0.3)
        db.cancel()
        assert b"user request" in db.pgconn.get_result().error_message
        assert db.pgconn.get_result() is None


def test_a_core_with_its_own_home_takes_no_sessions_of_another(node, distant):
    with contextlib.ExitStack() as stack:
        sessions = [stack.enter_context(connect(node, distant)) for _ in range(12)]
        assert {value(db, INSTANCE) for db in sessions} == {2}


def test_the_sessions_of_a_home_are_spread_over_idle_cores():
    cluster = Cluster(1)
    cluster.nodes[0].use_cores(sorted(os.sched_getaffinity(0))[:2])
    with cluster, contextlib.ExitStack() as stack:
        cluster.wait_balanced()
        first = stack.enter_context(connect(cluster.live()))
        first.execute("CREATE TABLE t (id int PRIMARY KEY)")
        sessions = [first] + [stack.enter_context(connect(cluster.live())) for _ in range(11)]
        instances = [value(db, INSTANCE) for db in sessions]
        assert (instances.count(1), instances.count(2)) == (6, 6)
        for number, db in enumerate(sessions):
            db.execute("INSERT INTO t VALUES (%s)", [number])
        assert value(first, "SELECT count(*) FROM t") == 12


def test_shard_aware_driver_gets_the_instance_that_it_dials(node, distant):
    assert instance_of(node, distant, options="-c pico_query_metadata=on") == 1


def test_clients_of_a_sharded_database_take_turns(node):
    with connect(node) as db:
        db.execute("CREATE DATABASE sharded")
    with connect(node, "sharded") as db:
        db.execute("CREATE TABLE t (id int PRIMARY KEY) DISTRIBUTED BY (id)")
    assert sorted(instance_of(node, "sharded") for _ in range(4)) == [1, 1, 2, 2]


def test_errors_of_the_startup_reach_the_client(node, distant):
    with pytest.raises(psycopg.OperationalError, match="does not exist"):
        connect(node, "missing")
    with pytest.raises(psycopg.OperationalError, match="authentication failed"):
        connect(node, distant, password="wrong")
    with socket.create_connection(("127.0.0.1", node.pg), timeout=10) as client:
        client.sendall(struct.pack("!ii", 1 << 30, 0))
        assert b"invalid length of startup packet" in client.recv(1000)


def test_startup_message_can_arrive_in_pieces(node, distant):
    body = struct.pack("!i", 3 << 16) + f"user\0{USER}\0database\0{distant}\0\0".encode()
    message = struct.pack("!i", len(body) + 4) + body
    with socket.create_connection(("127.0.0.1", node.pg), timeout=10) as client:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for start in range(0, len(message), 9):
            client.sendall(message[start : start + 9])
            time.sleep(0.01)
        assert b"SCRAM-SHA-256" in client.recv(1000)


def test_instances_take_turns_at_tls_handshakes(tmp_path):
    cluster = cluster_with_tls(tmp_path)
    (node,) = cluster.nodes
    node.flags += ["--tls-required", "clients"]
    with cluster:
        # A client without TLS is counted by the instance that negotiates with it.
        for _ in range(6):
            with pytest.raises(psycopg.OperationalError):
                connect(node, sslmode="disable")
        for port in (node.http, node.http + 1):
            metrics = urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics").read().decode()
            assert "\nbasalt_net_connections_refused_total 3\n" in metrics
