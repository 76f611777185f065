"""Reads and durable writes by key, beside PostgreSQL, Redis, Tarantool and etcd if installed.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.throughput [single|replicated|growth] [--rounds 3] [--seconds 2]

| part       | measurement                                         | compared with                |
|------------|-----------------------------------------------------|------------------------------|
| single     | one instance, also with pgbench's TPC-B             | PostgreSQL, Redis, Tarantool |
| replicated | three instances, with the CPU time of all three     | etcd                         |
| growth     | CPU time in tables of 10,000 to 10,000,000 rows     | the smaller tables           |

The servers are measured one at a time, in alternating rounds. All of them sync a write to disk
before they acknowledge it. Each load generator is single-threaded, shares the cores with the
servers, and may be the bottleneck. Needs pgbench, postgres, initdb and psql on PATH.
"""

import argparse
import math
import re
import statistics
import time

from tests.bench import etcd_load, scans
from tests.bench.results import Table, alternate
from tests.bench.servers import Basalt, Etcd, Postgres, Redis, Replicated, Tarantool, running
from tests.harness.process import run

ROWS = 100_000
DEPTH = 16
SCALE = 10

SELECT = "\\set id random(1, :rows)\nSELECT abalance FROM {table} WHERE aid = :id;\n"
UPDATE = "\\set id random(1, :rows)\nUPDATE {table} SET abalance = abalance + 1 WHERE aid = :id;\n"

CASES = {
    # name: (clients, pipeline depth, pgbench script or None for the built-in TPC-B)
    "select": (8, 1, SELECT),
    "select64": (64, 1, SELECT),
    "pipelined": (16, DEPTH, "\\startpipeline\n" + SELECT * DEPTH + "\\endpipeline\n"),
    "update": (64, 1, UPDATE),
    "tpcb": (32, 1, None),
    "update256": (256, 1, UPDATE),
    "update1": (1, 1, UPDATE),
}
# The cases of each part, with the name of their operation.
SINGLE = {
    "select64": "point read",
    "pipelined": "pipelined read",
    "update": "durable update",
    "tpcb": "TPC-B transaction",
}
REPLICATED = {"update256": "update", "update1": "sequential update"}
# The equivalent command of redis-benchmark and of tarantool.lua.
REDIS = {"select64": "get", "pipelined": "get", "update": "incr"}
TARANTOOL = {"select64": "get", "pipelined": "get", "update": "update"}


def create(server, table, rows):
    server.psql(
        f"CREATE TABLE {table} "
        "(aid INTEGER PRIMARY KEY, bid INTEGER, abalance INTEGER, filler TEXT);"
    )
    scans.load(server, table, rows, "i, 1, 0, repeat('x', 60)")


def fill(server, rows, scale):
    """Loads `rows` keys, and on a SQL server the tables of pgbench unless `scale` is 0."""
    if isinstance(server, Redis):
        # redis-benchmark formats its random keys like this.
        script = f"""for key = 0, {rows - 1} do
            redis.call('SET', string.format('key:%012d', key), string.rep('x', 60)) end"""
        run("redis-cli", "-e", "-p", str(server.port), "EVAL", script, "0")
    elif isinstance(server, Tarantool):
        server.client("fill", rows)
    elif not isinstance(server, Etcd):
        create(server, "bench", rows)
        if scale:
            run("pgbench", "-i", "-q", "-s", str(scale), server.url())
        server.psql("VACUUM ANALYZE;")


def run_pgbench(server, url, case, table, rows, *limit):
    """Returns the statements per second and their total number."""
    clients, depth, script = CASES[case]
    workload = ["-f", "-", "-D", f"rows={rows}"] if script else ["--max-tries", "1000"]
    flags = ["-n", "-M", "prepared", *workload, "-c", str(clients), *limit]
    report = run("pgbench", *flags, url, input=(script or "").format(table=table))
    rate = re.search(r"^tps = ([\d.]+)", report, re.M)[1]
    count = re.search(r"actually processed: (\d+)", report)[1]
    return float(rate) * depth, int(count) * depth


def run_redis_benchmark(server, case, rows, seconds):
    """Returns the commands per second and their total number.

    redis-benchmark takes a count instead of a duration, so a short run first estimates the rate.
    """
    clients, depth, _ = CASES[case]

    def rate(count):
        flags = ["-p", server.port, "-t", REDIS[case], "-c", clients, "-P", depth, "-r", rows]
        report = run("redis-benchmark", *map(str, flags), "-n", str(count), "--csv")
        return float(report.splitlines()[-1].split(",")[1].strip('"'))

    first = 20_000
    count = int(rate(first) * seconds)
    return rate(count), first + count


def with_cpu(server, load):
    """Returns the rate and the count that `load` returns, and the server's CPU seconds."""
    before = server.cpu_seconds()
    rate, count = load()
    # The time of a PostgreSQL backend that is exiting can be missed until it has been reaped.
    time.sleep(0.1)
    return rate, count, server.cpu_seconds() - before


def measure_sql(server, case, seconds, table, rows):
    """Does what `with_cpu` does for pgbench, without the cost of starting its sessions."""
    url = server.url()

    def pgbench(*limit):
        return with_cpu(server, lambda: run_pgbench(server, url, case, table, rows, *limit))

    started = time.monotonic()
    _, few, setup = pgbench("-t", "1")
    # pgbench's time limit includes connection setup, but its reported rate does not.
    rate, count, cpu = pgbench("-T", str(seconds + math.ceil(time.monotonic() - started)))
    return rate, count - few, cpu - setup


def measure(server, case, seconds, table="bench", rows=ROWS):
    """Returns the operations per second and the server's CPU microseconds per operation."""
    clients, depth, _ = CASES[case]

    def run_tarantool():
        return map(float, server.client(TARANTOOL[case], rows, clients, depth, seconds).split())

    server.wait_until_idle()
    if isinstance(server, Etcd):
        port = server.leader_port()
        rate, count, cpu = with_cpu(server, lambda: etcd_load.run(port, clients, rows, seconds))
    elif isinstance(server, Redis):
        rate, count, cpu = with_cpu(
            server, lambda: run_redis_benchmark(server, case, rows, seconds)
        )
    elif isinstance(server, Tarantool):
        rate, count, cpu = with_cpu(server, run_tarantool)
    else:
        rate, count, cpu = measure_sql(server, case, seconds, table, rows)
    return rate, cpu * 1e6 / max(1, count)


def compare(args, kinds, operations):
    """Publishes the rate and the CPU time of `operations` on each kind of server."""
    rows, scale = args.sized(ROWS), args.sized(SCALE) if "tpcb" in operations else 0
    note = f"The table has {rows:,} rows" + (f", and TPC-B has scale {scale}." if scale else ".")
    table, rates, costs = Table("Workload", note), {}, {}
    with running(*kinds) as servers:
        for server in servers:
            fill(server, rows, scale)
        for case, name in operations.items():
            able = [of for of in servers if case != "tpcb" or isinstance(of, Basalt | Postgres)]
            results = alternate(
                args.rounds, able, lambda server: measure(server, case, args.seconds, rows=rows)
            )
            clients = CASES[case][0]
            label = f"{name[0].upper()}{name[1:]}s per second"
            label += f", {clients} clients" if clients > 1 else ""
            rates[label] = {title: [rate for rate, _ in of] for title, of in results.items()}
            costs[name] = {title: [cpu for _, cpu in of] for title, of in results.items()}
    for label, rounds in rates.items():
        table.compare(label, "", rounds)
    for name, rounds in costs.items():
        table.compare(f"Server CPU per {name}", "µs", rounds)
    table.publish()


def growth(args):
    sizes = {f"bench{power}": args.sized(10**power) for power in range(4, 8)}
    table = Table("Server CPU")
    with running(Basalt) as (server,):
        for name, rows in sizes.items():
            create(server, name, rows)
        for case in ["select64", "pipelined", "update"]:
            rounds = [
                [measure(server, case, args.seconds, *size)[1] for size in sizes.items()]
                for _ in range(args.rounds)
            ]
            medians = zip(sizes.values(), map(statistics.median, zip(*rounds)))
            table.add(SINGLE[case], {f"{rows:,} rows": cpu for rows, cpu in medians}, "µs")
    table.publish()


PARTS = {
    "single": lambda args: compare(args, [Basalt, Postgres, Redis, Tarantool], SINGLE),
    "replicated": lambda args: compare(args, [Replicated, Etcd], REPLICATED),
    "growth": growth,
}


class Arguments(argparse.Namespace):
    def sized(self, count):
        return max(1, round(count * self.size))


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("part", nargs="?", choices=PARTS, default="single")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--size", type=float, default=1, help="scales all row counts")
    args = parser.parse_args(namespace=Arguments())
    PARTS[args.part](args)


if __name__ == "__main__":
    main()
