"""The cost of transactions on four cores of one process, relative to one instance.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.cores [--older PATH] [--only read,tpcb] [--transactions N]

64 unmodified clients connect to one URL. Each row gives the CPU time per transaction of one
instance, and that of four instances as a multiple of it. In a home, the multiple is that of the
busiest thread, which limits the rate. Messages exclude those of Raft. The predicted multiple is
that of `basalt advise`, which does not see the statements of functions.

On a machine with fewer than eight cores, all Basalt servers run at the same time on one core, under
SCHED_BATCH. They then meet the same noise, and their turns are as full as on a saturated machine.
That measures work, and not parallel speed. Figures that exceed their budgets are listed.
Needs pgbench, postgres, initdb and psql on PATH.
"""

import argparse
import concurrent.futures
import contextlib
import os
import pathlib
import re
import shlex
import sys
import tempfile
import time
import urllib.request
from dataclasses import dataclass

import psycopg

from tests.bench import servers
from tests.bench.results import Table
from tests.bench.transactions import checked
from tests.harness import unpinned
from tests.harness.cluster import Cluster
from tests.harness.process import run

CORES, CLIENTS = 4, 64
SCHEMA = """
    CREATE TABLE branch (id int PRIMARY KEY, balance int);
    CREATE TABLE teller (id int PRIMARY KEY, balance int);
    CREATE TABLE account (id int PRIMARY KEY, balance int);
    CREATE TABLE history (teller int, branch int, account int, delta int, at timestamp);
    INSERT INTO branch SELECT g, 0 FROM generate_series(1, 2000) g;
    INSERT INTO teller SELECT g, 0 FROM generate_series(1, 10000) g;
    INSERT INTO account SELECT g, 0 FROM generate_series(1, 20000) g;
    CREATE TABLE member (id serial PRIMARY KEY, branch int REFERENCES branch, email text UNIQUE);
    CREATE TABLE stock (tenant int, id int, count int, PRIMARY KEY (tenant, id)) {by_tenant};
    CREATE TABLE sale (tenant int, id bigint, item int, PRIMARY KEY (tenant, id)) {by_tenant};
    INSERT INTO stock SELECT t, i, 0 FROM generate_series(1, 2000) t, generate_series(1, 10) i;
    CREATE TABLE post (id int PRIMARY KEY, author int, title text);
    INSERT INTO post SELECT g, g % 2000 + 1, 'title' FROM generate_series(1, 6000) g;
    CREATE TABLE review (id int PRIMARY KEY, branch int, body text);
    INSERT INTO review SELECT g, g % 2000 + 1, 'body' FROM generate_series(1, 20000) g;
    CREATE INDEX ON review (branch);
    CREATE INDEX post_author ON post (author) INCLUDE (title);
    CREATE FUNCTION sell(t int, i int, s bigint) RETURNS int LANGUAGE plpgsql AS $$
        DECLARE result int;
        BEGIN
            SELECT count INTO result FROM stock WHERE tenant = t AND id = i;
            UPDATE stock SET count = count - 1 WHERE tenant = t AND id = i;
            UPDATE stock SET count = count + 1 WHERE tenant = t AND id = 10;
            INSERT INTO sale VALUES (t, s, i);
            RETURN result;
        END $$;
    CREATE FUNCTION pay(a int, t int, b int, delta int) RETURNS int LANGUAGE plpgsql AS $$
        DECLARE result int;
        BEGIN
            UPDATE account SET balance = balance + delta WHERE id = a;
            SELECT balance INTO result FROM account WHERE id = a;
            UPDATE teller SET balance = balance + delta WHERE id = t;
            UPDATE branch SET balance = balance + delta WHERE id = b;
            INSERT INTO history VALUES (t, b, a, delta, current_timestamp);
            RETURN result;
        END $$
"""
VARIABLES = r"""
\set account random(1, 20000)
\set teller random(1, 10000)
\set branch random(1, 2000)
\set item random(1, 9)
\set tenth random(1, 10)
\set delta random(-5000, 5000)
\set unique random(1, 1000000000000000)
"""
READ = "SELECT balance FROM account WHERE id = :account;\n"
TPCB = f"""BEGIN;
UPDATE account SET balance = balance + :delta WHERE id = :account;
{READ}UPDATE teller SET balance = balance + :delta WHERE id = :teller;
UPDATE branch SET balance = balance + :delta WHERE id = :branch;
INSERT INTO history VALUES (:teller, :branch, :account, :delta, current_timestamp);
END;
"""
TENANT = """BEGIN;
SELECT count FROM stock WHERE tenant = :branch AND id = :item;
UPDATE stock SET count = count - 1 WHERE tenant = :branch AND id = :item;
UPDATE stock SET count = count + 1 WHERE tenant = :branch AND id = 10;
INSERT INTO sale VALUES (:branch, :unique, :item);
END;
"""
# Nine small joins for each update.
MIX = r"""\if :tenth = 1
UPDATE branch SET balance = balance + :delta WHERE id = :branch;
\else
SELECT b.balance, r.id, r.body FROM branch b JOIN review r ON r.branch = b.id
WHERE b.id = :branch ORDER BY r.id DESC LIMIT 5;
\endif
"""
# The time, in seconds, within which mirrors of these tables appear under load.
MIRROR_TIME = 3


@dataclass
class Workload:
    title: str
    placement: str
    script: str
    # The budgets: the ratio of CPU time, and the messages and log entries per transaction.
    ratio: float | None
    messages: float | None = None
    entries: float | None = None


WORKLOADS = {
    "home-read": Workload("Home: read by key, busiest thread", "home", READ, 0.5),
    "home-tpcb": Workload("Home: TPC-B, busiest thread", "home", TPCB, 0.6),
    "home-mix": Workload("Home: joins and 10% updates, busiest thread", "home", MIX, 0.43),
    "home-blocks": Workload(
        "Home: the same in blocks, busiest thread", "home", f"BEGIN;\n{MIX}END;\n", 0.5
    ),
    "read": Workload("Read by key", "sharded", READ, 1.3),
    "index": Workload(
        "Read by a covering global index",
        "sharded",
        "SELECT id, title FROM post WHERE author = :branch;\n",
        None,
        2,
    ),
    "tenant": Workload("A tenant's transaction", "sharded", TENANT, 1.4),
    "tenant-function": Workload(
        "A tenant's function", "sharded", "SELECT sell(:branch, :item, :unique);\n", 1.3, 1.6
    ),
    "tpcb": Workload("TPC-B", "sharded", TPCB, 2, entries=2.6),
    "tpcb-function": Workload(
        "TPC-B as a function",
        "sharded",
        "SELECT pay(:account, :teller, :branch, :delta);\n",
        2.5,
        6,
    ),
    "sign-up": Workload(
        "Insert with three keys",
        "sharded",
        "INSERT INTO member (branch, email) VALUES (:branch, :unique);\n",
        3.5,
        6,
    ),
}


def load(url, placement):
    by_tenant = "DISTRIBUTED BY (tenant)" if placement == "sharded" else ""
    with psycopg.connect(url, autocommit=True) as db:
        db.execute(SCHEMA.format(by_tenant=by_tenant))
        if placement == "sharded":
            # An older server has only local indexes.
            with contextlib.suppress(psycopg.errors.InvalidParameterValue):
                db.execute("ALTER INDEX post_author SET (global)")
        db.execute("ANALYZE")


def run_script(url, script, limit):
    """Runs `script` until the option `limit` stops pgbench, and returns its report."""
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as file:
        file.write(VARIABLES + script)
        file.flush()
        flags = ["--max-tries=100", f"-c{CLIENTS}", limit]
        return run("pgbench", "-n", "-Mprepared", "-f", file.name, *flags, url, timeout=1200)


def pgbench(url, workload, transactions):
    """Runs about `transactions` in total, and returns their exact number."""
    report = run_script(url, workload.script, f"-t{max(transactions // CLIENTS, 1)}")
    return int(re.search(r"actually processed: (\d+)", report)[1])


class Basalt:
    """One process with `instances` instances and the tables of the benchmark."""

    def __init__(self, stack, binary, instances, placement):
        cluster = Cluster(1, binary=binary, placement=placement)
        (self.node,) = cluster.nodes
        self.node.flags += ["--memory", "1G"]
        if instances > 1:
            self.node.use_cores(range(instances))
        if shares_core():
            prefix = ["taskset", "-c", min(os.sched_getaffinity(0)), "chrt", "--batch", 0]
            command = shlex.join(map(str, [*prefix, sys.executable, unpinned.__file__, binary]))
            self.node.binary = cluster.directory / "basalt"
            self.node.binary.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
            self.node.binary.chmod(0o755)
        stack.enter_context(cluster)
        cluster.wait_balanced(seconds=300)
        load(self.node.url(), placement)

    def counters(self):
        """Returns the CPU nanoseconds of each thread, the messages, and the log entries."""
        threads = pathlib.Path(f"/proc/{self.node.process.pid}/task").iterdir()
        times = {of.name: int((of / "schedstat").read_text().split()[0]) for of in threads}
        ports = range(self.node.http, self.node.http + self.node.instances)
        text = "".join(
            urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics").read().decode()
            for port in ports
        )

        def total(metric):
            return sum(map(int, re.findall(rf"^basalt_{metric}\S* (\d+)$", text, re.M)))

        return times, total("request_messages_sent_total"), total("raft_committed_index")

    def measure(self, workload, transactions):
        """Returns the CPU microseconds, messages and log entries per transaction."""
        warm_up = f"-T{MIRROR_TIME}" if workload.placement == "home" else "-t10"
        run_script(self.node.url(), workload.script, warm_up)
        times, messages, entries = self.counters()
        count = pgbench(self.node.url(), workload, transactions)
        after = self.counters()
        used = [value - times.get(thread, 0) for thread, value in after[0].items()]
        is_limited_by_one_thread = workload.placement == "home" and self.node.instances > 1
        cpu = max(used) if is_limited_by_one_thread else sum(used)
        return cpu / 1000 / count, (after[1] - messages) / count, (after[2] - entries) / count

    def predict(self, workload):
        """Returns the ratio of CPU time that `basalt advise` predicts, or None if it cannot."""
        self.node.admin("CREATE EXTENSION pg_stat_statements; SELECT pg_stat_statements_reset();\n")
        pgbench(self.node.url(), workload, 10 * CLIENTS)
        socket = self.node.directory / "admin.sock"
        script = run(servers.BINARY, "advise", "--connect", socket, f"--cores={CORES}")
        self.node.admin("DROP EXTENSION pg_stat_statements;\n")
        speedup = re.search(r"cores: ([\d.]+) times", script)
        # The prediction applies only if the advice keeps the distribution that was measured.
        altered = re.findall(r"ALTER TABLE public\.(\w+)", script)
        if not speedup or any(f" {table} " in workload.script for table in altered):
            return None
        return CORES / float(speedup[1])


def shares_core():
    return len(os.sched_getaffinity(0)) < 2 * CORES


def measure_postgres(server, workload, transactions):
    before = server.cpu_seconds()
    count = pgbench(server.url(), workload, transactions)
    # The time of a backend counts for the postmaster only after it has been reaped.
    time.sleep(0.5)
    return (server.cpu_seconds() - before) * 1e6 / count


def add_row(table, workload, results):
    """Adds the `results` of each build, which are those of one instance and of four."""
    for label, (one, four) in results.items():
        values = {"One instance, µs": one[0], "Four, ratio": four[0] / one[0]}
        values |= {"Messages": four[1], "Log entries": four[2]}
        table.add(workload.title, {f"{label}{column}": value for column, value in values.items()})
    one, four = results[""]
    checked(f"{workload.title}, CPU time", four[0] / one[0], workload.ratio)
    checked(f"{workload.title}, messages", four[1], workload.messages)
    checked(f"{workload.title}, log entries", four[2], workload.entries)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--only", metavar="WORKLOAD,...", default=",".join(WORKLOADS))
    parser.add_argument("--older", type=pathlib.Path, help="another server to measure")
    parser.add_argument("--transactions", type=int, default=20_000, help="per server and workload")
    args = parser.parse_args()
    if unknown := set(args.only.split(",")) - set(WORKLOADS):
        parser.error(f"unknown workloads: {', '.join(sorted(unknown))}")
    chosen = [WORKLOADS[name] for name in args.only.split(",")]
    builds = {"": servers.BINARY} | ({"Older: ": args.older.absolute()} if args.older else {})
    table = Table("Per transaction")
    if shares_core():
        table.note = "All instances shared one core, so this measures work, not parallel speed."
    for placement in dict.fromkeys(workload.placement for workload in chosen):
        with contextlib.ExitStack() as stack:
            sides = [Basalt(stack, of, n, placement) for of in builds.values() for n in (1, CORES)]
            (postgres,) = stack.enter_context(servers.running(servers.Postgres))
            load(postgres.url(), None)
            threads = len(sides) if shares_core() else 1
            pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(threads))
            for workload in (of for of in chosen if of.placement == placement):
                runs = [pool.submit(side.measure, workload, args.transactions) for side in sides]
                results = [future.result() for future in runs]
                add_row(table, workload, dict(zip(builds, zip(results[::2], results[1::2]))))
                if placement == "sharded" and (ratio := sides[0].predict(workload)):
                    table.add(workload.title, {"Four, predicted": ratio})
                cpu = measure_postgres(postgres, workload, args.transactions)
                table.add(workload.title, {"PostgreSQL, µs": cpu})
    table.publish()


if __name__ == "__main__":
    main()
