"""The system catalogs describe every kind of object as PostgreSQL's do.

Tools use inner joins and filter by flags, so a wrong value hides an object and raises no error.
"""

import pathlib
import re

import pytest

from tests.harness.catalog import Layout
from tests.harness.cluster import USER, Cluster
from tests.harness.postgres import Postgres
from tests.harness.process import run

pytestmark = pytest.mark.needs("initdb", "psql", "pg_dump")

SCHEMA = pathlib.Path(__file__).with_name("sql") / "catalog.sql"
EXTENSIONS = ["citext", "hstore", "pg_trgm", "btree_gist"]
# The built-in rows that are compared too. Drivers and schema browsers read them.
BUILT_IN = ["pg_type", "pg_range"]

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
    "Views, policies and trigger conditions are stored as text, without column numbers.": [
        r"pg_(mat)?views\.definition: .*",
        r"information_schema\.(views\.view_definition|view_column_usage\.missing): .*",
        r"information_schema\.triggers\.action_condition: .*",
        r"pg_trigger\.pg_get_triggerdef\(oid\): shop.scratch.later",
        r"pg_depend\.missing: pg_(rewrite|policy|trigger shop.scratch.later) .* [1-9]\d* n",
        r"pg_depend\.extra: pg_rewrite .*",
    ],
    "The types and indexes have no support functions in C.": [
        r"pg_type\.typ(analyze|modin|modout): .*",
        r"pg_type\.typ(input|output|receive|send): (any\w+|trigger|regoperator|regoper)",
        r"pg_type\.(typsubscript|typelem): (hstore|name|point)",
        r"pg_range\.rng(canonical|subdiff): .*",
    ],
    "An index attribute has the type of its column, whatever the access method stores.": [
        r"pg_attribute\.(atttypid|attlen|attbyval|attstorage|attalign|attcollation|format_type.*): "
        r"shop.(apart|by_(hash|tags|profile|trigram|words)) \d",
    ],
    "An exclusion constraint is built as a B-tree.": [
        r"pg_index\.indclass: shop.apart",
        r"pg_depend\.missing: pg_class shop.apart 0 pg_opclass .*",
    ],
    "Operators are listed for each range type, and not for anyrange.": [
        r"pg_constraint\.conexclop: .*",
    ],
    "Collations, text search configurations and extensions are built in.": [
        r"pg_collation\.collversion: .*",
        r"pg_depend\.missing: .* pg_ts_config .*",
        r"pg_type\.typowner: (citext|hstore).*",
    ],
    "Row types and collations have no privileges.": [
        r"information_schema\.(udt_privileges|role_udt_grants)\.missing: .*",
        r"information_schema\.(usage_privileges|role_usage_grants)\.missing: .* COLLATION .*",
    ],
    "PostgreSQL omits the owner of a sequence. See findings/sequence-usage-privileges.sh.": [
        r"information_schema\.(usage_privileges|role_usage_grants)\.extra: .*_id_seq .*",
    ],
}

# Differences that are defects, and remain to be fixed.
KNOWN_DEFECTS = [
    r'pg_type\.extra: "bit"(\[\])?',
    r"pg_attribute\.atttypid: shop.every_type 34",
    r"pg_type\.typarray: refcursor",
    r"pg_attribute\.att(len|byval|storage|collation): shop.customer 2",
    r"pg_(sh)?depend\.missing: (basalt )?pg_collation caseless .*",
    r"pg_depend\.missing: pg_proc shop.find\S+ 0 pg_type shop.mood\[\] 0 n",
    r"pg_depend\.missing: pg_publication_rel shop.customer 0 pg_class shop.customer 1 n",
    r"pg_proc\.(proargdefaults|pg_get_function_arguments\(oid\)): shop.find\S+",
    r"information_schema\.parameters\.parameter_default: basalt shop shop.find.*",
    r"information_schema\.data_type_privileges\.missing: basalt shop shop.close.*",
    r"information_schema\.referential_constraints\.missing: basalt shop event_customer_fkey .*",
]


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
    with Postgres(locale="C.UTF-8") as postgres, Cluster(1) as cluster:
        cluster.nodes[0].admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        layout = Layout(postgres.url())
        ours, theirs = (read_schema(layout, of.url()) for of in (cluster.nodes[0], postgres))

    differences = {}
    for side, relations in enumerate([BUILT_IN, layout.columns]):
        for relation in relations:
            for of in layout.differences(relation, ours[side][relation], theirs[side][relation]):
                # Which built-in objects exist is a matter of supported features.
                if relations is not BUILT_IN or of.column != "missing":
                    differences[f"{relation}.{of.column}: {of.key}"] = (of.ours, of.theirs)

    patterns = [re.compile(of) for group in [*INTENDED.values(), KNOWN_DEFECTS] for of in group]
    is_intended = {name: any(of.fullmatch(name) for of in patterns) for name in differences}
    unintended = [
        f"{name} {values}" for name, values in differences.items() if not is_intended[name]
    ]
    assert not unintended, "\n".join(unintended)
    assert [of.pattern for of in patterns if not any(map(of.fullmatch, differences))] == []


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
