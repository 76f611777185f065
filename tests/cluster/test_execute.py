"""`EXECUTE` has all the effects of the statement that it names."""

import psycopg
import pytest

from tests.harness.cluster import Cluster


@pytest.fixture(scope="module")
def db():
    with Cluster(1) as cluster, psycopg.connect(cluster.nodes[0].url(), autocommit=True) as db:
        yield db


def test_select_into_fills_its_table(db):
    db.execute("PREPARE fill AS SELECT n INTO filled FROM generate_series(1, 3) n")
    assert db.execute("EXECUTE fill").statusmessage == "SELECT 3"
    assert db.execute("SELECT count(*) FROM filled").fetchone() == (3,)


def test_failed_select_into_leaves_no_table(db):
    db.execute("PREPARE fail AS SELECT 1 / (n - 2) AS q INTO failed FROM generate_series(1, 3) n")
    with pytest.raises(psycopg.errors.DivisionByZero):
        db.execute("EXECUTE fail")
    assert db.execute("SELECT to_regclass('failed')").fetchone() == (None,)


def test_notifications_are_sent(db):
    received = []
    db.add_notify_handler(lambda notification: received.append(notification.payload))
    db.execute("LISTEN channel")
    db.execute("PREPARE send AS SELECT pg_notify('channel', 'prepared')")
    db.execute("EXECUTE send")
    db.execute("SELECT pg_sleep(0)")
    assert received == ["prepared"]
