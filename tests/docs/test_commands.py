"""Runs the examples of the guides and compares their output with the text.

An `sql` block is input for the SQL shell of `basalt demo`, and an `sh` block is input for Bash. A
`text` block directly after either kind is its expected output. The shell examples listen on the
default ports, so stop any local cluster first.
"""

import contextlib
import os
import re
import signal
import socket
import subprocess

import pytest

from tests.harness.paths import ROOT, server_binary

EXAMPLE = re.compile(r"^```(\w+)\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?", re.S | re.M)
TIMEOUT_SECONDS = 240


def examples(document, language, section=None):
    """Returns the input and the expected output of each example in `language`.

    With `section`, returns only the examples under that second-level heading.
    """
    text = (ROOT / document).read_text()
    if section:
        text = text.partition(f"\n## {section}\n")[2].partition("\n## ")[0]
    found = EXAMPLE.findall(text)
    selected = [(source, output) for kind, source, output in found if kind == language]
    assert selected, f"{document} has no {language} examples"
    return selected


def lines(text):
    return [line.rstrip() for line in text.splitlines() if line.strip()]


def run(command, directory):
    """Returns the exit status and output of a command, and kills any server that it left behind."""
    path = f"{server_binary().parent}{os.pathsep}{os.environ['PATH']}"
    log = directory / "output"
    with log.open("w") as output:
        process = subprocess.Popen(
            command,
            cwd=directory,
            env={**os.environ, "PATH": path, "XDG_STATE_HOME": str(directory)},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    try:
        process.wait(TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired:
        pytest.fail(f"the examples did not finish:\n{log.read_text()}")
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    return process.returncode, log.read_text()


@pytest.mark.parametrize(
    "document",
    [
        "README.md",
        "docs/tutorial.md",
        "docs/cluster/cold-tables.md",
        "docs/recipes/changing-a-large-table.md",
        "docs/recipes/tenant-schema.md",
        "docs/sql/partitioning.md",
        "docs/sql/reading-the-past.md",
        "docs/sql/row-expiry.md",
        "docs/sql/scheduled-jobs.md",
        "docs/sql/schema-changes.md",
        "docs/sql/collations.md",
        "docs/sql/databases.md",
        "docs/sql/plpgsql.md",
        "docs/sql/text-search.md",
        "docs/sql/vector-search.md",
        "docs/sql/extensions.md",
        "docs/operating/auditing.md",
        "docs/operating/monitoring.md",
        "docs/reference/picodata-dialect.md",
    ],
)
def test_sql_examples_print_the_documented_output(document, tmp_path):
    sql = examples(document, "sql")
    commands = [f"--command={source}" for source, _ in sql]
    _, output = run([server_binary(), "demo", "--continue-on-error", *commands], tmp_path)
    assert lines(output) == lines("".join(expected for _, expected in sql))


@pytest.mark.needs("psql", "curl")
@pytest.mark.parametrize(
    "document",
    [
        "docs/cluster/tiers.md",
        "docs/operating/backup.md",
        "docs/operating/deployment.md",
        "docs/operating/live-copy.md",
        "docs/operating/scheduled-partitions.md",
        "docs/operating/undoing-mistakes.md",
        "docs/reference/shell.md",
    ],
)
def test_shell_examples_succeed(document, tmp_path):
    shell = examples(document, "sh")
    status, output = run(["bash", "-ec", "".join(source for source, _ in shell)], tmp_path)
    assert status == 0, output
    remaining = iter(lines(output))
    for line in lines("".join(expected for _, expected in shell)):
        assert line in remaining, f"{line!r} is missing or out of order in:\n{output}"


@pytest.mark.needs("curl")
def test_upgrade_guide_succeeds(tmp_path, monkeypatch):
    new = tmp_path / "basalt-new"
    new.write_text(f'#!/bin/sh\nBASALT_TRIAL_FORMAT=1 exec "{server_binary()}" "$@"\n')
    new.chmod(0o755)
    # A server that accepts the variable then exits too, because its port is taken.
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = f"--listen=127.0.0.1:{taken.getsockname()[1]}"
        _, output = run([new, "run", "--data-dir=probe", listen], tmp_path)
    if "only by test builds" in output:
        pytest.skip("the server lacks the trial format: use the one that `cargo test` builds")
    monkeypatch.setenv("NEW_BASALT", str(new))
    test_shell_examples_succeed("docs/operating/upgrades.md", tmp_path)


@pytest.mark.optional  # It compiles a project and its dependencies from scratch.
@pytest.mark.needs("psql", "curl", "cargo")
def test_plugin_guide_succeeds(tmp_path, monkeypatch):
    monkeypatch.setenv("BASALT_SDK", str(ROOT / "sdk"))
    monkeypatch.setenv("BASALT_SEED", "0")
    test_shell_examples_succeed("docs/cluster/plugins.md", tmp_path)
