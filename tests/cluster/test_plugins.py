"""Plugins on real processes. `cargo test` builds their libraries."""

import base64
import concurrent.futures
import contextlib
import itertools
import pathlib
import shutil
import socket
import subprocess
import threading
import time
import urllib.error
import urllib.request
from http.client import HTTPConnection

import psycopg
import pytest

from tests.harness.cluster import PASSWORD, USER, Cluster, free_ports
from tests.harness.paths import simulator_binary
from tests.harness.plugins import install_billing, install_testbed
from tests.harness.process import run

CREDENTIALS = {"Authorization": "Basic " + base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()}
TESTBED = "ALTER PLUGIN testbed 0.1.0"
SECRET = "s3cret-label"


def cluster_with(share, count, factor=None):
    cluster = Cluster(count, factor)
    for node in cluster.nodes:
        node.flags = ["--share-dir", str(share)]
    return cluster


def deployment(plugin, version, service):
    return [
        f"CREATE PLUGIN IF NOT EXISTS {plugin} {version};",
        f"ALTER PLUGIN {plugin} MIGRATE TO {version};",
        f"ALTER PLUGIN {plugin} {version} ADD SERVICE {service} TO TIER default;",
        f"ALTER PLUGIN {plugin} {version} ENABLE;",
    ]


CREATE, MIGRATE, PLACE, ENABLE = deployment("testbed", "0.1.0", "main")


def http(node, path, body=None, headers=None, method=None):
    """Returns the status and body of a response."""
    url = f"http://127.0.0.1:{node.http}{path}"
    request = urllib.request.Request(url, body, headers or {}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=10) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as response:
        return response.code, response.read().decode()


def eventually(is_done):
    deadline = time.monotonic() + 30
    while not is_done():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def refused(node, script, sqlstate, message=""):
    with pytest.raises(RuntimeError, match=f"(?s){message}.*SQLSTATE: {sqlstate}"):
        node.admin(script + ";")


def test_upgrade_and_rollback_fail_no_call(tmp_path):
    install_billing(tmp_path)
    with cluster_with(tmp_path, 6, 3) as cluster:
        cluster.wait_balanced(120)
        admin = cluster.nodes[0].admin
        admin("\n".join(deployment("billing", "0.1.0", "charging")))
        admin(f"""
            INSERT INTO billing.tariff VALUES (1, 2);
            INSERT INTO billing.account SELECT n, 1, 1000000 FROM generate_series(1, 20) n;
            GRANT EXECUTE ON PROCEDURE billing.reserve, billing.settle TO {USER};""")
        requests, settled, errors, stop = itertools.count(), [], [], threading.Event()

        def charge(node):
            try:
                with psycopg.connect(node.url(), autocommit=True) as db:
                    while not stop.wait(0.005):
                        request = next(requests)
                        key = (request % 20 + 1, request)
                        held = db.execute("CALL billing.reserve(%s, %s, 3, NULL)", key)
                        assert held.fetchone() == (6,)
                        db.execute("CALL billing.settle(%s, %s)", key)
                        settled.append(request)
                        assert http(node, "/billing/accounts/1")[0] == 401
            except Exception as error:
                errors.append(repr(error))

        clients = [threading.Thread(target=charge, args=[node]) for node in cluster.nodes[1::2]]
        for client in clients:
            client.start()
        try:
            for statement in [
                *deployment("billing", "0.2.0", "charging"),
                "ALTER PLUGIN billing 0.2.0 SET charging.hold_ms = '90000';",
                "ALTER PLUGIN billing 0.1.0 ENABLE;",
                "DROP PLUGIN billing 0.2.0 WITH DATA;",
            ]:
                goal = len(settled) + 6
                eventually(lambda goal=goal: errors or len(settled) >= goal)
                admin(statement)
        finally:
            stop.set()
            for client in clients:
                client.join()
        assert errors == []
        spent = cluster.nodes[1].value("SELECT sum(spent) FROM billing.account")
        assert spent == str(6 * len(settled))
        assert http(cluster.nodes[2], "/billing/accounts/99", headers=CREDENTIALS)[0] == 404


def test_migrating_to_an_older_version_warns_that_nothing_is_reverted(tmp_path):
    install_billing(tmp_path)
    with cluster_with(tmp_path, 1) as cluster:
        node = cluster.nodes[0]
        old, new = (deployment("billing", version, "charging") for version in ["0.1.0", "0.2.0"])
        node.admin(f"{old[0]} {new[0]} {new[1]} ALTER USER {USER} SUPERUSER;")
        hints = []
        with psycopg.connect(node.url(), autocommit=True) as db:
            db.add_notice_handler(lambda notice: hints.append(notice.message_hint))
            db.execute(new[1])
            db.execute(old[1])
        assert len(hints) == 1 and "WITH DATA" in hints[0]


def test_plugin_belongs_to_one_database(tmp_path):
    install_billing(tmp_path)
    with cluster_with(tmp_path, 1) as cluster:
        node = cluster.nodes[0]
        node.admin(f"ALTER USER {USER} SUPERUSER;\nCREATE DATABASE shop;")
        reserve = "CALL billing.reserve(1, 1, 3, NULL)"
        with psycopg.connect(node.url(), dbname="shop", autocommit=True) as db:
            for statement in deployment("billing", "0.1.0", "charging"):
                db.execute(statement)
            db.execute("INSERT INTO billing.tariff VALUES (1, 2)")
            db.execute("INSERT INTO billing.account VALUES (1, 1, 1000)")
            assert db.execute(reserve).fetchone() == (6,)
            assert http(node, "/billing/accounts/1", headers=CREDENTIALS)[0] == 200
            db.execute("CREATE DATABASE copy TEMPLATE shop")
        refused(node, reserve, "42883")
        refused(node, "ALTER PLUGIN billing 0.1.0 DISABLE", "55006")
        refused(node, "DROP DATABASE shop", "55006", "used by plugin")
        with psycopg.connect(node.url(), dbname="copy", autocommit=True) as db:
            with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState):
                db.execute(reserve)


def installation(node):
    """Returns all that the lifecycle statements change, as `node` sees it."""
    catalog = node.admin("""
        TABLE _pico_plugin; TABLE _pico_service; TABLE _pico_plugin_migration;
        TABLE _pico_plugin_config; SELECT rolname FROM pg_roles ORDER BY 1;
        SELECT table_name, column_name FROM information_schema.columns
        WHERE table_schema = 'billing' ORDER BY 1, 2;""")
    return catalog, http(node, "/billing/accounts/1")[0]


@pytest.mark.parametrize(
    "delays",
    [
        pytest.param([0.004], id="once"),
        pytest.param([0.002 * 1.6**n for n in range(15)], id="swept", marks=pytest.mark.optional),
    ],
)
def test_a_killed_lifecycle_step_is_done_everywhere_or_nowhere(tmp_path, delays):
    """Kills the instance that runs a step after each delay, until the step has been done."""
    install_billing(tmp_path)
    old, new = (deployment("billing", version, "charging") for version in ["0.1.0", "0.2.0"])
    steps = [*old, "ALTER PLUGIN billing 0.1.0 SET charging.hold_ms = '5';", *new[:2], new[3]]
    with cluster_with(tmp_path, 3) as cluster:
        cluster.nodes[0].admin(f"ALTER USER {USER} SUPERUSER;")
        victims = itertools.cycle(cluster.nodes)

        def agreed():
            eventually(lambda: len({installation(node) for node in cluster.nodes}) == 1)
            return installation(cluster.nodes[0])

        for step in steps:
            before, seen = agreed(), []
            for delay, victim in zip(delays, victims):
                killer = threading.Timer(delay, victim.kill)
                with contextlib.suppress(psycopg.OperationalError):
                    with psycopg.connect(victim.url(), autocommit=True) as db:
                        killer.start()
                        db.execute(step)
                killer.join()
                victim.start()
                victim.wait_ready()
                seen.append(agreed())
                if seen[-1] != before:
                    break
            cluster.nodes[0].admin(step)
            after = agreed()
            assert after != before and set(seen) <= {before, after}, step
            print(step, ["done" if state == after else "not done" for state in seen])


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    """Yields three replica sets of one instance, each with a share directory of its own."""
    cluster = Cluster(3, 1)
    for node in cluster.nodes:
        node.share = tmp_path_factory.mktemp("share")
        (node.plugin_port,) = free_ports(1)
        node.flags = ["--share-dir", str(node.share)]
        node.flags += ["--plugin-listen", f"testbed.main=:{node.plugin_port}"]
    with cluster:
        cluster.wait_balanced()
        yield cluster


@pytest.fixture
def nodes(shared_cluster):
    """Yields the nodes of a cluster that has the files of the test plugin, and drops it later."""
    for node in shared_cluster.nodes:
        shutil.rmtree(node.share)
        install_testbed(node.share)
    yield shared_cluster.nodes
    shared_cluster.nodes[0].admin(
        f"{CREATE} {TESTBED} DISABLE; DROP PLUGIN testbed 0.1.0 WITH DATA;"
    )


@pytest.fixture
def enabled(nodes):
    nodes[0].admin(CREATE + MIGRATE + PLACE + ENABLE)
    return nodes


def labels(nodes):
    return {http(node, "/testbed/label") for node in nodes}


def library(node):
    return node.share / "testbed/0.1.0/libtestbed.so"


def test_bad_files_are_refused(nodes):
    first, _, last = nodes
    refused(first, "CREATE PLUGIN testbed 9.9.9", "58P01")
    code = library(last).read_bytes()
    library(last).unlink()
    refused(first, CREATE, "58P01")
    for content in [code[: len(code) // 2], b"text"]:
        library(last).write_bytes(content)
        refused(first, CREATE, "55000", "could not load library")
    library(last).write_bytes(code)
    manifest = library(first).with_name("manifest.yaml")
    text = manifest.read_text()
    for wrong, reason in [("name: [", "22023"), (text.replace("main", "other"), "55000")]:
        manifest.write_text(wrong)
        refused(first, CREATE, reason)
    manifest.write_text(text)
    assert last.value("SELECT count(*) FROM pg_roles WHERE rolname = 'plugin_testbed'") == "0"

    migration = library(first).parent / "migrations/0001.sql"
    text = migration.read_text()
    migration.write_text(text.replace("-- pico.DOWN", "SELECT 1 / 0;\n-- pico.DOWN"))
    refused(first, CREATE + MIGRATE, "22012")
    refused(last, "TABLE item", "42P01")
    refused(first, ENABLE, "55000", "has not been applied")
    last.admin(MIGRATE)
    refused(first, ENABLE, "55000", "has changed")
    migration.write_text(text)

    first.admin(f"{PLACE} {TESTBED} SET main.fails_to_start = 'true';")
    refused(first, ENABLE, "38000", "told to fail")
    assert labels(nodes) == {(404, "not found\n")}


def test_handlers(enabled):
    first, second, _ = enabled
    for key in range(1, 7):
        assert first.value(f"CALL testbed.add({key}, 5000000000, NULL)") == "5000000000"
        assert http(second, f"/testbed/items/{key}?step=1", b"") == (200, "5000000001")
        assert all("5000000001" in http(node, f"/testbed/items/{key}")[1] for node in enabled)
    item = '{"id":1,"value":2,"note":"%s"}' % ("x" * 100_000)
    assert http(first, "/testbed/echo", item.encode()) == (200, item)
    assert http(first, "/testbed/whoami", headers=CREDENTIALS) == (200, USER)
    assert http(first, "/testbed/label", method="HEAD") == (200, "")
    assert http(first, "/testbed/label", method="DELETE")[0] == 405
    url = f"http://127.0.0.1:{second.http}/testbed/label"
    assert http(first, f"/testbed/fetch?url={url}") == (200, "first")
    assert first.value("CALL testbed.act('worker', NULL)") == "worked"
    assert first.value("CALL testbed.act('version', NULL)") == "true"
    assert first.value("CALL testbed.act('optional', NULL)") == "[[(true,)], [(false,)]]"
    refused(first, "SET statement_timeout = 50; CALL testbed.act('sleep', NULL)", "57014")
    refused(first, "CALL testbed.act('rpc', NULL)", "25001")
    refused(first, "CALL testbed.add(1, NULL, NULL)", "22004", "argument 2 of procedure add")
    refused(first, "CALL testbed.act('', NULL)", "42601")
    refused(first, "BEGIN ISOLATION LEVEL READ COMMITTED; CALL testbed.add(1, 1, NULL)", "0A000")
    refused(first, "DROP PLUGIN testbed 0.1.0", "55006")
    assert "testbed_ticks" in first.get("/metrics")
    assert "testbed" in first.get("/api/v1/cluster")

    # The handle of a table follows the table's privileges.
    first.admin("REVOKE SELECT ON item FROM plugin_testbed;")
    assert {http(node, "/testbed/items/1")[0] for node in enabled} == {403}


def test_one_connection_serves_several_requests_to_a_route(enabled):
    item = b'{"id":1,"value":2,"note":"%s"}' % (b"x" * 1_000_000)
    with contextlib.closing(HTTPConnection("127.0.0.1", enabled[0].http, timeout=10)) as client:
        client.connect()
        client.auto_open = False
        # An iterator is sent in chunks.
        for body in [item, iter([item[:10], item[10:]]), item]:
            client.request("POST", "/testbed/echo", body)
            assert client.getresponse().read() == item


def test_the_arguments_of_a_call_do_not_commit_separately(enabled):
    first = enabled[0]
    first.admin(
        "CREATE SEQUENCE steps;"
        "CREATE FUNCTION step(writes bool) RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN"
        " IF writes THEN INSERT INTO item VALUES (7, 0); END IF; RETURN nextval('steps'); END $$;"
    )
    assert first.value("CALL testbed.add(1, step(false), NULL)") == "1"
    call = "CALL testbed.add(1, step(true), NULL)"
    written = "SELECT count(*) FROM item WHERE id = 7"
    refused(first, call, "0A000")
    assert first.value(written) == "0"
    first.admin(f"BEGIN ISOLATION LEVEL SERIALIZABLE; {call}; COMMIT;")
    assert first.value(written) == "1"
    first.admin("DROP FUNCTION step; DROP SEQUENCE steps;")


def test_a_plugin_does_not_repeat_a_procedure_that_has_committed(enabled):
    first = enabled[0]
    first.admin(
        "CREATE TABLE calls (n int); CREATE TABLE altered (v int); INSERT INTO altered VALUES (1);"
        f"GRANT ALL ON calls, altered TO PUBLIC; ALTER TABLE altered OWNER TO {USER};"
        "CREATE PROCEDURE two_steps() LANGUAGE plpgsql AS $$ BEGIN"
        " INSERT INTO public.calls VALUES (1); COMMIT; UPDATE public.altered SET v = 2; END $$;"
    )
    with concurrent.futures.ThreadPoolExecutor() as pool, psycopg.connect(first.url()) as db:
        db.execute("LOCK TABLE altered; ALTER TABLE altered ADD x int")
        response = pool.submit(http, first, "/testbed/call", b"")
        eventually(lambda: response.done() or first.value("SELECT count(*) FROM calls") == "1")
        # The UPDATE must be planned before the table changes.
        time.sleep(1)
        db.commit()
    calls = first.value("SELECT count(*) FROM calls")
    first.admin("DROP PROCEDURE two_steps; DROP TABLE calls, altered;")
    assert (response.result(), calls) == ((200, "error 40001"), "1")


def test_a_service_has_a_tcp_port_that_outlives_it(enabled):
    first = enabled[0]

    def connect():
        return socket.create_connection(("127.0.0.1", first.plugin_port), timeout=10)

    with connect() as slow, connect() as busy:
        slow.sendall(b"1 ")
        busy.sendall(b"2 1\n" * 20 + b"x" * 100_000 + b"\n")
        responses = busy.makefile()
        assert [responses.readline() for _ in range(21)][-2:] == ["ok 20\n", "error 22023\n"]
        # The reads of the first connection have been timing out, which must lose no bytes.
        time.sleep(0.15)
        slow.sendall(b"7\n")
        assert slow.recv(100) == b"ok 7\n"
        first.admin(f"{TESTBED} DISABLE;")
        assert slow.recv(100) == b""
    with connect() as early, connect() as later:
        early.sendall(b"1 1\n")
        later.sendall(b"2 1\n")
        first.admin(ENABLE)
        assert (early.recv(100), later.recv(100)) == (b"ok 8\n", b"ok 21\n")


def test_a_plugin_that_ignores_its_cancellation_does_not_hang_the_instance(enabled):
    first = enabled[0]
    call = "SET statement_timeout = 50; CALL testbed.act('stubborn', NULL);"
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        stubborn = pool.submit(first.admin, call)
        eventually(lambda: first.value("CALL testbed.act('release', NULL)") == "true")
        concurrent.futures.wait([stubborn], timeout=10)
        assert stubborn.done() and first.alive()


def test_a_service_runs_in_its_tier_and_is_called_from_any(tmp_path):
    install_testbed(tmp_path)
    tiers = "{compute: {bucket_count: 0}, arbiter: {arbiter: true}}"
    cluster = cluster_with(tmp_path, 3, 1)
    storage, compute, arbiter = cluster.nodes
    compute.flags += ["--tiers", tiers, "--tier", "compute"]
    arbiter.flags = ["--tiers", tiers, "--tier", "arbiter"]
    with cluster:
        place = f"{TESTBED} ADD SERVICE main TO TIER"
        refused(storage, f"{CREATE} {MIGRATE} {place} arbiter", "42809")
        storage.admin(f"{place} compute; {ENABLE}")
        assert [http(node, "/testbed/label")[0] for node in cluster.nodes] == [404, 200, 404]
        assert storage.value("CALL testbed.act('instance', NULL)") == "compute_1_1"
        assert storage.value("CALL testbed.add(1, 1, NULL)") == "1"
        assert compute.value("CALL testbed.add(1, 1, NULL)") == "2"
        for prefix, reason in [
            ("BEGIN", "55000"),
            (f"SET ROLE {USER}", "42501"),
            ("SET default_transaction_read_only = on", "25006"),
        ]:
            refused(storage, f"{prefix}; CALL testbed.add(1, 1, NULL)", reason)
        refused(storage, "SET statement_timeout = 50; CALL testbed.act('sleep', NULL)", "57014")
        refused(storage, "CALL testbed.act('panic', NULL)", "38000")
        assert (
            storage.value("SELECT sum(value) || '/' || count(*) FROM item WHERE id <> 0") == "2/1"
        )

        # From a compute tier, a bucket in an RPC request is one of the default tier.
        storage.admin(PLACE)
        assert http(compute, "/testbed/items/1?step=1", b"") == (200, "3")


def test_slow_handlers_leave_room_for_health_checks(enabled):
    with concurrent.futures.ThreadPoolExecutor(57) as pool:
        slow = [pool.submit(http, enabled[0], "/testbed/slow") for _ in range(57)]
        assert next(concurrent.futures.as_completed(slow)).result()[0] == 503
        assert enabled[0].health()["ready"]


def test_a_plugin_has_only_its_own_privileges(nodes):
    first, second, _ = nodes
    first.admin("CREATE ROLE plugin_testbed LOGIN;")
    refused(first, CREATE, "42710")
    first.admin(f"DROP ROLE plugin_testbed; {CREATE} SET ROLE {USER}; CREATE TABLE item (id int);")
    refused(first, MIGRATE, "42P07", "does not belong to the plugin")
    first.admin(f"DROP TABLE item; {MIGRATE} {PLACE} {ENABLE}")
    for change in ["DROP ROLE plugin_testbed", "ALTER ROLE plugin_testbed RENAME TO other"]:
        refused(second, change, "2BP01", "plugin testbed requires it")

    assert second.value("CALL testbed.act('SELECT session_user', NULL)") == "plugin_testbed"
    for attempt, reason in [
        ("TABLE pg_authid", "42501"),
        ("SELECT set_config('role', 'admin', true)", "42501"),
        ("SELECT set_config('session_authorization', 'admin', true)", "42501"),
        (f"{TESTBED} DISABLE", "0A000"),
    ]:
        refused(second, f"CALL testbed.act($${attempt}$$, NULL)", reason)
    refused(second, f"SET ROLE {USER}; CALL testbed.add(1, 1, NULL)", "42501")
    copy = "CREATE PROCEDURE copy_of_act(text, OUT text) LANGUAGE plugin AS 'act'"
    refused(second, f"SET ROLE {USER}; BEGIN; {copy}; CALL copy_of_act('worker', NULL)", "55000")

    refused(first, f"{TESTBED} SET main.label = ''", "22023")
    first.admin(f"{TESTBED} SET main.label = '{SECRET}';")
    assert labels(nodes) == {(200, SECRET)}
    assert SECRET in second.admin("TABLE _pico_plugin_config;")
    public = [second.admin(f"SET ROLE {USER}; TABLE _pico_plugin_config;")]
    public += [node.get("/api/v1/cluster") + node.log.read_text() for node in nodes]
    assert SECRET not in "".join(public)


def test_panics_are_contained(enabled):
    first, second, _ = enabled
    refused(first, "CALL testbed.act('panic', NULL)", "38000")
    assert first.value("SELECT count(*) FROM item WHERE id = -1") == "0"
    assert 'basalt_plugin_panics_total{plugin="testbed",version="0.1.0"} 1' in first.get("/metrics")

    def panic_in(place):
        first.admin(f"{TESTBED} SET main.panics_in = '{place}';")

    def starts():
        return second.log.read_text().count("started a service")

    refused(first, f"{TESTBED} SET main.panics_in = 'validator'", "22023")
    panic_in("route")
    assert {status for status, _ in labels(enabled)} == {500}
    for place in ["config", "job", "health"]:
        before = starts()
        panic_in(place)
        eventually(lambda before=before: starts() > before)
        assert http(second, "/testbed/label") == (200, "first")
    panic_in("metrics")
    assert "basalt_plugin_calls_total" in second.get("/metrics")
    panic_in("stop")
    first.admin(f"{TESTBED} DISABLE;")
    panic_in("start")
    refused(first, ENABLE, "38000")
    assert {status for status, _ in labels(enabled)} == {404}


def test_an_instance_without_the_library_recovers_when_it_arrives(enabled):
    first, _, last = enabled
    code = library(last).read_bytes()
    library(last).write_bytes(code.replace(b"basalt_plugin_entry", b"basalt_plugin_other"))
    last.kill()
    last.start()
    poisoned = "SELECT count(*) FROM _pico_service_route WHERE poison"
    eventually(lambda: first.value(poisoned) == "1")
    assert "testbed" in last.health()["waits_for"]
    refused(last, "CALL testbed.act('worker', NULL)", "55000")
    for key in range(1, 10):
        assert first.value(f"CALL testbed.add({key}, 1, NULL)") == "1"

    # A library cannot be unloaded, so the attempts must not map it again and again.
    failures = last.log.read_text().count("could not load a plugin")
    eventually(lambda: last.log.read_text().count("could not load a plugin") > failures)
    maps = pathlib.Path(f"/proc/{last.process.pid}/maps").read_text().split()
    assert len({word for word in maps if "/loading-" in word}) == 1

    library(last).write_bytes(code)
    last.wait_ready()
    eventually(lambda: first.value(poisoned) == "0")


@pytest.mark.needs("pg_dump", "pg_restore")
def test_data_survives_reinstallation_and_restore(enabled, tmp_path):
    first = enabled[0]
    first.admin(f"CALL testbed.add(1, 1, NULL); {TESTBED} DISABLE; DROP PLUGIN testbed 0.1.0;")
    first.admin(CREATE + PLACE + ENABLE)
    assert first.value("CALL testbed.add(1, 1, NULL)") == "2"

    first.admin(f"ALTER USER admin PASSWORD '{PASSWORD}';")
    url, dump = first.url().replace(f"//{USER}:", "//admin:"), tmp_path / "dump"
    run("pg_dump", "--format=custom", f"--file={dump}", url)
    first.admin(f"{TESTBED} DISABLE; DROP PLUGIN testbed 0.1.0 WITH DATA;")
    refused(first, "TABLE item", "42P01")
    first.admin(CREATE + MIGRATE)
    run("pg_restore", "--exit-on-error", "--clean", "--if-exists", f"--dbname={url}", dump)
    first.admin(PLACE + ENABLE)
    assert first.value("CALL testbed.add(1, 1, NULL)") == "3"
    refused(first, f"SET ROLE {USER}; CALL testbed.add(1, 1, NULL)", "42501")


def test_replay_stops_at_the_first_use_of_a_plugin(tmp_path):
    install_testbed(tmp_path)
    cluster = cluster_with(tmp_path, 1)
    cluster.nodes[0].flags += ["--record", str(tmp_path / "recordings")]
    with cluster:
        cluster.nodes[0].admin(CREATE)
    command = [simulator_binary(), "replay", tmp_path / "recordings"]
    done = subprocess.run(command, text=True, capture_output=True, timeout=120)
    assert done.returncode != 0 and 'uses plugin "testbed"' in done.stdout + done.stderr
