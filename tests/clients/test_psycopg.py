"""psycopg 3: data types, errors, batches, pipelines, transactions, timeouts and COPY."""

import datetime
import decimal
import math
import select
import time
import urllib.parse
import uuid

import psycopg
import pytest
from psycopg import errors
from psycopg.types.json import Json, Jsonb

UTC = datetime.timezone.utc
INFINITY, NOT_A_NUMBER = float("inf"), float("nan")
TYPES = {
    "boolean": [True, False],
    "smallint": [-32768, 32767],
    "integer": [-(2**31), 2**31 - 1],
    "bigint": [-(2**63), 2**63 - 1],
    "real": [1.5, -0.25, INFINITY, -INFINITY, NOT_A_NUMBER],
    "double precision": [
        0.1,
        1e300,
        1e-300,
        5e-324,
        1.7976931348623157e308,
        INFINITY,
        -INFINITY,
        NOT_A_NUMBER,
    ],
    "numeric": [
        decimal.Decimal(t)
        for t in (
            "0",
            "-1.50",
            "1000000",
            "123456789012345678901234567890.5",
            "0.00001",
            "1E-30",
            "9" * 1000,
            "NaN",
            "Infinity",
            "-Infinity",
        )
    ],
    "numeric(12,3)": [decimal.Decimal("-999999999.999"), decimal.Decimal("0.000")],
    "text": ["", "NULL", "žluťoučký ☃ \U0001f40e", 'it\'s "quoted" \\ \n', "x" * 1_000_000],
    "varchar(5)": ["", "12345", "☃☃☃☃☃"],
    "char(3)": ["abc", "a  "],
    "bytea": [b"", b"\x00\x01\xff", bytes(range(256))],
    "date": [datetime.date.min, datetime.date(2024, 2, 29), datetime.date.max],
    "timestamp": [
        datetime.datetime.min,
        datetime.datetime(2024, 2, 29, 23, 59, 59, 999999),
        datetime.datetime.max,
    ],
    "timestamptz": [
        datetime.datetime(1, 1, 1, tzinfo=UTC),
        datetime.datetime(2024, 2, 29, 12, 0, 0, 1, UTC),
        datetime.datetime.max.replace(tzinfo=UTC),
    ],
    "uuid": [
        uuid.UUID(int=0),
        uuid.UUID("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"),
        uuid.UUID(int=2**128 - 1),
    ],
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
    # Placeholder, whether results are binary, and cursor class.
    "text": ("%t", False, psycopg.Cursor),
    "binary": ("%b", True, psycopg.Cursor),
    "literal": ("%s", False, psycopg.ClientCursor),
}


@pytest.fixture
def connection(url):
    with psycopg.connect(url, autocommit=True, connect_timeout=10) as connection:
        yield connection


@pytest.fixture
def batch(connection):
    """Creates the table `batch` with 200 rows and yields the cursor that inserted them."""
    connection.execute("CREATE TABLE batch (id int PRIMARY KEY, v text)")
    cursor = connection.cursor()
    cursor.executemany("INSERT INTO batch VALUES (%s, %s)", [(k, f"row {k}") for k in range(200)])
    yield cursor
    connection.execute("DROP TABLE batch")


@pytest.fixture
def account(connection):
    connection.execute("CREATE TABLE account (id int PRIMARY KEY, balance int)")
    connection.execute("INSERT INTO account VALUES (1, 100), (2, 100)")
    yield
    connection.execute("DROP TABLE account")


def same(actual, expected):
    """Compares values, treating NaN as equal to itself and requiring equal numeric scales."""
    if isinstance(expected, float):
        return math.isnan(actual) if math.isnan(expected) else actual == expected
    if isinstance(expected, decimal.Decimal):
        return actual.as_tuple() == expected.as_tuple()
    return actual == expected


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("sql_type", TYPES)
def test_round_trip(connection, sql_type, mode):
    """Each value and NULL is returned unchanged, both from a parameter and from a stored row."""
    placeholder, binary, kind = MODES[mode]
    cursor = kind(connection)
    # Use a table per case, so that a failed case does not affect the others.
    table = "".join(c if c.isalnum() else "_" for c in f"typed {sql_type} {mode}")
    cursor.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, v {sql_type})")
    for k, value in enumerate([*TYPES[sql_type], None]):
        wrapped = {"json": Json, "jsonb": Jsonb}.get(sql_type)
        sent = wrapped(value) if wrapped and value is not None else value
        # ClientCursor does not support binary results.
        options = {} if kind is psycopg.ClientCursor else {"binary": binary}
        direct = cursor.execute(
            f"SELECT ({placeholder})::{sql_type}", [sent], **options
        ).fetchone()[0]
        assert same(direct, value), (
            f"SELECT of {sql_type}: actual {direct!r:.200}, not {value!r:.200}"
        )
        cursor.execute(f"INSERT INTO {table} VALUES (%s, ({placeholder})::{sql_type})", [k, sent])
        stored = cursor.execute(f"SELECT v FROM {table} WHERE id = %s", [k], **options).fetchone()[
            0
        ]
        assert same(stored, value), f"stored {sql_type}: actual {stored!r:.200}, not {value!r:.200}"
    cursor.execute(f"DROP TABLE {table}")


def test_error_codes(connection):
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
        ("CREATE TABLE nothing (id int PRIMARY KEY, v box)", errors.FeatureNotSupported),
    ]:
        with pytest.raises(kind):
            connection.execute(sql)
    assert connection.execute("SELECT 1").fetchone() == (1,)
    connection.execute("DROP TABLE unique_rows")


def test_executemany(connection, batch):
    assert batch.rowcount == 200
    assert connection.execute("SELECT count(*) FROM batch").fetchone() == (200,)


def test_pipeline(connection):
    with connection.pipeline():
        cursors = [connection.execute("SELECT %s::int * 2", [k]) for k in range(50)]
    assert [c.fetchone()[0] for c in cursors] == [k * 2 for k in range(50)]


def test_error_in_pipeline(connection, batch):
    """Statements synced before an error are kept, and those after it are skipped until Sync."""
    with pytest.raises(errors.DivisionByZero):
        with connection.pipeline() as pipe:
            connection.execute("UPDATE batch SET v = 'before' WHERE id = 150")
            pipe.sync()
            connection.execute("SELECT 1/0")
            connection.execute("UPDATE batch SET v = 'after' WHERE id = 151")
    rows = connection.execute("SELECT v FROM batch WHERE id IN (150, 151) ORDER BY id").fetchall()
    assert rows == [("before",), ("row 151",)]


def test_fetching(connection, batch):
    cursor = connection.execute("SELECT id, v FROM batch ORDER BY id")
    assert [c.name for c in cursor.description] == ["id", "v"]
    assert cursor.fetchone() == (0, "row 0")
    assert len(cursor.fetchmany(9)) == 9
    assert len(cursor.fetchall()) == 190
    streamed = sum(1 for _ in connection.cursor().stream("SELECT id FROM batch"))
    assert streamed == 200


def test_prepared_statement_after_table_change(connection, batch):
    for k in range(20):
        row = connection.execute("SELECT v FROM batch WHERE id = %s", [k], prepare=True).fetchone()
        assert row == (f"row {k}",)
    connection.execute("DROP TABLE batch")
    connection.execute("CREATE TABLE batch (id int PRIMARY KEY, w int, v text)")
    connection.execute("INSERT INTO batch VALUES (1, 2, 'new')")
    row = connection.execute("SELECT v FROM batch WHERE id = %s", [1], prepare=True).fetchone()
    assert row == ("new",)


def test_type_lookup(connection):
    query = (
        "SELECT typname, oid, typarray, oid::regtype::text FROM pg_type WHERE oid = to_regtype(%s)"
    )
    assert connection.execute(query, ["uuid"]).fetchone() == ("uuid", 2950, 2951, "uuid")
    assert connection.execute(query, ["nothing"]).fetchone() is None


def test_notifications(connection, url):
    """Another session's notification is delivered only if its transaction commits."""
    connection.execute("LISTEN jobs")
    with psycopg.connect(url) as other:
        other.execute("NOTIFY jobs, 'never'")
        other.rollback()
        other.execute("SELECT pg_notify('jobs', 'seven')")
    received = [
        (note.channel, note.payload) for note in connection.notifies(timeout=5, stop_after=1)
    ]
    assert received == [("jobs", "seven")]
    connection.execute("UNLISTEN jobs")


def test_unsupported_features(connection):
    """Unsupported features fail with SQLSTATE 0A000 and leave the connection usable."""
    for sql in (
        "CREATE RULE r AS ON INSERT TO pair DO NOTHING",
        "CREATE TABLE part (id int) INHERITS (pg_class)",
    ):
        with pytest.raises(errors.FeatureNotSupported):
            connection.execute(sql)
    assert connection.execute("SELECT 1").fetchone() == (1,)


def test_transactions(connection, url, account):
    """Implicit transactions commit and roll back, and nested ones use savepoints."""
    balances = "SELECT balance FROM account ORDER BY id"
    with psycopg.connect(url, connect_timeout=10) as second:
        assert second.execute("SELECT count(*) FROM account").fetchone() == (2,)
        second.execute("UPDATE account SET balance = balance - 30 WHERE id = 1")
        assert connection.execute(balances).fetchall() == [(100,), (100,)]
        with pytest.raises(errors.UniqueViolation):
            with second.transaction():
                second.execute("UPDATE account SET balance = 0")
                second.execute("INSERT INTO account VALUES (1, 0)")
        second.execute("UPDATE account SET balance = balance + 30 WHERE id = 2")
        assert second.execute(balances).fetchall() == [(70,), (130,)]
    assert connection.execute(balances).fetchall() == [(70,), (130,)]
    with psycopg.connect(url, connect_timeout=10) as second:
        second.execute("DELETE FROM account")
        second.rollback()
    assert connection.execute(balances).fetchall() == [(70,), (130,)]


def test_write_skew(connection, url, account):
    """Of two transactions that each read the row that the other writes, the second fails."""
    with psycopg.connect(url) as first, psycopg.connect(url) as second:
        total = "SELECT sum(balance) FROM account"
        assert first.execute(total).fetchone() == second.execute(total).fetchone()
        first.execute("UPDATE account SET balance = 0 WHERE id = 1")
        second.execute("UPDATE account SET balance = 0 WHERE id = 2")
        first.commit()
        with pytest.raises(errors.SerializationFailure):
            second.commit()
        second.rollback()
    assert connection.execute("SELECT balance FROM account ORDER BY id").fetchall() == [
        (0,),
        (100,),
    ]


def test_notices(connection):
    received = []
    connection.add_notice_handler(
        lambda notice: received.append((notice.severity, notice.message_primary))
    )
    connection.execute("DROP TABLE IF EXISTS nowhere")
    assert received == [("NOTICE", 'table "nowhere" does not exist, skipping')]


@pytest.mark.parametrize(
    "setting, first, repeated, sqlstate",
    [
        pytest.param(
            "idle_in_transaction_session_timeout", "BEGIN", "SELECT 1", "25P03", id="in-transaction"
        ),
        pytest.param(
            "idle_session_timeout", "SELECT 1", "SELECT repeat('x', 3000000)", "57P05", id="idle"
        ),
    ],
)
def test_idle_timeout(connection, setting, first, repeated, sqlstate):
    """Each statement restarts the timer, and the session is terminated when it expires."""
    connection.execute(f"SET {setting} = '400ms'")
    connection.execute(first)
    for _ in range(3):
        time.sleep(0.2)
        sent = time.monotonic()
        connection.execute(repeated)
    received = time.monotonic()
    select.select([connection.fileno()], [], [], 5)
    # The server's timer can start long before a busy client has processed the response.
    assert sent + 0.39 < time.monotonic() < received + 1.5
    reason = {"25P03": "idle-in-transaction", "57P05": "idle-session"}[sqlstate]
    with pytest.raises(
        errors.lookup(sqlstate), match=f"terminating connection due to {reason} timeout"
    ):
        connection.execute("SELECT 1")


def test_lock_and_statement_timeouts(url):
    """A statement blocked on a row lock fails at either timeout, and the session stays usable."""
    with (
        psycopg.connect(url, autocommit=True) as holder,
        psycopg.connect(url, autocommit=True) as waiter,
    ):
        holder.execute("CREATE TABLE locked (id int PRIMARY KEY, n int)")
        holder.execute("INSERT INTO locked VALUES (1, 0)")
        holder.execute("BEGIN")
        holder.execute("UPDATE locked SET n = 1")
        for setting, kind in {
            "lock_timeout": errors.LockNotAvailable,
            "statement_timeout": errors.QueryCanceled,
        }.items():
            waiter.execute(f"SET {setting} = '300ms'")
            started = time.monotonic()
            with pytest.raises(kind):
                waiter.execute("UPDATE locked SET n = 2")
            elapsed = time.monotonic() - started
            assert 0.25 < elapsed < 1.5, setting
            waiter.execute(f"RESET {setting}")
        holder.execute("COMMIT")
        assert waiter.execute("SELECT n FROM locked").fetchone() == (1,)
        waiter.execute("DROP TABLE locked")


def test_authentication_failure(url):
    parts = urllib.parse.urlsplit(url)
    for user, password in [(parts.username, "wrong"), ("nobody", parts.password)]:
        with pytest.raises(
            psycopg.OperationalError, match=f'password authentication failed for user "{user}"'
        ):
            psycopg.connect(url, user=user, password=password, connect_timeout=10)


def test_unknown_database(url):
    with pytest.raises(psycopg.OperationalError, match='database "any" does not exist'):
        psycopg.connect(url, dbname="any")


def test_copy(connection):
    """COPY in and out in text and binary formats. An invalid row is located and aborts the COPY."""
    connection.execute("CREATE TABLE copied (id int PRIMARY KEY, t text, n numeric, a int[])")
    rows = [(k, f"row {k}\t\\", decimal.Decimal(k) / 4, [k, None]) for k in range(2_000)]
    types = ["int4", "text", "numeric", "int4[]"]
    for copy_format in ("text", "binary"):
        with connection.cursor() as cursor:
            with cursor.copy(f"COPY copied FROM STDIN (FORMAT {copy_format})") as into:
                into.set_types(types)
                for row in rows:
                    into.write_row(row)
            assert cursor.rowcount == len(rows), copy_format
            with cursor.copy(
                f"COPY (SELECT * FROM copied ORDER BY id) TO STDOUT (FORMAT {copy_format})"
            ) as out:
                out.set_types(types)
                assert list(out.rows()) == rows, copy_format
        connection.execute("TRUNCATE copied")
    with pytest.raises(errors.InvalidTextRepresentation) as error:
        with connection.cursor().copy("COPY copied FROM STDIN") as into:
            into.write("1\tone\t1\t{}\n2\ttwo\tx\t{}\n")
    assert error.value.diag.context == 'COPY copied, line 2, column n: "x"'
    assert connection.execute("SELECT count(*) FROM copied").fetchone() == (0,)
    connection.execute("DROP TABLE copied")


def test_copy_progress(connection, url):
    """Another session sees the progress of a running COPY, and no row after it ends."""
    query = """
        SELECT relid::regclass::text, command, type, bytes_processed,
            tuples_processed > 0, tuples_excluded > 0
        FROM pg_stat_progress_copy WHERE pid = %s"""
    data, pid = "".join(f"{k}\n" for k in range(10_000)), connection.info.backend_pid
    expected = [("progress", "COPY FROM", "PIPE", len(data), True, True)]
    connection.execute("CREATE TABLE progress (id int PRIMARY KEY)")
    with psycopg.connect(url, autocommit=True) as other:
        with connection.cursor().copy("COPY progress FROM STDIN WHERE id % 2 = 0") as into:
            into.write(data)
            connection.pgconn.flush()
            end = time.monotonic() + 10
            while (
                seen := other.execute(query, [pid]).fetchall()
            ) != expected and time.monotonic() < end:
                time.sleep(0.02)
        assert seen == expected
        assert other.execute(query, [pid]).fetchall() == []
    connection.execute("DROP TABLE progress")


def test_server_cursor(connection):
    """A named cursor with a parameter supports batched fetches and scrolling."""
    with connection.transaction(), connection.cursor("found", scrollable=True) as cursor:
        cursor.itersize = 7
        cursor.execute("SELECT n FROM generate_series(1, %s) AS s (n)", (100,))
        assert [n for (n,) in cursor] == list(range(1, 101))
        cursor.scroll(10, mode="absolute")
        assert cursor.fetchmany(2) == [(11,), (12,)]


@pytest.mark.parametrize("binary", [False, True])
def test_parameter_declared_with_a_user_defined_type(connection, binary):
    connection.execute("CREATE TYPE shade AS ENUM ('dark'); CREATE TYPE spot AS (x int)")
    connection.execute("CREATE TABLE spots (x int)")
    # The binary format of a row has the number of fields, and each one's type, length and value.
    row = b"".join(word.to_bytes(4, "big") for word in (1, 23, 4, 7)) if binary else b"(7)"

    def to_json(type_name, value, is_binary=binary):
        oid = connection.execute("SELECT %s::regtype::oid", (type_name,)).fetchone()[0]
        query = b"SELECT to_json($1)"
        result = connection.pgconn.exec_params(query, [value], [oid], [int(is_binary)])
        return result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) or result.get_value(0, 0)

    try:
        assert to_json("shade", b"dark") == b'"dark"'
        assert to_json("shade", b"light") == b"22P02"
        assert to_json("shade[]", b"{dark}", False) == b'["dark"]'
        assert to_json("spot", row) == to_json("spots", row) == b'{"x":7}'
        assert to_json("spots[]", b"{(7)}", False) == b'[{"x":7}]'
    finally:
        connection.execute("DROP TYPE shade, spot; DROP TABLE spots")


def test_block_of_picodata_takes_parameters_and_returns_rows(connection):
    block = """DO $$ BEGIN
        LET next = (SELECT $1 + 1);
        IF $2 = 'twice' THEN RETURN QUERY SELECT next AS n; END IF;
        RETURN QUERY SELECT next * 5000000000;
    END $$"""
    with psycopg.RawCursor(connection) as cursor:
        for values, rows in [((1, "twice"), [(2,), (10**10,)]), ((3, "once"), [(2 * 10**10,)])]:
            assert cursor.execute(block, values, prepare=True, binary=True).fetchall() == rows
            assert [column.name for column in cursor.description] == ["n"]
