"""Compares Basalt with PostgreSQL, and with Redis, etcd and DuckDB if they are installed.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.throughput [--rounds 3] [--seconds 2] [--only select]

| part       | measurement                                                 | compared with      |
|------------|-------------------------------------------------------------|--------------------|
| memory     | bytes per row, at 4,000,000 rows                            | PostgreSQL         |
| scans      | the queries of scans.py, over 500,000 rows                  | PostgreSQL, DuckDB |
| bulk       | one durable INSERT ... SELECT of 1,000,000 rows             | PostgreSQL         |
| point      | reads and durable writes by key, and pgbench's TPC-B        | PostgreSQL, Redis  |
| replicated | durable writes by key on three instances, CPU of all three  | etcd               |
| growth     | CPU per operation in tables of 10,000 to 10,000,000 rows    | the smaller tables |

The servers are measured one at a time, in alternating rounds. Each line gives the minimum, median
and maximum over the rounds. "basalt / peer" is the ratio within each round: Basalt is ahead if it
is above 1 for a rate, or below 1 for any other unit. CPU is the user and system time of the
server's processes.

Redis and etcd run only the key-value cases, and also sync each write to disk before responding.
Each load generator is single-threaded, shares the cores with the servers, and may be the
bottleneck; the one for etcd is written in Python. PostgreSQL runs TPC-B at READ COMMITTED, while
Basalt is strictly serializable and relies on pgbench's retries. Needs pgbench, postgres, initdb and
psql on PATH.
"""

import argparse
import re
import statistics
import subprocess
import sys
import time

from tests.bench import etcd_load, scans
from tests.bench.servers import QUIET, Basalt, DuckDb, Etcd, Postgres, Redis, Replicated, running

ROWS = 100_000
DEPTH = 16
SCALE = 10
LOGINS_PER_SECOND = 80

SELECT = "\\set id random(1, :rows)\nSELECT abalance FROM {table} WHERE aid = :id;\n"
UPDATE = "\\set id random(1, :rows)\nUPDATE {table} SET abalance = abalance + 1 WHERE aid = :id;\n"

CASES = {
    # name: (clients, pipeline depth, pgbench script or None for the built-in TPC-B)
    "select": (8, 1, SELECT),
    "select64": (64, 1, SELECT),
    "pipelined": (16, DEPTH, "\\startpipeline\n" + SELECT * DEPTH + "\\endpipeline\n"),
    "insert": (
        32,
        1,
        "INSERT INTO sink (id, note) VALUES (gen_random_uuid(), 'a note of some length');\n",
    ),
    "update": (64, 1, UPDATE),
    "tpcb": (32, 1, None),
    "update256": (256, 1, UPDATE),
    "update1": (1, 1, UPDATE),
}
POINT = ["select", "select64", "pipelined", "insert", "update", "tpcb"]
REPLICATED = ["update256", "update1"]
GROWTH = ["select64", "pipelined", "update"]
# The equivalent redis-benchmark test of each case.
REDIS = {"select": "get", "select64": "get", "pipelined": "get", "insert": "set", "update": "incr"}


def create(server, table, rows):
    server.psql(
        f"CREATE TABLE {table} "
        "(aid INTEGER PRIMARY KEY, bid INTEGER, abalance INTEGER, filler TEXT);"
    )
    scans.load(server, table, rows, "i, 1, 0, repeat('x', 60)")


def fill(server, cases, scale=SCALE):
    if isinstance(server, Redis):
        subprocess.run(
            [
                "redis-benchmark", "-p", str(server.port), "-t", "set", "-P", "100",
                "-r", str(ROWS), "-d", "60", "-n", str(5 * ROWS),
            ],
            check=True,
            **QUIET,
        )  # fmt: skip
    elif not isinstance(server, Etcd):
        create(server, "bench", ROWS)
        server.psql("CREATE TABLE sink (id UUID PRIMARY KEY, note TEXT);")
        if "tpcb" in cases:
            subprocess.run(
                ["pgbench", "-i", "-q", "-s", str(scale), server.url()], check=True, **QUIET
            )


def run_pgbench(server, url, case, seconds, table, rows):
    """Returns the statements per second and their total number."""
    clients, depth, script = CASES[case]
    # pgbench's time limit includes connection setup, but its reported rate does not.
    seconds += clients // LOGINS_PER_SECOND
    path = server.directory / f"{case}.sql"
    path.write_text((script or "").format(table=table))
    workload = (
        ["-f", str(path), "-D", f"rows={rows}"]
        if script
        else ["-b", "tpcb-like", "--max-tries", "1000"]
    )
    done = subprocess.run(
        [
            "pgbench", "-n", "-M", "prepared", *workload, "-c", str(clients), "-j", "1",
            "-T", str(seconds), url,
        ],
        capture_output=True,
        text=True,
    )  # fmt: skip
    rate = re.search(r"^tps = ([\d.]+)", done.stdout, re.M)
    if done.returncode != 0 or not rate:
        sys.exit(f"pgbench on {server.name}: {done.stdout}{done.stderr}")
    count = re.search(r"^number of transactions actually processed: (\d+)", done.stdout, re.M)
    return float(rate.group(1)) * depth, int(count.group(1)) * depth


def run_redis_benchmark(server, case, seconds):
    """Returns the commands per second and their total number.

    redis-benchmark takes a count instead of a duration, so a short run first estimates the rate.
    """
    clients, depth, _ = CASES[case]

    def run(count):
        done = subprocess.run(
            [
                "redis-benchmark", "-p", str(server.port), "-t", REDIS[case], "-c", str(clients),
                "-P", str(depth), "-r", str(ROWS), "-d", "60", "-n", str(count), "--csv",
            ],
            capture_output=True,
            text=True,
            check=True,
        )  # fmt: skip
        return float(done.stdout.splitlines()[-1].split(",")[1].strip('"'))

    first = 20_000
    count = int(run(first) * seconds)
    return run(count), first + count


def measure(server, case, seconds, table="bench", rows=ROWS):
    """Returns the operations per second and the server's CPU microseconds per operation."""
    # Look up the leader first, so that the lookup is not counted as CPU time.
    address = server.leader_port() if isinstance(server, Etcd) else server.url()
    before = server.cpu_seconds()
    if isinstance(server, Etcd):
        rate, count = etcd_load.run(address, CASES[case][0], rows, seconds)
    elif isinstance(server, Redis):
        rate, count = run_redis_benchmark(server, case, seconds)
    else:
        rate, count = run_pgbench(server, address, case, seconds, table, rows)
    return rate, (server.cpu_seconds() - before) * 1e6 / max(1, count)


def show(work, unit, figures, base="basalt"):
    """Prints a summary of each server's rounds, and the ratio of `base` to each other server."""

    def line(label, values):
        spread = (min(values), statistics.median(values), max(values))
        columns = " ".join(f"{value:10.{0 if value >= 1000 else 2}f}" for value in spread)
        print(f"{work:26} {unit:9} {label:22} {columns}", flush=True)

    for name, values in figures.items():
        line(name, values)
    for name, values in figures.items():
        if name != base:
            line(
                f"{base} / {name}",
                [ours / max(theirs, 1e-9) for ours, theirs in zip(figures[base], values)],
            )


def alternate(rounds, servers, sample):
    """Calls `sample` for each server in every round and returns the results by server name."""
    samples = [[sample(server) for server in servers] for _ in range(rounds)]
    return {server.name: figures for server, figures in zip(servers, zip(*samples))}


def compare_rates(args, servers, cases):
    for server in servers:
        fill(server, cases, args.sized(SCALE))
    for case in cases:
        supporting = [
            server for server in servers if case in REDIS or not isinstance(server, Redis)
        ]
        results = alternate(
            args.rounds, supporting, lambda server: measure(server, case, args.seconds)
        )
        figures = {"per s": lambda rate, _: rate, "CPU us": lambda _, cpu: cpu}
        if CASES[case][0] == 1:
            figures["wait us"] = lambda rate, _: 1e6 / rate
        for unit, figure in figures.items():
            show(
                case,
                unit,
                {name: [figure(*result) for result in rounds] for name, rounds in results.items()},
            )


def memory(args):
    with running(Basalt, Postgres) as servers:
        sizes = scans.bytes_per_row(*servers, args.sized(4_000_000))
        show("memory per row", "bytes", {name: [size] for name, size in sizes.items()})


def scan(args):
    with running(Basalt, Postgres, DuckDb) as servers:
        for server in servers:
            scans.fill(server, args.sized(500_000))
        for name, query in scans.QUERIES.items():
            show(
                name,
                "ms",
                alternate(args.rounds, servers, lambda server: server.milliseconds(query)),
            )


def bulk(args):
    rows = args.sized(1_000_000)

    def insert(server):
        server.psql("CREATE TABLE target (k bigint PRIMARY KEY, v text);")
        elapsed = server.milliseconds("INSERT INTO target SELECT * FROM source")
        server.psql("DROP TABLE target;")
        return elapsed

    with running(Basalt, Postgres) as servers:
        for server in servers:
            server.psql("CREATE TABLE source (k bigint PRIMARY KEY, v text);")
            scans.load(server, "source", rows, "i, repeat('x', 100)")
        show("INSERT ... SELECT", "ms", alternate(args.rounds, servers, insert))


def point(args):
    with running(Basalt, Postgres, Redis) as servers:
        compare_rates(args, servers, args.cases(POINT))


def replicated(args):
    with running(Replicated, Etcd) as servers:
        compare_rates(args, servers, args.cases(REPLICATED))


def growth(args):
    sizes = {f"bench{power}": args.sized(10**power) for power in range(4, 8)}
    with running(Basalt) as (server,):
        for table, rows in sizes.items():
            create(server, table, rows)
        for case in GROWTH:
            cpu = {f"{rows:.0e} rows": [] for rows in sizes.values()}
            for _ in range(args.rounds):
                for (table, rows), figures in zip(sizes.items(), cpu.values()):
                    figures.append(measure(server, case, max(1, args.seconds // 2), table, rows)[1])
            show(f"growth, {case}", "CPU us", cpu, base=list(cpu)[-1])


PARTS = {
    "memory": memory,
    "scans": scan,
    "bulk": bulk,
    "point": point,
    "replicated": replicated,
    "growth": growth,
}


class Arguments(argparse.Namespace):
    def sized(self, count):
        return max(1, round(count * self.size))

    def cases(self, available):
        """Returns the cases selected with --only, or all available cases if none was selected."""
        return [case for case in available if case in self.only] or available


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument(
        "--size", type=float, default=1, help="scales all row counts; use 0.01 for a smoke test"
    )
    parser.add_argument(
        "--only",
        choices=[*PARTS, *CASES],
        action="append",
        default=[],
        help="run only this part or case",
    )
    args = parser.parse_args(namespace=Arguments())
    selected = {
        "point" if name in POINT else "replicated" if name in REPLICATED else name
        for name in args.only
    }
    started = time.monotonic()
    for kind in (Redis, Etcd, DuckDb):
        if not kind.is_installed():
            print(f"{kind.__name__} is not installed; skipping it")
    print(f"{'work':26} {'unit':9} {'server':22} {'min':>10} {'median':>10} {'max':>10}")
    for name, part in PARTS.items():
        if name in selected or not selected:
            part(args)
    print(f"the run took {time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    main()
