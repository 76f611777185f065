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

from tests.bench import cores, servers
from tests.bench.results import Table, alternate
from tests.harness.cluster import Cluster

REPORTS = r"""\if :tenth = 1
UPDATE branch SET balance = balance + :delta WHERE id = :branch;
\else
SELECT count(*), sum(b.balance), max(r.body) FROM branch b JOIN review r ON r.branch = b.id
WHERE b.id BETWEEN :branch AND :branch + 49;
\endif
"""
SCRIPTS = {
    "Joins of 10 rows and 10% updates": cores.MIX,
    "Joins of 500 rows and 10% updates": REPORTS,
}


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


def median_rates(sides, script, args):
    """Returns the statements per second of each side, by its title."""

    def rate(side, seconds):
        report = cores.run_script(side.url, script, f"-T{seconds}")
        return float(re.search(r"^tps = ([\d.]+)", report, re.M)[1])

    for side in sides:
        rate(side, cores.MIRROR_TIME)
    rounds = alternate(args.rounds, sides, lambda side: rate(side, args.seconds))
    return {title: statistics.median(rates) for title, rates in rounds.items()}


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
            start_basalt(stack, "Basalt, one core", None),
            start_basalt(stack, "Basalt, all cores", sorted(os.sched_getaffinity(0))),
            Side(postgres.title, postgres.url()),
        ]
        for side in sides:
            cores.load(side.url, "home")
        for title, script in SCRIPTS.items():
            table.add(title, median_rates(sides, script, args))
    table.publish()


if __name__ == "__main__":
    main()
