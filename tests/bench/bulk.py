"""Read latency during bulk statements, and crash recovery time, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.bulk [--rows 1000000] [--updates 2400000]

Loads a table in statements of 100,000 rows, then updates and deletes all rows with one statement
each, while another client reads rows by key. Prints the duration of each step and the read latency
(median, 99th percentile and maximum) for PostgreSQL, one instance and three instances. Finally,
kills a server after many updates and measures the time until it accepts writes again.
"""

import argparse
import multiprocessing
import pathlib
import re
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.request

import psycopg

from tests.bench.servers import BINARY, Postgres
from tests.harness.cluster import Cluster

STEP = 100_000


def read_rows(url, ready, stop, results):
    """Reads rows by key until stopped, then queues the sorted latencies in milliseconds."""
    elapsed = []
    with psycopg.connect(url, autocommit=True, prepare_threshold=0) as db:
        key = 0
        while not stop.is_set():
            key = key % 1000 + 1
            started = time.perf_counter()
            db.execute("SELECT v FROM probe WHERE id = %s", (key,)).fetchone()
            elapsed.append((time.perf_counter() - started) * 1000)
            ready.set()
            time.sleep(0.0005)
    results.put(sorted(elapsed))


def measure_step(name, step, url, work):
    """Runs `work` with a concurrent reader, and prints its duration and the read latencies."""
    ready, stop, results = multiprocessing.Event(), multiprocessing.Event(), multiprocessing.Queue()
    reader = multiprocessing.Process(target=read_rows, args=(url, ready, stop, results))
    reader.start()
    ready.wait(30)
    started = time.perf_counter()
    work()
    seconds = time.perf_counter() - started
    stop.set()
    elapsed = results.get(timeout=60)
    reader.join(10)
    p50, p99 = elapsed[len(elapsed) // 2], elapsed[len(elapsed) * 99 // 100]
    print(
        f"{name:12} {step:24} {seconds:8.1f} s   reads {len(elapsed):7}   "
        f"ms {p50:7.2f} {p99:7.2f} {elapsed[-1]:7.1f}",
        flush=True,
    )


def bulk(name, url, rows):
    with psycopg.connect(url, autocommit=True) as db:
        db.execute("CREATE TABLE probe (id INT PRIMARY KEY, v INT)")
        db.execute("INSERT INTO probe SELECT g, g FROM generate_series(1, 1000) g")
        db.execute("CREATE TABLE kv (id INT PRIMARY KEY, n INT, pad TEXT)")

        def load():
            for first in range(1, rows + 1, STEP):
                last = min(first + STEP - 1, rows)
                db.execute(
                    f"INSERT INTO kv SELECT g, 0, repeat('x', 100) "
                    f"FROM generate_series({first}, {last}) g"
                )

        def change(sql):
            count = db.execute(sql).rowcount
            assert count == rows, f"{sql}: {count} of {rows} rows"

        measure_step(name, f"load {rows}", url, load)
        measure_step(name, f"update {rows}", url, lambda: change("UPDATE kv SET n = n + 1"))
        measure_step(name, f"delete {rows}", url, lambda: change("DELETE FROM kv"))


def apply_updates(url, updates):
    with psycopg.connect(url, autocommit=True) as db:
        db.execute("CREATE TABLE hot (id INT PRIMARY KEY, n INT)")
        db.execute(f"INSERT INTO hot SELECT g, 0 FROM generate_series(1, {STEP}) g")
        for _ in range(updates // STEP):
            db.execute("UPDATE hot SET n = n + 1")


def seconds_until_writable(url, started, server=None):
    while True:
        if server and server.process.poll() is not None:
            # PostgreSQL refuses to start until its old backends have exited.
            server.resume()
        try:
            with psycopg.connect(url, connect_timeout=2, autocommit=True) as db:
                db.execute("UPDATE hot SET n = n + 1 WHERE id = 1")
                return time.perf_counter() - started
        except psycopg.Error:
            time.sleep(0.01)


def elections(cluster):
    won = re.compile(r'^basalt_raft_elections_won_total\{[^}]*group="1"[^}]*\} (\d+)', re.M)
    return sum(int(n) for node in cluster.nodes for n in won.findall(node.get("/metrics")))


def longest_turns(cluster):
    """Formats the longest event loop iteration in milliseconds for each kind of work."""
    turn = re.compile(
        r'^basalt_net_longest_turn_seconds\{[^}]*work="(\w+)"[^}]*\} ([\d.e-]+)', re.M
    )
    longest = {}
    for node in cluster.nodes:
        for work, seconds in turn.findall(node.get("/metrics")):
            longest[work] = max(longest.get(work, 0), float(seconds) * 1000)
    ordered = sorted(longest.items(), key=lambda item: -item[1])
    return ", ".join(f"{work} {elapsed:.1f}" for work, elapsed in ordered if elapsed >= 1)


def seconds_until_live(node, started):
    while True:
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{node.http}/health/live", timeout=1)
            return time.perf_counter() - started
        except OSError:
            time.sleep(0.005)


def basalt(count, args):
    name = f"{count} instance{'s'[: count - 1]}"
    cluster = Cluster(count, binary=BINARY)
    for node in cluster.nodes:
        node.flags = ["--memory", args.memory]
    with cluster:
        node = cluster.nodes[0]
        before = elections(cluster)
        bulk(name, node.url(), args.rows)
        print(
            f"{name:12} leader changes: {elections(cluster) - before}; "
            f"longest event loop iterations, ms: {longest_turns(cluster)}",
            flush=True,
        )
        if count == 1 and args.updates:
            apply_updates(node.url(), args.updates)
            node.kill()
            started = time.perf_counter()
            node.start()
            live = seconds_until_live(node, started)
            print(
                f"{name:12} after SIGKILL: live in {live:.2f} s, "
                f"writes in {seconds_until_writable(node.url(), started):.1f} s",
                flush=True,
            )


def postgres(args):
    directory = pathlib.Path(tempfile.mkdtemp(prefix="basalt-bulk-"))
    server = Postgres("postgres", directory)
    try:
        server.start()
        bulk("postgres", server.url(), args.rows)
        if args.updates:
            apply_updates(server.url(), args.updates)
            subprocess.run(["pkill", "-9", "-P", str(server.process.pid)])
            server.process.send_signal(signal.SIGKILL)
            server.process.wait()
            (directory / "pg/postmaster.pid").unlink()
            started = time.perf_counter()
            server.resume()
            seconds = seconds_until_writable(server.url(), started, server)
            print(f"{'postgres':12} after SIGKILL: writes in {seconds:.1f} s", flush=True)
    finally:
        server.stop()
        shutil.rmtree(directory, ignore_errors=True)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument(
        "--updates",
        type=int,
        default=2_400_000,
        help="row updates before the crash; 0 skips recovery",
    )
    parser.add_argument("--memory", default="4G")
    parser.add_argument("--only", choices=["postgres", "1", "3"], action="append")
    args = parser.parse_args()
    for which in args.only or ["postgres", "1", "3"]:
        postgres(args) if which == "postgres" else basalt(int(which), args)


if __name__ == "__main__":
    main()
