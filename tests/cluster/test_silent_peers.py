"""Name servers, addresses and clients that drop packets, and system calls that are interrupted."""

import contextlib
import os
import shlex
import socket
import struct
import threading
import time

import psycopg
import pytest

from tests.cluster.test_tls import Authority, tls_files
from tests.harness.cluster import Cluster
from tests.harness.postgres import Postgres
from tests.harness.replication import POSTGRES_SETTINGS, connect, make_superuser, value, wait_for
from tests.harness.sockets import silence

# The resolver prefers the address that shares the longest prefix with 127.0.0.1.
SILENT_ADDRESS, WORKING_ADDRESS = "127.0.0.2", "127.0.0.130"
SILENT_NAME_SERVER, NAME_SERVER = "127.53.0.1", "127.53.0.2"

needs_root = pytest.mark.skipif(os.getuid() != 0, reason="it mounts files and listens on port 53")


def wrap(node, command):
    """Makes `node` start its server through the shell `command`."""
    script = node.log.with_suffix(".sh")
    script.write_text(f'#!/bin/sh\nexec {command} {node.binary} "$@"\n')
    script.chmod(0o755)
    node.binary = script


def set_resolver(node, hosts="", resolver=""):
    """Gives `node` a mount namespace with its own files for resolving names."""
    sources = "files dns" if resolver else "files"
    files = {"hosts": hosts, "resolv.conf": resolver, "nsswitch.conf": f"hosts: {sources}"}
    script = ""
    for name, text in files.items():
        path = node.log.with_suffix(f".{name}")
        path.write_text(f"{text}\n")
        script += f"mount --bind {path} /etc/{name} && "
    script += 'RESOLV_MULTI=on exec "$0" "$@"'
    wrap(node, f"unshare --mount sh -c {shlex.quote(script)}")


@contextlib.contextmanager
def two_addresses(node, port):
    """Resolves `db.test` to a silent address, and to one that leads to `port`."""
    set_resolver(node, hosts=f"{SILENT_ADDRESS} db.test\n{WORKING_ADDRESS} db.test")

    def copy(source, target):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def relay(listener):
        with contextlib.suppress(OSError):
            while True:
                ends = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
                for pair in (ends, ends[::-1]):
                    threading.Thread(target=copy, args=pair, daemon=True).start()

    with (
        socket.create_server((SILENT_ADDRESS, port)) as silent,
        socket.create_server((WORKING_ADDRESS, port)) as working,
    ):
        silence(silent)
        threading.Thread(target=relay, args=[working], daemon=True).start()
        yield


@contextlib.contextmanager
def name_servers():
    """Runs a name server that is silent, and one that resolves every name to 127.0.0.1."""

    def answer(server):
        with contextlib.suppress(OSError):
            while True:
                query, client = server.recvfrom(512)
                question = query[12 : query.index(0, 12) + 5]
                count = int(question.endswith(struct.pack("!HH", 1, 1)))
                record = struct.pack("!HHHIH4B", 0xC00C, 1, 1, 0, 4, 127, 0, 0, 1)
                header = query[:2] + struct.pack("!5H", 0x8180, 1, count, 0, 0)
                server.sendto(header + question + record * count, client)

    with (
        socket.socket(type=socket.SOCK_DGRAM) as silent,
        socket.socket(type=socket.SOCK_DGRAM) as working,
    ):
        silent.bind((SILENT_NAME_SERVER, 53))
        working.bind((NAME_SERVER, 53))
        threading.Thread(target=answer, args=[working], daemon=True).start()
        yield


@needs_root
def test_instance_joins_despite_a_silent_name_server():
    cluster = Cluster(2, factor=1)
    first, second = cluster.nodes
    resolver = f"nameserver {SILENT_NAME_SERVER}\nnameserver {NAME_SERVER}\noptions timeout:3"
    set_resolver(second, resolver=resolver)
    second.peer = f"db.test:{first.port}"
    with name_servers(), cluster:
        assert first.value("SELECT count(*) FROM _pico_instance") == "2"


@needs_root
def test_instance_joins_despite_a_silent_address():
    cluster = Cluster(2, factor=1)
    first, second = cluster.nodes
    second.peer = f"db.test:{first.port}"
    with two_addresses(second, first.port), cluster:
        assert first.value("SELECT count(*) FROM _pico_instance") == "2"


@needs_root
@pytest.mark.needs("initdb", "pg_ctl", "psql")
def test_publisher_is_reached_despite_a_silent_address():
    cluster = Cluster(1)
    with (
        Postgres(settings=POSTGRES_SETTINGS) as server,
        two_addresses(cluster.nodes[0], server.port),
        cluster,
    ):
        make_superuser(cluster)
        url = server.url().replace("127.0.0.1", "db.test") + "?connect_timeout=2"
        with connect(server) as publisher, connect(cluster.live()) as db:
            publisher.execute("CREATE PUBLICATION p")
            db.execute(f"CREATE SUBSCRIPTION s CONNECTION '{url}' PUBLICATION p")
            wait_for(lambda: value(publisher, "SELECT count(*) FROM pg_stat_replication"), 1)


@needs_root
def test_log_names_the_failed_step():
    with Cluster(1) as other, socket.create_server(("127.0.0.1", 0)) as silent:
        silence(silent)
        address, cluster = f"127.0.0.1:{silent.getsockname()[1]}", Cluster(1)
        node = cluster.nodes[0]
        node.peer, node.secret = f"unknown.test:1,{address}", other.nodes[0].secret
        set_resolver(node)
        node.start()
        try:
            for step in ("could not resolve the host name", "the TCP handshake timed out"):
                wait_for(lambda: step in node.log.read_text(), seconds=20)
        finally:
            cluster.__exit__()


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    cluster = Cluster(1)
    certificate, key = tls_files(cluster.nodes[0])
    Authority(tmp_path_factory.mktemp("ca"), "trusted").sign(certificate, key)
    cluster.nodes[0].flags = ["--tls-cert", certificate, "--tls-key", key]
    with cluster:
        yield cluster.nodes[0]


LARGE_RESULT = "SELECT repeat('x', 1000) FROM generate_series(1, 30000)"


@pytest.mark.needs("openssl")
@pytest.mark.parametrize(
    ("sslmode", "query"),
    [("disable", "SELECT 1"), ("require", "SELECT 1"), ("disable", LARGE_RESULT)],
)
def test_client_that_fails_before_its_result_loses_its_locks(server, sslmode, query):
    url = f"{server.url()}?sslmode={sslmode}"
    with contextlib.closing(psycopg.connect(url)) as failing, connect(server) as other:
        failing.execute("SET tcp_user_timeout = '2s'; SELECT pg_advisory_xact_lock(1)")
        with socket.socket(fileno=os.dup(failing.fileno())) as own:
            silence(own)
        failing.pgconn.send_query(query.encode())
        assert not value(other, "SELECT pg_try_advisory_xact_lock(1)")
        wait_for(lambda: value(other, "SELECT pg_try_advisory_xact_lock(1)"), seconds=30)


@pytest.mark.needs("openssl")
def test_client_that_pauses_in_a_result_stays_connected(server):
    with psycopg.connect(f"{server.url()}?options=-ctcp_user_timeout%3D1000") as db:
        rows = db.cursor().stream(LARGE_RESULT)
        next(rows)
        time.sleep(6)
        assert sum(1 for _ in rows) == 29999


@pytest.mark.needs("strace")
def test_interrupted_allocation_is_repeated():
    cluster = Cluster(1)
    node = cluster.nodes[0]
    trace = node.log.with_suffix(".trace")
    fault = "-e trace=fallocate -e inject=fallocate:error=EINTR:when=1+2"
    wrap(node, f"strace -D -f --seccomp-bpf -A -o {trace} {fault}")
    with cluster:
        node.admin("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1);\n")
        assert node.value("SELECT count(*) FROM t") == "1"
        assert "EINTR" in trace.read_text()
