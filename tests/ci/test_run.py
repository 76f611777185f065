"""Checks that `.ci/run` and `.ci/nightly` fail if any of their checks does.

Each script runs in an empty tree, in which each program is a stand-in that records its command line
and fails if the test asks for it.
"""

import os
import shutil
import subprocess
import sys

import pytest

from tests.harness.paths import ROOT

STAND_IN = """#!/usr/bin/env bash
command="$(basename "$0") $*"
echo "$command" >> "$CALLS"
[ "$command" != "$PLANTED" ] || [ -n "$OUTPUT" ] || exit 1
[ "$command" != "$PLANTED" ] || echo "$OUTPUT"
"""
IN_TREE = "fuzz/run tests/python tests/pytest target/debug/basalt-sim target/debug/basalt-jepsen"
ON_PATH = """cargo psql initdb pgbench curl openssl valgrind age systemd-analyze ps
    slapd chromium promtool git tar faketime strace javac checkstyle shellcheck c++"""
# The start of each command that a script must run.
CHECKS = {
    "run": [
        "cargo fmt --all --check",
        "cargo test --locked",
        "cargo clippy --workspace",
        "cargo clippy --locked -p basalt-server",
        "cargo package",
        "python -m ruff check",
        "python -m ruff format --check",
        "python -m tests.ci.lint",
        "basalt-sim mutants",
        "basalt-sim sweep",
        "basalt-sim run",
        "basalt-sim scale",
        "pytest tests/clients",
        "pytest tests/apps",
        "pytest tests/cluster",
        "pytest tests/docs tests/ci",
        "basalt-jepsen test",
    ],
    "nightly": [
        "pytest -m optional --require=all",
        "basalt-sim explore",
        "basalt-jepsen test",
        "run 60",
    ],
}


@pytest.fixture
def run_ci(tmp_path):
    """Returns a function that runs the script, and returns its exit status and its commands."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    for name in IN_TREE.split() + [f"bin/{name}" for name in ON_PATH.split()]:
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(STAND_IN)
        path.chmod(0o755)

    def run(planted="", output="", script="run"):
        calls = tmp_path / "calls"
        calls.write_text("")
        variables = {"CALLS": str(calls), "PLANTED": planted, "OUTPUT": output}
        variables["PATH"] = f"{tmp_path / 'bin'}:{os.environ['PATH']}"
        command = ["bash", tmp_path / ".ci" / script]
        result = subprocess.run(command, env=variables, capture_output=True)
        return result.returncode, calls.read_text().splitlines()

    return run


@pytest.mark.parametrize("script", CHECKS)
def test_a_failure_of_any_command_fails_the_run(run_ci, script):
    status, commands = run_ci(script=script)
    assert status == 0
    for start in CHECKS[script]:
        assert any(command.startswith(start) for command in commands), start
    assert [command for command in commands if run_ci(command, script=script)[0] == 0] == []


@pytest.mark.parametrize(
    ("start", "output"),
    [
        ("cargo test --locked -p basalt-expr", "Compiling serde"),
        ("cargo tree", "madsim v0.2"),
        ("cargo tree", "basalt-runtime v0.2 canaries"),
    ],
)
def test_a_wrong_output_fails_the_run(run_ci, start, output):
    (command,) = [command for command in run_ci()[1] if command.startswith(start)]
    assert run_ci(command, output)[0] != 0


@pytest.mark.parametrize(
    ("source", "failure"),
    [
        ("def test_skip(): pytest.skip('no')", pytest.ExitCode.TESTS_FAILED),
        ("pytest.importorskip('absent_module')", pytest.ExitCode.INTERRUPTED),
    ],
    ids=["test", "module"],
)
def test_a_skip_fails_if_all_are_required(tmp_path, source, failure):
    (tmp_path / "test_skip.py").write_text(f"import pytest\n{source}\n")
    (tmp_path / "test_pass.py").write_text("def test_pass(): pass\n")
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", tmp_path]
    for required, status in [("", pytest.ExitCode.OK), ("all", failure)]:
        result = subprocess.run([*command, f"--require={required}"], cwd=ROOT, capture_output=True)
        assert result.returncode == status, result.stdout
