"""The locales of databases, through restarts, dumps, backups and subscriptions."""

import subprocess

import psycopg
import pytest

from tests.cluster.test_backup import basalt, empty_cluster, sockets
from tests.harness.cluster import Cluster
from tests.harness.postgres import Postgres
from tests.harness.process import run
from tests.harness.replication import POSTGRES_SETTINGS, connect, make_superuser

pytestmark = pytest.mark.needs("initdb", "pg_ctl", "psql", "pg_dump")

SWEDISH = ["adam", "Bob", "Zoe", "Åsa"]
NAMES = """
    CREATE TABLE person (name text PRIMARY KEY CHECK (name >= 'a')) PARTITION BY RANGE (name);
    CREATE TABLE early PARTITION OF person FOR VALUES FROM (MINVALUE) TO ('m');
    CREATE TABLE late PARTITION OF person FOR VALUES FROM ('m') TO (MAXVALUE);
    INSERT INTO person VALUES ('Zoe'), ('Åsa'), ('adam'), ('Bob')"""


def names(url):
    with psycopg.connect(url) as db:
        return [name for (name,) in db.execute("SELECT name FROM person ORDER BY name")]


def test_cluster_keeps_the_locale_of_its_first_environment(tmp_path, monkeypatch):
    monkeypatch.delenv("BASALT_INIT_LOCALE")
    monkeypatch.setenv("LC_ALL", "sv_SE.UTF-8")
    with Cluster(1) as source:
        (node,) = source.nodes
        with connect(node) as db:
            db.execute(NAMES)
        node.stop()
        monkeypatch.setenv("LC_ALL", "de_DE.UTF-8")
        node.start()
        node.wait_ready()
        assert names(node.url()) == SWEDISH

        basalt("backup", "--to", tmp_path, *sockets(source))

    with empty_cluster() as target:
        assert target.live().value("SHOW lc_collate") == "de_DE.UTF-8"
        basalt("restore", "--from", tmp_path, *sockets(target))
        assert names(target.nodes[0].url()) == SWEDISH


def test_dumps_carry_the_locale_and_a_subscription_reports_another():
    def copy(source, target):
        script = run(
            "pg_dump", "--create", "--no-publications", source.url().removesuffix("basalt") + "shop"
        )
        run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", target.url(), input=script)

    with Postgres(settings=POSTGRES_SETTINGS) as postgres, Cluster(1) as cluster:
        make_superuser(cluster)
        (node,) = cluster.nodes
        old, new = (of.url().removesuffix("basalt") + "shop" for of in (postgres, node))
        create = "CREATE DATABASE shop TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'sv-SE'"
        run("psql", postgres.url(), "-c", create)
        run("psql", old, "-c", NAMES, "-c", "CREATE PUBLICATION nothing")
        copy(postgres, node)
        assert names(new) == names(old) == SWEDISH

        subscribe = (
            f"CREATE SUBSCRIPTION s CONNECTION '{old}' PUBLICATION nothing "
            "WITH (create_slot = false, enabled = false, slot_name = NONE); DROP SUBSCRIPTION s"
        )
        assert "WARNING" not in run("psql", "-X", new, input=subscribe, stderr=subprocess.STDOUT)
        output = run("psql", "-X", node.url(), input=subscribe, stderr=subprocess.STDOUT)
        assert 'publisher has ICU_LOCALE "sv-SE", and this database has LC_COLLATE "C"' in output

        run("psql", postgres.url(), "-c", "DROP DATABASE shop WITH (FORCE)")
        copy(node, postgres)
        assert names(old) == SWEDISH


def test_icu_default_orders_chinese_characters_by_radical_and_strokes():
    # This is the order of PostgreSQL 18 with ICU 78.
    ordered = "丁 𠀀 丝 丝瓜 㐀 两 丽 组织 網上 问题 開發".split()
    with Cluster(1) as cluster:
        make_superuser(cluster)
        (node,) = cluster.nodes
        run("psql", node.url(), "-c", "CREATE DATABASE shop LOCALE_PROVIDER icu ICU_LOCALE 'en-US'")
        url = node.url().removesuffix("basalt") + "shop"
        with psycopg.connect(url, autocommit=True) as db:
            db.execute("CREATE TABLE person (name text PRIMARY KEY)")
            db.execute("INSERT INTO person SELECT unnest(%s::text[])", [ordered])
            for word in ordered:
                query = "SELECT count(*) FROM person WHERE name LIKE %s"
                expected = sum(other.startswith(word[0]) for other in ordered)
                assert db.execute(query, [word[0] + "%"]).fetchone() == (expected,)
            assert db.execute("SELECT '问题' < '開發'").fetchone() == (True,)
        assert names(url) == ordered
