"""pg_dump and pg_restore, within one server and in both directions between it and PostgreSQL."""

import pathlib
import urllib.parse

import pytest

from tests.harness.postgres import Postgres
from tests.harness.process import run

pytestmark = pytest.mark.needs("psql", "pg_dump")

SCRIPTS = pathlib.Path(__file__).with_name("sql")
SCHEMA = "fleet"
RELATIONS = f"""
    SELECT c.oid::regclass FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE n.nspname = '{SCHEMA}' AND c.relkind IN ('r', 'v', 'm') ORDER BY c.relname"""


def psql(url, *arguments, **options):
    return run("psql", "-XqAt", "-v", "ON_ERROR_STOP=1", *arguments, url, **options).splitlines()


def stable_lines(dump):
    """Returns the lines of a dump except \\restrict and \\unrestrict, which hold a random key."""
    return [line for line in dump.splitlines() if "restrict " not in line]


def test_plain_dump_round_trip(url):
    """Loads a dump written by PostgreSQL and dumps it. Repeating that must give the same dump."""
    owner = urllib.parse.urlsplit(url).username
    dump = (SCRIPTS / "dump.sql").read_text().replace("OWNER TO app", f"OWNER TO {owner}")
    dumps = []
    for _ in range(2):
        psql(url, input=dump)
        dump = run("pg_dump", "--schema=shop", url)
        # Row order is unspecified.
        dumps.append(sorted(stable_lines(dump)))
        psql(url, "-c", "DROP SCHEMA shop CASCADE")
    assert dumps[0] == dumps[1]
    assert any("COPY" in line for line in dumps[0])


def rows(url):
    relations = psql(url, "-c", RELATIONS)
    return [
        f"{name}: {row}" for name in relations for row in sorted(psql(url, "-c", f"TABLE {name}"))
    ]


def definitions(url):
    return stable_lines(run("pg_dump", "--schema-only", f"--schema={SCHEMA}", url))


def copy_schema(source, target, archive):
    run("pg_dump", "--format=custom", f"--schema={SCHEMA}", f"--file={archive}", source)
    run("pg_restore", f"--dbname={target}", archive)


@pytest.fixture
def reference(url):
    """Yields the URL of a PostgreSQL server that has restore.sql loaded."""
    with Postgres() as postgres:
        psql(postgres.url(), "-f", SCRIPTS / "restore.sql")
        yield postgres.url()
    psql(url, "-c", f"DROP SCHEMA IF EXISTS {SCHEMA} CASCADE")


@pytest.mark.needs("pg_restore", "initdb", "pg_ctl")
def test_archive_round_trip_through_postgresql(url, reference, tmp_path):
    archive = tmp_path / "archive"
    original_rows, original_definitions = rows(reference), definitions(reference)
    assert original_rows and original_definitions

    copy_schema(reference, url, archive)
    assert rows(url) == original_rows

    psql(reference, "-c", f"DROP SCHEMA {SCHEMA} CASCADE")
    copy_schema(url, reference, archive)
    assert rows(reference) == original_rows
    assert definitions(reference) == original_definitions

    # Restore the server's own archive over the existing objects.
    run("pg_restore", "--clean", "--if-exists", f"--dbname={url}", archive)
    assert rows(url) == original_rows
    run("pg_restore", "--single-transaction", "--clean", "--if-exists", f"--dbname={url}", archive)
    assert rows(url) == original_rows
