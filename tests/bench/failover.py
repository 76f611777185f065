"""The pause in writes after `kill -9` of a leader, and the elections that load alone causes.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.failover [--kills 15] [--baseline OTHER_BUILD]

A client on a follower inserts rows one at a time while the leader of three instances is killed.
Afterward, pgbench saturates the cluster, and the script counts the elections during that time.
"""

import argparse
import pathlib
import re
import statistics
import subprocess
import time
import types

import psycopg

from tests.bench.servers import BINARY, QUIET
from tests.cluster.test_transfers import Client, longest_gap
from tests.harness.cluster import Cluster

LOAD_SECONDS = 15


def pause_after_kill(cluster):
    """Kills and restarts the leader, and returns the longest time without a write, in seconds."""
    leader = cluster.leader()
    followers = types.SimpleNamespace(nodes=[n for n in cluster.nodes if n is not leader])
    writer = Client(followers, 0, lambda db: db.execute("INSERT INTO event DEFAULT VALUES"))
    writer.start()
    time.sleep(0.5)
    leader.kill()
    killed = time.monotonic()
    time.sleep(1.5)
    pause = longest_gap([writer], killed)
    writer.stop.set()
    writer.join(10)
    leader.start()
    leader.wait_ready()
    cluster.wait_online(3)
    return pause


def elections(cluster):
    pattern = re.compile(r"^basalt_raft_elections_won_total\S* (\d+)", re.MULTILINE)
    return sum(int(n) for node in cluster.nodes for n in pattern.findall(node.get("/metrics")))


def elections_under_load(cluster):
    url = cluster.leader().url()
    subprocess.run(["pgbench", "-i", "-q", url], check=True, **QUIET)
    before = elections(cluster)
    load = ["pgbench", "-n", "-N", "-c", "32", "-T", str(LOAD_SECONDS), "--max-tries=100", url]
    subprocess.run(load, check=True, **QUIET)
    return elections(cluster) - before


def measure(binary, kills):
    """Prints the results of one build, and returns its median pause."""
    with Cluster(3, binary=binary) as cluster:
        with psycopg.connect(cluster.nodes[0].url(), autocommit=True) as db:
            db.execute("CREATE TABLE event (id UUID PRIMARY KEY DEFAULT gen_random_uuid())")
        pauses = [1_000 * pause_after_kill(cluster) for _ in range(kills)]
        print(
            f"{binary.name}: pause median {statistics.median(pauses):.0f} ms, "
            f"maximum {max(pauses):.0f} ms; "
            f"{elections_under_load(cluster)} elections in {LOAD_SECONDS} s of load"
        )
    return statistics.median(pauses)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--kills", type=int, default=15)
    parser.add_argument("--baseline", type=pathlib.Path, help="another build to compare with")
    args = parser.parse_args()
    pause = measure(BINARY, args.kills)
    if args.baseline:
        print(f"ratio {pause / measure(args.baseline.absolute(), args.kills):.2f}")


if __name__ == "__main__":
    main()
