"""picopyn, Picodata's driver: the examples from its README, instance discovery and routing.

The driver pins its own versions of psycopg and asyncpg, so it runs in a subprocess.
"""

import importlib.metadata
import pathlib
import re
import sys

import psycopg
import pytest

from tests.harness.cluster import USER, Cluster
from tests.harness.optional_dependencies import install_separately
from tests.harness.process import run

# The only part of an example that is replaced.
EXAMPLE_ADDRESS = "postgresql://admin:pass@localhost:5432"
EXPECTED_OUTPUT = {"asynchronous": "[<Record id=1 item='test'>]", "synchronous": "[(1, 'test')]"}


@pytest.fixture(scope="module")
def packages():
    return install_separately("picopyn")


@pytest.mark.parametrize("module", EXPECTED_OUTPUT)
def test_readme_example(module, url, packages):
    (distribution,) = importlib.metadata.distributions(name="picopyn", path=[str(packages)])
    blocks = re.findall(r"```python\n(.*?)```", distribution.metadata.get_payload(), re.DOTALL)
    (code,) = [block for block in blocks if f"from picopyn.{module} " in block]
    code = code.replace(EXAMPLE_ADDRESS, url)
    try:
        output = run(sys.executable, "-c", code, env={"PYTHONPATH": packages})
    finally:
        with psycopg.connect(url) as connection:
            connection.execute("DROP TABLE IF EXISTS warehouse")
    assert output.strip() == EXPECTED_OUTPUT[module]


def test_discovery(url, packages):
    program = pathlib.Path(__file__).with_name("picopyn_discovery.py")
    run(sys.executable, program, env={"PYTHONPATH": packages, "URL": url})


def test_routing(packages):
    program = pathlib.Path(__file__).with_name("picopyn_routing.py")
    with Cluster(3, factor=1) as cluster:
        cluster.wait_balanced()
        # The driver must see the tables of its own database, which is not the default one.
        node = cluster.nodes[0]
        node.admin(f"CREATE DATABASE shop OWNER {USER};")
        url = node.url().replace("/basalt", "/shop")
        run(sys.executable, program, env={"PYTHONPATH": packages, "URL": url})
