"""Tests that a session gets the same results whichever process leads its rows."""

import psycopg
import pytest

from tests.harness.cluster import Cluster

# Five values of this size exceed a message between processes, although each is a valid value.
LARGE = 14_000_000
SCHEMA = """
    CREATE TABLE t (id int PRIMARY KEY, n int);
    INSERT INTO t VALUES (1, 0);
    CREATE PROCEDURE receives(a text, b text, c text, d text, e text) LANGUAGE plpgsql AS $$
        BEGIN UPDATE t SET n = n + 1 WHERE id = 1; END $$;
    CREATE PROCEDURE sends(size int, OUT a text, OUT b text, OUT c text, OUT d text, OUT e text)
        LANGUAGE plpgsql AS $$
        BEGIN
            UPDATE t SET n = n + 1 WHERE id = 1;
            a := repeat('x', size); b := a; c := a; d := a; e := a;
        END $$;
    CREATE FUNCTION fails(size int) RETURNS void LANGUAGE plpgsql AS $$
        DECLARE a text := repeat('x', size);
        BEGIN
            UPDATE t SET n = n + 1 WHERE id = 1;
            IF size > 0 THEN
                RAISE EXCEPTION USING MESSAGE = a, DETAIL = a, HINT = a, TABLE = a, COLUMN = a;
            END IF;
        END $$;
    CREATE FUNCTION batches(size int) RETURNS void LANGUAGE plpgsql AS $$
        DECLARE a text := repeat('x', size);
        BEGIN
            NOTIFY keeps_the_call_at_its_session;
            UPDATE t SET n = n + 1 WHERE id = 1 AND a IS NOT NULL;
            UPDATE t SET n = n + 1 WHERE id = 1 AND a IS NOT NULL;
            UPDATE t SET n = n + 1 WHERE id = 1 AND a IS NOT NULL;
            UPDATE t SET n = n - 1 WHERE id = 1 AND a IS NOT NULL;
            UPDATE t SET n = n - 1 WHERE id = 1 AND a IS NOT NULL;
        END $$"""


@pytest.fixture(scope="module")
def home():
    """Starts two replica sets, of which one has the home with `SCHEMA`."""
    with Cluster(2, factor=1, placement="home") as cluster:
        cluster.wait_balanced()
        with psycopg.connect(cluster.nodes[0].url(), autocommit=True) as db:
            db.execute(SCHEMA)
        yield cluster


@pytest.fixture
def db(home):
    """Connects to the instance that does not have the home."""
    (owner,) = home.keys_by_replica_set("t", [1])
    node = home.nodes[1 if owner == "default_1" else 0]
    with psycopg.connect(node.url(), autocommit=True) as db:
        db.execute("UPDATE t SET n = 0")
        logged = [len(node.log.read_text()) for node in home.nodes]
        yield db
    for node, start in zip(home.nodes, logged, strict=True):
        assert "could not encode peer message" not in node.log.read_text()[start:]


@pytest.mark.parametrize("template", ["{}", "BEGIN; {}; COMMIT"], ids=["autocommit", "block"])
@pytest.mark.parametrize(
    "statement",
    [
        "CALL receives(" + ", ".join(["repeat('x', {size})"] * 5) + ")",
        "CALL sends({size}, NULL, NULL, NULL, NULL, NULL)",
        "SELECT batches({size})",
    ],
    ids=["arguments", "outputs", "batch"],
)
def test_routine_whose_values_exceed_a_message_runs_once(db, template, statement):
    # The first execution shows where the rows are, and plans the routine's statements.
    for size in [0, 0, LARGE]:
        db.execute(template.format(statement.format(size=size)))
    assert db.execute("SELECT n FROM t").fetchone() == (3,)


def test_error_that_exceeds_a_message_is_reported(db):
    for _ in range(2):
        db.execute("SELECT fails(0)")
    with pytest.raises(psycopg.errors.RaiseException):
        db.execute(f"SELECT fails({LARGE})")
    assert db.execute("SELECT n FROM t").fetchone() == (2,)


def test_statement_reads_remote_rows_and_the_views_of_its_session(db):
    db.execute("PREPARE one AS SELECT 1; DECLARE two CURSOR WITH HOLD FOR SELECT 2")
    query = "SELECT id, name FROM t, pg_prepared_statements WHERE name = 'one'"
    assert db.execute(query).fetchall() == [(1, "one")]
    update = "UPDATE t SET n = (SELECT count(*) FROM pg_cursors WHERE name = 'two') RETURNING n"
    assert db.execute(update).fetchall() == [(1,)]
