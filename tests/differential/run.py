"""Runs random statements on PostgreSQL 15 and Basalt, and prints a script for each difference.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.differential.run [--queries 1000000] [--seed 1] [--only query]

Starts both servers and passes all options to the basalt-differential crate, which fails on any
unexplained difference in rows, column names, types or SQLSTATEs. Needs postgres, initdb and psql on
PATH.
"""

import os
import subprocess
import sys

from tests.bench.servers import Basalt, Postgres, running
from tests.harness.paths import ROOT


def main():
    # Basalt sorts text by code point, so PostgreSQL needs the same collation.
    os.environ["LC_ALL"] = "C.UTF-8"
    with running(Postgres, Basalt) as (postgres, basalt):
        cargo = ["cargo", "run", "--quiet", "--release", "-p", "basalt-differential", "--"]
        servers = ["--postgres", postgres.url(), "--basalt", basalt.url()]
        return subprocess.run([*cargo, *servers, *sys.argv[1:]], cwd=ROOT).returncode


if __name__ == "__main__":
    sys.exit(main())
