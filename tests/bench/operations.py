"""The server CPU time of everyday operations at two sizes, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.operations [--replicas 3] [--scales 1 10] [--only TEXT]

The operations are those of operations.sql. With several replicas, the client connects to a
follower, and the busiest replica counts. Needs postgres and initdb on PATH.
"""

import argparse
import contextlib
import dataclasses
import os
import pathlib
import re
import time
from collections.abc import Iterator

from tests.bench import cpu, shop
from tests.bench.results import Table
from tests.bench.servers import BINARY, MEMORY
from tests.harness.cluster import USER, Cluster

SLOW_RATIO = 3
ROUNDS = 3


@dataclasses.dataclass
class Operation:
    """A section of operations.sql, with the text of its parts."""

    name: str
    setup: str
    run: str


def read_operations() -> Iterator[Operation]:
    text = pathlib.Path(__file__).with_suffix(".sql").read_text()
    header, *sections = text.split("\n-- operation: ")
    table = re.sub(r"^--.*\n", "", header, flags=re.M)
    for section in sections:
        name, _, body = section.partition("\n")
        setup, _, run = body.partition("-- run\n")
        yield Operation(name, setup.replace("[table]\n", table), run)


def statements(text: str, scale: int, database: shop.Database) -> Iterator[str]:
    """Yields the statements in `text`, expanded as the header of operations.sql describes."""
    text = re.sub(r"\[(\d+)x\]", lambda size: str(int(size[1]) * scale), text)
    text = text.replace("[cold]", "USING VINYL" if database.cluster else "")
    for statement in filter(str.strip, text.split(";\n")):
        loop = re.match(r"\s*\\for (\d+) (.*)", statement, re.S)
        if not loop:
            yield statement
            continue
        for number in range(1, int(loop[1]) + 1):
            yield from loop[2].replace("[i]", str(number)).split("\\;")


def execute(database: shop.Database, statement: str) -> None:
    if rows := re.fullmatch(r"\s*(COPY .*) \\rows (\d+)", statement, re.S):
        with database.connection.cursor().copy(rows[1].encode()) as copy:
            copy.write("".join(f"{n}\t{n * 7919 % 1009}\trow {n}\n" for n in range(int(rows[2]))))
    else:
        database.connection.execute(statement.encode())


def set_up(database: shop.Database, operation: Operation, scale: int) -> None:
    database.connection.execute("DROP SCHEMA IF EXISTS work CASCADE")
    database.connection.execute("CREATE SCHEMA work")
    database.connection.execute("SET search_path = work")
    for statement in statements(operation.setup, scale, database):
        execute(database, statement)
    database.connection.execute("VACUUM ANALYZE")


def milliseconds(database: shop.Database, operation: Operation, scale: int) -> float:
    """Returns the CPU time of the busiest server process in the cheapest of several rounds."""
    set_up(database, operation, scale)
    run, pids = list(statements(operation.run, scale, database)), database.pids()
    rounds = []
    for _ in range(ROUNDS):
        cpu.wait_until_idle(pids)
        before = [cpu.nanoseconds([pid]) for pid in pids]
        for statement in run:
            execute(database, statement)
        # The kernel updates the time of a running thread only at a clock tick.
        time.sleep(0.001)
        rounds.append(max(cpu.nanoseconds([pid]) - start for pid, start in zip(pids, before)))
    return min(rounds) / 1e6


@contextlib.contextmanager
def replica_set(replicas: int) -> Iterator[shop.Database]:
    """Yields an empty database of one replica set, through a follower if it has one."""
    cluster = Cluster(replicas, binary=BINARY)
    for node in cluster.nodes:
        node.flags = ["--memory", MEMORY]
    with cluster:
        leader = cluster.leader()
        leader.admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        url = next((node for node in cluster.nodes if node is not leader), leader).url()
        with shop.connect(url) as connection:
            yield shop.Database(url, connection, cluster)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--scales", type=int, nargs="+", default=[1, 10], help="of the usual size")
    parser.add_argument("--only", default="", help="a pattern that the names must contain")
    options = parser.parse_args()
    # An instance with a spare core would poll its socket, which would count as CPU time.
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    table = Table("Operation", f"The replication factor is {options.replicas}.")
    slow = 0
    # A sync takes more CPU time than a short statement, so both servers must make theirs.
    with shop.postgres("fsync=on") as postgres, replica_set(options.replicas) as basalt:
        for operation in read_operations():
            if not re.search(options.only, operation.name):
                continue
            ratios = {}
            for scale in options.scales:
                theirs, ours = (milliseconds(each, operation, scale) for each in (postgres, basalt))
                ratios[f"Ratio at size {scale}"] = ours / theirs
                figures = f"{theirs:9.2f} ms {ours:9.2f} ms {ours / theirs:7.2f}"
                print(f"{figures}  {operation.name}, size {scale}", flush=True)
            slow += max(ratios.values()) > SLOW_RATIO
            table.add(operation.name, ratios)
    print(f"{slow} of {len(table.rows)} operations take over {SLOW_RATIO} times the CPU time")
    table.publish()


if __name__ == "__main__":
    main()
