"""Rows have a single copy only by the operator's choice."""

import re
import shlex

from tests.cluster.test_operations import ANY_PORTS, basalt, local_status, servers
from tests.harness.cluster import free_ports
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
