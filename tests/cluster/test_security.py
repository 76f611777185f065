"""The guards for a real network, on a cluster with the sample production configuration."""

import base64
import http.client
import json
import pathlib
import re
import signal
import socket
import ssl
import struct
import subprocess
import time

import psycopg
import pytest

from tests.cluster.test_tls import Authority, tls_files
from tests.harness.cluster import PASSWORD, USER, Cluster
from tests.harness.paths import ROOT

pytestmark = pytest.mark.needs("openssl")

WATCHER = ("watcher", "Watcher:pass1")
GUARDED_PATHS = ["/", "/metrics", "/api/v1/cluster", "/api/v1/cluster?x=/health/ready"]


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca"), "trusted")


@pytest.fixture(scope="module")
def cluster(authority):
    cluster = Cluster(2)
    for node in cluster.nodes:
        certificate, key = tls_files(node)
        authority.sign(certificate, key)
        node.audit = node.log.with_suffix(".audit")
        node.flags = [
            "--config", ROOT / "server/deploy/basalt.yaml", "--advertise", f"127.0.0.1:{node.port}",
            "--tls-cert", certificate, "--tls-key", key, "--tls-ca", authority.certificate,
            "--audit", node.audit, "--memory", "256M",
        ]  # fmt: skip
    with cluster:
        cluster.nodes[0].admin(
            f"CREATE USER {WATCHER[0]} PASSWORD '{WATCHER[1]}' REPLICATION IN ROLE pg_monitor;"
        )
        yield cluster


def get(node, path, login=None, authority=None, headers=(), source="127.0.0.1"):
    """Returns the response to a request, over HTTPS from `source` if `authority` is given."""
    if authority:
        context = ssl.create_default_context(cafile=authority.certificate)
        connection = http.client.HTTPSConnection(
            "localhost", node.http, timeout=20, context=context, source_address=(source, 0)
        )
    else:
        connection = http.client.HTTPConnection("127.0.0.1", node.http, timeout=20)
    headers = dict(headers)
    if login:
        headers["Authorization"] = "Basic " + base64.b64encode(":".join(login).encode()).decode()
    connection.request("GET", path, headers=headers)
    with connection.getresponse() as response:
        response.text = response.read().decode()
    return response


def connect(node, **options):
    return psycopg.connect(node.url(), autocommit=True, **{"sslmode": "require", **options})


def records(path):
    return [json.loads(line) for line in pathlib.Path(path).read_text().splitlines()]


def test_pages_need_the_password_of_a_monitoring_role(cluster, authority):
    node = cluster.nodes[0]
    for path in GUARDED_PATHS:
        anonymous = get(node, path, None, authority, {"X-Real-IP": "127.0.0.1"})
        assert anonymous.status == 401 and anonymous.headers["WWW-Authenticate"].startswith("Basic")
        assert get(node, path, (WATCHER[0], "wrong"), authority).status == 401
        assert get(node, path, (USER, PASSWORD), authority).status == 403
        assert get(node, path, WATCHER, authority).status == 200
    for path in ["//metrics", "/metrics/", "/%6detrics", "/health/../metrics", "/METRICS"]:
        assert get(node, path, None, authority).status == 404, path


def test_plaintext_http_serves_only_health_checks(cluster):
    node = cluster.nodes[0]
    assert [get(node, f"/health/{check}").status for check in ("live", "ready")] == [200, 200]
    for path in [*GUARDED_PATHS, "/plugin/route"]:
        refused = get(node, path, WATCHER)
        assert refused.status == 403 and "WWW-Authenticate" not in refused.headers


def test_plaintext_sessions_are_refused_also_after_a_reload(cluster):
    node = cluster.nodes[0]
    node.signal(signal.SIGHUP)
    wait_until(lambda: "reloaded the TLS certificates" in node.log.read_text())
    for replication in ("false", "database"):
        options = {"user": WATCHER[0], "password": WATCHER[1], "replication": replication}
        with pytest.raises(psycopg.OperationalError, match="accepts only TLS connections"):
            connect(node, sslmode="disable", **options)
        connect(node, **options).close()
        assert records(node.audit)[-1]["channel"] == (
            "replication" if replication == "database" else "postgres"
        )


def test_cancel_requests_work_with_and_without_tls(cluster):
    node = cluster.nodes[1]
    sleeping = (
        f"SELECT count(*) FROM pg_stat_activity WHERE (usename, state) = ('{USER}', 'active')"
    )
    for is_encrypted in (False, True):
        with connect(node) as session:
            session.pgconn.send_query(b"SELECT pg_sleep(600)")
            wait_until(lambda: node.value(sleeping) == "1")
            if is_encrypted and psycopg.capabilities.has_cancel_safe():
                session.cancel_safe()
            else:
                session.pgconn.get_cancel().cancel()
            assert b"canceling statement" in session.pgconn.get_result().error_message
            session.pgconn.get_result()


def test_a_cancel_request_does_not_open_a_plaintext_session(cluster):
    startup = struct.pack("!II", 18, 196608) + b"user\0app\0\0"
    with socket.create_connection(("127.0.0.1", cluster.nodes[0].pg), 20) as plain:
        plain.sendall(struct.pack("!IIII", 16, 80877102, 1, 2) + startup)
        assert plain.recv(100) == b""


def test_commands_on_the_peer_port_need_tls(cluster, authority, tmp_path):
    node = cluster.nodes[0]

    def output(command, *flags):
        target = ["--peer", f"127.0.0.1:{node.port}", "--cluster-secret-file", node.secret]
        done = subprocess.run(
            [node.binary, command, *target, *flags], capture_output=True, text=True, timeout=60
        )
        return done.stdout + done.stderr

    assert "Online" in output("status", "--tls-ca", authority.certificate)
    assert "Online" not in output("status")
    wait_until(lambda: "does not use TLS" in node.log.read_text())
    stranger = Authority(tmp_path, "stranger").certificate
    assert "invalid peer certificate" in output("status", "--tls-ca", stranger)
    assert "nowhere" in output(
        "expel", "--replicaset", "nowhere", "--tls-ca", authority.certificate
    )


def test_lockout_spares_the_admin_socket(cluster):
    node = cluster.nodes[1]
    node.admin("ALTER USER admin PASSWORD 'Admin-pass1';")
    for _ in range(10):
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            connect(node, user="admin", password="Wrong-pass1")
    assert records(node.audit)[-1]["event"] == "lockout"
    with pytest.raises(psycopg.OperationalError, match="too many failed login attempts"):
        connect(node, user="admin", password="Admin-pass1")
    node.admin("ALTER USER admin PASSWORD 'Admin-pass2';")
    connect(node, user="admin", password="Admin-pass2").close()


def test_audit_log_is_private_rotates_and_has_no_secrets(cluster):
    node = cluster.nodes[0]
    rotated = node.audit.rename(node.audit.with_suffix(".1"))
    node.signal(signal.SIGHUP)
    wait_until(node.audit.exists)
    with connect(node) as session:
        pid = session.info.backend_pid
        session.execute('CREATE TABLE "a\n{}" (id int)')
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            session.execute("ALTER USER admin PASSWORD 'Stolen-pass1'", prepare=True)
    login, created, denied = records(node.audit)
    assert login.pop("time").endswith("Z") and login.pop("client") == created["client"]
    assert login == {
        "instance": f"127.0.0.1:{node.port}", "event": "login", "outcome": "success",
        "channel": "postgres", "user": USER, "database": "basalt", "pid": pid,
    }  # fmt: skip
    assert created["statement"] == 'CREATE TABLE "a\n{}" (id int)'
    assert (denied["outcome"], denied["sqlstate"], denied["pid"]) == ("failure", "42501", pid)
    assert node.audit.stat().st_mode & 0o777 == 0o600
    logs = "".join(path.read_text() for path in (rotated, node.audit, node.log))
    assert "CREATE USER watcher PASSWORD '?'" in logs and "pass1" not in logs


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("7 #-- note\n 2", 5),
        ("'a' ||/* ä\n note */ 'b'", "ab"),
        ("@-- note\n 3", 3),
        ("int4range(2, 3)&>'[1,2)'", True),
        ("int4range(2, 3)&>int4range(3, 4)", False),
    ],
)
def test_parser_sees_the_same_comments_and_strings_as_the_audit_log(cluster, expression, expected):
    with connect(cluster.nodes[0]) as session:
        assert session.execute(f"SELECT {expression}").fetchone() == (expected,)
        with pytest.raises(psycopg.errors.SyntaxError, match="unterminated /. comment"):
            session.execute(f"SELECT {expression} |/* 1")


def test_first_http_login_from_each_address_is_audited(cluster, authority):
    node, login = cluster.nodes[0], ("scraper", "Scraper-pass1")
    node.admin(f"CREATE USER scraper PASSWORD '{login[1]}';")
    assert get(node, "/", login, authority).status == 403
    node.admin("GRANT pg_monitor TO scraper;")
    before, sources = len(records(node.audit)), ["127.0.0.1", "127.0.0.2"]
    for source in sources * 2:
        assert get(node, "/", login, authority, source=source).status == 200
    assert [record["client"].split(":")[0] for record in records(node.audit)[before:]] == sources


def test_refresh_that_is_rolled_back_is_not_audited_as_a_success(cluster):
    node = cluster.nodes[0]
    with connect(node) as session:
        session.execute("CREATE MATERIALIZED VIEW totals AS SELECT 1 AS total")
        before = len(records(node.audit))
        session.execute("BEGIN; REFRESH MATERIALIZED VIEW totals; ROLLBACK")
    assert "success" not in [record["outcome"] for record in records(node.audit)[before:]]


def test_truncate_that_a_trigger_refuses_is_audited(cluster):
    node = cluster.nodes[0]
    node.admin(
        f"CREATE TABLE ledger (id int); GRANT TRUNCATE ON ledger TO {USER};"
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no'; END $$;"
        "CREATE TRIGGER guard BEFORE TRUNCATE ON ledger EXECUTE FUNCTION refuse();"
    )
    with connect(node) as session:
        before = len(records(node.audit))
        for statement in "TRUNCATE ledger", "DO $$ BEGIN TRUNCATE ledger; END $$":
            with pytest.raises(psycopg.errors.RaiseException):
                session.execute(statement)
    audited = [(record["statement"], record["sqlstate"]) for record in records(node.audit)[before:]]
    assert audited == [("TRUNCATE ledger", "P0001")] * 2


def test_default_is_open_on_loopback_but_not_to_other_sites():
    with Cluster(1) as cluster:
        (node,) = cluster.nodes
        assert get(node, "/api/v1/cluster").status == 200
        assert get(node, "/api/v1/cluster", headers={"Host": "example.com"}).status == 401


def test_instance_without_a_lease_reports_only_its_leadership():
    cluster = Cluster(2)
    for node in cluster.nodes:
        node.flags = ["--http-auth", "password"]
    with cluster:
        survivor, login = cluster.nodes[0], (USER, PASSWORD)
        survivor.admin(f"GRANT pg_monitor TO {USER};\n")
        wait_until(lambda: "2/2" in cluster.command("status"))
        cluster.nodes[1].kill()
        wait_until(lambda: get(survivor, "/api/v1/cluster", login).status == 503)
        response = get(survivor, "/metrics", login)
        samples = [line for line in response.text.splitlines() if line[0] != "#"]
        assert response.status == 200 and len(samples) == 2
        assert all(re.fullmatch(r"basalt_raft_is_leader\{.*\} 0", line) for line in samples)


def wait_until(condition):
    end = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < end, "timed out"
        time.sleep(0.02)


def test_trace_log_has_no_string_constants():
    """sqlparser 0.63 logs the tokens of every expression at debug level."""
    cluster = Cluster(1)
    node = cluster.nodes[0]
    node.flags = ["--log-level", "trace"]
    with cluster:
        node.admin(f"DO $$ BEGIN EXECUTE $q$ALTER USER {USER} PASSWORD 'New-pass1'$q$; END $$;\n")
        log = node.log.read_text()
    assert "DEBUG" in log
    assert [line for line in log.splitlines() if "pass1" in line] == []
