"""pg_dump and pg_restore carry `restore.sql` from PostgreSQL into a server, and out of it into PostgreSQL again.

PostgreSQL judges both ways: the server has the rows that it has, and it dumps what came back as it dumped the original.
"""

import difflib
import subprocess

from fetch import HERE
from postgres import Postgres

SCHEMA = "fleet"
RELATIONS = f"""SELECT c.oid::regclass FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                WHERE n.nspname = '{SCHEMA}' AND c.relkind IN ('r', 'v', 'm') ORDER BY c.relname"""


class Failed(Exception):
    """A step has failed; the steps behind it need it."""


def run(*command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    if done.returncode != 0:
        raise Failed(f"{command[0]}: {done.stderr[-3000:]}")
    return done.stdout.splitlines()


def psql(url, *arguments):
    return run("psql", "-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", *arguments, url)


def rows(url):
    relations = psql(url, "-c", RELATIONS)
    return [f"{name}: {row}" for name in relations for row in sorted(psql(url, "-c", f"TABLE {name}"))]


def definitions(url):
    # Two lines have a key that is new each time.
    return [line for line in run("pg_dump", "--schema-only", f"--schema={SCHEMA}", url) if "restrict " not in line]


def carry(source, target, archive):
    run("pg_dump", "--format=custom", f"--schema={SCHEMA}", f"--file={archive}", source)
    run("pg_restore", f"--dbname={target}", archive)


def compared(name, expected, got):
    difference = "\n".join(difflib.unified_diff(expected, got, lineterm="", n=1))
    return f"ok {name}" if expected and not difference else f"FAIL {name}\n{difference}"


def steps(url, postgres):
    judge, archive = postgres.url(), postgres.folder / "archive"
    psql(judge, "-f", HERE / "restore.sql")
    original_rows, original_definitions = rows(judge), definitions(judge)
    carry(judge, url, archive)
    yield compared("rows restored from PostgreSQL", original_rows, rows(url))
    psql(judge, "-c", f"DROP SCHEMA {SCHEMA} CASCADE")
    carry(url, judge, archive)
    yield compared("rows restored into PostgreSQL", original_rows, rows(judge))
    yield compared("definitions restored into PostgreSQL", original_definitions, definitions(judge))
    run("pg_restore", "--clean", "--if-exists", f"--dbname={url}", archive)
    yield compared("own archive restored over what is there", original_rows, rows(url))
    run("pg_restore", "--single-transaction", "--clean", "--if-exists", f"--dbname={url}", archive)
    yield compared("the same in a single transaction", original_rows, rows(url))


def check(url):
    """Returns a line for each case."""
    lines = []
    with Postgres() as postgres:
        try:
            lines.extend(steps(url, postgres))
        except Failed as why:
            lines.append(f"FAIL {why}")
        psql(url, "-c", f"DROP SCHEMA IF EXISTS {SCHEMA} CASCADE")
    return lines
