"""The cost of backups, restores and a live copy on a second cluster, beside PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.backup [--rows 1000000]

CPU times include both the server and the command. The rows have about 110 bytes and a primary key.
The lag is the time from a commit's acknowledgment until a query on the copy sees its row.
"""

import argparse
import contextlib
import re
import resource
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg

from tests.bench.results import Table
from tests.bench.servers import BINARY, QUIET, Basalt, Postgres, running
from tests.harness.process import run

TABLE = "CREATE TABLE t (id bigint PRIMARY KEY, n bigint, a text, b text)"
ROWS = "INSERT INTO t SELECT g, 0, md5(g::text), repeat(md5((-g)::text), 2) FROM generate_series"


class Publisher(Postgres):
    def resume(self):
        with (self.directory / "pg/postgresql.conf").open("a") as settings:
            settings.write("wal_level = logical\n")
        super().resume()


@contextlib.contextmanager
def new_basalt(directory, name):
    """Yields an instance that has no objects."""
    server = Basalt(name, directory)
    server.resume()
    try:
        while subprocess.run([BINARY, "admin", socket(server), "-c", "SELECT"], **QUIET).returncode:
            time.sleep(0.1)
        yield server
    finally:
        server.stop()
        shutil.rmtree(directory / name)


def socket(server):
    return server.directory / server.name / "admin.sock"


def admin(server, sql):
    """Runs a statement as the administrator, and returns the last line of its CSV output."""
    return run(BINARY, "admin", socket(server), "--csv", "-c", sql).strip().rpartition("\n")[2]


def cpu(server, *command):
    """Runs a command, and returns the CPU seconds that it and `server` have used."""

    def used():
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return server.cpu_seconds() + children.ru_utime + children.ru_stime

    before = used()
    run(*command)
    time.sleep(0.2)
    return used() - before


def report(table, name, unit, postgres, basalt):
    table.compare(name, unit, {"Basalt": [basalt], "PostgreSQL": [postgres]})


def size(directory):
    return sum(file.stat().st_size for file in directory.rglob("*") if file.is_file())


def backup_and_restore(table, postgres, basalt, rows):
    directory, per_row = basalt.directory, 1e6 / rows
    base, backups, dump = directory / "base", directory / "backups", directory / "dump"
    options = ["--format=tar", "--compress=lz4", "--checkpoint=fast"]
    theirs = cpu(postgres, "pg_basebackup", "-d", postgres.url(), "-D", base, *options)
    ours = cpu(basalt, BINARY, "backup", "--connect", socket(basalt), "--to", backups)
    report(table, "CPU per row of a backup", "µs", theirs * per_row, ours * per_row)
    report(table, "Backup size per row", "bytes", size(base) / rows, size(backups) / rows)
    run("pg_dump", "--format=custom", "--compress=0", "--file", dump, postgres.url())
    postgres.psql("CREATE DATABASE restored")
    theirs = cpu(postgres, "pg_restore", "-d", f"{postgres.url()}?dbname=restored", dump)
    with new_basalt(directory, "restored") as target:
        ours = cpu(target, BINARY, "restore", "--connect", socket(target), "--from", backups)
        assert admin(target, "SELECT count(*) FROM t") == str(rows)
    report(table, "CPU per row of a restore", "µs", theirs * per_row, ours * per_row)


def seconds_until(is_done):
    started = time.monotonic()
    while not is_done():
        time.sleep(0.05)
    return time.monotonic() - started


def live_copy(table, postgres, basalt, rows):
    postgres.psql("CREATE PUBLICATION p FOR ALL TABLES; CREATE DATABASE copy")
    postgres.psql("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
    psql = ["psql", "-XAt", f"{postgres.url()}?dbname=copy", "-c"]
    subscribe = "CREATE SUBSCRIPTION s CONNECTION '{}' PUBLICATION p"
    run(*psql, TABLE, "-c", subscribe.format(postgres.url()) + " WITH (create_slot = false)")
    is_copied = "SELECT srsubstate IN ('s', 'r') FROM pg_subscription_rel"
    theirs = seconds_until(lambda: run(*psql, is_copied) == "t\n")
    run(*psql, "DROP SUBSCRIPTION s")
    rate, _ = updates(basalt, rows)
    admin(basalt, "CREATE PUBLICATION p FOR ALL TABLES WITH (publish_schema = true)")
    with new_basalt(basalt.directory, "copy") as copy:
        admin(copy, subscribe.format(basalt.url()))
        is_copied = "SELECT NOT pg_is_in_recovery() AND EXISTS (SELECT FROM pg_publication)"
        ours = seconds_until(lambda: admin(copy, is_copied) == "t")
        report(table, "Initial copy of a subscription", "s", theirs, ours)
        report_lag(table, basalt, copy, rows, rate / 2)
        admin(copy, "DROP SUBSCRIPTION s")


def report_lag(table, basalt, copy, rows, rate):
    """Reports the lag of `copy` while `basalt` is asked for `rate` updates per second."""
    with (
        psycopg.connect(basalt.url(), autocommit=True) as source,
        psycopg.connect(copy.url(), autocommit=True) as target,
        ThreadPoolExecutor() as pool,
    ):
        load, lags = pool.submit(updates, basalt, rows, "--rate", str(rate)), []
        while not load.done():
            key = [-len(lags) - 1]
            source.execute("INSERT INTO t (id) VALUES (%s)", key)
            started = time.monotonic()
            while not target.execute("SELECT 1 FROM t WHERE id = %s", key).rowcount:
                time.sleep(0.002)
            lags.append((time.monotonic() - started) * 1000)
    median, p99 = (sorted(lags)[len(lags) * percent // 100] for percent in (50, 99))
    table.add("Lag of a live copy, median", {"Basalt": median}, "ms")
    table.add("Lag of a live copy, 99th percentile", {"Basalt": p99}, "ms")
    table.note += f" The lag is measured at {load.result()[0]:,.0f} updates per second."


def updates(basalt, rows, *flags):
    """Returns the rate of single-row updates, and the server's CPU microseconds for each."""
    script = basalt.directory / "update.sql"
    script.write_text(f"\\set k random(1, {rows})\nUPDATE t SET n = n + 1 WHERE id = :k\n")
    before = basalt.cpu_seconds()
    flags = ["-n", "-M", "prepared", "-c", "32", "-T", "4", "-f", script, *flags]
    output = run("pgbench", *flags, basalt.url())
    count = int(re.search(r"processed: (\d+)", output)[1])
    return count / 4, (basalt.cpu_seconds() - before) * 1e6 / count


def effect_on_clients(table, basalt, rows):
    rate, cost = updates(basalt, rows)
    admin(basalt, "SELECT pg_create_logical_replication_slot('idle', 'pgoutput')")
    _, recording = updates(basalt, rows)
    admin(basalt, "SELECT pg_drop_replication_slot('idle')")
    location = basalt.directory / "continuous"
    command = [BINARY, "backup", "--continuous", "--connect", socket(basalt), "--to", location]
    with subprocess.Popen(command, **QUIET) as backup:
        try:
            during, _ = updates(basalt, rows)
            seconds_until(lambda: any(location.glob("*/complete")))
            _, with_slot = updates(basalt, rows)
        finally:
            backup.kill()
    table.add("Throughput in the first 4 s of a backup", {"Basalt": 100 * during / rate}, "%")
    table.add("CPU per update", {"Basalt": cost}, "µs")
    table.add("CPU per update with a slot that is not read", {"Basalt": recording}, "µs")
    table.add("CPU per update with a continuous backup", {"Basalt": with_slot}, "µs")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    rows = parser.parse_args().rows
    with running(Publisher, Basalt) as (postgres, basalt):
        admin(basalt, "ALTER ROLE bench SUPERUSER")
        for server in (postgres, basalt):
            server.psql(f"{TABLE}; {ROWS}(1, {rows}) g")
        postgres.psql("VACUUM FREEZE; CHECKPOINT")
        table = Table("Measurement", f"The table has {rows:,} rows.")
        backup_and_restore(table, postgres, basalt, rows)
        live_copy(table, postgres, basalt, rows)
        effect_on_clients(table, basalt, rows)
    table.publish()


if __name__ == "__main__":
    main()
