"""The overhead of multiple replica sets, as ratios measured within one run.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.spread [--against PATH_TO_BINARY]

transfer   a transaction that updates rows in two replica sets, relative to one set
count      SELECT count(*) over three replica sets, relative to one set
select     server CPU per point read in one replica set, relative to the --against build
update     server CPU per point write in one replica set, relative to the --against build

The two sides are measured alternately. Each line gives both medians, the median ratio and its
limit. The script fails if a limit is exceeded. Needs pgbench and psql on PATH.
"""

import argparse
import pathlib
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

from tests.bench import throughput
from tests.bench.servers import BINARY, Basalt
from tests.harness.cluster import Cluster

ROWS = 300_000
# The highest acceptable ratio of each case. CPU measurements are accurate to about 5%.
MAX_RATIO = {"transfer": 2.5, "count": 1.2, "select": 1.05, "update": 1.05}


def pgbench(url, script, seconds, directory):
    """Returns the mean latency of a script with one client, in milliseconds."""
    path = directory / "script.sql"
    path.write_text(script)
    done = subprocess.run(
        ["pgbench", "-n", "-M", "prepared", "-f", str(path), "-c", "1", "-T", str(seconds), url],
        capture_output=True,
        text=True,
    )
    found = re.search(r"latency average = ([0-9.]+) ms", done.stdout)
    if done.returncode != 0 or not found:
        sys.exit(f"pgbench: {done.stdout}{done.stderr}")
    return float(found[1])


def fill(cluster):
    """Creates and loads a table, and waits until the buckets are balanced."""
    first = cluster.nodes[0]
    first.admin("ALTER SYSTEM SET governor_move_buckets = true;\n")
    first.admin(f"""CREATE TABLE account (id INTEGER PRIMARY KEY, balance BIGINT NOT NULL);
        GRANT READ ON TABLE account TO app;
        GRANT WRITE ON TABLE account TO app;
        INSERT INTO account SELECT g, 100 FROM generate_series(1, {ROWS}) g;\n""")
    cluster.wait_balanced()


def transfer(one, other):
    change = "UPDATE account SET balance = balance {} 1 WHERE id = {};\n"
    return "BEGIN;\n" + change.format("-", one) + change.format("+", other) + "COMMIT;\n"


def rounds(name, unit, count, measure_one, measure_other):
    """Measures both sides alternately, prints them, and returns whether the ratio is acceptable."""
    pairs = [(measure_one(), measure_other()) for _ in range(count)]
    one, other = (statistics.median(values) for values in zip(*pairs))
    ratio = statistics.median(one / other for one, other in pairs)
    is_good = ratio <= MAX_RATIO[name]
    print(
        f"{name:10} {one:9.2f} {other:9.2f} {unit:3} {ratio:6.2f}  "
        f"limit {MAX_RATIO[name]}{'' if is_good else '  MISSED'}",
        flush=True,
    )
    return is_good


def compare_replica_sets(args, directory):
    with Cluster(3, 1, binary=BINARY) as three, Cluster(1, 1, binary=BINARY) as one:
        fill(three)
        fill(one)
        time.sleep(2)
        node = three.nodes[0]
        keys = three.keys_by_replica_set("account", range(1, 40))
        # Connect to the leader of the replica set that stores the first account.
        own = node.value("SELECT replicaset_name FROM _pico_instance WHERE raft_id = 1")
        (source, local, *_), (remote, *_) = keys.pop(own), next(iter(keys.values()))

        def sampler(on, script):
            return lambda: pgbench(on.url(), script, args.seconds, directory)

        count = "SELECT count(*) FROM account;\n"
        return [
            rounds(
                "transfer",
                "ms",
                args.rounds,
                sampler(node, transfer(source, remote)),
                sampler(node, transfer(source, local)),
            ),
            rounds("count", "ms", args.rounds, sampler(node, count), sampler(one.nodes[0], count)),
        ]


def against(args, directory):
    servers = [Basalt("this", directory), Basalt("other", directory, args.against)]
    try:
        for server in servers:
            server.start()
            throughput.fill(server, [])

        def sampler(server, case):
            return lambda: throughput.measure(server, case, args.seconds)[1]

        return [
            rounds(case, "us", args.rounds, *(sampler(server, case) for server in servers))
            for case in ("select", "update")
        ]
    finally:
        for server in servers:
            server.stop()


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--against", type=pathlib.Path, help="an older build of the server")
    args = parser.parse_args()
    directory = pathlib.Path(tempfile.mkdtemp(prefix="basalt-spread-"))
    try:
        good = compare_replica_sets(args, directory)
        if args.against:
            good += against(args, directory)
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    sys.exit(0 if all(good) else 1)


if __name__ == "__main__":
    main()
