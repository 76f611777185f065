"""Logical replication between PostgreSQL and three replica sets, in both directions."""

import contextlib
import itertools
import threading
import time

import psycopg
import pytest

from tests.cluster.test_tls import Authority
from tests.cluster.test_transfers import (
    ACCOUNTS,
    INITIAL_BALANCE,
    Bank,
    check_total,
    leaders,
    workload,
)
from tests.harness.cluster import PASSWORD, USER, Cluster
from tests.harness.postgres import Postgres
from tests.harness.process import run
from tests.harness.replication import (
    POSTGRES_SETTINGS,
    connect,
    connection_string,
    make_superuser,
    rows,
    value,
    wait_copied,
    wait_equal,
    wait_for,
)

pytestmark = pytest.mark.needs("initdb", "pg_ctl", "psql")

TYPES = """
    CREATE TYPE mood AS ENUM ('sad', 'fine');
    CREATE DOMAIN code AS varchar(5);
    CREATE TABLE item (
        id int PRIMARY KEY, name text UNIQUE, price numeric(8, 2), weight float8, at timestamptz,
        span interval, tags text[], body jsonb, raw bytea, mood mood, code code, during int4range,
        doubled int GENERATED ALWAYS AS (id * 2) STORED);
    CREATE TABLE keyless (n int, note text);
    ALTER TABLE keyless REPLICA IDENTITY FULL;
    CREATE TABLE emptied (id int PRIMARY KEY)"""
ITEMS = r"""
    INSERT INTO item SELECT g, E'a\t"b\\ é' || g, g / 7.0, 1.0 / g, '2024-02-29 12:00+03',
        '-1 day 2 hours', ARRAY['x y', NULL], '{{"k": [1]}}', '\x00ff', 'fine', 'c', '[1,5)'
    FROM generate_series({}, {}) g;
    INSERT INTO keyless VALUES (1, NULL), (1, NULL), (2, 'x');
    INSERT INTO emptied SELECT max(id) FROM item"""
CHANGES = [
    "UPDATE item SET price = NULL, mood = 'sad' WHERE id % 3 = 0",
    "UPDATE item SET id = id + 1000 WHERE id % 5 = 0",
    # PostgreSQL stores this value out of line, and omits it from the next update.
    "UPDATE item SET raw = (SELECT string_agg(sha256(g::text::bytea), '') "
    "FROM generate_series(1, 500) g) WHERE id = 1",
    "UPDATE item SET name = 'first' WHERE id = 1",
    "UPDATE item SET tags[0] = 'before the first' WHERE id % 2 = 0",
    "DELETE FROM item WHERE id % 7 = 0",
    "UPDATE keyless SET note = 'y' WHERE n = 1",
    "DELETE FROM keyless WHERE n = 2",
    "TRUNCATE emptied; INSERT INTO emptied VALUES (-1)",
]
BANK = """
    CREATE TABLE account (id INT PRIMARY KEY, balance BIGINT NOT NULL);
    CREATE TABLE receipt (id INT PRIMARY KEY, payer INT, payee INT)"""
DEPOSITS = f"INSERT INTO account SELECT g, {INITIAL_BALANCE} FROM generate_series(1, {ACCOUNTS}) g"


@pytest.fixture(scope="module")
def one_set():
    with Cluster(1, factor=1) as cluster:
        make_superuser(cluster)
        yield cluster


@pytest.fixture(scope="module")
def three_sets():
    with Cluster(3, factor=1) as cluster:
        cluster.wait_balanced()
        make_superuser(cluster)
        yield cluster


@pytest.fixture(scope="module")
def postgres():
    with Postgres(settings=POSTGRES_SETTINGS) as server:
        yield server


@pytest.fixture
def urls(three_sets, postgres):
    return new_databases(three_sets.nodes[1], postgres)


def new_databases(node, postgres, numbers=itertools.count()):
    """Returns the URLs of a new database in Basalt and in PostgreSQL, by the name of the server."""
    name, found = f"test{next(numbers)}", {}
    for kind, server in {"basalt": node, "postgres": postgres}.items():
        with connect(server) as db:
            db.execute(f"CREATE DATABASE {name}")
        found[kind] = server.url().removesuffix("basalt") + name
    return found


@contextlib.contextmanager
def subscription(urls, source, schema, publication="FOR ALL TABLES", options="", before=""):
    """Subscribes the other server to `source`, and yields connections to both."""
    (target,) = set(urls) - {source}
    with (
        psycopg.connect(urls[source], autocommit=True) as publisher,
        psycopg.connect(urls[target], autocommit=True) as subscriber,
    ):
        for db in (publisher, subscriber):
            db.execute(f"SET timezone = UTC; {schema}")
        publisher.execute(f"{before}; CREATE PUBLICATION p {publication}")
        subscriber.execute(
            f"CREATE SUBSCRIPTION s CONNECTION '{urls[source]}' PUBLICATION p {options}"
        )
        try:
            wait_copied(subscriber)
            yield publisher, subscriber
        finally:
            subscriber.execute("DROP SUBSCRIPTION s")
        wait_for(lambda: value(publisher, "SELECT count(*) FROM pg_replication_slots"), 0)


@pytest.mark.parametrize("options", ["", "WITH (binary = true)"])
@pytest.mark.parametrize("source", ["basalt", "postgres"])
def test_rows_are_copied_and_then_changed(urls, source, options):
    before = ITEMS.format(1, 20)
    with subscription(urls, source, TYPES, options=options, before=before) as (publisher, target):
        for statement in [ITEMS.format(21, 40), *CHANGES]:
            publisher.execute(statement)
        wait_equal(publisher, target, "emptied", "item", "keyless")


def test_copy_and_transaction_exceed_a_quarter_of_the_memory(postgres):
    cluster, count = Cluster(1), "SELECT count(*) FROM wide"
    cluster.nodes[0].flags += ["--memory", "128M"]
    insert = "INSERT INTO wide SELECT g, repeat('x', 4000) FROM generate_series({}, {}) g"
    with cluster:
        make_superuser(cluster)
        urls = new_databases(cluster.nodes[0], postgres)
        with (
            psycopg.connect(urls["postgres"], autocommit=True) as publisher,
            psycopg.connect(urls["basalt"], autocommit=True) as target,
        ):
            for db in (publisher, target):
                db.execute("CREATE TABLE wide (id int PRIMARY KEY, body text)")
            publisher.execute(f"{insert.format(1, 9600)}; CREATE PUBLICATION p FOR ALL TABLES")
            target.execute(f"CREATE SUBSCRIPTION s CONNECTION '{urls['postgres']}' PUBLICATION p")
            wait_for(lambda: value(target, count) > 0, True)
            assert value(target, count) == 9600
            publisher.execute(insert.format(9601, 19200))
            wait_for(lambda: value(target, count), 19200)
            target.execute("DROP SUBSCRIPTION s")


def test_subscriber_receives_the_deletions_of_expired_rows(urls):
    schema = "CREATE TABLE t (id int PRIMARY KEY, ends timestamptz)"
    before = "INSERT INTO t SELECT generate_series(1, 50); ALTER TABLE t SET (expires_at = 'ends')"
    with subscription(urls, "basalt", schema, before=before) as (publisher, target):
        publisher.execute("UPDATE t SET ends = now() WHERE id > 5")
        wait_for(lambda: value(target, "SELECT count(*) FROM t"), 5)


@pytest.mark.parametrize("source", ["basalt", "postgres"])
def test_row_filter_and_column_list(urls, source):
    schema = """
        CREATE TABLE t (id int PRIMARY KEY, region int NOT NULL, note text, secret text);
        CREATE UNIQUE INDEX by_region ON t (region, id);
        ALTER TABLE t REPLICA IDENTITY USING INDEX by_region"""
    publication = "FOR TABLE t (id, region, note) WHERE (region = 1)"
    before = "INSERT INTO t VALUES (1, 1, 'a', 'x'), (2, 2, 'b', 'x'), (3, 1, 'c', 'x')"
    with subscription(urls, source, schema, publication, before=before) as (publisher, target):
        publisher.execute("UPDATE t SET region = 2 WHERE id = 1")
        publisher.execute("UPDATE t SET region = 1 WHERE id = 2")
        publisher.execute("UPDATE t SET note = 'd'; INSERT INTO t VALUES (4, 1), (5, 2)")
        wait_for(lambda: rows(target, "t"), ["(2,1,d,)", "(3,1,d,)", "(4,1,,)"])


@pytest.mark.parametrize("via_root", [False, True])
@pytest.mark.parametrize("source", ["basalt", "postgres"])
def test_partitioned_table(urls, source, via_root):
    schema = """
        CREATE TABLE t (day int, note text) PARTITION BY RANGE (day);
        CREATE TABLE old (note text, day int);
        ALTER TABLE t ATTACH PARTITION old FOR VALUES FROM (0) TO (10);
        CREATE TABLE new PARTITION OF t DEFAULT;"""
    schema += "".join(f"ALTER TABLE {name} REPLICA IDENTITY FULL;" for name in ("t", "old", "new"))
    publication = f"FOR TABLE t WITH (publish_via_partition_root = {via_root})"
    before = "INSERT INTO t VALUES (1, 'a'), (1, 'a'), (2, 'b'), (11, 'c')"
    with subscription(urls, source, schema, publication, before=before) as (publisher, target):
        publisher.execute("UPDATE t SET day = day + 10 WHERE day = 1")
        publisher.execute("UPDATE t SET note = 'd' WHERE day = 11; DELETE FROM t WHERE day = 2")
        wait_for(lambda: rows(target, "new"), ["(11,d)"] * 3)
        publisher.execute("TRUNCATE t; INSERT INTO t VALUES (3, 'e')")
        wait_for(lambda: rows(target, "t"), ["(3,e)"])


@pytest.mark.parametrize("source", ["basalt", "postgres"])
def test_keyless_table_is_written_while_its_identity_changes(urls, source):
    schema, identity = "CREATE TABLE t (id int, n int)", "ALTER TABLE t REPLICA IDENTITY"
    before = "INSERT INTO t SELECT g, g FROM generate_series(1, 6) g"
    with subscription(urls, source, schema, before=before) as (publisher, target):
        for transaction in [
            f"{identity} FULL; UPDATE t SET n = 0 WHERE id = 1",
            f"UPDATE t SET n = 0 WHERE id = 2; {identity} DEFAULT",
            f"{identity} FULL; DELETE FROM t WHERE id = 3; UPDATE t SET n = 9; {identity} DEFAULT",
        ]:
            publisher.execute(transaction)
            wait_equal(publisher, target, "t")


@pytest.mark.parametrize("source", ["basalt", "postgres"])
def test_row_moves_to_another_distribution_key(urls, source):
    schema = """
        CREATE TABLE project (id int PRIMARY KEY, tenant int NOT NULL, n int);
        CREATE TABLE task (id int PRIMARY KEY, project int REFERENCES project ON DELETE CASCADE)"""
    with subscription(urls, source, schema) as (publisher, target):
        basalt = publisher if source == "basalt" else target
        basalt.execute("ALTER TABLE project DISTRIBUTED BY (tenant)")
        for statement in [
            "INSERT INTO project SELECT g, g % 3, 0 FROM generate_series(1, 20) g",
            "INSERT INTO task SELECT id, id FROM project",
            "UPDATE project SET tenant = tenant + 1 WHERE id % 2 = 0",
            "UPDATE project SET n = 1 WHERE id < 10",
            "DELETE FROM project WHERE id % 5 = 0",
        ]:
            publisher.execute(statement)
        wait_equal(publisher, target, "project", "task")


@pytest.mark.parametrize("options", ["", "WITH (binary = true)"])
@pytest.mark.parametrize("cluster", ["one_set", "three_sets"])
def test_array_keeps_its_lower_bound(request, postgres, cluster, options):
    urls = new_databases(request.getfixturevalue(cluster).nodes[0], postgres)
    schema = "CREATE TABLE t (id int PRIMARY KEY, a int[])"
    before = "INSERT INTO t VALUES (1, '{1,2}'), (2, '[0:1]={1,2}'), (3, NULL)"
    with subscription(urls, "postgres", schema, options=options, before=before) as (source, target):
        source.execute("UPDATE t SET a[0] = 9")
        wait_for(lambda: value(target, "SELECT count(*) FROM t WHERE a[0] = 9"), 3)
        wait_equal(source, target, "t")


def test_null_is_not_mistaken_for_a_row_of_nulls(urls):
    schema = """CREATE TYPE pair AS (a int, b int); CREATE TABLE t (id int, v pair);
        ALTER TABLE t REPLICA IDENTITY FULL"""
    before = "INSERT INTO t VALUES (1, '(,)'), (1, NULL), (1, '(,)'), (2, '(,)'), (2, NULL)"
    with subscription(urls, "postgres", schema, before=before) as (publisher, target):
        publisher.execute("DELETE FROM t WHERE v::text IS NULL")
        wait_equal(publisher, target, "t")


@pytest.mark.parametrize("deferral", ["DEFERRABLE", "DEFERRABLE INITIALLY DEFERRED"])
def test_deferrable_key_is_violated_within_a_transaction(urls, deferral):
    schema = f"CREATE TABLE t (id int PRIMARY KEY, n int UNIQUE {deferral})"
    before = "INSERT INTO t SELECT g, g FROM generate_series(1, 6) g"
    with subscription(urls, "postgres", schema, before=before) as (publisher, target):
        for rest in ["", "SET CONSTRAINTS ALL IMMEDIATE; TRUNCATE t"]:
            publisher.execute(f"UPDATE t SET n = n + 1; {rest}")
            wait_equal(publisher, target, "t")


def test_equal_rows_differ_in_a_local_key(urls):
    schema = "CREATE TABLE t (n int); ALTER TABLE t REPLICA IDENTITY FULL"
    before = "INSERT INTO t VALUES (1), (1), (1)"
    with subscription(urls, "postgres", schema, before=before) as (publisher, target):
        target.execute("ALTER TABLE t ADD id serial PRIMARY KEY")
        publisher.execute("DELETE FROM t WHERE ctid = '(0,1)'")
        publisher.execute("UPDATE t SET n = 2 WHERE ctid = '(0,2)'")
        wait_for(lambda: rows(target, "(SELECT n FROM t)"), ["(1)", "(2)"])


@pytest.mark.parametrize("key", ["doubled", "region, doubled"])
def test_generated_key_column_stops_a_delete(urls, key):
    schema = f"""CREATE TABLE t (
        id int, region int, doubled int GENERATED ALWAYS AS (id * 2) STORED, PRIMARY KEY ({key}))"""
    with subscription(urls, "postgres", schema) as (publisher, target):
        publisher.execute("INSERT INTO t VALUES (1, 1), (2, 1)")
        publisher.execute("DELETE FROM t WHERE id = 1")
        query = "SELECT coalesce(last_error, '') FROM pg_stat_subscription_stats"
        wait_for(lambda: "generated key column" in value(target, query))
        assert rows(target, "t") == ["(1,1,2)", "(2,1,4)"]


def log_changes(db, table):
    """Makes a replica trigger on `table` record its events in the table `log`."""
    db.execute(f"""
        CREATE TABLE log (event text);
        CREATE FUNCTION log_event() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN INSERT INTO public.log VALUES (TG_OP); RETURN NULL; END';
        CREATE TRIGGER logged AFTER INSERT OR UPDATE ON {table}
            FOR EACH ROW EXECUTE FUNCTION log_event();
        ALTER TABLE {table} ENABLE REPLICA TRIGGER logged""")


def test_trigger_of_a_partition_sees_every_change(urls):
    schema = """CREATE TABLE t (id int PRIMARY KEY, n int) PARTITION BY LIST (id);
        CREATE TABLE leaf PARTITION OF t DEFAULT"""
    publication = "FOR TABLE t WITH (publish_via_partition_root)"
    with subscription(urls, "postgres", schema, publication) as (publisher, target):
        log_changes(target, "leaf")
        publisher.execute("INSERT INTO t VALUES (1, 1); UPDATE t SET n = 2")
        wait_for(lambda: rows(target, "log"), ["(INSERT)", "(UPDATE)"])


def test_trigger_sees_an_update_that_changes_nothing(urls):
    schema, before = "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)"
    with subscription(urls, "postgres", schema, before=before) as (publisher, target):
        log_changes(target, "t")
        publisher.execute("UPDATE t SET id = id")
        wait_for(lambda: rows(target, "log"), ["(UPDATE)"])


def test_statement_trigger_fires_only_for_truncate(urls):
    with subscription(urls, "postgres", "CREATE TABLE t (id int PRIMARY KEY)") as (source, target):
        log_changes(target, "t")
        target.execute("""
            CREATE TRIGGER whole AFTER INSERT OR DELETE OR TRUNCATE ON t
                EXECUTE FUNCTION log_event();
            ALTER TABLE t ENABLE REPLICA TRIGGER whole""")
        source.execute("INSERT INTO t VALUES (1); DELETE FROM t; TRUNCATE t")
        wait_for(lambda: rows(target, "log"), ["(INSERT)", "(TRUNCATE)"])


def test_relation_names_are_sent_with_their_schema(urls):
    schema = "CREATE TABLE t (id int PRIMARY KEY, one regclass, many regclass[])"
    with subscription(urls, "basalt", schema) as (publisher, target):
        publisher.execute("INSERT INTO t VALUES (1, 't', '{t,NULL,pg_class}')")
        wait_equal(publisher, target, "(SELECT one::text, many::text FROM t)")


def test_type_index_and_function_names_are_sent_with_their_schema(urls):
    schema = """CREATE TYPE mood AS ENUM ('calm');
        CREATE FUNCTION score(mood) RETURNS int LANGUAGE sql AS 'SELECT 1';
        CREATE TABLE t (id int PRIMARY KEY, a regtype[], b regclass, c regproc, d regprocedure)"""
    with subscription(urls, "basalt", schema) as (publisher, target):
        publisher.execute("INSERT INTO t VALUES (1, '{mood,t}', 't_pkey', 'score', 'score(mood)')")
        wait_equal(publisher, target, "(SELECT a::text, b::text, c::text, d::text FROM t)")


def test_object_names_are_looked_up(urls):
    schema = "CREATE TABLE t (relation regclass PRIMARY KEY, types regtype[])"
    before = "INSERT INTO t VALUES ('t', NULL), ('pg_class', '{text}')"
    with subscription(urls, "postgres", schema, before=before) as (publisher, target):
        publisher.execute("UPDATE t SET types = '{int}' WHERE types IS NULL")
        publisher.execute("DELETE FROM t WHERE relation = 'pg_class'::regclass")
        wait_equal(publisher, target, "(SELECT relation::text, types::text FROM t)")


def test_conflict_stops_a_subscription_until_it_is_skipped(urls):
    schema = "CREATE TABLE t (id int PRIMARY KEY, origin text)"
    with subscription(urls, "postgres", schema) as (publisher, target):
        target.execute("INSERT INTO t VALUES (2, 'local')")
        for ids in ("1", "2, 3", "4"):
            publisher.execute(f"INSERT INTO t SELECT unnest(ARRAY[{ids}]), 'remote'")
        query = "SELECT coalesce(last_error, '') FROM pg_stat_subscription_stats"
        wait_for(lambda: "conflict=insert_exists" in value(target, query))
        assert rows(target, "t") == ["(1,remote)", "(2,local)"]
        position = value(target, query).rpartition("finished at ")[2].split()[0]
        target.execute(f"ALTER SUBSCRIPTION s SKIP (lsn = '{position}')")
        wait_for(lambda: rows(target, "t"), ["(1,remote)", "(2,local)", "(4,remote)"])
        assert PASSWORD not in value(target, "SELECT subconninfo FROM pg_subscription")


@pytest.mark.needs("openssl")
@pytest.mark.parametrize("method", ["scram-sha-256", "md5"])
def test_subscriber_logs_in_over_tls(urls, method, tmp_path):
    trusted, unrelated = Authority(tmp_path, "trusted"), Authority(tmp_path, "unrelated")
    with Postgres(settings=POSTGRES_SETTINGS) as server, connect(server) as publisher:
        data = server.directory / "data"
        trusted.sign(tmp_path / "server.crt", tmp_path / "server.key")
        for name in ("server.crt", "server.key"):
            owner = str(data.stat().st_uid)
            run("install", "-m", "600", "-o", owner, tmp_path / name, data / name)
        (data / "pg_hba.conf").write_text(f"hostssl all all 127.0.0.1/32 {method}\n")
        publisher.execute(
            f"SET password_encryption = '{method}'; ALTER ROLE {USER} PASSWORD '{PASSWORD}'; "
            "CREATE PUBLICATION p"
        )
        publisher.execute("ALTER SYSTEM SET ssl = on")
        publisher.execute("SELECT pg_reload_conf()")
        wait_for(lambda: value(publisher, "SHOW ssl"), "on")
        with psycopg.connect(urls["basalt"], autocommit=True) as db:

            def subscribe(url):
                db.execute(f"CREATE SUBSCRIPTION s CONNECTION '{url}' PUBLICATION p")

            verified = f"{server.url()}?sslmode=verify-full&sslrootcert="
            for url, reason in [
                (f"{server.url()}?sslmode=disable", "no encryption"),
                (f"{verified}{unrelated.certificate}", "certificate"),
                (server.url().replace(PASSWORD, "wrong"), "password authentication failed"),
            ]:
                with pytest.raises(psycopg.errors.ConnectionFailure, match=reason):
                    subscribe(url)
            subscribe(f"{verified}{trusted.certificate}")
            wait_for(lambda: value(publisher, "SELECT count(*) FROM pg_stat_replication"), 1)
            db.execute("DROP SUBSCRIPTION s")


@contextlib.contextmanager
def watching_total(url):
    """Checks in a thread that every state of the accounts at `url` has the same total."""
    stop, errors = threading.Event(), []

    def watch():
        while not stop.wait(0.02):
            try:
                with psycopg.connect(url(), autocommit=True, connect_timeout=2) as db:
                    while not stop.wait(0.02):
                        check_total(db)
            except psycopg.Error:
                pass
            except AssertionError as error:
                errors.append(error)

    thread = threading.Thread(target=watch, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
    thread.join(10)
    assert errors == []


def grow_and_kill_leaders(cluster, new_nodes):
    """Adds a replica set, and then kills and restarts each leader."""
    for node in new_nodes:
        cluster.nodes.append(node)
        node.start()
    cluster.wait_online(len(cluster.nodes))
    cluster.wait_balanced(120, replica_sets=3)
    for node in leaders(cluster):
        node.kill()
        time.sleep(2)
        node.start()
        node.wait_ready()


@pytest.mark.optional  # It runs nine instances.
def test_round_trip_survives_rebalancing_and_crashes():
    """Transfers go from Basalt to PostgreSQL, and from there into a second database of Basalt."""
    cluster = Cluster(9, 3, data_centers=3)
    everywhere = connection_string(cluster)
    cluster.nodes, new_nodes = cluster.nodes[:6], cluster.nodes[6:]
    with cluster, Postgres(settings=POSTGRES_SETTINGS) as server, connect(server) as middle:

        def last_url():
            return cluster.live().url().removesuffix("basalt") + "last"

        cluster.wait_balanced()
        make_superuser(cluster)
        with connect(cluster.live()) as first:
            first.execute(f"{BANK}; {DEPOSITS}; CREATE PUBLICATION p FOR ALL TABLES")
            first.execute("CREATE DATABASE last")
        middle.execute(f"{BANK}; CREATE PUBLICATION p FOR ALL TABLES")
        bank = Bank()
        with workload(cluster, bank):
            middle.execute(f"CREATE SUBSCRIPTION s CONNECTION '{everywhere}' PUBLICATION p")
            wait_copied(middle)
            with psycopg.connect(last_url(), autocommit=True) as last:
                last.execute(BANK)
                last.execute(f"CREATE SUBSCRIPTION s CONNECTION '{server.url()}' PUBLICATION p")
                wait_copied(last)
            with watching_total(server.url), watching_total(last_url):
                grow_and_kill_leaders(cluster, new_nodes)
        assert bank.errors == []
        with connect(cluster.live()) as first, psycopg.connect(last_url(), autocommit=True) as last:
            wait_equal(first, last, "receipt", "account")
            bank.audit(middle)
            bank.audit(last)
        print(f"{len(bank.confirmed)} transfers")
