#!/usr/bin/env python3
"""Test suites of PostgreSQL's ecosystem, unchanged, against Basalt and against PostgreSQL 15.

    cargo build --release -p basalt-server && python3 tests/clients/suites.py [suite …] [-k PATTERN] [--update]

Each suite comes from the sources that its project publishes on PyPI and runs twice: PostgreSQL's result says
which tests count. A suite passes while at least as many of these pass on Basalt as `suites/counts.json` says;
`--update` writes the numbers of this run there, which may only grow. Why tests failed, the most frequent reason
first, is in `target/clients/SUITE.failures`.
The suites take minutes each; `run.py` starts those that are named on its command line.
"""

import argparse
import collections
import json
import os
import re
import subprocess
import sys
import tarfile
import xml.etree.ElementTree as xml

from cluster import ROOT, Cluster
from postgres import Postgres
from fetch import CACHE, HERE, PYTHON, SetupFailed, pip

COUNTS = HERE / "suites/counts.json"
SUITE_SECONDS = 3600

SQLALCHEMY = "2.0.59"
DJANGO = "5.2.20"
DJANGO_APPS = ["basic", "queries", "transactions", "migrations", "aggregation", "bulk_create"]


def sources(package, version):
    """The folder of a package's sources, fetched on first use."""
    folder = CACHE / f"{package}-{version}"
    if not folder.exists():
        pip("download", "--no-deps", "--no-binary", package, "-d", CACHE, f"{package}=={version}")
        with tarfile.open(CACHE / f"{package}-{version}.tar.gz") as archive:
            archive.extractall(CACHE, filter="data")
    return folder


def run_suite(command, folder, server, **environment):
    """Runs a suite in `folder`; its output goes to a log, as there are megabytes of it."""
    log = CACHE / f"{folder.name}.{server.name}.log"
    with open(log, "w") as output:
        subprocess.run(command, cwd=folder, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT,
                       timeout=SUITE_SECONDS, env={**os.environ, **environment})
    return log


def sqlalchemy(server, pattern):
    """`sqlalchemy.testing.suite`, which SQLAlchemy has for every dialect, with its dialect for PostgreSQL."""
    pip("install", f"SQLAlchemy=={SQLALCHEMY}", "psycopg[binary]>=3.2,<4", "pytest>=8,<10")
    results = CACHE / f"sqlalchemy.{server.name}.xml"
    results.unlink(missing_ok=True)
    url = server.url.replace("postgresql:", "postgresql+psycopg:")
    command = [PYTHON, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--junitxml={results}", "--dburi", url,
               "test_suite.py"]
    if pattern:
        command += ["-k", pattern]
    log = run_suite(command, HERE / "suites/sqlalchemy", server,
                    PYTHONPATH=str(sources("sqlalchemy", SQLALCHEMY)), PYTHONDONTWRITEBYTECODE="1")
    if not results.exists():
        raise SetupFailed(f"no results, see {log}")
    return dict(outcome(case) for case in xml.parse(results).iter("testcase"))


def outcome(case):
    """A test's name, and why it failed: nothing if it passed, None if it was skipped."""
    # Classes are called after the server's version, too.
    name = re.sub(r"_postgresql\+psycopg[\d_]+", "", f"{case.get('classname')}.{case.get('name')}")
    for child in case:
        if child.tag == "skipped":
            return name, None
        if child.tag in ("failure", "error"):
            return name, last_error(child.text or child.get("message") or "")
    return name, ""


def last_error(traceback):
    """The line of a traceback that says what was wrong."""
    errors = re.findall(r"^(?:E +)?((?:[\w.]+\.)?\w*(?:Error|Exception|Failed|Exit|Unsupported\w*|NotSupported|Violation|"
                        r"Undefined\w+|Invalid\w+)\b.*)$", traceback, re.M)
    return (errors[0] if errors else traceback.strip().rpartition("\n")[2])[:300] or "failed"


def django(server, pattern):
    """Tests of Django itself, by its own runner."""
    pip("install", f"Django=={DJANGO}", "psycopg[binary]>=3.2,<4", "jinja2", "tblib")
    results = CACHE / f"django.{server.name}.json"
    results.unlink(missing_ok=True)
    folder = sources("django", DJANGO) / "tests"
    command = [PYTHON, "runtests.py", "--settings=suite_settings", "--parallel=1", "--noinput",
               "--keepdb", *DJANGO_APPS]
    if pattern:
        command += ["-k", pattern]
    log = run_suite(command, folder, server, URL=server.url, RESULTS=str(results),
                    PYTHONPATH=str(HERE / "suites/django"), PYTHONDONTWRITEBYTECODE="1")
    if not results.exists():
        raise SetupFailed(f"no results, see {log}")
    return {name: why and last_error(why) for name, why in json.loads(results.read_text()).items()}


SUITES = {"sqlalchemy": sqlalchemy, "django": django}
Server = collections.namedtuple("Server", "name url")


def compare(name, expected, got):
    """Passes of both, and a file with what fails on Basalt alone: reasons by frequency, then tests."""
    counted = [test for test, why in expected.items() if why == ""]
    failed = {test: got.get(test) or "did not run" for test in counted if got.get(test) != ""}
    reasons = collections.Counter(re.sub(r"\d+", "N", why) for why in failed.values())
    with open(CACHE / f"{name}.failures", "w") as report:
        for why, count in reasons.most_common():
            print(f"{count:5} {why}", file=report)
        print(file=report)
        for test, why in sorted(failed.items()):
            print(f"{test}\t{why}", file=report)
    return len(counted) - len(failed), len(counted)


def measure(name, url=None, pattern=None):
    """Runs one suite on Basalt, or on the server at `url`, and on PostgreSQL."""
    suite = SUITES[name]
    with Postgres() as postgres:
        expected = suite(Server("postgres", postgres.url()), pattern)
    if url:
        return compare(name, expected, suite(Server("basalt", url), pattern))
    with Cluster(1) as cluster:
        return compare(name, expected, suite(Server("basalt", cluster.nodes[0].url()), pattern))


def check(name, url=None, update=False):
    """The lines `ok …` or `FAIL …` of one suite, as `run.py` counts them."""
    passed, of = measure(name, url)
    counts = json.loads(COUNTS.read_text())
    least = counts.get(name, 0)
    summary = f"{passed} of the {of} tests that PostgreSQL passes ({100 * passed / max(of, 1):.1f} %)"
    if passed < least:
        return [f"FAIL {summary}; it were {least}: see {CACHE / name}.failures"]
    if update:
        COUNTS.write_text(json.dumps({**counts, name: passed}, indent=2, sort_keys=True) + "\n")
    return [f"ok {summary}"]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("suites", nargs="*", metavar="suite", help=f"of {', '.join(SUITES)}; all if none is named")
    parser.add_argument("-k", dest="pattern", help="only tests whose names match; nothing is compared with the counts")
    parser.add_argument("--url", help="the server to measure, in place of one of our own")
    parser.add_argument("--update", action="store_true", help="write the counts of this run to counts.json")
    options = parser.parse_args()
    is_bad = False
    for name in options.suites or SUITES:
        if name not in SUITES:
            parser.error(f"no suite {name}; there are {', '.join(SUITES)}")
        if options.pattern:
            lines = ["{} of {} pass".format(*measure(name, options.url, options.pattern))]
        else:
            lines = check(name, options.url, options.update)
        for line in lines:
            print(f"{name}: {line}", flush=True)
            is_bad |= line.startswith("FAIL")
    return is_bad


if __name__ == "__main__":
    sys.exit(main())
