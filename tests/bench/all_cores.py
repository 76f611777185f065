"""The throughput of an unsharded database on one core and on all cores, beside PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.all_cores [--rounds 3] [--seconds 5]

64 unmodified clients connect to one URL, and nine of their ten statements are joins. The servers
are measured one at a time, in alternating rounds. pgbench shares the cores with them, and takes
much of their time if the joins are small. Needs pgbench, postgres, initdb and psql on PATH.
"""

import argparse
import contextlib
import dataclasses
import os
import re
import statistics
import tempfile

from tests.bench import servers
from tests.bench.counts import workloads
from tests.bench.results import Table, alternate, median_ratio
from tests.harness.cluster import Cluster
from tests.harness.process import run

CLIENTS = 64
# The time, in seconds, within which mirrors of these tables appear under load.
MIRROR_TIME = 3
SCRIPT = r"""\set author random(1, 1800)
\set tenth random(1, 10)
\if :tenth = 1
UPDATE author SET karma = karma + 1 WHERE id = :author;
\else
SELECT {};
\endif
"""
JOIN = "FROM author a JOIN post p ON p.author = a.id WHERE a.id"
SUMMARY = f"count(*), sum(a.karma), max(p.title) {JOIN} BETWEEN :author AND :author + "
SCRIPTS = {
    "Joins of 10 rows and 10% updates": SCRIPT.format(
        f"a.name, p.id, p.title {JOIN} = :author ORDER BY p.id DESC LIMIT 5"
    ),
    "Joins of 500 rows and 10% updates": SCRIPT.format(SUMMARY + "49"),
    "Joins of 2,000 rows and 10% updates": SCRIPT.format(SUMMARY + "199"),
}
ONE_CORE, ALL_CORES = "Basalt, one core", "Basalt, all cores"


@dataclasses.dataclass
class Side:
    title: str
    url: str


def start_basalt(stack, title, numbers):
    """Starts a process with an instance on each core of `numbers`, or with one unpinned one."""
    cluster = Cluster(1, binary=servers.BINARY, placement="home")
    (node,) = cluster.nodes
    if numbers:
        node.use_cores(numbers)
    stack.enter_context(cluster)
    cluster.wait_balanced(seconds=300)
    return Side(title, node.url())


def measure(sides, script, args):
    """Returns the statements per second of each side by its title, and the gain from all cores."""

    def rate(side, seconds):
        with tempfile.NamedTemporaryFile("w", suffix=".sql") as file:
            file.write(script)
            file.flush()
            flags = ["-n", "-Mprepared", f"-c{CLIENTS}", f"-T{seconds}", "-f", file.name]
            report = run("pgbench", *flags, side.url)
        return float(re.search(r"^tps = ([\d.]+)", report, re.M)[1])

    for side in sides:
        rate(side, MIRROR_TIME)
    rounds = alternate(args.rounds, sides, lambda side: rate(side, args.seconds))
    medians = {title: statistics.median(rates) for title, rates in rounds.items()}
    return medians | {"Ratio to one core": median_ratio(rounds[ALL_CORES], rounds[ONE_CORE])}


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=5, help="per server and round")
    args = parser.parse_args()
    table = Table("Statements per second")
    with contextlib.ExitStack() as stack:
        (postgres,) = stack.enter_context(servers.running(servers.Postgres))
        sides = [
            start_basalt(stack, ONE_CORE, None),
            start_basalt(stack, ALL_CORES, sorted(os.sched_getaffinity(0))),
            Side(postgres.title, postgres.url()),
        ]
        for side in sides:
            workloads.load(side.url, is_sharded=False, only_posts=True)
        for title, script in SCRIPTS.items():
            table.add(title, measure(sides, script, args))
    table.publish()


if __name__ == "__main__":
    main()
