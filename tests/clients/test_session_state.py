"""The reports of session state that shard-aware drivers use, and its transfer between sessions."""

import json

import psycopg
import pytest

from tests.harness.cluster import USER, Cluster


@pytest.fixture(scope="module")
def node():
    with Cluster(1) as cluster:
        cluster.live().admin(f"""
            CREATE ROLE reader; GRANT reader TO {USER}; CREATE ROLE stranger;
            ALTER ROLE {USER} REPLICATION;
            CREATE SEQUENCE counter; GRANT ALL ON SEQUENCE counter TO PUBLIC;
            CREATE FUNCTION run(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END';
            CREATE FUNCTION as_admin(text) RETURNS text LANGUAGE sql SECURITY DEFINER
                AS $$SELECT set_config('session_state', $1, false)$$;
        """)
        yield cluster.live()


def connect(node, options=""):
    return psycopg.connect(
        node.url(), autocommit=True, options=f"-c session_state=report {options}"
    )


def state(connection):
    return connection.info.parameter_status("session_state")


def take_over(connection, text):
    connection.execute("SELECT set_config('session_state', %s, false)", [text])


def test_state_is_reported_only_on_request(node):
    with psycopg.connect(node.url(), autocommit=True) as connection:
        connection.execute("SET app.a = 1")
        assert state(connection) is None


@pytest.mark.parametrize(
    ("begin", "reason", "end"),
    [
        ("SELECT run('CREATE TEMP TABLE t (a int)')", "temporary objects", "DISCARD TEMP"),
        ("SELECT run('LISTEN a')", "LISTEN", "UNLISTEN a"),
        ("SELECT run('PREPARE p AS SELECT 1')", "PREPARE", "DEALLOCATE ALL"),
        ("DECLARE c CURSOR WITH HOLD FOR SELECT 1", "cursors", "CLOSE c"),
        ("BEGIN; SELECT pg_advisory_lock(1); ROLLBACK", "advisory locks", "DISCARD ALL"),
        (
            "SELECT pg_create_logical_replication_slot('s', 'pgoutput', true)",
            "temporary replication slots",
            "SELECT pg_drop_replication_slot('s')",
        ),
        (
            "SELECT set_config('search_path', repeat('a,', 9000) || 'a', false)",
            "large state",
            "RESET ALL",
        ),
    ],
)
def test_local_state_pins_the_session_while_it_lasts(node, begin, reason, end):
    with connect(node) as connection:
        initial = state(connection)
        connection.execute("SELECT pg_advisory_xact_lock(1)", prepare=True)
        assert state(connection) == initial
        connection.execute(begin)
        assert json.loads(state(connection)) == {"pinned": reason}
        connection.execute(end)
        assert state(connection) == initial


def test_another_session_takes_over_settings_and_sequence_values(node):
    show = """SELECT current_user, current_setting('app.a', true), current_setting('app.b', true),
                     current_setting('search_path'), '2000-01-01 00:00Z'::timestamptz::text,
                     currval('public.counter'), lastval()"""
    with connect(node) as source, connect(node) as target:
        for sql in [
            "SELECT nextval('counter')",
            "SELECT run($$SET app.a = '\"é'$$), run('SET TIME ZONE 9'), run('SET ROLE reader')",
            "BEGIN; SET LOCAL app.b = 1; SET search_path = 'A b', c; COMMIT",
            "BEGIN; SET app.a = 2; SELECT nextval('public.counter'); ROLLBACK",
            "RESET ALL; RESET ROLE",
        ]:
            source.execute(sql)
            take_over(target, state(source))
            assert state(target) == state(source)
            assert target.execute(show).fetchone() == source.execute(show).fetchone()


def test_a_refused_state_changes_nothing(node):
    with connect(node) as connection, connect(node, "-c lock_timeout=1s") as other:
        connection.execute("SET app.a = 1; SELECT nextval('counter')")
        before = state(connection)

        def with_settings(**settings):
            return json.dumps(json.loads(before) | {"settings": settings, "sequences": []})

        for text, code in [
            (with_settings(role="stranger"), "42501"),
            (with_settings(ROLE="admin"), "42501"),
            (with_settings(session_authorization="admin"), "42501"),
            (with_settings(session_replication_role="replica"), "42501"),
            (with_settings(work_mem="much"), "22023"),
            (with_settings(work_mem=1), "22023"),
            (with_settings(missing="1"), "42704"),
            (state(other), "55000"),
            ('{"pinned":"LISTEN"}', "22023"),
            ("[" * 9999, "22023"),
        ]:
            with pytest.raises(psycopg.Error) as refused:
                take_over(connection, text)
            assert (refused.value.sqlstate, state(connection)) == (code, before), text
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            connection.execute("SELECT as_admin(%s)", [with_settings()])
