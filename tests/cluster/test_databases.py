"""Several databases on three replica sets, managed with PostgreSQL's client programs."""

import psycopg
import pytest

from tests.cluster.test_dump_restore import ADMIN_PASSWORD, three_replica_sets
from tests.harness.cluster import PASSWORD, USER
from tests.harness.process import run
from tests.harness.wire import Connection, ServerError

pytestmark = pytest.mark.needs("psql", "createdb", "dropdb", "pg_dump", "pg_dumpall")

FILL = """
    CREATE TABLE item (id serial PRIMARY KEY, name text UNIQUE);
    INSERT INTO item (name) SELECT current_database() || g FROM generate_series(1, 500) g"""


@pytest.fixture(scope="module")
def nodes():
    with three_replica_sets() as cluster:
        yield cluster.nodes


def client(node, *command):
    """Runs a client program as the superuser and returns its output."""
    server = {"PGHOST": "127.0.0.1", "PGPORT": str(node.pg)}
    return run(*command, env={**server, "PGUSER": "admin", "PGPASSWORD": ADMIN_PASSWORD})


def psql(node, database, *commands):
    options = [f"--command={command}" for command in commands]
    return client(node, "psql", "-XqAt", "-v", "ON_ERROR_STOP=1", *options, database).splitlines()


def connect(node, database):
    return psycopg.connect(f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{node.pg}/{database}")


def test_create_copy_list_and_drop(nodes):
    client(nodes[0], "createdb", f"--owner={USER}", "shop", "The original")
    psql(nodes[1], "shop", FILL)
    client(nodes[2], "createdb", "--template=shop", "copy")
    count = "SELECT current_database(), count(*) FROM item"
    switch = psql(nodes[0], "copy", "DELETE FROM item WHERE id > 7", count, r"\c shop", count)
    assert switch == ["copy|7", "shop|500"]
    (listed,) = psql(nodes[1], "postgres", r"\l+ shop")
    assert listed.startswith(f"shop|{USER}|UTF8|C|C.UTF-8|") and listed.endswith("|The original")

    with connect(nodes[1], "shop") as session:
        client(nodes[0], "dropdb", "--force", "shop")
        with pytest.raises(psycopg.errors.AdminShutdown):
            session.execute("SELECT 1")
    with pytest.raises(psycopg.OperationalError, match='database "shop" does not exist'):
        connect(nodes[2], "shop")
    assert psql(nodes[2], "copy", count) == ["copy|7"]
    client(nodes[0], "dropdb", "copy")


def test_connection_limit_counts_all_instances_and_connect_is_checked(nodes):
    psql(nodes[0], "postgres", "CREATE DATABASE small CONNECTION LIMIT 1")
    with connect(nodes[1], "small"), connect(nodes[1], "postgres"):
        with pytest.raises(psycopg.OperationalError, match="too many connections for database"):
            connect(nodes[2], "small")
        psql(nodes[2], "small", "REVOKE CONNECT ON DATABASE small FROM PUBLIC")
    with pytest.raises(psycopg.OperationalError, match='permission denied for database "small"'):
        connect(nodes[0], "small")
    client(nodes[0], "dropdb", "small")


def test_url_without_a_database(nodes):
    port, current = nodes[0].pg, "SELECT current_database()"
    assert Connection(port, database="").query(current) == [["basalt"]]
    with psycopg.connect(f"postgres://admin:{ADMIN_PASSWORD}@127.0.0.1:{port}") as connection:
        assert connection.execute(current).fetchone() == ("basalt",)
    # Frameworks connect to a database with the name of their user to learn whether it exists.
    with pytest.raises(ServerError, match="3D000"):
        Connection(port, database=USER)


def test_pg_dumpall_restores_every_database(nodes, tmp_path):
    options = {"first": "CONNECTION LIMIT 5", "second": f"OWNER {USER} IS_TEMPLATE true"}
    for name in options:
        psql(nodes[0], "postgres", f"CREATE DATABASE {name} {options[name]}")
        psql(nodes[1], name, FILL, f"ALTER DATABASE {name} SET app.name = {name}")
    psql(nodes[2], "first", "REVOKE TEMP ON DATABASE first FROM PUBLIC")
    script = client(nodes[2], "pg_dumpall")
    # As in PostgreSQL, the script also creates what every new cluster already has.
    for existing in ("admin", USER):
        script = script.replace(f"CREATE ROLE {existing};", "")
    (tmp_path / "all.sql").write_text(script)
    databases = (
        "SELECT datname, pg_get_userbyid(datdba), datistemplate, datconnlimit, "
        "has_database_privilege('public', oid, 'TEMP') FROM pg_database ORDER BY 1"
    )
    contents = "SELECT current_setting('app.name'), count(*), min(name) FROM item"
    with three_replica_sets() as target:
        node = target.nodes[0]
        psql(node, "postgres", "DROP DATABASE basalt", rf"\i {tmp_path / 'all.sql'}")
        assert psql(node, "postgres", databases) == psql(nodes[0], "postgres", databases)
        for name in options:
            assert psql(target.nodes[1], name, contents) == [f"{name}|500|{name}1"]


def test_slots_are_dropped_with_their_database(nodes):
    client(nodes[0], "createdb", "source")
    psql(nodes[1], "source", "SELECT pg_create_logical_replication_slot('changes', 'pgoutput')")
    slots = "SELECT slot_name, database FROM pg_replication_slots"
    assert psql(nodes[1], "postgres", slots) == ["changes|source"]
    client(nodes[2], "dropdb", "source")
    assert psql(nodes[2], "postgres", slots) == []
