"""TLS on the PostgreSQL, HTTP and peer ports, and certificate reloading."""

import contextlib
import hashlib
import os
import signal
import socket
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from http.client import HTTPSConnection

import psycopg
import pytest

from tests.harness.cluster import PASSWORD, USER, Cluster

pytestmark = pytest.mark.needs("openssl")


class Authority:
    """A self-signed certificate authority."""

    def __init__(self, directory, name):
        self.certificate = directory / f"{name}.ca.pem"
        self.key = directory / f"{name}.ca.key"
        self.create(self.certificate, self.key, "-subj", f"/CN={name}")

    def create(self, certificate, key, *options):
        subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2",
                        "-keyout", key, "-out", certificate, *options],
                       check=True, capture_output=True)  # fmt: skip

    def sign(self, certificate, key):
        """Writes a new key and a certificate for localhost."""
        self.create(certificate, key, "-subj", "/CN=localhost",
                  "-CA", self.certificate, "-CAkey", self.key,
                  "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1",
                  "-addext", "basicConstraints=critical,CA:FALSE")  # fmt: skip


@pytest.fixture(scope="module")
def trusted(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca"), "trusted")


@pytest.fixture(scope="module")
def unrelated(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca"), "unrelated")


@pytest.fixture(scope="module")
def cluster(trusted):
    cluster = Cluster(3)
    for node in cluster.nodes:
        certificate, key = tls_files(node)
        trusted.sign(certificate, key)
        node.flags = ["--tls-cert", certificate, "--tls-key", key, "--tls-ca", trusted.certificate]
    with cluster:
        yield cluster


def tls_files(node):
    """Returns the paths of a node's certificate and private key."""
    return node.log.with_suffix(".pem"), node.log.with_suffix(".key")


def psql(node, authority, mode, query="SELECT 7"):
    url = (
        f"host=localhost port={node.pg} user={USER} dbname=basalt "
        f"sslmode={mode} sslrootcert={authority.certificate}"
    )
    return subprocess.run(
        ["psql", "-XAtc", query, url],
        capture_output=True,
        text=True,
        timeout=20,
        env={**os.environ, "PGPASSWORD": PASSWORD},
    )


@pytest.mark.parametrize("negotiation", ["postgres", "direct"])
def test_channel_binding(cluster, negotiation):
    options = {"sslmode": "require", "channel_binding": "require", "sslnegotiation": negotiation}
    with psycopg.connect(cluster.live().url(), **options) as connection:
        assert connection.execute("SELECT 7").fetchone() == (7,)


def test_direct_tls_must_name_the_protocol(cluster, trusted):
    context = ssl.create_default_context(cafile=trusted.certificate)
    plain = socket.create_connection(("localhost", cluster.live().pg), timeout=5)
    with context.wrap_socket(plain, server_hostname="localhost") as encrypted:
        assert encrypted.recv(1) == b""


def https(node, authority, path="/health/ready"):
    context = ssl.create_default_context(cafile=authority.certificate)
    with urllib.request.urlopen(
        f"https://localhost:{node.http}{path}", timeout=5, context=context
    ) as response:
        return response.read().decode()


def fingerprint(node):
    certificate = ssl.get_server_certificate(("127.0.0.1", node.http))
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate)).hexdigest()


@pytest.mark.needs("psql")
def test_psql(cluster, trusted, unrelated):
    for node in cluster.nodes:
        for mode in ("verify-full", "require", "prefer", "disable"):
            done = psql(node, trusted, mode)
            assert done.stdout == "7\n", f"{mode}: {done.stdout}{done.stderr}"
    refused = psql(cluster.nodes[0], unrelated, "verify-full")
    assert "certificate verify failed" in refused.stderr, refused.stderr
    conninfo = psql(cluster.nodes[0], trusted, "verify-full", "\\conninfo").stdout
    assert "TLS" in conninfo or "SSL" in conninfo, conninfo
    query = "SELECT repeat('x', 1000000) FROM generate_series(1, 20)"
    length = len(psql(cluster.nodes[0], trusted, "require", query).stdout)
    assert length == 20 * 1_000_001


def test_psycopg(cluster, trusted):
    node = cluster.nodes[1]
    with psycopg.connect(
        node.url(), host="localhost", sslmode="verify-full", sslrootcert=str(trusted.certificate)
    ) as client:
        assert client.pgconn.ssl_in_use
        assert client.execute("SELECT 7").fetchone() == (7,)


def test_one_https_connection_serves_several_requests(cluster, trusted):
    node = cluster.nodes[0]
    context = ssl.create_default_context(cafile=trusted.certificate)
    client = HTTPSConnection("localhost", node.http, timeout=10, context=context)
    with contextlib.closing(client):
        client.connect()
        client.auto_open = False
        for _ in range(10):
            client.request("GET", "/")
            assert client.getresponse().read().decode() == node.get("/")


def test_http_port_serves_https_and_http(cluster, trusted, unrelated):
    node = cluster.nodes[0]
    assert '"ready":true' in https(node, trusted).replace(": ", ":")
    assert "<title>Basalt" in https(node, trusted, "/") and "<title>Basalt" in node.get("/")
    with pytest.raises(urllib.error.URLError, match="CERTIFICATE_VERIFY_FAILED"):
        https(node, unrelated)


def test_peer_connections(cluster):
    cluster.wait_online(3)
    for node in cluster.nodes:
        log = node.log.read_text()
        assert "peer authentication failed" not in log, log[-1000:]


@pytest.mark.needs("psql")
def test_sighup_reloads_the_certificate(cluster, trusted):
    node = cluster.nodes[0]
    before = fingerprint(node)
    trusted.sign(*tls_files(node))
    node.signal(signal.SIGHUP)
    end = time.monotonic() + 5
    while fingerprint(node) == before:
        assert time.monotonic() < end, "the server still presents the old certificate"
    assert psql(node, trusted, "verify-full").stdout == "7\n"


def test_expired_certificate_is_not_reloaded_and_an_expiring_one_is_reported(trusted):
    cluster = Cluster(1)
    node = cluster.nodes[0]
    certificate, key = tls_files(node)
    trusted.sign(certificate, key)
    node.flags = ["--tls-cert", certificate, "--tls-key", key]
    with cluster:
        before = fingerprint(node)
        expired = subprocess.run(
            ["openssl", "x509", "-in", certificate, "-signkey", key, "-days", "-1"],
            check=True,
            capture_output=True,
        )
        certificate.write_bytes(expired.stdout)
        node.signal(signal.SIGHUP)
        deadline = time.monotonic() + 10
        while "the TLS certificates" not in node.log.read_text():
            assert time.monotonic() < deadline
            time.sleep(0.05)
        assert fingerprint(node) == before
        assert "has expired" in node.log.read_text()
        while "certificate of instance default_1_1 expires in 47" not in cluster.command("status"):
            assert time.monotonic() < deadline
            time.sleep(0.05)
