"""Subscriptions whose publisher runs DDL, with the version of PostgreSQL that is on the path."""

import collections
import contextlib
import itertools
import os
import random
import socket
import threading
import urllib.parse

import psycopg
import pytest

from tests.cluster.test_logical_replication import new_databases
from tests.harness.cluster import Cluster
from tests.harness.postgres import Postgres
from tests.harness.replication import (
    POSTGRES_SETTINGS,
    make_superuser,
    rows,
    value,
    wait_copied,
    wait_equal,
    wait_for,
)

pytestmark = pytest.mark.needs("initdb", "pg_ctl", "psql")

SEEDS = int(os.environ.get("SUBSCRIPTION_SEEDS", "4"))
LAST_ERROR = "SELECT coalesce(last_error, '') FROM pg_stat_subscription_stats"


@pytest.fixture(scope="module")
def node():
    with Cluster(1) as cluster:
        make_superuser(cluster)
        yield cluster.live()


@pytest.fixture(scope="module")
def postgres():
    with Postgres(settings=[*POSTGRES_SETTINGS, "max_replication_slots=20"]) as server:
        yield server


@pytest.fixture
def databases(node, postgres):
    """Returns a function that connects to a new database of "basalt" or "postgres"."""
    with contextlib.ExitStack() as stack:

        def create(kind, schema):
            url = new_databases(node, postgres)[kind]
            db = stack.enter_context(psycopg.connect(url, autocommit=True))
            db.execute(schema)
            db.url = url
            return db

        yield create


@contextlib.contextmanager
def subscribed(db, url, publications="p", options="", numbers=itertools.count()):
    name = f"s{next(numbers)}"
    db.execute(
        f"CREATE SUBSCRIPTION {name} CONNECTION '{url}' PUBLICATION {publications} {options}"
    )
    try:
        yield
    finally:
        db.execute(f"DROP SUBSCRIPTION {name}")


@contextlib.contextmanager
def intercepted(url, action):
    """Yields a URL that leads to `url`, and calls `action` each time that a subscriber has taken a
    snapshot and has yet to use it."""
    target = urllib.parse.urlsplit(url).port

    def copy(source, destination):
        has_snapshot = False
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if has_snapshot:
                    action()
                has_snapshot = b"USE_SNAPSHOT" in data
                destination.sendall(data)
        with contextlib.suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)

    def accept(listener):
        with contextlib.suppress(OSError):
            while True:
                ends = listener.accept()[0], socket.create_connection(("127.0.0.1", target))
                for pair in (ends, ends[::-1]):
                    pair[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=copy, args=pair, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, args=[listener], daemon=True).start()
        yield url.replace(f":{target}/", f":{listener.getsockname()[1]}/")
        listener.shutdown(socket.SHUT_RDWR)


PLAIN = "CREATE TABLE t (id int PRIMARY KEY, a int, b int)"
PARTITIONED = f"""{PLAIN} PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (5);
    CREATE TABLE high PARTITION OF t FOR VALUES FROM (5) TO (20);"""
COPIED_COLUMNS = "(SELECT id, a, b FROM t)"


@pytest.mark.parametrize(
    ("schema", "ddl"),
    [
        pytest.param(PLAIN, "ALTER TABLE t ALTER a TYPE bigint", id="rewrite"),
        pytest.param(PARTITIONED, "ALTER TABLE t ALTER a TYPE bigint", id="rewrite of partitions"),
        pytest.param(
            PLAIN,
            "CREATE TABLE u (LIKE t INCLUDING ALL); INSERT INTO u SELECT * FROM t; DROP TABLE t; "
            "ALTER TABLE u RENAME TO t; ALTER PUBLICATION p ADD TABLE t",
            id="replacement",
        ),
        pytest.param(
            PLAIN.replace(", b int", ""), "ALTER TABLE t ADD b int DEFAULT 7", id="new column"
        ),
        pytest.param(
            PLAIN.replace("b int", "b int, c int"), "ALTER TABLE t DROP c", id="dropped column"
        ),
        pytest.param(
            f"{PARTITIONED} CREATE TABLE new (LIKE t); INSERT INTO new VALUES (20, 1, 1);",
            "UPDATE new SET a = 2; ALTER TABLE t ATTACH PARTITION new FOR VALUES FROM (20) TO (30)",
            id="new partition",
        ),
    ],
)
@pytest.mark.parametrize("source", ["basalt", "postgres"])
def test_table_is_altered_after_its_snapshot(databases, source, schema, ddl):
    publisher, subscriber = databases(source, schema), databases("basalt", PLAIN)
    publisher.execute("""
        INSERT INTO t (id, a) SELECT g, g FROM generate_series(1, 10) g;
        CREATE PUBLICATION p FOR TABLE t WITH (publish_via_partition_root)""")
    pending = [ddl]
    with (
        intercepted(publisher.url, lambda: pending and publisher.execute(pending.pop())) as url,
        subscribed(subscriber, url, options="WITH (disable_on_error)"),
    ):
        wait_for(lambda: value(subscriber, "SELECT srsubstate FROM pg_subscription_rel"), "r", 20)
        assert pending == []
        assert rows(subscriber, COPIED_COLUMNS) == rows(publisher, COPIED_COLUMNS)


def test_copy_needs_only_the_published_columns_and_one_slot(databases):
    names = [f"t{number}" for number in range(25)]
    schema = "".join(f"CREATE TABLE {name} (id int PRIMARY KEY, secret int);" for name in names)
    publisher, subscriber = databases("postgres", schema), databases("basalt", schema)
    publisher.execute("CREATE ROLE reader LOGIN REPLICATION; CREATE PUBLICATION p")
    for name in names:
        publisher.execute(f"""INSERT INTO {name} VALUES (1, 1);
            GRANT SELECT (id) ON {name} TO reader;
            ALTER PUBLICATION p ADD TABLE {name} (id)""")
    with subscribed(subscriber, f"{publisher.url}?user=reader"):
        wait_copied(subscriber)
        assert [rows(subscriber, name) for name in names] == [["(1,)"]] * len(names)
        assert value(subscriber, "SELECT sync_error_count FROM pg_stat_subscription_stats") == 0


@pytest.mark.parametrize("other", ["TABLE t", "TABLE leaf", "ALL TABLES"])
@pytest.mark.parametrize("source", ["basalt", "postgres"])
def test_partition_in_two_publications_is_copied_once(databases, source, other):
    schema = """CREATE TABLE t (n int) PARTITION BY LIST (n);
        CREATE TABLE middle PARTITION OF t DEFAULT PARTITION BY LIST (n);
        CREATE TABLE leaf PARTITION OF middle DEFAULT"""
    publisher, subscriber = databases(source, schema), databases("basalt", schema)
    publisher.execute(f"""INSERT INTO t VALUES (1), (2); CREATE PUBLICATION q FOR {other};
        CREATE PUBLICATION p FOR TABLE t WITH (publish_via_partition_root)""")
    with subscribed(subscriber, publisher.url, "q, p"):
        wait_copied(subscriber)
        publisher.execute("INSERT INTO t VALUES (3)")
        wait_for(lambda: rows(subscriber, "t"), ["(1)", "(2)", "(3)"], 10)


def test_changes_keep_their_order_when_tables_exchange_names(databases):
    schema = f"{PLAIN}; CREATE TABLE u (LIKE t INCLUDING ALL)"
    publisher, subscriber = databases("postgres", schema), databases("basalt", schema)
    publisher.execute("CREATE PUBLICATION p FOR ALL TABLES")
    with subscribed(subscriber, publisher.url):
        wait_copied(subscriber)
        publisher.execute("""
            INSERT INTO t VALUES (1, 1, 1); INSERT INTO u VALUES (1, 1, 1);
            ALTER TABLE t RENAME TO x; ALTER TABLE u RENAME TO t; ALTER TABLE x RENAME TO u;
            UPDATE t SET id = 2; UPDATE u SET id = 2""")
        wait_equal(publisher, subscriber, "t", "u")


# PostgreSQL 17 and later send this value for 'infinity'. Earlier versions take it as it is.
LARGEST_INTERVAL = "2147483647 mons 2147483647 days 9223372036854775807 microseconds"


@pytest.mark.parametrize(
    ("kind", "text"), [("interval", "%s"), ("interval[]", "{%s}"), ("spans", "[1 day,%s)")]
)
def test_infinite_interval_is_an_error_in_binary_format(databases, kind, text):
    schema = f"""CREATE TYPE spans AS RANGE (subtype = interval);
        CREATE TABLE t (id int PRIMARY KEY, span {kind})"""
    publisher, subscriber = databases("postgres", schema), databases("basalt", schema)
    publisher.execute("CREATE PUBLICATION p FOR ALL TABLES")
    span = "infinity" if publisher.info.server_version >= 170000 else LARGEST_INTERVAL
    with subscribed(subscriber, publisher.url, options="WITH (binary = true)"):
        wait_copied(subscriber)
        publisher.execute("INSERT INTO t VALUES (1, %s)", [text % span])
        wait_for(lambda: "infinite interval" in value(subscriber, LAST_ERROR), seconds=10)
        assert rows(subscriber, "t") == []


@pytest.mark.parametrize("kind", ["int", "date", "tsquery"])
def test_log_omits_a_value_that_cannot_be_parsed(databases, node, kind):
    publisher = databases("postgres", f'CREATE TABLE "t\nforged {kind}" (v text)')
    subscriber = databases("basalt", f'CREATE TABLE "t\nforged {kind}" (v {kind})')
    publisher.execute(f"""CREATE PUBLICATION p FOR ALL TABLES;
        INSERT INTO "t\nforged {kind}" VALUES ('private\nvalue')""")
    with subscribed(subscriber, publisher.url):
        wait_for(lambda: "private" in value(subscriber, LAST_ERROR))
    log = node.log.read_text()
    assert f"t\\nforged {kind}" in log
    assert "private" not in log and "\nforged" not in log


# Without a key, PostgreSQL's subscriber finds no row if its table has an additional column.
SCHEMA = """
    CREATE TABLE keyed (id int PRIMARY KEY, a {number}, b text {extra});
    CREATE TABLE keyless (id int, a {number}, b text, c int DEFAULT 7);
    CREATE TABLE parted (id int PRIMARY KEY, a {number}, b text {extra}) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF parted FOR VALUES FROM (MINVALUE) TO (20);
    CREATE TABLE high PARTITION OF parted DEFAULT;
    CREATE TABLE done (id int PRIMARY KEY);
    ALTER TABLE keyless REPLICA IDENTITY FULL"""
TABLES = ["keyed", "keyless", "parted"]
WRITES = [
    "INSERT INTO {table} SELECT g, {n}, 'x' FROM generate_series({id}, {id} + 5) g "
    "ON CONFLICT DO NOTHING",
    "INSERT INTO {table} VALUES ({id}, {n}) ON CONFLICT DO NOTHING",
    "UPDATE {table} SET a = {n} WHERE id % 5 = {n} % 5",
    "UPDATE {table} SET b = 'v{n}' WHERE id > {id}",
    "UPDATE {table} SET id = 40 - id WHERE id = {id}",
    "DELETE FROM {table} WHERE id = {id}",
]
# None of these changes a value without publishing it, so the subscribers' timing does not matter.
DDL = [
    "ALTER TABLE {table} ALTER a TYPE bigint",
    "ALTER TABLE {table} ALTER a TYPE int",
    "ALTER TABLE {table} ALTER b TYPE varchar(1{n}0)",
    "ALTER TABLE {table} ADD IF NOT EXISTS c int DEFAULT 7",
    "CREATE INDEX ON {table} (a)",
    "TRUNCATE {table}",
    "VACUUM FULL {table}",
    "ALTER TABLE keyed REPLICA IDENTITY FULL",
    "ALTER TABLE keyed REPLICA IDENTITY DEFAULT",
    "ALTER TABLE parted DETACH PARTITION low; "
    "ALTER TABLE parted ATTACH PARTITION low FOR VALUES FROM (MINVALUE) TO (20)",
    "ALTER TABLE {table} RENAME TO other; ALTER TABLE other RENAME TO {table}",
    "CREATE TABLE other (LIKE keyed INCLUDING ALL); INSERT INTO other SELECT * FROM keyed; "
    "DROP TABLE keyed; ALTER TABLE other RENAME TO keyed; ALTER PUBLICATION p ADD TABLE keyed",
]


@pytest.mark.parametrize("seed", range(SEEDS))
def test_random_ddl_leaves_the_rows_that_postgres_has(databases, seed):
    """PostgreSQL's subscriber copies first, because DDL during its own copy can make it lose rows.
    Basalt's copy meets DDL right after its snapshots. Both then follow the same stream."""
    generator, lock, executed = random.Random(seed), threading.Lock(), collections.Counter()
    publisher = databases("postgres", SCHEMA.format(number="int", extra=""))
    local = SCHEMA.format(number="bigint", extra=", c int DEFAULT 7")
    reference, subscriber = databases("postgres", local), databases("basalt", local)

    def change(ddl_share, count):
        with lock:
            for _ in range(count):
                kind = DDL if generator.random() < ddl_share else WRITES
                parts = [generator.choice(kind)]
                if "VACUUM" not in parts[0]:
                    parts += generator.choices(WRITES, k=generator.randrange(3))
                table = generator.choice(TABLES)
                sql = "; ".join(
                    part.format(table=table, id=generator.randrange(40), n=generator.randrange(99))
                    for part in parts
                )
                with contextlib.suppress(psycopg.errors.UniqueViolation):
                    publisher.execute(sql)
                    executed[kind is DDL] += 1

    change(ddl_share=0, count=30)
    via_root = generator.choice(["true", "false"])
    publisher.execute(f"""CREATE PUBLICATION p FOR TABLE {", ".join(TABLES)}, done
        WITH (publish_via_partition_root = {via_root})""")
    # PostgreSQL cannot create a slot for a subscription to its own server.
    publisher.execute(f"SELECT pg_create_logical_replication_slot('reference{seed}', 'pgoutput')")
    slot = f"WITH (create_slot = false, slot_name = reference{seed})"
    snapshots = itertools.count()
    with subscribed(reference, publisher.url, options=slot):
        wait_copied(reference)
        with (
            intercepted(publisher.url, lambda: next(snapshots) < 12 and change(0.7, 4)) as url,
            subscribed(subscriber, url),
        ):
            wait_copied(subscriber)
            change(ddl_share=0.25, count=150)
            publisher.execute("INSERT INTO done VALUES (1)")
            wait_equal(publisher, reference, "done")
            wait_for(lambda: rows(subscriber, "done") or value(subscriber, LAST_ERROR), ["(1)"], 20)
            for table in TABLES:
                assert rows(subscriber, table) == rows(reference, table), table
    assert executed[True] > 10 and executed[False] > 50
