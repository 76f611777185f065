"""psycopg 3 against the server in $URL: every type both ways, errors, batches, pipelines, fetching."""

import datetime
import decimal
import math
import os
import select
import sys
import time
import urllib.parse
import uuid

import psycopg
from psycopg import errors
from psycopg.types.json import Json, Jsonb

from report import Report

UTC = datetime.timezone.utc
INFINITY, NOT_A_NUMBER = float("inf"), float("nan")
TYPES = {
    "boolean": [True, False],
    "smallint": [-32768, 32767],
    "integer": [-(2**31), 2**31 - 1],
    "bigint": [-(2**63), 2**63 - 1],
    "real": [1.5, -0.25, INFINITY, -INFINITY, NOT_A_NUMBER],
    "double precision": [0.1, 1e300, 1e-300, 5e-324, 1.7976931348623157e308, INFINITY, -INFINITY, NOT_A_NUMBER],
    "numeric": [decimal.Decimal(t) for t in ("0", "-1.50", "1000000", "123456789012345678901234567890.5", "0.00001",
                                             "1E-30", "9" * 1000, "NaN", "Infinity", "-Infinity")],
    "numeric(12,3)": [decimal.Decimal("-999999999.999"), decimal.Decimal("0.000")],
    "text": ["", "NULL", "žluťoučký ☃ \U0001f40e", "it's \"quoted\" \\ \n", "x" * 1_000_000],
    "varchar(5)": ["", "12345", "☃☃☃☃☃"],
    "char(3)": ["abc", "a  "],
    "bytea": [b"", b"\x00\x01\xff", bytes(range(256))],
    "date": [datetime.date.min, datetime.date(2024, 2, 29), datetime.date.max],
    "timestamp": [datetime.datetime.min, datetime.datetime(2024, 2, 29, 23, 59, 59, 999999), datetime.datetime.max],
    "timestamptz": [datetime.datetime(1, 1, 1, tzinfo=UTC), datetime.datetime(2024, 2, 29, 12, 0, 0, 1, UTC),
                    datetime.datetime.max.replace(tzinfo=UTC)],
    "uuid": [uuid.UUID(int=0), uuid.UUID("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"), uuid.UUID(int=2**128 - 1)],
    "json": [{"a": [1, None, "ž"], "b": {}}, [], "text", 1.5],
    "jsonb": [{"a": [1, None, "ž"], "b": {}}, [], "text", 1.5],
    "oid": [0, 2**32 - 1],
    "integer[]": [[], [1, None, -(2**31)]],
    "bigint[]": [[2**63 - 1]],
    "double precision[]": [[0.5, INFINITY, None]],
    "text[]": [["", "NULL", None, 'a "b", {c}\\', "☃"]],
    "numeric[]": [[decimal.Decimal("1.50")]],
    "bytea[]": [[b"", b"\x00\xff"]],
    "uuid[]": [[uuid.UUID(int=1)]],
    "date[]": [[datetime.date(2024, 2, 29)]],
}
MODES = {
    # How values are sent, in what format they come back, the kind of cursor.
    "as text": ("%t", False, psycopg.Cursor),
    "as binary": ("%b", True, psycopg.Cursor),
    "as literals": ("%s", False, psycopg.ClientCursor),
}


def equal(got, want, what):
    assert got == want, f"{what}: got {got!r}, not {want!r}"


def same(got, want):
    if isinstance(want, float):
        return math.isnan(got) if math.isnan(want) else got == want
    if isinstance(want, decimal.Decimal):
        return got.as_tuple() == want.as_tuple()
    return got == want


def round_trip(connection, sql_type, mode):
    """A constant back, a stored row back, and NULL."""
    mark, binary, kind = MODES[mode]
    cursor = kind(connection)
    # A name of its own: a driver's prepared statement must not find another type of column.
    table = "".join(c if c.isalnum() else "_" for c in f"kept {sql_type} {mode}")
    cursor.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, v {sql_type})")
    for k, value in enumerate([*TYPES[sql_type], None]):
        wrapped = {"json": Json, "jsonb": Jsonb}.get(sql_type)
        sent = wrapped(value) if wrapped and value is not None else value
        # The client's own literals name no format for what comes back.
        format = {} if kind is psycopg.ClientCursor else {"binary": binary}
        direct = cursor.execute(f"SELECT ({mark})::{sql_type}", [sent], **format).fetchone()[0]
        assert same(direct, value), f"SELECT of {sql_type}: got {direct!r:.200}, not {value!r:.200}"
        cursor.execute(f"INSERT INTO {table} VALUES (%s, ({mark})::{sql_type})", [k, sent])
        stored = cursor.execute(f"SELECT v FROM {table} WHERE id = %s", [k], **format).fetchone()[0]
        assert same(stored, value), f"stored {sql_type}: got {stored!r:.200}, not {value!r:.200}"
    cursor.execute(f"DROP TABLE {table}")


def error_states(connection):
    connection.execute("CREATE TABLE unique_rows (id int PRIMARY KEY, v int NOT NULL)")
    connection.execute("INSERT INTO unique_rows VALUES (1, 1)")
    for sql, kind in [
        ("INSERT INTO unique_rows VALUES (1, 2)", errors.UniqueViolation),
        ("INSERT INTO unique_rows VALUES (2, NULL)", errors.NotNullViolation),
        ("SELECT 1/0", errors.DivisionByZero),
        ("SELECT * FROM nowhere", errors.UndefinedTable),
        ("SELECT nothing FROM unique_rows", errors.UndefinedColumn),
        ("SELEC 1", errors.SyntaxError),
        ("SELECT 'x'::int", errors.InvalidTextRepresentation),
        ("SELECT 32768::smallint", errors.NumericValueOutOfRange),
        ("SELECT nosuch(1)", errors.UndefinedFunction),
        ("SELECT '2024-02-30'::date", errors.DatetimeFieldOverflow),
        ("SELECT 9223372036854775807 + 1", errors.NumericValueOutOfRange),
        ("SELECT '{'::json", errors.InvalidTextRepresentation),
        ("CREATE TABLE unique_rows (id int PRIMARY KEY)", errors.DuplicateTable),
        ("DROP TABLE nowhere", errors.UndefinedTable),
        ("CREATE TABLE nothing (id int PRIMARY KEY, v xml)", errors.FeatureNotSupported),
    ]:
        try:
            connection.execute(sql)
        except kind:
            continue
        except psycopg.Error as error:
            raise AssertionError(f"{sql}: {error.sqlstate} {error}, not {kind.__name__}") from error
        raise AssertionError(f"{sql}: no error")
    equal(connection.execute("SELECT 1").fetchone(), (1,), "after the errors")


def many(connection):
    connection.execute("CREATE TABLE batch (id int PRIMARY KEY, v text)")
    cursor = connection.cursor()
    cursor.executemany("INSERT INTO batch VALUES (%s, %s)", [(k, f"row {k}") for k in range(200)])
    equal(cursor.rowcount, 200, "rowcount")
    equal(connection.execute("SELECT count(*) FROM batch").fetchone(), (200,), "count")


def pipeline(connection):
    with connection.pipeline():
        cursors = [connection.execute("SELECT %s::int * 2", [k]) for k in range(50)]
    equal([c.fetchone()[0] for c in cursors], [k * 2 for k in range(50)], "pipeline")


def broken_pipeline(connection):
    """What was synced before the error stays, what stands behind the error is not run, up to the next Sync."""
    try:
        with connection.pipeline() as pipe:
            connection.execute("UPDATE batch SET v = 'before' WHERE id = 150")
            pipe.sync()
            connection.execute("SELECT 1/0")
            connection.execute("UPDATE batch SET v = 'behind' WHERE id = 151")
        raise AssertionError("no error from the pipeline")
    except errors.DivisionByZero:
        pass
    rows = connection.execute("SELECT v FROM batch WHERE id IN (150, 151) ORDER BY id").fetchall()
    equal(rows, [("before",), ("row 151",)], "rows")


def fetching(connection):
    cursor = connection.execute("SELECT id, v FROM batch ORDER BY id")
    equal([c.name for c in cursor.description], ["id", "v"], "names")
    equal(cursor.fetchone(), (0, "row 0"), "fetchone")
    equal(len(cursor.fetchmany(9)), 9, "fetchmany")
    equal(len(cursor.fetchall()), 190, "fetchall")
    streamed = sum(1 for _ in connection.cursor().stream("SELECT id FROM batch"))
    equal(streamed, 200, "streamed")


def prepared(connection):
    for k in range(20):
        row = connection.execute("SELECT v FROM batch WHERE id = %s", [k], prepare=True).fetchone()
        equal(row, (f"row {k}",), "prepared")
    connection.execute("DROP TABLE batch")
    connection.execute("CREATE TABLE batch (id int PRIMARY KEY, w int, v text)")
    connection.execute("INSERT INTO batch VALUES (1, 2, 'new')")
    row = connection.execute("SELECT v FROM batch WHERE id = %s", [1], prepare=True).fetchone()
    equal(row, ("new",), "prepared, after the table changed")


def type_lookup(connection):
    query = "SELECT typname, oid, typarray, oid::regtype::text FROM pg_type WHERE oid = to_regtype(%s)"
    equal(connection.execute(query, ["uuid"]).fetchone(), ("uuid", 2950, 2951, "uuid"), "uuid")
    equal(connection.execute(query, ["nothing"]).fetchone(), None, "no type")


def notifications(connection):
    """One that is sent on another connection, and nothing of what was rolled back."""
    connection.execute("LISTEN jobs")
    with psycopg.connect(os.environ["URL"]) as other:
        other.execute("NOTIFY jobs, 'never'")
        other.rollback()
        other.execute("SELECT pg_notify('jobs', 'seven')")
    heard = [(note.channel, note.payload) for note in connection.notifies(timeout=5, stop_after=1)]
    equal(heard, [("jobs", "seven")], "what was heard")
    connection.execute("UNLISTEN jobs")


def refused(connection):
    """What the server does not have yet says so, and leaves the connection usable."""
    for sql in ("CREATE RULE r AS ON INSERT TO pair DO NOTHING", "CREATE TABLE part (id int) PARTITION BY RANGE (id)"):
        try:
            connection.execute(sql)
            raise AssertionError(f"{sql}: no error")
        except errors.FeatureNotSupported:
            pass
    equal(connection.execute("SELECT 1").fetchone(), (1,), "after the refusals")


def transactions(connection):
    """The driver begins one by itself, ends it with its context, and nests them as savepoints."""
    connection.execute("CREATE TABLE account (id int PRIMARY KEY, balance int)")
    connection.execute("INSERT INTO account VALUES (1, 100), (2, 100)")
    balances = "SELECT balance FROM account ORDER BY id"
    with psycopg.connect(os.environ["URL"], connect_timeout=10) as second:
        equal(second.execute("SELECT count(*) FROM account").fetchone(), (2,), "in a transaction")
        second.execute("UPDATE account SET balance = balance - 30 WHERE id = 1")
        equal(connection.execute(balances).fetchall(), [(100,), (100,)], "not committed")
        try:
            with second.transaction():
                second.execute("UPDATE account SET balance = 0")
                second.execute("INSERT INTO account VALUES (1, 0)")
        except errors.UniqueViolation:
            pass
        second.execute("UPDATE account SET balance = balance + 30 WHERE id = 2")
        equal(second.execute(balances).fetchall(), [(70,), (130,)], "after the savepoint")
    equal(connection.execute(balances).fetchall(), [(70,), (130,)], "committed")
    with psycopg.connect(os.environ["URL"], connect_timeout=10) as second:
        second.execute("DELETE FROM account")
        second.rollback()
    equal(connection.execute(balances).fetchall(), [(70,), (130,)], "rolled back")


def write_skew(connection):
    """Two that each read what the other writes: one of them is told to begin again."""
    with psycopg.connect(os.environ["URL"]) as first, psycopg.connect(os.environ["URL"]) as second:
        total = "SELECT sum(balance) FROM account"
        equal(first.execute(total).fetchone(), second.execute(total).fetchone(), "sum")
        first.execute("UPDATE account SET balance = 0 WHERE id = 1")
        second.execute("UPDATE account SET balance = 0 WHERE id = 2")
        first.commit()
        try:
            second.commit()
            raise AssertionError("write skew: no error")
        except errors.SerializationFailure:
            second.rollback()
    equal(connection.execute("SELECT balance FROM account ORDER BY id").fetchall(), [(0,), (130,)], "one of them")
    connection.execute("DROP TABLE account")


def notices(connection):
    heard = []
    connection.add_notice_handler(lambda notice: heard.append((notice.severity, notice.message_primary)))
    connection.execute("DROP TABLE IF EXISTS nowhere")
    equal(heard, [("NOTICE", 'table "nowhere" does not exist, skipping')], "notices")


def idle_too_long():
    """A session that says nothing for longer than it may is ended, whatever it was told last."""
    cases = {
        "idle_in_transaction_session_timeout": ("BEGIN", "SELECT 1", errors.IdleInTransactionSessionTimeout,
                                                "terminating connection due to idle-in-transaction timeout"),
        "idle_session_timeout": ("SELECT 1", "SELECT repeat('x', 3000000)", errors.lookup("57P05"),
                                 "terminating connection due to idle-session timeout"),
    }
    for setting, (first, last, kind, message) in cases.items():
        with psycopg.connect(os.environ["URL"], autocommit=True) as connection:
            connection.execute(f"SET {setting} = '400ms'")
            connection.execute(first)
            for _ in range(3):
                time.sleep(0.2)
                connection.execute(last)
            begin = time.monotonic()
            select.select([connection.fileno()], [], [], 5)
            took = time.monotonic() - begin
            assert 0.3 < took < 1.5, f"{setting} of 0.4 s ended the session after {took:.2f} s"
            try:
                connection.execute("SELECT 1")
            except kind as error:
                assert message in str(error), error
            else:
                raise AssertionError(f"{setting}: the session goes on")


def waits_too_long():
    """A statement that waits for a row, or runs, for longer than it may fails, and the session goes on."""
    with psycopg.connect(os.environ["URL"], autocommit=True) as holder, \
            psycopg.connect(os.environ["URL"], autocommit=True) as waiter:
        holder.execute("CREATE TABLE held (id int PRIMARY KEY, n int)")
        holder.execute("INSERT INTO held VALUES (1, 0)")
        holder.execute("BEGIN")
        holder.execute("UPDATE held SET n = 1")
        for setting, kind in {"lock_timeout": errors.LockNotAvailable, "statement_timeout": errors.QueryCanceled}.items():
            waiter.execute(f"SET {setting} = '300ms'")
            begin = time.monotonic()
            try:
                waiter.execute("UPDATE held SET n = 2")
            except kind:
                pass
            else:
                raise AssertionError(f"{setting}: the row is locked and was changed")
            took = time.monotonic() - begin
            assert 0.25 < took < 1.5, f"{setting} of 0.3 s ended the statement after {took:.2f} s"
            waiter.execute(f"RESET {setting}")
        holder.execute("COMMIT")
        equal(waiter.execute("SELECT n FROM held").fetchone(), (1,), "the row")
        waiter.execute("DROP TABLE held")


def not_let_in():
    parts = urllib.parse.urlsplit(os.environ["URL"])
    for user, password in [(parts.username, "wrong"), ("nobody", parts.password)]:
        try:
            psycopg.connect(os.environ["URL"], user=user, password=password, connect_timeout=10)
        except psycopg.OperationalError as error:
            assert f'password authentication failed for user "{user}"' in str(error), error
            continue
        raise AssertionError(f"{user} logged in")


def any_database():
    """There is one database, whatever it is called."""
    with psycopg.connect(os.environ["URL"], dbname="any", autocommit=True) as connection:
        equal(connection.execute("SELECT current_database()").fetchone(), ("basalt",), "database")


def copy(connection):
    """Rows by COPY, as text and as binary, in and out; and what is wrong with one."""
    connection.execute("CREATE TABLE copied (id int PRIMARY KEY, t text, n numeric, a int[])")
    rows = [(k, f"row {k}\t\\", decimal.Decimal(k) / 4, [k, None]) for k in range(2_000)]
    types = ["int4", "text", "numeric", "int4[]"]
    for form in ("text", "binary"):
        with connection.cursor() as cursor:
            with cursor.copy(f"COPY copied FROM STDIN (FORMAT {form})") as into:
                into.set_types(types)
                for row in rows:
                    into.write_row(row)
            equal(cursor.rowcount, len(rows), f"rows of {form}")
            with cursor.copy(f"COPY (SELECT * FROM copied ORDER BY id) TO STDOUT (FORMAT {form})") as out:
                out.set_types(types)
                equal(list(out.rows()), rows, form)
        connection.execute("TRUNCATE copied")
    try:
        with connection.cursor().copy("COPY copied FROM STDIN") as into:
            into.write("1\tone\t1\t{}\n2\ttwo\tx\t{}\n")
    except errors.InvalidTextRepresentation as error:
        equal(error.diag.context, 'COPY copied, line 2, column n: "x"', "place")
    else:
        raise AssertionError("a number x")
    equal(connection.execute("SELECT count(*) FROM copied").fetchone(), (0,), "nothing of it")
    connection.execute("DROP TABLE copied")


def copy_progress(connection):
    """Another session sees how far a COPY has come, and nothing when it is over."""
    query = """SELECT relid::regclass::text, command, type, bytes_processed, tuples_processed > 0, tuples_excluded > 0
               FROM pg_stat_progress_copy WHERE pid = %s"""
    data, pid = "".join(f"{k}\n" for k in range(10_000)), connection.info.backend_pid
    expected = [("progress", "COPY FROM", "PIPE", len(data), True, True)]
    connection.execute("CREATE TABLE progress (id int PRIMARY KEY)")
    with psycopg.connect(os.environ["URL"], autocommit=True) as other:
        with connection.cursor().copy("COPY progress FROM STDIN WHERE id % 2 = 0") as into:
            into.write(data)
            connection.pgconn.flush()
            end = time.monotonic() + 10
            while (seen := other.execute(query, [pid]).fetchall()) != expected and time.monotonic() < end:
                time.sleep(0.02)
        equal(seen, expected, "under way")
        equal(other.execute(query, [pid]).fetchall(), [], "afterwards")
    connection.execute("DROP TABLE progress")


def server_cursor(connection):
    """A named cursor with a parameter, fetched in pieces, and moved."""
    with connection.transaction(), connection.cursor("found", scrollable=True) as cursor:
        cursor.itersize = 7
        cursor.execute("SELECT n FROM generate_series(1, %s) AS s (n)", (100,))
        equal([n for n, in cursor], list(range(1, 101)), "all rows")
        cursor.scroll(10, mode="absolute")
        equal(cursor.fetchmany(2), [(11,), (12,)], "behind the tenth")


def main():
    report = Report()
    with psycopg.connect(os.environ["URL"], autocommit=True, connect_timeout=10) as connection:
        for sql_type in TYPES:
            for mode in MODES:
                report.case(f"{sql_type} {mode}", lambda t=sql_type, m=mode: round_trip(connection, t, m))
        for body in (error_states, many, pipeline, broken_pipeline, fetching, prepared, type_lookup, notifications,
                     refused, transactions, write_skew, notices, copy, copy_progress, server_cursor):
            report.case(body.__name__.replace("_", " "), lambda b=body: b(connection))
        connection.execute("DROP TABLE unique_rows")
        connection.execute("DROP TABLE batch")
    report.case("idle too long", idle_too_long)
    report.case("waits too long", waits_too_long)
    report.case("not let in", not_let_in)
    report.case("any database", any_database)
    return 1 if report.failed else 0


sys.exit(main())
