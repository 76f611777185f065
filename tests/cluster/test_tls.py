#!/usr/bin/env python3
"""TLS on every port of a cluster of three processes: psql, HTTPS, other instances, and new certificates.

    cargo build --release -p basalt-server && python3 tests/clients/tls.py

Needs openssl and psql; psycopg is asked as well where it is installed. The last line is `N passed, N failed`.
"""

import hashlib
import os
import signal
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request

from cluster import PASSWORD, USER, Cluster


def check(fact, text):
    if not fact:
        raise AssertionError(text)


class Authority:
    """An authority of our own, and the files of a server that it signs for."""

    def __init__(self, folder, name):
        self.folder, self.name = folder, name
        self.certificate = folder / f"{name}.ca.pem"
        self.key = folder / f"{name}.ca.key"
        self.make(self.certificate, self.key, "-subj", f"/CN={name}")

    def make(self, certificate, key, *more):
        subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2",
                        "-keyout", str(key), "-out", str(certificate), *more], check=True, capture_output=True)

    def sign(self, certificate, key):
        """Writes a new certificate for this machine."""
        self.make(certificate, key, "-subj", "/CN=localhost", "-CA", str(self.certificate), "-CAkey", str(self.key),
                  "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE")


def psql(node, authority, mode, query="SELECT 7"):
    url = f"host=localhost port={node.pg} user={USER} dbname=basalt sslmode={mode} sslrootcert={authority.certificate}"
    return subprocess.run(["psql", "-XAtc", query, url], capture_output=True, text=True, timeout=20,
                          env={**os.environ, "PGPASSWORD": PASSWORD})


def https(node, authority, path="/health/ready"):
    context = ssl.create_default_context(cafile=authority.certificate)
    with urllib.request.urlopen(f"https://localhost:{node.http}{path}", timeout=5, context=context) as answer:
        return answer.read().decode()


def fingerprint(node):
    certificate = ssl.get_server_certificate(("127.0.0.1", node.http))
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate)).hexdigest()


def clients_verify_the_server(cluster, good, other):
    for node in cluster.nodes:
        for mode in ("verify-full", "require", "prefer", "disable"):
            done = psql(node, good, mode)
            check(done.stdout == "7\n", f"{mode}: {done.stdout}{done.stderr}")
    refused = psql(cluster.nodes[0], other, "verify-full")
    check("certificate verify failed" in refused.stderr, refused.stderr)
    told = psql(cluster.nodes[0], good, "verify-full", "\\conninfo").stdout
    check("TLS" in told or "SSL" in told, told)
    many = psql(cluster.nodes[0], good, "require", "SELECT repeat('x', 1000000) FROM generate_series(1, 20)").stdout
    check(len(many) == 20 * 1_000_001, f"{len(many)} characters of a large answer")


def psycopg_too(cluster, good, _other):
    try:
        import psycopg
    except ImportError:
        return print("psycopg is not installed here")
    node = cluster.nodes[1]
    with psycopg.connect(node.url(), host="localhost", sslmode="verify-full", sslrootcert=str(good.certificate)) as client:
        check(client.pgconn.ssl_in_use, "not encrypted")
        check(client.execute("SELECT 7").fetchone() == (7,), "another answer")


def http_speaks_both(cluster, good, other):
    node = cluster.nodes[0]
    check('"ready":true' in https(node, good).replace(": ", ":"), "not ready")
    check("<title>Basalt" in https(node, good, "/") and "<title>Basalt" in node.get("/"), "no page")
    try:
        https(node, other)
    except urllib.error.URLError as why:
        check("CERTIFICATE_VERIFY_FAILED" in str(why), str(why))
    else:
        raise AssertionError("a certificate of another authority was accepted")


def instances_talk(cluster, _good, _other):
    cluster.wait_online(3)
    for node in cluster.nodes:
        log = node.log.read_text()
        check("peer authentication failed" not in log, log[-1000:])


def new_certificates_need_no_restart(cluster, good, _other):
    node = cluster.nodes[0]
    before = fingerprint(node)
    good.sign(node.certificate, node.key)
    node.signal(signal.SIGHUP)
    end = time.monotonic() + 5
    while fingerprint(node) == before:
        check(time.monotonic() < end, "the old certificate is still shown")
    check(psql(node, good, "verify-full").stdout == "7\n", "no answer with the new certificate")


CASES = [clients_verify_the_server, psycopg_too, http_speaks_both, instances_talk, new_certificates_need_no_restart]


def main():
    cluster = Cluster(3)
    good, other = Authority(cluster.folder, "good"), Authority(cluster.folder, "other")
    for node in cluster.nodes:
        node.certificate, node.key = cluster.folder / f"{node.number}.pem", cluster.folder / f"{node.number}.key"
        good.sign(node.certificate, node.key)
        node.flags = ["--tls-cert", str(node.certificate), "--tls-key", str(node.key), "--tls-ca", str(good.certificate)]
    passed = 0
    with cluster:
        for case in CASES:
            try:
                case(cluster, good, other)
                verdict, passed = "ok", passed + 1
            except (AssertionError, OSError, subprocess.SubprocessError) as why:
                verdict = f"FAIL {type(why).__name__}: {why}"
            print(f"{case.__name__:34} {verdict}", flush=True)
    print(f"{passed} passed, {len(CASES) - passed} failed")
    return 0 if passed == len(CASES) else 1


if __name__ == "__main__":
    sys.exit(main())
