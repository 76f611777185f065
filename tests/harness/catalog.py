"""Reads the system catalogs of a server with OIDs replaced by names, and compares two readings."""

import collections
import re

import psycopg

COLUMNS = """
    SELECT nspname, relname, attname, format_type(atttypid, NULL)
      FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
           JOIN pg_namespace n ON n.oid = relnamespace
     WHERE nspname IN ('pg_catalog', 'information_schema') AND relkind IN ('r', 'v') AND attnum > 0
       AND NOT starts_with(relname, '_')
     ORDER BY relname, attnum"""
PRIMARY_KEYS = """
    SELECT indrelid::regclass::text, attname FROM pg_index
      JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey) WHERE indisprimary"""
FOREIGN_KEYS = """
    SELECT fktable::text, fkcols[1], pktable::text FROM pg_get_catalog_foreign_keys()
     WHERE pkcols = '{oid}'"""
# The relations that describe a server's activity, data or installation instead of a schema.
NOT_SCHEMA = re.compile(
    r"pg_stat.*|pg_(locks|cursors|settings|config|timezone_.*|.*file_.*|.*memory.*|shmem_.*)"
    r"|pg_(prepared_statements|available_.*)|sql_(features|implementation_info|parts|sizing)"
)
# The expressions that identify an object in the catalog that lists it.
NAMES = {
    "pg_am": "amname",
    "pg_attrdef": "adrelid::regclass || '.' || adnum",
    "pg_authid": "rolname",
    "pg_cast": "castsource::regtype || ' ' || casttarget::regtype",
    "pg_class": "oid::regclass",
    "pg_collation": "collname",
    "pg_constraint": "conrelid::regclass || '.' || conname",
    "pg_database": "datname",
    "pg_default_acl": "defaclobjtype",
    "pg_enum": "enumlabel",
    "pg_event_trigger": "evtname",
    "pg_extension": "extname",
    "pg_language": "lanname",
    "pg_namespace": "nspname",
    "pg_opclass": "opcname",
    "pg_operator": "oid::regoperator",
    "pg_opfamily": "opfname || ' ' || opfmethod",
    "pg_policy": "polname",
    "pg_proc": "oid::regprocedure",
    "pg_publication": "pubname",
    "pg_publication_rel": "prrelid::regclass",
    "pg_rewrite": "ev_class::regclass",
    "pg_trigger": "tgrelid::regclass || '.' || tgname",
    "pg_type": "format_type(oid, NULL)",
}
# The columns whose catalog is given by another column.
CLASS_COLUMNS = {"objid": "classid", "refobjid": "refclassid", "objoid": "classoid"}
# The references to `pg_authid` in views, which have no declared foreign keys.
ROLE_COLUMNS = ["pg_roles.oid", "pg_user.usesysid", "pg_shadow.usesysid", "pg_group.grosysid"]
ROLE_COLUMNS += ["pg_group.grolist"]
# The relation of the expression in each column of the type `pg_node_tree`.
EXPRESSIONS = {"adbin": "adrelid", "conbin": "conrelid", "relpartbound": "oid", "prqual": "prrelid"}
EXPRESSIONS |= {"indexprs": "indrelid", "indpred": "indrelid", "partexprs": "partrelid"}
EXPRESSIONS |= {"polqual": "polrelid", "polwithcheck": "polrelid"}
EXPRESSIONS |= {"typdefaultbin": "0", "proargdefaults": "0"}
# The functions that print definitions, which are compared as further columns.
DEFINITIONS = {
    "pg_attribute": ["format_type(atttypid, atttypmod)"],
    "pg_constraint": ["pg_get_constraintdef(oid)", "pg_get_constraintdef(oid, true)"],
    "pg_index": ["pg_get_indexdef(indexrelid)", "pg_get_indexdef(indexrelid, 1, true)"],
    "pg_partitioned_table": ["pg_get_partkeydef(partrelid)"],
    "pg_proc": ["pg_get_function_arguments(oid)", "pg_get_function_result(oid)"],
    "pg_trigger": ["pg_get_triggerdef(oid)"],
}
# The columns that identify a row of a view, besides its leading names.
VIEW_KEYS = {"ordinal_position", "privilege_type", "event_manipulation", "object_type"}
VIEW_KEYS |= {"collection_type_identifier", "dtd_identifier"}

Difference = collections.namedtuple("Difference", "relation column key ours theirs")


class Layout:
    """The relations, keys and references of the catalogs, as PostgreSQL at `url` declares them."""

    def __init__(self, url):
        self.columns, self.keys = collections.defaultdict(dict), collections.defaultdict(list)
        with psycopg.connect(url) as connection:
            for schema, relation, column, type_name in connection.execute(COLUMNS):
                if not NOT_SCHEMA.fullmatch(relation):
                    prefix = "" if schema == "pg_catalog" else f"{schema}."
                    self.columns[prefix + relation][column] = type_name
            for relation, column in connection.execute(PRIMARY_KEYS):
                self.keys[relation].append(column)
            references = connection.execute(FOREIGN_KEYS)
            self.references = {f"{table}.{column}": to for table, column, to in references}
        self.references |= {f"{relation}.oid": relation for relation in NAMES}
        self.references |= dict.fromkeys(ROLE_COLUMNS, "pg_authid")
        for relation in "pg_depend", "pg_shdepend":
            self.keys[relation] = list(self.columns[relation])
        for relation, columns in self.columns.items():
            self.keys[relation] = self.keys[relation] or view_key(columns)

    def read(self, url):
        """Returns the rows of each relation as sets of (column, text) tuples."""
        with psycopg.connect(url, autocommit=True) as connection:
            names = {
                catalog: dict(
                    connection.execute(
                        f"SELECT oid::text, ({name})::text FROM {catalog}"
                    ).fetchall()
                )
                for catalog, name in NAMES.items()
            }
            return {relation: self._rows(connection, relation, names) for relation in self.columns}

    def dangling_references(self, url):
        """Returns the columns in which an OID other than 0 identifies no row."""
        found = []
        with psycopg.connect(url, autocommit=True) as connection:
            for reference, target in sorted(self.references.items()):
                relation, column = reference.split(".")
                is_list = self.columns.get(relation, {}).get(column) in ("oid[]", "oidvector")
                value = f"unnest({column})" if is_list else column
                query = f"SELECT {value}::oid FROM {relation} EXCEPT SELECT oid FROM {target}"
                if relation in self.columns and any(oid for (oid,) in connection.execute(query)):
                    found.append(reference)
        return found

    def _rows(self, connection, relation, names):
        selected = {column: readable(column, of) for column, of in self.columns[relation].items()}
        selected |= {call: call for call in DEFINITIONS.get(relation, [])}
        items = ", ".join(f"({item})::text" for item in selected.values())
        rows = collections.Counter()
        for values in connection.execute(f"SELECT {items} FROM {relation}"):
            row = dict(zip(selected, values, strict=True))
            rows[tuple((of, self._named(relation, of, row, names)) for of in row)] += 1
        return rows

    def _named(self, relation, column, row, names):
        """Returns the value of `column` in `row` with each OID replaced by a name."""
        value, catalog = row[column], self.references.get(f"{relation}.{column}")
        if column in CLASS_COLUMNS:
            catalog = names["pg_class"][row[CLASS_COLUMNS[column]]]
        if value is None:
            return None
        if catalog in names and self.columns[relation][column] != "regproc":
            value = re.sub(r"\d+", lambda oid: names[catalog].get(oid[0], oid[0]), value)
        if relation.startswith("information_schema."):
            value = re.sub(
                r"^\d+_(\d+)(?=_\d+_not_null)", lambda of: names["pg_class"][of[1]], value
            )
            if column.endswith(("specific_name", "object_name")):
                value = re.sub(r".*_(\d+)$", lambda of: names["pg_proc"].get(of[1], of[0]), value)
        # The superuser that owns the built-in objects has another name.
        return re.sub(r"\bpostgres\b", "admin", value)

    def differences(self, relation, ours, theirs):
        """Yields the differences between two sets of rows of `relation`.

        The column of a row that only one side has is "missing" or "extra".
        """
        by_key = collections.defaultdict(lambda: ([], []))
        for side, rows in enumerate([ours - theirs, theirs - ours]):
            for row in map(dict, rows.elements()):
                by_key[" ".join(str(row[of]) for of in self.keys[relation])][side].append(row)
        for key, (own, other) in sorted(by_key.items()):
            if len(own) != len(other):
                column = "extra" if len(own) > len(other) else "missing"
                yield Difference(relation, column, key, len(own), len(other))
                continue
            for a, b in zip(sorted(own, key=str), sorted(other, key=str), strict=True):
                yield from (
                    Difference(relation, of, key, a[of], b[of]) for of in a if a[of] != b[of]
                )


def view_key(columns):
    """Returns the columns that identify a row of a view with these `columns` and their types."""
    leading = []
    for column, type_name in columns.items():
        if type_name not in ("name", "information_schema.sql_identifier"):
            break
        leading.append(column)
    return (leading or list(columns)[:1]) + [of for of in columns if of in VIEW_KEYS]


def readable(column, type_name):
    """Returns an expression for `column` whose text does not depend on internal formats."""
    if column in EXPRESSIONS:
        return f"pg_get_expr({column}, {EXPRESSIONS[column]})"
    return f"{column} IS NULL" if type_name == "pg_node_tree" else f'"{column}"'
