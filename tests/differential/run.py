"""Runs random statements on PostgreSQL 15 and Basalt, and prints a script for each difference.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.differential.run [--queries 1000000] [--seed 1] [--only query]

Starts PostgreSQL and a Basalt cluster of three replica sets, or as many as --replica-sets says.
With --move-buckets, a further replica set keeps joining and leaving, so that buckets move all the
time. All other options are passed to the basalt-differential crate, which fails on any unexplained
difference in rows, column names, types or SQLSTATEs. Needs postgres, initdb and psql on PATH.
"""

import argparse
import itertools
import os
import subprocess
import sys
import tempfile
import time

from tests.bench.servers import BINARY
from tests.harness.cluster import Cluster, Node
from tests.harness.paths import ROOT
from tests.harness.postgres import Postgres
from tests.harness.process import run

PASSWORD = "Admin-pass1"
MEMORY_DIRECTORY = "/dev/shm"
BUCKETS_PER_MOVE = 10
SHARES = """
    SELECT string_agg(buckets::text, ' ') FROM (
        SELECT sum(bucket_id_end - bucket_id_start + 1) AS buckets
        FROM _pico_bucket GROUP BY current_replicaset_name) AS shares"""


def is_balanced(cluster):
    """Returns whether each node's replica set, and no other, has an equal share of the buckets."""
    shares = [int(buckets) for buckets in cluster.live().value(SHARES).split()]
    return len(shares) == len(cluster.nodes) and max(shares) - min(shares) <= 1


def wait_until_balanced(cluster, seconds=120):
    end = time.monotonic() + seconds
    while not is_balanced(cluster):
        if time.monotonic() > end:
            sys.exit("the buckets are still not balanced")
        time.sleep(0.2)


def move_buckets(cluster, tester):
    """Adds and expels a replica set in turn, until the process `tester` has exited."""

    def wait_for(condition):
        while tester.poll() is None and not condition():
            time.sleep(0.2)
        return tester.poll() is None

    first = cluster.nodes[0]
    peer = f"127.0.0.1:{first.port}"
    first.admin(f"ALTER SYSTEM SET governor_buckets_at_once = {BUCKETS_PER_MOVE};\n")
    for number in itertools.count(len(cluster.nodes) + 1):
        node = Node(cluster.directory, number, peer, 1, f"dc{number}", BINARY)
        cluster.nodes.append(node)
        node.start()
        if not wait_for(lambda: is_balanced(cluster)):
            break
        name = first.value("SELECT replicaset_name FROM _pico_instance ORDER BY raft_id DESC")
        secret = ["--peer", peer, "--cluster-secret-file", first.secret]
        run(BINARY, "expel", "--replicaset", name, *secret, stdin=subprocess.DEVNULL)
        if not wait_for(lambda node=node: not node.alive()):
            break
        cluster.nodes.pop()
        print(f"replica set {name} has received its buckets and given them back", flush=True)


def main():
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--replica-sets", type=int, default=3)
    parser.add_argument("--move-buckets", action="store_true")
    options, others = parser.parse_known_args()
    # Statements run one at a time, so syncing a real disk would take most of the time.
    if "TMPDIR" not in os.environ and os.path.isdir(MEMORY_DIRECTORY):
        tempfile.tempdir = MEMORY_DIRECTORY
    cluster = Cluster(options.replica_sets, factor=1, binary=BINARY)
    # Basalt sorts text by code point, so PostgreSQL needs the same collation.
    with Postgres(locale="C.UTF-8") as postgres, cluster:
        wait_until_balanced(cluster)
        # The tester creates schemas and roles, so it needs a superuser.
        cluster.live().admin(f"ALTER USER admin WITH PASSWORD '{PASSWORD}';\n")
        basalt = f"postgresql://admin:{PASSWORD}@127.0.0.1:{cluster.live().pg}/basalt"
        cargo = ["cargo", "run", "--quiet", "--release", "-p", "basalt-differential", "--"]
        servers = ["--postgres", postgres.url(), "--basalt", basalt]
        with subprocess.Popen([*cargo, *servers, *others], cwd=ROOT) as tester:
            if options.move_buckets:
                move_buckets(cluster, tester)
            return tester.wait()


if __name__ == "__main__":
    sys.exit(main())
