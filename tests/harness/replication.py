"""Helpers for the tests of logical replication."""

import time

import psycopg

from tests.harness.cluster import PASSWORD, USER

# The settings with which PostgreSQL can publish, and retries a failed subscription soon.
POSTGRES_SETTINGS = ("wal_level=logical", "wal_retrieve_retry_interval=200ms")


def connect(server):
    """Opens an autocommit connection to a `Node` or a `Postgres`."""
    return psycopg.connect(server.url(), autocommit=True)


def make_superuser(cluster):
    cluster.live().admin(f"ALTER ROLE {USER} SUPERUSER;\n")


def connection_string(cluster):
    """Returns a connection string that tries each node of `cluster`."""
    hosts = ",".join("127.0.0.1" for _ in cluster.nodes)
    ports = ",".join(str(node.pg) for node in cluster.nodes)
    return f"host={hosts} port={ports} dbname=basalt user={USER} password={PASSWORD}"


def wait_for(read, expected=True, seconds=60):
    """Calls `read` until it returns `expected`."""
    deadline = time.monotonic() + seconds
    while (actual := read()) != expected and time.monotonic() < deadline:
        time.sleep(0.1)
    assert actual == expected


def value(db, query):
    return db.execute(query).fetchone()[0]


def rows(db, table):
    """Returns the text of each row of `table`, sorted."""
    return sorted(text for (text,) in db.execute(f"SELECT t::text FROM {table} t"))


def wait_equal(source, target, *tables):
    for table in tables:
        wait_for(lambda: rows(target, table), rows(source, table))


def wait_copied(subscriber):
    query = "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel"
    wait_for(lambda: value(subscriber, query))
