"""Job queues and workflow engines, which keep much of their logic in PL/pgSQL."""

import pytest

from tests.apps.launch import run_node, run_python
from tests.harness.optional_dependencies import install_application
from tests.harness.process import run


def test_procrastinate(database, tmp_path):
    run_python("procrastinate", "procrastinate_jobs", database, tmp_path)
    statuses = "SELECT status::text, count(*) FROM procrastinate_jobs GROUP BY 1 ORDER BY 1"
    assert database.rows(statuses) == [("failed", 1), ("succeeded", 20)]


@pytest.mark.optional
def test_procrastinate_workers(database, tmp_path):
    run_python("procrastinate", "procrastinate_workers", database, tmp_path)
    statuses = "SELECT status::text, attempts, count(*) FROM procrastinate_jobs GROUP BY 1, 2"
    assert database.rows(statuses) == [("succeeded", 1, 1000)]


@pytest.mark.optional
def test_pgqueuer(database, tmp_path):
    pgq, env = install_application("pgqueuer") / "pgq", {"PGDSN": database.url()}
    run(pgq, "install", env=env)
    run(pgq, "upgrade", env=env)
    run_python("pgqueuer", "pgqueuer_jobs", database, tmp_path)
    assert database.value("SELECT count(*) FROM pgqueuer") == 0
    run(pgq, "uninstall", env=env)


@pytest.mark.optional
def test_dbos(database, tmp_path):
    run_python("dbos", "dbos_workflows", database, tmp_path)
    statuses = "SELECT status, count(*) FROM dbos.workflow_status GROUP BY 1"
    assert database.rows(statuses) == [("SUCCESS", 6)]


@pytest.mark.optional
@pytest.mark.needs("node", "npm")
def test_graphile_worker(database, tmp_path):
    run_node("graphile_worker", ["graphile-worker@0.18.1"], database, tmp_path)
    assert database.rows("SELECT task_identifier, attempts FROM graphile_worker.jobs") == [
        ("fail", 1)
    ]


@pytest.mark.optional
@pytest.mark.needs("node", "npm")
def test_pg_boss(database, tmp_path):
    run_node("pg_boss", ["pg-boss@12.45.0"], database, tmp_path)
    states = "SELECT state::text, count(*) FROM pgboss.job WHERE name = 'mail' GROUP BY 1"
    assert database.rows(states) == [("completed", 10)]
