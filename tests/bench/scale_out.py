"""Measures whether more replica sets give more throughput, and checks the results against targets.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.scale_out [--only tpcc,join] [--tiny]

| row         | measurement                                                                    |
|-------------|--------------------------------------------------------------------------------|
| tpcc        | CPU per TPC-C transaction with routing, on three replica sets and on one       |
| new-order   | peer messages per New-Order within one warehouse                               |
| point       | CPU per routed point read, on three replica sets and on one                    |
| join        | CPU per colocated join of 1,000,000 rows, on three replica sets and on one     |
| join-bytes  | bytes that this join, with a global table added, moves between instances       |
| global-read | peer messages per read of a global table, through every instance               |
| pgbench     | CPU per pgbench TPC-B transaction on sharded tables, on three sets and on one  |
| postgres    | CPU per TPC-C transaction with the standard schema, and PostgreSQL's           |
| pinned      | throughput of partitioned scans on two pinned instances and on one             |

CPU is the user and system time of all server processes. The two sides of a ratio are measured
alternately, and each line gives their medians and the median ratio. Replica sets have one instance
each. Messages and bytes come from basalt_stat_routing, so they exclude Raft. The script fails if a
target is missed. Needs pgbench, postgres, initdb and psql on PATH, and two idle cores.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import functools
import json
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import time

from tests.bench.results import Table, median_ratio
from tests.bench.servers import BINARY, Postgres, cpu_seconds, running
from tests.harness.cluster import Cluster
from tests.harness.process import run


@dataclasses.dataclass
class Scale:
    """The sizes of the data sets, and the effort per row."""

    warehouses: int = 6
    scale_down: int = 10
    keys: int = 100_000
    orders: int = 1_000_000
    branches: int = 10
    partition_rows: int = 20_000
    rounds: int = 3
    seconds: int = 3


TINY = Scale(
    warehouses=3, scale_down=100, keys=1000, orders=2000, branches=1, partition_rows=100, rounds=1,
    seconds=1,
)  # fmt: skip

STAR_SCHEMA = """
CREATE TABLE warehouse (w_id int PRIMARY KEY, w_name text) DISTRIBUTED GLOBALLY;
CREATE TABLE customer (c_w_id int, c_id int, c_discount int, c_data text,
                       PRIMARY KEY (c_w_id, c_id)) DISTRIBUTED BY (c_w_id);
CREATE TABLE orders (o_w_id int, o_id int, o_c_id int, o_total bigint, o_data text,
                     PRIMARY KEY (o_w_id, o_id)) DISTRIBUTED BY (o_w_id);
INSERT INTO warehouse SELECT g, 'warehouse ' || g FROM generate_series(0, 29) g;
"""
JOIN = """SELECT count(*), sum(o_total * c_discount)
FROM orders JOIN customer ON c_w_id = o_w_id AND c_id = o_c_id"""
STAR_JOIN = f"{JOIN} JOIN warehouse ON w_id = o_w_id WHERE w_name <> ''"
INSERT_ROWS = 50_000
# For the published rows: the title, the unit, and the microseconds in that unit.
TITLES = {
    "point": ("Point read with routing", "µs", 1),
    "tpcc": ("TPC-C, distributed by warehouse, with routing", "µs", 1),
    "pgbench": ("TPC-B, which spans replica sets", "µs", 1),
    "join": ("Colocated join", "ms", 1000),
}


class Deployment:
    """A running cluster or PostgreSQL server, and the data sets that have been loaded into it."""

    def __init__(self, session, urls, pids):
        self.session, self.scale, self.urls, self.pids = session, session.scale, urls, pids
        self.loaded = set()

    def cpu_seconds(self):
        return sum(map(cpu_seconds, self.pids))

    def cpu_per_operation(self, work):
        """Returns the CPU microseconds per operation of `work`, which returns their number."""
        before = self.cpu_seconds()
        count = work()
        return (self.cpu_seconds() - before) * 1e6 / count

    def psql(self, sql, instance=0):
        command = ["psql", "-XqAt", "-v", "ON_ERROR_STOP=1", self.urls[instance]]
        return self.session.run(*command, input=sql)

    def bench(self, workload, *flags):
        """Runs `basalt bench` and returns its report."""
        flags = [str(flag) for flag in ["--json", "--warmup=0", *flags]]
        return json.loads(self.session.run(BINARY, "bench", workload, self.urls[0], *flags))

    def traffic(self, work):
        """Returns the peer messages and bytes of `work`."""
        query = "SELECT sum(request_messages), sum(request_bytes) FROM basalt_stat_routing"
        before = self.psql(query).split("|")
        work()
        return [int(new) - int(old) for new, old in zip(self.psql(query).split("|"), before)]

    def needs(self, data_set):
        """Returns whether `data_set` has yet to be loaded, which the caller must then do."""
        is_new = data_set not in self.loaded
        self.loaded.add(data_set)
        return is_new

    def load_tpcc(self, schema):
        if self.needs(f"tpcc {schema}"):
            size = ["-w", self.scale.warehouses, "--scale-down", self.scale.scale_down]
            self.bench("tpcc", "--steps=load", "--schema", schema, *size)

    def run_tpcc(self, *flags):
        """Returns the report of a run with two clients per warehouse."""
        load = ["-c", 2 * self.scale.warehouses, "-T", self.scale.seconds]
        return self.bench("tpcc", "--steps=run", *load, *flags)["run"]

    def insert_series(self, table, columns, count):
        self.psql(
            "".join(
                f"INSERT INTO {table} SELECT {columns} "
                f"FROM generate_series({first}, {min(first + INSERT_ROWS, count) - 1}) g;\n"
                for first in range(0, count, INSERT_ROWS)
            )
        )

    def load_star_schema(self):
        if self.needs("star"):
            self.psql(STAR_SCHEMA)
            orders, customers = self.scale.orders, self.scale.orders // 4
            each = max(customers // 30, 1)
            self.insert_series("customer", "g % 30, g / 30, g % 7, repeat('c', 100)", customers)
            columns = f"g % 30, g / 30, g / 30 % {each}, g % 1000, repeat('o', 100)"
            self.insert_series("orders", columns, orders)


class Session:
    """One run of the script. Servers start on first use, and all programs share one time limit."""

    def __init__(self, scale, seconds, stack):
        self.scale, self.stack, self.deadline = scale, stack, time.monotonic() + seconds
        self.directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.has_failed = False
        self.table = Table(
            "Server CPU",
            f"TPC-C has {scale.warehouses} warehouses of 1/{scale.scale_down} of the standard "
            f"size, and the join reads {scale.orders:,} orders.",
        )

    def seconds_left(self):
        return self.deadline - time.monotonic()

    def run(self, *command, **options):
        return run(*command, timeout=max(self.seconds_left(), 0.1), **options)

    def cluster(self, sets, is_pinned=False):
        cluster = Cluster(sets, 1, binary=BINARY)
        for core, node in enumerate(cluster.nodes):
            node.flags = ["--memory", "2G", *(["--cores", str(core)] if is_pinned else [])]
        self.stack.enter_context(cluster)
        cluster.wait_balanced()
        nodes = cluster.nodes
        return Deployment(self, [n.url() for n in nodes], [n.process.pid for n in nodes])

    @functools.cached_property
    def three(self):
        return self.cluster(3)

    @functools.cached_property
    def one(self):
        return self.cluster(1)

    def report(self, name, figures, value, at_most=None, at_least=None):
        """Prints a figure and whether it meets its target."""
        is_met = value <= at_most if at_least is None else value >= at_least
        target = f"<= {at_most}" if at_least is None else f">= {at_least}"
        verdict = "" if is_met else "  MISSED"
        print(f"{name:12} {figures:52} {value:9.2f}  {target}{verdict}", flush=True)
        self.has_failed |= not is_met

    def compare(self, name, unit, sides, measure, **target):
        """Reports the ratio of `measure` on the first of two deployments to that on the second.

        Returns the median of each, and the ratio.
        """
        pairs = [[measure(side) for side in sides] for _ in range(self.scale.rounds)]
        first, second = (statistics.median(values) for values in zip(*pairs))
        ratio = median_ratio(*zip(*pairs))
        self.report(name, f"{first:,.1f} / {second:,.1f} {unit}", ratio, **target)
        return first, second, ratio

    def compare_cpu(self, name, work, at_most):
        """Compares the CPU time per operation of `work` on three replica sets with that on one."""

        def measure(side):
            return side.cpu_per_operation(lambda: work(side))

        unit = "us of CPU on 3 sets / 1"
        three, one, ratio = self.compare(
            name, unit, [self.three, self.one], measure, at_most=at_most
        )
        title, unit, divisor = TITLES[name]
        values = {"One set": one / divisor, "Three sets": three / divisor, "Ratio": ratio}
        self.table.add(title, values, unit)


def tpcc(session):
    for side in (session.three, session.one):
        side.load_tpcc("distributed")
    runs = []

    def work(side):
        report = side.run_tpcc()
        runs.append(report)
        return report["total"]["count"]

    session.compare_cpu("tpcc", work, at_most=1.3)
    count, counters = runs[-2]["total"]["count"], runs[-2]["cluster"]
    print(
        f"{'':12} {counters['request_messages'] / count:.1f} messages per transaction and "
        f"{runs[-2]['total']['retry_percent']:.1f}% retried on 3 sets"
    )
    session.three.bench("tpcc", "--steps=check")


def new_order(session):
    session.three.load_tpcc("distributed")
    flags = ["--steps=run", "--mix=1,0,0,0,0", "--no-remote", "-c", session.scale.warehouses]
    report = session.three.bench("tpcc", *flags, "-T", 1)["run"]
    count, messages = report["total"]["count"], report["cluster"]["request_messages"]
    session.report("new-order", f"peer messages in {count} transactions", messages, at_most=0)


def point(session):
    for side in (session.three, session.one):
        side.bench("kv", "--steps=load", "--keys", session.scale.keys)
    flags = ["--steps=run", "--read-percent=100", "-c", 32, "-T", session.scale.seconds]
    session.compare_cpu(
        "point", lambda side: side.bench("kv", *flags)["run"]["total"]["count"], at_most=1.1
    )


def join(session):
    for side in (session.three, session.one):
        side.load_star_schema()
    if session.three.psql(JOIN) != session.one.psql(JOIN):
        raise RuntimeError("the results differ")

    def work(side):
        side.psql(f"{JOIN};\n" * 4)
        return 4

    session.compare_cpu("join", work, at_most=1.2)


def join_bytes(session):
    session.three.load_star_schema()
    messages, size = session.three.traffic(lambda: session.three.psql(STAR_JOIN))
    session.report("join-bytes", f"KB in {messages} peer messages", size / 1000, at_most=10)


def global_read(session):
    three = session.three
    three.psql(
        "CREATE TABLE currency (id int PRIMARY KEY, name text) DISTRIBUTED GLOBALLY;"
        "INSERT INTO currency SELECT g, 'currency' FROM generate_series(1, 100) g;"
    )
    reads = "".join(f"SELECT name FROM currency WHERE id = {key};\n" for key in range(1, 101))
    time.sleep(1)  # The write's last messages are sent after its reply.
    messages, _ = three.traffic(lambda: [three.psql(reads, instance) for instance in range(3)])
    session.report("global-read", "peer messages in 300 reads", messages, at_most=0)


def processed(output):
    """Returns the number of transactions in pgbench's output."""
    return int(re.search(r"actually processed: (\d+)", output)[1])


def pgbench(session):
    for side in (session.three, session.one):
        session.run("pgbench", "-i", "-q", "-s", str(session.scale.branches), side.urls[0])
    flags = ["-n", "-M", "prepared", "--max-tries=1000", "-c32", f"-T{session.scale.seconds}"]
    session.compare_cpu(
        "pgbench", lambda side: processed(session.run("pgbench", *flags, side.urls[0])), at_most=2
    )


def postgres(session):
    with running(Postgres) as (server,):
        sides = [session.one, Deployment(session, [server.url()], [server.process.pid])]
        for side in sides:
            side.load_tpcc("standard")
        totals = []

        def work(side):
            total = side.run_tpcc()["total"]
            totals.append(total)
            # The time of a backend counts for the postmaster only after it has been reaped.
            time.sleep(0.2)
            return total["count"]

        def measure(side):
            return side.cpu_per_operation(lambda: work(side))

        session.compare("postgres", "us of CPU on 1 set / PostgreSQL", sides, measure, at_most=0.6)
    retried = statistics.median(total["retry_percent"] for total in totals[::2])
    session.report("", "percent of attempts retried on 1 set", retried, at_most=3)
    session.one.bench("tpcc", "--steps=check")


def pinned(session):
    sides = [session.cluster(sets, is_pinned=True) for sets in (2, 1)]
    for side in sides:
        side.psql("CREATE TABLE reading (sensor int, id int, value int, PRIMARY KEY (sensor, id))")
    owners = sides[0].psql("""
        SELECT min(g) FROM generate_series(1, 100) g
        JOIN _pico_bucket ON bucket_id('reading', g) BETWEEN bucket_id_start AND bucket_id_end
        JOIN _pico_instance ON replicaset_name = current_replicaset_name
        GROUP BY raft_id ORDER BY raft_id""")
    scripts = []
    for sensor in owners.split():
        for side in sides:
            side.insert_series("reading", f"{sensor}, g, g % 1000", session.scale.partition_rows)
        scripts.append(session.directory / f"{sensor}.sql")
        scripts[-1].write_text(
            f"SELECT sum(value), max(value % 7) FROM reading WHERE sensor = {sensor};\n"
        )

    def measure(side):
        """Scans each of the two partitions on its owner, and returns the scans per second."""
        command = ["pgbench", "-n", "-M", "prepared", "-c4", f"-T{session.scale.seconds}", "-f"]
        urls = [side.urls[0], side.urls[-1]]
        with concurrent.futures.ThreadPoolExecutor() as pool:
            outputs = pool.map(
                lambda script, url: session.run(*command, script, url), scripts, urls
            )
            return sum(map(processed, outputs)) / session.scale.seconds

    session.compare("pinned", "scans per second on 2 instances / 1", sides, measure, at_least=1.7)


# The rows with little data come first, and `postgres` replaces the tables of `tpcc` on one set.
ROWS = {
    "pinned": pinned,
    "global-read": global_read,
    "point": point,
    "tpcc": tpcc,
    "new-order": new_order,
    "postgres": postgres,
    "pgbench": pgbench,
    "join": join,
    "join-bytes": join_bytes,
}


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--only", metavar="ROW,...", default=",".join(ROWS))
    parser.add_argument("--tiny", action="store_true", help="use little data, to test the script")
    parser.add_argument("--limit", type=int, default=240, help="seconds after which to give up")
    for field in dataclasses.fields(Scale):
        option = f"--{field.name.replace('_', '-')}"
        parser.add_argument(option, type=int, metavar="N", help=f"default: {field.default}")
    args = parser.parse_args()
    if unknown := set(args.only.split(",")) - set(ROWS):
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    given = {field.name: getattr(args, field.name) for field in dataclasses.fields(Scale)}
    scale = dataclasses.replace(
        TINY if args.tiny else Scale(), **{name: n for name, n in given.items() if n is not None}
    )
    print(scale)
    with contextlib.ExitStack() as stack:
        session, is_complete = Session(scale, args.limit, stack), True
        for name in (name for name in ROWS if name in args.only.split(",")):
            try:
                if session.seconds_left() <= 0:
                    raise RuntimeError(f"out of time; run it with --only {name}")
                ROWS[name](session)
            except (RuntimeError, subprocess.TimeoutExpired) as error:
                print(f"{name:12} FAILED: {error}", flush=True)
                session.has_failed, is_complete = True, False
    if is_complete and session.table.rows:
        session.table.publish()
    print(f"finished in {args.limit - session.seconds_left():.0f} s")
    sys.exit(session.has_failed)


if __name__ == "__main__":
    main()
