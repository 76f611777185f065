"""`basalt recover` restores a cluster with replication factor 2 after one disk is deleted."""

import shutil
import subprocess

from tests.harness.cluster import Cluster


def recover(node, *arguments):
    command = [node.binary, "recover", "--peer", f"127.0.0.1:{node.port}"]
    command += ["--cluster-secret-file", node.secret, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def test_every_committed_row_survives_the_loss_of_a_disk():
    with Cluster(2) as cluster:
        lost, survivor = cluster.nodes
        lost.admin("CREATE TABLE item (id INT PRIMARY KEY);\n")
        lost.admin("INSERT INTO item SELECT generate_series(1, 500);\n")
        refused = recover(survivor)
        assert refused.returncode != 0 and "has a leader" in refused.stderr
        lost.kill()
        shutil.rmtree(lost.directory)

        # The first attempt is refused if the survivor has only just heard from its leader.
        plan = recover(survivor).stdout or recover(survivor).stdout
        assert "Nothing that was committed is lost" in plan and "MAY BE LOST" not in plan
        applied = recover(survivor, "--apply", plan.split()[-1])
        assert applied.returncode == 0, applied.stderr
        assert survivor.value("SELECT count(*) FROM item") == "500"

        lost.peer = f"127.0.0.1:{survivor.port}"
        lost.start()
        lost.wait_ready()
        cluster.wait_online(2)
        lost.admin("INSERT INTO item VALUES (501);\n")
        assert lost.value("SELECT count(*) FROM item") == "501"
