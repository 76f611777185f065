"""Backups and restores whose data passes between the instances and the store."""

import contextlib
import os
import socket
import subprocess
import threading

import pytest

from tests.cluster.test_backup import basalt, empty_cluster, s3_server, sockets
from tests.harness.cluster import Cluster, free_ports
from tests.harness.paths import server_binary
from tests.harness.process import run

LOCATION = "s3://backups/direct"
PASSWORD = "Harmless-passw0rd"
DECLINED = "data passes through this command"
DIGEST = "SELECT md5(string_agg(md5(t::text), '' ORDER BY id)) FROM t"


def rows(first, last):
    """Returns a query for rows of about 8 kB that do not compress."""
    value = "SELECT string_agg(sha512((g || '.' || n)::bytea), '') FROM generate_series(1, 128) n"
    return f"SELECT g, ({value}) FROM generate_series({first}, {last}) g"


def load(cluster, count):
    cluster.live().admin(
        "CREATE TABLE t (id int PRIMARY KEY, v bytea) DISTRIBUTED BY (id);\n"
        f"INSERT INTO t {rows(1, count)};\n"
    )


class Relay:
    """Forwards the connections of one process to `port`, and counts their bytes."""

    def __init__(self, port):
        self.target, self.bytes, self.requests = port, 0, bytearray()
        self.kills = None  # The node to kill once a megabyte has passed.
        self.lock = threading.Lock()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.proxy = {"HTTP_PROXY": f"http://127.0.0.1:{self.port}", "NO_PROXY": ""}
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client = self.listener.accept()[0]
            server = socket.create_connection(("127.0.0.1", self.target))
            for ends in [(client, server, True), (server, client, False)]:
                threading.Thread(target=self.forward, args=ends, daemon=True).start()

    def forward(self, source, destination, is_request):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 18):
                with self.lock:
                    self.bytes += len(data)
                    self.requests += data[:4096] if is_request else b""
                    if self.kills and self.bytes > 1 << 20:
                        self.kills.kill()
                        self.kills.start()
                        self.kills = None
                destination.sendall(data)
        with contextlib.suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("s3")) as env:
        yield env


@contextlib.contextmanager
def relayed_cluster(s3, count, factor=1):
    """Yields an empty cluster, each of whose nodes reaches `s3` through its `relay`."""
    cluster = Cluster(count, factor=factor)
    try:
        for node in cluster.nodes:
            node.relay = Relay(int(s3["AWS_ENDPOINT"].rpartition(":")[2]))
            node.environment = node.relay.proxy
            node.start()
            node.wait_ready()
        cluster.wait_balanced()
        cluster.live().admin(f"ALTER ROLE admin PASSWORD '{PASSWORD}';\n")
        cluster.live().admin("ALTER SYSTEM SET log_min_duration_statement = 0;\n")
        yield cluster
    finally:
        cluster.__exit__()


def run_relayed(s3, cluster, *arguments):
    """Runs a command on `cluster`, and returns its relays to the store and to the cluster."""
    store, sql = Relay(cluster.nodes[0].relay.target), Relay(cluster.nodes[0].pg)
    url = f"postgres://admin:{PASSWORD}@127.0.0.1:{sql.port}/basalt"
    basalt(*arguments, "--connect", url, env=s3 | store.proxy)
    return store, sql


def messages(*arguments, env=None):
    """Runs a command, and returns its standard error."""
    command, env = [server_binary(), *arguments], os.environ | (env or {})
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stderr


@pytest.mark.optional  # It needs SeaweedFS.
@pytest.mark.needs("weed", "curl", "age-keygen")
def test_command_carries_no_data_and_shares_no_secret(s3, tmp_path):
    key = tmp_path / "key"
    run("age-keygen", "-o", key)
    secrets = [s3["AWS_SECRET_ACCESS_KEY"], key.read_text().splitlines()[-1]]
    backup = ["backup", "--to", LOCATION, "--incremental"]
    backup += ["--recipient", run("age-keygen", "-y", key).strip()]

    def check(cluster, relays):
        shares = [node.relay.bytes for node in cluster.nodes]
        own = sum(relay.bytes for relay in relays)
        print(f"the command has carried {own} bytes, and the instances {shares}")
        assert own < sum(shares) / 100
        assert max(shares) < sum(shares) * 0.35
        sent = b"".join(relay.requests for relay in relays)
        assert b"X-Amz-Signature" in sent
        assert [secret for secret in secrets if secret.encode() in sent] == []
        files = [path for path in cluster.directory.rglob("*") if path.is_file()]
        for form in (b"X-Amz-Signature", b"X-Amz-Signature".hex().encode()):
            assert [path for path in files if form in path.read_bytes()] == []
        assert "basalt_replicate" in cluster.nodes[0].log.read_text()

    with relayed_cluster(s3, 4) as source:
        load(source, 4000)
        relays = run_relayed(s3, source, *backup)
        source.live().admin(f"INSERT INTO t {rows(4001, 4100)};\n")
        check(source, relays + run_relayed(s3, source, *backup))
        expected = source.live().value(DIGEST)
    with relayed_cluster(s3, 4) as target:
        check(target, run_relayed(s3, target, "restore", "--from", LOCATION, "--identity", key))
        assert target.live().value(DIGEST) == expected


@pytest.mark.optional  # It needs SeaweedFS.
@pytest.mark.needs("weed", "curl")
def test_follower_uploads_and_jobs_survive_a_killed_worker(s3):
    location = f"{LOCATION}-killed"
    with relayed_cluster(s3, 3, factor=3) as source:
        load(source, 500)
        leader = source.leader()
        followers = [node for node in source.nodes if node is not leader]
        for node in followers:
            node.relay.kills = node
        messages("backup", "--to", location, f"--connect={leader.directory / 'admin.sock'}", env=s3)
        assert any(node.relay.kills is None for node in followers)
        assert sum(node.relay.bytes for node in followers) > 1_000_000
        expected = source.live().value(DIGEST)
    with relayed_cluster(s3, 2) as target:
        target.nodes[0].relay.kills = target.nodes[0]
        assert "Retrying" in messages("restore", "--from", location, *sockets(target), env=s3)
        assert target.nodes[0].relay.kills is None
        assert target.live().value(DIGEST) == expected


@pytest.mark.optional  # It needs SeaweedFS.
@pytest.mark.needs("weed", "curl")
def test_command_takes_over_if_the_instances_cannot_reach_s3(s3):
    location, cluster = f"{LOCATION}-unreachable", Cluster(1)
    cluster.nodes[0].environment = {"HTTP_PROXY": f"http://127.0.0.1:{free_ports(1)[0]}"}
    with cluster:
        load(cluster, 10)
        restore = ["restore", "--from", location, "--database=basalt", "--as=copy"]
        for command in (["backup", "--to", location], restore):
            printed = messages(*command, *sockets(cluster), env=s3)
            assert DECLINED in printed
            assert "X-Amz" not in printed


def test_directory_is_used_directly_only_if_the_instance_sees_the_same(tmp_path):
    def files():
        return sorted(path.name[:4] for path in tmp_path.glob("*/*/*"))

    with empty_cluster() as cluster:
        load(cluster, 10)
        backup = ["backup", "--incremental", *sockets(cluster), "--to"]
        assert DECLINED not in messages(*backup, tmp_path / "shared")
        assert "rows" in files()
        assert [path for path in tmp_path.glob("*/*/*") if path.stat().st_mode & 0o007] == []
        if subprocess.run(["unshare", "-rm", "true"], capture_output=True).returncode != 0:
            pytest.skip("the rest needs mount namespaces")

        def with_private_directory(*arguments):
            """Runs a command that sees `private` in place of `shared`."""
            script = 'mount --bind "$0/private" "$0/shared" && exec "$@" 2>&1'
            return run("unshare", "-rm", "sh", "-c", script, tmp_path, server_binary(), *arguments)

        # The instance sees an outdated copy of the backup, and then none.
        run("cp", "-a", tmp_path / "shared", tmp_path / "private")
        cluster.live().admin(f"INSERT INTO t {rows(11, 20)};\n")
        assert "do not appear" in with_private_directory(*backup, tmp_path / "shared")
        assert DECLINED in with_private_directory(*backup, tmp_path / "shared", "--full")
        with empty_cluster() as target:
            restore = ["restore", *sockets(target), "--from", tmp_path / "shared"]
            assert DECLINED in with_private_directory(*restore)
            assert target.live().value(DIGEST) == cluster.live().value(DIGEST)
