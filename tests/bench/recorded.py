"""The queries of the applications in tests/apps, on grown copies of their tables.

An application runs once on PostgreSQL, which logs its statements. The log and a dump of the
database are cached. Each table then grows by copies of its rows whose keys are shifted, so that the
copies refer to each other as the originals do, and a lookup by key finds no more rows than before.
"""

import contextlib
import json
import pathlib
import re
import tempfile

import psycopg

from tests.apps.conftest import Database
from tests.apps.launch import PROGRAMS as SOURCES
from tests.apps.launch import run_python
from tests.bench import shop
from tests.harness.cluster import PASSWORD, USER
from tests.harness.optional_dependencies import CACHE, REQUIREMENTS
from tests.harness.postgres import Postgres
from tests.harness.process import run

PROGRAMS = {"optuna": "optuna_study", "trac": "trac_tickets", "kinto": "kinto_records"}
# The distance between the integer keys of consecutive copies.
KEY_STEP = 10_000
# The columns that can be written, and whether each belongs to a unique or foreign key.
COLUMNS = """
    SELECT c.oid::regclass::text, quote_ident(a.attname), a.atttypid::regtype::text,
        EXISTS (SELECT FROM pg_index
                WHERE indrelid = c.oid AND indisunique AND a.attnum = ANY (indkey))
        OR EXISTS (SELECT FROM pg_constraint
                   WHERE conrelid = c.oid AND contype = 'f' AND a.attnum = ANY (conkey))
    FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
    WHERE c.relnamespace = 'public'::regnamespace AND c.relkind = 'r'
        AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = ''
    ORDER BY 1, a.attnum"""


def dump(url):
    return run("pg_dump", "--no-owner", "--no-privileges", url)


def restore(url, script):
    run("psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", url, input=script)


def logged_queries(log):
    """Returns the last query of each form in PostgreSQL's JSON log, with its arguments."""
    queries = {}
    for entry in map(json.loads, log.splitlines()):
        found = re.match(r"(?:statement|execute [^:]*):\s+(SELECT|WITH)\b", entry["message"], re.I)
        query = entry["message"][found.start(1) :].strip().rstrip(";") if found else ""
        if not query or re.search(r"\b(INSERT|UPDATE|DELETE)\b", query, re.I):
            continue
        values = re.findall(r"\$\d+ = ('(?:[^']|'')*'|NULL)", entry.get("detail", ""))
        form = re.sub(r"('(?:[^']|'')*'|\$?\b\d+\b)(::\w+)?(,\s*)?", "", query)
        queries[form] = (query, ", ".join(values))
    return [queries[form] for form in sorted(queries)]


def record(application):
    """Returns the queries of an application and a dump of its database."""
    program, cached = PROGRAMS[application], CACHE / "recorded" / f"{application}.json"
    sources = [SOURCES / f"{program}.py", REQUIREMENTS / "apps" / f"{application}.txt"]
    version = [path.read_text() for path in sources]
    if not cached.exists() or json.loads(cached.read_text())["version"] != version:
        settings = ["logging_collector=on", "log_destination=jsonlog", "log_statement=all"]
        with Postgres(settings=settings) as server, tempfile.TemporaryDirectory() as directory:
            database = Database(USER, PASSWORD, "127.0.0.1", server.port, "basalt")
            run_python(application, program, database, pathlib.Path(directory))
            script = dump(server.url())
            logs = sorted(server.directory.glob("data/log/*.json"))
            log = "".join(path.read_text() for path in logs)
        queries = logged_queries(log[: log.rindex("\n")])
        cached.parent.mkdir(parents=True, exist_ok=True)
        cached.write_text(json.dumps({"version": version, "queries": queries, "dump": script}))
    recording = json.loads(cached.read_text())
    return recording["queries"], recording["dump"]


def grow(connection, rows):
    """Copies the rows of all tables until they have about `rows` in all. Returns their names."""
    tables = {}
    for table, column, kind, is_key in connection.execute(COLUMNS).fetchall():
        value = column
        if is_key and kind in ("integer", "bigint"):
            value = f"{column} + copy_number * {KEY_STEP}"
        elif is_key and kind in ("text", "character varying"):
            value = f"copy_number || '~' || {column}"
        tables.setdefault(table, {})[column] = value
    counts = (connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0] for table in tables)
    copies = rows // sum(counts)
    # This disables triggers and foreign keys, so that the tables can grow in any order.
    connection.execute("SET session_replication_role = replica")
    for table, values in tables.items():
        # A table of settings can have a constraint that allows only one row.
        with contextlib.suppress(psycopg.errors.CheckViolation):
            connection.execute(
                f"INSERT INTO {table} ({', '.join(values)}) SELECT {', '.join(values.values())} "
                f"FROM generate_series(1, {copies}) copy_number, {table} ON CONFLICT DO NOTHING"
            )
    return list(tables)


def reads_any(connection, query, arguments, tables):
    """Returns whether `query` is valid in the application's final schema, and reads `tables`."""
    try:
        with connection.transaction(force_rollback=True):
            connection.execute("DEALLOCATE ALL")
            connection.execute(f"PREPARE probe AS {query}")
            statement = f"EXPLAIN (FORMAT JSON) EXECUTE probe ({arguments})".removesuffix("()")
            plan = json.dumps(connection.execute(statement).fetchone()[0])
    except psycopg.Error:
        return False
    return any(f'"Relation Name": "{table}"' in plan for table in tables)


@contextlib.contextmanager
def grown(application, servers, rows):
    """Yields a database with about `rows` on each server, and the application's queries.

    The first of `servers` must be PostgreSQL.
    """
    queries, script = record(application)
    with contextlib.ExitStack() as stack:
        databases = []
        for server in servers:
            server.connection.execute(f"CREATE DATABASE {application}")
            url = f"{server.url.rpartition('/')[0]}/{application}"
            restore(url, script)
            connection = stack.enter_context(shop.connect(url))
            if not databases:
                tables = grow(connection, rows)
                queries = [query for query in queries if reads_any(connection, *query, tables)]
                script = dump(url)
            connection.execute("VACUUM ANALYZE")
            databases.append(shop.Database(url, connection, server.cluster))
        yield databases, queries
