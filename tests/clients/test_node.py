"""Runs the Node.js tests in node/, which use Node's built-in test runner."""

import pathlib

import pytest

from tests.harness.optional_dependencies import install_npm
from tests.harness.process import run

pytestmark = pytest.mark.needs("node", "npm")

PG = "pg@8.23.1"


def run_node_tests(name, url, packages):
    program = pathlib.Path(__file__).with_name("node") / f"{name}.test.cjs"
    print(run("node", program, env={"URL": url, "NODE_PATH": install_npm(name, packages)}))


def test_node_postgres(url):
    run_node_tests("pg", url, [PG])


@pytest.mark.optional
def test_sequelize_and_typeorm(url):
    run_node_tests("orm", url, [PG, "sequelize@6.37.8", "typeorm@1.1.4"])
