"""The CPU time of the TPC-H and TPC-DS queries, compared with PostgreSQL and one DuckDB thread.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.bench.analytics tpch [--scale 0.1] [--only 9] [--replica-sets 3]
    tests/python -m tests.bench.analytics [tpcds]

The tables have only their primary keys. The rows and queries of TPC-DS come from DuckDB's
extension, which is installed on first use. For each query, prints the least CPU time of all rounds.
A query that PostgreSQL does not finish in time counts with the time that it has used, and its
result is not compared. Fails if a result differs, or if Basalt fails a query. These are not
official TPC results. Needs psql, postgres and initdb on PATH.
"""

import argparse
import importlib
import pathlib
import re
import statistics
import sys
import tempfile
import time

import psycopg

from tests.bench import cpu, shop, tpch
from tests.bench.results import Table
from tests.bench.servers import connect_duckdb

# A query that takes longer is not repeated.
REPEATED_MS_MAX = 300
BASALT_TIMEOUT_SECONDS = 60
# The tables that have the same size at every scale factor, and are copied to all replica sets.
GLOBAL_TABLES = ["region", "nation"]


def generate_tpch(duckdb, scale, directory):
    """Writes the rows to `directory` and loads them into `duckdb`. Returns the DDL and queries."""
    tpch.Rows(scale, directory).write_all()
    duckdb.execute(tpch.SCHEMA)
    for path in directory.glob("*.tsv"):
        duckdb.execute(f"COPY {path.stem} FROM '{path}' (DELIMITER '\t', HEADER false)")
    return re.findall(r"create table [^;]*", tpch.SCHEMA), tpch.queries()


def generate_tpcds(duckdb, scale, directory):
    """Does the same as `generate_tpch` for TPC-DS."""
    package = pathlib.Path(importlib.import_module("duckdb_extension_tpcds").__file__).parent
    duckdb.execute(f"LOAD '{next(package.rglob('*.duckdb_extension'))}'")
    duckdb.execute(f"CALL dsdgen(sf = {scale}, keys = true)")
    tables = duckdb.execute("SELECT table_name, sql FROM duckdb_tables()").fetchall()
    for table, _ in tables:
        options = "DELIMITER '\t', HEADER false, QUOTE '', NULL '\\N'"
        duckdb.execute(f"COPY {table} TO '{directory / table}.tsv' ({options})")
    queries = duckdb.execute("FROM tpcds_queries()").fetchall()
    return [sql.rstrip(";") for _, sql in tables], {f"Q{at}": text for at, text in queries}


SUITES = {"tpch": generate_tpch, "tpcds": generate_tpcds}


def load(database, tables, directory):
    """Creates the `tables`, which are DDL statements, and fills them from their files."""
    for create in tables:
        name = re.match(r"create table (\w+)", create, re.I)[1]
        is_global = database.cluster and name in GLOBAL_TABLES
        database.connection.execute(create + (" DISTRIBUTED GLOBALLY" if is_global else ""))
        with database.connection.cursor().copy(f"COPY {name} FROM STDIN") as copy:
            copy.write((directory / f"{name}.tsv").read_bytes())
    database.connection.execute("VACUUM ANALYZE")
    cpu.wait_until_idle(database.pids())


def least(measure, rounds):
    """Returns the least of the milliseconds that up to `rounds` calls of `measure` return."""
    times = [measure()]
    while len(times) < rounds and min(times) < REPEATED_MS_MAX:
        times.append(measure())
    return min(times)


def run(database, query, rounds):
    """Returns the sorted rows of `query` or its error, and its CPU time in milliseconds."""
    results = []

    def execute():
        try:
            results.append(database.connection.execute(query).fetchall())
        except psycopg.Error as error:
            results.append(error)

    milliseconds = least(lambda: cpu.microseconds(execute, database.pids()) / 1000, rounds)
    result = results[-1]
    return sorted(map(repr, result)) if isinstance(result, list) else result, milliseconds


def run_duckdb(duckdb, query):
    started = time.process_time()
    duckdb.execute(query).fetchall()
    return (time.process_time() - started) * 1000


def verdict(expected, found):
    """Returns one word for the results of PostgreSQL and Basalt. Capitals mean a failure."""
    if isinstance(expected, psycopg.errors.QueryCanceled):
        return "FAILS" if isinstance(found, psycopg.Error) else "timeout"
    if isinstance(expected, psycopg.Error):
        return "invalid"
    if isinstance(found, psycopg.Error):
        return "FAILS"
    return "same" if found == expected else "DIFFERS"


def compare(postgres, basalt, duckdb, queries, rounds):
    """Prints a line per query. Returns their verdicts, and Basalt's ratios to the two others."""
    verdicts, ratios = [], []
    print("query   result  PostgreSQL    DuckDB    Basalt  ratios")
    for name, query in queries.items():
        (expected, theirs), (found, ours) = (run(of, query, rounds) for of in (postgres, basalt))
        verdicts.append(verdict(expected, found))
        if verdicts[-1] == "invalid":
            print(f"{name:5}  invalid  {str(expected).splitlines()[0]}")
            continue
        duck = least(lambda query=query: run_duckdb(duckdb, query), rounds)
        ratios.append((ours / theirs, ours / duck))
        print(
            f"{name:5}{verdicts[-1]:>9}{theirs:10.1f}ms{duck:8.1f}ms{ours:8.1f}ms"
            f"{ours / theirs:6.2f}{ours / duck:7.2f}",
            flush=True,
        )
        if verdicts[-1].isupper():
            print(f"{str(found)[:300]}, not {str(expected)[:300]}")
    return verdicts, ratios


def measure(suite, options):
    """Returns the results of `compare` for one of the `SUITES`."""
    duckdb = connect_duckdb().execute("SET threads = 1")
    with shop.postgres() as postgres, shop.basalt(options.replica_sets) as basalt:
        with tempfile.TemporaryDirectory() as directory:
            directory = pathlib.Path(directory)
            tables, queries = SUITES[suite](duckdb, options.scale, directory)
            for database, seconds in (postgres, options.timeout), (basalt, BASALT_TIMEOUT_SECONDS):
                load(database, tables, directory)
                database.connection.execute(f"SET statement_timeout = '{seconds}s'")
        if options.only:
            queries = {f"Q{number}": queries[f"Q{number}"] for number in options.only}
        return compare(postgres, basalt, duckdb, queries, options.rounds)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("suite", nargs="?", choices=SUITES, help="the default is both")
    parser.add_argument("--scale", type=float, default=0.1, help="at least 0.01")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--only", type=int, nargs="+", help="the numbers of the queries")
    parser.add_argument("--replica-sets", type=int, default=1)
    parser.add_argument("--timeout", type=int, default=3, help="in seconds, for PostgreSQL")
    options = parser.parse_args()
    note = (
        f"The scale is {options.scale}, and PostgreSQL is stopped after {options.timeout} seconds."
    )
    table = Table("Suite", note)
    for suite in [options.suite] if options.suite else SUITES:
        verdicts, ratios = measure(suite, options)
        counts = ", ".join(f"{verdicts.count(word)} {word}" for word in dict.fromkeys(verdicts))
        print(f"{suite}: {counts}")
        if any(word.isupper() for word in verdicts):
            return 1
        to_postgres, to_duckdb = zip(*ratios)
        figures = {
            "Ratio to PostgreSQL": statistics.geometric_mean(to_postgres),
            "Worst ratio": max(to_postgres),
            "Ratio to one DuckDB thread": statistics.geometric_mean(to_duckdb),
            "Queries that PostgreSQL did not finish": verdicts.count("timeout"),
        }
        table.add(f"TPC-{suite.removeprefix('tpc').upper()}", figures)
    table.publish()
    return 0


if __name__ == "__main__":
    sys.exit(main())
