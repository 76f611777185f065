"""Changes a schema at random between executions of cached statements, and compares with PostgreSQL.

    tests/python -m tests.differential.schema_changes [--executions 20000] [--seed 1]

Each instance has a session with long-lived prepared statements, which also fire triggers and call
routines. Most of them are forwarded, so plans and types are cached on two instances. Any session
may change the schema, also in a transaction that it then rolls back. Every statement must give
PostgreSQL's rows and column names, or its SQLSTATE. A schema change that Basalt refuses with 0A000
is left out.

A round starts in a new database, and ends at its first difference, whose script is printed.
"""

import argparse
import collections
import dataclasses
import random
import sys

from tests.differential.sessions import UNSUPPORTED, add_server_arguments, servers, sessions

EXECUTIONS_PER_ROUND = 500
STATEMENTS_PER_SESSION = 12
KEYS = 8
UNCOMMITTED_LABEL = "55P04"
TABLES = ["t", "u"]
COLUMNS = ["a", "b", "c", "d"]
ATTRIBUTES = ["x", "y", "z"]
LABELS = ["red", "green", "blue", "gray", "pink"]
SCALAR_TYPES = ["integer", "bigint", "text", "numeric", "boolean"]
TYPES = [*SCALAR_TYPES, "color", "color", "color[]", "part", "part[]", "small"]

SCHEMA = """
    CREATE SCHEMA front;
    CREATE TYPE color AS ENUM ('red', 'green');
    CREATE TYPE part AS (x int, y color);
    CREATE DOMAIN small AS int;
    CREATE TABLE log (id int PRIMARY KEY, entry text);
    CREATE FUNCTION note(key int, value anyelement) RETURNS text LANGUAGE plpgsql AS $$
    DECLARE stored text;
    BEGIN
        INSERT INTO log VALUES (key, to_jsonb(value)::text)
            ON CONFLICT (id) DO UPDATE SET entry = excluded.entry RETURNING entry INTO stored;
        RETURN stored;
    END $$;
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO log VALUES (NEW.id, to_jsonb(NEW)::text || OLD::text)
            ON CONFLICT (id) DO UPDATE SET entry = excluded.entry;
        UPDATE log SET entry = NEW::text WHERE id = NEW.id AND entry IS NULL;
        RETURN NEW;
    END $$;
    CREATE FUNCTION audit_all() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO log SELECT 100 + id, to_jsonb(changed)::text FROM changed
            ON CONFLICT (id) DO UPDATE SET entry = excluded.entry;
        RETURN NULL;
    END $$;
    CREATE FUNCTION inlined(key int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT key';
    CREATE FUNCTION called(key int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN key; END';
    CREATE FUNCTION read_record(key int) RETURNS text LANGUAGE plpgsql AS $$
    DECLARE r record;
    BEGIN SELECT * INTO r FROM t WHERE id = key; RETURN note(200 + key, r); END $$;
    CREATE FUNCTION read_all() RETURNS SETOF text LANGUAGE plpgsql AS $$
    DECLARE r record;
    BEGIN FOR r IN SELECT * FROM u LOOP RETURN NEXT to_jsonb(r)::text; END LOOP; END $$;
    CREATE FUNCTION read_json(key int) RETURNS jsonb LANGUAGE sql STABLE
        AS 'SELECT to_jsonb(r) FROM v r WHERE id = key';
    CREATE FUNCTION keep(c color, p part) RETURNS text LANGUAGE plpgsql AS $$ BEGIN
        UPDATE log SET entry = c::text || p::text WHERE id = 1;
        RETURN note(300, p) || (SELECT count(*) FROM unnest(enum_range(c)) e WHERE e < c);
    END $$;
    CREATE PROCEDURE copy_row(key int) LANGUAGE plpgsql AS $$
    DECLARE r t%ROWTYPE;
    BEGIN
        DELETE FROM t WHERE id = key RETURNING * INTO r;
        IF FOUND THEN INSERT INTO t SELECT (r).*; END IF;
    END $$;
"""
# The routines of `SCHEMA` need these relations.
RELATIONS = """
    CREATE TABLE t (id int PRIMARY KEY, a int, b text);
    CREATE TABLE u (id int PRIMARY KEY, a text, c int);
    CREATE VIEW v AS SELECT id, 1 AS e FROM generate_series(1, 4) id;
"""
# The columns of the visible tables and the attributes of `part`, and the labels of `color`.
DESCRIBE = """
    SELECT relname, attnum::float8, attname, format_type(atttypid, NULL)
      FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
     WHERE relname IN ('t', 'u', 'part') AND pg_table_is_visible(c.oid)
       AND attnum > 0 AND NOT attisdropped AND attname <> 'id'
    UNION ALL SELECT 'color', enumsortorder, enumlabel, '' FROM pg_enum"""


class Difference(Exception):
    pass


@dataclasses.dataclass
class Statement:
    """A prepared statement, with the types for which it needs values. "key" is a row's `id`."""

    name: str
    types: list


class Generator:
    """Makes random statements for the schema that PostgreSQL has last described."""

    def __init__(self, rng):
        self.rng, self.pick = rng, rng.choice
        self.members = {}

    def describe(self, postgres):
        self.members = collections.defaultdict(dict)
        for owner, _, name, type_name in sorted(
            postgres.require(DESCRIBE), key=lambda row: float(row[1])
        ):
            self.members[owner][name] = type_name

    def member(self, owner, names):
        """Returns the name of a member of `owner`, or one of `names` if it has none."""
        return self.pick(list(self.members[owner]) or names)

    def new_member(self, owner, names):
        return self.pick([name for name in names if name not in self.members[owner]] or names)

    def value(self, type_name):
        """Returns the text of a value, or None for NULL."""
        if type_name == "key":
            return str(self.rng.randint(1, KEYS))
        if self.rng.random() < 0.1:
            return None
        if type_name.endswith("[]"):
            element = self.value(type_name.removesuffix("[]"))
            return "{NULL}" if element is None else f'{{"{element}"}}'
        if type_name == "part":
            return f"({','.join(self.value(each) or '' for each in self.members['part'].values())})"
        if type_name == "color":
            return self.member("color", LABELS)
        choices = {"text": ["abcd", "7", "red"], "boolean": ["t", "f"], "numeric": ["1.5", "2"]}
        # Only PostgreSQL checks a parameter of an inferred domain even if no row uses it.
        choices["small"] = ["-1", "3"]
        return self.pick(choices.get(type_name, ["-1", "0", "3", "7"]))

    def literal(self, type_name):
        value = self.value(type_name)
        return "NULL" if value is None else f"'{value}'"

    def statement(self):
        """Returns the text of a statement, and the types of its parameters."""
        table = self.pick(TABLES)
        column = self.member(table, COLUMNS)
        type_name = self.members[table].get(column, "text")
        all_types = list(self.members[table].values())
        all_values = "".join(f", ${number + 2}" for number in range(len(all_types)))
        upsert = f"ON CONFLICT (id) DO UPDATE SET {column} = excluded.{column}"
        row = f"to_jsonb({table})"
        # PostgreSQL infers `record` from a comparison of rows, and cannot read such a parameter.
        cast = "::part" if type_name == "part" else ""
        keyed = [
            f"SELECT * FROM {table} WHERE id = $1",
            f"SELECT {row}, {table}::text FROM {table} WHERE id = $1",
            f"SELECT {column}::text, pg_typeof({column})::text FROM {table} WHERE id <= $1",
            f"SELECT array_agg(id ORDER BY {column}, id) FROM {table} WHERE id <> $1",
            "SELECT to_jsonb(t), to_jsonb(u) FROM t JOIN u USING (id) WHERE id >= $1",
            f"SELECT note(400, {table}) FROM {table} WHERE id = $1",
            f"SELECT inlined(id)::text, called(id)::text FROM {table} WHERE id >= $1",
            "SELECT to_jsonb(v), read_json(id) FROM v WHERE id <= $1",
            "SELECT read_record($1)",
            "SELECT read_all(), $1::int",
            "CALL copy_row($1)",
            f"INSERT INTO {table} (id) VALUES ($1) ON CONFLICT DO NOTHING RETURNING {row}",
            f"UPDATE {table} SET {column} = DEFAULT WHERE id = $1 RETURNING {row}",
            f"UPDATE {table} SET {column} = {self.literal(type_name)} WHERE id = $1",
            f"DELETE FROM {table} WHERE id = $1 RETURNING {row}",
            "SELECT * FROM log WHERE id % 2 = $1 % 2",
        ]
        typed = [
            f"INSERT INTO {table} (id, {column}) VALUES ($1, $2) {upsert} RETURNING {row}",
            f"UPDATE {table} SET {column} = $2 WHERE id = $1 RETURNING {row}",
            f"UPDATE {table} SET {column} = $2 WHERE id > $1 RETURNING {column}::text",
            f"SELECT id FROM {table} WHERE id <> $1 AND {column} = $2{cast}",
            f"MERGE INTO {table} USING (SELECT $1::int) s (key) ON id = key "
            f"WHEN MATCHED THEN UPDATE SET {column} = $2 "
            f"WHEN NOT MATCHED THEN INSERT (id, {column}) VALUES (key, $2)",
        ]
        others = [
            (f"INSERT INTO {table} VALUES ($1{all_values}) {upsert}", ["key", *all_types]),
            ("SELECT keep($1, $2)", ["color", "part"]),
            ("SELECT note($1, $2::part[])", ["key", "part[]"]),
            ("SELECT note($1, $2::small::int)", ["key", "integer"]),
        ]
        return self.pick(
            [(text, ["key"]) for text in keyed]
            + [(text, ["key", type_name]) for text in typed] * 2
            + others * 2
        )

    def change(self):
        """Returns a schema change, which may fail."""
        kinds = [self.column_change] * 4 + [self.type_change] * 2
        return self.pick([*kinds, self.table_change, self.code_change])()

    def column_change(self):
        table = self.pick(TABLES)
        old, new = self.member(table, COLUMNS), self.new_member(table, COLUMNS)
        old_type, new_type = self.members[table].get(old, "text"), self.pick(TYPES)
        action = self.pick([
            f"ADD {new} {new_type}",
            f"ADD {new} {new_type} DEFAULT {self.literal(new_type)}",
            f"DROP {old}",
            f"DROP {old}, ADD {old} {new_type}",
            f"RENAME {old} TO {new}",
            f"ALTER {old} DROP DEFAULT, ALTER {old} TYPE text",
            f"ALTER {old} DROP DEFAULT, ALTER {old} TYPE {new_type} USING {self.literal(new_type)}",
            f"ALTER {old} SET DEFAULT {self.literal(old_type)}",
        ])  # fmt: skip
        return f"ALTER TABLE {table} {action}"

    def type_change(self):
        label, new_label = self.member("color", LABELS), self.new_member("color", LABELS)
        old, new = self.member("part", ATTRIBUTES), self.new_member("part", ATTRIBUTES)
        rename = "ALTER TYPE color RENAME VALUE '{}' TO '{}'".format
        other = self.member("color", LABELS)
        return self.pick([
            f"ALTER TYPE color ADD VALUE '{new_label}' {self.pick(['BEFORE', 'AFTER'])} '{label}'",
            rename(label, new_label),
            f"{rename(label, 'spare')}; {rename(other, label)}; {rename('spare', other)}",
            f"ALTER TYPE part ADD ATTRIBUTE {new} {self.pick([*SCALAR_TYPES, 'color'])}",
            f"ALTER TYPE part RENAME ATTRIBUTE {old} TO {new}",
            f"ALTER TYPE part DROP ATTRIBUTE {old if len(self.members['part']) > 1 else new}",
            "ALTER DOMAIN small ADD CONSTRAINT limited CHECK (VALUE < 5)",
            "ALTER DOMAIN small DROP CONSTRAINT limited",
        ])  # fmt: skip

    def table_change(self):
        table = self.pick(TABLES)
        column, key = self.member(table, COLUMNS), self.value("key")
        definition = f"u (id int PRIMARY KEY, {column} {self.pick(TYPES)})"
        return self.pick([
            f"CREATE INDEX {table}_index ON {table} ({column})",
            f"DROP INDEX {table}_index",
            f"ALTER TABLE {table} ADD CONSTRAINT allowed CHECK (id <> {key}) NOT VALID",
            f"ALTER TABLE {table} DROP CONSTRAINT allowed",
            f"TRUNCATE {table}",
            "ALTER TABLE u RENAME TO old; ALTER TABLE t RENAME TO u; ALTER TABLE old RENAME TO t",
            f"DROP TABLE u CASCADE; CREATE TABLE {definition}",
            f"CREATE TABLE front.{definition}",
            "DROP TABLE front.u CASCADE",
        ])  # fmt: skip

    def code_change(self):
        table, result = self.pick(TABLES), self.pick(["int", "bigint", "text"])
        value = f"(key + {self.value('key')})::{result}"
        inlined = f"inlined(key int) RETURNS {result} LANGUAGE sql IMMUTABLE AS 'SELECT {value}'"
        called = f"called(key int) RETURNS {result} LANGUAGE plpgsql AS 'BEGIN RETURN {value}; END'"
        view = f"v AS SELECT id, {self.literal('integer')}::{result} AS e FROM log"
        trigger = "CREATE OR REPLACE TRIGGER"
        return self.pick([
            f"CREATE OR REPLACE FUNCTION {self.pick([inlined, called])}",
            f"DROP FUNCTION inlined; CREATE FUNCTION {inlined}",
            f"DROP FUNCTION called; CREATE FUNCTION {called}",
            f"CREATE OR REPLACE VIEW {view}",
            f"DROP VIEW v; CREATE VIEW {view}",
            f"{trigger} audit {self.pick(['BEFORE', 'AFTER'])} INSERT OR UPDATE ON {table} "
            "FOR EACH ROW EXECUTE FUNCTION audit()",
            f"{trigger} audit_all AFTER UPDATE ON {table} REFERENCING NEW TABLE AS changed "
            "EXECUTE FUNCTION audit_all()",
            f"ALTER TABLE {table} {self.pick(['ENABLE', 'ENABLE', 'DISABLE'])} TRIGGER USER",
        ])  # fmt: skip


class Round:
    """One database on each server, with a pair of sessions for each instance of Basalt."""

    def __init__(self, seed, references, instances, counts):
        self.rng = random.Random(seed)
        self.generator = Generator(self.rng)
        self.references, self.instances, self.counts = references, instances, counts
        self.statements = [[] for _ in instances]
        self.script = []
        self.is_in_transaction = False

    def compare(self, number, text, action=None):
        """Runs `text`, or calls `action`, in both sessions `number`. Returns its success."""
        action = action or (lambda session: session.run(text))
        ours, theirs = action(self.instances[number]), action(self.references[number])
        return self.check(number, text, ours, theirs)

    def check(self, number, text, ours, theirs):
        """Raises `Difference` unless the outcomes of `text` agree. Returns whether it succeeded."""
        self.script.append(f"{number}: {text}")
        if theirs.sqlstate == UNCOMMITTED_LABEL:
            return False  # Basalt accepts it, but the statement is rolled back to its savepoint.
        if theirs.sqlstate == UNSUPPORTED and ours.tag.startswith("SELECT"):
            # PostgreSQL refuses a result column that has changed from a type to a domain over it.
            if any("small" in self.generator.members[table].values() for table in TABLES):
                return False
        if ours != theirs:
            ending = [f"-- Basalt:     {ours}", f"-- PostgreSQL: {theirs}"]
            raise Difference("\n".join(self.script + ending))
        if ours.sqlstate:
            self.script[-1] += f"  -- {ours.sqlstate}"
        return ours.sqlstate is None

    def run(self, executions):
        for session in self.references[0], self.instances[0]:
            session.require(RELATIONS + SCHEMA)
        for session in self.references + self.instances:
            session.require("SET search_path = front, public")
        for table in TABLES:
            trigger = f"audit AFTER INSERT OR UPDATE ON {table} FOR EACH ROW"
            self.compare(0, f"CREATE TRIGGER {trigger} EXECUTE FUNCTION audit()")
        self.generator.describe(self.references[0])
        end = self.counts["executions"] + executions
        while self.counts["executions"] < end:
            number, choice = self.rng.randrange(len(self.instances)), self.rng.random()
            if choice < 0.1:
                self.change(number)
            elif choice < 0.2:
                self.transaction(number)
            else:
                self.execute(number)
        for table in [*TABLES, "log"]:
            self.compare(0, f"TABLE {table}")

    def transaction(self, number):
        self.is_in_transaction = self.compare(number, "BEGIN")
        for _ in range(self.rng.randint(1, 6)):
            self.compare(number, "SAVEPOINT step")
            step = self.change if self.rng.random() < 0.2 else self.execute
            if not step(number) or self.rng.random() < 0.1:
                self.compare(number, "ROLLBACK TO step")
                self.refresh(number)
        self.compare(number, self.rng.choice(["COMMIT", "ROLLBACK"]))
        self.is_in_transaction = False
        self.refresh(number)

    def change(self, number):
        """Changes the schema, and returns whether that succeeds."""
        text = self.generator.change()
        if self.is_in_transaction and text.startswith("ALTER DOMAIN small DROP"):
            return False  # PostgreSQL 15 could then fail with XX000 under the next savepoint.
        ours = self.instances[number].run(text)
        if ours.sqlstate == UNSUPPORTED:
            self.counts["refused schema changes"] += 1
            return False
        if not self.check(number, text, ours, self.references[number].run(text)):
            return False
        self.counts["schema changes"] += 1
        self.refresh(number)
        return True

    def refresh(self, number):
        """Reads the schema that session `number` sees, and makes PostgreSQL plan again.

        PostgreSQL itself keeps some plans too long, such as those with a label of an enum.
        """
        self.generator.describe(self.references[number])
        for session in self.references:
            session.require("DISCARD PLANS")

    def execute(self, number):
        """Executes a prepared statement, and returns whether it succeeds."""
        statements = self.statements[number]
        if len(statements) < STATEMENTS_PER_SESSION:
            (text, types), name = self.generator.statement(), f"s{len(self.script)}"
            if not self.compare(number, f"PARSE {name} {text}", lambda to: to.prepare(name, text)):
                return False
            statements.append(Statement(name, types))
        statement = self.rng.choice(statements)
        name, values = statement.name, [self.generator.value(each) for each in statement.types]
        self.counts["executions"] += 1
        has_succeeded = self.compare(
            number, f"EXECUTE {name} {values}", lambda to: to.execute(name, values)
        )
        self.counts["successful executions"] += has_succeeded
        # A statement that has failed stays for a while, because a later change can repair it.
        if self.rng.random() < (0.03 if has_succeeded else 0.5):
            statements.remove(statement)
        return has_succeeded


def compare(postgres_url, basalt_urls, executions, first_seed=1):
    """Runs rounds with consecutive seeds. Returns the scripts of the differences, and counts."""
    differences, counts, seed = [], collections.Counter(), first_seed
    while (remaining := executions - counts["executions"]) > 0:
        with (
            sessions([postgres_url] * len(basalt_urls)) as references,
            sessions(basalt_urls) as instances,
        ):
            try:
                Round(seed, references, instances, counts).run(min(remaining, EXECUTIONS_PER_ROUND))
            except Difference as difference:
                differences.append(f"-- seed {seed}\n{difference}\n")
        seed += 1
    return differences, counts


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_server_arguments(parser)
    parser.add_argument("--executions", type=int, default=20_000)
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first round")
    options = parser.parse_args()
    with servers(options) as (postgres_url, basalt_urls):
        differences, counts = compare(postgres_url, basalt_urls, options.executions, options.seed)
    print(*differences, sep="\n")
    print(f"-- {len(differences)} differences; {dict(counts)}")
    return bool(differences)


if __name__ == "__main__":
    sys.exit(main())
