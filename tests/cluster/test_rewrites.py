"""Online rewrites beside backups, subscribers and crashes, and the display of their progress."""

import concurrent.futures
import contextlib
import os
import pty
import subprocess

import psycopg
import pytest

from tests.cluster.test_backup import basalt, empty_cluster, sockets
from tests.harness.cluster import Cluster
from tests.harness.paths import server_binary
from tests.harness.replication import (
    connect,
    connection_string,
    make_superuser,
    rows,
    value,
    wait_copied,
    wait_equal,
    wait_for,
)

SCHEMA = """
    CREATE TABLE owner (id int PRIMARY KEY, writes int DEFAULT 0);
    CREATE TABLE item (id int PRIMARY KEY, owner int NOT NULL REFERENCES owner, code int)
        PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF item FOR VALUES FROM (MINVALUE) TO (250);
    CREATE TABLE high PARTITION OF item DEFAULT"""
ROWS_AND_TRIGGER = """
    INSERT INTO owner SELECT generate_series(1, 20);
    INSERT INTO item SELECT g, g % 20 + 1, g FROM generate_series(1, 500) g;
    CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN UPDATE owner SET writes = writes + 1 WHERE id = NEW.owner; RETURN NEW; END';
    CREATE TRIGGER tally AFTER INSERT OR UPDATE ON item FOR EACH ROW EXECUTE FUNCTION tally()"""
PHASE = "SELECT max(phase) FROM pg_stat_progress_rewrite"
WAITING = "waiting for transactions"


@contextlib.contextmanager
def held_change(node, change):
    """Keeps `change` between its copy and its switch, and yields a connection for other writes."""
    with (
        concurrent.futures.ThreadPoolExecutor() as pool,
        connect(node) as ddl,
        connect(node) as holder,
        connect(node) as db,
    ):
        holder.execute("BEGIN; LOCK item, owner IN ROW EXCLUSIVE MODE")
        try:
            changed = pool.submit(ddl.execute, change)
            wait_for(lambda: changed.done() or value(db, PHASE), WAITING, seconds=20)
            yield db
        finally:
            holder.close()
        changed.result()


def test_backup_and_subscriber_get_the_writes_during_a_rewrite(tmp_path):
    changes = [
        "ALTER TABLE owner DISTRIBUTED BY (id)",
        "ALTER TABLE low DISTRIBUTED BY (owner)",
        "ALTER TABLE item ALTER code TYPE numeric",
    ]
    with (
        Cluster(2, factor=1, placement="home") as source,
        Cluster(1) as target,
        empty_cluster() as restored,
    ):
        source.wait_balanced()
        make_superuser(source)
        make_superuser(target)
        db, subscriber = connect(source.live()), connect(target.live())
        db.execute(f"{SCHEMA}; {ROWS_AND_TRIGGER}; CREATE PUBLICATION everything FOR ALL TABLES")
        subscriber.execute(SCHEMA)
        publisher = f"CONNECTION '{connection_string(source)}' PUBLICATION everything"
        subscriber.execute(f"CREATE SUBSCRIPTION copy {publisher}")
        wait_copied(subscriber)
        backup = ["backup", *sockets(source), f"--to={tmp_path}", "--incremental"]
        basalt(*backup)
        for step, change in enumerate(changes):
            with held_change(source.live(), change) as writer:
                writer.execute(f"UPDATE item SET owner = owner % 20 + 1 WHERE id % 50 = {step}")
                writer.execute(f"DELETE FROM item WHERE id % 50 = {step + 10}")
                writer.execute(f"INSERT INTO item VALUES ({-step}, 1)")
                basalt(*backup)
        assert value(db, "SELECT sum(writes) FROM owner") == 30 + len(changes)
        assert value(db, "SELECT count(*) FROM item") == 500 - 30 + len(changes)
        wait_equal(db, subscriber, "item", "owner")
        basalt(*backup)
        basalt("restore", *sockets(restored), f"--from={tmp_path}")
        for table in ("item", "owner"):
            assert rows(connect(restored.live()), table) == rows(db, table)


@pytest.mark.parametrize("victim", ["leader", "session"])
def test_killed_instance_leaves_a_whole_table(victim):
    with Cluster(3, placement="home") as cluster:
        leader = cluster.leader()
        session, other = (node for node in cluster.nodes if node is not leader)
        make_superuser(cluster)
        db = connect(other)
        db.execute(f"{SCHEMA}; {ROWS_AND_TRIGGER}")
        killed = leader if victim == "leader" else session
        lost = pytest.raises(psycopg.OperationalError)
        with (
            contextlib.nullcontext() if victim == "leader" else lost,
            held_change(session, "ALTER TABLE item ALTER code TYPE numeric") as writer,
        ):
            writer.execute("UPDATE item SET code = 0 WHERE id <= 100")
            killed.kill()
        killed.start()
        killed.wait_ready()
        kind = "numeric" if victim == "leader" else "integer"
        state = "SELECT (pg_typeof(min(code)), count(*), count(nullif(code, 0)))::text FROM item"
        assert value(db, state) == f"({kind},500,400)"
        assert "No damage" in cluster.command("verify")


def test_status_and_shell_show_the_progress():
    with Cluster(1) as cluster, connect(cluster.live()) as holder:
        holder.execute("CREATE TABLE t AS SELECT generate_series(1, 100) AS id")
        holder.execute("BEGIN; INSERT INTO t VALUES (0)")
        terminal, stderr = pty.openpty()
        command = [
            server_binary(),
            "sql",
            cluster.live().url(),
            "-c",
            "ALTER TABLE t ADD UNIQUE (id)",
        ]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=stderr) as shell:
            os.close(stderr)
            try:
                wait_for(lambda: f"public.t: {WAITING}, 100 %" in cluster.command("status"))
                assert f"{WAITING}: 100 of about 100 rows" in os.read(terminal, 1000).decode()
            finally:
                holder.execute("COMMIT")
        os.close(terminal)
        assert shell.returncode == 0
