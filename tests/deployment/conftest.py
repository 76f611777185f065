"""Fixtures of the deployment tests."""

import os

import pytest

from tests.deployment.image import build_images


@pytest.fixture(scope="session")
def root(pytestconfig):
    """Skips a test unless it runs as root, or fails it with `--require=all`."""
    if os.geteuid() != 0:
        is_required = pytestconfig.getoption("require") == "all"
        (pytest.fail if is_required else pytest.skip)("the sandbox needs root")


@pytest.fixture(scope="session")
def images(root, tmp_path_factory):
    """Returns the path of an archive with the container images."""
    return build_images(tmp_path_factory.mktemp("images"))
