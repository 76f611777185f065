"""Fixtures of the cluster tests."""

import pytest

from tests.harness.cluster import Cluster


@pytest.fixture(scope="package", autouse=True)
def skip_with_external_server(pytestconfig):
    if pytestconfig.getoption("url"):
        pytest.skip("cluster tests start their own servers and do not use --url")


@pytest.fixture
def cluster():
    """Starts one replica set of three nodes."""
    with Cluster(3) as cluster:
        yield cluster
