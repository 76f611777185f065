"""Undoing a mistaken DELETE from the recent past, on three replica sets under load."""

import re
import time

import psycopg
import pytest

from tests.cluster.test_transfers import ACCOUNTS, INITIAL_BALANCE, Bank, Client, check_total
from tests.harness.cluster import USER, Cluster

SCHEMA = f"""
    CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL);
    CREATE TABLE receipt (id int PRIMARY KEY, payer int, payee int);
    CREATE TABLE orders (id int PRIMARY KEY, total numeric);
    INSERT INTO account SELECT g, {INITIAL_BALANCE} FROM generate_series(1, {ACCOUNTS}) g;
    INSERT INTO orders SELECT g, g FROM generate_series(1, 5000) g
"""


def undo(db, before):
    """Follows the manual's recipe, and returns the number of rows that it has brought back."""
    with db.transaction():
        db.execute(f"SET TRANSACTION AS OF SYSTEM TIME '{before}'")
        with db.cursor().copy("COPY (TABLE orders) TO STDOUT") as copy:
            rows = b"".join(copy)
    db.execute("CREATE TEMP TABLE orders_old (LIKE orders)")
    with db.cursor().copy("COPY orders_old FROM STDIN") as copy:
        copy.write(rows)
    return db.execute("INSERT INTO orders TABLE orders_old ON CONFLICT DO NOTHING").rowcount


@pytest.mark.parametrize("seconds", [2, pytest.param(600, marks=pytest.mark.optional)])
def test_deleted_rows_come_back_and_the_log_names_who_deleted_them(seconds):
    bank = Bank()

    def transfer(db):
        bank.transfer(db)
        time.sleep(0.05)

    with Cluster(3, factor=1) as cluster:
        cluster.wait_balanced()
        first, _, last = cluster.nodes
        with psycopg.connect(first.url(), autocommit=True) as db:
            db.execute(SCHEMA)
            writers = [Client(cluster, k, transfer) for k in range(3)]
            for writer in writers:
                writer.start()
            (before,) = db.execute("SELECT clock_timestamp()::text").fetchone()
            db.execute("DELETE FROM orders WHERE id > 100")
            db.execute("UPDATE orders SET total = 0 WHERE id = 1")
        time.sleep(seconds)

        with psycopg.connect(last.url(), autocommit=True) as db:
            assert undo(db, before) == 4900
            assert db.execute("SELECT count(*), sum(total) FROM orders").fetchone() == (
                5000,
                sum(range(2, 5001)),
            )
            for step in range(1, 21):
                db.execute(f"BEGIN AS OF SYSTEM TIME '-{seconds * step / 20}s'")
                check_total(db)
                db.execute("COMMIT")
        for writer in writers:
            writer.stop.set()
            writer.join(10)
            assert writer.done and not writer.errors
        (line,) = re.findall(r".*changed many rows.*DELETE FROM orders.*", first.log.read_text())
        assert "rows=4900" in line and f'user="{USER}"' in line
