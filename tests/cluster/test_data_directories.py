"""Copied, reverted and truncated data directories lose no data without an error."""

import copy
import shutil
import subprocess

from tests.cluster.test_backup import basalt, empty_cluster, sockets
from tests.harness.cluster import Cluster, free_ports

FILL = "CREATE TABLE t (id int PRIMARY KEY);\n" + "".join(
    f"INSERT INTO t VALUES ({k});\n" for k in range(50)
)


def command(node, *arguments):
    """Runs a command on the data directory of `node`, and returns its status and its output."""
    arguments = [node.binary, *arguments, "--data-dir", node.directory]
    done = subprocess.run(arguments, capture_output=True, text=True, timeout=30)
    return done.returncode, done.stdout + done.stderr


def copy_nodes(cluster):
    """Returns stopped nodes with copies of the cluster's directories, and each other as peers."""
    copies = [copy.copy(node) for node in cluster.nodes]
    for node in cluster.nodes:
        node.pause()
    for node in copies:
        original = node.directory
        node.directory = original.with_name(f"copy{node.number}")
        node.log, node.process = node.directory.with_suffix(".log"), None
        node.port, node.pg, node.http = free_ports(3)
        shutil.copytree(original, node.directory, ignore=shutil.ignore_patterns("admin.sock"))
    for node in cluster.nodes:
        node.resume()
    for node in copies:
        node.peer = ",".join(f"127.0.0.1:{peer.port}" for peer in copies)
    return copies


def test_copies_stop_until_they_are_detached():
    with Cluster(3) as cluster:
        originals = list(cluster.nodes)
        originals[0].admin(FILL)
        copies = copy_nodes(cluster)
        cluster.nodes += copies
        for node in copies:
            node.start()
        for node, original in zip(copies, originals):
            assert node.process.wait(15) == 1
            assert f"was found running at 127.0.0.1:{original.port}" in node.log.read_text()
            status, output = command(node, "detach", "--cluster-name", "staging")
            assert status == 0 and "belongs to cluster staging" in output, output
        for node in copies:
            node.start()
        for node in cluster.nodes:
            node.wait_ready()
        copies[0].admin("DELETE FROM t;\n")
        assert [node.value("SELECT count(*) FROM t") for node in originals] == ["50"] * 3
        assert [node.value("SELECT count(*) FROM t") for node in copies] == ["0"] * 3


def test_detach_refuses_a_copy_that_may_share_the_wal_of_its_original():
    with Cluster(1) as cluster:
        node = cluster.nodes[0]
        node.stop()
        wal = (node.directory / "wal").rename(node.directory.with_name("separate-wal"))
        (node.directory / "wal").symlink_to(wal)
        clone = copy.copy(node)
        clone.directory = node.directory.with_name("clone")
        ignore = shutil.ignore_patterns("admin.sock")
        shutil.copytree(node.directory, clone.directory, symlinks=True, ignore=ignore)
        status, output = command(clone, "detach", "--cluster-name", "staging")
        assert status == 1 and f"is a link to {wal}" in output, output
        (clone.directory / "wal").unlink()
        (clone.directory / "wal").symlink_to(shutil.copytree(wal, wal.with_name("clone-wal")))
        status, output = command(clone, "detach", "--cluster-name", "staging", "--wal-is-copied")
        assert status == 0 and "belongs to cluster staging" in output, output


def test_wal_that_is_truncated_after_a_clean_shutdown_is_refused():
    with Cluster(1) as cluster:
        node = cluster.nodes[0]
        node.admin(FILL)
        node.stop()
        with open(min((node.directory / "wal").iterdir()), "r+b") as segment:
            segment.truncate(segment.read(1 << 20).rindex(b"BWAL") - 5_000)
        node.start()
        assert node.process.wait(15) == 1
        assert "at its last clean shutdown" in node.log.read_text()
        status, output = command(node, "verify")
        assert status == 1 and "at its last clean shutdown" in output, output
        (node.directory / "shutdown").unlink()
        status, output = command(node, "verify")
        assert status == 0 and "the WAL is intact" in output, output


def revert(node, snapshot):
    node.stop()
    shutil.rmtree(node.directory)
    shutil.copytree(snapshot, node.directory)
    node.start()


def take_snapshot(node):
    node.stop()
    ignore = shutil.ignore_patterns("admin.sock")
    snapshot = shutil.copytree(node.directory, node.directory.with_name("snapshot"), ignore=ignore)
    node.start()
    node.wait_ready()
    return snapshot


def test_reverted_only_copy_stops_until_the_loss_is_accepted():
    with Cluster(3, factor=1) as cluster:
        first, _, third = cluster.nodes
        cluster.wait_balanced()
        first.admin(FILL)
        snapshot = take_snapshot(third)
        first.admin("INSERT INTO t SELECT generate_series(100, 199);\n")
        revert(third, snapshot)
        assert third.process.wait(15) == 1
        assert "has gone back in time" in third.log.read_text()
        (third.directory / "reverted").unlink()
        third.start()
        third.wait_ready()
        assert first.value("SELECT count(*) FROM t WHERE id < 100") == "50"


def test_backup_of_a_reverted_cluster_starts_over(tmp_path):
    with Cluster(1) as cluster, empty_cluster() as target:
        node = cluster.nodes[0]
        back_up = ["backup", *sockets(cluster), "--to", tmp_path, "--incremental"]
        node.admin("CREATE TABLE t (id int PRIMARY KEY, code text UNIQUE);\n")
        basalt(*back_up)
        snapshot = take_snapshot(node)
        node.admin("INSERT INTO t VALUES (1, 'a');\n")
        basalt(*back_up)
        revert(node, snapshot)
        node.wait_ready()
        node.admin("INSERT INTO t VALUES (2, 'a');\n")
        basalt(*back_up)
        basalt("restore", *sockets(target), "--from", tmp_path)
        assert target.nodes[0].value("SELECT array_agg(id) FROM t") == "{2}"


def test_original_that_is_detached_by_mistake_returns_to_its_cluster():
    with Cluster(3) as cluster:
        node = cluster.nodes[2]
        node.stop()
        assert command(node, "detach", "--cluster-name", "staging")[0] == 0
        status, output = command(node, "detach", "--undo")
        assert status == 0 and "its original cluster" in output, output
        cluster.nodes[0].admin(FILL)
        node.start()
        node.wait_ready()
        assert node.value("SELECT count(*) FROM t") == "50"
