"""Tests of an operator's tasks and mistakes that depend on real processes, ports and signals."""

import contextlib

import psycopg
import pytest

from tests.harness.cluster import PASSWORD, Cluster


def value(db, query):
    return db.execute(query).fetchone()[0]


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
            assert value(db, "SELECT current_user") == "admin"
        assert "reserved for superuser" in str(refusal.value)
