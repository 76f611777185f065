"""The clock on which leases rely keeps running while the machine is suspended."""

import re
import time

import pytest

from tests.harness.cluster import Cluster
from tests.harness.process import run

pytestmark = pytest.mark.needs("cc")

SUSPENSION_SECONDS = 3
# Makes CLOCK_MONOTONIC stand still while the process is stopped, as it does in a suspension.
FROZEN_CLOCK = """
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    static _Atomic long last, skipped;
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_MONOTONIC) {
        long previous = __atomic_exchange_n(&last, time->tv_sec, __ATOMIC_SEQ_CST);
        if (previous != 0 && time->tv_sec - previous > 1)
            skipped += time->tv_sec - previous - 1;
        time->tv_sec -= skipped;
    }
    return result;
}
"""


def uptime(node):
    return float(re.search(r"^basalt_uptime_seconds (.*)$", node.get("/metrics"), re.M)[1])


def test_clock_counts_a_suspension(tmp_path):
    library = tmp_path / "frozen_clock.so"
    run("cc", "-shared", "-fPIC", "-o", library, "-x", "c", "-", input=FROZEN_CLOCK)
    cluster = Cluster(1)
    (node,) = cluster.nodes
    node.environment = {"LD_PRELOAD": str(library)}
    with cluster:
        before = uptime(node)
        node.pause()
        time.sleep(SUSPENSION_SECONDS)
        node.resume()
        assert uptime(node) - before >= SUSPENSION_SECONDS
