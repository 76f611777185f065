"""Every way to copy a database keeps extension types, user-defined ranges and their indexes."""

import psycopg
import pytest

from tests.cluster.test_backup import basalt, empty_cluster, sockets
from tests.harness.cluster import Cluster
from tests.harness.process import run
from tests.harness.replication import connect, make_superuser, rows, wait_copied, wait_equal

pytestmark = pytest.mark.needs("psql", "pg_dump")

SCHEMA = """
    CREATE EXTENSION vector; CREATE EXTENSION ltree; CREATE EXTENSION btree_gist;
    CREATE EXTENSION unaccent;
    CREATE TYPE hours AS RANGE (subtype = time);
    CREATE TEXT SEARCH CONFIGURATION plain (COPY = simple);
    ALTER TEXT SEARCH CONFIGURATION plain ALTER MAPPING FOR word WITH unaccent, simple;
    CREATE TABLE place (
        id int PRIMARY KEY, at vector(3), half halfvec(2), path ltree, net inet, note xml,
        open hours, pauses hours[], name text,
        EXCLUDE USING gist (id WITH =, hours(lower(open), upper(open)) WITH &&));
    CREATE INDEX ON place USING hnsw (at vector_l2_ops);
    CREATE INDEX ON place USING gist (path);
    CREATE INDEX ON place USING gist (net inet_ops);
    CREATE INDEX ON place USING spgist (open);
    CREATE INDEX ON place USING gin (to_tsvector('plain', name))"""
ROWS = """
    INSERT INTO place SELECT g, ARRAY[g, -0.1, 300], '[0.5,-2]', text2ltree('a.b' || g),
        '10.0.0.0'::inet + g, '<a>&amp;</a>', hours(at, at + '1 minute'), '{{empty}}',
        'Café' || chr(c)
    FROM generate_series({}, {}) g, LATERAL (SELECT time '00:00' + g * interval '1 minute') s (at),
        LATERAL (SELECT 97 + (g = 7)::int) t (c)"""
# Each finds only row 7, through another index.
SEARCHES = [
    "ORDER BY at <-> '[7,0,300]' LIMIT 1",
    "WHERE path <@ 'a.b7'",
    "WHERE net <<= '10.0.0.7'",
    "WHERE open @> time '00:07:30'",
    "WHERE to_tsvector('plain', name) @@ 'cafeb'",
]


@pytest.fixture(scope="module")
def source():
    with Cluster(2, factor=1) as cluster:
        cluster.wait_balanced()
        make_superuser(cluster)
        with connect(cluster.live()) as db:
            db.execute(f"{SCHEMA}; {ROWS.format(1, 300)}")
            yield cluster, db


def new_database(cluster, db, name):
    """Creates a database, and returns its URL."""
    db.execute(f"CREATE DATABASE {name}")
    return cluster.live().url().removesuffix("basalt") + name


def check_copy(original, copy):
    assert rows(copy, "place") == rows(original, "place")
    for clause in SEARCHES:
        query = f"SELECT id FROM place {clause}"
        assert copy.execute(query).fetchall() == [(7,)]
        assert "Index Scan" in str(copy.execute(f"EXPLAIN {query}").fetchall())


def test_verification_finds_the_indexes_intact(source):
    source[0].command("verify")


def test_dump(source):
    cluster, db = source
    dump, url = run("pg_dump", cluster.live().url()), new_database(cluster, db, "dumped")
    run("psql", "--single-transaction", "--set=ON_ERROR_STOP=1", "--file=-", url, input=dump)
    with psycopg.connect(url, autocommit=True) as copy:
        check_copy(db, copy)


def test_backup(source, tmp_path):
    cluster, db = source
    basalt("backup", "--to", tmp_path, *sockets(cluster))
    with empty_cluster() as target:
        basalt("restore", "--from", tmp_path, *sockets(target))
        with connect(target.live()) as copy:
            check_copy(db, copy)


@pytest.mark.parametrize("binary", ["false", "true"])
def test_change_stream(source, binary):
    cluster, db = source
    urls = [new_database(cluster, db, f"{role}_{binary}") for role in ("sender", "receiver")]
    with (
        psycopg.connect(urls[0], autocommit=True) as sender,
        psycopg.connect(urls[1], autocommit=True) as receiver,
    ):
        sender.execute(f"{SCHEMA}; {ROWS.format(1, 100)}; CREATE PUBLICATION p FOR ALL TABLES")
        sender.execute("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", [f"s_{binary}"])
        receiver.execute(SCHEMA)
        receiver.execute(
            f"CREATE SUBSCRIPTION s_{binary} CONNECTION '{urls[0]}' PUBLICATION p "
            f"WITH (create_slot = false, binary = {binary})"
        )
        wait_copied(receiver)
        sender.execute(ROWS.format(101, 200))
        sender.execute("UPDATE place SET at = at + at, path = path || 'c' WHERE id > 50")
        wait_equal(sender, receiver, "place")
        check_copy(sender, receiver)
        receiver.execute(f"DROP SUBSCRIPTION s_{binary}")
