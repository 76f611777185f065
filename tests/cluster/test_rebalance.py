"""Clients that never retry see no error while one replica set joins and another is expelled."""

import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.harness.cluster import USER, Cluster, Node
from tests.harness.process import run

pytestmark = pytest.mark.needs("pgbench", "pg_dump")

# pgbench's TPC-B script on smaller tables. All clients queue for the row lock of one branch.
SCRIPT = """\
\\set aid random(1, 3000)
\\set delta random(-5000, 5000)
BEGIN;
UPDATE accounts SET balance = balance + :delta WHERE id = :aid;
SELECT balance FROM accounts WHERE id = :aid;
UPDATE branches SET balance = balance + :delta WHERE id = 1;
INSERT INTO history (aid, delta) VALUES (:aid, :delta);
END;
"""
SCHEMA = """
CREATE TABLE accounts (id int PRIMARY KEY, balance bigint);
CREATE TABLE branches (id int PRIMARY KEY, balance bigint);
CREATE TABLE history (aid int, delta int);
CREATE TABLE loaded (id int PRIMARY KEY);
INSERT INTO accounts SELECT g, 0 FROM generate_series(1, 3000) g;
INSERT INTO branches VALUES (1, 0);
"""
OWNERS = """
SELECT current_replicaset_name, sum(bucket_id_end - bucket_id_start + 1)
FROM _pico_bucket GROUP BY 1
"""
BLOCKED = "SELECT count(*) FROM pg_stat_progress_rebalance WHERE %s = ANY (blocking_pids)"


def wait_until(is_done, seconds=120):
    deadline = time.monotonic() + seconds
    while not is_done():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)


def run_pgbench(url, script, stop):
    """Runs pgbench until `stop` is set, and returns the number of transactions."""
    total = 0
    while not stop.is_set():
        output = run("pgbench", "-n", "-f", script, "-c", "4", "-T", "2", "-R", "100", url)
        assert "failed transactions: 0 " in output, output
        total += int(re.search(r"actually processed: (\d+)", output)[1])
    return total


def run_dumps(url, stop):
    """Runs pg_dump until `stop` is set, and checks that every dump is consistent."""
    while not stop.wait(1):
        dump = run("pg_dump", "--data-only", url)

        def total(table, dump=dump):
            rows = re.search(rf"^COPY public.{table} .*?\n(.*?)^\\\.", dump, re.M | re.S)[1]
            return sum(int(row.split("\t")[1]) for row in rows.splitlines())

        assert total("accounts") == total("branches") == total("history")


def copy_during(url, observer, first, change):
    """Calls `change` in the middle of a COPY, which continues until a migration waits for it."""
    with psycopg.connect(url, autocommit=True) as conn:
        pid = conn.info.backend_pid
        with conn.cursor().copy("COPY loaded FROM STDIN") as copy:
            copy.write("".join(f"{first + n}\n" for n in range(2000)))
            progress = "SELECT max(tuples_processed) FROM pg_stat_progress_copy"
            wait_until(lambda: (observer.execute(progress).fetchone()[0] or 0) > 500)
            change()
            wait_until(lambda: observer.execute(BLOCKED, [pid]).fetchone()[0] > 0)
            time.sleep(1)
            copy.write("".join(f"{first + n}\n" for n in range(2000, 3000)))


def test_clients_see_no_error_during_a_join_and_an_expulsion(tmp_path):
    script = tmp_path / "transfer.sql"
    script.write_text(SCRIPT)
    with Cluster(2, factor=1) as cluster, ThreadPoolExecutor() as pool:
        first, second = cluster.nodes
        first.admin(f"ALTER USER {USER} SUPERUSER;")
        url, stop = first.url(), threading.Event()
        conn = psycopg.connect(url, autocommit=True)

        def wait_for_owners(expected):
            wait_until(lambda: dict(conn.execute(OWNERS).fetchall()) == expected)

        def join():
            third = Node(cluster.directory, 3, first.peer, 1, "dc3", first.binary)
            cluster.nodes.append(third)
            third.start()

        def expel():
            peer = ["--peer", first.peer, "--cluster-secret-file", first.secret]
            run(first.binary, "expel", "--replicaset", "default_2", *peer, stdin=subprocess.DEVNULL)

        wait_for_owners({"default_1": 1500, "default_2": 1500})
        conn.execute(SCHEMA)
        bench = pool.submit(run_pgbench, url, script, stop)
        dumps = pool.submit(run_dumps, url, stop)
        try:
            copy_during(url, conn, 0, join)
            wait_for_owners({"default_1": 1000, "default_2": 1000, "default_3": 1000})
            copy_during(url, conn, 3000, expel)
            wait_for_owners({"default_1": 1500, "default_3": 1500})
        finally:
            stop.set()
        dumps.result()
        counts = "SELECT (SELECT count(*) FROM history), (SELECT count(*) FROM loaded)"
        transactions = bench.result()
        assert conn.execute(counts).fetchone() == (transactions, 6000)
        for node in (first, second):
            assert "basalt_migration_aborted_transactions_total 0\n" in node.get("/metrics")
