"""pgbench's initialization and its built-in scripts."""

import pytest

from tests.harness.process import run

pytestmark = pytest.mark.needs("pgbench", "psql")


@pytest.fixture(scope="module", autouse=True)
def tables(url):
    run("pgbench", "-i", "-s", "1", url)
    yield
    tables = "pgbench_accounts, pgbench_branches, pgbench_history, pgbench_tellers"
    run("psql", "-X", "-q", "-c", f"DROP TABLE {tables}", url)


def test_initialization(url):
    assert run("psql", "-XAtc", "SELECT count(*) FROM pgbench_accounts", url) == "100000\n"


@pytest.mark.parametrize("protocol", ["simple", "prepared"])
@pytest.mark.parametrize("script", ["tpcb-like", "simple-update", "select-only"])
def test_script(url, script, protocol):
    assert "processed: 20/20" in run(
        "pgbench", "-b", script, "-M", protocol, "-c", "2", "-t", "10", url
    )
