#!/usr/bin/env bash
# Shows that psycopg 3.3.11 can lose the error of a commit that ends `executemany()`, and leave the
# connection in pipeline mode. The server is PostgreSQL 17.5.
#
# In autocommit mode, two rows violate a unique constraint:
#
#   the constraint is immediate, so that a statement fails
#     UniqueViolation, and the next query works
#   the constraint is deferred, so that the commit at Sync fails
#     OperationalError without a SQLSTATE ("cannot exit pipeline mode while busy"), and the next
#     query fails too
#
# The second result depends on timing: 297 of 300 connections had it, and 3 raised IndexError.
#
# Requires micromamba and Python. Exits with 0 if the behavior is reproduced.
set -euo pipefail
folder=$(mktemp -d)
chmod 777 "$folder"
cd "$folder"
as_user() { if [ "$(id -u)" = 0 ]; then runuser -u nobody -- "$@"; else "$@"; fi; }
trap 'as_user env/bin/pg_ctl -s -D data stop -m immediate || true; rm -rf "$folder"' EXIT
micromamba create --quiet --yes --prefix "$folder/env" --channel conda-forge postgresql=17.5 > /dev/null
python3 -m pip install --quiet --target packages 'psycopg[binary]==3.3.11'
as_user env/bin/initdb -D data -U postgres > /dev/null
as_user env/bin/pg_ctl -s -D data -l log -o "-c listen_addresses= -k $folder" start
PGHOST=$folder PGUSER=postgres PYTHONPATH=packages python3 - <<'EOF'
import collections
import contextlib
import logging

import psycopg

logging.disable()


def result(action, *arguments):
    try:
        action(*arguments)
    except Exception as error:
        return type(error).__name__
    return "success"


def attempt(table):
    with contextlib.closing(psycopg.connect(autocommit=True)) as db:
        insert = result(db.cursor().executemany, f"INSERT INTO {table} VALUES (%s)", [(1,), (1,)])
        return insert, result(db.execute, "SELECT 1")


seen = {}
for mode in "immediate", "deferred":
    with psycopg.connect() as db:
        db.execute(f"CREATE TABLE {mode} (n int UNIQUE INITIALLY {mode})")
    seen[mode] = collections.Counter(attempt(mode) for _ in range(300))
    print(mode, dict(seen[mode]))
assert list(seen["immediate"]) == [("UniqueViolation", "success")]
assert ("OperationalError", "OperationalError") in seen["deferred"]
EOF
