"""A well-behaved client beside hostile but valid ones, on three replicas.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.hostile [--seconds 600] [--memory-mib 512] [--only KIND ...]

The hostile clients send huge statements and values, leave results unread, idle in transactions and
leak prepared statements. They may get any error. The script fails if there is an election, if the
well-behaved client gets an error, if resident memory without the executable exceeds 1.1 times the
limit, or if a turn takes more than 50 ms. Turns are measured in elapsed time, so each instance
needs a core of its own.
"""

import argparse
import collections
import contextlib
import itertools
import re
import sys
import threading
import time

from tests.bench.failover import elections
from tests.bench.servers import BINARY
from tests.harness.cluster import Cluster
from tests.harness.process import anonymous_bytes
from tests.harness.wire import Connection, ServerError, message

RESIDENT_MAX, TURN_SECONDS_MAX = 1.1, 0.05
SETUP = [
    "CREATE TABLE counter (id int PRIMARY KEY, n bigint)",
    "INSERT INTO counter SELECT g, 0 FROM generate_series(1, 100) g",
    "CREATE TABLE wide (id int PRIMARY KEY, v text)",
    "INSERT INTO wide SELECT g, repeat('x', 1000) FROM generate_series(1, 20000) g",
    "CREATE TABLE load (id int PRIMARY KEY, k int, v text)",
    "CREATE TABLE blob (id int PRIMARY KEY, k int, v text)",
    "INSERT INTO blob SELECT g, 0, repeat('x', 100000) FROM generate_series(1, 10) g",
]
COSTLY = [
    "SELECT length(to_tsvector(repeat('quick brown foxes ', 300000)))",
    "SELECT jsonb_array_length(('[' || repeat('{\"a\": 1},', 400000) || '1]')::jsonb)",
    "SELECT length(md5(upper(repeat('ä', 8000000))))",
    "SELECT j @> j FROM (SELECT jsonb_agg(g) j FROM generate_series(1, 100000) g) z",
    "SELECT repeat('a', 1000000) LIKE '%' || repeat('a_', 20000) || 'b%'",
]


def huge_statements(db, pause):
    rows = ", ".join(f"({n}, {n}, 'name {n}')" for n in range(50_000))
    db.query(f"BEGIN; INSERT INTO load VALUES {rows}; ROLLBACK")
    db.query(f"SELECT count(*) FROM wide WHERE id NOT IN ({','.join(map(str, range(100_000)))})")
    pause(1)


def huge_values(db, pause, statements=itertools.cycle(COSTLY)):
    db.query("SET statement_timeout = '1s'")
    pause(0.2)
    db.query(next(statements))


def unread_results(db, pause):
    with contextlib.ExitStack() as stack:
        for _ in range(30):
            other = stack.enter_context(Connection(db.socket.getpeername()[1]))
            other.socket.sendall(message(b"Q", b"SELECT * FROM wide\0"))
        pause(10)


def idle_transactions(db, pause):
    db.query("BEGIN; SELECT count(*) FROM blob")
    with Connection(db.socket.getpeername()[1]) as writer:
        for _ in range(500):
            writer.query("UPDATE blob SET k = k + 1")
            if pause(0.05):
                break
    db.query("ROLLBACK")


def leaked_statements(db, pause):
    for number in itertools.count():
        constants = ", ".join(str(number + n) for n in range(100))
        db.query(f"PREPARE s{number} AS SELECT {constants}")
        if number % 100 == 0 and pause(0.05):
            return


KINDS = [huge_statements, huge_values, unread_results, idle_transactions, leaked_statements]


def repeat(attack, ports, stop, outcomes):
    """Runs `attack` on a new connection to each of `ports` in turn, and counts its outcomes."""
    for port in itertools.cycle(ports):
        try:
            with Connection(port, 120) as db:
                attack(db, stop.wait)
            outcomes[attack.__name__, "completed"] += 1
        except (ServerError, OSError) as error:
            outcomes[attack.__name__, getattr(error, "code", "disconnected")] += 1
        if stop.wait(0.1):
            return


def behave(node, stop, latencies, errors):
    """Updates and reads a row a hundred times per second."""
    with Connection(node.pg, 120) as db:
        while not stop.wait(0.01):
            key, began = 1 + len(latencies) % 100, time.monotonic()
            try:
                db.query(f"UPDATE counter SET n = n + 1 WHERE id = {key} RETURNING n")
            except ServerError as error:
                errors[error.code] += 1
                db.expect(b"Z")
            except OSError:
                errors["disconnected"] += 1
                return
            latencies.append(time.monotonic() - began)


def longest_turns(cluster):
    """Returns the longest turn of any instance, in seconds, by its dominant kind of work."""
    pattern = re.compile(r'^basalt_net_longest_turn_seconds{work="(\w+)"} (\S+)', re.MULTILINE)
    found = (pair for node in cluster.nodes for pair in pattern.findall(node.get("/metrics")))
    return dict(sorted(((work, float(seconds)) for work, seconds in found), key=lambda p: p[1]))


def measure(cluster, kinds, seconds, limit):
    """Prints the results of one run, and returns the names of the requirements that it missed."""
    leader = cluster.leader()
    with Connection(leader.pg, 120) as db:
        for statement in SETUP:
            db.query(statement)
    stop, latencies, before = threading.Event(), [], elections(cluster)
    outcomes, errors = collections.Counter(), collections.Counter()
    ports = [leader.pg, *(node.pg for node in cluster.nodes)]
    threads = [threading.Thread(target=behave, args=(leader, stop, latencies, errors))]
    threads += [threading.Thread(target=repeat, args=(k, ports, stop, outcomes)) for k in kinds]
    for thread in threads:
        thread.start()
    peak, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        peak = max(peak, *(anonymous_bytes(node.process.pid) for node in cluster.nodes))
        time.sleep(0.02)
    stop.set()
    for thread in threads:
        thread.join()
    turns, elected = longest_turns(cluster), elections(cluster) - before
    for (kind, outcome), count in sorted(outcomes.items()):
        print(f"{kind}: {count} {outcome}")
    latencies.sort()
    print(
        f"well-behaved client: {len(latencies)} statements, errors {dict(errors)}, "
        f"median {1000 * latencies[len(latencies) // 2]:.1f} ms, "
        f"maximum {1000 * latencies[-1]:.0f} ms\n"
        f"elections: {elected}\npeak memory: {peak / limit:.2f} of the limit\n"
        "longest turns: " + ", ".join(f"{work} {1000 * s:.0f} ms" for work, s in turns.items())
    )
    missed = {
        "elections": elected > 0,
        "errors": bool(errors),
        "memory": peak > RESIDENT_MAX * limit,
        "turns": max(turns.values()) > TURN_SECONDS_MAX,
    }
    return [name for name, is_missed in missed.items() if is_missed]


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    names = [kind.__name__ for kind in KINDS]
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--memory-mib", type=int, default=512)
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="KIND")
    args = parser.parse_args()
    cluster, limit = Cluster(3, binary=BINARY), args.memory_mib << 20
    for node in cluster.nodes:
        node.flags = ["--memory", str(limit)]
    with cluster:
        kinds = [kind for kind in KINDS if kind.__name__ in args.only]
        missed = measure(cluster, kinds, args.seconds, limit)
    sys.exit(f"missed: {', '.join(missed)}" if missed else 0)


if __name__ == "__main__":
    main()
