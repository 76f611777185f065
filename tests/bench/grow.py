#!/usr/bin/env python3
"""A cluster that grows and shrinks under load: what pgbench's clients notice of it.

    cargo build --profile dist -p basalt-server && python3 tests/clients/run.py psycopg
    target/venv/bin/python tests/bench/grow.py [--seconds 20] [--scale 2]

Six instances hold two replica sets. While pgbench runs TPC-B on three of them, three more instances join and take a
third of the buckets; then their replica set is expelled, which empties it first. Another client adds up the
money of each table again and again, all in one statement. For each stage it prints the transactions a second and how
many milliseconds one took, tries that ended in 40001 included (median, 99th percentile, maximum); then the same of a
client that updates single rows: as it waits for no lock, that is the pause of a statement.
"""

import argparse
import glob
import subprocess
import sys
import threading
import time
import pathlib

import psycopg

HERE = pathlib.Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent / "clients")]

from servers import BINARY  # noqa: E402
from cluster import Cluster, Node  # noqa: E402

BUCKETS = 3_000
SUMS = """SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
    (SELECT sum(bbalance) FROM pgbench_branches), (SELECT coalesce(sum(delta), 0) FROM pgbench_history)"""
ONE_ROW = "\\set aid random(1, 100000)\nUPDATE pgbench_accounts SET bid = bid WHERE aid = :aid;\n\\sleep 2 ms\n"


class Checker(threading.Thread):
    """Adds up the money, which is the same in each table at every moment."""

    def __init__(self, url):
        super().__init__(daemon=True)
        self.url, self.stop, self.sums, self.wrong = url, threading.Event(), 0, []

    def run(self):
        with psycopg.connect(self.url, autocommit=True) as db:
            while not self.stop.is_set():
                try:
                    sums = db.execute(SUMS).fetchone()
                except psycopg.errors.SerializationFailure:
                    continue
                self.sums += 1
                if len(set(sums)) > 1:
                    self.wrong.append(sums)


def pgbench(node, log, *options):
    command = ["pgbench", "-n", "-T", "600", "--max-tries=1000", "-l", f"--log-prefix={log}", *options, node.url()]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def buckets(node):
    """How many buckets each replica set has, and whether none is on its way."""
    rows = node.value("SELECT string_agg(n::text, ' ') FROM (SELECT sum(bucket_id_end - bucket_id_start + 1) n "
                      "FROM _pico_bucket WHERE state = 'active' GROUP BY current_replicaset_name) s")
    return sorted(int(n) for n in (rows or "0").split())


def wait_for_shares(node, sets, seconds=120):
    begun = time.monotonic()
    while buckets(node) != [BUCKETS // sets] * sets:
        if time.monotonic() > begun + seconds:
            sys.exit(f"buckets do not spread over {sets} replica sets: {buckets(node)}")
        time.sleep(0.2)
    return time.monotonic() - begun


def expel(cluster, nodes):
    """Takes the replica set of these instances out for good, and waits until they have stopped."""
    first = cluster.nodes[0]
    name = first.value(
        "SELECT i.replicaset_name FROM _pico_instance i JOIN _pico_peer_address a ON a.raft_id = i.raft_id "
        f"WHERE a.address = '127.0.0.1:{nodes[0].port}' AND a.connection_type = 'iproto'")
    done = subprocess.run([BINARY, "expel", "--replicaset", name, "--peer", f"127.0.0.1:{first.port}",
                           "--cluster-secret-file", first.secret], capture_output=True, text=True)
    if done.returncode != 0:
        sys.exit(f"expel: {done.stdout}{done.stderr}")
    for node in nodes:
        node.process.wait(120)


def latencies(log, begun, ended):
    """Milliseconds that transactions took which ended between two times, sorted."""
    took = []
    for file in glob.glob(f"{log}*"):
        for line in open(file):
            if not line.endswith("\n"):  # cut short when pgbench was ended
                continue
            _, _, micros, _, seconds, part, *_ = line.split()
            if begun <= int(seconds) + int(part) / 1e6 < ended:
                took.append(int(micros) / 1_000)
    return sorted(took)


def spread_of(took):
    return f"{took[len(took) // 2]:7.1f} {took[len(took) * 99 // 100]:7.1f} {took[-1]:7.1f}"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seconds", type=int, default=20, help="of a stage in which nothing moves")
    parser.add_argument("--scale", type=int, default=2)
    args = parser.parse_args()
    with Cluster(6, 3) as cluster:
        first = cluster.nodes[0]
        wait_for_shares(first, 2)
        subprocess.run(["pgbench", "-i", "-q", "-s", str(args.scale), first.url()], check=True, stdout=subprocess.DEVNULL)
        log = cluster.folder / "pgbench"
        log.mkdir()
        (log / "script.sql").write_text(ONE_ROW)
        running = [pgbench(node, log / f"tpcb{k}", "-c", "2") for k, node in enumerate(cluster.nodes[1:6:2])]
        running.append(pgbench(cluster.nodes[2], log / "row", "-f", log / "script.sql"))
        checker = Checker(cluster.nodes[4].url())
        checker.start()
        stages = [("two replica sets", time.time())]
        time.sleep(args.seconds)
        stages.append(("a third one joins", time.time()))
        for k in range(7, 10):
            cluster.nodes.append(Node(cluster.folder, k, f"127.0.0.1:{first.port}", 3, f"dc{k}"))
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
        said = []
        for bench in running:
            bench.terminate()
            said += [line for line in bench.communicate()[0].splitlines() if "error" in line or "FATAL" in line]
        shares = buckets(first)
        for (name, begun), (_, ended) in zip(stages, stages[1:]):
            took, paused = (latencies(log / kind, begun, ended) for kind in ("tpcb", "row"))
            rate = len(took) / (ended - begun)
            print(f"{name:22} {ended - begun:6.1f} s  {rate:7.0f} a second   ms {spread_of(took)}   one row {spread_of(paused)}")
        print(f"buckets in the end: {shares}; {checker.sums} sums, {len(checker.wrong)} wrong; {len(said)} errors")
        for what in (said + checker.wrong)[:10]:
            print(what)
        return 1 if said or checker.wrong or checker.sums == 0 or shares != [BUCKETS // 2] * 2 else 0


if __name__ == "__main__":
    sys.exit(main())
