"""A well-behaved client beside hostile but valid ones, on three replicas.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.hostile [--seconds 600] [--memory-mib 512] [--only KIND ...]

The hostile clients send huge statements and values, leave messages unfinished and results unread,
idle in transactions, and leak prepared statements and portals. They may get any error. All clients
share one ordinary role. The script fails if there is an election, if the well-behaved client gets
an error, if a superuser cannot log in, if resident memory without the executable exceeds 1.1 times
the limit, or if a turn takes more than 50 ms of CPU time.
"""

import argparse
import collections
import contextlib
import itertools
import re
import struct
import sys
import threading
import time

from tests.bench.failover import elections
from tests.bench.results import Table
from tests.bench.servers import BINARY
from tests.harness.cluster import PASSWORD, Cluster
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
    "CREATE EXTENSION pgcrypto",
]
COSTLY = [
    "SELECT length(to_tsvector(repeat('quick brown foxes ', 300000)))",
    "SELECT jsonb_array_length(('[' || repeat('{\"a\": 1},', 400000) || '1]')::jsonb)",
    "SELECT length(md5(upper(repeat('ä', 8000000))))",
    "SELECT j @> j FROM (SELECT jsonb_agg(g) j FROM generate_series(1, 100000) g) z",
    "SELECT repeat('a', 1000000) LIKE '%' || repeat('a_', 20000) || 'b%'",
    "SELECT " + ", ".join(f"repeat('x', {8_000_000 + n} + k)" for n in range(200)) + " FROM blob",
    "SELECT jsonb_array_length(('[' || repeat('[1],', 1000000) || '1]')::jsonb)",
    "SELECT crypt('secret', gen_salt('bf', 12))",
    "SELECT 1 FROM load " + " ".join(f"JOIN load a{n} ON a{n}.id = load.k" for n in range(499)),
    "SELECT 1 FROM load WHERE "
    + " AND ".join(f"EXISTS (SELECT FROM load x WHERE x.id = load.k + {n})" for n in range(450)),
]


def connect(port):
    return Connection(port, 120)


def send_and_wait(db, count, data, pause):
    """Sends `data` on `count` new connections to the instance of `db`, and reads nothing."""
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            other = stack.enter_context(connect(db.socket.getpeername()[1]))
            with contextlib.suppress(OSError):
                other.socket.sendall(data)
        pause(10)


def huge_statements(db, pause):
    rows = ", ".join(f"({n}, {n}, 'name {n}')" for n in range(50_000))
    db.query(f"BEGIN; INSERT INTO load VALUES {rows}; ROLLBACK")
    db.query(f"SELECT count(*) FROM wide WHERE id NOT IN ({','.join(map(str, range(100_000)))})")
    pause(1)


def huge_values(db, pause, statements=itertools.cycle(COSTLY)):
    db.query("SET statement_timeout = '1s'")
    pause(0.2)
    db.query(next(statements))


def unfinished_messages(db, pause):
    send_and_wait(db, 20, message(b"Q", b" " * 40_000_000)[:-100], pause)


def unread_results(db, pause):
    send_and_wait(db, 30, message(b"Q", b"SELECT * FROM wide\0"), pause)


def idle_transactions(db, pause):
    db.query("BEGIN; SELECT count(*) FROM blob")
    with connect(db.socket.getpeername()[1]) as writer:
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


def leaked_portals(db, pause):
    value = struct.pack("!HHI", 0, 1, 4_000_000) + b"x" * 4_000_000 + b"\0\0"
    db.socket.sendall(message(b"P", b"\0SELECT $1::text\0\0\0"))
    for number in itertools.count():
        db.socket.sendall(message(b"B", b"p%d\0\0" % number + value) + message(b"H", b""))
        db.expect(b"2")
        if pause(0.1):
            return


KINDS = [
    huge_statements,
    huge_values,
    unfinished_messages,
    unread_results,
    idle_transactions,
    leaked_statements,
    leaked_portals,
]


def repeat(attack, ports, stop, outcomes):
    """Runs `attack` on a new connection to each of `ports` in turn, and counts its outcomes."""
    for port in itertools.cycle(ports):
        try:
            with connect(port) as db:
                attack(db, stop.wait)
            outcomes[attack.__name__, "completed"] += 1
        except (ServerError, OSError) as error:
            outcomes[attack.__name__, getattr(error, "code", "disconnected")] += 1
        if stop.wait(0.1):
            return


def behave(node, stop, latencies, errors):
    """Updates and reads a row a hundred times per second."""
    with connect(node.pg) as db:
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


def administer(node, stop, errors):
    """Logs in as a superuser and lists the sessions once per second."""
    while not stop.wait(1):
        try:
            with Connection(node.pg, 120, user="rescuer") as db:
                db.query("SELECT count(*) FROM pg_stat_activity")
        except (ServerError, OSError) as error:
            errors["superuser " + getattr(error, "code", "disconnected")] += 1


def longest_turns(cluster):
    """Returns the most CPU time of a turn, in seconds, by its dominant kind of work."""
    pattern = re.compile(r'^basalt_net_longest_turn_cpu_seconds{work="(\w+)"} (\S+)', re.MULTILINE)
    found = (pair for node in cluster.nodes for pair in pattern.findall(node.get("/metrics")))
    return dict(sorted(((work, float(seconds)) for work, seconds in found), key=lambda p: p[1]))


def measure(cluster, kinds, seconds, limit):
    """Prints the results of one run, and returns the names of the requirements that it missed."""
    leader = cluster.leader()
    leader.admin(f"CREATE USER rescuer SUPERUSER PASSWORD '{PASSWORD}';")
    with connect(leader.pg) as db:
        for statement in SETUP:
            db.query(statement)
    stop, latencies, before = threading.Event(), [], elections(cluster)
    outcomes, errors = collections.Counter(), collections.Counter()
    ports = [leader.pg, *(node.pg for node in cluster.nodes)]
    threads = [threading.Thread(target=behave, args=(leader, stop, latencies, errors))]
    threads += [threading.Thread(target=administer, args=(leader, stop, errors))]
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
    print(f"well-behaved client: {len(latencies)} statements, errors {dict(errors)}")
    print("longest turns: " + ", ".join(f"{work} {1000 * s:.0f} ms" for work, s in turns.items()))
    table = Table("Measurement", f"The run takes {seconds:,} seconds.")
    for name, value, unit in [
        ("Errors of well-behaved clients", errors.total(), ""),
        ("Their median latency", 1000 * latencies[len(latencies) // 2], "ms"),
        ("Their maximum latency", 1000 * latencies[-1], "ms"),
        ("Elections", elected, ""),
        ("Peak memory, relative to the limit", 100 * peak / limit, "%"),
        ("CPU time of the longest turn", 1000 * max(turns.values()), "ms"),
    ]:
        table.add(name, {"Basalt": value}, unit)
    table.publish()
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
