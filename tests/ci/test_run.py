"""Checks that `.ci/run` fails if any of its checks does.

The script runs in an empty tree, in which each program is a stand-in that records its command line
and fails if the test asks for it.
"""

import os
import shutil
import subprocess

import pytest

from tests.harness.paths import ROOT

STAND_IN = """#!/usr/bin/env bash
command="$(basename "$0") $*"
echo "$command" >> "$CALLS"
[ "$command" != "$PLANTED" ] || [ -n "$OUTPUT" ] || exit 1
[ "$command" != "$PLANTED" ] || echo "$OUTPUT"
"""
IN_TREE = "tests/python tests/pytest target/debug/basalt-sim target/debug/basalt-jepsen"
ON_PATH = "cargo psql initdb pgbench node npm curl openssl valgrind age systemd-analyze"


@pytest.fixture
def run_ci(tmp_path):
    """Returns a function that runs the script, and returns its exit status and its commands."""
    (tmp_path / ".ci").mkdir()
    shutil.copy(ROOT / ".ci/run", tmp_path / ".ci")
    for name in IN_TREE.split() + [f"bin/{name}" for name in ON_PATH.split()]:
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(STAND_IN)
        path.chmod(0o755)

    def run(planted="", output=""):
        calls = tmp_path / "calls"
        calls.write_text("")
        variables = {"CALLS": str(calls), "PLANTED": planted, "OUTPUT": output}
        variables["PATH"] = f"{tmp_path / 'bin'}:{os.environ['PATH']}"
        result = subprocess.run(["bash", tmp_path / ".ci/run"], env=variables, capture_output=True)
        return result.returncode, calls.read_text().splitlines()

    return run


def test_a_failure_of_any_command_fails_the_run(run_ci):
    status, commands = run_ci()
    assert status == 0
    for start in ("cargo test --locked", "cargo clippy", "basalt-sim mutants", "basalt-jepsen"):
        assert any(command.startswith(start) for command in commands), start
    assert [command for command in commands if run_ci(command)[0] == 0] == []


@pytest.mark.parametrize(
    ("start", "output"),
    [
        ("cargo test --locked -p basalt-exec", "Compiling serde"),
        ("cargo tree", "madsim v0.2"),
        ("cargo tree", "basalt-runtime v0.2 canaries"),
    ],
)
def test_a_wrong_output_fails_the_run(run_ci, start, output):
    (command,) = [command for command in run_ci()[1] if command.startswith(start)]
    assert run_ci(command, output)[0] != 0
