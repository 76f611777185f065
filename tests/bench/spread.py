#!/usr/bin/env python3
"""What several replica sets cost, as ratios within one run on one machine.

    cargo build --profile dist -p basalt-server && python3 tests/bench/spread.py [--against PATH_TO_BINARY]

transfer   a transaction that changes a row of each of two replica sets, beside one that changes two rows of one
count      SELECT count(*) of a table in three replica sets, beside one in a cluster of one
select     the server's CPU for a point read where one replica set has everything, beside another build: `--against`
update     the same for a write

What is compared takes turns (A B A B ...). Each line gives both medians and the median ratio of a round, with the most it
may be; the script fails if one is higher. Needs pgbench and psql on PATH. Everything runs on loopback.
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

import pair
from cluster import Cluster

ROWS = 300_000
# How much dearer each may be; CPU is measured to about a twentieth.
MOST = {"transfer": 2.5, "count": 1.2, "select": 1.05, "update": 1.05}


def pgbench(url, script, seconds, folder):
    """Mean milliseconds of a script, run by one client."""
    path = folder / "script.sql"
    path.write_text(script)
    done = subprocess.run(["pgbench", "-n", "-M", "prepared", "-f", str(path), "-c", "1", "-T", str(seconds), url],
                          capture_output=True, text=True)
    found = re.search(r"latency average = ([0-9.]+) ms", done.stdout)
    if done.returncode != 0 or not found:
        sys.exit(f"pgbench: {done.stdout}{done.stderr}")
    return float(found[1])


def fill(cluster, sets):
    """Makes a table, and waits until each replica set has its share of the buckets."""
    first = cluster.nodes[0]
    first.admin("ALTER SYSTEM SET governor_move_buckets = true;\n")
    first.admin(f"""CREATE TABLE account (id INTEGER PRIMARY KEY, balance BIGINT NOT NULL);
        GRANT READ ON TABLE account TO app;
        GRANT WRITE ON TABLE account TO app;
        INSERT INTO account SELECT g, 100 FROM generate_series(1, {ROWS}) g;\n""")
    most = "SELECT max(n) FROM (SELECT sum(bucket_id_end - bucket_id_start + 1) n FROM _pico_bucket " \
           "GROUP BY current_replicaset_name) s"
    end = time.monotonic() + 120
    while int(first.value(most)) > 3000 // sets + 1:
        if time.monotonic() > end:
            sys.exit("buckets do not spread")
        time.sleep(0.5)


def transfer(one, other):
    change = "UPDATE account SET balance = balance {} 1 WHERE id = {};\n"
    return "BEGIN;\n" + change.format("-", one) + change.format("+", other) + "COMMIT;\n"


def rounds(name, unit, count, measure_one, measure_other):
    """Measures both in turn, prints a line, and says whether the first costs little enough."""
    pairs = [(measure_one(), measure_other()) for _ in range(count)]
    one, other = (statistics.median(values) for values in zip(*pairs))
    ratio = statistics.median(one / other for one, other in pairs)
    is_good = ratio <= MOST[name]
    print(f"{name:10} {one:9.2f} {other:9.2f} {unit:3} {ratio:6.2f}  at most {MOST[name]}{'' if is_good else '  MISSED'}",
          flush=True)
    return is_good


def over_sets(args, folder):
    with Cluster(3, 1) as three, Cluster(1, 1) as one:
        fill(three, 3)
        fill(one, 1)
        time.sleep(2)
        node = three.nodes[0]
        of_sets = three.keys_by_set("account", range(1, 40))
        # The client is connected to the leader of its first account.
        own = node.value("SELECT replicaset_name FROM _pico_instance WHERE raft_id = 1")
        (here, near, *_), (far, *_) = of_sets.pop(own), next(iter(of_sets.values()))

        def take(on, script):
            return lambda: pgbench(on.url(), script, args.seconds, folder)

        count = "SELECT count(*) FROM account;\n"
        return [
            rounds("transfer", "ms", args.rounds, take(node, transfer(here, far)), take(node, transfer(here, near))),
            rounds("count", "ms", args.rounds, take(node, count), take(one.nodes[0], count)),
        ]


def against(args, folder):
    servers = [pair.Basalt("this", folder), pair.Basalt("other", folder, args.against)]
    try:
        for server in servers:
            server.start()
            pair.fill(server, [])

        def take(server, case):
            return lambda: pair.measure(server, case, args.seconds)[1]

        return [rounds(case, "us", args.rounds, *(take(server, case) for server in servers))
                for case in ("select", "update")]
    finally:
        for server in servers:
            server.stop()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--against", type=pathlib.Path, help="an older build of the server")
    args = parser.parse_args()
    folder = pathlib.Path(tempfile.mkdtemp(prefix="basalt-spread-"))
    try:
        good = over_sets(args, folder)
        if args.against:
            good += against(args, folder)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    sys.exit(0 if all(good) else 1)


if __name__ == "__main__":
    main()
