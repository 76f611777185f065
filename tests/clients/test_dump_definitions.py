"""Dumps restore definitions with their meaning, although pg_dump clears the search path."""

import pathlib

import pytest

from tests.harness.cluster import PASSWORD, Cluster
from tests.harness.process import run

pytestmark = pytest.mark.needs("psql", "pg_dump", "pg_restore")

DEFINITIONS = pathlib.Path(__file__).with_name("sql") / "definitions.sql"
CHECKS = """
SET search_path = shop;
SELECT * FROM ids, counted;
SELECT id, code FROM first_reader;
SELECT count(*), sum(n) FROM no_columns, only_generated;
SELECT nextval('unused');
INSERT INTO job DEFAULT VALUES RETURNING *;
CALL add_twice(2);
SELECT sum(n), (SELECT describe(job, 'x') FROM job WHERE id = 1) FROM tally;
INSERT INTO ticket VALUES (1, 8) ON CONFLICT (id) DO NOTHING;
SELECT ticket.*, reloptions FROM ticket, pg_class WHERE relname = 'ticket';
"""
EXPECTED = ["1|2020-02-01|1|1", "1|j1", "3|21", "1", "2|j3|4|new|{new}|2020-02-14|40", "35|j1x2"]
EXPECTED += ["1|7|{distributed_by=tenant}"]
TICKETS = """
CREATE TABLE shop.ticket (id int PRIMARY KEY, tenant int) DISTRIBUTED BY (tenant);
INSERT INTO shop.ticket VALUES (1, 7);
"""


def psql(url, script):
    return run("psql", "-XqAt", "-v", "ON_ERROR_STOP=1", url, input=script).splitlines()


@pytest.mark.parametrize("replica_sets", [1, 3])
def test_definitions_survive_a_dump(replica_sets, tmp_path):
    with Cluster(replica_sets, factor=1) as cluster:
        cluster.nodes[0].admin(f"ALTER ROLE admin PASSWORD '{PASSWORD}';\n")
        cluster.wait_balanced()
        url = f"postgresql://admin:{PASSWORD}@127.0.0.1:{cluster.nodes[-1].pg}/basalt"
        psql(url, DEFINITIONS.read_text() + TICKETS)
        run("pg_dump", "--format=directory", "--jobs=2", "--file", tmp_path / "dump", url)
        psql(url, "CREATE DATABASE copy TEMPLATE basalt")
        assert psql(url, CHECKS) == EXPECTED
        assert psql(url.replace("/basalt", "/copy"), CHECKS) == EXPECTED

        for jobs in "1", "2":
            restore = ["--clean", "--exit-on-error", "--jobs", jobs, "--dbname", url]
            run("pg_restore", *restore, tmp_path / "dump")
            assert psql(url, CHECKS) == EXPECTED
