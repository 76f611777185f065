"""Starts the crashed cluster, and restores the backups, that each format has left in tests/formats.

All must give the answers that the recording server gave. The cluster of release 0.1 does so through
`basalt migrate`. With BASALT_RECORD_FORMATS=1, the current format is recorded first.
"""

import contextlib
import fcntl
import json
import os
import pathlib
import re
import shutil
import subprocess
import tarfile
import threading
import time

import psycopg
import pytest

from tests.cluster.test_backup import basalt, empty_cluster, sockets
from tests.harness.cluster import PASSWORD, USER, Cluster
from tests.harness.paths import ROOT, server_binary
from tests.harness.plugins import install_testbed
from tests.harness.process import run
from tests.harness.replication import connect, make_superuser, rows, value, wait_for

FORMATS = ROOT / "tests" / "formats"
VERSIONS = sorted(archive.parent.name for archive in FORMATS.glob("*/cluster.tar.xz"))
FLAGS = ["--tiers", "{default: {bucket_count: 30}}", "--memory", "128M"]
TABLES = "every_type every_type_cold currency account event_old event_new rich total undecided"
INDEXED_COLUMNS = """
    SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute
     WHERE attrelid = 'every_type'::regclass AND starts_with(attname, 'c_') ORDER BY attnum"""
QUERIES = [
    "SELECT id FROM every_type_cold WHERE u_tsvector @@ to_tsquery('english', 'fox & 7')",
    "SELECT id FROM every_type WHERE c_text LIKE '%é17%'",
    "SELECT balance FROM account WHERE name = 'A7'",
    "SELECT name FROM account WHERE number = 9",
    "SELECT name FROM account WHERE lower(name) = 'a3' AND balance > 0",
    "SELECT (count(*), min(note)) FROM filler",
    "SELECT relname FROM pg_class WHERE relname = 'uncommitted'",
    "SELECT (obj_description('account'::regclass), tablename) FROM pg_publication_tables",
    "INSERT INTO account (name, balance) VALUES ('new', 4) "
    "RETURNING (currency, doubled, number > 20)",
    "SELECT day FROM event WHERE note = 'new'",
    "SELECT set_config('role', 'auditor', true)",
    "SELECT name FROM account",
]
# The queries on the objects of formats_4.sql, which the files of earlier formats lack.
FORMAT_4_QUERIES = [
    "SELECT set_config('enable_seqscan', 'off', true)",
    "SELECT s::text FROM lab.sample s WHERE id = 7 AND xmin IS NOT NULL",
    "SELECT id FROM lab.sample WHERE path = 'top.n7.leaf'",
    "SELECT id FROM lab.sample WHERE path <@ 'top.n7'",
    "SELECT id FROM lab.sample WHERE open = '[01:07,23:00)'",
    "SELECT id FROM lab.sample WHERE span && '[7,8)'",
    "SELECT id FROM lab.sample WHERE network >> '10.7.1.1'",
    "SELECT id FROM lab.sample WHERE tags @@ '7&8'",
    "SELECT id FROM lab.sample ORDER BY embedding <-> '[7,-7]' LIMIT 3",
    "SELECT count(path) FROM lab.sample WHERE digit = 7",
    "SELECT id FROM lab.sample WHERE lab.distance(id, 100) = 7",
    "SELECT (3 OPERATOR(lab.<->) 5, (1, 'p')::pair::text, to_tsvector('lab.plain', 'Cafés'))::text",
    "SELECT object FROM lab.modern",
    "SELECT (count(*), min(note))::text FROM lab.loaded",
    "SELECT o FROM pg_class, unnest(reloptions) o WHERE relname = 'sample' AND o !~ '^tier'",
    "SELECT indexdef FROM pg_indexes WHERE schemaname = 'lab'",
]
HISTORY_QUERIES = [
    "SELECT b::text FROM shop.booking b",
    "SELECT (tableoid::regclass, item)::text FROM shop.stock WHERE item IN (0, 2, 3)",
    "SELECT (id, shop.twice(), shop.first(room, 0))::text FROM shop.small",
    "SELECT (last_value, enum_range(NULL::mood))::text FROM shop.ticket",
    "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'shop.booking'::regclass",
    "SELECT indexdef FROM pg_indexes WHERE schemaname = 'shop'",
    "SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal",
    "SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = 'shop'::regnamespace",
    "SELECT (relacl, reloptions, relreplident)::text FROM pg_class "
    "WHERE relname IN ('booking', 'small')",
    "SELECT (rolpassword, rolconnlimit, pg_has_role(oid, 'auditor', 'member'), "
    "shobj_description(oid, 'pg_authid'))::text FROM pg_authid WHERE rolname = 'clerk'",
    "SELECT defaclacl::text FROM pg_default_acl",
    "SELECT setconfig::text FROM pg_db_role_setting",
    "SELECT (attnames, rowfilter)::text FROM pg_publication_tables",
    "SELECT (name, version)::text FROM _pico_plugin",
    "SELECT name FROM _pico_service",
]


def answers(node):
    """Returns the results of all queries, without changing any row."""
    with connect(node) as db, db.transaction(force_rollback=True):
        found = {table: rows(db, table) for table in TABLES.split()}
        for name, kind in db.execute(INDEXED_COLUMNS).fetchall():
            key = value(db, f"SELECT format('%L', {name}) FROM every_type WHERE id = 7")
            query = f"SELECT id FROM every_type_cold WHERE {name} = {key}::{kind}"
            found[name] = sorted(number for (number,) in db.execute(query))
        has_format_4 = value(db, "SELECT to_regnamespace('lab') IS NOT NULL")
        for query in FORMAT_4_QUERIES + QUERIES if has_format_4 else QUERIES:
            found[query] = sorted(str(result) for (result,) in db.execute(query))
    return found


def history_answers(node):
    """Returns the results of all queries on the objects of both scripts."""
    with connect(node) as db, psycopg.connect(node.url(), dbname="annex") as annex:
        found = {query: sorted(text for (text,) in db.execute(query)) for query in HISTORY_QUERIES}
        return found | {"annex": rows(annex, "note")} | answers(node)


def run_scripts(node, *names):
    for name in names:
        node.admin(pathlib.Path(__file__).with_name(name).read_text())


def format_directory(node):
    version = node.value("SELECT value FROM _pico_property WHERE key = 'cluster_version'")
    (FORMATS / version).mkdir(exist_ok=True)
    return FORMATS / version


def record_history(scratch):
    """Records an incremental backup that has schema changes after its initial copy."""
    install_testbed(scratch / "share")
    cluster = Cluster(1)
    node = cluster.nodes[0]
    node.flags = [*FLAGS, "--share-dir", str(scratch / "share")]
    backup = ["backup", "--incremental", "--to", scratch / "history", *sockets(cluster)]
    with cluster:
        make_superuser(cluster)
        run_scripts(node, "formats.sql")
        basalt(*backup)
        run_scripts(node, "formats_history.sql", "formats_4.sql")
        with psycopg.connect(node.url(), dbname="annex") as annex:
            annex.execute("CREATE TABLE note AS SELECT 'elsewhere' AS text")
        basalt(*backup)
        directory = format_directory(node)
        expected = json.dumps(history_answers(node), indent=1, ensure_ascii=False)
    (directory / "history.json").write_text(expected + "\n")
    run(
        "tar", "--create", "--xz", "--owner=0", "--group=0", "--numeric-owner",
        "--file", directory / "history.tar.xz", "-C", scratch, "history",
    )  # fmt: skip


def crash_with_unfinished_work(cluster, newcomer):
    """Kills the cluster during a bucket move, a schema change and a large two-phase commit."""
    first, second = cluster.nodes
    writer, migration = connect(first), connect(first)
    writer.execute("BEGIN; INSERT INTO undecided SELECT generate_series(1, 6000)")
    migration.execute("BEGIN; CREATE TABLE uncommitted AS SELECT 1 AS id")
    cluster.nodes.append(newcomer)
    newcomer.start()
    wait_for(lambda: first.value("SELECT count(*) FROM pg_stat_progress_rebalance") != "0")
    second.pause()

    def commit():
        with contextlib.suppress(psycopg.Error):
            writer.execute("COMMIT")

    threading.Thread(target=commit).start()
    time.sleep(0.2)
    for node in cluster.nodes:
        node.kill()


def record(scratch):
    cluster = Cluster(3, factor=1)
    for node in cluster.nodes:
        node.flags = FLAGS
    newcomer = cluster.nodes.pop()
    with cluster:
        cluster.wait_balanced()
        make_superuser(cluster)
        first = cluster.live()
        run_scripts(first, "formats.sql", "formats_4.sql")
        with connect(first) as db:
            # Write enough for a flush, take a snapshot, and then leave a change in the WAL.
            db.execute("CREATE TABLE filler (id int PRIMARY KEY, note text) USING vinyl")
            for start in range(0, 500, 20):
                db.execute(
                    "INSERT INTO filler SELECT g, repeat('x', 100000) "
                    f"FROM generate_series({start}, {start + 19}) g"
                )
            db.execute("CHECKPOINT")
            db.execute("UPDATE filler SET note = 'short'")
            db.execute("UPDATE account SET balance = balance + 100 WHERE number > 18")
        basalt("backup", "--to", scratch / "backup", *sockets(cluster))
        directory = format_directory(first)
        expected = json.dumps(answers(first), indent=1, ensure_ascii=False)
        (directory / "answers.json").write_text(expected + "\n")
        crash_with_unfinished_work(cluster, newcomer)
        assert any(first.directory.glob("snap/*1/*")) and any(first.directory.glob("cold/*"))
        shutil.move(scratch / "backup", cluster.directory)
        for segment in cluster.directory.glob("*/wal/*"):
            run("fallocate", "--dig-holes", segment)
        run(
            "tar", "--create", "--xz", "--sparse", "--owner=0", "--group=0", "--numeric-owner",
            "--exclude=admin.sock", "--file", directory / "cluster.tar.xz", "-C", cluster.directory,
            "backup", "cluster.secret", "i1", "i2", "i3",
        )  # fmt: skip


@pytest.fixture(scope="module", autouse=True)
def record_if_requested(tmp_path_factory):
    if os.environ.get("BASALT_RECORD_FORMATS"):
        record(tmp_path_factory.mktemp("record"))
        record_history(tmp_path_factory.mktemp("record"))


def unpack_cluster(version, files):
    """Unpacks the directories and the backup of `version`, and returns their answers."""
    with tarfile.open(FORMATS / version / "cluster.tar.xz") as tar:
        tar.extractall(files)
    return json.loads((FORMATS / version / "answers.json").read_text())


def wait_for_rebuilt_indexes(node):
    """Waits for the rebuilds, with which the transaction of `answers` could conflict."""
    peer = ["--peer", node.peer, "--cluster-secret-file", node.secret]
    wait_for(lambda: "indexes of an earlier release" not in basalt("status", *peer))


@pytest.mark.parametrize("version", VERSIONS[1:])
def test_crashed_cluster_recovers(version, tmp_path):
    expected = unpack_cluster(version, tmp_path)
    cluster = Cluster(3, factor=1)
    try:
        for node in cluster.nodes:
            node.directory, node.secret = tmp_path / f"i{node.number}", tmp_path / "cluster.secret"
            node.peer = ",".join(f"127.0.0.1:{peer.port}" for peer in cluster.nodes)
            node.start()
        for node in cluster.nodes:
            node.wait_ready(60)
        cluster.wait_balanced()
        last = cluster.nodes[-1]
        assert answers(last) == expected
        basalt("upgrade", "finalize", "--peer", last.peer, "--cluster-secret-file", last.secret)
        wait_for_rebuilt_indexes(last)
        assert answers(last) == expected
    finally:
        cluster.__exit__()


def check_restore(location, expected):
    with empty_cluster() as target:
        basalt("restore", "--from", location, *sockets(target))
        wait_for_rebuilt_indexes(target.live())
        assert answers(target.live()) == expected


@pytest.mark.parametrize("version", VERSIONS)
def test_backup_is_restored(version, tmp_path):
    check_restore(tmp_path / "backup", unpack_cluster(version, tmp_path))


def test_encrypted_backup_of_release_0_3_is_restored_and_its_index_rebuilt(tmp_path):
    with tarfile.open(FORMATS / "4" / "encrypted.tar.xz") as tar:
        tar.extractall(tmp_path)
    location = tmp_path / "backup"
    assert "damaged" not in basalt("backup", "list", "--from", location)
    with empty_cluster() as target:
        basalt("restore", "--from", location, "--identity", tmp_path / "key", *sockets(target))
        target.live().admin(f"CREATE USER {USER} PASSWORD '{PASSWORD}' SUPERUSER;\n")
        with connect(target.live()) as db:
            assert value(db, "SELECT count(*) FROM note WHERE text = md5(id::text)") == 501
            # The index has the whole text for this row, as release 0.3 computed it.
            query = "SELECT id FROM note WHERE right(text, length) = ''"
            db.execute("SET enable_seqscan = off")
            assert db.execute(query).fetchall() == [(0,)]
            wait_for(lambda: "note_right_idx" in str(db.execute(f"EXPLAIN {query}").fetchall()))
            assert db.execute(query).fetchall() == [(0,)]
    last = max(location.glob("*/data-*"))
    last.write_bytes(last.read_bytes()[:-1])
    assert "damaged" in basalt("backup", "list", "--from", location)


def prepare_history(version, scratch, target):
    """Unpacks the incremental backup of `version`, and returns its answers once `target` has it."""
    with tarfile.open(FORMATS / version / "history.tar.xz") as tar:
        tar.extractall(scratch)
    expected = json.loads((FORMATS / version / "history.json").read_text())
    # Release 0.1 had no homes. Its tables stay sharded, which `reloptions` would now mention.
    if version == "1":
        target.live().admin("ALTER SYSTEM SET default_placement = sharded;\n")
        # It also omitted constraint triggers from `pg_constraint`.
        (query,) = (of for of in expected if "conrelid = 'shop.booking'" in of)
        expected[query] = sorted([*expected[query], "TRIGGER DEFERRABLE"])
        # And it printed conditions and bodies as they were written, without parentheses.
        operators = r"new\.room > 2|(?<=RETURN )2 \* n|booking\.id = booked"
        expected = json.loads(re.sub(operators, r"(\g<0>)", json.dumps(expected)))
    return expected


@pytest.mark.parametrize("version", VERSIONS)
def test_incremental_backup_is_restored(version, tmp_path):
    with empty_cluster() as target:
        expected = prepare_history(version, tmp_path, target)
        basalt("restore", "--from", tmp_path / "history", *sockets(target))
        wait_for_rebuilt_indexes(target.live())
        assert history_answers(target.live()) == expected


@pytest.mark.parametrize("version", VERSIONS)
def test_databases_of_an_incremental_backup_are_restored_one_by_one(version, tmp_path):
    with Cluster(1) as target:
        make_superuser(target)
        expected = prepare_history(version, tmp_path, target)
        with psycopg.connect(target.live().url(), dbname="postgres", autocommit=True) as db:
            db.execute("CREATE TABLE own AS SELECT 1 AS id")
            db.execute("CREATE ROLE clerk; CREATE ROLE plugin_testbed; CREATE ROLE auditor")
            db.execute("ALTER ROLE clerk SET work_mem = '5MB'")
            db.execute("DROP DATABASE basalt WITH (FORCE)")
        for name in ("basalt", "annex"):
            basalt("restore", "--from", tmp_path / "history", "--database", name, *sockets(target))
        with connect(target.live()) as db:
            paused = "SELECT relname FROM pg_class WHERE 'expiry_paused=true' = ANY (reloptions)"
            assert db.execute(paused).fetchall() == ([("sample",)] if int(version) >= 4 else [])
            db.execute("ALTER TABLE IF EXISTS lab.sample RESET (expiry_paused)")
        wait_for_rebuilt_indexes(target.live())
        found = history_answers(target.live())
    # Roles and plugins belong to the cluster.
    shared = [query for query in expected if "pg_authid" in query or "_pico_" in query]
    assert found | dict.fromkeys(shared) == expected | dict.fromkeys(shared)


def contents(files):
    """Returns the time of the last change of each file in the instances' directories."""
    found = (path for path in files.glob("i?/**/*") if path.is_file() and path.name != ".lock")
    return {path: path.stat().st_mtime_ns for path in found}


def test_crashed_cluster_of_release_0_1_is_migrated(tmp_path):
    expected, location = unpack_cluster("1", tmp_path), tmp_path / "migrated"
    before = contents(tmp_path)
    migrate = ["migrate", "--to", location, "--data-dir", *sorted(tmp_path.glob("i?"))]
    with subprocess.Popen([server_binary(), *migrate]) as interrupted:
        while interrupted.poll() is None and not any(location.glob("*/data-*1")):
            time.sleep(0.001)
        interrupted.kill()
    basalt(*migrate)
    assert contents(tmp_path) == before
    check_restore(location, expected)


def test_migration_needs_no_write_access_and_no_running_server(tmp_path):
    unpack_cluster("1", tmp_path)
    directories = sorted(tmp_path.glob("i?"))
    migrate = ["migrate", "--to", tmp_path / "migrated", "--data-dir", *directories]
    with open(directories[0] / ".lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with pytest.raises(RuntimeError, match="in use by another process"):
            basalt(*migrate)
    run("chmod", "-R", "a-w", *directories)
    # Without its capabilities, root is subject to permissions too.
    prefix = ["setpriv", "--bounding-set=-all"] if os.getuid() == 0 else []
    try:
        assert "Wrote backup" in run(*prefix, server_binary(), *migrate, directories[0])
    finally:
        run("chmod", "-R", "u+w", *directories)


def test_migration_refuses_a_part_of_a_cluster_and_other_formats(tmp_path):
    unpack_cluster("1", tmp_path)
    unpack_cluster("2", tmp_path / "later")
    location = tmp_path / "migrated"
    for directories, flags, message in [
        (["i1", "i3"], [], "these instances are missing: default_2_1"),
        (["i1", "i3"], ["--allow-missing"], "lack the current data of replica set default_2"),
        (["later/i1"], [], "no intact identity of release 0.1"),
        (["backup"], [], "is not a data directory"),
    ]:
        paths = [tmp_path / name for name in directories]
        with pytest.raises(RuntimeError, match=message):
            basalt("migrate", "--to", location, *flags, "--data-dir", *paths)
    assert not any(location.glob("*"))


def test_data_directory_of_release_0_1_is_refused_unchanged(tmp_path):
    files = tmp_path / "old"
    unpack_cluster("1", files)
    before, cluster = contents(files), Cluster(1)
    node = cluster.nodes[0]
    # A new cluster's secret must not replace the copy with which the old instance can restart.
    node.directory, node.secret = files / "i1", tmp_path / "cluster.secret"
    node.secret.write_text("a" * 64)
    try:
        node.start()
        assert node.process.wait(20) != 0
        assert "`basalt migrate`" in node.log.read_text()
        assert contents(files) == before
    finally:
        cluster.__exit__()
