"""Backups, restores and live copies between clusters of different shapes, under load."""

import contextlib
import os
import random
import re
import select
import subprocess
import time
import types

import psycopg
import pytest

from tests.cluster.test_logical_replication import (
    BANK,
    DEPOSITS,
    grow_and_kill_leaders,
    watching_total,
)
from tests.cluster.test_transfers import Bank, check_total, workload
from tests.docs.test_commands import examples
from tests.harness.cluster import Cluster, free_ports
from tests.harness.paths import server_binary
from tests.harness.process import run
from tests.harness.replication import (
    connect,
    connection_string,
    make_superuser,
    rows,
    value,
    wait_for,
)

CONSTRAINTS = """
    ALTER TABLE receipt ADD FOREIGN KEY (payer) REFERENCES account;
    CREATE TABLE note (id serial PRIMARY KEY, text text UNIQUE) USING vinyl;
    INSERT INTO note (text) SELECT 'n' || g FROM generate_series(1, 500) g"""


@contextlib.contextmanager
def empty_cluster(count=1, buckets=50):
    """Yields replica sets of one instance each, without the usual role."""
    cluster = Cluster(count, factor=1)
    try:
        for node in cluster.nodes:
            node.flags = ["--tiers", f"{{default: {{bucket_count: {buckets}}}}}"]
            node.start()
            node.wait_ready()
        yield cluster
    finally:
        cluster.__exit__()


def sockets(cluster):
    return [f"--connect={node.directory / 'admin.sock'}" for node in cluster.nodes]


def basalt(*arguments, env=None, timeout=120):
    return run(server_binary(), *arguments, env=env, timeout=timeout)


def open_bank(cluster):
    cluster.wait_balanced()
    make_superuser(cluster)
    with connect(cluster.live()) as db:
        db.execute(f"{BANK}; {DEPOSITS}; {CONSTRAINTS}")


@contextlib.contextmanager
def continuous_backup(cluster, location):
    """Runs a continuous backup, which is restorable on entry and current on exit."""

    def reaches(moment):
        query = f"SELECT coalesce(last_backup_time >= '{moment}', false) FROM basalt_stat_backup"
        return cluster.live().value(f"SELECT ({query})::text") == "true"

    command = [server_binary(), "backup", "--continuous", "--to", location, *sockets(cluster)]
    with subprocess.Popen(command) as process:
        try:
            wait_for(lambda: reaches("2020-01-01"))
            yield
            end = cluster.live().value("SELECT now()")
            cluster.live().admin("UPDATE account SET balance = balance WHERE id = 1;\n")
            wait_for(lambda: reaches(end))
        finally:
            process.kill()


def check_restore(location, moment, confirmed, count=1):
    """Restores the state at `moment`, which must have the transfers in `confirmed`."""
    with empty_cluster(count) as target:
        basalt("restore", "--from", location, "--time", moment, *sockets(target))
        with connect(target.live()) as db:
            bank = Bank()
            bank.confirmed = confirmed
            bank.audit(db)
            assert value(db, "SELECT id FROM note WHERE text = 'n7'") == 7
            with pytest.raises(psycopg.errors.UniqueViolation):
                db.execute("INSERT INTO note (text) VALUES ('n7')")
            with pytest.raises(psycopg.errors.ForeignKeyViolation):
                db.execute("INSERT INTO receipt VALUES (-1, -1, -1)")


def test_dropped_table_is_recovered_from_a_continuous_backup(tmp_path):
    with Cluster(3, factor=1) as cluster:
        open_bank(cluster)
        bank = Bank()
        with continuous_backup(cluster, tmp_path):
            with workload(cluster, bank):
                wait_for(lambda: len(bank.confirmed) > 20)
                confirmed, moment = set(bank.confirmed), cluster.live().value("SELECT now()")
                time.sleep(1)
            cluster.live().admin("DROP TABLE note;\n")
        assert bank.errors == []
        assert "basalt_replication_slots 1" in cluster.live().get("/metrics")
    assert "is intact" in basalt("backup", "verify", "--from", tmp_path)
    assert [path for path in tmp_path.rglob("*") if path.stat().st_mode & 0o007] == []
    check_restore(tmp_path, moment, confirmed, count=2)
    next(tmp_path.glob("*/data-0000000002")).write_bytes(b"damaged")
    with pytest.raises(RuntimeError, match="data-0000000002"):
        basalt("backup", "verify", "--from", tmp_path)


def peer_bytes(cluster):
    """Returns the size of the requests and responses between the instances so far."""
    pattern = re.compile(r"^basalt_request_sent_bytes_total\S* (\d+)", re.M)
    return sum(int(pattern.search(node.get("/metrics"))[1]) for node in cluster.nodes)


@pytest.mark.parametrize("options", [[], ["--through-command"]], ids=["direct", "command"])
def test_rows_bypass_the_instance_of_the_url(tmp_path, options):
    size, digest = 24_000_000, "SELECT md5(string_agg(md5(t::text), '' ORDER BY id)) FROM t"

    def admin_url(cluster):
        cluster.wait_balanced()
        cluster.live().admin("ALTER ROLE admin PASSWORD 'backup-test';\n")
        return f"postgres://admin:backup-test@127.0.0.1:{cluster.live().pg}/basalt"

    with empty_cluster(2) as source:
        url = admin_url(source)
        source.live().admin(
            "CREATE TABLE t (id int PRIMARY KEY, v text) DISTRIBUTED BY (id);\n"
            "INSERT INTO t SELECT g, repeat('x', 8000)\n"
            f"FROM generate_series(1, {size // 8000}) g;\n"
            "ANALYZE t;\n"
        )
        expected, before = source.live().value(digest), peer_bytes(source)
        basalt("backup", "--to", tmp_path, "--connect", url, *options)
        assert peer_bytes(source) - before < size / 10
    with empty_cluster(2) as target:
        basalt("restore", "--from", tmp_path, "--connect", admin_url(target), *options)
        # Through one instance, half of the rows would be forwarded.
        assert peer_bytes(target) < size / 4
        assert target.live().value(digest) == expected


@pytest.mark.optional  # It runs nine instances.
def test_backup_survives_rebalancing_and_crashes(tmp_path):
    cluster = Cluster(9, 3, data_centers=3)
    cluster.nodes, new_nodes = cluster.nodes[:6], cluster.nodes[6:]
    with cluster:
        open_bank(cluster)
        bank = Bank()
        with workload(cluster, bank), continuous_backup(cluster, tmp_path):
            start = time.time()
            grow_and_kill_leaders(cluster, new_nodes)
            end, confirmed = time.time(), set(bank.confirmed)
        assert bank.errors == []

    def text(seconds):
        return time.strftime("%F %T", time.gmtime(seconds)) + f"{seconds % 1:.6f}"[1:] + "Z"

    check_restore(tmp_path, text(end), confirmed, count=2)
    for _ in range(10):
        check_restore(tmp_path, text(random.uniform(start, end)), set())
    print(f"{len(confirmed)} transfers in {end - start:.0f} s")


@pytest.mark.needs("psql")
def test_switchover_and_back_loses_no_write():
    switch = next(
        text for text, _ in examples("docs/operating/live-copy.md", "sh") if "switch()" in text
    )
    helpers = examples("docs/operating/live-copy.md", "sh")[1][0].splitlines(keepends=True)[:2]
    with Cluster(2, factor=1) as blue, empty_cluster(3) as green:
        open_bank(blue)
        both, bank = types.SimpleNamespace(nodes=blue.nodes + green.nodes), Bank()
        with connect(blue.live()) as db:
            db.execute("CREATE PUBLICATION live FOR ALL TABLES WITH (publish_schema = true)")
        green.live().admin(
            "ALTER SYSTEM SET read_only = on;\n"
            f"CREATE SUBSCRIPTION standby CONNECTION '{connection_string(blue)}' "
            "PUBLICATION live;\n"
        )
        is_ready = "SELECT (NOT pg_is_in_recovery() AND EXISTS (SELECT FROM pg_publication))::text"
        wait_for(lambda: green.live().value(is_ready), "true")

        def transfer(db, write=bank.transfer):
            try:
                write(db)
            except psycopg.errors.ReadOnlySqlTransaction:
                time.sleep(0.02)

        bank.transfer = transfer
        with workload(both, bank), watching_total(green.live().url):
            for old, new in [(blue, green), (green, blue), (None, None)]:
                before = len(bank.confirmed)
                wait_for(lambda before=before: len(bank.confirmed) > before + 20)
                if old:
                    started = time.monotonic()
                    script = "".join([*helpers, switch, 'switch "$OLD" "$NEW"'])
                    urls = {"OLD": connection_string(old), "NEW": connection_string(new)}
                    run("bash", "-ec", script, env=urls, timeout=60)
                    print(f"the switchover took {time.monotonic() - started:.2f} s")
                    new.live().admin("INSERT INTO note (text) SELECT 'at ' || now();\n")
        assert bank.errors == []
        with connect(blue.live()) as source, connect(green.live()) as copy:
            bank.audit(source)
            for table in ("note", "receipt", "account"):
                wait_for(lambda table=table: rows(copy, table), rows(source, table))
            check_total(copy)


def test_copy_follows_until_it_diverges():
    with Cluster(1) as blue, empty_cluster() as green:
        make_superuser(blue)
        subscribe = f"CREATE SUBSCRIPTION s CONNECTION '{connection_string(blue)}' PUBLICATION live"
        on_blue, on_green = blue.live().admin, green.live().admin
        on_blue(
            "CREATE ROLE owner SUPERUSER; CREATE TABLE t (id int PRIMARY KEY, n int);"
            "CREATE PUBLICATION live FOR ALL TABLES WITH (publish_schema = true);\n"
        )
        with pytest.raises(RuntimeError, match="the catalog differs"):
            on_green(f"{subscribe} WITH (copy_data = false);\n")
        on_green(f"{subscribe};\n")
        is_ready = "SELECT (NOT pg_is_in_recovery() AND EXISTS (SELECT FROM pg_publication))::text"
        wait_for(lambda: green.live().value(is_ready), "true")
        on_green("COMMENT ON SUBSCRIPTION s IS 'local'; ALTER SUBSCRIPTION s OWNER TO owner;\n")
        on_blue("DROP ROLE owner; INSERT INTO t VALUES (1, 1);\n")
        wait_for(lambda: green.live().value("SELECT count(*) FROM t"), "1")
        assert green.live().value("SELECT subowner::regrole FROM pg_subscription") == "admin"
        with pytest.raises(RuntimeError, match="is a live copy"):
            on_green("ALTER TABLE t ADD note text;\n")
        on_green("ALTER SYSTEM SET read_only = off;\nALTER TABLE t ADD note text;\n")
        on_blue("INSERT INTO t VALUES (2, 2);\n")
        wait_for(lambda: green.live().value("SELECT count(*) FROM t"), "2")
        assert "is failing" not in green.command("status")
        on_green("ALTER TABLE t ADD CHECK (n > 0);\n")
        on_blue("INSERT INTO t VALUES (3, -3);\n")
        error = "SELECT coalesce(last_error, '') FROM pg_stat_subscription_stats"
        wait_for(lambda: 'table "t" differs' in green.live().value(error))
        wait_for(lambda: "is failing" in green.command("status"))
        wait_for(lambda: "is failing" in green.live().get("/api/v1/cluster"))
        wait_for(lambda: "basalt_subscriptions_failing 1" in green.live().get("/metrics"))
        assert green.live().value("SELECT count(*) FROM t") == "2"


def test_catalog_larger_than_a_value_is_restored(tmp_path):
    with Cluster(1) as cluster, empty_cluster() as target:
        make_superuser(cluster)
        backup = ["backup", "--incremental", "--to", tmp_path, *sockets(cluster)]
        with connect(cluster.live()) as db:
            with db.transaction():
                for n in range(35):
                    body = f"SELECT '{'x' * 500_000}'"
                    db.execute(f"CREATE FUNCTION f{n}() RETURNS text LANGUAGE sql AS $${body}$$")
            basalt(*backup)
            db.execute("CREATE TABLE later AS SELECT 1 AS n")
            basalt(*backup)
        basalt("restore", "--from", tmp_path, *sockets(target))
        assert target.live().value("SELECT length(f34()) + n FROM later") == "500001"


def test_large_rows_of_several_replica_sets_are_restored(tmp_path):
    with Cluster(3, factor=1) as cluster, empty_cluster() as target:
        cluster.wait_balanced()
        # The copy reads the three thirds of the buckets concurrently.
        cluster.live().admin("""
            CREATE TABLE t (id int PRIMARY KEY, filler text);
            INSERT INTO t SELECT generate_series(1, 30);
            DELETE FROM t
            WHERE id NOT IN (SELECT min(id) FROM t GROUP BY (bucket_id('t', id) - 1) / 1000);
            UPDATE t SET filler = repeat('x', 15 << 20);""")
        basalt("backup", "--to", tmp_path, *sockets(cluster))
        basalt("restore", "--from", tmp_path, *sockets(target))
        assert target.live().value("SELECT sum(length(filler)) FROM t") == str(45 << 20)


def test_restore_explains_why_it_ends_sessions(tmp_path):
    with Cluster(1) as cluster, empty_cluster() as target:
        make_superuser(cluster)
        with psycopg.connect(cluster.live().url(), dbname="postgres", autocommit=True) as db:
            db.execute("DROP DATABASE basalt WITH (FORCE)")
            db.execute("CREATE DATABASE basalt")
        basalt("backup", "--to", tmp_path, *sockets(cluster))
        password = "Harmless-passw0rd"
        target.live().admin(f"ALTER ROLE admin PASSWORD '{password}';\n")
        with psycopg.connect(
            target.live().url(), user="admin", password=password, autocommit=True
        ) as db:
            basalt("restore", "--from", tmp_path, *sockets(target))
            assert select.select([db], [], [], 20)[0], "the session was not terminated"
            with pytest.raises(psycopg.OperationalError, match="replaced by a restore"):
                db.execute("SELECT 1")


def test_verify_with_the_cluster_finds_the_loss_of_the_newest_object(tmp_path):
    with empty_cluster() as cluster:
        verify = ["backup", "verify", f"--from={tmp_path}"]
        for number in range(2):
            earlier = set(tmp_path.rglob("*"))
            cluster.live().admin(f"CREATE TABLE t{number} AS SELECT 1;\n")
            basalt("backup", "--incremental", f"--to={tmp_path}", *sockets(cluster))
            assert "is intact" in basalt(*verify, *sockets(cluster))
        for path in set(tmp_path.rglob("*")) - earlier:
            path.unlink()
        assert "is intact" in basalt(*verify)
        with pytest.raises(Exception, match="no backup reaches that time"):
            basalt(*verify, *sockets(cluster))
        node = cluster.live()
        assert "has lost its newest objects" in cluster.command("status")
        assert "\nbasalt_backup_damaged 1\n" in node.get("/metrics")
        basalt("backup", "--incremental", f"--to={tmp_path}", *sockets(cluster))
        basalt(*verify, *sockets(cluster))
        assert "\nbasalt_backup_damaged 0\n" in node.get("/metrics")


def test_password_in_a_wrong_address_is_not_printed(tmp_path):
    with pytest.raises(RuntimeError) as refused:
        basalt("backup", "--to", tmp_path, "--connect", "host=h password=harmless")
    assert "harmless" not in str(refused.value)


@contextlib.contextmanager
def s3_server(directory):
    """Runs SeaweedFS with the bucket `backups`, and yields the environment for its clients."""
    ports = dict(zip(["master", "volume", "filer", "s3"], free_ports(4), strict=True))
    flags = [f"-{name}.port={port}" for name, port in ports.items()]
    flags += [f"-{name}.port.grpc={port}" for name, port in zip(ports, free_ports(4), strict=True)]
    flags += ["-s3.port.iceberg=0", "-master.volumeSizeLimitMB=16", "-volume.max=32"]
    command = ["weed", "server", "-s3", "-ip=127.0.0.1", f"-dir={directory}", *flags]
    endpoint = f"http://127.0.0.1:{ports['s3']}"
    # SeaweedFS 4.18 refuses anonymous requests, and takes its administrator from these variables.
    keys = {"AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": "harmless"}

    def create_bucket():
        signature = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", ":".join(keys.values())]
        request = ["curl", "-sf", "-m5", "-XPUT", *signature, f"{endpoint}/backups"]
        return subprocess.run(request, capture_output=True).returncode == 0

    with subprocess.Popen(command, env=os.environ | keys, stderr=subprocess.DEVNULL) as server:
        try:
            wait_for(create_bucket)
            yield {"AWS_ENDPOINT": endpoint, "AWS_ALLOW_HTTP": "true", **keys}
        finally:
            server.kill()


@pytest.mark.optional  # It needs SeaweedFS.
@pytest.mark.needs("weed", "curl")
def test_backups_in_s3(tmp_path):
    location = "s3://backups/one/cluster"
    with s3_server(tmp_path) as env, Cluster(1) as cluster, empty_cluster() as target:
        open_bank(cluster)
        for mode in ([], ["--incremental"], ["--incremental"]):
            cluster.live().admin("INSERT INTO note (text) SELECT 'at ' || now();\n")
            basalt("backup", "--to", location, *mode, *sockets(cluster), env=env)
        pruned = basalt("backup", "prune", "--from", location, "--keep=1", env=env)
        assert "Backups left: 1" in pruned
        assert "is intact" in basalt("backup", "verify", "--from", location, env=env)
        basalt("restore", "--from", location, *sockets(target), env=env)
        with connect(cluster.live()) as source, connect(target.live()) as restored:
            assert rows(restored, "note") == rows(source, "note")
