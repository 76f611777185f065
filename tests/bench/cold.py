"""Cold tables, compared with PostgreSQL and with RocksDB's db_bench.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.cold [--rows 1000000] [--cache-mib 32] [--seconds 10] [--load 600]

Each system stores rows of an 8-byte key and a 100-byte value that compresses to half, inserted in
random order. All have the same cache size, and the operating system's page cache is not limited.
The results are CPU microseconds per operation, including background work. Those of db_bench cover
no SQL, network or WAL sync. Its steps are skipped unless it is installed.

`--load` then inserts into Basalt for that many seconds, and reports the slowest second, the latency
of reads from a table in memory before and during the load, and the time that a restart takes.
"""

import argparse
import multiprocessing
import re
import resource
import shutil
import statistics
import time

import psycopg

from tests.bench import servers
from tests.bench.bulk import read_rows
from tests.bench.results import Table
from tests.harness.process import run

MIB = 1 << 20
# The shares of `--memory` that Basalt gives to its block cache, and at which it flushes.
CACHE_SHARE, FLUSH_SHARE = 0.4, 0.05
BATCH = 2_000
# Multiplying by this prime permutes the keys.
STRIDE = 7_368_787
# 50 random bytes, twice.
VALUE = "substr(sha512(g::text::bytea), 1, 50) || substr(sha512(g::text::bytea), 1, 50)"
# The title and the unit of each figure.
FIGURES = {
    "insert": ("Insert in random order, in batches", "µs"),
    "get": ("Point read", "µs"),
    "absent": ("Point read of an absent key", "µs"),
    "update": ("Update", "µs"),
    "scan": ("Scan, per row", "µs"),
    "disk": ("Size on disk", "MiB"),
    "amplification": ("Write amplification", ""),
    "absent_reads": ("Disk reads per absent key", ""),
}


class Measured:
    """A SQL server with the table `kv`, whose keys are the even numbers below `2 * rows`."""

    def __init__(self, server, options):
        self.server, self.options = server, options
        self.is_basalt = isinstance(server, servers.Basalt)
        self.db = psycopg.connect(server.url(), autocommit=True)

    def value(self, query):
        return self.db.execute(query).fetchone()[0]

    def statistic(self, column):
        return self.value(f"SELECT {column} FROM basalt_stat_cold_storage")

    def settle(self):
        """Waits until the background work has ended."""
        if not self.is_basalt:
            self.db.execute("VACUUM ANALYZE kv")
            self.db.execute("CHECKPOINT")
            return
        before = None
        while before != (before := self.statistic("compacted_bytes + flushed_bytes + disk_bytes")):
            time.sleep(3)

    def cpu_us(self, work):
        """Runs `work`, and returns the CPU time per operation. `work` returns their number."""
        before = self.server.cpu_seconds()
        count = work()
        return (self.server.cpu_seconds() - before) * 1e6 / count

    def insert(self):
        rows, engine = self.options.rows, "USING VINYL" if self.is_basalt else ""
        self.db.execute(f"CREATE TABLE kv (k bigint PRIMARY KEY, v bytea) {engine}")
        for first in range(0, rows, BATCH):
            series = f"generate_series({first}::bigint, {min(first + BATCH, rows) - 1}) g"
            self.db.execute(
                f"INSERT INTO kv SELECT g * {STRIDE} % {rows} * 2, {VALUE} FROM {series}"
            )
        self.settle()
        return rows

    def pgbench(self, statement):
        """Repeats a statement with a random row number `:g`, and returns the number of times."""
        script = self.server.directory / "script.sql"
        script.write_text(
            f"\\set g random(0, {self.options.rows - 1})\n\\set k :g * 2\n{statement};"
        )
        seconds = str(self.options.seconds)
        flags = ["-n", "-M", "prepared", "-c", "16", "-T", seconds, "-f", str(script)]
        report = run("pgbench", *flags, self.server.url(), timeout=None)
        return int(re.search(r"actually processed: (\d+)", report)[1])

    def scan(self):
        return sum(self.value("SELECT count(v) FROM kv") for _ in range(3))

    def update(self):
        count = self.pgbench("UPDATE kv SET v = substr(v, 2) || substr(v, 1, 1) WHERE k = :k")
        self.settle()
        return count

    def measure(self):
        result = {"insert": self.cpu_us(self.insert)}
        if self.is_basalt:
            result["disk"] = self.statistic("disk_bytes") / MIB
            result["amplification"] = self.statistic("write_amplification")
        else:
            self.db.execute("SET max_parallel_workers_per_gather = 0")
            result["disk"] = self.value("SELECT pg_total_relation_size('kv')") / MIB
        result["get"] = self.cpu_us(lambda: self.pgbench("SELECT v FROM kv WHERE k = :k"))
        result["absent"] = self.cpu_us(lambda: self.find_absent(result))
        result["scan"] = self.cpu_us(self.scan)
        result["update"] = self.cpu_us(self.update)
        return result

    def find_absent(self, result):
        before = self.statistic("reads") if self.is_basalt else 0
        count = self.pgbench("\\set k :k + 1\nSELECT v FROM kv WHERE k = :k")
        if self.is_basalt:
            result["absent_reads"] = (self.statistic("reads") - before) / count
        return count


def measure_rocksdb(directory, options):
    data, cache = directory / "rocksdb", options.cache_mib * MIB
    flags = [
        f"--db={data}", f"--num={options.rows}", "--key_size=8", "--value_size=100",
        "--compression_type=lz4", "--compression_ratio=0.5", "--bloom_bits=10", "--block_size=8192",
        # One cache shard, because a file's filter may not fit in one of the default 64.
        f"--cache_size={cache}", "--cache_index_and_filter_blocks=1", "--cache_numshardbits=0",
        f"--write_buffer_size={int(cache / CACHE_SHARE * FLUSH_SHARE)}",
    ]  # fmt: skip

    def db_bench(benchmarks, *more):
        """Returns the CPU time per row in microseconds, and the output."""
        before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        output = run("db_bench", f"--benchmarks={benchmarks}", *flags, *more, timeout=None)
        seconds = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before
        return seconds * 1e6 / options.rows, output

    insert, output = db_bench("filluniquerandom,flush,waitforcompaction,stats")
    flushed, written = (
        float(re.search(pattern, output)[1])
        for pattern in (r"Flush\(GB\): cumulative ([\d.]+)", r"Cumulative compaction: ([\d.]+) GB")
    )
    result = {"insert": insert, "amplification": written / flushed if flushed else None}
    result["disk"] = sum(file.stat().st_size for file in data.glob("*.sst")) / MIB
    steps = {
        "get": "readrandom",
        "absent": "readmissing",
        "scan": "readseq",
        "update": "updaterandom",
    }
    return result | {step: db_bench(name, "--use_existing_db")[0] for step, name in steps.items()}


def p99_of_reads(url, work):
    """Runs `work` with a concurrent reader, and returns its p99 latency in milliseconds."""
    ready, stop, results = multiprocessing.Event(), multiprocessing.Event(), multiprocessing.Queue()
    reader = multiprocessing.Process(target=read_rows, args=(url, ready, stop, results))
    reader.start()
    ready.wait(30)
    work()
    stop.set()
    elapsed = results.get(timeout=60)
    reader.join(10)
    return elapsed[len(elapsed) * 99 // 100]


def sustained_load(basalt, seconds):
    db, server, per_second = basalt.db, basalt.server, [0] * seconds
    db.execute("CREATE TABLE probe AS SELECT g AS id, g AS v FROM generate_series(1, 1000) g")
    db.execute("ALTER TABLE probe ADD PRIMARY KEY (id)")

    def load():
        started, first, batch = time.monotonic(), basalt.options.rows, 100
        while (second := int(time.monotonic() - started)) < seconds:
            series = f"generate_series({first}::bigint, {first + batch - 1}) g"
            db.execute(f"INSERT INTO kv SELECT g * 2, {VALUE} FROM {series}")
            first += batch
            per_second[second] += batch

    idle = p99_of_reads(server.url(), lambda: time.sleep(min(seconds, 5)))
    loaded = p99_of_reads(server.url(), load)
    print(f"rows per second: median {statistics.median(per_second):.0f}, lowest {min(per_second)}")
    print(f"p99 of reads from memory: {idle:.2f} ms when idle, {loaded:.2f} ms during the load")
    size = basalt.statistic("disk_bytes") / MIB
    server.process.kill()
    server.process.wait()
    started = time.monotonic()
    server.resume()
    server.wait()
    print(f"restart with {size:.0f} MiB on disk: {time.monotonic() - started:.1f} s")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--cache-mib", type=int, default=32)
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--load", type=int, default=0, metavar="SECONDS")
    options = parser.parse_args()
    servers.Postgres.shared_buffers = f"{options.cache_mib}MB"
    servers.Basalt.memory = str(int(options.cache_mib * MIB / CACHE_SHARE))
    with servers.running(servers.Postgres, servers.Basalt) as (postgres, server):
        basalt = Measured(server, options)
        results = {"Basalt": basalt.measure(), "PostgreSQL": Measured(postgres, options).measure()}
        if shutil.which("db_bench"):
            results["RocksDB"] = measure_rocksdb(server.directory, options)
        note = f"The table has {options.rows:,} rows, and the cache {options.cache_mib} MiB."
        table = Table("Measurement", note)
        for key, (title, unit) in FIGURES.items():
            table.add(title, {name: result.get(key) for name, result in results.items()}, unit)
        table.publish()
        if options.load:
            sustained_load(basalt, options.load)


if __name__ == "__main__":
    main()
