"""Clients that read a replication slot: pg_recvlogical, psycopg2 and pg-logical-replication."""

import pathlib
import select
import sys

import pytest

from tests.harness.cluster import Cluster
from tests.harness.optional_dependencies import install_npm, install_separately
from tests.harness.process import run
from tests.harness.replication import connect, make_superuser, value, wait_for


@pytest.fixture(scope="module")
def nodes():
    with Cluster(3, factor=1) as cluster:
        cluster.wait_balanced()
        make_superuser(cluster)
        yield cluster.nodes


@pytest.fixture
def db(nodes):
    with connect(nodes[0]) as db:
        db.execute("CREATE TABLE pet (id int PRIMARY KEY, name text)")
        db.execute("CREATE PUBLICATION pets FOR TABLE pet")
        yield db
        db.execute("DROP PUBLICATION pets; DROP TABLE pet")


@pytest.mark.needs("pg_recvlogical")
def test_pg_recvlogical_resumes_through_another_instance(nodes, db):
    def receive(node, *options):
        return run("pg_recvlogical", "-d", node.url(), "--slot=text", *options, timeout=30)

    def read(node):
        end = value(db, "SELECT pg_current_wal_lsn()::text")
        options = ["--start", "--no-loop", f"--endpos={end}", "-o", "include-xids=0", "--file=-"]
        return receive(node, *options).splitlines()

    receive(nodes[0], "--create-slot")
    db.execute("INSERT INTO pet VALUES (1, 'Rex')")
    insert = "table public.pet: INSERT: id[integer]:1 name[text]:'Rex'"
    assert read(nodes[1]) == ["BEGIN", insert, "COMMIT"]
    db.execute("DELETE FROM pet")
    assert read(nodes[2]) == ["BEGIN", "table public.pet: DELETE: id[integer]:1", "COMMIT"]
    receive(nodes[0], "--drop-slot")


@pytest.mark.optional
def test_psycopg2_reads_the_exported_snapshot_and_then_the_stream(nodes, db, monkeypatch):
    monkeypatch.setattr(sys, "path", [str(install_separately("psycopg2")), *sys.path])
    import psycopg2.extras

    db.execute("INSERT INTO pet VALUES (1, 'before')")
    factory = psycopg2.extras.LogicalReplicationConnection
    connection = psycopg2.connect(nodes[1].url(), connection_factory=factory)
    cursor = connection.cursor()
    cursor.create_replication_slot("python", output_plugin="pgoutput")
    snapshot = cursor.fetchone()[2]
    db.execute("INSERT INTO pet VALUES (2, 'after')")
    with db.transaction():
        db.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        db.execute(f"SET TRANSACTION SNAPSHOT '{snapshot}'")
        assert db.execute("SELECT name FROM pet").fetchall() == [("before",)]
    cursor.start_replication("python", options={"proto_version": 1, "publication_names": "pets"})
    messages = []
    while len(messages) < 4:
        if message := cursor.read_message():
            messages.append(message)
        else:
            assert select.select([cursor], [], [], 10)[0]
    assert b"".join(message.payload[:1] for message in messages) == b"BRIC"
    assert messages[2].payload.endswith(b"after")
    end = messages[3].data_start
    cursor.send_feedback(flush_lsn=end, force=True)
    confirmed = f"SELECT confirmed_flush_lsn - '0/0' >= {end} FROM pg_replication_slots"
    wait_for(lambda: value(db, confirmed))
    assert value(db, "SELECT state FROM pg_stat_replication") in ("catchup", "streaming")
    connection.close()
    wait_for(lambda: value(db, "SELECT active FROM pg_replication_slots"), False)
    db.execute("SELECT pg_drop_replication_slot('python')")


@pytest.mark.optional
@pytest.mark.needs("node", "npm")
def test_node_client_loses_nothing_when_it_restarts(nodes, db):
    modules = install_npm("replication", ["pg-logical-replication@2.7.0"])
    program = pathlib.Path(__file__).with_name("node") / "replication.test.cjs"
    print(run("node", program, env={"URL": nodes[1].url(), "NODE_PATH": modules}, timeout=60))
