"""Searches for the ten nearest embeddings of real text, compared with pgvector's HNSW index.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.vectors TEXTS [--rows 50000] [--queries 200] [--cache FILE.npy]

TEXTS has a different text on each line, such as the definitions of WordNet. They are embedded with
all-MiniLM-L6-v2, and those after the rows are the queries. Recall is the share of the exact
neighbors that a search returns. pgvector gets the least `hnsw.ef_search` at which that reaches
0.95. All times are the CPU time of all server processes. Needs postgres with pgvector 0.8, initdb
and psql on PATH.
"""

import argparse
import os
import pathlib

import psycopg

from tests.bench.results import Table
from tests.bench.servers import Basalt, Postgres, running
from tests.harness import optional_dependencies
from tests.harness.process import run

MODEL, DIMENSIONS = "Xenova/all-MiniLM-L6-v2", 384
NEIGHBORS, RECALL_MIN = 10, 0.95
EF_SEARCH = [10, 15, 20, 25, 30, 40, 50, 60, 80, 120, 200, 400]
# The name of each search, and the number of categories that its filter accepts out of 100.
SEARCHES = {"All rows": 100, "10% of the rows": 10, "1% of the rows": 1}


def embed(texts):
    """Returns the normalized mean of the token embeddings of each text."""
    optional_dependencies.install("embeddings")
    import numpy
    import onnxruntime
    from huggingface_hub import hf_hub_download
    from tokenizers import Tokenizer

    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.no_padding()
    session = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model_quantized.onnx"))
    tokens = [encoded.ids for encoded in tokenizer.encode_batch(texts)]
    vectors = numpy.zeros((len(texts), DIMENSIONS), numpy.float32)
    # Texts of one length need no padding.
    for length in set(map(len, tokens)):
        positions = [at for at, ids in enumerate(tokens) if len(ids) == length]
        for start in range(0, len(positions), 64):
            batch = positions[start : start + 64]
            ids = numpy.array([tokens[at] for at in batch])
            inputs = {"input_ids": ids, "attention_mask": ids * 0 + 1, "token_type_ids": ids * 0}
            vectors[batch] = session.run(None, inputs)[0].mean(axis=1)
    return vectors / numpy.linalg.norm(vectors, axis=1, keepdims=True)


def load(server, rows):
    """Returns a connection to `server` after filling its table."""
    from pgvector.psycopg import register_vector

    statement = "CREATE EXTENSION vector;"
    if isinstance(server, Basalt):
        run(server.binary, "admin", server.directory / server.name / "admin.sock", input=statement)
    else:
        server.psql(statement)
    connection = psycopg.connect(server.url(), autocommit=True)
    register_vector(connection)
    connection.execute(
        f"CREATE TABLE item (id int PRIMARY KEY, category int, embedding vector({DIMENSIONS}))"
    )
    if not isinstance(server, Basalt):
        connection.execute("SET maintenance_work_mem = '1GB'")
        connection.execute("SET hnsw.iterative_scan = relaxed_order")
    with connection.cursor().copy("COPY item FROM STDIN (FORMAT binary)") as copy:
        copy.set_types(["int4", "int4", "vector"])
        for id, vector in enumerate(rows):
            copy.write_row([id, id % 100, vector])
    connection.execute("VACUUM ANALYZE item")
    return connection


def cpu_seconds(server, action):
    """Returns the result of `action`, and the CPU time that the server has used for it."""
    server.wait_until_idle()
    before, result = server.cpu_seconds(), action()
    return result, server.cpu_seconds() - before


def search(server, connection, queries, expected, categories):
    """Returns the recall of the searches, and the CPU time of one in microseconds."""
    condition = f"WHERE category < {categories}" if categories < 100 else ""
    sql = f"SELECT id FROM item {condition} ORDER BY embedding <=> %b LIMIT {NEIGHBORS}"

    def find():
        return [connection.execute(sql, [query], prepare=True).fetchall() for query in queries]

    find()
    found, seconds = cpu_seconds(server, find)
    hits = sum(len({id for (id,) in rows} & ids) for rows, ids in zip(found, expected))
    return hits / NEIGHBORS / len(queries), seconds * 1e6 / len(queries)


def measure(server, rows, queries):
    """Yields the name, unit and value of each figure."""
    import numpy

    connection = load(server, rows)
    index = "CREATE INDEX ON item USING hnsw (embedding vector_cosine_ops)"
    yield "Build the index", "s", cpu_seconds(server, lambda: connection.execute(index))[1]
    for name, categories in SEARCHES.items():
        ids = numpy.flatnonzero(numpy.arange(len(rows)) % 100 < categories)
        order = numpy.argsort(-queries @ rows[ids].T, axis=1)[:, :NEIGHBORS]
        expected = [set(ids[nearest].tolist()) for nearest in order]
        for ef_search in EF_SEARCH[:1] if isinstance(server, Basalt) else EF_SEARCH:
            connection.execute(f"SET hnsw.ef_search = {ef_search}")
            recall, microseconds = search(server, connection, queries, expected, categories)
            if recall >= RECALL_MIN:
                break
        yield f"{name}: recall", "", recall
        yield f"{name}: search", "µs", microseconds
    connection.close()


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("texts", type=pathlib.Path)
    parser.add_argument("--rows", type=int, default=50_000)
    parser.add_argument("--queries", type=int, default=200)
    parser.add_argument("--cache", type=pathlib.Path, help="a file that keeps the embeddings")
    args = parser.parse_args()
    optional_dependencies.install("pgvector")
    import numpy

    if args.cache and args.cache.exists():
        vectors = numpy.load(args.cache)
    else:
        vectors = embed(args.texts.read_text().splitlines()[: args.rows + args.queries])
        if args.cache:
            numpy.save(args.cache, vectors)
    rows, queries = vectors[: args.rows], vectors[args.rows : args.rows + args.queries]
    assert len(queries) == args.queries, "there are too few texts"
    # As in shapes.py, an instance with a spare core would count its polling as work.
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    table = Table("Operation", f"There are {args.rows:,} vectors of {DIMENSIONS} dimensions.")
    with running(Basalt, Postgres) as servers:
        own, other = (list(measure(server, rows, queries)) for server in servers)
    for (name, unit, value), (_, _, reference) in zip(own, other):
        table.compare(name, unit, {"Basalt": [value], "PostgreSQL": [reference]})
    table.publish()


if __name__ == "__main__":
    main()
