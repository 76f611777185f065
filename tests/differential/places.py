"""Puts each kind of expression into each place that takes one, and compares with PostgreSQL.

    tests/python -m tests.differential.places [--topology three] [--share 1/8] [--only REGEX]

places.sql has the expressions and the places. Each combination runs in a transaction that is rolled
back, and must give PostgreSQL's rows and column names, or its SQLSTATE. `REFUSED` and `ACCEPTED`
list the combinations that only one server may refuse.
"""

import argparse
import collections
import dataclasses
import pathlib
import re
import sys

from tests.differential.sessions import add_server_arguments, servers, sessions

ROLE = """
    DO $$ BEGIN CREATE ROLE visitor; EXCEPTION WHEN duplicate_object THEN END $$;
    GRANT ALL ON ALL TABLES IN SCHEMA public TO visitor"""

# For each reason, patterns for the names of valid combinations that Basalt refuses.
REFUSED = {
    "A schema change cannot run a query for the existing rows.": [
        r".* in (added constraint|default of an added column|index (expression|predicate))",
    ],
    "A partition key must be inlined.": [r".* in partition key"],
    "A regclass literal is not immutable.": [r"object identifier in generated column"],
    "Sets are expanded after the windows.": [r".*set.* in (named window|window partition)"],
    "A key does not match a copy whose set depends on a subquery.": [
        r"set of a function of a set in (distinct|distinct on|group by)",
    ],
    "A full join has no subquery that needs another.": [
        r"nested functions with queries in full join",
    ],
    "The ORDER BY of VALUES has no aggregates or windows.": [
        r".*(aggregate|window).* in order of values",
    ],
}
# The same for the combinations that only PostgreSQL refuses.
ACCEPTED = {
    "The arguments of EXECUTE are a select list.": [r".* in argument of execute"],
    "A subscript of an assignment is a select list.": [
        r".*(aggregate|window).* in control structures",
    ],
    "An operand of IN can be a set.": [r".*set.* in list", r"set compared with a subquery in .*"],
    "PostgreSQL loses the window's definition.": [r".*window.* in standard body"],
}


@dataclasses.dataclass(frozen=True)
class Combination:
    name: str
    script: str


def read_definitions():
    """Returns the schema, and the expressions and places as lists of (name, text)."""
    text = pathlib.Path(__file__).with_suffix(".sql").read_text()
    _, schema, *sections = re.split(r"(?m)^-- # .*\n", text)

    def cases(section):
        _, *parts = re.split(r"(?m)^-- name: (.*)\n", section)
        return [(name, body.strip()) for name, body in zip(parts[::2], parts[1::2], strict=True)]

    return schema, *map(cases, sections)


def combinations(share=(1, 1)):
    """Yields one of several equal shares of the combinations. `share` is (its number, their count).

    A share has every expression and every place.
    """
    _, expressions, places = read_definitions()
    number, count = share
    for row, (title, place) in enumerate(places):
        place_name, operand = title.split("; ")
        for column, (expression_name, expression) in enumerate(expressions):
            if (row + column) % count == number - 1:
                script = place.replace("?", expression.replace("@", operand))
                yield Combination(f"{expression_name} in {place_name}", script)


def classify(name, ours, theirs):
    """Returns how the outcomes of the combination `name` agree, or None if they differ wrongly."""

    def is_listed(reasons):
        return any(re.fullmatch(each, name) for patterns in reasons.values() for each in patterns)

    if ours == theirs:
        return "failed" if ours.sqlstate else "succeeded"
    if ours.is_refusal() and theirs.is_refusal():
        # An invalid statement often breaks several rules, which are checked in another order.
        return "refused with another code"
    if ours.is_refusal() and is_listed(REFUSED):
        return "refused by Basalt"
    if theirs.sqlstate and not ours.sqlstate and is_listed(ACCEPTED):
        return "refused by PostgreSQL"
    return None


def compare(postgres_url, basalt_urls, chosen):
    """Runs the `chosen` combinations, through each instance in turn.

    Returns a description of each difference, and the number of other combinations of each kind.
    """
    differences, counts = [], collections.Counter()
    with sessions([postgres_url]) as (postgres,), sessions(basalt_urls) as instances:
        for session in postgres, instances[0]:
            session.require(read_definitions()[0])
            session.require(ROLE)
        for number, combination in enumerate(chosen):
            outcomes = []
            for session in instances[number % len(instances)], postgres:
                outcomes.append(session.run(f"BEGIN; {combination.script}"))
                session.require("ROLLBACK; DEALLOCATE ALL")
            ours, theirs = outcomes
            if kind := classify(combination.name, ours, theirs):
                counts[kind] += 1
            else:
                differences.append(
                    f"-- {combination.name}\n{combination.script};\n"
                    f"-- Basalt:     {ours}\n-- PostgreSQL: {theirs}\n"
                )
    return differences, counts


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_server_arguments(parser)
    parser.add_argument("--share", default="1/1", help="run only this share of the combinations")
    parser.add_argument("--only", default="", metavar="REGEX", help="select combinations by name")
    options = parser.parse_args()
    share = tuple(map(int, options.share.split("/")))
    chosen = [each for each in combinations(share) if re.search(options.only, each.name)]
    with servers(options) as (postgres_url, basalt_urls):
        differences, counts = compare(postgres_url, basalt_urls, chosen)
    print(*differences, sep="\n")
    print(f"-- {len(differences)} differences; as expected: {dict(counts)}")
    return bool(differences)


if __name__ == "__main__":
    sys.exit(main())
