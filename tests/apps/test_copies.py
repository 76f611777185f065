"""Tools that copy tables, and rely on the order of `ctid` or of positions in the change stream."""

import os

import pytest

from tests.apps.launch import PROGRAMS, run_python
from tests.harness.optional_dependencies import CACHE
from tests.harness.process import run

pytestmark = pytest.mark.optional

# dlt's sources are not published as packages. `DLT_SOURCES` can name a mirror.
DLT_SOURCES = os.environ.get("DLT_SOURCES", "https://github.com/dlt-hub/verified-sources.git")
DLT_SOURCES_COMMIT = "3957506893a7da821dbcc6acd51c7ca4475d1f53"


@pytest.fixture
def tables(database):
    """Creates the tables of keys.sql, and returns their names."""
    database.rows((PROGRAMS / "keys.sql").read_text())
    names = database.rows("SELECT tablename FROM pg_tables WHERE schemaname = 'public'")
    return {name for (name,) in names}


def test_duckdb(database, tables, tmp_path):
    assert set(run_python("dlt", "duckdb_copy", database, tmp_path).split()) == tables


@pytest.mark.needs("git")
def test_dlt(database, tables, tmp_path, monkeypatch):
    checkout = CACHE / "apps" / f"dlt-sources-{DLT_SOURCES_COMMIT}"
    if not (checkout / "sources").exists():
        run("git", "init", "--quiet", checkout)
        run("git", "-C", checkout, "fetch", "--depth=1", DLT_SOURCES, DLT_SOURCES_COMMIT)
        run("git", "-C", checkout, "checkout", "FETCH_HEAD", "--", "sources/pg_replication")
    monkeypatch.setenv("PYTHONPATH", str(checkout / "sources"))
    copied = run_python("dlt", "dlt_copy", database, tmp_path).split()
    assert set(copied) == tables - {"by_nothing"}
