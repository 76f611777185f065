"""An old release on the data directory of a newer one, or as its peer."""

import socket

from tests.cluster.test_bad_input import peer_frame, peer_hello, read_peer_frame
from tests.harness.cluster import TRIAL_FORMAT, Cluster
from tests.harness.replication import wait_for


def test_refusal_is_logged_as_an_error():
    cluster = Cluster(1)
    node = cluster.nodes[0]
    node.environment = TRIAL_FORMAT
    with cluster:
        cluster.command("upgrade", "finalize")
        version = node.value("SELECT value FROM _pico_property WHERE key = 'cluster_version'")
        wait_for(lambda: node.recorded_format() == version, seconds=10)
        node.stop()
        node.environment = {}
        node.start()
        assert node.process.wait(20) != 0
        log = node.log.read_text()
        assert "IncompatibleRelease" not in log
        assert any("ERROR" in line and "incompatible release" in line for line in log.splitlines())


def test_peer_older_than_the_previous_release_is_refused():
    with Cluster(1) as cluster:
        node = cluster.nodes[0]
        hello = peer_hello(b"127.0.0.1:1", node.secret.read_bytes().strip(), version=3)
        with socket.create_connection(("127.0.0.1", node.port)) as peer:
            peer.sendall(peer_frame(2, hello))
            assert read_peer_frame(peer)[1] == b"\3", "the code of an incompatible version"
        wait_for(lambda: "incompatible protocol version" in node.log.read_text(), seconds=10)
