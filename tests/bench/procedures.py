"""The server CPU time of TPC-C as PL/pgSQL procedures, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.procedures [--warehouses 2] [--transactions 4000] [--rounds 3]

`basalt bench tpcc` loads the tables, with their foreign keys, and checks them at the end. Each
warehouse has one pgbench client, which calls the procedures in procedures.sql, so transactions do
not conflict. Needs pgbench, postgres, initdb and psql on PATH.
"""

import argparse
import pathlib
import re

from tests.bench.backup import admin
from tests.bench.results import Table, alternate
from tests.bench.servers import BINARY, Basalt, Postgres, running
from tests.harness.process import run

# The percentage of each transaction.
MIX = {"new_order": 45, "payment": 43, "order_status": 4, "delivery": 4, "stock_level": 4}


def tpcc(server, step, args):
    run(BINARY, "bench", "tpcc", server.url(), "--steps", step, "-w", str(args.warehouses))


def cpu_microseconds(server, args):
    """Runs the mix, and returns the server's CPU time per transaction."""
    flags = ["-n", "-M", "prepared", "--max-tries", "1000", "-c", str(args.warehouses)]
    for name, weight in MIX.items():
        script = server.directory / f"{name}.sql"
        script.write_text(f"\\set w :client_id + 1\n\\set d random(1, 10)\nCALL {name}(:w, :d);\n")
        flags += ["-f", f"{script}@{weight}"]
    server.wait_until_idle()
    before = server.cpu_seconds()
    report = run("pgbench", *flags, "-t", str(args.transactions // args.warehouses), server.url())
    count = int(re.search(r"actually processed: (\d+)", report)[1])
    return (server.cpu_seconds() - before) * 1e6 / count


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--warehouses", type=int, default=2)
    parser.add_argument("--transactions", type=int, default=4_000, help="per round")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    with running(Basalt, Postgres) as servers:
        admin(servers[0], "ALTER ROLE bench SUPERUSER")
        for server in servers:
            tpcc(server, "load", args)
            server.psql(pathlib.Path(__file__).with_suffix(".sql").read_text() + "VACUUM ANALYZE;")
        costs = alternate(args.rounds, servers, lambda server: cpu_microseconds(server, args))
        for server in servers:
            tpcc(server, "check", args)
    table = Table("Server CPU per transaction", f"There are {args.warehouses} warehouses.")
    table.compare("TPC-C as procedures", "µs", costs)
    table.publish()


if __name__ == "__main__":
    main()
