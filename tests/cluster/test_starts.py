"""Restarts of a process with other addresses, cores or directories."""

import pytest

from tests.harness.cluster import Cluster, free_ports
from tests.harness.replication import wait_for

FILL = "CREATE TABLE t (id int PRIMARY KEY);\nINSERT INTO t SELECT generate_series(1, 100);\n"


@pytest.mark.parametrize("change", ["port", "name"])
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_only_instance_restarts_at_its_new_address(change, end):
    with Cluster(1) as cluster:
        node = cluster.live()
        node.admin(FILL)
        node.stop()
        if change == "port":
            (node.port,) = free_ports(1)
        address = node.peer = f"{'localhost' if change == 'name' else '127.0.0.1'}:{node.port}"
        node.flags = ["--advertise", address]
        for _ in range(3):
            node.start()
            node.wait_ready()
            wait_for(lambda: address in cluster.command("status"))
            getattr(node, end)()
        node.start()
        node.wait_ready()
        assert node.value("SELECT count(*) FROM t") == "100"
