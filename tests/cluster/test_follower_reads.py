"""Reads on followers, and the choice of a server from a multi-host connection string."""

import asyncio
import re

import asyncpg
import psycopg
import pytest

from tests.harness.cluster import PASSWORD, USER, Cluster

STANDBY = "&options=-cfollower_is_standby%3Don"
STATE = "SELECT pg_is_in_recovery(), current_setting('transaction_read_only')"


@pytest.fixture(scope="module")
def nodes():
    """Yields the leader and the two followers of a cluster with the table `item`."""
    with Cluster(3) as cluster:
        leader = cluster.leader()
        with psycopg.connect(leader.url(), autocommit=True) as connection:
            connection.execute("CREATE TABLE item (id int PRIMARY KEY, value int)")
            connection.execute("INSERT INTO item VALUES (1, 0)")
        yield [leader, *(node for node in cluster.nodes if node is not leader)]


def url(nodes, wanted, options=""):
    hosts = ",".join(f"127.0.0.1:{node.pg}" for node in nodes)
    return f"postgresql://{USER}:{PASSWORD}@{hosts}/basalt?target_session_attrs={wanted}{options}"


def follower_reads(node):
    return int(re.search(r"^basalt_follower_reads_total (\d+)", node.get("/metrics"), re.M)[1])


@pytest.mark.parametrize("wanted", ["any", "primary", "read-write", "prefer-standby"])
def test_every_instance_is_a_primary_by_default(nodes, wanted):
    with psycopg.connect(url(nodes[::-1], wanted), autocommit=True) as connection:
        assert connection.info.port == nodes[-1].pg
        assert connection.execute(STATE).fetchone() == (False, "off")
        connection.execute("UPDATE item SET value = 0")


@pytest.mark.parametrize("wanted", ["standby", "read-only"])
def test_there_is_no_standby_by_default(nodes, wanted):
    with pytest.raises(psycopg.OperationalError, match="not in hot standby mode|not read-only"):
        psycopg.connect(url(nodes, wanted))


@pytest.mark.parametrize("wanted", ["primary", "read-write"])
def test_libpq_skips_standbys(nodes, wanted):
    with psycopg.connect(url(nodes[::-1], wanted, STANDBY)) as connection:
        assert connection.info.port == nodes[0].pg


@pytest.mark.parametrize("wanted", ["standby", "read-only", "prefer-standby"])
def test_libpq_finds_a_standby_that_serves_its_reads(nodes, wanted):
    with psycopg.connect(url(nodes, wanted, STANDBY), autocommit=True) as connection:
        assert connection.info.port == nodes[1].pg
        assert connection.execute(STATE).fetchone() == (True, "on")
        before = follower_reads(nodes[1])
        connection.execute("SELECT value FROM item WHERE id = 1")
        assert follower_reads(nodes[1]) == before + 1
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            connection.execute("DELETE FROM item")


@pytest.mark.parametrize(
    "wanted", ["primary", "read-write", "standby", "read-only", "prefer-standby"]
)
def test_asyncpg_follows_the_setting_of_the_role(nodes, wanted):
    async def is_standby(order):
        connection = await asyncpg.connect(url(order, wanted))
        try:
            return await connection.fetchval("SELECT pg_is_in_recovery()")
        finally:
            await connection.close()

    nodes[0].admin(f"ALTER ROLE {USER} SET follower_is_standby = on;\n")
    try:
        for order in nodes, nodes[::-1]:
            assert asyncio.run(is_standby(order)) == (wanted not in ("primary", "read-write"))
    finally:
        nodes[0].admin(f"ALTER ROLE {USER} RESET follower_is_standby;\n")


def test_strict_reads_are_current_and_unbounded_ones_need_no_leader(nodes):
    leader, follower, other = nodes
    read = "SELECT value FROM item WHERE id = 1"
    with (
        psycopg.connect(leader.url(), autocommit=True) as writer,
        psycopg.connect(follower.url(), autocommit=True) as reader,
    ):
        reader.execute("SET read_preference = replica")
        before = follower_reads(follower)
        for value in range(1, 51):
            writer.execute("UPDATE item SET value = %s", [value])
            assert reader.execute(read).fetchone() == (value,)
        assert follower_reads(follower) > before
        reader.execute("SET max_staleness = -1")
        leader.pause()
        other.pause()
        try:
            assert reader.execute(read).fetchone() == (50,)
        finally:
            leader.resume()
            other.resume()
