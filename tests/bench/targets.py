"""Bulk work, single-client latency and server CPU, compared with PostgreSQL and an older build.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.targets [--baseline OLD_BINARY] [--rows 1000000] [--rounds 3]

The first table gives elapsed times on one instance, with rows of about 110 bytes. The second gives
the server's CPU time for the bulk work until it is idle again, which depends less on other load.
The third gives the CPU time of all server processes per operation.

Servers are measured one at a time, in alternating rounds, and start each round empty. Each figure
is the median over the rounds, and each ratio is the median of the ratios within a round. Needs
pgbench, postgres, initdb and psql on PATH.
"""

import argparse
import collections
import contextlib
import pathlib
import re
import statistics
import tempfile
import time

from tests.bench.throughput import CASES, DEPTH
from tests.bench.servers import BINARY, Basalt, Postgres, cpu_seconds
from tests.harness.cluster import Cluster
from tests.harness.process import run

ROWS_PER_SCALE = 100_000
INITIALIZE = "pgbench -i"
# The largest acceptable ratios to PostgreSQL.
TIME_TARGETS = {
    INITIALIZE: 1,
    "COPY FROM": 0.4,
    "INSERT ... SELECT": 0.5,
    "COPY TO": 0.7,
    "CREATE INDEX": 0.7,
    "UPDATE": 0.3,
    "DELETE": 1,
    "TPC-B, one client": 0.7,
}
# The largest acceptable ratios to commit 1ca73030.
CPU_TARGETS = {"pipelined read": 0.5, "TPC-B, 32 clients": 0.5, "replicated update": 0.5}
SHARDED, SHARDED_TARGET = "pgbench -i, three sets", 1.3


def milliseconds(*command):
    started = time.perf_counter()
    run(*command, timeout=3600)
    return (time.perf_counter() - started) * 1000


def write_rows(file, rows):
    """Writes the input of `COPY FROM` for a table of two integers and a string."""
    file.writelines(f"{id}\t{id * 7919 % 100_000}\t{'x' * 100}\n" for id in range(rows))
    file.flush()


def initialize(url, rows):
    return milliseconds("pgbench", "-i", "-q", "-s", str(max(1, rows // ROWS_PER_SCALE)), url)


def pgbench(url, clients, transactions, script=None):
    """Runs TPC-B or a script. Returns the number of transactions and their latency in ms."""
    workload = ["-f", "-", "-D", f"rows={ROWS_PER_SCALE}"] if script else ["--max-tries", "1000"]
    report = run(
        "pgbench", "-n", "-M", "prepared", *workload, "-c", str(clients),
        "-t", str(max(1, transactions // clients)), url,
        input=(script or "").format(table="pgbench_accounts"),
    )  # fmt: skip
    count = re.search(r"actually processed: (\d+)", report)[1]
    return int(count), float(re.search(r"latency average = ([\d.]+)", report)[1])


def cpu_microseconds(pids, *workload):
    """Returns the CPU time of the processes `pids` per transaction of a pgbench workload."""
    before = sum(map(cpu_seconds, pids))
    count, _ = pgbench(*workload)
    return (sum(map(cpu_seconds, pids)) - before) * 1e6 / count


def measure_one_server(server, args, data):
    """Yields the name and the result of each measurement on a running, empty server."""
    url, pids = server.url(), [server.process.pid]
    for table in "tu":
        server.psql(f"CREATE TABLE {table} (id int PRIMARY KEY, n int, pad text);")
    for name, statement in [
        ("COPY FROM", f"\\copy t FROM '{data}'"),
        ("COPY TO", "\\copy t TO '/dev/null'"),
        ("INSERT ... SELECT", "INSERT INTO u SELECT * FROM t"),
        ("CREATE INDEX", "CREATE INDEX ON u (n)"),
        ("UPDATE", "UPDATE t SET n = n + 1"),
        ("DELETE", "DELETE FROM t"),
    ]:
        yield from measure_bulk(name, pids, server.milliseconds, statement)
    yield from measure_bulk(INITIALIZE, pids, initialize, url, args.rows)
    yield "TPC-B, one client", pgbench(url, 1, args.transactions // 10)[1]
    clients, _, script = CASES["pipelined"]
    yield "pipelined read", cpu_microseconds(pids, url, clients, args.transactions, script) / DEPTH
    yield "TPC-B, 32 clients", cpu_microseconds(pids, url, 32, args.transactions // 2)


def measure_bulk(name, pids, work, *arguments):
    """Yields the duration that `work` returns, and the CPU time of the processes `pids`, in ms."""
    wait_until_idle(pids)
    before = sum(map(cpu_seconds, pids))
    yield name, work(*arguments)
    wait_until_idle(pids)
    yield f"{name}, CPU", (sum(map(cpu_seconds, pids)) - before) * 1000


def wait_until_idle(pids):
    """Waits for up to ten seconds until the processes `pids` use little CPU time."""
    for _ in range(50):
        before = sum(map(cpu_seconds, pids))
        time.sleep(0.2)
        if sum(map(cpu_seconds, pids)) - before < 0.025:
            return


def measure_clusters(binary, args):
    """Yields the name and the result of each measurement that needs three instances."""
    with Cluster(3, binary=binary) as cluster:
        url, pids = cluster.leader().url(), [node.process.pid for node in cluster.nodes]
        initialize(url, ROWS_PER_SCALE)
        wait_until_idle(pids)
        clients, _, script = CASES["update256"]
        updates = 4 * args.transactions
        yield "replicated update", cpu_microseconds(pids, url, clients, updates, script)
    with Cluster(3, factor=1, binary=binary) as cluster:
        cluster.wait_balanced()
        pids = [node.process.pid for node in cluster.nodes]
        yield from measure_bulk(SHARDED, pids, initialize, cluster.live().url(), args.rows)


def measure(binary, args, data):
    """Returns one round of results for a build of Basalt, or for PostgreSQL if it is None."""
    with contextlib.ExitStack() as stack:
        path = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        server = Basalt("basalt", path, binary) if binary else Postgres("postgres", path)
        stack.callback(server.stop)
        server.start()
        results = dict(measure_one_server(server, args, data))
    return results | dict(measure_clusters(binary, args) if binary else ())


def print_table(title, targets, results, reference):
    """Prints each server's medians, and the ratio of Basalt to the server named `reference`."""
    print(f"\n{title:24}", *(f"{name:>10}" for name in results), f"  ratio to {reference}")
    for work, target in targets.items():
        rounds = {name: of_server[work] for name, of_server in results.items()}
        medians = (f"{statistics.median(r):10.2f}" if r else " " * 10 for r in rounds.values())
        verdict = format_ratio(rounds["basalt"], rounds.get(reference), target)
        print(f"{work:24}", *medians, f"  {verdict}")


def format_ratio(values, references, target):
    if not references:
        return ""
    ratio = statistics.median(a / max(b, 1e-9) for a, b in zip(values, references))
    if target is None:
        return f"{ratio:.2f}"
    return f"{ratio:.2f} (target {target}: {'met' if ratio <= target else 'missed'})"


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--baseline", type=pathlib.Path, help="an older build of the server")
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--transactions", type=int, default=40_000, help="scales the pgbench runs")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    binaries = {"postgres": None} | ({"baseline": args.baseline} if args.baseline else {})
    binaries["basalt"] = BINARY
    results = {name: collections.defaultdict(list) for name in binaries}
    with tempfile.NamedTemporaryFile("w") as data:
        write_rows(data, args.rows)
        for _ in range(args.rounds):
            for name, binary in binaries.items():
                for work, value in measure(binary, args, data.name).items():
                    results[name][work].append(value)
    print_table("Elapsed time, ms", TIME_TARGETS, results, "postgres")
    bulk = {f"{work}, CPU": None for work in TIME_TARGETS if not work.startswith("TPC-B")}
    print_table("Server CPU, ms", bulk, results, "postgres")
    print_table("Server CPU, µs", CPU_TARGETS, results, "baseline")
    print()
    for name in list(binaries)[1:]:
        for unit, target in [("", SHARDED_TARGET), (", CPU", None)]:
            three, one = results[name][SHARDED + unit], results[name][INITIALIZE + unit]
            ratio = format_ratio(three, one, target)
            print(f"{name}, {SHARDED}{unit}: {statistics.median(three):.0f} ms, to one set {ratio}")


if __name__ == "__main__":
    main()
