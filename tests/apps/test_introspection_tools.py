"""Tools that read the system catalogs and the statistics views."""

import os
import urllib.request

import pytest

from tests.apps.launch import http_server, run_node
from tests.harness.cluster import free_ports
from tests.harness.optional_dependencies import install_application
from tests.harness.process import run

pytestmark = pytest.mark.optional

SCHEMA = """
    CREATE TABLE author (id serial PRIMARY KEY, name text NOT NULL UNIQUE);
    CREATE TABLE book (id serial PRIMARY KEY, author_id int REFERENCES author, title text);
    CREATE INDEX ON book (author_id);
    CREATE VIEW titles AS SELECT title FROM book;
    CREATE FUNCTION greet(who text DEFAULT 'you') RETURNS text LANGUAGE sql AS $$ SELECT who $$;
    INSERT INTO author (name) VALUES ('Jane')"""

PGCLI = r"""
import sys
from pgcli.pgexecute import PGExecute
from pgspecial.main import PGSpecial

session = PGExecute(dsn=sys.argv[1])
for completions in ["schemata", "tables", "views", "table_columns", "view_columns", "databases",
                    "foreignkeys", "functions", "datatypes", "search_path"]:
    print(completions, list(getattr(session, completions)()))
for command in sys.argv[2:]:
    for _, rows, _, status, _, succeeded, _ in session.run(command, PGSpecial()):
        assert succeeded, (command, status)
        print(command, list(rows or []), status)
"""


def test_pgcli(database):
    database.rows(SCHEMA)
    commands = r"\l+ \dn+ \dt+ \di+ \dv+ \ds+ \df+ \dT+ \du+ \dx \dp \db \dD".split()
    commands += [r"\d+ book", r"\d+ titles", r"\sf greet"]
    output = run(install_application("pgcli") / "python", "-c", PGCLI, database.url(), *commands)
    for detail in ["book_author_id_fkey", "ForeignKey(parentschema='public'", "func_name='greet'"]:
        assert detail in output


@pytest.mark.needs("prometheus-postgres-exporter")
def test_postgres_exporter(database):
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    command = ["prometheus-postgres-exporter", f"--web.listen-address={address}"]
    env = {**os.environ, "DATA_SOURCE_NAME": f"{database.url()}?sslmode=disable"}
    with http_server(command, f"http://{address}/", env=env):
        with urllib.request.urlopen(f"http://{address}/metrics") as response:
            metrics = response.read().decode()
    assert "\npg_up 1\n" in metrics
    assert "\npg_exporter_last_scrape_error 0\n" in metrics
    for name in ["settings_lock_timeout_seconds", "stat_activity_count", "database_size_bytes"]:
        assert f"\npg_{name}" in metrics


@pytest.mark.needs("node", "npm")
def test_postgraphile(database, tmp_path):
    database.rows(SCHEMA)
    database.rows(
        "CREATE FUNCTION author_shout(a author) RETURNS text LANGUAGE sql STABLE "
        "AS $$ SELECT upper(a.name) $$"
    )
    run_node("postgraphile_api", ["postgraphile@5.3.0"], database, tmp_path)
