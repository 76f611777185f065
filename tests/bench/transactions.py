"""The cost of short transactions: instructions, allocations, CPU time, messages and log entries.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.transactions [--only counts,cpu]

| part     | measurement per transaction                                                       |
|----------|-----------------------------------------------------------------------------------|
| counts   | instructions and allocations of one instance, and the instructions of PostgreSQL  |
| history  | the instructions of TPC-B with and without old row versions                       |
| cpu      | CPU time with 32 clients and latency with one, compared with PostgreSQL           |
| clusters | CPU time on three replica sets and on 16 instances, relative to one instance      |
| readers  | the rate of writers on three replica sets while readers declare `READ ONLY`       |
| messages | messages, sequential round trips and log entries on three simulated replica sets  |

Callgrind counts the instructions of Basalt's whole process with 32 clients, and those of one
PostgreSQL backend. Times are medians over alternating rounds, and exclude the CPU time that idle
servers use. Figures that exceed their targets are listed. `tests.bench.procedures` measures TPC-C.
Needs cargo, valgrind, pgbench, postgres, initdb and psql on PATH.
"""

import argparse
import concurrent.futures
import contextlib
import os
import pathlib
import re
import statistics
import tempfile
import time
from dataclasses import dataclass

import psycopg

from tests.bench import servers
from tests.bench.results import Table, alternate, median_ratio
from tests.harness.callgrind import all_instructions, calls_of, latest_dump, under_callgrind
from tests.harness.cluster import Cluster
from tests.harness.paths import ROOT
from tests.harness.process import run

CLIENTS = 32
SCHEMA = """
    CREATE TABLE branch (id int PRIMARY KEY, balance int, filler char(88));
    CREATE TABLE teller (id int PRIMARY KEY, balance int, filler char(84));
    CREATE TABLE account (id int PRIMARY KEY, balance int, filler char(84));
    CREATE TABLE history (teller int, branch int, account int, delta int, at timestamp);
    INSERT INTO branch SELECT g, 0 FROM generate_series(1, 1000) g;
    INSERT INTO teller SELECT g, 0 FROM generate_series(1, 3000) g;
    INSERT INTO account SELECT g, 0, '' FROM generate_series(1, 10000) g;
    CREATE TABLE note (id int PRIMARY KEY, author int, edits int, edited timestamptz);
    CREATE INDEX ON note (author);
    INSERT INTO note SELECT g, (g + 2) / 3, 0 FROM generate_series(1, 3000) g;
    CREATE TABLE member (id serial PRIMARY KEY, branch int REFERENCES branch, email text UNIQUE);
    CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN NEW.edited := now(); RETURN NEW; END';
    CREATE TRIGGER touch BEFORE UPDATE ON note FOR EACH ROW EXECUTE FUNCTION touch();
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
\set account random(1, 10000)
\set teller random(1, 3000)
\set branch random(1, 1000)
\set delta random(-5000, 5000)
\set unique random(1, 1000000000000000)
"""
READ = "SELECT balance FROM account WHERE id = :account;\n"
UPDATE = "UPDATE account SET balance = balance + :delta WHERE id = :account;\n"
TPCB = f"""BEGIN;\n{UPDATE}{READ}
UPDATE teller SET balance = balance + :delta WHERE id = :teller;
UPDATE branch SET balance = balance + :delta WHERE id = :branch;
INSERT INTO history VALUES (:teller, :branch, :account, :delta, current_timestamp);
END;
"""


@dataclass
class Workload:
    name: str
    script: str
    # The targets: thousands of instructions, and CPU time and latency relative to PostgreSQL's.
    instructions: float | None = None
    cpu: float | None = None
    latency: float | None = None


SIGN_UP = Workload(
    "Insert with three keys", "INSERT INTO member (branch, email) VALUES (:branch, :unique);\n"
)
STATEMENTS = Workload("TPC-B", TPCB, instructions=170, cpu=0.35, latency=0.7)
WORKLOADS = [
    Workload("Read by key", READ),
    Workload("Read by secondary index", "SELECT * FROM note WHERE author = :branch;\n"),
    Workload("Update by key", UPDATE, instructions=30),
    Workload(
        "Update with a trigger", "UPDATE note SET edits = edits + 1 WHERE id = :teller;\n", 70
    ),
    STATEMENTS,
    Workload("TPC-B as a function", "SELECT pay(:account, :teller, :branch, :delta);\n", 100, 0.17),
    SIGN_UP,
]


def load(url):
    with psycopg.connect(url, autocommit=True) as db:
        db.execute(SCHEMA)
        db.execute("ANALYZE")


def report_of(url, script, *flags):
    """Runs pgbench on the text `script`, and returns its report."""
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as file:
        file.write(VARIABLES + script)
        file.flush()
        return run("pgbench", "-n", "-M", "prepared", "-f", file.name, *flags, url, timeout=600)


def pgbench(url, workload, clients, transactions):
    """Runs `transactions` in total, and returns their mean latency in milliseconds."""
    flags = ["--max-tries", "100", "-c", str(clients), "-t", str(transactions // clients)]
    report = report_of(url, workload.script, *flags)
    return float(re.search(r"latency average = ([\d.]+)", report)[1])


def marginal(cost_of, transactions):
    """Returns each figure of `cost_of(count)` per transaction, without that of the connections."""
    few = 4 * CLIENTS
    short, long = cost_of(few), cost_of(few + transactions)
    return [(more - less) / transactions for less, more in zip(short, long)]


def checked(name, value, target):
    """Returns `value`, and reports it if it exceeds `target`."""
    if target is not None and value > target:
        print(f"{name}: {value:.2f} is over the target of {target}", flush=True)
    return value


def count_basalt(directory, workloads=WORKLOADS, setting=None):
    """Returns the instructions and allocations of each workload, under a cluster's `setting`."""
    cluster = Cluster(1, binary=servers.BINARY)
    (node,) = cluster.nodes
    node.binary = under_callgrind(servers.BINARY, directory)
    node.startup_seconds = 120

    def counts(workload, transactions):
        run("vgdb", f"--pid={node.process.pid}", "dump")
        pgbench(node.url(), workload, CLIENTS, transactions)
        run("vgdb", f"--pid={node.process.pid}", "dump")
        dump = latest_dump(directory)
        return all_instructions(dump), calls_of(dump, "_rjem_malloc")

    with cluster:
        if setting:
            node.admin(f"ALTER SYSTEM SET {setting};\n")
        load(node.url())
        for workload in workloads:
            pgbench(node.url(), workload, CLIENTS, CLIENTS)
        run("vgdb", f"--pid={node.process.pid}", "instrumentation", "on")
        costs = [marginal(lambda n, of=of: counts(of, n), 40 * CLIENTS) for of in workloads]
        node.kill()
    return costs


def count_postgres(directory):
    """Returns the instructions of each workload."""
    os.chmod(directory, 0o777)

    class Counted(servers.Postgres):
        prefix = ("valgrind", "--tool=callgrind", f"--callgrind-out-file={directory}/backend.%p")

    def counts(server, workload, transactions):
        known = set(directory.glob("backend.*"))
        pgbench(server.url(), workload, 1, transactions)
        # A backend writes its counts as it exits, which is after its client has.
        time.sleep(1)
        return [max(map(all_instructions, set(directory.glob("backend.*")) - known))]

    with servers.running(Counted) as (server,):
        server.psql("ALTER SYSTEM SET autovacuum = off; SELECT pg_reload_conf();")
        load(server.url())
        time.sleep(2)
        return [marginal(lambda n, of=of: counts(server, of, n), 400)[0] for of in WORKLOADS]


def show_counts(_):
    with tempfile.TemporaryDirectory() as name:
        basalt, postgres = count_basalt(pathlib.Path(name)), count_postgres(pathlib.Path(name))
    table = Table("Workload")
    for of, (instructions, allocations), theirs in zip(WORKLOADS, basalt, postgres):
        own = checked(f"{of.name}, instructions", instructions / 1000, of.instructions)
        counts = {"Thousand instructions": own, "In PostgreSQL": theirs / 1000}
        counts["Allocations"] = allocations
        table.add(of.name, {column: round(count) for column, count in counts.items()})
    table.publish()


def show_history(_):
    def instructions(seconds):
        with tempfile.TemporaryDirectory() as name:
            setting = f"history_retention = {seconds}"
            return count_basalt(pathlib.Path(name), [STATEMENTS], setting)[0][0]

    without, kept = instructions(0), instructions(3600)
    added = checked("Percent added", 100 * (kept / without - 1), 3)
    print("| Instructions without history | With it | Percent added |")
    print(f"| {without:.0f} | {kept:.0f} | {added:.1f} |")


def cpu_microseconds(url, cpu_seconds, workload, transactions):
    """Returns the CPU time per transaction beyond that of connecting and of staying idle."""
    before = cpu_seconds()
    time.sleep(0.5)
    idle_share = (cpu_seconds() - before) / 0.5

    def cost(count):
        before, began = cpu_seconds(), time.monotonic()
        pgbench(url, workload, CLIENTS, count)
        return [cpu_seconds() - before - idle_share * (time.monotonic() - began)]

    return marginal(cost, transactions)[0] * 1e6


def medians(rounds, sides, measure):
    """Returns the median of `measure(side)` for each of `sides`, which take turns."""
    results = [[measure(side) for side in sides] for _ in range(rounds)]
    return [statistics.median(figures) for figures in zip(*results)]


def show_cpu(args):
    table = Table("Workload")
    with servers.running(servers.Basalt, servers.Postgres) as both:
        for server in both:
            load(server.url())
        for of in WORKLOADS:

            def cpu(server, of=of):
                return cpu_microseconds(server.url(), server.cpu_seconds, of, args.transactions)

            def latency(server, of=of):
                return 1000 * pgbench(server.url(), of, 1, args.transactions // 20)

            for name, measure, target in [("CPU", cpu, of.cpu), ("Latency", latency, of.latency)]:
                own, theirs = alternate(args.rounds, both, measure).values()
                ratio = checked(f"{of.name}, {name}", median_ratio(own, theirs), target)
                table.add(of.name, {name: statistics.median(own), f"{name} ratio": ratio}, "µs")
    table.publish()


def show_clusters(args):
    # Each layout has its instances, its placement, and a target for TPC-B's ratio to one instance.
    layouts = [(3, "home", 1.1), (3, "sharded", 2.5), (16, "home", 1.2)]
    table = Table("Instances and placement")
    for count, placement, target in layouts:
        with contextlib.ExitStack() as stack:
            many = Cluster(count, factor=1, binary=servers.BINARY, placement=placement)
            both = [stack.enter_context(each) for each in (many, Cluster(1, binary=servers.BINARY))]
            for cluster in both:
                load(cluster.nodes[0].url())
            for of in (STATEMENTS, SIGN_UP):

                def cpu(cluster, of=of):
                    def seconds():
                        return sum(servers.cpu_seconds(node.process.pid) for node in cluster.nodes)

                    return cpu_microseconds(cluster.nodes[0].url(), seconds, of, args.transactions)

                spread, single = medians(args.rounds, both, cpu)
                name, limit = (
                    f"{count}, {placement}",
                    target if of is STATEMENTS or count > 3 else None,
                )
                ratio = checked(f"{of.name} on {name}", spread / single, limit)
                table.add(name, {f"{of.name}, ratio": ratio})
    table.publish()


def writers_beside(url, reader, *reader_flags):
    """Returns the commits per second of eight writers, and the reader's successes and failures."""
    with concurrent.futures.ThreadPoolExecutor() as pool:
        reading = pool.submit(report_of, url, reader, "-T", "5", *reader_flags)
        written = report_of(url, UPDATE, "-T", "5", "-c", "8", "--max-tries", "100")
    counts = re.search(r"processed: (\d+).*?failed transactions: (\d+)", reading.result(), re.S)
    return float(re.search(r"tps = ([\d.]+)", written)[1]), int(counts[1]), int(counts[2])


def show_readers(args):
    with Cluster(3, factor=1, binary=servers.BINARY, placement="sharded") as cluster:
        url = cluster.nodes[0].url()
        load(url)

        def rate(begin):
            return writers_beside(url, f"{begin};\n{READ}END;", "-c", "8", "--rate", "500")[0]

        plain, read_only = medians(args.rounds, ["BEGIN", "BEGIN READ ONLY"], rate)
        total = "SELECT sum(balance) FROM account;\n"
        sums = f"BEGIN ISOLATION LEVEL REPEATABLE READ;\n{total}{total}END;"
        _, succeeded, failed = writers_beside(url, sums, "-c", "2")
    print("| Commits per second beside BEGIN | Beside BEGIN READ ONLY | Share lost |")
    lost = checked("Share lost", 1 - read_only / plain, 0.15)
    print(f"| {plain:.0f} | {read_only:.0f} | {lost:.2f} |")
    print(f"Sums at REPEATABLE READ: {succeeded} succeeded, {failed} failed")


def show_messages(_):
    command = ["cargo", "test", "--test", "instance", "transaction_budgets"]
    report = run(*command, "--", "--nocapture", cwd=ROOT, timeout=3600)
    line = r"((?:sharded|home:|away:) .*?) +([\d.]+) messages +([\d.]+) round trips +([\d.]+)"
    print("| Workload | Messages | Round trips | Log entries |")
    for figures in sorted(re.findall(line, report)):
        print(f"| {' | '.join(figures)} |")


PARTS = {
    "counts": show_counts,
    "history": show_history,
    "cpu": show_cpu,
    "clusters": show_clusters,
    "readers": show_readers,
    "messages": show_messages,
}


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--only", type=lambda text: text.split(","), default=list(PARTS))
    parser.add_argument("--transactions", type=int, default=16_000, help="per timed run")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    if unknown := set(args.only) - set(PARTS):
        parser.error(f"unknown parts: {', '.join(sorted(unknown))}")
    for name in args.only:
        PARTS[name](args)
        print(flush=True)


if __name__ == "__main__":
    main()
