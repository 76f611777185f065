"""Compares a plugin's typed access and procedures with SQL over the wire, and with PL/pgSQL.

    cargo build --profile dist -p basalt-server
    cargo build --release -p testbed
    tests/python -m tests.bench.plugin [--rounds 3] [--seconds 2] [--scale 1]

A scale of 1 has 100,000 accounts, and a scale of 100 has 10,000,000. CPU is the time of the
server's processes. Needs pgbench, postgres, initdb and psql on PATH.
"""

import argparse
import os
import pathlib
import statistics
import subprocess
import tempfile
import urllib.request

from tests.bench import throughput
from tests.bench.results import RATIO, Table, median_ratio
from tests.bench.servers import QUIET, Basalt, Postgres, running
from tests.harness.plugins import install_testbed
from tests.harness.process import run

READS = 500_000
CALL = """\
\\set aid random(1, :rows)
\\set tid random(1, :rows / 10000)
\\set bid random(1, :rows / 100000)
\\set delta random(-5000, 5000)
CALL testbed.tpcb(:aid, :tid, :bid, :delta, NULL);
"""
INSTALL = """
CREATE PLUGIN testbed 0.1.0;
ALTER PLUGIN testbed MIGRATE TO 0.1.0;
ALTER PLUGIN testbed 0.1.0 ADD SERVICE main TO TIER default;
ALTER PLUGIN testbed 0.1.0 ENABLE;
GRANT ALL ON pgbench_accounts, pgbench_tellers, pgbench_branches, pgbench_history TO plugin_testbed;
GRANT EXECUTE ON PROCEDURE testbed.tpcb, testbed.read_accounts TO bench;
"""
PLPGSQL = """
CREATE SCHEMA testbed;
CREATE PROCEDURE testbed.tpcb(a int, t int, b int, d int, OUT balance int) LANGUAGE plpgsql AS $$
BEGIN
    UPDATE pgbench_accounts SET abalance = abalance + d WHERE aid = a
        RETURNING abalance INTO balance;
    UPDATE pgbench_tellers SET tbalance = tbalance + d WHERE tid = t;
    UPDATE pgbench_branches SET bbalance = bbalance + d WHERE bid = b;
    INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES (t, b, a, d, now());
END $$;
"""


def cpu_per_read(basalt, read):
    """Returns the server's CPU microseconds for each of the `READS` reads that `read` causes."""
    before = basalt.cpu_seconds()
    read()
    return (basalt.cpu_seconds() - before) * 1e6 / READS


def measure_round(basalt, postgres, seconds, rows):
    """Returns the server's CPU microseconds per read and per transaction, by row of the table."""
    url = f"http://127.0.0.1:{basalt.http_port}/testbed/read_accounts?reads={READS}&accounts={rows}"
    call = f"CALL testbed.read_accounts({READS // 100}, {rows}, NULL);\n" * 100

    def measure(server, case):
        return throughput.measure(server, case, seconds, "pgbench_accounts", rows)[1]

    reads = {
        "Read by key in a plugin": cpu_per_read(basalt, lambda: urllib.request.urlopen(url).read()),
        "Read by key in a plugin's transaction": cpu_per_read(basalt, lambda: basalt.psql(call)),
        "Read by key from a client": measure(basalt, "select"),
    }
    tpcb = {
        "TPC-B as a plugin's procedure": measure(basalt, "call"),
        "TPC-B from a client": measure(basalt, "tpcb"),
        "TPC-B in PL/pgSQL on PostgreSQL": measure(postgres, "call"),
    }
    return reads, tpcb


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--scale", type=int, default=1)
    parser.add_argument("--profile", default="release", help="the Cargo profile of the plugin")
    args = parser.parse_args()
    throughput.CASES["call"] = (throughput.CASES["tpcb"][0], 1, CALL)
    with tempfile.TemporaryDirectory() as share:
        install_testbed(pathlib.Path(share), args.profile)
        os.environ["BASALT_SHARE_DIR"] = share
        with running(Basalt, Postgres) as (basalt, postgres):
            for server in (basalt, postgres):
                initialize = ["pgbench", "-i", "-q", "-s", str(args.scale), server.url()]
                subprocess.run(initialize, check=True, **QUIET)
            run(
                basalt.binary, "admin", basalt.directory / basalt.name / "admin.sock", input=INSTALL
            )
            postgres.psql(PLPGSQL)
            rows = args.scale * 100_000
            rounds = [
                measure_round(basalt, postgres, args.seconds, rows) for _ in range(args.rounds)
            ]
    table = Table("Operation", f"The table has {rows:,} accounts.")
    for samples in zip(*rounds):
        costs = {name: [sample[name] for sample in samples] for name in samples[0]}
        in_plugin = next(iter(costs.values()))
        for name, values in costs.items():
            ratio = median_ratio(values, in_plugin)
            table.add(name, {"Server CPU": statistics.median(values), RATIO: ratio}, "µs")
    table.publish()


if __name__ == "__main__":
    main()
