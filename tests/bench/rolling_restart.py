"""The retries and the longest transaction during a rolling restart under load.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.rolling_restart [--seconds 40]

`basalt bench tpcb` runs through the Rust driver on three replica sets of three. The first run is a
baseline. During the second, each instance is stopped with SIGTERM and started again. The targets
are no failed or retried transaction, and none that takes more than 250 ms.
"""

import argparse
import json
import subprocess
import sys
import time

from tests.bench.servers import BINARY
from tests.harness.cluster import Cluster

PAUSE_MAX_MS = 250
WARMUP_SECONDS = 2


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


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=int, default=40, help="the length of each run")
    seconds = parser.parse_args().seconds
    run = ["--steps=run,check", f"--seconds={seconds}", f"--warmup={WARMUP_SECONDS}"]
    with Cluster(9, factor=3, data_centers=3, binary=BINARY) as cluster:
        cluster.wait_balanced()
        report_of(bench(cluster, "--steps=load", "--branches=24", "--accounts=1000"))
        describe("baseline", report_of(bench(cluster, *run))["run"]["total"])
        load = bench(cluster, *run)
        end = time.monotonic() + WARMUP_SECONDS + seconds
        time.sleep(WARMUP_SECONDS + 1)
        for node in cluster.nodes:
            node.stop()
            node.start()
            node.wait_ready()
        is_complete = time.monotonic() < end
        total = report_of(load)["run"]["total"]
    describe("rolling restart", total)
    if not is_complete:
        sys.exit("the load ended before the restarts: raise --seconds")
    if total["retries"] or total["unknown_outcomes"] or total["max_ms"] > PAUSE_MAX_MS:
        sys.exit("a target is missed")


if __name__ == "__main__":
    main()
