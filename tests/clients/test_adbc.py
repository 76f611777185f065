"""ADBC: Arrow tables, which the driver transfers in both directions with binary COPY."""

import datetime
import decimal

import pytest

from tests.harness import optional_dependencies

pytestmark = pytest.mark.optional

ROWS = 20_000


@pytest.fixture(scope="module")
def database(url):
    # The driver is large, so it is installed and imported only when these tests run.
    optional_dependencies.install("adbc")
    from adbc_driver_postgresql import dbapi

    with dbapi.connect(url) as connection:
        yield connection


@pytest.fixture
def connection(database):
    """Yields the shared connection with the table `arrow_rows`, and rolls back afterward."""
    with database.cursor() as cursor:
        assert cursor.adbc_ingest("arrow_rows", table(), mode="create") == ROWS
    database.commit()
    yield database
    database.rollback()
    with database.cursor() as cursor:
        cursor.execute("DROP TABLE arrow_rows")
    database.commit()


def table():
    import pyarrow

    day = datetime.date(2024, 2, 29)
    moment = datetime.datetime(2024, 2, 29, 12, 30, 0, 1)
    return pyarrow.table(
        {
            "id": pyarrow.array(range(ROWS), pyarrow.int64()),
            "small": pyarrow.array([k % 100 for k in range(ROWS)], pyarrow.int16()),
            "name": [f"row {k} ☃" if k % 7 else None for k in range(ROWS)],
            "share": [k / 3 for k in range(ROWS)],
            "raw": [bytes([k % 256]) for k in range(ROWS)],
            "day": [day + datetime.timedelta(k % 1000) for k in range(ROWS)],
            "at": pyarrow.array([moment] * ROWS, pyarrow.timestamp("us")),
            "is_odd": [k % 2 == 1 for k in range(ROWS)],
        }
    )


def test_append(connection):
    with connection.cursor() as cursor:
        assert cursor.adbc_ingest("arrow_rows", table().slice(0, 10), mode="append") == 10
        cursor.execute("DELETE FROM arrow_rows WHERE id < 10")
        connection.commit()
        cursor.execute("SELECT count(*) FROM arrow_rows")
        assert cursor.fetchone() == (ROWS - 10,)


def test_fetch(connection):
    with connection.cursor() as cursor:
        cursor.execute("SELECT * FROM arrow_rows ORDER BY id")
        assert cursor.fetch_arrow_table().to_pylist() == table().to_pylist()


def test_values(connection):
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT 1.50::numeric AS n, ARRAY[1, NULL] AS a, '1 day'::interval AS i, "
            "NULL::text AS t, 'x'::varchar AS v"
        )
        row = cursor.fetchone()
        assert (decimal.Decimal(row[0]), row[1], row[3], row[4]) == (
            decimal.Decimal("1.50"),
            [1, None],
            None,
            "x",
        )


def test_parameters(connection):
    with connection.cursor() as cursor:
        cursor.execute("SELECT id, name FROM arrow_rows WHERE id = $1", (11,))
        assert cursor.fetchall() == [(11, "row 11 ☃")]
        cursor.executemany("UPDATE arrow_rows SET small = $1 WHERE id = $2", [(1, 11), (2, 12)])
        cursor.execute("SELECT sum(small) FROM arrow_rows WHERE id IN (11, 12)")
        assert int(cursor.fetchone()[0]) == 3


def test_metadata(connection):
    """The driver reads table and column definitions from the catalog."""
    schema = connection.adbc_get_table_schema("arrow_rows")
    assert [str(field.type) for field in schema][:4] == ["int64", "int16", "string", "double"]
    objects = (
        connection.adbc_get_objects(depth="columns", table_name_filter="arrow_rows")
        .read_all()
        .to_pylist()
    )
    found = [
        table
        for catalog in objects
        for schema in catalog["catalog_db_schemas"]
        for table in schema["db_schema_tables"]
    ]
    # The driver's catalog query does not order the columns.
    columns = sorted(column["column_name"] for column in found[0]["table_columns"])
    assert columns == sorted(table().column_names)


def test_duckdb_over_arrow(connection):
    """DuckDB aggregates the rows as they stream in."""
    import duckdb

    with connection.cursor() as cursor:
        cursor.execute("SELECT small, id FROM arrow_rows")
        # DuckDB resolves the table name `rows` to this local variable.
        rows = cursor.fetch_record_batch()  # noqa: F841
        found = duckdb.sql(
            "SELECT small, sum(id)::bigint FROM rows GROUP BY small ORDER BY small LIMIT 2"
        ).fetchall()
    sums = [sum(k for k in range(ROWS) if k % 100 == small) for small in (0, 1)]
    assert found == list(enumerate(sums))
