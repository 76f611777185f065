"""Command-line options and the `needs` marker."""

import pathlib
import shutil

import pytest

pytest.register_assert_rewrite("tests.harness")


def pytest_addoption(parser):
    add = parser.getgroup("basalt").addoption
    add(
        "--cold-ratio",
        type=float,
        default=2,
        help="the size of the cold table in test_cold_tables.py, as a multiple of --memory",
    )
    add(
        "--url",
        help="run the client tests against this server and skip the cluster tests",
    )
    add(
        "--require",
        default="",
        metavar="PROGRAM,...",
        help="fail instead of skipping when one of these programs is missing; 'all' fails any skip",
    )
    add(
        "--placement",
        choices=["home", "sharded"],
        default="sharded",
        help="the placement of the applications' tables",
    )
    add("--update", action="store_true", help="rewrite the expected and generated files")
    add(
        "--suite-filter",
        metavar="PATTERN",
        help="run only the matching tests of an ORM suite, without comparing with counts.json",
    )
    add(
        "--upgrade-from",
        type=pathlib.Path,
        metavar="EXECUTABLE",
        help="the previous release for test_upgrade.py, instead of an upgrade to the trial format",
    )
    add(
        "--upgrade-plugin",
        type=pathlib.Path,
        metavar="LIBRARY",
        help="libbilling.so for test_upgrade.py, as built with the SDK of the previous release",
    )
    add("--memory-mib", type=int, default=256, help="server memory limit in the memory tests")
    add("--soak-seconds", type=int, default=30, help="duration of the faults in test_combined.py")
    add("--screenshots", metavar="DIRECTORY", help="save screenshots of the web page")


def fail_if_skipped(report, config):
    """Turns a skip into a failure under `--require=all`, and returns `report`."""
    is_required = "all" in config.getoption("require").split(",")
    if is_required and report.skipped and not hasattr(report, "wasxfail"):
        report.outcome, report.longrepr = "failed", f"{report.longrepr[2]} (--require=all)"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    return fail_if_skipped((yield), item.config)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    """Covers a module that is skipped during its import, whose tests get no reports."""
    return fail_if_skipped((yield), collector.config)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    """Skips or fails a test whose programs are missing, before any of its fixtures start."""
    required = set(item.config.getoption("require").split(","))
    programs = {program for mark in item.iter_markers("needs") for program in mark.args}
    missing = {program for program in programs if shutil.which(program) is None}
    if not missing:
        return
    reason = f"not on PATH: {', '.join(sorted(missing))}"
    if "all" in required or missing & required:
        pytest.fail(f"{reason} (required by --require)", pytrace=False)
    pytest.skip(reason)
