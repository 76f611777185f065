#!/usr/bin/env python3
"""Bulk statements and recovery: what other clients notice of them, beside PostgreSQL in the same run.

Loads a table by statements of 100,000 rows, updates all of it by one statement and deletes all of it by one,
while another client reads rows by their key. Then updates many rows, kills the server with SIGKILL, and takes the
time until it answers again.

    cargo build --profile dist -p basalt-server && python3 tests/clients/run.py psycopg
    target/venv/bin/python tests/bench/bulk.py [--rows 1000000] [--updates 2400000]

Prints for one instance, for three and for PostgreSQL: seconds a step took, and the milliseconds a read took
meanwhile (median, 99th percentile, maximum). Everything runs on loopback in a temporary folder.
"""

import argparse
import multiprocessing
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request

import psycopg

HERE = pathlib.Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent / "clients")]

from servers import Postgres  # noqa: E402
from cluster import Cluster  # noqa: E402

STEP = 100_000


def read_rows(url, ready, stop, answers):
    """Reads one of the first rows again and again; hands over how long each answer took, in milliseconds."""
    took = []
    with psycopg.connect(url, autocommit=True, prepare_threshold=0) as db:
        key = 0
        while not stop.is_set():
            key = key % 1000 + 1
            begun = time.perf_counter()
            db.execute("SELECT v FROM kept WHERE id = %s", (key,)).fetchone()
            took.append((time.perf_counter() - begun) * 1000)
            ready.set()
            time.sleep(0.0005)
    answers.put(sorted(took))


def watched(name, step, url, work):
    """Does some work while another client reads, and prints what both saw."""
    ready, stop, answers = multiprocessing.Event(), multiprocessing.Event(), multiprocessing.Queue()
    reader = multiprocessing.Process(target=read_rows, args=(url, ready, stop, answers))
    reader.start()
    ready.wait(30)
    begun = time.perf_counter()
    work()
    seconds = time.perf_counter() - begun
    stop.set()
    took = answers.get(timeout=60)
    reader.join(10)
    p50, p99 = took[len(took) // 2], took[len(took) * 99 // 100]
    print(f"{name:12} {step:24} {seconds:8.1f} s   reads {len(took):7}   ms {p50:7.2f} {p99:7.2f} {took[-1]:7.1f}", flush=True)


def bulk(name, url, rows):
    with psycopg.connect(url, autocommit=True) as db:
        db.execute("CREATE TABLE kept (id INT PRIMARY KEY, v INT)")
        db.execute("INSERT INTO kept SELECT g, g FROM generate_series(1, 1000) g")
        db.execute("CREATE TABLE kv (id INT PRIMARY KEY, n INT, pad TEXT)")

        def load():
            for first in range(1, rows + 1, STEP):
                last = min(first + STEP - 1, rows)
                db.execute(f"INSERT INTO kv SELECT g, 0, repeat('x', 100) FROM generate_series({first}, {last}) g")

        def change(sql):
            count = db.execute(sql).rowcount
            assert count == rows, f"{sql}: {count} of {rows} rows"

        watched(name, f"load {rows}", url, load)
        watched(name, f"update {rows}", url, lambda: change("UPDATE kv SET n = n + 1"))
        watched(name, f"delete {rows}", url, lambda: change("DELETE FROM kv"))


def updated(url, updates):
    with psycopg.connect(url, autocommit=True) as db:
        db.execute("CREATE TABLE hot (id INT PRIMARY KEY, n INT)")
        db.execute(f"INSERT INTO hot SELECT g, 0 FROM generate_series(1, {STEP}) g")
        for _ in range(updates // STEP):
            db.execute("UPDATE hot SET n = n + 1")


def answers_again(url, begun, server=None):
    while True:
        if server and server.process.poll() is not None:
            # It refuses to start while processes of before are still on their way out.
            server.resume()
        try:
            with psycopg.connect(url, connect_timeout=2, autocommit=True) as db:
                db.execute("UPDATE hot SET n = n + 1 WHERE id = 1")
                return time.perf_counter() - begun
        except psycopg.Error:
            time.sleep(0.01)


def elections(cluster):
    won = re.compile(r'^basalt_raft_elections_won_total\{[^}]*group="1"[^}]*\} (\d+)', re.M)
    return sum(int(n) for node in cluster.nodes for n in won.findall(node.get("/metrics")))


def longest_turns(cluster):
    """The longest turns of all instances so far, by the work that took most of each, in milliseconds."""
    turn = re.compile(r'^basalt_net_longest_turn_seconds\{[^}]*work="(\w+)"[^}]*\} ([\d.e-]+)', re.M)
    longest = {}
    for node in cluster.nodes:
        for work, seconds in turn.findall(node.get("/metrics")):
            longest[work] = max(longest.get(work, 0), float(seconds) * 1000)
    ordered = sorted(longest.items(), key=lambda item: -item[1])
    return ", ".join(f"{work} {took:.1f}" for work, took in ordered if took >= 1)


def live_again(node, begun):
    while True:
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{node.http}/health/live", timeout=1)
            return time.perf_counter() - begun
        except OSError:
            time.sleep(0.005)


def basalt(count, args):
    name = f"{count} instance{'s'[:count - 1]}"
    cluster = Cluster(count)
    for node in cluster.nodes:
        node.flags = ["--memory", args.memory]
    with cluster:
        node = cluster.nodes[0]
        before = elections(cluster)
        bulk(name, node.url(), args.rows)
        print(f"{name:12} changes of leader: {elections(cluster) - before}; longest turns, ms: {longest_turns(cluster)}", flush=True)
        if count == 1 and args.updates:
            updated(node.url(), args.updates)
            node.kill()
            begun = time.perf_counter()
            node.start()
            live = live_again(node, begun)
            print(f"{name:12} after SIGKILL: live in {live:.2f} s, writes in {answers_again(node.url(), begun):.1f} s", flush=True)


def postgres(args):
    folder = pathlib.Path(tempfile.mkdtemp(prefix="basalt-bulk-"))
    server = Postgres("postgres", folder)
    try:
        server.start()
        bulk("postgres", server.url(), args.rows)
        if args.updates:
            updated(server.url(), args.updates)
            subprocess.run(["pkill", "-9", "-P", str(server.process.pid)])
            server.process.send_signal(signal.SIGKILL)
            server.process.wait()
            (folder / "pg/postmaster.pid").unlink()
            begun = time.perf_counter()
            server.resume()
            print(f"{'postgres':12} after SIGKILL: writes in {answers_again(server.url(), begun, server):.1f} s", flush=True)
    finally:
        server.stop()
        shutil.rmtree(folder, ignore_errors=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--updates", type=int, default=2_400_000, help="before the kill; 0 for none")
    parser.add_argument("--memory", default="4G")
    parser.add_argument("--only", choices=["postgres", "1", "3"], action="append")
    args = parser.parse_args()
    for which in args.only or ["postgres", "1", "3"]:
        postgres(args) if which == "postgres" else basalt(int(which), args)


if __name__ == "__main__":
    main()
