"""Follows the migration guides, from a PostgreSQL server to a cluster of three replica sets."""

import subprocess

import psycopg
import pytest

from tests.docs.test_commands import examples, lines
from tests.harness.cluster import Cluster
from tests.harness.postgres import Postgres
from tests.harness.process import run
from tests.harness.replication import POSTGRES_SETTINGS, make_superuser, rows, value, wait_for

pytestmark = pytest.mark.needs("initdb", "pg_ctl", "psql", "pg_dump", "pg_dumpall", "pgbench")

GUIDE = "docs/migrating/postgresql.md"
# The trigger would change the rows if it fired during the copy.
APPLICATION = """
    CREATE SCHEMA shop AUTHORIZATION clerk;
    SET ROLE clerk;
    CREATE TYPE shop.state AS ENUM ('open', 'paid');
    CREATE TABLE shop.payer (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text UNIQUE);
    CREATE TABLE shop."Invoice" (
        id serial PRIMARY KEY, payer int REFERENCES shop.payer, state shop.state, body jsonb,
        edited timestamptz);
    CREATE FUNCTION shop.touch() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN NEW.edited := now(); RETURN NEW; END';
    CREATE TRIGGER touch BEFORE INSERT ON shop."Invoice" FOR EACH ROW EXECUTE FUNCTION shop.touch();
    INSERT INTO shop.payer (name) VALUES ('Zoë'), (''), (NULL);
    INSERT INTO shop."Invoice" (payer, state, body)
        VALUES (1, 'paid', '{"a": [1]}'), (2, NULL, NULL);
    CREATE MATERIALIZED VIEW shop.unpaid AS SELECT id FROM shop."Invoice" WHERE state IS NULL;
    RESET ROLE"""
PICODATA_TABLES = r"""
    CREATE TABLE warehouse (id int8, city text);
    INSERT INTO warehouse VALUES (1, 'São Paulo'), (5000000000, NULL);
    CREATE TABLE orders (
        warehouse int8, id int8, total numeric, weight float8, placed timestamptz, note text);
    INSERT INTO orders VALUES (1, 1, 1.505, 0.1, '2025-10-18 02:59:59.5+03', E'"a", \\N\nb'),
        (1, 2, NULL, NULL, NULL, ''), (5000000000, 1, 0, 1e300, '2024-02-29', NULL)"""


@pytest.fixture(scope="module")
def servers():
    with (
        Postgres(settings=POSTGRES_SETTINGS) as postgres,
        Cluster(3, factor=1, placement="home") as cluster,
    ):
        make_superuser(cluster)
        run("psql", postgres.url(), "-c", "CREATE ROLE clerk LOGIN PASSWORD 'Clerk-pass1'")
        yield postgres, cluster.nodes[1]


class Migration:
    """A new database on each server, and a directory in which to run the commands of a guide."""

    def __init__(self, servers, name, directory):
        locale = "TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'sv'"
        run("psql", servers[0].url(), "-c", f"CREATE DATABASE {name} {locale}")
        self.source, self.target = (of.url().removesuffix("basalt") + name for of in servers)
        self.directory = directory
        self.run(*steps("Creating the database"))
        self.old, self.new = (psycopg.connect(of, autocommit=True) for of in self.urls())

    def urls(self):
        return self.source, self.target

    def run(self, *scripts):
        urls = {"SOURCE": self.source, "TARGET": self.target}
        return run("bash", "-ec", "".join(scripts), env=urls, cwd=self.directory)

    def check_application(self):
        """Finishes the migration of `APPLICATION`, and uses the result as its owner."""
        assert self.run(*steps("Finishing")) == ""
        order = "SELECT array_agg(x ORDER BY x) FROM unnest('{Ä,z,B,a}'::text[]) x"
        assert value(self.new, order) == value(self.old, order) == ["a", "B", "z", "Ä"]
        for table in ("shop.payer", 'shop."Invoice"', "shop.unpaid"):
            assert rows(self.new, table) == rows(self.old, table) != []
        with psycopg.connect(self.target, user="clerk", password="Clerk-pass1") as db:
            insert = 'INSERT INTO shop."Invoice" (payer) VALUES (3) RETURNING id, edited = now()'
            assert db.execute(insert).fetchone() == (3, True)
            with pytest.raises(psycopg.errors.ForeignKeyViolation):
                db.execute("DELETE FROM shop.payer")


@pytest.fixture
def migration(servers, tmp_path, request):
    migration = Migration(servers, request.function.__name__, tmp_path)
    with migration.old, migration.new:
        yield migration


def steps(section):
    return [script for script, _ in examples(GUIDE, "sh", section)]


def test_postgresql_with_downtime(migration):
    migration.old.execute(f"{APPLICATION}; CREATE TABLE unsupported (area box)")
    with pytest.raises(RuntimeError, match="box"):
        migration.run(*steps("Preparing"))
    # Nothing refers to the large object, so it must not stop the copy.
    migration.old.execute("DROP TABLE unsupported; SELECT lo_create(0)")
    migration.run(*steps("Preparing"), *steps("With downtime"))
    migration.check_application()
    migration.new.execute("UPDATE shop.payer SET name = 'other' WHERE id = 2")
    assert migration.run(*steps("Finishing")) == "shop.payer differs\n"


def test_postgresql_under_load_and_back(migration):
    source, target, old, new = *migration.urls(), migration.old, migration.new
    subscribe, wait, switch = steps("While the application runs")
    functions = wait.rpartition("}\n")[0] + "}\n"
    run("pgbench", "--initialize", "--foreign-keys", source)
    old.execute(f"{APPLICATION}; ALTER TABLE pgbench_history ADD id serial")
    command = ["pgbench", "--no-vacuum", "--client=2", "--rate=200", "--time=300", source]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as application:
        try:
            migration.run(*steps("Preparing"), subscribe, wait)
            assert application.poll() is None
        finally:
            application.terminate()
    others = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgbench'"
    wait_for(lambda: value(old, others), 0)
    migration.run(functions, switch)
    migration.check_application()
    assert rows(new, "pgbench_history") == rows(old, "pgbench_history") != []
    following = "SELECT nextval('pgbench_history_id_seq')"
    assert value(new, following) == value(old, following)

    migration.run(*steps("Keeping a way back"))
    run("pgbench", "--no-vacuum", "--transactions=20", target)
    wait_for(lambda: rows(old, "pgbench_history"), rows(new, "pgbench_history"))
    old.execute("DROP SUBSCRIPTION fallback")


def test_picodata_with_a_substitute_source(migration):
    migration.old.execute(PICODATA_TABLES)
    scripts, outputs = zip(*examples("docs/migrating/picodata.md", "sh"))
    assert lines(migration.run(*scripts)) == lines("".join(outputs))
    for table in ("warehouse", "orders"):
        assert rows(migration.new, table) == rows(migration.old, table)
