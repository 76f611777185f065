"""Runs random statements on PostgreSQL 15 and Basalt, and prints a script for each difference.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.differential.run [--queries 1000000] [--seed 1] [--only program]

Starts PostgreSQL and a Basalt cluster of three replica sets, or as many as --replica-sets says. All
other options are passed to the basalt-differential crate, which fails on any unexplained difference
in rows, column names, types or SQLSTATEs. Needs postgres, initdb and psql on PATH.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time

from tests.bench.servers import BINARY
from tests.harness.cluster import Cluster
from tests.harness.paths import ROOT
from tests.harness.postgres import Postgres

PASSWORD = "Admin-pass1"
BUCKETS = 3000
MEMORY_DIRECTORY = "/dev/shm"
SMALLEST_SHARE = """
    SELECT CASE WHEN count(*) = {sets} THEN min(buckets) ELSE 0 END FROM (
        SELECT sum(bucket_id_end - bucket_id_start + 1) AS buckets
        FROM _pico_bucket GROUP BY current_replicaset_name) AS shares"""


def wait_until_balanced(cluster, seconds=120):
    """Waits until no more buckets will move, because a move can fail a statement with 40001."""
    sets, end = len(cluster.nodes), time.monotonic() + seconds
    while int(cluster.live().value(SMALLEST_SHARE.format(sets=sets))) < BUCKETS // sets:
        if time.monotonic() > end:
            sys.exit("the buckets are still not balanced")
        time.sleep(0.2)


def main():
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--replica-sets", type=int, default=3)
    options, others = parser.parse_known_args()
    # Statements run one at a time, so syncing a real disk would take most of the time.
    if "TMPDIR" not in os.environ and os.path.isdir(MEMORY_DIRECTORY):
        tempfile.tempdir = MEMORY_DIRECTORY
    cluster = Cluster(options.replica_sets, factor=1, binary=BINARY)
    # Basalt sorts text by code point, so PostgreSQL needs the same collation.
    with Postgres(locale="C.UTF-8") as postgres, cluster:
        wait_until_balanced(cluster)
        # Programs create schemas and roles, so they need a superuser.
        cluster.live().admin(f"ALTER USER admin WITH PASSWORD '{PASSWORD}';\n")
        basalt = f"postgresql://admin:{PASSWORD}@127.0.0.1:{cluster.live().pg}/basalt"
        cargo = ["cargo", "run", "--quiet", "--release", "-p", "basalt-differential", "--"]
        servers = ["--postgres", postgres.url(), "--basalt", basalt]
        return subprocess.run([*cargo, *servers, *others], cwd=ROOT).returncode


if __name__ == "__main__":
    sys.exit(main())
