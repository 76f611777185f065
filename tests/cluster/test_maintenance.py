"""`basalt verify`, and changes of the log level, on real processes."""

import signal
import subprocess

from tests.harness.cluster import Cluster
from tests.harness.replication import wait_for


def test_verify_reads_the_rows_of_both_engines():
    with Cluster(3) as cluster:
        cluster.leader().admin(
            """CREATE TABLE hot AS SELECT generate_series(1, 3000) AS id;
            CREATE TABLE cold (id int PRIMARY KEY) USING VINYL;
            INSERT INTO cold SELECT generate_series(1, 2000);"""
        )
        assert cluster.command("verify") == "Verified 5000 rows. No damage was found.\n"


def test_verify_prints_each_finding_on_its_own_line():
    with Cluster(3) as cluster:
        node, _, stopped = cluster.nodes
        stopped.stop()
        peer = [f"--peer=127.0.0.1:{node.port}", f"--cluster-secret-file={node.secret}"]
        result = subprocess.run([node.binary, "verify", *peer], capture_output=True, text=True)
        assert result.returncode == 1
        assert result.stderr.startswith("basalt: verification is incomplete:\n  Instance ")


def test_sighup_applies_the_log_level_of_the_configuration_file(tmp_path):
    config = tmp_path / "basalt.yaml"
    config.write_text("instance: {log_level: error}")
    cluster = Cluster(1)
    (node,) = cluster.nodes
    node.flags = ["--config", str(config)]

    def reload(level):
        config.write_text(f"instance: {{log_level: {level}}}")
        node.signal(signal.SIGHUP)

    def count(text):
        return node.log.read_text().count(text)

    with cluster:
        reload("info")
        wait_for(lambda: count("reloaded the cluster secret"), 1)
        reload("loud")
        wait_for(lambda: count("reloaded the cluster secret"), 2)
        assert count("cannot reload the log level") == 1
