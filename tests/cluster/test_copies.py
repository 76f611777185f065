"""Rows have a single copy only by the operator's choice, and a cluster outlives their loss."""

import re
import shlex
import shutil

import pytest

from tests.cluster.test_backup import empty_cluster
from tests.cluster.test_operations import ANY_PORTS, basalt, local_status, servers
from tests.harness.cluster import PASSWORD, Cluster, free_ports
from tests.harness.process import run
from tests.harness.replication import wait_for


def refusal(home, command):
    """Runs a server that must be refused, and returns its last line."""
    with servers(home, command) as (process,):
        assert process.wait(15) == 1
    return (home / "1.log").read_text().splitlines()[-1]


def joiner(name, port, flags=""):
    own = f"--data-dir {name} --listen :0 --failure-domain dc={name}"
    return f"run {own} --peer :{port} {ANY_PORTS} {flags}"


def test_default_cluster_grows_only_after_its_factor_is_chosen(tmp_path):
    (port,) = free_ports(1)
    with servers(tmp_path, f"run --data-dir a --listen :{port} {ANY_PORTS}"):
        wait_for(lambda: "1 of 1 online" in local_status(tmp_path, f":{port}"))
        (tmp_path / "1.log").rename(tmp_path / "first.log")
        assert "only copy" in refusal(tmp_path, joiner("b", port))
        third = joiner("c", port, "--init-replication-factor 3")
        command = re.search(r"run (ALTER SYSTEM .*) and start", refusal(tmp_path, third))[1]
        assert basalt(tmp_path, "admin", "a/admin.sock", "-c", command).returncode == 0
        with servers(tmp_path, f"{joiner('b', port)}\n{third}"):
            wait_for(lambda: " 3/3 " in local_status(tmp_path, f":{port}"))


def test_joiner_with_contradicting_settings_is_told_the_remedy(tmp_path):
    (port,) = free_ports(1)
    with servers(tmp_path, f"run --data-dir a --listen :{port} --instance-name a {ANY_PORTS}"):
        wait_for(lambda: "1 of 1 online" in local_status(tmp_path, f":{port}"))
        (tmp_path / "1.log").rename(tmp_path / "first.log")
        for name, flags, remedy in [
            ("b", "--cluster-name other", "Correct --cluster-name"),
            ("c", "--instance-name a", "Choose another --instance-name"),
            ("d", "--tiers '{default: {bucket_count: 7}}'", "Configure the cluster's value"),
        ]:
            command = joiner(name, port, f"--init-replication-factor 1 {flags}")
            assert remedy in refusal(tmp_path, command)


def test_arbiter_needs_a_choice_of_degraded_writes(tmp_path):
    (port,) = free_ports(1)
    first = f"run --data-dir a --listen :{port} --init-replication-factor 2 {ANY_PORTS}"
    with servers(tmp_path, f"{first}\n{joiner('b', port)}"):
        wait_for(lambda: " 2/2 " in local_status(tmp_path, f":{port}"))
        (tmp_path / "1.log").rename(tmp_path / "first.log")
        tiers = shlex.quote("{arbiter: {arbiter: true}}")
        arbiter = joiner("c", port, f"--tier arbiter --tiers {tiers}")
        flag = re.search(r"--init-degraded-writes on", refusal(tmp_path, arbiter))[0]
        with servers(tmp_path, f"{arbiter} {flag}"):
            wait_for(lambda: "2/2 + arbiter_1_1" in local_status(tmp_path, f":{port}"))


def test_backups_work_again_after_a_replica_set_is_given_up(tmp_path):
    with Cluster(3, factor=1, placement="home") as cluster:
        first, _, lost = cluster.nodes
        cluster.wait_balanced()
        first.admin(
            "CREATE TABLE t (id int PRIMARY KEY);\nINSERT INTO t SELECT generate_series(1, 100);\n"
            f"ALTER USER admin PASSWORD '{PASSWORD}';\n"
        )
        url = f"postgres://admin:{PASSWORD}@127.0.0.1:{first.pg}/basalt"
        backup = [first.binary, "backup", "--incremental", "--to", tmp_path, "--connect", url]
        run(*backup, timeout=60)
        lost.kill()
        shutil.rmtree(lost.directory)
        with pytest.raises(RuntimeError, match="add --give-up default_3"):
            cluster.command("recover")
        plan = cluster.command("recover", "--give-up", "default_3")
        assert "default_3, with 1000 buckets" in plan and "No table has rows" in plan
        cluster.command("recover", "--give-up", "default_3", "--apply", plan.split()[-1])
        first.admin("INSERT INTO t VALUES (0);\n")
        run(*backup, timeout=60)
        lost.start()
        lost.wait_ready()
        cluster.wait_balanced(replica_sets=3)
    with empty_cluster() as restored:
        node = restored.live()
        run(node.binary, "restore", "--from", tmp_path, "--connect", node.directory / "admin.sock")
        assert node.value("SELECT count(*) FROM t") == "101"
