"""Large applications with long migration histories."""

import base64
import concurrent.futures
import getpass
import json
import time
import urllib.request
from ipaddress import ip_address

import pytest

from tests.apps.launch import http_server, run_node, run_python, write_files
from tests.harness.cluster import free_ports
from tests.harness.optional_dependencies import install_application
from tests.harness.process import run

pytestmark = pytest.mark.optional


def call(url, body=None, authorization=None, method=None):
    """Sends a request to a JSON API and returns its decoded response."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    if authorization:
        request.add_header("Authorization", authorization)
    with urllib.request.urlopen(request, timeout=120) as response:
        return json.loads(response.read() or "null")


def test_mlflow(database, tmp_path):
    run_python("mlflow", "mlflow_tracking", database, tmp_path)
    assert database.value("SELECT count(*) FROM metrics") == 9


def test_prefect(database, tmp_path):
    run_python("prefect", "prefect_flow", database, tmp_path)
    assert database.rows("SELECT state_type::text FROM flow_run") == [("COMPLETED",)]


def test_wagtail(database, tmp_path):
    run_python("wagtail", "wagtail_site", database, tmp_path)
    assert database.value("SELECT count(*) FROM wagtailcore_revision") == 1


def test_superset(database, tmp_path):
    settings = f"SECRET_KEY = 'only-for-this-test'\nSQLALCHEMY_DATABASE_URI = {database.url()!r}\n"
    write_files(tmp_path, {"settings.py": settings})
    env = {"SUPERSET_CONFIG_PATH": tmp_path / "settings.py", "SUPERSET_HOME": tmp_path}
    for command in [["db", "upgrade"], ["init"]]:
        run(install_application("superset") / "superset", *command, env=env, timeout=900)
    assert database.value("SELECT count(*) FROM ab_permission_view_role") > 100


def test_kinto(database, tmp_path):
    run_python("kinto", "kinto_records", database, tmp_path)
    assert database.value("SELECT count(*) FROM objects WHERE resource_name = 'record'") == 10


def test_optuna(database, tmp_path):
    run_python("optuna", "optuna_study", database, tmp_path)
    assert database.value("SELECT count(*) FROM trials WHERE state = 'COMPLETE'") == 20


def test_tryton(database, tmp_path):
    run_python("tryton", "tryton_parties", database, tmp_path)
    assert database.rows("SELECT name FROM party_party") == [("Ann Granite",)]


def test_trac(database, tmp_path):
    run_python("trac", "trac_tickets", database, tmp_path)
    assert database.value("SELECT count(*) FROM ticket_change") == 2


def test_roundup(database, tmp_path):
    def admin(*arguments):
        command = install_application("roundup") / "roundup-admin"
        return run(command, "-i", tmp_path / "tracker", *arguments)

    settings = {
        "rdbms_host": database.host, "rdbms_port": database.port, "rdbms_user": database.user,
        "rdbms_password": database.password, "rdbms_name": f"{database.name}.tracker",
        "tracker_web": "http://localhost/", "mail_domain": "localhost", "mail_host": "localhost",
    }  # fmt: skip
    pairs = ",".join(f"{name}={value}" for name, value in settings.items())
    admin("install", "classic", "postgresql", pairs)
    admin("initialise", "secret")
    for title in ["Broken anvils", "Frayed rope"]:
        admin("create", "issue", f"title={title}", "priority=bug")
    admin("set", "issue2", "status=resolved")
    assert admin("-s", "filter", "issue", "status=unread", "title=anvil").split() == ["1"]
    assert "status" in admin("history", "issue2")
    assert database.value("SELECT count(*) FROM tracker.__words WHERE _word = 'ANVILS'") == 1


def test_jupyterhub(database, tmp_path):
    (port,) = free_ports(1)
    api, token = f"http://127.0.0.1:{port}/hub/api", "only-for-this-test"
    settings = f"""
from jupyterhub.proxy import Proxy

class NoProxy(Proxy):
    should_start = False
    async def add_route(self, *route): pass
    async def delete_route(self, route): pass
    async def get_all_routes(self): return {{}}

c.JupyterHub.proxy_class = NoProxy
c.JupyterHub.authenticator_class = "null"
c.JupyterHub.db_url = {database.url("postgresql+psycopg2")!r}
c.JupyterHub.hub_port = {port}
c.JupyterHub.services = [{{"name": "test", "api_token": {token!r}}}]
c.JupyterHub.load_roles = [{{"name": "admin", "services": ["test"]}}]
"""
    write_files(tmp_path, {"jupyterhub_config.py": settings})
    hub, token = install_application("jupyterhub") / "jupyterhub", f"token {token}"
    with http_server([hub], api, cwd=tmp_path):
        call(f"{api}/users", {"usernames": ["ann", "bob"]}, token)
        call(f"{api}/groups/staff", {"users": ["ann"]}, token)
        own = "token " + call(f"{api}/users/ann/tokens", {}, token)["token"]
        assert call(f"{api}/user", None, own)["groups"] == ["staff"]
        call(f"{api}/users/bob", None, token, "DELETE")
    assert database.rows("SELECT name FROM users") == [("ann",)]


@pytest.mark.needs("node", "npm")
def test_parse_server(database, tmp_path):
    (port,) = free_ports(1)
    run_node("parse_server", ["parse-server@9.13.0"], database, tmp_path, PORT=str(port))
    assert database.value('SELECT sum(pages) FROM "Book"') == 16


@pytest.mark.needs("kea-admin", "psql")
def test_kea(database):
    """The schema of the Kea DHCP server keeps its lease statistics with triggers."""
    server = ["-h", database.host, "-P", str(database.port), "-n", database.name]
    for command in ["db-init", "db-upgrade"]:
        run("kea-admin", command, "pgsql", *server, "-u", database.user, "-p", database.password)
    database.rows(
        "INSERT INTO lease4 (address, hwaddr, valid_lifetime, expire, subnet_id, state) "
        "SELECT n, 'ab', 60, now(), n % 2, 0 FROM generate_series(1, 10) n"
    )
    database.rows("DELETE FROM lease4 WHERE address = 1")
    assert database.rows("SELECT subnet_id, leases FROM lease4_stat ORDER BY 1") == [(0, 5), (1, 4)]
    assert database.value("SELECT min(address) FROM lease4DumpData()") == ip_address("0.0.0.2")


@pytest.mark.needs("pdnsutil", "psql")
def test_powerdns(database, tmp_path):
    schema = "/usr/share/pdns-backend-pgsql/schema/schema.pgsql.sql"
    run("psql", "-X", "-v", "ON_ERROR_STOP=1", "-f", schema, database.url())
    settings = {
        "host": database.host, "port": database.port, "user": database.user,
        "password": database.password, "dbname": database.name, "dnssec": "yes",
    }  # fmt: skip
    lines = [f"gpgsql-{name}={value}" for name, value in settings.items()]
    write_files(tmp_path, {"pdns.conf": "\n".join(["launch=gpgsql", *lines])})

    def pdnsutil(*arguments):
        return run("pdnsutil", f"--config-dir={tmp_path}", *arguments)

    pdnsutil("create-zone", "example.com", "ns.example.com")
    pdnsutil("add-record", "example.com", "ns", "A", "192.0.2.1")
    pdnsutil("secure-zone", "example.com")
    pdnsutil("rectify-zone", "example.com")
    assert "0 errors" in pdnsutil("check-zone", "example.com")
    assert "192.0.2.1" in pdnsutil("list-zone", "example.com")
    # This exercises every query of the backend, including those for DNSSEC ordering.
    pdnsutil("test-schema", "test.example")


def test_synapse(database, tmp_path):
    (port,) = free_ports(1)
    connection = {
        "host": database.host, "port": database.port, "user": database.user,
        "password": database.password, "dbname": database.name,
    }  # fmt: skip
    listener = {"port": port, "bind_addresses": ["127.0.0.1"], "type": "http"}
    settings = {
        "server_name": "test",
        "report_stats": False,
        "trusted_key_servers": [],
        "signing_key": "ed25519 a " + "A" * 43,
        "macaroon_secret_key": "only-for-this-test",
        "enable_registration": True,
        "enable_registration_without_verification": True,
        "listeners": [{**listener, "resources": [{"names": ["client"]}]}],
        "database": {"name": "psycopg2", "args": connection},
    }
    write_files(tmp_path, {"server.yaml": json.dumps(settings)})
    command = [install_application("synapse") / "synapse_homeserver", "-c", "server.yaml"]
    api = f"http://127.0.0.1:{port}/_matrix/client/v3"
    with http_server(command, f"{api}/login", cwd=tmp_path):
        account = {"username": "ann", "password": "secret", "auth": {"type": "m.login.dummy"}}
        token = "Bearer " + call(f"{api}/register", account)["access_token"]
        room = call(f"{api}/createRoom", {}, token)["room_id"]
        message = {"msgtype": "m.text", "body": "The quick foxes jumped"}
        call(f"{api}/rooms/{room}/send/m.room.message/1", message, token, "PUT")
        assert "quick foxes" in json.dumps(call(f"{api}/sync", None, token))
        search = {"search_categories": {"room_events": {"search_term": "fox"}}}
        found = call(f"{api}/search", search, token)
        assert found["search_categories"]["room_events"]["count"] == 1


GITEA_SETTINGS = """
RUN_USER = {user}
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[database]
DB_TYPE = postgres
HOST = {database.host}:{database.port}
NAME = {database.name}
USER = {database.user}
PASSWD = {database.password}
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
[security]
INSTALL_LOCK = true
"""


@pytest.mark.needs("gitea", "git")
def test_gitea(database, tmp_path):
    """Gitea does not retry, so a serialization failure would lose a notification."""
    (port,) = free_ports(1)
    settings = GITEA_SETTINGS.format(user=getpass.getuser(), database=database, port=port)
    write_files(tmp_path, {"app.ini": settings})
    gitea = ["gitea", "--work-path", tmp_path, "--config", tmp_path / "app.ini"]
    run(*gitea, "migrate", timeout=600)
    tokens = {}
    for name in ["ann", "bob"]:
        account = [f"--username={name}", f"--email={name}@example.com", "--password=Secret-word1"]
        run(*gitea, "admin", "user", "create", *account, "--must-change-password=false")
        tokens[name] = "Basic " + base64.b64encode(f"{name}:Secret-word1".encode()).decode()

    api = f"http://127.0.0.1:{port}/api/v1"

    def discuss(number):
        issue = call(f"{api}/repos/ann/shop/issues", {"title": f"Bug {number}"}, tokens["bob"])
        comments = f"{api}/repos/ann/shop/issues/{issue['number']}/comments"
        call(comments, {"body": "Still broken."}, tokens["bob"])

    with http_server([*gitea, "web"], f"{api}/version"):
        call(f"{api}/user/repos", {"name": "shop"}, tokens["ann"])
        with concurrent.futures.ThreadPoolExecutor(6) as clients:
            list(clients.map(discuss, range(30)))
        end = time.monotonic() + 60
        while (count := database.value("SELECT count(DISTINCT issue_id) FROM notification")) < 30:
            assert time.monotonic() < end, f"the watcher was notified of {count} issues"
            time.sleep(0.5)
    assert database.rows("SELECT num_issues FROM repository") == [(30,)]
