"""The audit of statements, the server log's lines about statements, and the times of plan nodes."""

import contextlib
import json
import re
import threading

import psycopg
import pytest

from tests.harness.cluster import PASSWORD, USER, Cluster

SCHEMA = f"""
    CREATE TABLE account (id int PRIMARY KEY, pin text) DISTRIBUTED BY (id);
    CREATE TABLE note (id int, body text);
    CREATE VIEW pins AS SELECT pin FROM account;
    CREATE FUNCTION erase(key int) RETURNS void LANGUAGE plpgsql AS
        $$ BEGIN DELETE FROM note WHERE id = key; END $$;
    CREATE MATERIALIZED VIEW first_pin AS SELECT pin FROM account WHERE id = 1;
    ALTER MATERIALIZED VIEW first_pin OWNER TO {USER};
    CREATE ROLE watcher;
    GRANT SELECT (pin), DELETE ON account TO watcher;
    GRANT ALL ON account, note, pins TO {USER};
    INSERT INTO account SELECT g, 'p' FROM generate_series(1, 3000) g;
    CREATE TABLE customer (id int PRIMARY KEY) DISTRIBUTED BY (id);
    CREATE TABLE invoice (customer int REFERENCES customer ON DELETE CASCADE)
        DISTRIBUTED BY (customer);
    GRANT DELETE ON invoice TO watcher;
    GRANT ALL ON customer, invoice TO {USER};
"""


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster(2, 1, placement="home")
    for node in cluster.nodes:
        node.audit = cluster.directory / f"audit{node.number}.log"
        node.flags += ["--audit", str(node.audit)]
    with cluster:
        cluster.wait_balanced()
        cluster.nodes[0].admin(SCHEMA)
        yield cluster


class Session:
    """A connection of a role with the given defaults, and the lines that its instance logs."""

    def __init__(self, node, settings):
        defaults = "".join(f"ALTER ROLE {USER} SET {setting};" for setting in settings)
        node.admin(f"ALTER ROLE {USER} RESET ALL; {defaults}")
        self.db = psycopg.connect(node.url(), autocommit=True)
        self.audit, self.log = node.audit.open(), node.log.open()

    def run(self, statement, *parameters):
        """Returns the audit records of a statement."""
        self.audit.read(), self.log.read()
        if "FROM STDIN" in statement or "TO STDOUT" in statement:
            with self.db.cursor().copy(statement) as copy:
                list(copy) if "STDOUT" in statement else None
        else:
            self.db.execute(statement, parameters or None)
        return [record for record in map(json.loads, self.audit) if record["event"] == "audit"]

    def summarize(self, statement):
        fields = ("audit_type", "substatement_id", "class", "command", "object_name")
        records = self.run(statement)
        return [" ".join(str(r[name]) for name in fields if name in r) for r in records]


@pytest.fixture(params=[0, 1], ids=["first", "second"])
def connect(cluster, request):
    sessions = []

    def connect(*settings):
        sessions.append(Session(cluster.nodes[request.param], settings))
        return sessions[-1]

    yield connect
    for session in sessions:
        for resource in (session.db, session.audit, session.log):
            resource.close()


def test_classes_select_statements_also_inside_routines(connect):
    session = connect("pgaudit.log = 'all, -misc'")
    block = "FOR r IN TABLE note LOOP END LOOP; EXECUTE 'DELETE FROM note';"
    for statement, expected in {
        "SELECT count(*) FROM account": ["1 READ SELECT"],
        "SET work_mem = '1MB'": [],
        "COPY note FROM STDIN": ["1 WRITE COPY"],
        "COPY note TO STDOUT": ["1 READ SELECT"],
        "TRUNCATE note": ["1 WRITE TRUNCATE TABLE"],
        "CREATE TEMP TABLE scratch (a int)": ["1 DDL CREATE TABLE"],
        "GRANT SELECT ON scratch TO watcher": ["1 ROLE GRANT"],
        "PREPARE wipe AS DELETE FROM note": [],
        "EXECUTE wipe": ["1 WRITE DELETE"],
        "SELECT erase(1)": ["1 READ SELECT", "1 FUNCTION EXECUTE public.erase", "2 WRITE DELETE"],
        f"DO $$ DECLARE r record; BEGIN {block} END $$": [
            "1 FUNCTION DO",
            "2 READ SELECT",
            "3 WRITE DELETE",
        ],
    }.items():
        assert session.summarize(statement) == [f"SESSION {line}" for line in expected], statement


def test_statement_of_a_routine_is_recorded_as_it_was_written(connect):
    [record] = connect("pgaudit.log = write").run("SELECT erase(1)")
    assert record["statement"] == "DELETE FROM note WHERE id = key"


def test_every_way_to_read_a_table_is_recorded(connect):
    session = connect(
        "pgaudit.log = read", "pgaudit.log_relation = on", "pgaudit.log_catalog = off"
    )
    for statement in [
        "SELECT pin FROM pins LIMIT 1",
        "SELECT pin FROM account WHERE id = 7 FOR UPDATE",
        "INSERT INTO note SELECT id, pin FROM account WHERE id = 1",
        "CREATE TEMP TABLE stolen AS SELECT pin FROM account WHERE id = 1",
        "DECLARE c CURSOR WITH HOLD FOR SELECT pin FROM account WHERE id = 1",
        "COPY account TO STDOUT",
        "REFRESH MATERIALIZED VIEW first_pin",
        "EXPLAIN ANALYZE SELECT pin FROM account WHERE id = 1",
        "DO $$ BEGIN PERFORM (SELECT pin FROM account WHERE id = 1); END $$",
    ]:
        names = [record["object_name"] for record in session.run(statement)]
        assert names.count("public.account") == 1, statement
    assert session.run("SELECT count(*) FROM pg_class") == []


def test_role_selects_relations_and_columns(connect):
    session = connect("pgaudit.role = watcher")
    assert session.summarize("SELECT id FROM account WHERE id = 1") == []
    assert session.summarize("UPDATE account SET pin = 'q' WHERE id = 1") == []
    assert session.summarize("TABLE pins LIMIT 1") == ["OBJECT 1 READ SELECT public.account"]
    assert session.summarize("DELETE FROM account WHERE id = 0") == [
        "OBJECT 1 WRITE DELETE public.account"
    ]
    assert session.summarize("DELETE FROM customer") == ["OBJECT 1 WRITE DELETE public.invoice"]


def test_values_are_logged_only_on_request(connect):
    statement = "INSERT INTO note VALUES (%s, 'hunter2' || %s)"
    session = connect("pgaudit.log = 'all'", "log_statement = 'mod'")
    [record] = session.run(statement, 4711, "long secret")
    assert record["statement"] == "INSERT INTO note VALUES ($1, $3 || $2)"
    assert (record["user"], record["pid"]) == (USER, session.db.info.backend_pid)
    line = session.log.read()
    assert record["statement"] in line and not re.search("hunter2|secret", f"{line}{record}")
    session = connect(
        "pgaudit.log = 'all'",
        "pgaudit.log_parameter = on",
        "pgaudit.log_parameter_max_size = 5",
        "pgaudit.log_rows = on",
    )
    [record] = session.run(statement, 4711, "long secret")
    assert "hunter2" in record["statement"] and record["rows"] == 1
    assert record["parameters"] == ["4711", "<long param suppressed>"]
    [record] = session.run(f"ALTER ROLE {USER} PASSWORD '{PASSWORD}'")
    assert PASSWORD not in str(record)


def test_only_a_superuser_changes_the_settings(connect):
    session = connect("pgaudit.log = 'write'")
    for statement in [
        "SET pgaudit.log = none",
        "RESET pgaudit.log",
        "SELECT set_config('PGAUDIT.log', 'none', true)",
        "SET log_statement = none",
        "SET log_min_changed_rows = -1",
        f"ALTER ROLE {USER} SET pgaudit.log = none",
        "CREATE FUNCTION pg_temp.f() RETURNS int LANGUAGE sql SET pgaudit.log = none AS 'SELECT 1'",
    ]:
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            session.run(statement)
    session.run("DISCARD ALL")
    assert len(session.run("DELETE FROM note")) == 1


def test_statements_are_recorded_once_despite_conflicts(connect):
    sessions = [connect("pgaudit.log = write") for _ in range(4)]

    def transfer(db):
        for _ in range(20):
            with contextlib.suppress(psycopg.errors.SerializationFailure), db.transaction():
                db.execute("SELECT count(*) FROM account WHERE id < 5")
                attempts.append(db.info.backend_pid)
                db.execute("UPDATE account SET pin = pin WHERE id < 5")

    attempts = []
    sessions[0].audit.read()
    threads = [threading.Thread(target=transfer, args=[session.db]) for session in sessions]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    pids = [record["pid"] for record in map(json.loads, sessions[0].audit)]
    assert attempts and sorted(pids) == sorted(attempts)


def test_large_change_is_logged_by_default(connect):
    session = connect()
    session.run("INSERT INTO customer VALUES (1), (2), (3)")
    session.run("INSERT INTO invoice SELECT g % 3 + 1 FROM generate_series(1, 3600) g")
    update = "UPDATE account SET pin = 'p' WHERE id <= 1500"
    for statement, rows in {
        "DELETE FROM customer WHERE id = 1": ["1201"],
        "DELETE FROM customer WHERE id < 3": ["1201"],
        "DO $$ BEGIN DELETE FROM customer; END $$": ["1201"],
        f"WITH changed AS ({update} RETURNING id) SELECT count(*) FROM changed": ["1500"],
        f"WITH changed AS ({update} RETURNING id) TABLE changed": ["1500"],
        f"EXPLAIN ANALYZE {update}": ["1500"],
        "INSERT INTO note SELECT g, 'hunter2' FROM generate_series(1001, 3000) g": [],
        "UPDATE note SET body = 'hunter2' WHERE id BETWEEN 1001 AND 1999": [],
        "UPDATE account SET pin = 'hunter2' WHERE id <= 2500": ["2500"],
        "DO $$ BEGIN DELETE FROM note WHERE id BETWEEN 1001 AND 2000; END $$": ["1000"],
        "TRUNCATE note": [""],
    }.items():
        assert session.run(statement) == []
        text = session.log.read()
        lines = [line for line in text.splitlines() if "has changed many rows" in line]
        assert ["".join(re.findall(r" rows=(\d+)", line)) for line in lines] == rows, text
        assert all(f'role="{USER}"' in line and "query_id=" in line for line in lines)
        assert "hunter2" not in text


def test_explain_analyze_times_each_node(connect):
    db = connect().db
    query = "SELECT count(*) FROM account WHERE pin <> '' UNION ALL SELECT count(pg_sleep(0.05))"

    def nodes(node):
        return [node, *(below for child in node.get("Plans", []) for below in nodes(child))]

    plan = db.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {query}").fetchone()[0][0]["Plan"]
    assert all(n["Actual Startup Time"] <= n["Actual Total Time"] for n in nodes(plan)), plan
    assert plan["Actual Total Time"] >= 49, plan
    for options, has_times in {"ANALYZE": True, "ANALYZE, TIMING OFF": False}.items():
        for statement in (query, "SELECT * FROM account WHERE id = 1"):
            lines = [row[0] for row in db.execute(f"EXPLAIN ({options}) {statement}")]
            assert {"actual time=" in line for line in lines if "(actual" in line} == {has_times}


def test_replay_audits_only_new_statements_of_routines(cluster, connect):
    cluster.nodes[0].admin("""
        CREATE TABLE IF NOT EXISTS knob AS SELECT 1 AS v;
        UPDATE knob SET v = 1;
        GRANT ALL ON knob TO PUBLIC;
        CREATE OR REPLACE FUNCTION turn() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO note VALUES (-1);
            IF (SELECT v FROM knob) > 1 THEN DELETE FROM note WHERE id = -1; END IF;
        END $$;
    """)
    session = connect("pgaudit.log = write")
    session.run("BEGIN")
    assert [record["command"] for record in session.run("SELECT turn()")] == ["INSERT"]
    cluster.nodes[0].admin("UPDATE knob SET v = 2;")
    assert [record["command"] for record in session.run("COMMIT")] == ["DELETE"]
