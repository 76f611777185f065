"""Cancel requests and statement timeouts, for blocked and for long-running statements."""

import contextlib
import threading
import time

import psycopg
import pytest
from psycopg import errors

from tests.harness.cluster import Cluster

# Statements are interrupted after DELAY seconds and must end within TOLERANCE seconds of that.
DELAY, TOLERANCE = 0.5, 1.0
LEASE_SECONDS = 0.5
COUNT = "SELECT count(*) FROM item"
LONG_QUERY = (
    "SELECT count(*) FROM generate_series(1, 1000000) a, generate_series(1, 1000000) b, item"
)


def connect(node):
    return psycopg.connect(node.url(), autocommit=True, connect_timeout=5)


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3) as cluster:
        with connect(follower(cluster)) as connection:
            connection.execute("CREATE TABLE item (id int PRIMARY KEY)")
            connection.execute("INSERT INTO item VALUES (1)")
        yield cluster


def follower(cluster):
    leader = cluster.leader()
    return next(node for node in cluster.nodes if node is not leader)


@contextlib.contextmanager
def without_quorum(cluster):
    """Pauses all nodes but one follower, and yields a connection to that follower.

    Afterward, checks that the same connection can read and write again.
    """
    survivor = follower(cluster)
    others = [node for node in cluster.nodes if node is not survivor]
    with connect(survivor) as connection:
        for node in others:
            node.pause()
        try:
            # The survivor may have become the leader in the meantime, so let its lease expire.
            time.sleep(LEASE_SECONDS)
            yield connection
        finally:
            for node in others:
                node.resume()
        assert count_with_retries(connection) == 1
        connection.execute("INSERT INTO item VALUES (2)")
        assert count_with_retries(connection) == 2
        connection.execute("DELETE FROM item WHERE id = 2")


def count_with_retries(connection, seconds=20):
    deadline = time.monotonic() + seconds
    while True:
        try:
            return connection.execute(COUNT).fetchone()[0]
        except psycopg.Error:
            if time.monotonic() > deadline or connection.closed:
                raise


@contextlib.contextmanager
def expect_interruption(reason):
    """Checks that the block fails with SQLSTATE 57014 about DELAY seconds after it starts."""
    started = time.monotonic()
    with pytest.raises(errors.QueryCanceled, match=f"canceling statement due to {reason}"):
        yield
    assert DELAY - 0.1 <= time.monotonic() - started <= DELAY + TOLERANCE


@contextlib.contextmanager
def cancel_request(connection):
    timer = threading.Timer(DELAY, connection.cancel_safe)
    timer.start()
    try:
        with expect_interruption("user request"):
            yield
    finally:
        timer.join()


@contextlib.contextmanager
def statement_timeout(connection):
    connection.execute(f"SET statement_timeout = '{int(DELAY * 1000)}ms'")
    try:
        with expect_interruption("statement timeout"):
            yield
    finally:
        connection.execute("RESET statement_timeout")


def simple(connection):
    psycopg.ClientCursor(connection).execute(COUNT)


def prepared(connection):
    connection.execute(COUNT, prepare=True)


def pipelined(connection):
    with connection.pipeline():
        connection.execute("SELECT 1")
        connection.execute(COUNT)


@pytest.mark.parametrize("interruption", [cancel_request, statement_timeout])
@pytest.mark.parametrize("execute", [simple, prepared, pipelined])
def test_statement_waiting_for_quorum(cluster, execute, interruption):
    with without_quorum(cluster) as connection:
        with interruption(connection):
            execute(connection)
        # Statements that need neither another node nor the catalog are still answered.
        assert connection.execute("SHOW statement_timeout").fetchone() == ("0",)


@pytest.fixture(params=["leader", "follower"])
def connection(request, cluster):
    with connect(
        cluster.leader() if request.param == "leader" else follower(cluster)
    ) as connection:
        yield connection


@pytest.mark.parametrize("interruption", [cancel_request, statement_timeout])
def test_long_statement(connection, interruption):
    with interruption(connection):
        connection.execute(LONG_QUERY)


def test_long_statement_does_not_block_others(cluster, connection):
    """Short statements stay fast during a long one, and the leader does not change."""

    def run_until_canceled():
        with contextlib.suppress(errors.QueryCanceled):
            connection.execute(LONG_QUERY)

    leader = cluster.leader()
    slowest, deadline = 0, time.monotonic() + 3
    thread = threading.Thread(target=run_until_canceled)
    thread.start()
    try:
        with connect(leader) as other:
            while time.monotonic() < deadline:
                started = time.monotonic()
                other.execute(COUNT)
                slowest = max(slowest, time.monotonic() - started)
    finally:
        connection.cancel_safe()
        thread.join()
    assert slowest < 0.25
    assert cluster.leader() is leader
