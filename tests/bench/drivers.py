"""A shard-aware driver beside the plain driver that it wraps, on three replica sets of three.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.drivers COMMAND...

COMMAND runs the driver's test program, which tests/harness/drivers.py specifies. The script prints
the CPU time of all servers per point read, less their idle time, and how long the driver takes to
route statements again after a change. It fails if a limit is exceeded.

The plain driver is measured on a leader, where it forwards two thirds of the reads, and on a
follower, where it forwards all. The limit applies to the leader, which is its best case.
"""

import argparse
import contextlib
import statistics
import sys
import time

from tests.bench import cpu
from tests.bench.servers import BINARY
from tests.harness.drivers import DriverCluster, Program, check_routing

MAX_CPU_RATIO, MAX_RECOVERY_SECONDS = 0.6, 1


def cpu_during(pids, action):
    """Returns the CPU time of the processes during `action` and its duration, in seconds."""
    before, began = cpu.nanoseconds(pids), time.monotonic()
    action()
    return (cpu.nanoseconds(pids) - before) / 1e9, time.monotonic() - began


def measure_reads(cluster, command, reads, rounds):
    """Returns the median microseconds of server CPU per read for each way of connecting."""
    pids = [node.process.pid for node in cluster.nodes]
    (_, leader), [(_, follower), *_] = cluster.members("default_1")
    cases = {
        "routed": ("reads", follower),
        "plain, on a leader": ("plain-reads", leader),
        "plain, on a follower": ("plain-reads", follower),
    }
    samples = {name: [] for name in cases}
    with contextlib.ExitStack() as stack:
        programs = {
            name: stack.enter_context(Program(command, workload, node.url()))
            for name, (workload, node) in cases.items()
        }
        # The first round opens connections and prepares statements, and is not counted.
        for _ in range(rounds + 1):
            idle, idle_seconds = cpu_during(pids, lambda: time.sleep(0.5))
            for name, program in programs.items():
                used, seconds = cpu_during(
                    pids, lambda: (program.send(reads), program.expect("done"))
                )
                samples[name].append((used - idle / idle_seconds * seconds) / reads * 1e6)
    return {name: statistics.median(values[1:]) for name, values in samples.items()}


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--reads", type=int, default=10_000, help="reads per round")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("command", nargs=argparse.REMAINDER)
    args = parser.parse_args()
    if not args.command:
        parser.error("the command is missing")
    with DriverCluster(BINARY) as cluster:
        costs = measure_reads(cluster, args.command, args.reads, args.rounds)
        recoveries = check_routing(cluster, args.command)
    print("| Driver | Server CPU per read | Routed relative to it |\n|---|---|---|")
    for name, cost in costs.items():
        print(f"| {name} | {cost:.1f} µs | {costs['routed'] / cost:.2f} |")
    print("\n| Change | Routed again after | Misrouted statements |\n|---|---|---|")
    for name, recovery in recoveries.items():
        print(f"| {name} | {recovery.seconds:.2f} s | {recovery.misrouted} |")
    if costs["routed"] > MAX_CPU_RATIO * costs["plain, on a leader"]:
        sys.exit(f"a routed read costs more than {MAX_CPU_RATIO} of a plain one")
    if max(recovery.seconds for recovery in recoveries.values()) > MAX_RECOVERY_SECONDS:
        sys.exit(f"routing took more than {MAX_RECOVERY_SECONDS} s to recover")


if __name__ == "__main__":
    main()
