"""psql scripts, compared with their expected output. `--update` rewrites the expected output."""

import pathlib
import subprocess

import pytest

from tests.harness.process import run

pytestmark = pytest.mark.needs("psql")

SCRIPTS = pathlib.Path(__file__).with_name("sql")


@pytest.mark.parametrize("name", ["psql", "copy"])
def test_script(name, url, pytestconfig):
    output = run("psql", "-X", "-a", "-q", "-f", f"{name}.sql", url, cwd=SCRIPTS, timeout=60,
                 stderr=subprocess.STDOUT, env={"PGTZ": "UTC", "LC_ALL": "C"})  # fmt: skip
    expected = SCRIPTS / f"{name}.expected"
    if pytestconfig.getoption("update"):
        expected.write_text(output)
    assert output == expected.read_text(), (
        f"expected output is from psql 15; ran {run('psql', '-V')}"
    )
