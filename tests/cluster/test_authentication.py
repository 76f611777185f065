"""Host-based rules, client certificates and LDAP, compared with PostgreSQL."""

import base64
import contextlib
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import threading
import types
import urllib.error
import urllib.request

import psycopg
import pytest

from tests.cluster.test_tls import Authority
from tests.harness import wire
from tests.harness.cluster import PASSWORD, Cluster, free_ports
from tests.harness.paths import server_binary
from tests.harness.postgres import Postgres
from tests.harness.process import run
from tests.harness.replication import wait_for

pytestmark = pytest.mark.needs("openssl")

LOCAL = "local all all trust\n"
DIRECTORY_PASSWORD, SEARCH_PASSWORD = "Directory-word1", "Search word,1"
PEOPLE = "ou=people,o=example"
OBJECTS = [
    "CREATE ROLE staff",
    "CREATE ROLE interns IN ROLE staff",
    f"CREATE USER ann PASSWORD '{PASSWORD}' REPLICATION IN ROLE interns",
    f"CREATE USER bob PASSWORD '{PASSWORD}'",
    f"CREATE USER boss PASSWORD '{PASSWORD}' SUPERUSER",
    "CREATE USER twin",
    'CREATE USER "a*"',
    'CREATE USER "ann,ou=people"',
    'CREATE USER "o (x), y"',
    "CREATE DATABASE ann",
    "CREATE DATABASE staff",
]


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """Returns a directory with a CA, a server's certificate, and `ann` signed by two CAs."""
    directory = tmp_path_factory.mktemp("authentication")
    trusted = Authority(directory, "trusted")
    trusted.sign(directory / "server.crt", directory / "server.key")
    for name, authority in [("ann", trusted), ("forged", Authority(directory, "unrelated"))]:
        authority.create(directory / f"{name}.crt", directory / f"{name}.key",
                         "-subj", "/O=bob/CN=ann", "-addext", "basicConstraints=CA:FALSE",
                         "-CA", authority.certificate, "-CAkey", authority.key)  # fmt: skip
    return directory


class Server:
    """A server whose rules can be replaced."""

    def __init__(self, files, port, rules, log, reload):
        self.files, self.port, self.rules, self.log, self.reload = files, port, rules, log, reload

    def load(self, text):
        self.rules.with_suffix(".new").write_text(text)
        self.rules.with_suffix(".new").replace(self.rules)
        self.reload()

    def connect(self, user="ann", dbname="basalt", certificate=None, **options):
        options = {"password": PASSWORD, "sslmode": "disable", **options}
        if certificate:
            path = self.files / certificate
            options |= {"sslmode": "require", "sslcert": f"{path}.crt", "sslkey": f"{path}.key"}
        return psycopg.connect(host="127.0.0.1", port=self.port, user=user, dbname=dbname,
                               autocommit=True, connect_timeout=60, **options)  # fmt: skip

    def attempt(self, **options):
        """Returns `ok`, or the server's message."""
        try:
            self.connect(**options).close()
        except psycopg.OperationalError as error:
            return str(error).rpartition("FATAL:  ")[2].strip()
        return "ok"


@pytest.fixture(scope="module")
def basalt(files):
    """Yields a process whose port is shared by two instances, if there are two cores."""
    cluster, rules = Cluster(1), files / "hba.conf"
    node = cluster.nodes[0]
    node.use_cores(sorted(os.sched_getaffinity(0))[:2])
    rules.write_text(LOCAL)
    node.flags += ["--hba-file", rules, "--tls-client-ca", files / "trusted.ca.pem",
                   "--tls-cert", files / "server.crt", "--tls-key", files / "server.key",
                   "--http-auth", "password", "--audit", files / "audit.log"]  # fmt: skip
    node.environment = {"LDAPTLS_CACERT": str(files / "trusted.ca.pem")}

    def reload():
        def count():
            return len(re.findall("reload(ed)? the host-based rules", node.log.read_text()))

        before = count()
        node.signal(signal.SIGHUP)
        wait_for(lambda: count() > before)
        # An instance has the new rules once its thread has run.
        for port in range(node.http, node.http + node.instances):
            urllib.request.urlopen(f"http://127.0.0.1:{port}/health/live", timeout=60).close()

    with cluster:
        node.admin("".join(f"{statement};\n" for statement in OBJECTS))
        node.admin("GRANT pg_monitor TO ann; ALTER SYSTEM SET auth_login_attempt_max = 0;\n")
        server = Server(files, node.pg, rules, node.log, reload)
        server.node = node
        yield server


@pytest.fixture(scope="module")
def postgres(files):
    with pytest.MonkeyPatch.context() as patch:
        reference = Postgres(settings=["wal_level=logical"])
        for name in ("server.crt", "server.key", "trusted.ca.pem"):
            owner = "postgres" if os.getuid() == 0 else str(os.getuid())
            run("install", "-m", "600", "-o", owner, files / name, reference.directory / name)
        authority = reference.directory / "trusted.ca.pem"
        reference.settings += ["ssl=on", f"ssl_ca_file={authority}"]
        reference.settings += ["ssl_cert_file=../server.crt", "ssl_key_file=../server.key"]
        patch.setenv("LDAPTLS_CACERT", str(authority))
        with reference, psycopg.connect(reference.url(), autocommit=True) as db:
            for statement in OBJECTS:
                db.execute(statement)
            log = reference.directory / "log"

            def reload():
                signals = log.read_text().count("received SIGHUP")
                db.execute("SELECT pg_reload_conf()")
                wait_for(lambda: log.read_text().count("received SIGHUP") > signals)

            yield Server(
                files, reference.port, reference.directory / "data/pg_hba.conf", log, reload
            )


@pytest.fixture(params=["basalt", pytest.param("postgres", marks=pytest.mark.needs("initdb"))])
def server(request):
    return request.getfixturevalue(request.param)


def entry(verb, user="ann", database="basalt", encryption="no encryption"):
    return f'{verb} for host "127.0.0.1", user "{user}", database "{database}", {encryption}'


def failed(method, user="ann"):
    return f'{method} authentication failed for user "{user}"'


NO_ENTRY, REJECTS = "no pg_hba.conf entry", "pg_hba.conf rejects connection"
NO_CERTIFICATE = "connection requires a valid client certificate"
TLS, WRONG = {"sslmode": "require"}, {"password": "Wrong-word1"}
CASES = {
    "host all bob,ann 127.0.0.0/8 reject\nhost all all all trust": [
        ({}, entry(REJECTS)),
        ({"user": "boss", **WRONG}, "ok"),
        ({"user": "nobody"}, 'role "nobody" does not exist'),
        ({"user": "staff"}, 'role "staff" is not permitted to log in'),
    ],
    "host all all ::/0 trust\nhost all all 127.0.0.2 255.255.255.255 trust": [
        ({}, entry(NO_ENTRY)),
        (TLS, entry(NO_ENTRY, encryption="SSL encryption")),
    ],
    "hostssl all ann all md5\nhostnossl all bob all password": [
        (TLS, "ok"),
        ({**TLS, **WRONG}, failed("password")),
        ({}, entry(NO_ENTRY)),
        ({"user": "bob"}, "ok"),
        ({"user": "bob", **WRONG}, failed("password", "bob")),
        ({"user": "bob", "sslmode": "prefer"}, "ok"),
    ],
    "host all +staff all scram-sha-256": [
        ({}, "ok"),
        ({"user": "boss"}, entry(NO_ENTRY, "boss")),
    ],
    'host sameuser,"all" all all trust\nhost samerole all all reject': [
        ({"dbname": "ann"}, "ok"),
        ({"dbname": "staff"}, entry(REJECTS, database="staff")),
        ({}, entry(NO_ENTRY)),
    ],
    "host replication all all trust\nhost ann all all trust": [
        ({"replication": "database"}, entry(NO_ENTRY)),
        ({"replication": "database", "dbname": "ann"}, "ok"),
    ],
    "hostssl all all all cert": [
        ({"certificate": "ann", **WRONG}, "ok"),
        ({"certificate": "ann", "user": "bob"}, failed("certificate", "bob")),
        (TLS, NO_CERTIFICATE),
    ],
    "hostssl basalt all all scram-sha-256 clientcert=verify-ca\n"
    "hostssl ann all all scram-sha-256 clientcert=verify-full\n"
    "hostssl staff all all trust clientcert=verify-full": [
        ({"certificate": "ann", "user": "bob"}, "ok"),
        ({"certificate": "ann", **WRONG}, failed("password")),
        (TLS, NO_CERTIFICATE),
        ({"certificate": "ann", "dbname": "ann"}, "ok"),
        ({"certificate": "ann", "dbname": "ann", "user": "bob"}, failed("password", "bob")),
        ({"certificate": "ann", "dbname": "staff", "user": "bob"}, failed('"trust"', "bob")),
    ],
}


def check(server, rules, attempts):
    server.load(f"{LOCAL}{rules}\n")
    assert [server.attempt(**options) for options, _ in attempts] == [end for _, end in attempts]


@pytest.mark.parametrize("rules", CASES, ids=range(len(CASES)))
def test_rules(server, rules):
    check(server, rules, CASES[rules])


def test_certificate_of_another_authority_is_refused(server):
    server.load(f"{LOCAL}hostssl all all all cert\n")
    assert server.attempt(certificate="forged") != "ok"


def exchange(server, user, password, before_password=lambda: None):
    """Logs in without naming a database, and returns `ok` or the SQLSTATE of the failure."""
    with socket.create_connection(("127.0.0.1", server.port), 60) as client:
        stream = client.makefile("rb")
        body = b"\0\3\0\0user\0" + user.encode() + b"\0\0"
        client.sendall((len(body) + 4).to_bytes(4) + body)
        while (tag := stream.read(1)) != b"Z":
            body = stream.read(int.from_bytes(stream.read(4)) - 4)
            if tag == b"E":
                return body.partition(b"\0C")[2][:5].decode()
            if (tag, body) == (b"R", b"\0\0\0\3"):
                before_password()
                client.sendall(wire.message(b"p", password.encode() + b"\0"))
        return "ok"


def test_sqlstates(server):
    directory = "ldap ldapserver=127.0.0.1 ldapport=1 ldapprefix=uid="
    server.load(f"{LOCAL}host all ann all password\nhost all bob all {directory}\n")
    attempts = [("ann", PASSWORD), ("ann", "x"), ("boss", PASSWORD), ("bob", ""), ("bob", "x")]
    states = [exchange(server, *attempt) for attempt in attempts]
    assert states == ["ok", "28P01", "28000", "28P01", "28000"]


def test_rules_see_the_database_that_is_opened(basalt):
    basalt.load(f"{LOCAL}host basalt all all reject\nhost all all all password\n")
    assert exchange(basalt, "bob", PASSWORD) == "28000"
    basalt.load(f"{LOCAL}host bob all all reject\nhost all all all password\n")
    assert exchange(basalt, "bob", PASSWORD) == "ok"
    assert (
        exchange(basalt, "bob", PASSWORD, lambda: basalt.node.admin("CREATE DATABASE bob;\n"))
        == "57P03"
    )


def test_password_of_a_new_role_does_not_open_the_previous_holder_of_its_name(basalt):
    basalt.load(f"{LOCAL}host all all all password\n")
    basalt.node.admin("CREATE USER reused SUPERUSER;\n")
    replace = f"ALTER USER reused RENAME TO previous; CREATE USER reused PASSWORD '{PASSWORD}';\n"
    assert exchange(basalt, "reused", PASSWORD, lambda: basalt.node.admin(replace)) == "57P03"
    assert exchange(basalt, "reused", PASSWORD) == "ok"


def test_commands_can_send_a_password_to_the_admin_socket(basalt):
    basalt.load(LOCAL)
    basalt.node.admin(f"ALTER USER admin PASSWORD '{PASSWORD}';\n")
    basalt.load("local all all scram-sha-256\n")
    command = [server_binary(), "admin", next(basalt.node.directory.rglob("admin.sock"))]
    assert "42" in run(*command, "-c", "SELECT 6 * 7", env={"PGPASSWORD": PASSWORD})
    with pytest.raises(RuntimeError, match="password authentication failed"):
        run(*command, "-c", "SELECT 1", env={"PGPASSWORD": "Wrong-word1"})


def test_every_instance_of_a_shared_port_applies_the_rules(basalt):
    basalt.load(f"{LOCAL}hostssl all all all cert\n")
    instances = set()
    for database in ("basalt", "postgres", "ann", "staff") * 2:
        with basalt.connect(dbname=database, certificate="ann") as db:
            instances.add(db.execute("SELECT pg_backend_pid() >> 18").fetchone())
        assert basalt.attempt(dbname=database, **TLS) == NO_CERTIFICATE
    assert len(instances) == basalt.node.instances


def http_status(server, scheme="http", password=PASSWORD):
    credentials = base64.b64encode(f"ann:{password}".encode()).decode()
    headers = {"Authorization": f"Basic {credentials}", "X-Forwarded-For": "10.0.0.1", "tls": "1"}
    request = urllib.request.Request(
        f"{scheme}://localhost:{server.node.http}/metrics", None, headers
    )
    context = ssl.create_default_context(cafile=server.files / "trusted.ca.pem")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    try:
        with urllib.request.urlopen(request, timeout=60, context=context) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def test_http_and_the_admin_socket_obey_the_rules(basalt):
    basalt.load("host all all 10.0.0.1/32 md5\nhostssl all all 127.0.0.1/32 trust\n")
    assert [http_status(basalt), http_status(basalt, "https")] == [403, 200]
    assert http_status(basalt, "https", "Wrong-word1") == 401
    with pytest.raises(RuntimeError, match=r'no pg_hba.conf entry for host "\[local\]"'):
        basalt.node.value("SELECT 1")
    record = json.loads((basalt.files / "audit.log").read_text().splitlines()[-1])
    assert (record["channel"], record["sqlstate"]) == ("admin_socket", "28000")
    basalt.load(f"{LOCAL}hostssl all all all cert\n")
    assert http_status(basalt, "https") == 403


@pytest.mark.parametrize("end", ["", " \\\n"], ids=["newline", "continuation"])
def test_rule_that_is_cut_off_before_its_options_is_not_applied(basalt, end):
    basalt.load(f"{LOCAL}hostssl all all all trust clientcert=verify-full\n")
    basalt.load(f"{LOCAL}hostssl all all all trust{end}")
    assert basalt.attempt(**TLS) == NO_CERTIFICATE
    assert "the file is incomplete" in basalt.log.read_text().rpartition("reloaded the host")[2]


@pytest.mark.parametrize("option", ["ldapserver=a", "ldaptls=1", "ldapport=1", "ldapscheme=ldap"])
@pytest.mark.parametrize("name", ["ldapbindpasswd", "ldapbindpassword"])
def test_password_that_is_joined_to_the_previous_option_is_not_logged(basalt, option, name):
    basalt.load(f"{LOCAL}host all all all trust\n")
    basalt.load(f"host all all all ldap ldapserver=a ldapbasedn=b {option}\\\n{name}=Joined1\n")
    assert basalt.attempt() == "ok"
    assert "Joined1" not in basalt.log.read_text()


def test_wrong_file_changes_nothing(basalt, tmp_path):
    basalt.load(f"{LOCAL}host all ann all trust\n")
    with basalt.connect() as db:
        for text, message in [
            ("host all all all trust\nlocal all all peer\n", "hba.conf: line 2"),
            ("", "contains no entries"),
            ("host all all all ldap ldapserver=a ldapprefix=b\\\nldaptls=1\n", "missing space"),
        ]:
            basalt.load(text)
            assert message in basalt.log.read_text()
            assert [basalt.attempt(), basalt.attempt(user="bob")] == ["ok", entry(NO_ENTRY, "bob")]
        basalt.load(LOCAL)
        db.execute("SELECT 1")
    rules = tmp_path / "rules"
    bad_filter = 'host all all all ldap ldapserver=a ldapbasedn=b ldapsearchfilter="(uid=$username"'
    for text, message in [
        (None, "No such file"),
        ("hostssl all all all md5", "line 1: hostssl needs"),
        (bad_filter, "line 1: invalid ldapsearchfilter"),
    ]:
        if text:
            rules.write_text(text)
        with pytest.raises(RuntimeError, match=f"--hba-file {rules}: {message}"):
            run(
                server_binary(),
                "run",
                "--data-dir",
                tmp_path / "data",
                "--hba-file",
                rules,
                timeout=60,
            )
    assert not (tmp_path / "data").exists()


@pytest.fixture(scope="module")
def directory(files):
    """Yields a slapd that needs a bind for searches, and accepts one without a password."""
    ports = types.SimpleNamespace(**dict(zip(["plain", "tls"], free_ports(2), strict=True)))
    (files / "ldap").mkdir()
    (files / "slapd.conf").write_text(f"""
include /etc/ldap/schema/core.schema
moduleload back_mdb
allow bind_anon_dn
TLSCertificateFile {files}/server.crt
TLSCertificateKeyFile {files}/server.key
database mdb
suffix o=example
directory {files}/ldap
access to * by users read by anonymous auth
""")
    entries = [
        "dn: o=example\nobjectClass: organization\n",
        f"dn: {PEOPLE}\nobjectClass: organizationalUnit\n",
        f"dn: cn=search,o=example\nobjectClass: person\nsn: s\nuserPassword: {SEARCH_PASSWORD}\n",
    ]
    for name in (f"ann,{PEOPLE}", f"o (x)\\, y,{PEOPLE}", f"twin,{PEOPLE}", "twin,o=example"):
        entries.append(f"dn: uid={name}\nobjectClass: person\nobjectClass: uidObject\n"
                       f"cn: c\nsn: s\nuserPassword: {DIRECTORY_PASSWORD}\n")  # fmt: skip
    run("slapadd", "-f", files / "slapd.conf", input="\n".join(entries))
    urls = " ".join(f"ldap://{host}:{ports.plain} ldaps://{host}:{ports.tls}"
                    for host in ("127.0.0.1", "127.0.0.2"))  # fmt: skip

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.2", ports.tls)) == 0

    with subprocess.Popen(["slapd", "-d", "0", "-f", files / "slapd.conf", "-h", urls]) as process:
        try:
            wait_for(is_listening)
            yield ports
        finally:
            process.kill()


KNOWN = {"password": DIRECTORY_PASSWORD}
SIMPLE = f'ldapprefix="uid=" ldapsuffix=",{PEOPLE}"'
SEARCH = (
    f'ldapbasedn="o=example" ldapbinddn="cn=search,o=example" ldapbindpasswd="{SEARCH_PASSWORD}"'
)


def ldap_rule(port, options, host="127.0.0.1"):
    return f'host all all all ldap ldapserver="{host}" ldapport={port} {options}'


@pytest.mark.optional
@pytest.mark.needs("slapd")
def test_ldap(server, directory):
    attempts = [
        (KNOWN, "ok"),
        ({}, failed("LDAP")),
        ({"user": "bob", **KNOWN}, failed("LDAP", "bob")),
    ]
    for rule in [
        ldap_rule(directory.plain, SIMPLE),
        ldap_rule(directory.plain, f"{SIMPLE} ldaptls=1", "127.0.0.3 127.0.0.1"),
        ldap_rule(directory.tls, f"{SEARCH} ldapscheme=ldaps"),
        ldap_rule(directory.plain, f'{SEARCH} ldapsearchfilter="(&(sn=s)(uid=$username))"'),
    ]:
        check(server, rule, attempts)
    for user in ("twin", "a*"):
        assert server.attempt(user=user, **KNOWN) == failed("LDAP", user)
    for rule in [
        # The certificate is not valid for this address.
        ldap_rule(directory.plain, f"{SIMPLE} ldaptls=1", "127.0.0.2"),
        ldap_rule(directory.tls, f"{SIMPLE} ldapscheme=ldaps", "127.0.0.2"),
        ldap_rule(directory.plain, SEARCH.replace("word,1", "word,2")),
    ]:
        check(server, rule, [(KNOWN, failed("LDAP"))])


@pytest.mark.optional
@pytest.mark.needs("slapd")
def test_ldap_names_are_escaped_and_guesses_are_limited(basalt, directory):
    user = "ann,ou=people"
    rule = ldap_rule(directory.plain, 'ldapprefix="uid=" ldapsuffix=",o=example"')
    check(basalt, rule, [({"user": user, **KNOWN}, failed("LDAP", user))])
    for options in (SIMPLE, SEARCH):
        check(basalt, ldap_rule(directory.plain, options), [({"user": "o (x), y", **KNOWN}, "ok")])
        statuses = [
            http_status(basalt, password=word) for word in (DIRECTORY_PASSWORD, PASSWORD, "")
        ]
        assert statuses == [200, 401, 401]
    basalt.node.admin("ALTER SYSTEM SET auth_login_attempt_max = 2;\n")
    try:
        ends = [basalt.attempt(**options) for options in ({}, {}, {}, {}, {}, KNOWN)]
        assert ends[-1].startswith("too many failed login attempts")
    finally:
        basalt.node.admin("ALTER SYSTEM SET auth_login_attempt_max = 0;\n")
    logs = basalt.log.read_text() + (basalt.files / "audit.log").read_text()
    assert not any(word in logs for word in (PASSWORD, DIRECTORY_PASSWORD, "Search word"))


@contextlib.contextmanager
def broken_directory(response):
    """Yields the port of a server that sends `response` to one client, and then waits."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        is_asked = threading.Event()

        def serve():
            with listener.accept()[0] as client, contextlib.suppress(OSError):
                client.recv(4096)
                is_asked.set()
                client.sendall(response)
                client.recv(4096)

        threading.Thread(target=serve, daemon=True).start()
        yield listener.getsockname()[1], is_asked


def nested_sequences(depth):
    return b"".join(b"\x30\x82" + (4 * level).to_bytes(2) for level in reversed(range(depth)))


@pytest.mark.parametrize(
    "response",
    [b"", b"\x30\x00", nested_sequences(4000), b"\x30\x84\x7f\xff\xff\xff" + bytes(1 << 16)],
    ids=["silent", "empty", "deep", "long"],
)
def test_broken_directory_fails_only_its_login(basalt, response):
    with broken_directory(response) as (port, is_asked):
        basalt.load(f"{LOCAL}host all bob all trust\n{ldap_rule(port, SIMPLE)}\n")
        ends = []
        waiting = threading.Thread(target=lambda: ends.append(basalt.attempt()))
        waiting.start()
        assert is_asked.wait(60)
        assert basalt.attempt(user="bob") == "ok"
        waiting.join()
        assert [*ends, basalt.attempt(user="bob")] == [failed("LDAP"), "ok"]
