#!/usr/bin/env python3
"""Random statements on PostgreSQL 15 and on Basalt, side by side: whatever differs is printed as a script.

    cargo build --profile dist -p basalt-server && tests/differential/run.py [--queries 1000000] [--seed 1] [--only query]

Starts both servers on loopback in a temporary folder and hands all options to the program beside this one; it fails
where rows, names, types or SQLSTATEs differ without a reason. Needs postgres, initdb and psql on PATH.
"""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "tests/bench"), str(ROOT / "tests/clients")]

from servers import Basalt, Postgres  # noqa: E402


def main():
    # Basalt sorts by code points.
    os.environ["LC_ALL"] = "C.UTF-8"
    folder = pathlib.Path(tempfile.mkdtemp(prefix="basalt-differential-"))
    postgres, basalt = Postgres("postgres", folder), Basalt("basalt", folder)
    try:
        postgres.start()
        basalt.start()
        done = subprocess.run(["cargo", "run", "--quiet", "--release", "-p", "basalt-differential", "--",
                               "--postgres", postgres.url(), "--basalt", basalt.url(), *sys.argv[1:]], cwd=ROOT)
    finally:
        for server in (basalt, postgres):
            server.stop()
        shutil.rmtree(folder, ignore_errors=True)
    sys.exit(done.returncode)


if __name__ == "__main__":
    main()
