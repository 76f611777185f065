"""Clients that never retry see no error at the default isolation level."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.harness.cluster import USER, Cluster
from tests.harness.process import run

pytestmark = pytest.mark.needs("pgbench")

READ_AND_WRITE_BACK = """\
\\set id random(1, 10)
BEGIN;
{read} \\gset
UPDATE counter SET v = :v + 1 WHERE id = :id;
END;
"""
# Each read has its number of transactions per client.
READS = {
    "row": ("SELECT v FROM counter WHERE id = :id", 1000),
    "range": (
        "SELECT sum(v), min(v) FILTER (WHERE id = :id) AS v FROM counter"
        " WHERE id BETWEEN :id - 1 AND :id + 1",
        100,
    ),
}
TOTALS = """
SELECT count(*), sum(delta) = ALL (ARRAY[
    (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(bbalance) FROM pgbench_branches)])
FROM pgbench_history
"""


def pgbench(url, *arguments):
    """Returns the numbers of committed and of failed transactions."""
    output = run("pgbench", "-n", *arguments, url)
    return [
        int(re.search(rf"{of}: (\d+)", output)[1]) for of in ("processed", "failed transactions")
    ]


def test_kill_of_the_leader_fails_no_transaction(cluster):
    leader = cluster.leader()
    urls = [node.url() for node in cluster.nodes if node is not leader]
    run("pgbench", "-i", "-q", leader.url())
    with ThreadPoolExecutor() as pool, psycopg.connect(urls[0], autocommit=True) as conn:
        runs = [
            pool.submit(pgbench, url, "-M", mode, "-c", "4", "-t", "500")
            for url, mode in zip(urls, ["simple", "prepared"], strict=True)
        ]
        while conn.execute("SELECT count(*) < 200 FROM pgbench_history").fetchone()[0]:
            assert not any(each.done() for each in runs)
            time.sleep(0.01)
        leader.kill()
        assert [each.result() for each in runs] == [[2000, 0]] * 2
        assert conn.execute(TOTALS).fetchone() == (4000, True)
        assert conn.execute("SELECT sum(replays) FROM basalt_stat_conflicts").fetchone()[0] > 0


@pytest.mark.parametrize("replica_sets", [1, 3])
def test_contested_rows_lose_no_update(replica_sets, tmp_path):
    script = tmp_path / "increment.sql"
    with Cluster(replica_sets, factor=1) as cluster:
        cluster.wait_balanced()
        url = cluster.nodes[0].url()
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute("CREATE TABLE counter (id int PRIMARY KEY, v int)")
            conn.execute("INSERT INTO counter SELECT g, 0 FROM generate_series(1, 10) g")
            for name, (read, count) in READS.items():
                conn.execute("UPDATE counter SET v = 0")
                script.write_text(READ_AND_WRITE_BACK.format(read=read))
                committed, failed = pgbench(url, "-f", script, "-c", "8", "-t", str(count))
                print(f"{name}: {committed} committed, {failed} failed")
                assert conn.execute("SELECT sum(v) FROM counter").fetchone() == (committed,)
                # Only the first readers of a range, from which the instance learns, can fail.
                assert failed < (8 if name == "range" else 1)


def test_conflict_names_its_table_in_another_database(cluster):
    node = cluster.leader()
    node.admin(f"CREATE DATABASE shop OWNER {USER};")
    with (
        psycopg.connect(node.url(), dbname="shop") as first,
        psycopg.connect(node.url(), dbname="shop", autocommit=True) as second,
        psycopg.connect(node.url(), autocommit=True) as viewer,
    ):
        second.execute("CREATE TABLE stock AS SELECT 1 AS n")
        first.execute("SELECT n > 0 FROM stock")
        second.execute("UPDATE stock SET n = 2")
        first.execute("UPDATE stock SET n = n - 1")
        first.commit()
        conflicts = viewer.execute("SELECT relname, replays FROM basalt_stat_conflicts").fetchall()
        assert conflicts == [("stock", 1)]
