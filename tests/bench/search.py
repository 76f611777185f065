"""Searches of GIN indexes over synthetic documents, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.search [--documents 100000] [--queries 2000]

A document has 60 words, drawn from 20,000 with Zipf's distribution, a title and a few attributes.
Loading and indexing are measured as elapsed time, and queries as the CPU time of all server
processes per prepared query from one client. Both servers must return the same rows. Needs pgbench,
postgres, initdb and psql on PATH.
"""

import argparse
import itertools
import json
import random
import string
import tempfile

from tests.bench.results import Table
from tests.bench.servers import Basalt, Postgres, running
from tests.harness.process import run

VOCABULARY, WORDS_PER_DOCUMENT, WORDS_PER_TITLE = 20_000, 60, 4

SCHEMA = """
CREATE TABLE word (rank int PRIMARY KEY, spelling text);
CREATE TABLE doc (id int PRIMARY KEY, title text, body text, data jsonb,
                  words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED);
"""
INDEXES = {
    "Index the vectors": "words",
    "Index the titles": "title gin_trgm_ops",
    "Index the JSON": "data jsonb_path_ops",
}


def word(rank):
    return f"(SELECT spelling FROM word WHERE rank = {rank})"


def matching(*parts):
    return f"words @@ to_tsquery('english', {' || '.join(parts)})"


# In each query, `:n` is a number from 1 to 100.
COUNT = "SELECT count(*) FROM doc WHERE "
QUERIES = {
    "Rare word": "SELECT id, title FROM doc WHERE " + matching(word("15000 + :n")),
    "Frequent word": COUNT + matching(word("500 + :n")),
    "Two words": COUNT + matching(word(":n"), "' & '", word("1000 + :n")),
    "Phrase": COUNT + matching(word(":n"), "' <-> '", word("1000 + :n")),
    "Prefix": COUNT + matching(f"left({word('5000 + :n')}, 4)", "':*'"),
    "Ten best by rank": f"SELECT id FROM doc, to_tsquery('english', {word('1000 + :n')}) q "
    "WHERE words @@ q ORDER BY ts_rank(words, q) DESC, id LIMIT 10",
    "`ILIKE` with a trigram index": COUNT + f"title ILIKE '%' || {word('1000 + :n')} || '%'",
    "`jsonb` containment": COUNT + "data @> jsonb_build_object('author', 7 * :n)",
}


def write_data(words_file, documents_file, count):
    rng = random.Random(0)
    letters = string.ascii_lowercase
    words = ["".join(rng.choices(letters, k=rng.randint(5, 9))) for _ in range(VOCABULARY)]
    weights = list(itertools.accumulate(1 / rank for rank in range(1, VOCABULARY + 1)))
    words_file.writelines(f"{rank}\t{spelling}\n" for rank, spelling in enumerate(words, 1))
    for id in range(count):
        body = rng.choices(words, cum_weights=weights, k=WORDS_PER_DOCUMENT)
        data = json.dumps({"author": rng.randrange(1000), "tags": body[-2:]})
        documents_file.write(
            f"{id}\t{' '.join(body[:WORDS_PER_TITLE])}\t{' '.join(body)}\t{data}\n"
        )
    words_file.flush()
    documents_file.flush()


def install_trigrams(server):
    statement = "CREATE EXTENSION pg_trgm;"
    if isinstance(server, Basalt):
        run(server.binary, "admin", server.directory / server.name / "admin.sock", input=statement)
    else:
        server.psql(statement)


def load(server, words_path, documents_path):
    """Yields the name and the duration in milliseconds of each step."""
    install_trigrams(server)
    server.psql(f"{SCHEMA}\\copy word FROM '{words_path}'\n")
    copy = f"\\copy doc (id, title, body, data) FROM '{documents_path}'"
    yield "Load and parse", server.milliseconds(copy)
    for name, column in INDEXES.items():
        yield name, server.milliseconds(f"CREATE INDEX ON doc USING gin ({column})")
    server.psql("VACUUM ANALYZE;")


def search(server, count):
    """Yields the name of each query and its CPU time in microseconds."""
    for name, query in QUERIES.items():
        server.wait_until_idle()
        before, script = server.cpu_seconds(), f"\\set n random(1, 100)\n{query};\n"
        run(
            "pgbench",
            "-n",
            "-M",
            "prepared",
            "-f",
            "-",
            "-t",
            str(count),
            server.url(),
            input=script,
        )
        server.wait_until_idle()
        yield name, (server.cpu_seconds() - before) * 1e6 / count


def answers(server):
    queries = (query.replace(":n", "42") for query in QUERIES.values())
    return [sorted(server.psql(f"{query};").stdout.splitlines()) for query in queries]


def add_rows(table, unit, servers, measure):
    """Adds a row for each name and figure that `measure` yields for a server."""
    results = {server.title: dict(measure(server)) for server in servers}
    for name in results["Basalt"]:
        table.compare(name, unit, {title: [figures[name]] for title, figures in results.items()})


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--documents", type=int, default=100_000)
    parser.add_argument("--queries", type=int, default=2_000, help="executions of each query")
    args = parser.parse_args()
    with (
        tempfile.NamedTemporaryFile("w") as words,
        tempfile.NamedTemporaryFile("w") as documents,
        running(Basalt, Postgres) as servers,
    ):
        write_data(words, documents, args.documents)
        table = Table("Operation", f"There are {args.documents:,} documents.")
        add_rows(table, "ms", servers, lambda server: load(server, words.name, documents.name))
        assert answers(servers[0]) == answers(servers[1]), "the servers return different rows"
        add_rows(table, "µs", servers, lambda server: search(server, args.queries))
    table.publish()


if __name__ == "__main__":
    main()
