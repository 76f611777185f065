"""Fixtures of the client tests."""

import itertools

import pytest

from tests.harness.cluster import Cluster


@pytest.fixture(scope="package")
def urls(pytestconfig):
    """Yields an endless iterator over `--url`, or over the nodes of a three-node cluster."""
    if url := pytestconfig.getoption("url"):
        yield itertools.repeat(url)
        return
    with Cluster(3) as cluster:
        yield itertools.cycle([node.url() for node in cluster.nodes])


@pytest.fixture(scope="module")
def url(urls):
    """Returns the server URL. Modules rotate over the nodes to cover the leader and followers."""
    return next(urls)
