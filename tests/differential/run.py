"""Compares generated programs on PostgreSQL 15 and on a real cluster of Basalt.

    cargo build --profile dist -p basalt-server
    cargo build --release -p basalt-sim
    tests/python -m tests.differential.run --seeds 0..100 [--replica-sets 3] [--move-buckets]
        [--placement home|sharded]

Starts both servers, and passes all other options to `basalt-sim sql`, which prints a script for
each kind of mismatch. With --move-buckets, a further replica set keeps joining and leaving, so that
buckets move all the time. Needs postgres, initdb and psql on PATH.
"""

import argparse
import itertools
import subprocess
import sys
import time

from tests.bench.servers import BINARY
from tests.differential.sessions import in_memory, postgres_url
from tests.harness.cluster import USER, Cluster, Node
from tests.harness.paths import simulator_binary
from tests.harness.process import run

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
    parser.add_argument("--placement", choices=["sharded", "home"])
    options, others = parser.parse_known_args()
    cluster = in_memory(
        lambda: Cluster(options.replica_sets, factor=1, binary=BINARY, placement=options.placement)
    )
    with postgres_url() as postgres, cluster:
        wait_until_balanced(cluster)
        # Programs create schemas and roles.
        cluster.live().admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        instances = ",".join(node.url() for node in cluster.nodes)
        servers = ["--postgres", postgres, "--instances", instances]
        with subprocess.Popen([simulator_binary(), "sql", *servers, *others]) as tester:
            if options.move_buckets:
                move_buckets(cluster, tester)
            return tester.wait()


if __name__ == "__main__":
    sys.exit(main())
