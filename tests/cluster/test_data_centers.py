"""A cluster in network namespaces, with a round trip of 20 ms between three data centers.

    tests/pytest -m optional -s tests/cluster/test_data_centers.py

With `-s`, the tests print their reports, including the tables of docs/reference/benchmarks.md.
"""

import re

import pytest

from tests.harness.paths import checker_binary, server_binary
from tests.harness.process import run

pytestmark = [pytest.mark.optional, pytest.mark.needs("ip", "unshare")]

ROUND_TRIP_MS = 20


def jepsen(*arguments):
    network = f"--round-trip-ms={ROUND_TRIP_MS}"
    report = run(checker_binary(), *arguments, network, f"--basalt={server_binary()}", timeout=900)
    print(f"\n{report}")
    return report


@pytest.mark.parametrize(
    "options",
    [
        "--workload=list-append",
        "--workload=register --read-preference=any",
        "--workload=bank --arbiter",
    ],
)
def test_history_is_valid_under_partitions_and_packet_loss(options):
    faults = "--nemesis=partition,dc,loss,kill"
    report = jepsen("test", "--namespaces", faults, "--seconds=60", *options.split())
    assert "% of packets" in report and "isolate data center" in report
    assert int(re.search(r"(\d+) dropped", report)[1]) > 0


def test_commits_cross_data_centers_and_resume_after_one_fails():
    report = jepsen("measure")
    near, far = re.search(r"Update one row \| ([\d.]+) / \S+ \| ([\d.]+) /", report).groups()
    # A commit needs a second data center, and a remote client must also reach the leader.
    assert float(near) >= ROUND_TRIP_MS and float(far) >= 2 * ROUND_TRIP_MS
