"""Runs the guide to testing an application, and `basalt-sim serve` with real drivers."""

import os
import pathlib
import subprocess
import sys

import pytest

from tests.docs.test_commands import examples, lines, run
from tests.harness.paths import simulator_binary

GUIDE = "docs/testing-applications.md"

CONCURRENT = """
import concurrent.futures, psycopg

def work(worker):
    for number in range(8):
        try:
            with psycopg.connect() as conn:
                conn.execute("UPDATE counter SET value = value + 1")
                with conn.cursor().copy("COPY entry FROM STDIN") as copy:
                    copy.write_row([worker])
        except psycopg.OperationalError:
            pass

list(concurrent.futures.ThreadPoolExecutor(3).map(work, range(3)))
"""


@pytest.fixture
def run_guide(tmp_path, monkeypatch):
    """Returns a function that runs the examples of a section, and compares their output."""
    directories = [simulator_binary().parent, pathlib.Path(sys.executable).parent]
    monkeypatch.setenv("PATH", os.pathsep.join([*map(str, directories), os.environ["PATH"]]))

    def run_guide(section):
        shell = examples(GUIDE, "sh", section)
        status, output = run(["bash", "-ec", "".join(source for source, _ in shell)], tmp_path)
        assert status == 0, output
        remaining = iter(lines(output))
        for line in lines("".join(expected for _, expected in shell)):
            assert line in remaining, f"{line!r} is missing or out of order in:\n{output}"
        return output

    return run_guide


@pytest.mark.parametrize("seeds", [2, pytest.param(100, marks=pytest.mark.optional)])
def test_payment_is_repeated_until_it_has_an_idempotency_key(seeds, run_guide, monkeypatch):
    monkeypatch.setenv("SEEDS", str(seeds))
    output = run_guide("Failovers and lost replies")
    counts = [int(line.split()[0]) for line in lines(output) if line.endswith("10 invoices")]
    *earlier, first, again = counts[:-seeds]
    assert first == again > 10 and set(earlier + counts[-seeds:]) == {10}, output
    assert "fails again" in output and "as recorded" in output


def test_explorer_prints_the_interleaving_of_a_double_booking(run_guide):
    assert "booking.scenario: passed" in run_guide("Interleavings")


def test_concurrent_clients_are_replayed_exactly(tmp_path):
    def simulator(*arguments):
        command = [simulator_binary(), *arguments]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=240)

    schema = "CREATE TABLE counter AS SELECT 0 AS value;\nCREATE TABLE entry (worker int);"
    (tmp_path / "schema.sql").write_text(schema)
    options = ["--seed=1", "--fault-percent=50", "--setup=schema.sql", "--record=run.jsonl"]
    served = simulator("serve", *options, "--", sys.executable, "-c", CONCURRENT)
    assert served.returncode == 0, served.stderr
    *faults, summary = lines(served.stderr.replace("basalt-sim: ", ""))
    replayed = simulator("replay", "run.jsonl")
    assert faults and lines(replayed.stdout) == [*faults, f"{summary}, as recorded"]

    recording = tmp_path / "run.jsonl"
    recording.write_text(recording.read_text().replace("value + 1", "value + 2"))
    changed = simulator("replay", "run.jsonl")
    assert changed.returncode == 1 and "differs" in changed.stdout
