"""pgvector's Python client, with psycopg in both formats and with SQLAlchemy."""

import psycopg
import pytest

from tests.harness import optional_dependencies
from tests.harness.cluster import Cluster

pytestmark = pytest.mark.optional


@pytest.fixture(scope="module")
def url():
    """Yields the URL of a separate cluster, because only a superuser may create the extension."""
    optional_dependencies.install("pgvector")
    optional_dependencies.install("sqlalchemy")
    with Cluster(1) as cluster:
        cluster.nodes[0].admin("CREATE EXTENSION vector;\n")
        yield cluster.nodes[0].url()


@pytest.fixture
def connection(url):
    from pgvector.psycopg import register_vector

    with psycopg.connect(url, autocommit=True) as connection:
        register_vector(connection)
        connection.execute("CREATE TABLE point (id int PRIMARY KEY, v vector(3), h halfvec(3))")
        yield connection
        connection.execute("DROP TABLE point")


@pytest.mark.parametrize("binary", [False, True])
def test_psycopg_copies_and_searches(connection, binary):
    from pgvector import HalfVector, Vector

    options = "(FORMAT binary)" if binary else ""
    with connection.cursor().copy(f"COPY point FROM STDIN {options}") as copy:
        copy.set_types(["int4", "vector", "halfvec"])
        for id in range(500):
            copy.write_row([id, Vector([id, -1.5, 0]), HalfVector([0.25, id, -2])])
    connection.execute("CREATE INDEX ON point USING hnsw (v vector_l2_ops)")
    sql = f"SELECT id, v, h FROM point ORDER BY v <-> {'%b' if binary else '%t'} LIMIT 2"
    rows = connection.execute(sql, [Vector([7.25, 0, 0])], binary=binary).fetchall()
    assert [(id, v.to_list(), h.to_list()) for id, v, h in rows] == [
        (7, [7, -1.5, 0], [0.25, 7, -2]),
        (8, [8, -1.5, 0], [0.25, 8, -2]),
    ]


@pytest.mark.parametrize(
    ("value", "state"),
    [
        ("0001", "08P01"),
        ("00000000", "22000"),
        ("000100013f800000", "22000"),
        ("000100007fc00000", "22000"),
        ("000200003f800000", "08P01"),
        ("000100003f80000000", "22P03"),
        ("7fff0000", "54000"),
    ],
)
def test_malformed_binary_value(connection, value, state):
    result = connection.pgconn.exec_params(b"SELECT $1::vector", [bytes.fromhex(value)], None, [1])
    assert result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) == state.encode()


def test_sqlalchemy_creates_searches_and_reflects(url):
    import sqlalchemy as sa
    from pgvector.sqlalchemy import HALFVEC, VECTOR, avg

    metadata = sa.MetaData()
    item = sa.Table(
        "embedded",
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("v", VECTOR(2)),
        sa.Column("h", HALFVEC(2)),
    )
    options = {"postgresql_with": {"m": 16}, "postgresql_ops": {"v": "vector_cosine_ops"}}
    sa.Index("embedded_v", item.c.v, postgresql_using="hnsw", **options)
    engine = sa.create_engine(url.replace("postgresql://", "postgresql+psycopg://"))
    metadata.create_all(engine)
    try:
        with engine.begin() as session:
            session.execute(item.insert(), [{"v": [1, k], "h": [k, 1]} for k in range(5)])
            nearest = sa.select(item.c.id).order_by(item.c.v.cosine_distance([2, 6])).limit(2)
            assert session.scalars(nearest).all() == [4, 5]
            close = sa.select(sa.func.count()).where(item.c.h.l2_distance([0, 1]) < 2)
            assert session.scalar(close) == 2
            assert list(session.scalar(sa.select(avg(item.c.v)))) == [1, 2]
        inspector = sa.inspect(engine)
        assert [str(column["type"]) for column in inspector.get_columns("embedded")[1:]] == [
            "VECTOR(2)",
            "HALFVEC(2)",
        ]
        (index,) = inspector.get_indexes("embedded")
        assert index["dialect_options"]["postgresql_using"] == "hnsw"
    finally:
        metadata.drop_all(engine)
        engine.dispose()
