"""The backup procedure of the operations guide, on clusters of three replica sets.

Each test dumps a cluster while clients transfer money, and restores the dump into an empty cluster.
The restored rows must be one consistent snapshot that includes every transfer confirmed before the
dump began. Table distributions and engines, roles, passwords and privileges must be preserved.
"""

import contextlib
import copy
import time

import psycopg
import pytest

from tests.cluster.test_transfers import ACCOUNTS, INITIAL_BALANCE, Bank, check_total, workload
from tests.harness.cluster import Cluster
from tests.harness.process import run
from tests.harness.replication import wait_for

pytestmark = pytest.mark.needs("psql", "pg_dump", "pg_dumpall", "pg_restore")

ADMIN_PASSWORD, AUDITOR_PASSWORD = "Admin-pass1", "Auditor-pass1"
SCHEMA = f"""
    CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL);
    CREATE TABLE receipt (id int, payer int, payee int, PRIMARY KEY (id, payer))
        DISTRIBUTED BY (payer);
    CREATE TABLE branch (id serial PRIMARY KEY, name text UNIQUE) DISTRIBUTED GLOBALLY;
    CREATE TABLE visit ("Branch" int REFERENCES branch, note text)
        USING VINYL DISTRIBUTED BY ("Branch");
    CREATE FUNCTION visits() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM public.visit';
    INSERT INTO account SELECT g, {INITIAL_BALANCE} FROM generate_series(1, {ACCOUNTS}) g;
    INSERT INTO branch (name) SELECT 'branch ' || g FROM generate_series(1, 20) g;
    INSERT INTO visit SELECT g % 20 + 1, 'note ' || g % 50 FROM generate_series(1, 200) g
"""
# Queries whose results the workload does not change.
INVARIANTS = [
    "SELECT * FROM branch ORDER BY id",
    "SELECT * FROM visit ORDER BY 1, 2",
    "SELECT visits()",
    "SELECT last_value >= (SELECT max(id) FROM branch) FROM branch_id_seq",
    "SELECT relname, relam, reloptions, pg_get_userbyid(relowner) FROM pg_class "
    "WHERE relnamespace = 'public'::regnamespace ORDER BY 1",
    "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint ORDER BY 1",
]


def url(node, user="admin", password=ADMIN_PASSWORD):
    return f"postgresql://{user}:{password}@127.0.0.1:{node.pg}/basalt"


@contextlib.contextmanager
def three_replica_sets():
    """Yields a cluster whose buckets are balanced over three replica sets."""
    with Cluster(3, 1) as cluster:
        node = cluster.nodes[0]
        node.admin(f"ALTER USER admin WITH PASSWORD '{ADMIN_PASSWORD}';\n")
        cluster.wait_balanced()
        yield cluster


@pytest.fixture(scope="module")
def source():
    """Yields the cluster to dump, and its transfer workload."""
    with three_replica_sets() as cluster:
        with psycopg.connect(cluster.nodes[0].url(), autocommit=True) as db:
            for statement in SCHEMA.split(";"):
                db.execute(statement)
        yield cluster, Bank()


@pytest.fixture
def target():
    with three_replica_sets() as cluster:
        yield cluster


def dump_under_load(source, *options):
    """Runs pg_dump during transfers. Returns the workload as it was before the dump began."""
    cluster, bank = source
    with workload(cluster, bank):
        wanted, deadline = len(bank.confirmed) + 20, time.monotonic() + 30
        while len(bank.confirmed) < wanted:
            assert time.monotonic() < deadline, bank.errors
            time.sleep(0.01)
        before = copy.copy(bank)
        before.confirmed = bank.confirmed.copy()
        run("pg_dump", *options, url(cluster.nodes[1]))
        assert len(bank.confirmed) > len(before.confirmed), "no transfer ran during the dump"
    assert not bank.errors
    return before


def psql(node, script):
    run("psql", "-X", "-v", "ON_ERROR_STOP=1", "-f", script, url(node))


def check_restored(source, target, bank):
    with (
        psycopg.connect(url(source[0].nodes[0]), autocommit=True) as original,
        psycopg.connect(url(target.nodes[2]), autocommit=True) as restored,
    ):
        check_total(restored)
        bank.audit(restored)
        for query in INVARIANTS:
            assert restored.execute(query).fetchall() == original.execute(query).fetchall(), query
        for query in ("receipt WHERE payer = 7", "branch", 'visit WHERE "Branch" = 3'):
            plan = "\n".join(line for (line,) in restored.execute(f"EXPLAIN SELECT * FROM {query}"))
            sets = plan.partition("Replica Sets: ")[2].splitlines()[0]
            assert "," not in sets and "all" not in sets, plan


def test_plain_dump(source, target, tmp_path):
    bank = dump_under_load(source, "--file", tmp_path / "dump.sql")
    psql(target.nodes[0], tmp_path / "dump.sql")
    check_restored(source, target, bank)


def test_parallel_dump(source, target, tmp_path):
    bank = dump_under_load(source, "--format=directory", "--jobs=3", "--file", tmp_path / "dump")
    restore = ["--jobs=3", "--exit-on-error", "--dbname", url(target.nodes[0]), tmp_path / "dump"]
    run("pg_restore", *restore)
    check_restored(source, target, bank)


def test_expired_rows_stay_until_their_triggers_and_keys_are_restored(target, tmp_path):
    schema = """
        CREATE TABLE lease (id int PRIMARY KEY, ends timestamptz, holder int);
        CREATE INDEX by_holder ON lease (holder) INCLUDE (ends) WITH (global);
        CREATE TABLE part (lease int REFERENCES lease ON DELETE CASCADE);
        INSERT INTO lease SELECT g, CASE WHEN g > 1 THEN now() END, g FROM generate_series(1, 9) g;
        INSERT INTO part SELECT id FROM lease;
        ALTER TABLE lease SET (expires_at = $$ends + interval '4 s'$$)"""
    node, dump = target.nodes[0], tmp_path / "dump.sql"
    with psycopg.connect(url(node), autocommit=True) as db:
        db.execute(schema)
        run("pg_dump", "--clean", "--file", dump, url(node))
        text = dump.read_text()
        assert "9\t" in text and "global" in text
        # The rows expire before the restore has created the foreign key.
        dump.write_text(text.replace("\n\\.\n", "\n\\.\nSELECT pg_sleep(3);\n"))
        psql(node, dump)
        wait_for(lambda: db.execute("SELECT * FROM part").fetchall(), [(1,)])
        assert db.execute("SELECT id FROM lease WHERE holder IN (1, 2)").fetchall() == [(1,)]
    target.command("verify")


def test_clean_dump_replaces_an_earlier_restore(source, target, tmp_path):
    for _ in range(2):
        bank = dump_under_load(source, "--clean", "--if-exists", "--file", tmp_path / "dump.sql")
        psql(target.nodes[0], tmp_path / "dump.sql")
        check_restored(source, target, bank)


def test_create_option_restores_database_privileges_and_settings(source, target, tmp_path):
    source[0].nodes[0].admin(
        "REVOKE TEMPORARY ON DATABASE basalt FROM PUBLIC;\nALTER DATABASE basalt SET app.x = 7;\n"
    )
    bank = dump_under_load(source, "--format=custom", "--file", tmp_path / "dump")
    maintenance = url(target.nodes[0]).replace("/basalt", "/postgres")
    restore = ["--create", "--clean", "--if-exists", "--exit-on-error", "--dbname", maintenance]
    run("pg_restore", *restore, tmp_path / "dump")
    check_restored(source, target, bank)
    query = "SELECT has_database_privilege('basalt', 'TEMPORARY'), current_setting('app.x')"
    with psycopg.connect(target.nodes[1].url()) as db:
        assert db.execute(query).fetchone() == (False, "7")


def test_roles_and_privileges(source, target, tmp_path):
    node = source[0].nodes[0]
    node.admin(
        f"CREATE USER auditor WITH PASSWORD '{AUDITOR_PASSWORD}';\nCREATE ROLE readers;\n"
        "GRANT readers TO auditor;\nGRANT SELECT ON account TO readers;\n"
    )
    try:
        roles = run("pg_dumpall", "--globals-only", "--database=basalt", "--dbname", url(node))
        bank = dump_under_load(source, "--file", tmp_path / "dump.sql")
    finally:
        node.admin("REVOKE SELECT ON account FROM readers;\n")
    # As in PostgreSQL, the script also creates the roles that the new cluster already has.
    for existing in ("admin", "app"):
        roles = roles.replace(f"CREATE ROLE {existing};", "")
    (tmp_path / "roles.sql").write_text(roles)
    psql(target.nodes[0], tmp_path / "roles.sql")
    psql(target.nodes[0], tmp_path / "dump.sql")
    check_restored(source, target, bank)
    with psycopg.connect(url(target.nodes[1], "auditor", AUDITOR_PASSWORD), autocommit=True) as db:
        check_total(db)
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            db.execute("SELECT * FROM receipt")
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(url(target.nodes[1], "auditor", "Wrong-pass1"))
