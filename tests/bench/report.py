"""Runs benchmarks, and rewrites the tables of the documentation and its chart with their results.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.report                # the default sections
    tests/python -m tests.bench.report cold search    # the named sections
    tests/python -m tests.bench.report --all          # every section, which takes hours

Each section is one table from one script. Its results replace those in results.json, and the other
sections keep theirs. A script that only misses a target still has its results recorded. Use an
otherwise idle machine. $BASALT selects another build of the server.
"""

import argparse
import dataclasses
import datetime
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time

from tests.bench import pages
from tests.bench.results import OUTPUT_VARIABLE
from tests.bench.servers import BINARY
from tests.harness.optional_dependencies import REQUIREMENTS
from tests.harness.paths import ROOT
from tests.harness.process import run

# The program that provides each of the other systems, except DuckDB, which is a Python package.
PROGRAMS = {
    "PostgreSQL": "postgres",
    "Redis": "redis-server",
    "Tarantool": "tarantool",
    "etcd": "etcd",
    "RocksDB": "db_bench",
}
SMOKE_DIRECTORY = ROOT / "target/benchmarks-smoke"


@dataclasses.dataclass
class Section:
    # A module of this package, followed by its arguments.
    command: str
    # Further arguments that make the run too small to be meaningful.
    smoke: str
    # The systems that Basalt is compared with.
    peers: tuple = ("PostgreSQL",)


QUICK = "--rounds 1 --seconds 1 --size 0.01"
FEW = "--rounds 1 --transactions 640"
SECTIONS = {
    "throughput": Section("throughput single", QUICK, ("PostgreSQL", "Redis", "Tarantool")),
    "bulk": Section("writes bulk", "--rounds 1 --rows 10000"),
    "scans": Section("scans", "--rounds 1 --rows 5000", ("PostgreSQL", "DuckDB")),
    "all-cores": Section("all_cores", "--rounds 1 --seconds 1"),
    "counts": Section("counts", "--only one:read,wide:read-only", ()),
    "replicated": Section("throughput replicated", QUICK, ("etcd",)),
    "transactions": Section("transactions --only cpu", FEW),
    "instructions": Section("transactions --only counts", ""),
    "placement": Section("transactions --only clusters", FEW, ()),
    "procedures": Section("procedures", "--rounds 1 --warehouses 1 --transactions 100"),
    "plugin": Section("plugin", "--rounds 1 --seconds 1 --profile debug"),
    "shapes": Section("shapes", "--users 500 --seconds 0.001 --replica-sets 1 --applications"),
    "analytics": Section("analytics", "--scale 0.01 --only 3 6", ("PostgreSQL", "DuckDB")),
    "indexes": Section("indexes", "--users 1000"),
    "search": Section("search", "--documents 1000 --queries 200"),
    "cold": Section("cold", "--rows 10000 --seconds 1", ("PostgreSQL", "RocksDB")),
    "backup": Section("backup", "--rows 10000"),
    "live-copy": Section("live_copy", "--rows 10000 --replica-sets 2", ()),
    "large": Section(
        "large --memory-gb 1.2 --cold-gb 6", "--memory-gb 0.01 --cold-gb 0.01 --deferral 0", ()
    ),
    "churn": Section("churn --pause-ms 100", "--seconds 4", ()),
    "hostile": Section("hostile", "--seconds 2", ()),
}
# These have every figure of the README and the chart.
DEFAULT = ["throughput", "bulk", "scans", "all-cores"]


def version_in(text):
    return re.search(r"\d+\.\d+(\.\d+)?", text)[0]


def peer_version(peer):
    if peer == "DuckDB":
        return version_in((REQUIREMENTS / "duckdb.txt").read_text())
    return version_in(run(PROGRAMS[peer], "--version"))


def conditions(section, profile):
    """Returns a sentence that says when and with which programs a section is measured."""
    # The version number changes only with a release.
    is_released = "## Unreleased" not in (ROOT / "CHANGELOG.md").read_text()
    name = "Basalt" if is_released else "a development version after Basalt"
    systems = [f"{name} {version_in(run(BINARY, 'version'))} (`{profile}` profile)"]
    systems += [f"{peer} {peer_version(peer)}" for peer in section.peers]
    listed = " and ".join(filter(None, [", ".join(systems[:-1]), systems[-1]]))
    cores = len(os.sched_getaffinity(0))
    return f"Measured in {datetime.date.today():%B %Y} on {cores} cores, with {listed}."


def measure(section, is_smoke):
    """Runs a section's script. Returns its table or None, and whether the script has succeeded."""
    module, *arguments = section.command.split() + (section.smoke.split() if is_smoke else [])
    with tempfile.TemporaryDirectory() as directory:
        output = pathlib.Path(directory) / "table.json"
        # Scripts change the state of their process, such as its CPU affinity.
        command = [sys.executable, "-m", f"tests.bench.{module}", *arguments]
        status = subprocess.call(command, env=os.environ | {OUTPUT_VARIABLE: str(output)})
        return json.loads(output.read_text()) if output.exists() else None, status == 0


def save(results, root):
    """Writes the results, and the files that are rendered from them, under the directory `root`."""
    ordered = {name: results[name] for name in SECTIONS if name in results}
    files = {pages.RESULTS: json.dumps(ordered, indent=1, ensure_ascii=False) + "\n"}
    for name, text in (files | pages.render(ordered)).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("sections", nargs="*", metavar="SECTION", help=f"any of {', '.join(SECTIONS)}")
    add("--all", action="store_true", help="run every section")
    add("--render", action="store_true", help="only rewrite the pages from the recorded results")
    add("--smoke", action="store_true", help="use tiny sizes, and write the pages under target/")
    add("--profile", help="the Cargo profile of the server; the default is its directory's name")
    args = parser.parse_args()
    if args.render:
        args.sections = []
        return args
    args.sections = list(SECTIONS) if args.all else args.sections or DEFAULT
    args.profile = args.profile or BINARY.parent.name
    if unknown := set(args.sections) - set(SECTIONS):
        parser.error(f"unknown sections: {', '.join(sorted(unknown))}")
    if not BINARY.exists():
        parser.error(f"{BINARY} does not exist; run: cargo build --profile dist -p basalt-server")
    if args.profile not in ("dist", "release") and not args.smoke:
        parser.error("the server must be an optimized build; pass --profile dist or release")
    # A script would omit the column of a missing system.
    peers = {peer for name in args.sections for peer in SECTIONS[name].peers} & set(PROGRAMS)
    if missing := [PROGRAMS[peer] for peer in sorted(peers) if not shutil.which(PROGRAMS[peer])]:
        parser.error(f"not on PATH: {', '.join(missing)}")
    return args


def main():
    args = parse_arguments()
    results, root, summary = pages.recorded(), SMOKE_DIRECTORY if args.smoke else ROOT, []
    has_failed = False
    for name in args.sections:
        print(f"\n== {name}", flush=True)
        section, started = SECTIONS[name], time.monotonic()
        table, has_succeeded = measure(section, args.smoke)
        if table:
            results[name] = {"conditions": conditions(section, args.profile), "table": table}
            save(results, root)
        has_failed |= not table
        outcome = "recorded" if has_succeeded else "recorded, but missed a target"
        summary.append(
            f"{name:14}{time.monotonic() - started:6.0f} s  {outcome if table else 'FAILED'}"
        )
    save(results, root)
    print("", *summary, f"The pages are in {root}.", sep="\n")
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
