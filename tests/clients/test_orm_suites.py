"""The unmodified test suites of SQLAlchemy and Django. Each takes several minutes.

A suite runs against PostgreSQL and then against Basalt, and only the tests that pass on PostgreSQL
count. At least as many as recorded in suites/counts.json must pass on Basalt; `--update` raises
that number. Failures are written to target/clients/SUITE.failures, most frequent cause first.
"""

import collections
import importlib.metadata
import json
import os
import pathlib
import re
import subprocess
import sys
import tarfile
import xml.etree.ElementTree as xml

import psycopg
import pytest

from tests.harness.cluster import USER, Cluster
from tests.harness.optional_dependencies import CACHE, install, pip
from tests.harness.postgres import Postgres

pytestmark = [pytest.mark.optional, pytest.mark.needs("psql", "initdb", "pg_ctl")]

CONFIGURATION = pathlib.Path(__file__).with_name("suites")
COUNTS = CONFIGURATION / "counts.json"
SUITE_SECONDS = 3600

# The parts of Django's suite that test the ORM and the database backend.
DJANGO_APPS = """
    aggregation aggregation_regress annotations backends basic bulk_create composite_pk
    constraints custom_columns custom_lookups custom_pk dates datetimes db_functions defer
    delete delete_regress distinct_on_fields expressions expressions_case expressions_window
    extra_regress field_defaults filtered_relation fixtures foreign_object generic_relations
    get_or_create indexes inspectdb introspection lookup m2m_through many_to_many many_to_one
    migrations model_fields model_inheritance model_regress multiple_database one_to_one
    ordering postgres_tests prefetch_related queries raw_query schema select_for_update
    select_related timezones transaction_hooks transactions update
""".split()


def sources(package):
    """Returns the source distribution of the installed version, downloading it on first use."""
    version = importlib.metadata.version(package)
    directory = CACHE / f"{package}-{version}"
    if not directory.exists():
        pip("download", "--no-deps", "--no-binary", package, "-d", CACHE, f"{package}=={version}")
        with tarfile.open(CACHE / f"{package}-{version}.tar.gz") as archive:
            archive.extractall(CACHE, filter="data")
    return directory


def run_suite(command, directory, server, **environment):
    """Runs a suite and returns the path of its log, which can be several megabytes long."""
    log = CACHE / f"{directory.name}.{server.name}.log"
    with open(log, "w") as output:
        subprocess.run(
            command,
            cwd=directory,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            timeout=SUITE_SECONDS,
            env={**os.environ, **environment},
        )
    return log


def sqlalchemy(server, pattern):
    """Runs SQLAlchemy's dialect compliance suite and returns the outcomes by test name."""
    install("sqlalchemy")
    results = CACHE / f"sqlalchemy.{server.name}.xml"
    results.unlink(missing_ok=True)
    # SQLAlchemy's README.unittests requires these schemas.
    with psycopg.connect(server.url, autocommit=True) as connection:
        for schema in ["test_schema", "test_schema_2"]:
            connection.execute(f"CREATE SCHEMA IF NOT EXISTS {schema}")
    url = server.url.replace("postgresql:", "postgresql+psycopg:")
    # -c keeps our own pytest configuration and conftest.py out of the suite.
    command = [sys.executable, "-m", "pytest", "-q", "-c", "setup.cfg", "-p", "no:cacheprovider",
               "-p", "no:asyncio", f"--junitxml={results}", "--dburi", url,
               "test_suite.py"]  # fmt: skip
    if pattern:
        command += ["-k", pattern]
    log = run_suite(
        command,
        CONFIGURATION / "sqlalchemy",
        server,
        PYTHONPATH=str(sources("sqlalchemy")),
        PYTHONDONTWRITEBYTECODE="1",
    )
    assert results.exists(), f"the suite produced no results; see {log}"
    return dict(outcome(case) for case in xml.parse(results).iter("testcase"))


def outcome(case):
    """Returns a test's name and outcome: empty if it passed, None if skipped, or the error."""
    # Class names include the server version, which differs between the two runs.
    name = re.sub(r"_postgresql\+psycopg[\d_]+", "", f"{case.get('classname')}.{case.get('name')}")
    for child in case:
        if child.tag == "skipped":
            return name, None
        if child.tag in ("failure", "error"):
            return name, last_error(child.text or child.get("message") or "")
    return name, ""


def last_error(traceback):
    """Returns the line of a traceback that names the error."""
    errors = re.findall(
        r"^(?:E +)?((?:[\w.]+\.)?\w*(?:Error|Exception|Failed|Exit|Unsupported\w*|"
        r"NotSupported|Violation|Undefined\w+|Invalid\w+)\b.*)$",
        traceback,
        re.M,
    )
    return (errors[0] if errors else traceback.strip().rpartition("\n")[2])[:300] or "failed"


def django(server, pattern):
    """Runs Django's own tests with its runner and returns the outcomes by test name."""
    install("django")
    results = CACHE / f"django.{server.name}.json"
    results.unlink(missing_ok=True)
    directory = sources("django") / "tests"
    command = [
        sys.executable, "runtests.py", "--settings=suite_settings", "--parallel=1", "--noinput",
        *DJANGO_APPS,
    ]  # fmt: skip
    if pattern:
        command += ["-k", pattern]
    log = run_suite(
        command,
        directory,
        server,
        URL=server.url,
        RESULTS=str(results),
        PYTHONPATH=str(CONFIGURATION / "django"),
        PYTHONDONTWRITEBYTECODE="1",
    )
    assert results.exists(), f"the suite produced no results; see {log}"
    return {
        name: reason and last_error(reason)
        for name, reason in json.loads(results.read_text()).items()
    }


SUITES = {"sqlalchemy": sqlalchemy, "django": django}
Server = collections.namedtuple("Server", "name url")


def compare(name, expected, actual):
    """Writes the failure report and returns the pass counts of Basalt and PostgreSQL."""
    counted = [test for test, reason in expected.items() if reason == ""]
    failed = {test: actual.get(test) or "did not run" for test in counted if actual.get(test) != ""}
    reasons = collections.Counter(re.sub(r"\d+", "N", reason) for reason in failed.values())
    with open(CACHE / f"{name}.failures", "w") as report:
        for reason, count in reasons.most_common():
            print(f"{count:5} {reason}", file=report)
        print(file=report)
        for test, reason in sorted(failed.items()):
            print(f"{test}\t{reason}", file=report)
    return len(counted) - len(failed), len(counted)


def measure(name, url=None, pattern=None):
    """Runs a suite against PostgreSQL, and against `url` or a new single-node cluster."""
    suite = SUITES[name]
    with Postgres() as postgres:
        expected = suite(Server("postgres", postgres.url()), pattern)
    if url:
        return compare(name, expected, suite(Server("basalt", url), pattern))
    with Cluster(1) as cluster:
        cluster.live().admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        return compare(name, expected, suite(Server("basalt", cluster.nodes[0].url()), pattern))


@pytest.mark.parametrize("name", SUITES)
def test_suite(name, pytestconfig):
    pattern = pytestconfig.getoption("suite_filter")
    passed, total = measure(name, pytestconfig.getoption("url"), pattern)
    summary = f"{passed} of the {total} tests that pass on PostgreSQL also pass on Basalt"
    if pattern:
        pytest.skip(f"{summary}; a filtered run is not compared with counts.json")
    print(summary)
    counts = json.loads(COUNTS.read_text())
    assert passed >= counts.get(name, 0), f"{summary}; see {CACHE / name}.failures"
    if pytestconfig.getoption("update"):
        COUNTS.write_text(json.dumps({**counts, name: passed}, indent=2, sort_keys=True) + "\n")
