"""Searches of GIN indexes over synthetic documents, compared with PostgreSQL.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.search [--documents 100000] [--queries 2000]

A document has 60 words, drawn from 20,000 with Zipf's distribution, a title and a few attributes.
The first table gives elapsed times. The second gives the CPU time of all server processes per
prepared query from one client. Both servers must return the same rows. Needs pgbench, postgres,
initdb and psql on PATH.
"""

import argparse
import itertools
import json
import random
import string
import tempfile

from tests.bench.servers import Basalt, Postgres, running
from tests.bench.targets import cpu_microseconds, wait_until_idle
from tests.harness.process import run

VOCABULARY, WORDS_PER_DOCUMENT, WORDS_PER_TITLE = 20_000, 60, 4

SCHEMA = """
CREATE TABLE word (rank int PRIMARY KEY, spelling text);
CREATE TABLE doc (id int PRIMARY KEY, title text, body text, data jsonb,
                  words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED);
"""
INDEXES = {
    "index the vectors": "words",
    "index the titles": "title gin_trgm_ops",
    "index the JSON": "data jsonb_path_ops",
}


def word(rank):
    return f"(SELECT spelling FROM word WHERE rank = {rank})"


def matching(*parts):
    return f"words @@ to_tsquery('english', {' || '.join(parts)})"


# In each query, `:n` is a number from 1 to 100.
COUNT = "SELECT count(*) FROM doc WHERE "
QUERIES = {
    "rare word": "SELECT id, title FROM doc WHERE " + matching(word("15000 + :n")),
    "frequent word": COUNT + matching(word("500 + :n")),
    "two words": COUNT + matching(word(":n"), "' & '", word("1000 + :n")),
    "phrase": COUNT + matching(word(":n"), "' <-> '", word("1000 + :n")),
    "prefix": COUNT + matching(f"left({word('5000 + :n')}, 4)", "':*'"),
    "ten best by rank": f"SELECT id FROM doc, to_tsquery('english', {word('1000 + :n')}) q "
    "WHERE words @@ q ORDER BY ts_rank(words, q) DESC, id LIMIT 10",
    "title ILIKE": COUNT + f"title ILIKE '%' || {word('1000 + :n')} || '%'",
    "JSON containment": COUNT + "data @> jsonb_build_object('author', 7 * :n)",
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
    yield "load and parse", server.milliseconds(copy)
    for name, column in INDEXES.items():
        yield name, server.milliseconds(f"CREATE INDEX ON doc USING gin ({column})")
    server.psql("VACUUM ANALYZE;")


def search(server, count):
    """Yields the name of each query and its CPU time in microseconds."""
    pids = [server.process.pid]
    for name, query in QUERIES.items():
        wait_until_idle(pids)
        script = f"\\set n random(1, 100)\n{query};\n"
        yield name, cpu_microseconds(pids, server.url(), 1, count, script)


def answers(server):
    queries = (query.replace(":n", "42") for query in QUERIES.values())
    return [sorted(server.psql(f"{query};").stdout.splitlines()) for query in queries]


def print_table(title, postgres, basalt):
    print(f"\n{title:20} {'postgres':>10} {'basalt':>10} {'ratio':>6}")
    for name, reference in postgres.items():
        ratio = f"{basalt[name] / reference:6.2f}" if reference else ""
        print(f"{name:20} {reference:10.0f} {basalt[name]:10.0f} {ratio}")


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
        running(Postgres, Basalt) as servers,
    ):
        write_data(words, documents, args.documents)
        print_table(
            "Elapsed time, ms", *(dict(load(s, words.name, documents.name)) for s in servers)
        )
        assert answers(servers[0]) == answers(servers[1]), "the servers return different rows"
        print_table("Server CPU, µs", *(dict(search(s, args.queries)) for s in servers))


if __name__ == "__main__":
    main()
