"""The system catalogs describe every kind of object as PostgreSQL's do.

Tools use inner joins and filter by flags, so a wrong value hides an object and raises no error.
"""

import pathlib
import re

import psycopg
import pytest

from tests.harness.catalog import Layout
from tests.harness.cluster import USER, Cluster
from tests.harness.postgres import Postgres
from tests.harness.process import run

pytestmark = pytest.mark.needs("initdb", "psql", "pg_dump")

SCHEMA = pathlib.Path(__file__).with_name("sql") / "catalog.sql"
CONDITIONS = SCHEMA.with_name("conditions.txt")
VIEWS = SCHEMA.with_name("views.sql")
EXTENSIONS = ["citext", "hstore", "pg_trgm", "btree_gist"]
# The built-in rows that are compared too. Drivers and schema browsers read them.
BUILT_IN = ["pg_type", "pg_range", "pg_cast", "pg_opfamily"]

# For each reason, patterns that match "relation.column: key of the row" for its differences.
INTENDED = {
    "Rows are not stored in heap files, with transaction IDs and TOAST tables.": [
        r"pg_class\.rel(filenode|pages|tuples|toastrelid|frozenxid|minmxid): .*",
        r"pg_(class|attribute|index|depend)\.missing: .*pg_toast.*",
        r"pg_attribute\.missing: \S+ -\d",
    ],
    "Foreign keys and deferrable keys are not enforced by triggers.": [
        r"pg_(trigger|depend)\.missing: .*_ConstraintTrigger_.*",
    ],
    "The types and indexes have no support functions in C.": [
        r"pg_type\.typ(analyze|modin|modout): .*",
        r"pg_type\.typ(input|output|receive|send): (any\w+|\w*trigger|regoperator|regoper)",
        r'pg_type\.typ(input|output|receive|send): (cstring|internal|language_handler|"any")',
        r"pg_cast\.cast(func|method): .*",
        r"pg_type\.(typsubscript|typelem): (hstore|name|point)",
        r"pg_range\.rng(canonical|subdiff): .*",
    ],
    "An index attribute has the type of its column, whatever the access method stores.": [
        r"pg_attribute\.(atttypid|attlen|attbyval|attstorage|attalign|attcollation|format_type.*): "
        r"shop.(apart|by_(hash|tags|profile|trigram|words)) \d",
    ],
    "Operators are listed for each range type, and not for anyrange.": [
        r"pg_constraint\.conexclop: .*",
    ],
    "Collations, text search configurations and extensions are built in.": [
        r"pg_collation\.collversion: .*",
        r"pg_depend\.missing: .* pg_ts_config .*",
        r"pg_type\.typowner: (citext|hstore).*",
        r"pg_opfamily\.(opfowner|extra): (citext|gin|gist)_.*",
    ],
    "Row types and collations have no privileges.": [
        r"information_schema\.(udt_privileges|role_udt_grants)\.missing: .*",
        r"information_schema\.(usage_privileges|role_usage_grants)\.missing: .* COLLATION .*",
    ],
    "PostgreSQL omits the owner of a sequence that has never been granted.": [
        r"information_schema\.(usage_privileges|role_usage_grants)\.extra: .*_id_seq .*",
    ],
    "A dropped column does not keep its type.": [
        r"pg_attribute\.att(len|byval|storage|collation): shop.customer 2",
    ],
    "There are no arrays of these types.": [r"pg_type\.typarray: (refcursor|cstring)"],
    "PostgreSQL repeats the rows of a partition's foreign key and of a default's type.": [
        r"information_schema\.referential_constraints\.missing: basalt shop event_customer_fkey .*",
        r"pg_depend\.(missing|extra): pg_proc shop.(find|prices)\S+ 0 pg_type shop.(mood|code).*",
    ],
}


def psql(url, script):
    run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", url, input=script)


def dump(url):
    """Returns the output of pg_dump, without the lines that have its random key."""
    return re.sub(r"(?m)^\\(un)?restrict .*", "", run("pg_dump", url))


def create_extensions(url):
    psql(url, "".join(f"CREATE EXTENSION {name};" for name in EXTENSIONS))


def read_schema(layout, url):
    """Returns the built-in rows of the server at `url`, and those that catalog.sql adds."""
    create_extensions(url)
    built_in = layout.read(url)
    psql(url, SCHEMA.read_text())
    return built_in, {name: rows - built_in[name] for name, rows in layout.read(url).items()}


def test_catalogs_match_postgresql():
    # An automatic ANALYZE between the two readings would change the built-in rows of pg_class.
    with Postgres(locale="C.UTF-8", settings=["autovacuum=off"]) as postgres, Cluster(1) as cluster:
        cluster.nodes[0].admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        layout = Layout(postgres.url())
        ours, theirs = (read_schema(layout, of.url()) for of in (cluster.nodes[0], postgres))
        dangling = layout.dangling_references(cluster.nodes[0].url())
    assert dangling == ["pg_class.reltype"]  # The catalogs themselves have no row types.

    differences = {}
    for side, relations in enumerate([BUILT_IN, layout.columns]):
        for relation in relations:
            for of in layout.differences(relation, ours[side][relation], theirs[side][relation]):
                # Which built-in objects exist is a matter of supported features.
                if relations is not BUILT_IN or of.column != "missing":
                    differences[f"{relation}.{of.column}: {of.key}"] = (of.ours, of.theirs)

    patterns = [re.compile(of) for group in INTENDED.values() for of in group]
    is_intended = {name: any(of.fullmatch(name) for of in patterns) for name in differences}
    unintended = [
        f"{name} {values}" for name, values in differences.items() if not is_intended[name]
    ]
    assert not unintended, "\n".join(unintended)
    assert [of.pattern for of in patterns if not any(map(of.fullmatch, differences))] == []


COLUMN_TYPES = """
    SELECT n.nspname || '.' || relname || '.' || attname,
        format_type(coalesce(nullif(typbasetype, 0), atttypid), NULL)
    FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_type t ON t.oid = atttypid
        JOIN pg_namespace n ON n.oid = relnamespace
    WHERE n.nspname IN ('pg_catalog', 'information_schema') AND relkind IN ('r', 'v') AND attnum > 0
"""
# The types for which the catalogs have text, or an array of text.
MISSING_TYPES = {"aclitem[]", "anyarray", "pg_node_tree", "pg_statistic[]"}
MISSING_TYPES |= {"pg_dependencies", "pg_mcv_list", "pg_ndistinct"}


def test_catalog_columns_have_the_types_of_postgresql():
    def column_types(url):
        with psycopg.connect(url) as connection:
            return dict(connection.execute(COLUMN_TYPES).fetchall())

    with Postgres() as postgres, Cluster(1) as cluster:
        ours, theirs = column_types(cluster.nodes[0].url()), column_types(postgres.url())
    expected = {name: of for name, of in theirs.items() if of not in MISSING_TYPES}
    assert {name: ours.get(name) for name in expected} == expected


FUNCTIONS = """
    SELECT proname, oidvectortypes(proargtypes), prokind, coalesce(aggkind = 'o', false)
    FROM pg_proc LEFT JOIN pg_aggregate ON aggfnoid = oid
    WHERE prorettype::regtype::text !~ 'trigger' AND 'internal'::regtype <> ALL (proargtypes::oid[])
        AND pronamespace <> 'cron'::regnamespace -- The script of pg_cron creates these.
"""
# The type that a call passes for each pseudo-type.
ACTUAL_TYPES = {"anyarray": "int[]", "anycompatiblearray": "int[]", "anyenum": "mood"}
ACTUAL_TYPES |= {"anyrange": "int4range", "anymultirange": "int4multirange", "cstring": "text"}
ACTUAL_TYPES |= dict.fromkeys(['"any"', "anyelement", "anynonarray", "anycompatible"], "int")
# The functions that the manual lists as not callable.
NOT_CALLABLE = re.compile(
    r"(array|domain|enum|multirange|range|record)_in|(citext|regconfig|regdictionary)in"
    r"|unknown\w+|void_\w+|plpgsql_\w+"
)


def call_with_nulls(name, types, kind, is_ordered_set):
    values = [f"NULL::{ACTUAL_TYPES.get(of, of)}" for of in types.split(", ") if of]
    if name == "array_fill":  # It takes an element, but is listed with the type of its result.
        values[0] = "NULL::int"
    clause = f"WITHIN GROUP (ORDER BY {values.pop()})" if is_ordered_set else ""
    arguments = ", ".join(values) or ("*" if kind == "a" and not clause else "")
    return f'SELECT "{name}"({arguments}) {"OVER ()" if kind == "w" else clause}'


def test_every_function_can_be_called():
    with Cluster(1) as cluster:
        cluster.nodes[0].admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        with psycopg.connect(cluster.nodes[0].url(), autocommit=True) as db:
            for (name,) in db.execute("SELECT name FROM pg_available_extensions").fetchall():
                db.execute(f'CREATE EXTENSION IF NOT EXISTS "{name}" CASCADE')
            db.execute("CREATE TYPE mood AS ENUM ('ok')")
            functions, failures = db.execute(FUNCTIONS).fetchall(), []
            for function in functions:
                try:
                    db.execute(call := call_with_nulls(*function))
                except psycopg.Error as error:
                    # Other errors come from a function that has been called.
                    is_called = not error.sqlstate.startswith(("42", "0A", "XX"))
                    if not is_called and not NOT_CALLABLE.fullmatch(function[0]):
                        failures.append(f"{call}: {error}")
    assert len(functions) > 1500
    assert not failures, "\n".join(failures)


def test_event_trigger_notifies_of_committed_schema_changes():
    """PostgREST and PostGraphile reload their copies of the schema on such a notification."""
    with Cluster(1) as cluster:
        cluster.nodes[0].admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        script = """
            CREATE FUNCTION announce() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
                NOTIFY reload;
                PERFORM pg_notify('changed', json_agg(object_identity)::text)
                    FROM pg_event_trigger_ddl_commands();
            END $$;
            CREATE EVENT TRIGGER announce ON ddl_command_end EXECUTE FUNCTION announce();
            LISTEN reload; LISTEN changed;
            BEGIN; CREATE TABLE undone (a int); ROLLBACK;
            CREATE TABLE t (a int);
            CREATE INDEX CONCURRENTLY ON t (a);
            SELECT;"""
        output = run("psql", "-X", "-v", "ON_ERROR_STOP=1", cluster.nodes[0].url(), input=script)
    received = re.findall(r'notification "(\w+)"(?: with payload "(.*)")? received', output)
    changed = [payload for channel, payload in received if channel == "changed"]
    assert changed == ['["public.t"]', '["public.t_a_idx"]']
    assert received.count(("reload", "")) == 2


def test_dump_restores_into_both_servers():
    with Postgres(locale="C.UTF-8") as postgres, Cluster(1) as cluster:
        cluster.nodes[0].admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        url = cluster.nodes[0].url()
        create_extensions(url)
        psql(url, SCHEMA.read_text() + "CREATE DATABASE copy;")
        script = dump(url)

        copy = url.removesuffix("basalt") + "copy"
        psql(copy, script)
        assert dump(copy) == script
        psql(postgres.url(), "CREATE ROLE clerk; CREATE ROLE staff;" + script)


def printed(connection, statement, query):
    """Returns the value of `query` after `statement`, which is then rolled back."""
    with connection.transaction(force_rollback=True):
        connection.execute(statement)
        return connection.execute(query).fetchone()[0]


def as_check(connection, condition):
    query = "SELECT pg_get_expr(conbin, conrelid) FROM pg_constraint WHERE conrelid = 's'::regclass"
    return printed(connection, f"ALTER TABLE s ADD CHECK ({condition}) NOT VALID", query)


def as_policy(connection, condition):
    statement = f"CREATE POLICY p ON s USING ({condition})"
    return printed(connection, statement, "SELECT qual FROM pg_policies")


def as_view(connection, condition):
    statement = f"CREATE VIEW v AS SELECT i FROM s WHERE {condition}"
    return printed(connection, statement, "SELECT pg_get_viewdef('v', true)")


def test_views_are_printed_as_in_postgresql():
    tables = CONDITIONS.read_text().split("\n\n")[0] + "CREATE TABLE w (k int, t2 text);"
    with (
        Postgres(locale="C.UTF-8") as postgres,
        Cluster(1) as cluster,
        psycopg.connect(cluster.nodes[0].url(), autocommit=True) as ours,
        psycopg.connect(postgres.url(), autocommit=True) as theirs,
    ):
        for connection in ours, theirs:
            connection.execute(tables)
        for query in VIEWS.read_text().split(";")[:-1]:
            for show in "SELECT pg_get_viewdef('v')", "SELECT pg_get_viewdef('v', true)":
                text = printed(ours, f"CREATE VIEW v AS {query}", show)
                assert text == printed(theirs, f"CREATE VIEW v AS {query}", show)
                # The next dump of a restored database must be the same.
                assert printed(ours, f"CREATE VIEW v AS {text}", show) == text


def test_conditions_are_printed_as_in_postgresql():
    sections = CONDITIONS.read_text().split("\n\n")
    exact, exact_as_tree, equivalent = (part.splitlines()[1:] for part in sections[1:])
    with (
        Postgres(locale="C.UTF-8") as postgres,
        Cluster(1) as cluster,
        psycopg.connect(cluster.nodes[0].url(), autocommit=True) as ours,
        psycopg.connect(postgres.url(), autocommit=True) as theirs,
    ):
        for connection in ours, theirs:
            connection.execute(sections[0])
        for condition in exact + exact_as_tree:
            assert as_view(ours, condition) == as_view(theirs, condition)
        for condition in exact + exact_as_tree + equivalent:
            for show, is_exact in [
                (as_check, condition in exact),
                (as_policy, condition not in equivalent),
            ]:
                text = show(ours, condition)
                assert (text == show(theirs, condition)) or not is_exact, (condition, text)
                # A dump must keep its meaning in both servers.
                expected = theirs.execute(f"SELECT {condition} FROM s ORDER BY i").fetchall()
                for connection in ours, theirs:
                    rows = connection.execute(f"SELECT {text} FROM s ORDER BY i").fetchall()
                    assert rows == expected, (condition, text)
