"""The `pgoutput` stream of generated transactions, compared with that of PostgreSQL.

Identifiers, positions and the order of the rows within a statement are ignored. The transactions
avoid the documented differences: they are small, and change no primary or distribution key.
"""

import random

import psycopg
import pytest

from tests.cluster.test_logical_replication import (  # noqa: F401
    new_databases,
    one_set,
    postgres,
    three_sets,
)

pytestmark = pytest.mark.needs("initdb", "pg_ctl")

TRANSACTIONS = 150
SCHEMA = """
    CREATE TABLE item (id int PRIMARY KEY, u int UNIQUE, n numeric(6, 2), v text, tags int[]);
    CREATE TABLE whole (id int PRIMARY KEY, u int UNIQUE, n numeric(6, 2), v text, tags int[]);
    CREATE TABLE narrow (id int PRIMARY KEY, u int, n numeric(6, 2), v text, tags int[]);
    ALTER TABLE whole REPLICA IDENTITY FULL;
    CREATE PUBLICATION p FOR TABLE item, whole, narrow (id, v)"""
CHANGES = """
    SELECT data FROM pg_logical_slot_get_binary_changes(
        %s, NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"""


def generate_statement(rng):
    table, first = rng.choice(["item", "whole", "narrow"]), rng.randint(1, 12)
    last, number = first + rng.choice([0, 0, 1, 4]), rng.randint(1, 10**6)
    rows = f"id BETWEEN {first} AND {last}"
    insert = (
        f"INSERT INTO {table} SELECT g, {number} * 100 + g, g / 3.0, nullif('é''{number % 3}', "
        f"'é''0'), ARRAY[g, NULL] FROM generate_series({first}, {last}) g ON CONFLICT (id)"
    )
    return rng.choice(
        [
            f"{insert} DO NOTHING",
            f"{insert} DO UPDATE SET v = excluded.v",
            f"UPDATE {table} SET n = n + 1, v = 'v{number}' WHERE {rows}",
            f"UPDATE {table} SET v = v WHERE {rows}",
            f"UPDATE {table} SET u = {number} * 100 + id, tags = NULL WHERE {rows}",
            f"DELETE FROM {table} WHERE {rows}",
        ]
    )


def run_transaction(db, rng):
    """Runs a random transaction, and returns the row count of each statement that it commits."""
    counts = []
    with db.transaction():
        for _ in range(rng.randint(1, 6)):
            if rng.random() < 0.15:
                with db.transaction(force_rollback=True):
                    db.execute(generate_statement(rng))
            else:
                counts.append(db.execute(generate_statement(rng)).rowcount)
        if rng.random() < 0.1:
            counts = []
            raise psycopg.Rollback
    return [count for count in counts if count > 0]


def stream_of(url, seed):
    """Returns the definitions of the relations, and each transaction's changes by statement."""
    with psycopg.connect(url, autocommit=True) as db:
        slot = db.info.dbname
        db.execute(SCHEMA)
        db.execute("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", [slot])
        rng = random.Random(seed)
        counts = [run_transaction(db, rng) for _ in range(TRANSACTIONS)]
        messages = [data for (data,) in db.execute(CHANGES, [slot])]
        db.execute("SELECT pg_drop_replication_slot(%s)", [slot])
    relations, sizes, transactions = {}, filter(None, counts), []
    for data in messages:
        kind, relation, body = data[:1], data[1:5], data[5:]
        if kind == b"R":
            relations[relation] = body
        elif kind == b"B":
            changes = []
        elif kind != b"C":
            changes.append((kind, relations[relation].split(b"\0")[1], body))
        else:
            rest = iter(changes)
            transactions.append([sorted(next(rest) for _ in range(size)) for size in next(sizes)])
            assert next(rest, None) is None, "a transaction has more changes than rows"
    assert next(sizes, None) is None, "a transaction is missing"
    return sorted(relations.values()), transactions


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("cluster", ["one_set", "three_sets"])
def test_stream_equals_that_of_postgresql(request, postgres, cluster, seed):  # noqa: F811
    urls = new_databases(request.getfixturevalue(cluster).nodes[0], postgres)
    expected = stream_of(urls["postgres"], seed)
    assert len(expected[1]) > TRANSACTIONS // 2
    assert stream_of(urls["basalt"], seed) == expected
