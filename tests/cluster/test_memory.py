#!/usr/bin/env python3
"""Fills a server until it refuses more, and checks that it keeps to `--memory` and goes on.

    cargo build --release -p basalt-server && python3 tests/clients/memory.py [--memory 256M] [case…]

Each case loads a server of its own with rows of one shape until an error 53200. The process must have stayed
within 1.1 times its limit, what it counts within a tenth of what it holds; rows are still read, half of them are
deleted, and then others go in. Needs the standard library only. BASALT names another binary. The last line is
`N passed, N failed`.
"""

import argparse
import sys
import time

from bad_input import Pg, Refused, check
from cluster import Cluster

MIB = 1 << 20
UNITS = {"M": MIB, "G": 1 << 30}
FULL = "53200"
# The process may take so much of its limit; what it holds may differ from what it counts by so much.
RESIDENT_MAX, UNCOUNTED_MAX = 1.1, 0.1
# The program itself and its threads, which a small limit feels.
PROCESS_BYTES = 16 * MIB


class Server:
    """One instance with a limit, and a connection to it."""

    def __init__(self, node, limit):
        self.node, self.limit = node, limit
        self.pg = Pg(node.pg, 120)

    def peak_bytes(self):
        """The most that the process ever had in physical memory."""
        with open(f"/proc/{self.node.process.pid}/status") as status:
            line = next(line for line in status if line.startswith("VmHWM:"))
        return int(line.split()[1]) << 10

    def memory(self):
        """What the metrics say, in bytes: limit, counted, held, resident."""
        lines = self.node.get("/metrics").splitlines()
        names = {"limit", "counted", "held", "resident"}
        return {name: int(line.split()[-1]) for name in names for line in lines
                if line.startswith(f"basalt_memory_{name}_bytes ")}

    def value(self, query):
        [[value]] = self.pg.query(query)
        return int(value)

    def refuses(self, statement):
        """Whether the server has no memory for a statement."""
        try:
            self.pg.query(statement)
            return False
        except Refused as error:
            check(error.code == FULL, f"{error} instead of {FULL}")
            self.pg.expect(b"Z")
            return True


class Table:
    """Rows of one shape: their columns, and an expression that makes each from its number `g`."""

    def __init__(self, columns, values, batch, indexes=()):
        self.columns, self.values, self.batch, self.indexes = columns, values, batch, indexes

    def create(self, server):
        server.pg.query(f"CREATE TABLE t (id BIGINT PRIMARY KEY, {self.columns})")
        for column in self.indexes:
            server.pg.query(f"CREATE INDEX t_{column} ON t ({column})")

    def insert(self, first, count):
        last = first + count - 1
        return f"INSERT INTO t SELECT g, {self.values} FROM generate_series({first}, {last}) g"

    def fill(self, server):
        """Gives how many rows went in."""
        self.create(server)
        rows = 0
        while not server.refuses(self.insert(rows + 1, self.batch)):
            rows += self.batch
            check(rows * 24 < server.limit * 2, f"{rows} rows, and no end")
        return rows


class Updated(Table):
    """As many rows as take half of the memory, and then new versions of all of them, again and again."""

    ROUNDS = 5

    def fill(self, server):
        self.create(server)
        rows = 0
        while server.memory()["held"] < server.limit / 2:
            server.pg.query(self.insert(rows + 1, self.batch))
            rows += self.batch
        for _ in range(self.ROUNDS):
            for first in range(1, rows, self.batch):
                server.pg.query(f"UPDATE t SET v = v || 'x' WHERE id BETWEEN {first} AND {first + self.batch - 1}")
        more = rows
        while not server.refuses(self.insert(more + 1, self.batch)):
            more += self.batch
        return more


CASES = {
    "small": Table("n BIGINT", "g", 20_000),
    "text": Table("v TEXT", "repeat('x', 100)", 20_000),
    "large": Table("v TEXT", "repeat('x', 20000)", 200),
    "mixed": Table("v TEXT", "repeat('x', g % 3000)", 2_000),
    "indexed": Table("a BIGINT, b TEXT", "g::bigint * 7919 % 1000003, 'b' || g", 10_000, indexes=("a", "b")),
    "updated": Updated("v TEXT", "repeat('x', 100)", 20_000),
}


def run(name, limit):
    """One case; gives a line of figures."""
    cluster = Cluster(1)
    cluster.nodes[0].flags = ["--memory", str(limit)]
    table = CASES[name]
    with cluster:
        server = Server(cluster.nodes[0], limit)
        began = time.monotonic()
        rows = table.fill(server)
        seconds = time.monotonic() - began
        time.sleep(0.3)
        peak, memory = server.peak_bytes(), server.memory()
        figures = (f"{rows} rows in {seconds:.0f} s, {memory['held'] // max(rows, 1)} bytes each; of the limit: "
                   f"peak {peak / limit:.0%}, " + ", ".join(f"{k} {memory[k] / limit:.0%}" for k in sorted(memory)))
        print(f"   {name}: {figures}", flush=True)
        check(server.value("SELECT count(*) FROM t") == rows, "rows are missing")
        check(server.value(f"SELECT id FROM t WHERE id = {rows}") == rows, "the last row is missing")
        delete_half(server, rows, table.batch)
        check(server.value("SELECT count(*) FROM t") == rows - rows // 2, "not half of the rows are left")
        goes_on(server, table, rows)
        check(server.node.alive(), "the server has ended")
        check(peak <= RESIDENT_MAX * limit + PROCESS_BYTES, f"the process took {peak} bytes of {limit}")
        uncounted = abs(memory["held"] - memory["counted"]) - PROCESS_BYTES
        check(uncounted <= UNCOUNTED_MAX * memory["held"], f"held and counted differ by {uncounted} bytes")
    return figures


def delete_half(server, rows, batch):
    for first in range(1, rows // 2 + 1, batch):
        last = min(first + batch - 1, rows // 2)
        server.pg.query(f"DELETE FROM t WHERE id BETWEEN {first} AND {last}")


def goes_on(server, table, rows):
    """A quarter as many rows go in again as there were."""
    time.sleep(0.5)
    for first in range(rows + 1, rows + rows // 4, table.batch):
        check(not server.refuses(table.insert(first, table.batch)), "no rows go in where others were deleted")


def size(text):
    return int(text[:-1]) * UNITS[text[-1]]


def main():
    parser = argparse.ArgumentParser(description="Fills servers to their --memory.")
    parser.add_argument("cases", nargs="*", metavar="case", help=f"of {', '.join(CASES)}; all if none is named")
    parser.add_argument("--memory", type=size, default=size("256M"), help="the limit, as 256M or 1G")
    options = parser.parse_args()
    passed = failed = 0
    for name in options.cases or CASES:
        try:
            run(name, options.memory)
            print(f"ok {name}", flush=True)
            passed += 1
        except (AssertionError, Refused, OSError) as why:
            print(f"FAIL {name}: {why}", flush=True)
            failed += 1
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
