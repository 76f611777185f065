"""Restarts of a process with other addresses, cores or directories."""

import os
import shlex
import shutil

import psycopg
import pytest

from tests.cluster.test_operations import load_megabytes, two_cores
from tests.cluster.test_shared_links import processes
from tests.cluster.test_tls import Authority
from tests.harness.cluster import USER, Cluster, free_ports
from tests.harness.process import run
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


def process_with_two_instances():
    cluster = Cluster(1)
    cluster.nodes[0].use_cores(two_cores())
    return cluster


def test_process_without_its_first_directory_bootstraps_no_cluster():
    with process_with_two_instances() as cluster:
        node = cluster.live()
        cluster.wait_balanced()
        node.stop()
        shutil.rmtree(node.directory / "0")
        node.log.write_text("")
        node.start()
        wait_for(lambda: "cluster without a majority" in node.log.read_text(), seconds=30)
        assert not node.health()["ready"] and not (node.directory / "0/identity").exists()
        peer = [f"--peer=127.0.0.1:{node.port + 1}", f"--cluster-secret-file={node.secret}"]
        recover = [node.binary, "recover", "--give-up", "default_1", *peer]
        run(*recover, "--apply", run(*recover).split()[-1])
        node.wait_ready()
        cluster.wait_online(2)
        assert node.value(f"SELECT count(*) FROM pg_roles WHERE rolname = '{USER}'") == "1"


@pytest.mark.needs("openssl")
def test_instances_of_a_process_find_each_other_at_a_new_address_with_tls(tmp_path):
    certificate, key = tmp_path / "server.pem", tmp_path / "server.key"
    authority = Authority(tmp_path, "trusted")
    authority.sign(certificate, key)
    with process_with_two_instances() as cluster:
        node = cluster.live()
        cluster.wait_balanced()
        node.admin(FILL)
        node.stop()
        node.port, absent = free_ports(2, 2)
        node.peer = f"127.0.0.1:{absent}"
        node.flags += ["--advertise", f"localhost:{node.port}", "--tls-ca", authority.certificate]
        node.flags += ["--tls-cert", certificate, "--tls-key", key]
        node.start()
        node.wait_ready()
        assert node.value("SELECT count(*) FROM t") == "100"


def test_list_of_cores_is_shortened_only_after_an_expulsion():
    with processes(1, 1, cores=3) as cluster:
        node = cluster.live()
        cluster.wait_balanced()
        node.admin(FILL)
        last = node.value(
            "SELECT replicaset_name FROM _pico_instance JOIN _pico_peer_address USING (raft_id) "
            f"WHERE address = '127.0.0.1:{node.port + 2}'"
        )

        def restart(cores):
            node.stop()
            node.flags = ["--cores", cores]
            node.start()

        restart("0-1")
        assert node.process.wait(10) == 1 and "start with 3 cores" in node.log.read_text()
        restart("0-2")
        node.wait_ready()
        cluster.wait_online(3)
        cluster.command("expel", "--replicaset", last)
        wait_for(lambda: "an instance was expelled" in node.log.read_text())
        restart("0-1")
        node.wait_ready()
        assert node.value("SELECT count(*) FROM t") == "100"


def test_directory_of_one_core_starts_with_all_and_then_refuses_one(tmp_path):
    cluster = Cluster(1)
    node = cluster.nodes[0]
    cores = sorted(os.sched_getaffinity(0))[:2]
    node.use_cores(cores)
    alone = ["--wal-dir", str(tmp_path / "wal"), "--instance-name", "first"]
    node.flags, node.instances = alone, 1
    server, node.binary = node.binary, tmp_path / "basalt"
    allowed = ",".join(map(str, cores))
    node.binary.write_text(
        f'#!/bin/sh\nexec taskset -c {allowed} {shlex.quote(str(server))} "$@"\n'
    )
    node.binary.chmod(0o755)
    with cluster:
        node.admin(FILL)
        for _ in range(2):
            node.stop()
            node.flags, node.instances = [*alone, "--cores", "all"], len(cores)
            node.start()
            node.wait_ready()
            cluster.wait_online(len(cores))
            assert node.value("SELECT count(*) FROM t") == "100"
        if len(cores) > 1:
            node.stop()
            node.flags = alone
            node.start()
            assert node.process.wait(10) == 1 and "start with 2 cores" in node.log.read_text()


@pytest.mark.needs("unshare")
@pytest.mark.skipif(os.geteuid() != 0, reason="needs a mount namespace")
def test_default_memory_still_holds_the_rows_when_a_core_is_added(tmp_path):
    cluster = Cluster(1)
    node = cluster.nodes[0]
    node.use_cores(two_cores())
    cores, node.flags, node.instances = node.flags, [], 1
    # The server alone sees a machine with 300 MB.
    (tmp_path / "meminfo").write_text("MemTotal: 307200 kB\n")
    mount = f"mount --bind {shlex.quote(str(tmp_path))}/meminfo /proc/meminfo"
    script = shlex.quote(f'{mount} && exec "$0" "$@"')
    command = f'unshare --mount sh -c {script} {shlex.quote(str(node.binary))} "$@"'
    node.binary = tmp_path / "basalt"
    node.binary.write_text(f"#!/bin/sh\nunset BASALT_MEMORY\nexec {command}\n")
    node.binary.chmod(0o755)
    with cluster:
        with psycopg.connect(node.url(), autocommit=True) as db:
            load_megabytes(db, 70)
        node.stop()
        node.flags, node.instances = cores, 2
        node.start()
        node.wait_ready()
        node.admin("INSERT INTO t VALUES (0);\n")
        assert node.value("SELECT count(*) FROM t") == "70001"
