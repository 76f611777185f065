"""Runs the Rust program in sqlx/, which is outside the workspace to keep its dependencies apart."""

import pathlib

import pytest

from tests.harness.optional_dependencies import CACHE
from tests.harness.process import run

pytestmark = [pytest.mark.optional, pytest.mark.needs("cargo")]


def test_sqlx(url):
    crate, target = pathlib.Path(__file__).with_name("sqlx"), CACHE / "sqlx"
    run("cargo", "build", "--quiet", "--locked", "--target-dir", target, cwd=crate)
    print(run(target / "debug/sqlx_client", env={"URL": url}))
