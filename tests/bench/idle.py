"""The traffic and CPU time of an idle instance that does not vote in the ring, by cluster size.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.idle [--sizes 6 32] [--seconds 10]

Bytes are the TCP payload that an instance sends and receives, as `ss` from iproute2 reports it.
"""

import argparse
import json
import pathlib
import re
import statistics
import subprocess
import time

from tests.bench.servers import BINARY
from tests.harness.cluster import Cluster

# Links that were needed only for rebalancing are probed for ten more seconds.
SETTLE_SECONDS = 15


def socket_bytes(node):
    """Returns the bytes that have crossed the node's open TCP connections."""
    listing = subprocess.run(["ss", "-tinpOH"], capture_output=True, text=True, check=True).stdout
    own = "".join(line for line in listing.splitlines() if f"pid={node.process.pid}," in line)
    return sum(map(int, re.findall(r"bytes_(?:sent|received):(\d+)", own)))


def cpu_microseconds(node):
    tasks = pathlib.Path(f"/proc/{node.process.pid}/task").glob("*/schedstat")
    return sum(int(task.read_text().split()[0]) for task in tasks) / 1_000


def non_voters(cluster):
    state = json.loads(cluster.live().get("/api/v1/cluster"))
    instances = [one for group in state["tiers"][0]["replicasets"] for one in group["instances"]]
    others = [one for one in instances if one["id"] not in state["ring"]["voters"]]
    ports = {one["address"].rsplit(":", 1)[1] for one in others}
    return [node for node in cluster.nodes if str(node.port) in ports]


def measure(size, seconds):
    """Returns the bytes and the microseconds of CPU time per second of a median non-voter."""
    with Cluster(size, 3, data_centers=3, binary=BINARY) as cluster:
        time.sleep(SETTLE_SECONDS)
        nodes = non_voters(cluster)
        before = [(socket_bytes(node), cpu_microseconds(node)) for node in nodes]
        started = time.monotonic()
        time.sleep(seconds)
        elapsed = time.monotonic() - started
        after = [(socket_bytes(node), cpu_microseconds(node)) for node in nodes]
    return [statistics.median(b[k] - a[k] for a, b in zip(before, after)) / elapsed for k in (0, 1)]


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--sizes", type=int, nargs="+", default=[6, 32])
    parser.add_argument("--seconds", type=int, default=10)
    args = parser.parse_args()
    first = None
    for size in args.sizes:
        traffic, cpu = measure(size, args.seconds)
        first = first or (traffic, cpu)
        print(
            f"{size:3} instances: {traffic:6.0f} bytes/s ({traffic / first[0]:.2f}x), "
            f"{cpu:6.0f} µs of CPU per second ({cpu / first[1]:.2f}x)"
        )


if __name__ == "__main__":
    main()
