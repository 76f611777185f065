"""Whether memory reaches a plateau while rows, sessions and tables come and go, on three replicas.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.churn [--seconds 3600] [--memory-mib 512] [--pause-ms 10]

The live data keeps its size, and no instance restarts. Caches and logs fill up at first, and memory
then rises and falls with each snapshot. The script therefore compares the peaks of the last two
quarters of the run. It fails if the resident memory of an instance, without the executable, has
grown by more than 2% between them, or if a client gets an error other than a conflict.
"""

import argparse
import collections
import itertools
import sys
import threading
import time

from tests.bench.results import Table
from tests.bench.servers import BINARY
from tests.harness.cluster import Cluster
from tests.harness.process import anonymous_bytes
from tests.harness.wire import Connection, ServerError

GROWTH_MAX = 1.02
CONFLICTS = {"40001", "40P01"}
ROWS, BATCH = 20_000, 50
ENGINES = ["memtx", "vinyl"]


def queue(db, n):
    """Adds rows with new keys, and deletes as many old ones."""
    first = n // len(ENGINES) * BATCH
    table = f"queue_{ENGINES[n % len(ENGINES)]}"
    db.query(
        f"INSERT INTO {table} SELECT g, repeat(md5(g::text), 1 + g % 30) "
        f"FROM generate_series({first + ROWS}, {first + ROWS + BATCH - 1}) g; "
        f"DELETE FROM {table} WHERE id < {first + BATCH}"
    )


def updates(db, n):
    """Changes the sizes and index keys of rows, and rolls back every third transaction."""
    rows = f"id BETWEEN {n * BATCH % ROWS} AND {n * BATCH % ROWS + BATCH - 1}"
    end = "COMMIT" if n % 3 else "ROLLBACK"
    db.query(f"BEGIN; UPDATE item SET v = repeat(md5('{n}' || id), {n % 20}) WHERE {rows}; {end}")


def statements(db, n):
    """Runs statements that never repeat, which pass through the plan cache and the statistics."""
    db.query(f"SELECT count(*) AS c{n} FROM item i{n} WHERE id IN ({n % ROWS}, {n})")
    db.query(f"PREPARE p{n} AS SELECT v FROM item WHERE id = $1; EXECUTE p{n}(1); DEALLOCATE p{n}")


def sessions(db, n):
    """Ends a session that has left a temporary table, a lock, a channel and a cursor behind."""
    with Connection(db.socket.getpeername()[1]) as other:
        other.query(f"CREATE TEMP TABLE s{n} AS SELECT generate_series(1, 100) id")
        other.query(f"LISTEN c{n}; SELECT pg_advisory_lock({n}), pg_notify('c{n}', 'x')")
        other.query("BEGIN; DECLARE c CURSOR FOR SELECT * FROM item; FETCH 10 FROM c")


def schema(db, n):
    """Creates, changes and drops a table with a type and a function."""
    db.query(
        f"CREATE SCHEMA s{n}; SET LOCAL search_path = s{n}; CREATE TYPE e AS ENUM ('a');"
        f"CREATE TABLE t (id serial PRIMARY KEY, e e) USING {ENGINES[n % len(ENGINES)]};"
        "CREATE FUNCTION f() RETURNS e LANGUAGE plpgsql AS $$ BEGIN RETURN 'a'; END $$;"
        "INSERT INTO t (e) SELECT f() FROM generate_series(1, 100)"
    )
    db.query(f"CREATE INDEX ON s{n}.t (e); ALTER TABLE s{n}.t ALTER id TYPE bigint")
    db.query(f"DROP SCHEMA s{n} CASCADE")


KINDS = [queue, updates, statements, sessions, schema]


def repeat(kind, port, pause, stop, outcomes):
    """Calls `kind` with increasing numbers until `stop` is set, and counts its outcomes."""
    try:
        with Connection(port, 120) as db:
            for n in itertools.count():
                try:
                    kind(db, n)
                    outcomes[kind.__name__, "completed"] += 1
                except ServerError as error:
                    outcomes[kind.__name__, error.code] += 1
                    if error.code not in CONFLICTS:
                        return
                    db.expect(b"Z")
                    db.query("ROLLBACK")
                if stop.wait(pause):
                    return
    except (ServerError, OSError):
        outcomes[kind.__name__, "disconnected"] += 1


def create_tables(cluster):
    rows = f"SELECT g, repeat(md5(g::text), 1 + g % 30) FROM generate_series(0, {ROWS - 1}) g"
    tables = {"item": "memtx"} | {f"queue_{engine}": engine for engine in ENGINES}
    with Connection(cluster.leader().pg, 120) as db:
        for table, engine in tables.items():
            db.query(f"CREATE TABLE {table} (id bigint PRIMARY KEY, v text) USING {engine}")
            db.query(f"INSERT INTO {table} {rows}")
        db.query("CREATE INDEX ON item (v)")


def peaks_by_quarter(cluster, seconds):
    """Yields the peak memory of each instance, in bytes, after each quarter of `seconds`."""
    for _ in range(4):
        peaks, end = [0] * len(cluster.nodes), time.monotonic() + seconds / 4
        while time.monotonic() < end:
            sizes = (anonymous_bytes(node.process.pid) for node in cluster.nodes)
            peaks = list(map(max, peaks, sizes))
            time.sleep(0.1)
        yield peaks


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--seconds", type=int, default=3600)
    parser.add_argument("--memory-mib", type=int, default=512)
    parser.add_argument("--pause-ms", type=int, default=10, help="pause of a client between rounds")
    args = parser.parse_args()
    cluster = Cluster(3, binary=BINARY)
    for node in cluster.nodes:
        node.flags = ["--memory", f"{args.memory_mib}M"]
    stop, outcomes, quarters = threading.Event(), collections.Counter(), []
    with cluster:
        create_tables(cluster)
        clients = [
            threading.Thread(target=repeat, args=(k, node.pg, args.pause_ms / 1000, stop, outcomes))
            for k, node in zip(KINDS, itertools.cycle(cluster.nodes))
        ]
        for client in clients:
            client.start()
        try:
            for peaks in peaks_by_quarter(cluster, args.seconds):
                quarters.append(peaks)
                sizes = " ".join(f"{peak / 2**20:7.1f}" for peak in peaks)
                print(f"peak MiB by instance in quarter {len(quarters)}: {sizes}", flush=True)
        finally:
            stop.set()
            for client in clients:
                client.join()
    for (kind, outcome), count in sorted(outcomes.items()):
        print(f"{kind}: {count} {outcome}")
    growth = max(last / before for before, last in zip(*quarters[2:]))
    has_errors = any(outcome not in {"completed", *CONFLICTS} for _, outcome in outcomes)
    note = f"The run takes {args.seconds:,} seconds, and clients pause for {args.pause_ms} ms."
    table = Table("Measurement", note)
    table.add("Rounds", {"Basalt": outcomes.total()})
    table.add("Growth of peak memory in the last quarter", {"Basalt": 100 * (growth - 1)}, "%")
    if not has_errors:
        table.publish()
    sys.exit(1 if growth > GROWTH_MAX or has_errors else 0)


if __name__ == "__main__":
    main()
