"""The CPU time per GB of the operations whose cost grows with the data, under writes.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.large [--memory-gb 4] [--cold-gb 20] [--older PATH]

One instance is loaded with incompressible rows of 1 kB, in memory and in a cold table. It is killed
and restarted, gets a second replica, and then gives half of its buckets to a second replica set.
An index build, `basalt verify`, a backup and a restore into a new instance follow. A client updates
rows throughout, and its acknowledged writes are checked at the end.

The script runs at a tenth of the size first, and fails if an operation costs more than 1.3 times as
much per GB at the full size. The memory limit is proportional to the data, so that both runs have
the same share of it in caches and write buffers. Below 2 GB in memory, the smaller run gets more
than its share. With `--older`, the script also backs up and restores a tenth of the data on one
instance with each binary, and fails if the current one needs more than half the CPU time.

CPU times include all instances, the command, and the compactions that an operation leaves behind.
The machine needs memory for about seven times `--memory-gb`, and disk space in $TMPDIR for about
five times all data.
"""

import argparse
import contextlib
import itertools
import pathlib
import random
import re
import resource
import shutil
import subprocess
import sys
import threading
import time

from tests.bench.results import Table
from tests.bench.servers import BINARY
from tests.harness.cluster import Cluster, Node
from tests.harness.process import cpu_seconds, run
from tests.harness.wire import Connection, ServerError

SIZE_RATIO_MAX, OLDER_RATIO_MAX = 1.3, 0.5
ROW_BYTES, BATCH = 1_024, 5_000
VALUE = f"gen_random_bytes({ROW_BYTES})"
# The memory limit of an instance in MiB, per GB of the table in memory and at least.
MEMORY_PER_GB, MEMORY_MIN = 2_200, 440
# The metrics that change while background work continues.
BACKGROUND_METRICS = re.compile(
    r"^basalt_(?:cold_(?:compacted|flushed|disk)_bytes|snapshots_written).*", re.MULTILINE
)
COMPACTION_DEBT = re.compile(r"^basalt_cold_compaction_debt_bytes\S* [1-9]", re.MULTILINE)
# Background work has ended after this many seconds without a change, plus one for each GB of data.
QUIET_SECONDS = 2
# Young runs are merged once there are four, and the client's updates add one every 30 seconds. The
# last runs of a phase that writes many rows may therefore be merged this many seconds later.
DEFERRAL_SECONDS = 130
ENGINES = {"hot": "memtx", "cold": "vinyl"}
# The time that any one operation may take, in seconds.
TIMEOUT = 4 * 3600
TITLES = {
    "load": "Load one instance, including the generation of rows",
    "restart": "Restart after `kill -9`",
    "new replica": "Add a second replica",
    "rebalancing": "Move half of the data to a new set of two replicas",
    "index build": "Build an index on two replicas",
    "verify": "`basalt verify`",
    "backup": "Backup",
    "restore": "Restore into one instance",
}


class Writer(threading.Thread):
    """A client that increments a random row fifty times per second, and reconnects after errors."""

    def __init__(self, port, rows):
        super().__init__(daemon=True)
        self.port, self.rows, self.stop = port, rows, threading.Event()
        # A write whose reply was an error, or was lost, may have committed too.
        self.attempted = self.acknowledged = 0

    def run(self):
        while not self.stop.wait(0.1):
            with contextlib.suppress(ServerError, OSError), Connection(self.port, 60) as db:
                for table, rows in itertools.cycle(self.rows.items()):
                    self.attempted += 1
                    db.query(f"UPDATE {table} SET n = n + 1 WHERE id = {random.randrange(rows)}")
                    self.acknowledged += 1
                    if self.stop.wait(0.02):
                        return


class DiskMonitor(threading.Thread):
    """Records the largest size of the files in a directory, in bytes."""

    def __init__(self, directory):
        super().__init__(daemon=True)
        self.directory, self.peak = directory, 0

    def run(self):
        while self.directory.exists():
            size = 0
            # Files and directories can disappear during the walk.
            with contextlib.suppress(FileNotFoundError):
                for path in self.directory.rglob("*"):
                    with contextlib.suppress(FileNotFoundError):
                        size += 512 * path.stat().st_blocks
            self.peak = max(self.peak, size)
            time.sleep(1)


class Run:
    """A cluster with `gigabytes` of rows per table, and the CPU seconds per GB of each phase."""

    def __init__(self, binary, gigabytes, deferral):
        self.deferral = deferral
        self.binary, self.gigabytes = binary, sum(gigabytes.values())
        self.rows = {
            table: max(1, int(size * 1e9 / ROW_BYTES)) for table, size in gigabytes.items()
        }
        self.flags = ["--memory", f"{max(MEMORY_MIN, int(MEMORY_PER_GB * gigabytes['hot']))}M"]
        self.cluster = Cluster(1, binary=binary)
        self.first, self.costs = self.cluster.nodes[0], {}
        self.first.flags = self.flags
        self.writer = Writer(self.first.pg, self.rows)
        self.disk = DiskMonitor(self.cluster.directory)
        self.disk.start()

    def cpu_seconds(self):
        """Returns the CPU time of the running instances and of all processes that have ended."""
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        running = sum(cpu_seconds(node.process.pid) for node in self.cluster.nodes if node.alive())
        return ended.ru_utime + ended.ru_stime + running

    def settle(self, seconds_min=0):
        """Waits for the end of background work, and returns the CPU seconds that the work took.

        Otherwise the next phase would pay for it. The wait lasts at least `seconds_min`, and its
        idle periods are not counted.
        """
        began = changed_at = time.monotonic()
        last, cpu, total = None, self.cpu_seconds(), 0
        quiet = QUIET_SECONDS + self.gigabytes
        while time.monotonic() < max(began + seconds_min, changed_at + quiet):
            if time.monotonic() > began + TIMEOUT:
                sys.exit("background work has not ended; is the disk full?")
            time.sleep(0.5)
            try:
                pages = [node.get("/metrics") for node in self.cluster.nodes if node.alive()]
                now = [BACKGROUND_METRICS.findall(page) for page in pages]
                is_busy = now != last or any(map(COMPACTION_DEBT.search, pages))
            except TimeoutError:
                now, is_busy = last, True
            last, before, cpu = now, cpu, self.cpu_seconds()
            if is_busy:
                changed_at, total = time.monotonic(), total + cpu - before
        return total

    def measure(self, *phases):
        for phase in phases:
            began, cpu, writes = time.monotonic(), self.cpu_seconds(), self.writer.acknowledged
            self.disk.peak = 0
            phase()
            ended, cpu_at_end = time.monotonic(), self.cpu_seconds()
            writes = self.writer.acknowledged - writes
            leaves_runs = phase in (self.load, self.rebalancing)
            background = self.settle(self.deferral if leaves_runs else 0)
            name = phase.__name__.replace("_", " ")
            self.costs[name] = (cpu_at_end - cpu + background) / self.gigabytes
            print(
                f"{self.gigabytes:7.3f} GB {name:12} {ended - began:8.1f} s "
                f"{self.costs[name]:8.1f} CPU s/GB ({background / self.gigabytes:5.1f} afterward) "
                f"{writes:7} writes {self.disk.peak / 1e9:6.1f} GB on disk",
                flush=True,
            )

    def query(self, sql):
        with Connection(self.first.pg, TIMEOUT) as db:
            return db.query(sql)

    def add_node(self, peer):
        """Starts an instance that joins `peer`, or that founds a cluster if that is None."""
        number = len(self.cluster.nodes) + 1
        node = Node(self.cluster.directory, number, peer, 1, f"dc{number}", self.binary)
        node.flags = self.flags
        self.cluster.nodes.append(node)
        node.start()
        node.wait_ready(TIMEOUT)
        return node

    def poll(self, check):
        """Calls `check` until it succeeds. Each call starts a process, so the calls are rare."""
        deadline = time.monotonic() + TIMEOUT
        while time.monotonic() < deadline:
            with contextlib.suppress(RuntimeError, subprocess.TimeoutExpired):
                return check()
            if not all(node.alive() for node in self.cluster.nodes):
                sys.exit("an instance has exited")
            time.sleep(1)
        sys.exit("the cluster has not reached the expected state; is the disk full?")

    def load(self):
        self.first.admin("CREATE EXTENSION pgcrypto;")
        with Connection(self.first.pg, TIMEOUT) as db:
            for table, rows in self.rows.items():
                db.query(
                    f"CREATE TABLE {table} (id bigint PRIMARY KEY, k bigint, n bigint, v bytea) "
                    f"USING {ENGINES[table]} DISTRIBUTED BY (id)"
                )
                for first in range(0, rows, BATCH):
                    series = f"generate_series({first}::bigint, {min(first + BATCH, rows) - 1}) g"
                    db.query(
                        f"INSERT INTO {table} SELECT g, g * 7919 % {rows}, 0, {VALUE} FROM {series}"
                    )
        self.writer.start()

    def restart(self):
        self.first.kill()
        self.first.start()
        self.first.wait_ready(TIMEOUT)

    def new_replica(self):
        self.first.admin("ALTER SYSTEM SET replication_factor = 2;")
        self.add_node(self.first.peer)
        self.poll(lambda: self.cluster.wait_online(2, 0.1))

    def rebalancing(self):
        for _ in range(2):
            self.add_node(self.first.peer)
        self.poll(lambda: self.cluster.wait_balanced(0, replica_sets=2))

    def index_build(self):
        for table in self.rows:
            self.query(f"CREATE INDEX ON {table} (k)")

    def verify(self):
        peer = [f"--peer={self.first.peer}", f"--cluster-secret-file={self.first.secret}"]
        run(self.binary, "verify", *peer, timeout=TIMEOUT)

    def backup(self):
        socket, location = self.first.directory / "admin.sock", self.cluster.directory / "backups"
        run(self.binary, "backup", "--connect", socket, "--to", location, timeout=TIMEOUT)

    def restore(self):
        socket, location = self.first.directory / "admin.sock", self.cluster.directory / "backups"
        run(self.binary, "restore", "--connect", socket, "--from", location, timeout=TIMEOUT)

    def check_rows(self, writes_min):
        """Fails unless all rows and at least `writes_min` of the client's updates are present."""
        writes = 0
        for table, rows in self.rows.items():
            ((count, updates),) = self.query(f"SELECT count(*), sum(n) FROM {table}")
            assert int(count) == rows, f"{table} has {count} rows instead of {rows}"
            writes += int(updates)
        assert writes_min <= writes <= self.writer.attempted, f"{writes} of {writes_min} updates"

    def back_up_and_restore(self):
        """Measures a backup, replaces the cluster with a new instance, and restores into that."""
        before_backup = self.writer.acknowledged
        self.measure(self.backup)
        self.writer.stop.set()
        self.writer.join()
        self.check_rows(self.writer.acknowledged)
        for node in self.cluster.nodes:
            node.kill()
            shutil.rmtree(node.directory)
        self.first = self.add_node(None)
        self.measure(self.restore)
        self.check_rows(before_backup)


def whole_run(gigabytes, deferral):
    large = Run(BINARY, gigabytes, deferral)
    with large.cluster:
        large.measure(large.load, large.restart, large.new_replica, large.rebalancing)
        large.measure(large.index_build, large.verify)
        large.back_up_and_restore()
    return large.costs


def backup_run(binary, gigabytes, deferral):
    """Returns the costs on one instance, because an older binary may lack the other operations."""
    print(binary)
    single = Run(binary, gigabytes, deferral)
    with single.cluster:
        single.load()
        single.settle(deferral)
        single.back_up_and_restore()
    return single.costs


def compare(title, costs, base, ratio_max):
    """Prints the ratios of `costs` to `base`, and returns the names of those above `ratio_max`."""
    ratios = {f"{name}, {title}": cost / base[name] for name, cost in costs.items()}
    for name, ratio in ratios.items():
        print(f"{name:40} {ratio:6.2f}x")
    return [name for name, ratio in ratios.items() if ratio > ratio_max]


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--memory-gb", type=float, default=4, help="size of the table in memory")
    parser.add_argument("--cold-gb", type=float, default=20, help="size of the cold table")
    parser.add_argument("--older", type=pathlib.Path, help="server binary of an older release")
    parser.add_argument(
        "--deferral",
        type=float,
        default=DEFERRAL_SECONDS,
        help="seconds to wait for deferred compactions after the load and the rebalancing",
    )
    args = parser.parse_args()
    full = {"hot": args.memory_gb, "cold": args.cold_gb}
    tenth, missed = {table: size / 10 for table, size in full.items()}, []
    # The short runs come first, so that a failure of the long one does not cost their results.
    if args.older:
        binaries = BINARY, args.older.absolute()
        costs, base = (backup_run(binary, tenth, args.deferral) for binary in binaries)
        missed += compare("against the older binary", costs, base, OLDER_RATIO_MAX)
    base, costs = whole_run(tenth, args.deferral), whole_run(full, args.deferral)
    missed += compare("against a tenth", costs, base, SIZE_RATIO_MAX)
    note = f"There are {args.memory_gb:g} GB in memory and {args.cold_gb:g} GB in a cold table."
    table = Table("Operation", note)
    for name, cost in costs.items():
        figures = {"CPU seconds per GB": cost, "Ratio to a tenth of the size": cost / base[name]}
        table.add(TITLES[name], figures | {"Extrapolated CPU hours per TB": cost * 1000 / 3600})
    table.publish()
    sys.exit(f"missed: {'; '.join(missed)}" if missed else 0)


if __name__ == "__main__":
    main()
