"""The `pgoutput` stream of generated transactions, compared with that of PostgreSQL.

Identifiers, positions and the order of the rows within a statement are ignored. Each statement of
a transaction block is followed by an insert into `mark`, which shows where its changes end.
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
from tests.harness.replication import rows, wait_copied, wait_for

pytestmark = pytest.mark.needs("initdb", "pg_ctl")

TRANSACTIONS = 150
TABLES = ["item", "whole", "narrow"]
COLUMNS = "id int PRIMARY KEY, u bigint UNIQUE, n numeric(8, 2), v text, tags int[]"
SCHEMA = f"""
    CREATE TABLE item ({COLUMNS});
    CREATE TABLE whole ({COLUMNS});
    CREATE TABLE narrow ({COLUMNS});
    CREATE TABLE mark (id int);
    ALTER TABLE whole REPLICA IDENTITY FULL;
    CREATE PUBLICATION p FOR TABLE mark, item, whole, narrow (id, v)"""
CHANGES = """
    SELECT data FROM pg_logical_slot_get_binary_changes(
        %s, NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"""


def generate_write(rng, table, is_large):
    """Returns a statement whose outcome does not depend on the order in which it finds rows."""
    first, number = rng.randint(1, 12), rng.randint(1, 10**6)
    last = first + (3500 if is_large and rng.random() < 0.7 else rng.choice([0, 0, 1, 4]))
    chosen = f"abs(id) BETWEEN {first} AND {last}"
    insert = (
        f"INSERT INTO {table} (id, u, n, v, tags) SELECT g, {number}::bigint * 10000 + g, g / 3.0, "
        f"nullif('é''{number % 3}', 'é''0'), ARRAY[g, NULL] "
        f"FROM generate_series({first}, {last}) g ON CONFLICT (id)"
    )
    return rng.choice(
        [
            f"{insert} DO NOTHING",
            f"{insert} DO NOTHING",
            f"{insert} DO UPDATE SET v = excluded.v",
            f"UPDATE {table} SET n = n + 1, v = 'v{number}' WHERE {chosen}",
            f"UPDATE {table} SET v = v WHERE {chosen}",
            f"UPDATE {table} SET u = {number}::bigint * 10000 + id, tags = NULL WHERE {chosen}",
            f"UPDATE {table} t SET id = -id WHERE {chosen} "
            f"AND NOT EXISTS (SELECT FROM {table} WHERE id = -t.id)",
            f"WITH gone AS (DELETE FROM {table} WHERE {chosen} RETURNING id, u) "
            f"INSERT INTO {table} (id, u) SELECT id, u FROM gone",
            f"DELETE FROM {table} WHERE {chosen}",
        ]
    )


def generate_schema_change(rng):
    """Returns statements that change a table or the publication."""
    table, listed = rng.choice(TABLES), "ALTER PUBLICATION p SET TABLE mark, whole"
    return rng.choice(
        [
            [f"TRUNCATE {table}{rng.choice(['', ' RESTART IDENTITY', ' CASCADE'])}"],
            [f"TRUNCATE {', '.join(rng.sample(TABLES, 2))}"],
            [f"ALTER TABLE {table} ADD IF NOT EXISTS extra int DEFAULT {rng.randint(1, 9)}"],
            [f"ALTER TABLE {table} DROP IF EXISTS extra"],
            [f"ALTER TABLE {table} ALTER n TYPE numeric(8, {rng.randint(1, 3)})"],
            [f"ALTER TABLE whole REPLICA IDENTITY {rng.choice(['FULL', 'DEFAULT'])}"],
            [f"{listed}, {rng.choice(['item', 'item WHERE (id > 3)'])}, narrow (id, v)"],
            [f"{listed}, {rng.choice(['item', 'narrow'])}"],
            [
                f"ALTER TABLE {table} RENAME TO renamed",
                generate_write(rng, "renamed", False),
                f"ALTER TABLE renamed RENAME TO {table}",
            ],
            [
                f"CREATE TABLE scratch ({COLUMNS})",
                "ALTER PUBLICATION p ADD TABLE scratch",
                *(generate_write(rng, "scratch", False) for _ in range(4)),
                "DROP TABLE scratch",
            ],
        ]
    )


def run_transaction(db, rng, is_large):
    def write():
        return generate_write(rng, rng.choice(TABLES), is_large)

    def run_step():
        for statement in generate_schema_change(rng) if rng.random() < 0.15 else [write()]:
            db.execute(statement)
            db.execute("INSERT INTO mark VALUES (0)")

    if rng.random() < 0.2:
        db.execute(write())
        return
    with db.transaction(force_rollback=rng.random() < 0.1):
        for _ in range(rng.randint(1, 6)):
            with db.transaction(force_rollback=rng.random() < 0.15):
                run_step()


def read_changes(db, slot):
    """Consumes `slot`, and returns the changes by statement, with the definitions of the tables."""
    relations, statements = {}, [[]]
    for (data,) in db.execute(CHANGES, [slot]):
        kind, relation, body = data[:1], data[1:5], data[5:]
        if kind == b"R":
            relations[relation] = body
        elif kind == b"T":
            tables = sorted(relations[body[at : at + 4]] for at in range(1, len(body), 4))
            statements[-1].append((kind, b"".join(tables), body[:1]))
        elif kind in (b"B", b"C") or relations[relation].startswith(b"public\0mark\0"):
            statements += [[(kind,)], []]
        else:
            statements[-1].append((kind, relations[relation], body))
    return [sorted(changes) for changes in statements]


def stream_of(url, seed, settings=""):
    """Runs the transactions for `seed`, and returns the changes of each."""
    with psycopg.connect(url, autocommit=True, prepare_threshold=None) as db:
        slot, rng, transactions = db.info.dbname, random.Random(seed), []
        db.execute(settings + SCHEMA)
        db.execute("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", [slot])
        try:
            for number in range(TRANSACTIONS):
                run_transaction(db, rng, is_large=number % 15 == 0)
                transactions.append(read_changes(db, slot))
        finally:
            db.execute("SELECT pg_drop_replication_slot(%s)", [slot])
    return transactions


@pytest.mark.parametrize(("seed", "engine"), [(1, "memtx"), (2, "memtx"), (3, "vinyl")])
@pytest.mark.parametrize("cluster", ["one_set", "three_sets"])
def test_stream_equals_that_of_postgresql(request, postgres, cluster, seed, engine):  # noqa: F811
    urls = new_databases(request.getfixturevalue(cluster).nodes[0], postgres)
    expected = stream_of(urls["postgres"], seed)
    statements = [changes for transaction in expected for changes in transaction if changes]
    assert {changes[0][0] for changes in statements} == {b"B", b"C", b"I", b"U", b"D", b"T"}
    assert max(map(len, statements)) > 3000
    actual = stream_of(urls["basalt"], seed, f"SET default_table_access_method = {engine};")
    for number, (found, wanted) in enumerate(zip(actual, expected, strict=True)):
        assert list(map(len, found)) == list(map(len, wanted)), f"transaction {number}"
        assert found == wanted, f"transaction {number}"


def test_subscriber_publishes_each_change_that_it_applies(one_set, postgres):  # noqa: F811
    urls = new_databases(one_set.nodes[0], postgres)
    with (
        psycopg.connect(urls["postgres"], autocommit=True) as source,
        psycopg.connect(urls["basalt"], autocommit=True) as relay,
    ):
        for db in (source, relay):
            db.execute(SCHEMA)
            db.execute("SELECT pg_create_logical_replication_slot('relayed', 'pgoutput')")
        relay.execute(f"CREATE SUBSCRIPTION relay CONNECTION '{urls['postgres']}' PUBLICATION p")
        try:
            wait_copied(relay)
            source.execute(
                """INSERT INTO item VALUES (1, 1), (2, 2); UPDATE item SET u = 3 WHERE id = 1;
                UPDATE item SET u = 1 WHERE id = 2; UPDATE item SET u = 2 WHERE id = 1"""
            )
            wait_for(lambda: rows(relay, "item"), rows(source, "item"))
            assert read_changes(relay, "relayed") == read_changes(source, "relayed")
        finally:
            relay.execute("DROP SUBSCRIPTION relay")
            for db in (source, relay):
                db.execute("SELECT pg_drop_replication_slot('relayed')")
