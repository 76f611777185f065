"""Generates queries on skewed, indexed tables, and reports those for which Basalt has a slow plan.

    cargo build --profile dist -p basalt-server
    tests/python -m tests.differential.plans [--queries 5000] [--seed 1] [--replica-sets 1]

A plan is slow if Basalt examines over ten times as many rows as PostgreSQL 15. These counts do not
depend on the machine. Fails if any result differs, or if 1% of the plans are slow. Needs postgres,
initdb and psql on PATH.
"""

import argparse
import collections
import datetime
import random
import sys

from tests.bench import shop

SLOW_FACTOR = 10
# Basalt reads batches of at least 16 rows, so a few rows more than PostgreSQL mean nothing.
IGNORED_ROWS = 200
KEYS = {
    "users": ["id"],
    "products": ["id"],
    "orders": ["id"],
    "items": ["order_id", "line"],
    "events": ["id"],
}
COLUMNS = {
    "users": ["id", "tenant", "email", "name", "country", "created_at", "deleted_at"],
    "products": ["id", "sku", "category", "price"],
    "orders": ["id", "tenant", "user_id", "status", "created_at", "shipped_at", "total"],
    "items": ["order_id", "line", "product_id", "quantity"],
    "events": ["id", "user_id", "kind", "created_at"],
}
FOREIGN_KEYS = [
    (("orders", "user_id"), ("users", "id")),
    (("events", "user_id"), ("users", "id")),
    (("items", "order_id"), ("orders", "id")),
    (("items", "product_id"), ("products", "id")),
]


def literal(value):
    if isinstance(value, datetime.datetime):
        return f"timestamp '{value}'"
    return f"'{value}'" if isinstance(value, str) else str(value)


class Generator:
    """A source of queries whose constants come from the rows, and whose results are unambiguous."""

    def __init__(self, seed, connection):
        self.random = random.Random(seed)
        self.values = {}
        for table, columns in COLUMNS.items():
            for column in columns:
                query = f"SELECT {column} FROM {table} WHERE {column} IS NOT NULL ORDER BY 1"
                self.values[table, column] = [row[0] for row in connection.execute(query)]
        self.distinct = {column: sorted(set(values)) for column, values in self.values.items()}

    def value(self, table, column):
        """Returns a value, either as likely as it is frequent, or any distinct one."""
        values = self.values[table, column]
        if self.random.random() < 0.5 and len(set(values[:: len(values) // 20])) < 10:
            values = self.distinct[table, column]
        return self.random.choice(values)

    def condition(self, table):
        column = self.random.choice(COLUMNS[table])
        name, values = f"{table}.{column}", self.values[table, column]
        first = self.random.randrange(len(values))
        width = int(len(values) ** self.random.uniform(0.1, 0.8))
        low, high = (literal(values[at]) for at in (first, min(first + width, len(values) - 1)))
        some = [literal(self.value(table, column)) for _ in range(self.random.randint(2, 12))]
        forms = [
            f"{name} = {some[0]}",
            f"{name} = {some[0]}",
            f"{name} IN ({', '.join(some)})",
            f"{name} BETWEEN {low} AND {high}",
            f"{name} > {literal(values[-width])}",
            f"{name} <= {literal(values[width])}",
            f"{name} >= {low}",
            f"{name} <> {some[0]}",
        ]
        if column in ("deleted_at", "shipped_at") or (table, column) == ("events", "user_id"):
            forms += [f"{name} IS NULL", f"{name} IS NOT NULL"]
        if isinstance(values[0], str):
            forms.append(f"{name} LIKE '{values[first][: self.random.randint(2, 7)]}%'")
        if self.random.random() < 0.1:
            return f"({self.random.choice(forms)} OR {self.condition(table)})"
        return self.random.choice(forms)

    def source(self):
        """Returns a FROM clause, the conditions of its subqueries, and its tables."""
        tables = [self.random.choice(list(COLUMNS))]
        text, used, conditions = tables[0], set(tables), []
        for _ in range(self.random.choice([0, 0, 1, 1, 2, 3])):
            edges = [edge[::step] for edge in FOREIGN_KEYS for step in (1, -1)]
            edges = [(own, new) for own, new in edges if own[0] in tables and new[0] not in used]
            if not edges:
                break
            own, new = self.random.choice(edges)
            table, outer, inner = new[0], ".".join(own), ".".join(new)
            used.add(table)
            kind = self.random.choice(
                ["JOIN"] * 3 + ["LEFT JOIN"] * 2 + ["EXISTS", "NOT EXISTS", "IN"]
            )
            if kind.endswith("JOIN"):
                text += f" {kind} {table} ON {inner} = {outer}"
                tables.append(table)
                continue
            rows = f"FROM {table} WHERE {self.condition(table)}"
            if kind == "IN":
                conditions.append(f"{outer} IN (SELECT {inner} {rows})")
            else:
                conditions.append(f"{kind} (SELECT {rows} AND {inner} = {outer})")
        return text, conditions, tables

    def query(self):
        source, conditions, tables = self.source()
        for _ in range(self.random.choice([0, 1, 1, 2, 2, 3])):
            conditions.append(self.condition(self.random.choice(tables)))
        rows = f"FROM {source}" + (f" WHERE {' AND '.join(conditions)}" if conditions else "")
        table = self.random.choice([tables[0], *tables])
        column = f"{table}.{self.random.choice(COLUMNS[table])}"
        keys = [f"{name}.{key}" for name in tables for key in KEYS[name]]
        direction = self.random.choice(["", " DESC"])
        order = ", ".join(key + direction for key in dict.fromkeys([column, *keys]))
        limit = f"LIMIT {self.random.choice([1, 10, 50])}"
        limit += self.random.choice(["", "", "", " OFFSET 40"])
        first = f"ORDER BY 1{direction} {limit}"
        others = f"FROM {table} WHERE {self.condition(table)}"
        windows = [
            f"count(*) OVER (PARTITION BY {column})",
            f"sum({keys[-1]}) OVER (ORDER BY {column}{direction})",
            f"lead({keys[-1]}, 2) OVER (ORDER BY {order})",
        ]
        forms = [
            f"SELECT count(*), sum({keys[-1]}) {rows}",
            f"SELECT {self.random.choice(['min', 'max'])}({column}) {rows}",
            f"SELECT {column}, {', '.join(keys)} {rows} ORDER BY {order} {limit}",
            f"SELECT {column}, count(*), sum({keys[-1]}) {rows} GROUP BY 1 {first}",
            f"SELECT DISTINCT {column} {rows} {first}",
            f"SELECT {column}, count(*) {rows} GROUP BY 1 HAVING sum({keys[-1]}) % 2 = 0 {first}",
            f"SELECT DISTINCT ON (1) {column}, {keys[-1]} {rows} ORDER BY {order} {limit}",
            f"SELECT {column}, {self.random.choice(windows)} {rows} ORDER BY {order} {limit}",
            f"SELECT {column} {rows} UNION ALL SELECT {column} {others} {first}",
        ]
        return self.random.choices(forms, weights=[12, 3, 12, 3, 3, 1, 1, 1, 1])[0]


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--queries", type=int, default=5000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--users", type=int, default=5000, help="the size of the tables")
    parser.add_argument("--replica-sets", type=int, default=1)
    options = parser.parse_args()
    counts = collections.Counter()
    with shop.postgres() as theirs, shop.basalt(options.replica_sets) as ours:
        for database in (theirs, ours):
            shop.load(database, options.users)
        postgres, basalt, cluster = theirs.connection, ours.connection, ours.cluster
        generator = Generator(options.seed, postgres)
        for _ in range(options.queries):
            query = generator.query()
            before = shop.rows_examined(cluster)
            result = basalt.execute(query).fetchall()
            examined = shop.rows_examined(cluster) - before
            needed = shop.rows_examined_by_postgres(postgres, query)
            if result != postgres.execute(query).fetchall():
                verdict = "different"
            elif examined > max(SLOW_FACTOR * needed, IGNORED_ROWS * options.replica_sets):
                verdict = "slow"
            else:
                counts["faster"] += needed > max(SLOW_FACTOR * examined, IGNORED_ROWS)
                continue
            counts[verdict] += 1
            plan = "\n".join(row[0] for row in basalt.execute(f"EXPLAIN ANALYZE {query}"))
            print(f"-- {verdict}: {examined} rows, and {needed} in PostgreSQL")
            print(f"{query};\n{plan}\n", flush=True)
    print(
        f"{options.queries} queries: {counts['different']} different results, "
        f"{counts['slow']} slow plans, and {counts['faster']} that are slow only in PostgreSQL"
    )
    return int(counts["different"] > 0 or 100 * counts["slow"] >= options.queries)


if __name__ == "__main__":
    sys.exit(main())
