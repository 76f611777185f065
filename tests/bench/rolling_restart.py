"""The retries and the longest transaction during a rolling restart under load.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.rolling_restart [--seconds 40]

`basalt bench tpcb` runs through the Rust driver on three replica sets of three. The first run is a
baseline. During the second, each instance is stopped with SIGTERM and started again. The targets
are no failed or retried transaction, and none that takes more than 250 ms. Meanwhile, a
plain pool of psycopg connections runs transactions, and may lose only connections that are idle.
"""

import argparse
import collections
import json
import random
import subprocess
import sys
import threading
import time

import psycopg

from tests.bench.servers import BINARY
from tests.harness.cluster import Cluster

PAUSE_MAX_MS = 250
WARMUP_SECONDS = 2
POOL_SIZE = 6


def bench(cluster, *arguments):
    """Starts `basalt bench tpcb`, and returns the process."""
    command = [BINARY, "bench", "tpcb", cluster.nodes[0].url(), "--json", "--clients=8"]
    return subprocess.Popen([*command, *arguments], stdout=subprocess.PIPE, text=True)


def report_of(process):
    output, _ = process.communicate()
    if process.returncode != 0:
        sys.exit("basalt bench has failed")
    return json.loads(output)


def describe(label, total):
    print(
        f"{label}: {total['count']} transactions, {total['retries']} retries, "
        f"{total['unknown_outcomes']} unknown outcomes, longest {total['max_ms']:.0f} ms"
    )


def use_plain_connection(cluster, number, load, counts):
    """Runs transactions on any instance while the process `load` runs, and counts outcomes."""
    while load.poll() is None:
        try:
            db = psycopg.connect(random.choice(cluster.nodes).url(), autocommit=True)
        except psycopg.OperationalError:
            time.sleep(0.05)
            continue
        while load.poll() is None:
            outcome = "closed while idle"
            try:
                db.execute("BEGIN")
                outcome = "failed"
                for key in range(3):
                    db.execute("UPDATE pool SET n = n + 1 WHERE id = %s", [3 * number + key])
                    time.sleep(0.02)
                db.execute("COMMIT")
            except psycopg.Error as error:
                if outcome == "failed":
                    print(f"a plain transaction has failed with {error.sqlstate}: {error}")
                counts[outcome] += 1
                break
            counts["committed"] += 1
            time.sleep(0.02)
        db.close()


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=int, default=40, help="the length of each run")
    seconds = parser.parse_args().seconds
    run = ["--steps=run,check", f"--seconds={seconds}", f"--warmup={WARMUP_SECONDS}"]
    with Cluster(9, factor=3, data_centers=3, binary=BINARY) as cluster:
        cluster.wait_balanced()
        report_of(bench(cluster, "--steps=load", "--branches=24", "--accounts=1000"))
        describe("baseline", report_of(bench(cluster, *run))["run"]["total"])
        with psycopg.connect(cluster.nodes[0].url()) as db:
            db.execute("CREATE TABLE pool (id int PRIMARY KEY, n int) DISTRIBUTED BY (id)")
            db.execute("INSERT INTO pool SELECT g, 0 FROM generate_series(0, 99) g")
        load = bench(cluster, *run)
        counts = [collections.Counter() for _ in range(POOL_SIZE)]
        pool = [
            threading.Thread(target=use_plain_connection, args=(cluster, number, load, own))
            for number, own in enumerate(counts)
        ]
        for thread in pool:
            thread.start()
        end = time.monotonic() + WARMUP_SECONDS + seconds
        time.sleep(WARMUP_SECONDS + 1)
        for node in cluster.nodes:
            node.stop()
            node.start()
            node.wait_ready()
        is_complete = time.monotonic() < end
        total = report_of(load)["run"]["total"]
        for thread in pool:
            thread.join()
    describe("rolling restart", total)
    plain = sum(counts, collections.Counter())
    outcomes = ("committed", "failed", "closed while idle")
    print("plain pool:", ", ".join(f"{plain[outcome]} {outcome}" for outcome in outcomes))
    if not is_complete:
        sys.exit("the load ended before the restarts: raise --seconds")
    errors = total["retries"] + total["unknown_outcomes"] + plain["failed"]
    if errors or total["max_ms"] > PAUSE_MAX_MS:
        sys.exit("a target is missed")


if __name__ == "__main__":
    main()
