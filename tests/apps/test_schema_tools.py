"""Tools that read a schema must report the same one for Basalt as for PostgreSQL."""

import functools
import re
import urllib.parse

import pytest

from tests.apps.conftest import Database
from tests.apps.launch import PROGRAMS, run_node
from tests.harness.optional_dependencies import install_application, install_npm
from tests.harness.postgres import Postgres
from tests.harness.process import run

pytestmark = [pytest.mark.optional, pytest.mark.needs("initdb")]

# The modules that schema_readers.mjs can use, and their packages.
NODE_READERS = {
    "@dbml/connector": ["@dbml/connector@13.1.1"],
    "@supabase/postgres-meta": ["@supabase/postgres-meta@1.1.2"],
    "knex-schema-inspector": ["knex-schema-inspector@3.1.0", "knex@3.3.0"],
    "kysely-codegen": ["kysely-codegen@0.20.0", "kysely@0.29.10", "typescript@5.9.3"],
    "sequelize-auto": ["sequelize-auto@0.8.8", "sequelize@6.37.8"],
    "zapatos/generate": ["zapatos@6.6.1"],
}
# The modules that read clinic.sql.
CLINIC_READERS = {
    "@databases/pg-schema-introspect": ["@databases/pg-schema-introspect@5.0.0"],
    "@immich/sql-tools": ["@immich/sql-tools@0.8.1"],
    "@mikro-orm/entity-generator": [
        f"@mikro-orm/{name}@7.2.16" for name in ["core", "entity-generator", "postgresql"]
    ],
    "pg-diff-api/src/api/CompareApi.js": ["pg-diff-api@1.4.1"],
}


@pytest.fixture(scope="module")
def postgres():
    with Postgres(locale="C.UTF-8") as server:
        yield server


@pytest.fixture
def reference(postgres, database):
    """Returns an empty database in PostgreSQL that has the name of `database`."""
    url = urllib.parse.urlsplit(postgres.url())
    parameters = url.username, url.password, url.hostname, url.port
    Database(*parameters, "basalt").rows(f"CREATE DATABASE {database.name}")
    return Database(*parameters, database.name)


@pytest.fixture
def shops(database, reference):
    """Returns a database in Basalt and one in PostgreSQL, both with the schema of shop.sql."""
    for shop in database, reference:
        shop.rows((PROGRAMS / "shop.sql").read_text())
    return database, reference


@pytest.fixture
def clinics(database, reference):
    """Returns a database in Basalt and one in PostgreSQL, both with the schema of clinic.sql."""
    for clinic in database, reference:
        clinic.rows((PROGRAMS / "clinic.sql").read_text())
    return database, reference


def assert_same(shops, report, detail):
    """Asserts that `report` returns the same text for both shops, and that it mentions `detail`."""
    ours, theirs = map(report, shops)
    assert detail in theirs
    assert ours.splitlines() == theirs.splitlines()


def test_migra(shops):
    migra = install_application("schema_tools") / "migra"
    urls = [shop.url() for shop in shops]
    assert run(migra, "--unsafe", "--with-privileges", *urls) == ""
    shops[0].rows("DROP INDEX by_tags")
    with pytest.raises(RuntimeError, match="CREATE INDEX by_tags"):
        run(migra, *urls)


def test_pyrseas(shops):
    def report(shop):
        server = ["-H", shop.host, "-p", str(shop.port), "-U", shop.user]
        program = install_application("schema_tools") / "dbtoyaml"
        # Pyrseas fails on a generated column, also in PostgreSQL.
        shop.rows("ALTER TABLE purchase DROP twice")
        text = run(program, *server, "-n", "public", shop.name, env={"PGPASSWORD": shop.password})
        # The built-in extension has another owner, and no comment.
        return re.sub(r"extension plpgsql:\n(  .*\n)*", "", text)

    assert_same(shops, report, "purchase_customer_fkey")


def test_pwiz(shops):
    def report(shop):
        server = ["-e", "postgresql", "-H", shop.host, "-p", str(shop.port), "-u", shop.user]
        python = install_application("schema_tools") / "python"
        models = run(python, "-m", "pwiz", *server, shop.name, env={"PGPASSWORD": shop.password})
        return models.replace(str(shop.port), "")

    assert_same(shops, report, "ForeignKeyField")


@pytest.mark.needs("node", "npm")
def test_extract_pg_schema(shops, tmp_path_factory):
    def report(shop):
        directory = tmp_path_factory.mktemp("project")
        return run_node("extract_pg_schema", ["extract-pg-schema@5.9.0"], shop, directory)

    assert_same(shops, report, "A person who buys")


@pytest.mark.needs("node", "npm")
def test_pg_structure(shops, tmp_path_factory):
    def report(shop):
        directory = tmp_path_factory.mktemp("project")
        return run_node("pg_structure", ["pg-structure@7.15.3"], shop, directory)

    assert_same(shops, report, "by_email")


def run_reader(reader, database, directory):
    """Returns the schema of `database` as the module `reader` describes it."""
    readers = NODE_READERS | CLINIC_READERS
    packages = [package for needed in readers.values() for package in needed]
    return run_node("schema_readers", packages, database, directory, READER=reader)


@pytest.mark.needs("node", "npm")
def test_node_readers(shops, tmp_path_factory):
    for shop in shops:
        shop.rows((PROGRAMS / "shop_rules.sql").read_text())

    def report(reader, shop):
        return run_reader(reader, shop, tmp_path_factory.mktemp("project"))

    for reader in NODE_READERS:
        assert_same(shops, functools.partial(report, reader), "email")


@pytest.mark.needs("node", "npm")
def test_clinic_readers(clinics, tmp_path_factory):
    def report(reader, clinic):
        return run_reader(reader, clinic, tmp_path_factory.mktemp("project"))

    for reader in CLINIC_READERS:
        assert_same(clinics, functools.partial(report, reader), "tax_rate")


def test_sqlacodegen(clinics):
    def report(clinic):
        program = install_application("sqlacodegen") / "sqlacodegen"
        return run(program, "--schemas=public,billing", clinic.url("postgresql+psycopg"))

    assert_same(clinics, report, "moderate_tax")


@pytest.mark.needs("postgresql_autodoc")
def test_autodoc(shops, tmp_path):
    def report(shop):
        server = ["-h", shop.host, "-p", str(shop.port), "-u", shop.user, "-d", shop.name]
        output = ["-t", "xml", "-f", tmp_path / "schema"]
        run("postgresql_autodoc", *server, *output, env={"PGPASSWORD": shop.password})
        # PostgreSQL's format_type appends the raw modifier of numeric(8, 2) to the domain over it.
        return re.sub(r"\(524294\)|-524294", "", (tmp_path / "schema.xml").read_text())

    assert_same(shops, report, "A person who buys")


@pytest.mark.needs("ruby")
def test_rails(shops):
    assert_same(
        shops, lambda shop: run("ruby", PROGRAMS / "rails_schema.rb", shop.url()), "by_email"
    )


@pytest.mark.needs("java", "npm")
def test_liquibase(shops):
    def report(shop):
        program = (
            install_npm("liquibase", ["liquibase@4.28.1"]) / "liquibase/dist/liquibase/liquibase"
        )
        url = f"jdbc:postgresql://{shop.host}:{shop.port}/{shop.name}"
        server = ["--url", url, "--username", shop.user, "--password", shop.password]
        changes = run("bash", program, "--show-banner=false", "generate-changelog", *server)
        # The changes are numbered, and the order of independent ones varies.
        return "\n".join(sorted(re.sub(r'id="[\d-]+"', "", changes).splitlines()))

    assert_same(shops, report, "addForeignKeyConstraint")


def test_postgres_fdw(database, reference):
    database.rows("""
        CREATE TABLE item (id bigint PRIMARY KEY, n int, at timestamptz);
        CREATE TABLE tag (name text PRIMARY KEY, at timestamptz);
        INSERT INTO item SELECT g, 0 FROM generate_series(1, 100) g;
        CREATE TABLE link (item bigint, tag text, n int, PRIMARY KEY (item, tag));
        CREATE TABLE note (n int);
        INSERT INTO tag SELECT 't' || g FROM generate_series(1, 250) g;
        INSERT INTO link SELECT g, 't' || g, 0 FROM generate_series(1, 10) g;
        INSERT INTO note VALUES (1), (1), (2)""")
    reference.rows(f"""
        CREATE EXTENSION postgres_fdw;
        CREATE SERVER basalt FOREIGN DATA WRAPPER postgres_fdw OPTIONS (
            host '{database.host}', port '{database.port}', dbname '{database.name}',
            use_remote_estimate 'on');
        CREATE USER MAPPING FOR PUBLIC SERVER basalt
            OPTIONS (user '{database.user}', password '{database.password}');
        IMPORT FOREIGN SCHEMA public FROM SERVER basalt INTO public""")
    # The wrapper cannot send `now()` or `random()`, so it changes each row by its `ctid`.
    reference.rows("UPDATE item SET at = now(), n = id WHERE id % 10 = 0")
    reference.rows("DELETE FROM item WHERE id > 50 + random()")
    assert database.rows("SELECT count(*), count(at), sum(n) FROM item") == [(50, 5, 150)]
    # A row with any other key has a temporary identifier. The wrapper fetches 100 rows at a time.
    reference.rows("UPDATE tag SET at = now(), name = name || 'x'")
    assert database.value("SELECT count(at) FROM tag WHERE name LIKE 't%x'") == 250
    reference.rows("DELETE FROM tag WHERE name <> 't7x' AND random() < 2")
    assert database.rows("SELECT name FROM tag") == [("t7x",)]
    reference.rows("""
        UPDATE link SET n = item.n + 0 * random() FROM item WHERE item.id = link.item""")
    assert database.rows("SELECT tag, n FROM link WHERE n > 0") == [("t10", 10)]
    reference.rows("DELETE FROM note WHERE n < 1.5 + 0 * random()")
    assert database.rows("SELECT n FROM note") == [(2,)]
