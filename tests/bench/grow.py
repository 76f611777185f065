"""Throughput and latency while a cluster grows and shrinks under load.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.grow [--seconds 20] [--scale 2]

pgbench runs TPC-B on a cluster of two replica sets. A third set joins and receives a third of the
buckets, and is then drained and expelled. Meanwhile, another client checks that the balances of all
tables add up. For each stage, prints the throughput and the latency including retries (median, 99th
percentile and maximum). Also prints the latency of single-row updates, which rarely wait for locks
and so show the pauses that rebalancing causes.
"""

import argparse
import glob
import subprocess
import sys
import threading
import time

import psycopg

from tests.bench.servers import BINARY
from tests.harness.cluster import Cluster, Node

BUCKETS = 3_000
SUMS = """SELECT
    (SELECT sum(abalance) FROM pgbench_accounts),
    (SELECT sum(tbalance) FROM pgbench_tellers),
    (SELECT sum(bbalance) FROM pgbench_branches),
    (SELECT coalesce(sum(delta), 0) FROM pgbench_history)"""
ONE_ROW = """\\set aid random(1, 100000)
UPDATE pgbench_accounts SET bid = bid WHERE aid = :aid;
\\sleep 2 ms
"""


class Checker(threading.Thread):
    """A thread that checks that all tables have the same total balance in every snapshot."""

    def __init__(self, url):
        super().__init__(daemon=True)
        self.url, self.stop, self.sums, self.inconsistent = url, threading.Event(), 0, []

    def run(self):
        with psycopg.connect(self.url, autocommit=True) as db:
            while not self.stop.is_set():
                try:
                    sums = db.execute(SUMS).fetchone()
                except psycopg.errors.SerializationFailure:
                    continue
                self.sums += 1
                if len(set(sums)) > 1:
                    self.inconsistent.append(sums)


def pgbench(node, log, *options):
    command = [
        "pgbench", "-n", "-T", "600", "--max-tries=1000", "-l", f"--log-prefix={log}", *options,
        node.url(),
    ]  # fmt: skip
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def buckets(node):
    """Returns the sorted bucket counts of the replica sets, excluding buckets in transit."""
    rows = node.value(
        "SELECT string_agg(n::text, ' ') "
        "FROM (SELECT sum(bucket_id_end - bucket_id_start + 1) n "
        "FROM _pico_bucket WHERE state = 'active' GROUP BY current_replicaset_name) s"
    )
    return sorted(int(n) for n in (rows or "0").split())


def wait_for_shares(node, sets, seconds=120):
    started = time.monotonic()
    while buckets(node) != [BUCKETS // sets] * sets:
        if time.monotonic() > started + seconds:
            sys.exit(f"buckets were not rebalanced over {sets} replica sets: {buckets(node)}")
        time.sleep(0.2)
    return time.monotonic() - started


def expel(cluster, nodes):
    """Expels the replica set of `nodes` and waits for them to exit."""
    first = cluster.nodes[0]
    name = first.value(
        "SELECT i.replicaset_name FROM _pico_instance i "
        "JOIN _pico_peer_address a ON a.raft_id = i.raft_id "
        f"WHERE a.address = '127.0.0.1:{nodes[0].port}' "
        "AND a.connection_type = 'iproto'"
    )
    done = subprocess.run(
        [
            BINARY, "expel", "--replicaset", name, "--peer", f"127.0.0.1:{first.port}",
            "--cluster-secret-file", first.secret,
        ],
        capture_output=True,
        text=True,
    )  # fmt: skip
    if done.returncode != 0:
        sys.exit(f"expel: {done.stdout}{done.stderr}")
    for node in nodes:
        node.process.wait(120)


def latencies(log, started, ended):
    """Returns the sorted latencies, in milliseconds, of transactions that ended in an interval."""
    elapsed = []
    for file in glob.glob(f"{log}*"):
        for line in open(file):
            if not line.endswith("\n"):  # Truncated when pgbench was terminated.
                continue
            _, _, micros, _, seconds, part, *_ = line.split()
            if started <= int(seconds) + int(part) / 1e6 < ended:
                elapsed.append(int(micros) / 1_000)
    return sorted(elapsed)


def percentiles(elapsed):
    p50, p99 = elapsed[len(elapsed) // 2], elapsed[len(elapsed) * 99 // 100]
    return f"{p50:7.1f} {p99:7.1f} {elapsed[-1]:7.1f}"


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--seconds", type=int, default=20, help="duration of each steady stage")
    parser.add_argument("--scale", type=int, default=2)
    args = parser.parse_args()
    with Cluster(6, 3, binary=BINARY) as cluster:
        first = cluster.nodes[0]
        wait_for_shares(first, 2)
        subprocess.run(
            ["pgbench", "-i", "-q", "-s", str(args.scale), first.url()],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        log = cluster.directory / "pgbench"
        log.mkdir()
        (log / "script.sql").write_text(ONE_ROW)
        running = [
            pgbench(node, log / f"tpcb{k}", "-c", "2")
            for k, node in enumerate(cluster.nodes[1:6:2])
        ]
        running.append(pgbench(cluster.nodes[2], log / "row", "-f", log / "script.sql"))
        checker = Checker(cluster.nodes[4].url())
        checker.start()
        stages = [("two replica sets", time.time())]
        time.sleep(args.seconds)
        stages.append(("a third set joins", time.time()))
        for k in range(7, 10):
            cluster.nodes.append(
                Node(cluster.directory, k, f"127.0.0.1:{first.port}", 3, f"dc{k}", BINARY)
            )
            cluster.nodes[-1].start()
        wait_for_shares(first, 3)
        stages.append(("three replica sets", time.time()))
        time.sleep(args.seconds)
        stages.append(("the third is expelled", time.time()))
        expel(cluster, cluster.nodes[6:])
        stages.append(("two replica sets", time.time()))
        time.sleep(args.seconds)
        stages.append(("", time.time()))
        checker.stop.set()
        checker.join(30)
        errors = []
        for bench in running:
            bench.terminate()
            errors += [
                line
                for line in bench.communicate()[0].splitlines()
                if "error" in line or "FATAL" in line
            ]
        shares = buckets(first)
        for (name, started), (_, ended) in zip(stages, stages[1:]):
            elapsed, paused = (latencies(log / kind, started, ended) for kind in ("tpcb", "row"))
            rate = len(elapsed) / (ended - started)
            print(
                f"{name:22} {ended - started:6.1f} s  {rate:7.0f} per second   "
                f"ms {percentiles(elapsed)}   "
                f"one row {percentiles(paused)}"
            )
        print(
            f"final buckets: {shares}; {checker.sums} sums, "
            f"{len(checker.inconsistent)} inconsistent; {len(errors)} errors"
        )
        for problem in (errors + checker.inconsistent)[:10]:
            print(problem)
        return (
            1
            if errors or checker.inconsistent or checker.sums == 0 or shares != [BUCKETS // 2] * 2
            else 0
        )


if __name__ == "__main__":
    sys.exit(main())
