"""All benchmarks of the optimizer, followed by one line of results for each.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.optimizer [--binary PATH] [--baseline OLDER_BINARY] [PART ...]

Each part is also a script of its own, with further options. Fails if any part does.
"""

import argparse
import os
import pathlib
import subprocess
import sys
import time

from tests.bench.servers import BINARY

PARTS = {
    "shapes": ["tests.bench.shapes"],
    "plans": ["tests.differential.plans"],
    "tpch": ["tests.bench.analytics", "tpch"],
    "tpcds": ["tests.bench.analytics", "tpcds"],
    "indexes": ["tests.bench.indexes"],
}


def run_part(arguments, binary):
    """Runs a script and copies its output. Returns its last line and whether it has failed."""
    command, environment = [sys.executable, "-m", *arguments], os.environ | {"BASALT": str(binary)}
    started, line = time.monotonic(), ""
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as script:
        for line in script.stdout:
            print(line, end="", flush=True)
    status = "FAILED" if script.returncode else "ok"
    return f"{line.strip()} [{status}, {time.monotonic() - started:.0f} s]", script.returncode != 0


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)}")
    parser.add_argument("--binary", type=pathlib.Path, default=BINARY)
    parser.add_argument("--baseline", help="the server of an older release, for indexes")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"unknown parts: {', '.join(sorted(unknown))}")
    extra = {"indexes": ["--baseline", options.baseline]} if options.baseline else {}
    results = [
        run_part(PARTS[part] + extra.get(part, []), options.binary.absolute())
        for part in options.parts or PARTS
    ]
    print("\n" + "\n".join(line for line, _ in results))
    return int(any(has_failed for _, has_failed in results))


if __name__ == "__main__":
    sys.exit(main())
