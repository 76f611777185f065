"""The buckets in sdk/bucket/vectors.tsv, against which drivers are tested, are the server's."""

import psycopg
from psycopg.pq import ExecStatus, Format

from tests.harness.paths import ROOT


def read_vectors():
    """Yields each key as its bucket and the lists of its columns' OIDs, texts and binary values."""
    for line in (ROOT / "sdk/bucket/vectors.tsv").read_text(encoding="utf-8").splitlines():
        if line and not line.startswith("#"):
            bucket, *fields = line.split("\t")
            texts = [None if text == "\\N" else text.encode() for text in fields[1::3]]
            binaries = [None if raw == "\\N" else bytes.fromhex(raw[2:]) for raw in fields[2::3]]
            yield int(bucket), [int(oid) for oid in fields[::3]], texts, binaries


def test_server_computes_the_same_buckets(url):
    vectors = list(read_vectors())
    assert len(vectors) > 100
    tables = {}
    with psycopg.connect(url) as connection, connection.transaction(force_rollback=True):
        for bucket, oids, texts, binaries in vectors:
            if tuple(oids) not in tables:
                tables[tuple(oids)] = create_table(connection, oids)
            params = ", ".join(f"${number + 1}" for number in range(len(oids)))
            query = f"SELECT bucket_id('{tables[tuple(oids)]}', {params})".encode()
            for values, form in ((texts, Format.TEXT), (binaries, Format.BINARY)):
                result = connection.pgconn.exec_params(query, values, oids, [form] * len(oids))
                assert result.status == ExecStatus.TUPLES_OK, result.error_message
                assert int(result.get_value(0, 0)) == bucket, (oids, values)


def create_table(connection, oids):
    """Creates a table that is distributed by columns of the given types, and returns its name."""
    table = "key_" + "_".join(map(str, oids))
    names = [f"c{number}" for number in range(len(oids))]
    types = [connection.adapters.types[oid].name for oid in oids]
    columns = ", ".join(map(" ".join, zip(names, types)))
    connection.execute(f"CREATE TABLE {table} ({columns}) DISTRIBUTED BY ({', '.join(names)})")
    return table
