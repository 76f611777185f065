//! Stub system relations, which are empty or only partly populated. They exist with all their
//! columns because tools join them.
//!
//! `stubs.txt` defines their columns, which match PostgreSQL 15. The relations in [`ROWS`] and
//! [`FULL_ROWS`] have rows, in which any column that is not set is NULL. Relations for features
//! that Basalt lacks, such as large objects and foreign tables, are empty.

use std::sync::{Arc, LazyLock};

use basalt_base::{TableId, UserId};
use basalt_catalog::access::{Acl, DefaultAcl, Securable};
use basalt_catalog::ddl::PG_AUTHID;
use basalt_catalog::ddl::namespaces::PG_CATALOG;
use basalt_types::function_def::FunctionDef;
use basalt_types::index_options::{TreeClass, TreeMethod};
use basalt_types::schema::TableDef;
use basalt_types::sql_type::{RANGE_FAMILIES, RangeFamily};
use basalt_types::user_type::TypeDef;
use basalt_types::{Datum, SqlType};

use super::acl::format_acl;
use super::functions::stored_text::display_tree;
use super::information_schema::{
    character_lengths, collation_names, data_type, datetime_precision, foreign_keys, interval_type,
    key_constraints, numeric_sizes, rights, type_schema, yes_or_no,
};
use super::privilege_views::{self, PrivilegeView};
use super::relations::all_indexes;
use super::types_and_functions::{all_parameters, no_function, result_oid};
use super::{extensions, server_objects, type_usage};
use crate::virtual_table::{
    VirtualColumn, VirtualTable, VirtualTableContext, int, letter, no_rows, text, text_or_null,
    user_relations, user_sequences, user_tables, user_views,
};

/// A sparse row: pairs of column name and value.
pub(super) type SparseRow = Vec<(&'static str, Datum)>;

static TABLES: LazyLock<Vec<VirtualTable>> = LazyLock::new(|| {
    let paragraphs = include_str!("stubs.txt").split("\n\n");
    paragraphs.filter(|paragraph| !paragraph.starts_with('#')).map(relation).collect()
});

pub(super) fn tables() -> impl Iterator<Item = &'static VirtualTable> {
    TABLES.iter()
}

/// Builds the definition of a stub system table from one paragraph of `stubs.txt`, which has the
/// form `schema.name oid: column type, …`. Panics if the paragraph is malformed.
fn relation(paragraph: &'static str) -> VirtualTable {
    let split_pair = |text: &'static str, sign: char| {
        text.split_once(sign).unwrap_or_else(|| panic!("stubs.txt: {text:?} in {paragraph}"))
    };
    let (head, columns) = split_pair(paragraph, ':');
    let (full_name, oid) = split_pair(head, ' ');
    let (schema, name) = split_pair(full_name, '.');
    let column = |column: &'static str| -> VirtualColumn {
        let (name, ty) = split_pair(column.trim(), ' ');
        let found = SqlType::ALL.into_iter().find(|known| known.name() == ty);
        (name, found.unwrap_or_else(|| panic!("stubs.txt: unknown type {ty}")))
    };
    let columns: Vec<VirtualColumn> = columns.split(',').map(column).collect();
    let rows = ROWS.iter().chain(FULL_ROWS).find(|(known, _)| *known == full_name);
    VirtualTable {
        schema,
        name,
        oid: oid.parse().unwrap_or_else(|_| panic!("stubs.txt: invalid OID {oid}")),
        columns: columns.leak(),
        rows: rows.map_or(no_rows, |(_, rows)| *rows),
    }
}

/// Expands sparse rows to the full column list of `table`, with NULL for the missing columns.
fn expand_rows(table: &str, rows: Vec<SparseRow>) -> Vec<Vec<Datum>> {
    let matches = |t: &&VirtualTable| table == format!("{}.{}", t.schema, t.name);
    let columns = TABLES.iter().find(matches).map_or(&[][..], |table| table.columns);
    let mut filled = Vec::with_capacity(rows.len());
    for row in rows {
        let mut values = vec![Datum::Null; columns.len()];
        for (name, value) in row {
            let position = columns.iter().position(|(known, _)| *known == name);
            let position = position.unwrap_or_else(|| panic!("{table} has no column {name}"));
            values[position] = value;
        }
        filled.push(values);
    }
    filled
}

macro_rules! rows {
    ($($table:literal: $rows:expr,)*) => {
        &[$(($table, |view| expand_rows($table, $rows(view)))),*]
    };
}

type RowsFn = fn(&VirtualTableContext<'_>) -> Vec<Vec<Datum>>;

static ROWS: &[(&str, RowsFn)] = rows! {
    "pg_catalog.pg_default_acl": default_acls,
    "pg_catalog.pg_range": ranges,
    "pg_catalog.pg_shdescription": shared_descriptions,
    "pg_catalog.pg_stat_archiver": |_| vec![vec![("archived_count", Datum::Int8(0)), ("failed_count", Datum::Int8(0))]],

    "pg_catalog.pg_stat_wal": |_| vec![Vec::new()],
    "pg_catalog.pg_stat_ssl": connections,
    "pg_catalog.pg_stat_all_indexes": index_usage,
    "pg_catalog.pg_stat_user_indexes": index_usage,
    "pg_catalog.pg_statio_all_indexes": indexes,
    "pg_catalog.pg_statio_user_indexes": indexes,
    "pg_catalog.pg_statio_all_sequences": sequences,
    "pg_catalog.pg_statio_user_sequences": sequences,
    "pg_catalog.pg_stat_xact_all_tables": user_table_names,
    "pg_catalog.pg_stat_xact_user_tables": user_table_names,
    "information_schema.attributes": type_usage::attributes,
    "information_schema.character_sets": character_sets,
    "information_schema.collations": collations,
    "information_schema.column_domain_usage": column_domain_usage,
    "information_schema.constraint_table_usage": constraint_table_usage,
    "information_schema.domain_constraints": domain_constraints,
    "information_schema.domains": domains,
    "information_schema.element_types": type_usage::element_types,
    "information_schema.information_schema_catalog_name": catalog_name,
    "information_schema.parameters": parameters,
    "information_schema.routines": routines,
    "information_schema.user_defined_types": composite_types,
    "information_schema.view_table_usage": view_table_usage,
};

/// The relations whose generators return all columns, in order.
static FULL_ROWS: &[(&str, RowsFn)] = &[
    ("pg_catalog.pg_aggregate", super::operators::aggregates),
    ("pg_catalog.pg_available_extensions", extensions::available),
    ("pg_catalog.pg_available_extension_versions", extensions::available_versions),
    ("pg_catalog.pg_ts_config", extensions::configurations),
    ("pg_catalog.pg_ts_config_map", extensions::mappings),
    ("pg_catalog.pg_ts_dict", extensions::dictionaries),
    ("pg_catalog.pg_ts_parser", extensions::parsers),
    ("pg_catalog.pg_ts_template", extensions::templates),
    ("pg_catalog.pg_operator", super::operators::operators),
    ("pg_catalog.pg_cast", super::operators::casts),
    ("pg_catalog.pg_opfamily", super::operator_classes::families),
    ("pg_catalog.pg_shadow", server_objects::shadow),
    ("pg_catalog.pg_shdepend", super::dependencies::shared_dependencies),
    ("pg_catalog.pg_stat_bgwriter", background_writer),
    ("information_schema.administrable_role_authorizations", privilege_views::administrable_roles),
    ("information_schema.applicable_roles", privilege_views::applicable_roles),
    (
        "information_schema.collation_character_set_applicability",
        type_usage::collation_character_sets,
    ),
    ("information_schema.column_column_usage", type_usage::column_column_usage),
    ("information_schema.column_udt_usage", type_usage::column_udt_usage),
    ("information_schema.data_type_privileges", type_usage::data_type_privileges),
    ("information_schema.domain_udt_usage", type_usage::domain_udt_usage),
    ("information_schema.triggered_update_columns", type_usage::triggered_update_columns),
    ("information_schema.view_column_usage", type_usage::view_column_usage),
    ("information_schema.view_routine_usage", type_usage::view_routine_usage),
    ("information_schema.enabled_roles", privilege_views::enabled_roles),
    ("information_schema.column_privileges", |v| PrivilegeView::privileges(v).columns()),
    ("information_schema.routine_privileges", |v| PrivilegeView::privileges(v).routines()),
    ("information_schema.udt_privileges", |v| PrivilegeView::privileges(v).composite_types()),
    ("information_schema.usage_privileges", |v| PrivilegeView::privileges(v).usage()),
    ("information_schema.role_column_grants", |v| PrivilegeView::role_grants(v).columns()),
    ("information_schema.role_routine_grants", |v| PrivilegeView::role_grants(v).routines()),
    ("information_schema.role_udt_grants", |v| PrivilegeView::role_grants(v).composite_types()),
    ("information_schema.role_usage_grants", |v| PrivilegeView::role_grants(v).usage()),
];

/// Returns the user-defined types that the current user owns or may use.
pub(super) fn visible_types<'a>(view: &VirtualTableContext<'a>) -> Vec<&'a Arc<TypeDef>> {
    let rights = rights(view);
    view.ring
        .catalog
        .types
        .iter()
        .filter(|def| rights.can_see(&Securable::user_type(def)))
        .collect()
}

/// Returns the user-defined functions that the current user owns or may execute.
pub(super) fn visible_functions<'a>(view: &VirtualTableContext<'a>) -> Vec<&'a Arc<FunctionDef>> {
    let (functions, rights) = (view.ring.catalog.functions.routines(), rights(view));
    functions.filter(|def| rights.can_see(&Securable::function(def))).collect()
}

fn name(name: &str) -> Datum {
    text(name)
}

fn ranges(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let row = |family: RangeFamily| {
        let multirange = Some(family.multirange).filter(|ty| ty.is_multirange());
        let class = TreeClass::default_for(TreeMethod::Btree, family.subtype);
        vec![
            ("rngtypid", Datum::Oid(family.range.info().oid)),
            ("rngsubtype", Datum::Oid(family.subtype.info().oid)),
            ("rngmultitypid", multirange.map_or(Datum::Null, |ty| Datum::Oid(ty.info().oid))),
            ("rngcanonical", no_function()),
            ("rngsubdiff", no_function()),
            ("rngcollation", Datum::Oid(0)),
            ("rngsubopc", Datum::Oid(class.map_or(0, |class| class.oid))),
        ]
    };
    let own = view.ring.catalog.types.iter().filter(|def| def.domain().is_none());
    let own = own.filter_map(|def| def.ty().range_family());
    RANGE_FAMILIES.into_iter().chain(own).map(row).collect()
}

fn default_acls(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let users = &view.ring.catalog.users;
    let row = |(oid, scope, acl): (u32, DefaultAcl, &Acl)| {
        let (_, kind) = super::acl::default_acl_objects(scope.kind);
        vec![
            ("oid", Datum::Oid(oid)),
            ("defaclrole", Datum::Oid(scope.creator.0)),
            ("defaclnamespace", Datum::Oid(scope.schema.map_or(0, |schema| schema.0))),
            ("defaclobjtype", letter(kind)),
            ("defaclacl", format_acl(users, acl)),
        ]
    };
    super::acl::default_acls(&view.ring.catalog).map(row).collect()
}

fn shared_descriptions(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let users = &view.ring.catalog.users;
    // A comment can commit after its role was dropped.
    let exists = |class, oid| class != PG_AUTHID || users.get(UserId(oid)).is_some();
    let shared = view.ring.catalog.shared_comments.iter();
    let shared = shared.filter(|(class, oid, _)| exists(*class, *oid));
    let row = |(class, oid, description)| {
        let (object, class) = (("objoid", Datum::Oid(oid)), ("classoid", Datum::Oid(class)));
        vec![object, class, ("description", name(description))]
    };
    shared.map(row).collect()
}

/// Returns the rows of `pg_stat_ssl`. Only `pid` is set, because only the host knows whether a
/// connection uses TLS.
fn connections(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    view.activity.backends.iter().map(|backend| vec![("pid", Datum::Int4(backend.pid))]).collect()
}

fn index_names(table: &TableDef, index: &super::IndexInfo<'_>) -> SparseRow {
    let mut row = relation_names(table);
    row.extend([("indexrelid", Datum::Oid(index.oid)), ("indexrelname", name(index.name))]);
    row
}

fn indexes(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    all_indexes(view).map(|(table, index)| index_names(table, &index)).collect()
}

fn index_usage(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let row = |(table, index): (&TableDef, super::IndexInfo<'_>)| {
        let counters = view.activity.scans.get(&(table.id, Some(basalt_base::IndexId(index.oid))));
        let counters = counters.copied().unwrap_or_default();
        let (scans, rows, fetched) = (counters.scans, counters.rows, counters.fetched());
        let counts = [("idx_scan", scans), ("idx_tup_read", rows), ("idx_tup_fetch", fetched)];
        let mut row = index_names(table, &index);
        row.extend(counts.map(|(column, count)| (column, crate::virtual_table::bigint(count))));
        row
    };
    all_indexes(view).map(row).collect()
}

fn relation_names(table: &TableDef) -> SparseRow {
    vec![
        ("relid", Datum::Oid(table.id.0)),
        ("schemaname", name(&table.schema)),
        ("relname", name(&table.name)),
    ]
}

fn sequences(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    user_sequences(view).map(|(relation, _)| relation_names(relation)).collect()
}

fn user_table_names(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    user_tables(view).map(relation_names).collect()
}

fn catalog_name(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    vec![vec![("catalog_name", text(view.database()))]]
}

fn character_sets(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    vec![vec![
        ("character_set_name", text("UTF8")),
        ("character_repertoire", text("UCS")),
        ("form_of_use", text("UTF8")),
        ("default_collate_catalog", text(view.database())),
        ("default_collate_schema", text(PG_CATALOG)),
        ("default_collate_name", text("C")),
    ]]
}

fn collations(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let row = |entry: super::collations::Entry<'_>| {
        vec![
            ("collation_catalog", text(view.database())),
            ("collation_schema", text(entry.schema)),
            ("collation_name", text(&*entry.def.name)),
            ("pad_attribute", text("NO PAD")),
        ]
    };
    super::collations::all(&view.ring.catalog).map(row).collect()
}

/// Returns the `data_type` and `udt_*` columns that describe a type.
pub(super) fn type_names(view: &VirtualTableContext<'_>, ty: SqlType) -> SparseRow {
    vec![
        ("data_type", text(data_type(ty))),
        ("udt_catalog", text(view.database())),
        ("udt_schema", text(type_schema(view, ty).unwrap_or(PG_CATALOG))),
        ("udt_name", text(ty.name())),
    ]
}

/// Like [`type_names`], for a parameter or result with the type `oid`. That is `ty`, a domain or an
/// array of one, or the row type of a table.
pub(super) fn declared_type_names(
    view: &VirtualTableContext<'_>,
    ty: SqlType,
    oid: u32,
) -> SparseRow {
    let catalog = &view.ring.catalog;
    let table = || catalog.by_id(TableId(oid)).map(|table| (&table.schema, table.name.as_str()));
    let domain = catalog.types.by_oid(oid).filter(|def| def.domain().is_some());
    let Some((schema, name)) = domain.map(|def| (&def.schema, def.name())).or_else(table) else {
        return type_names(view, ty);
    };
    let values = if domain.is_some_and(|def| def.array_oid() == oid) {
        ["ARRAY", view.database(), schema, &format!("_{name}")].map(text)
    } else {
        ["USER-DEFINED", view.database(), schema, name].map(text)
    };
    ["data_type", "udt_catalog", "udt_schema", "udt_name"].into_iter().zip(values).collect()
}

/// Returns the columns that describe the modifier and the collation of a type.
pub(super) fn type_modifiers(
    view: &VirtualTableContext<'_>,
    ty: SqlType,
    typmod: i32,
) -> SparseRow {
    let (length, octets) = character_lengths(ty, typmod);
    let [precision, radix, scale] = numeric_sizes(ty, typmod);
    let [catalog, schema, collation] = collation_names(view, ty);
    vec![
        ("character_maximum_length", length),
        ("character_octet_length", octets),
        ("collation_catalog", catalog),
        ("collation_schema", schema),
        ("collation_name", collation),
        ("numeric_precision", precision),
        ("numeric_precision_radix", radix),
        ("numeric_scale", scale),
        ("datetime_precision", datetime_precision(ty, typmod)),
        ("interval_type", interval_type(ty, typmod)),
    ]
}

fn domains(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let row = |def: &Arc<TypeDef>| {
        let domain = def.domain()?;
        let default = domain.default.as_ref().map(|default| display_tree(view, default));
        let mut row = type_names(view, domain.ty);
        // A domain over an array reports the array type's name, whereas a column reports `ARRAY`.
        if domain.ty.element().is_some() {
            row[0].1 = text(domain.ty.sql_name());
        }
        row.extend(type_modifiers(view, domain.ty, domain.typmod));
        row.extend([
            ("domain_catalog", text(view.database())),
            ("domain_schema", name(&def.schema)),
            ("domain_name", name(&domain.name)),
            ("domain_default", text_or_null(default.as_deref())),
            ("dtd_identifier", text("1")),
        ]);
        Some(row)
    };
    visible_types(view).into_iter().filter_map(row).collect()
}

fn domain_constraints(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let mut rows = Vec::new();
    for def in visible_types(view) {
        for check in def.domain().iter().flat_map(|domain| domain.own_checks()) {
            rows.push(vec![
                ("constraint_catalog", text(view.database())),
                ("constraint_schema", name(&def.schema)),
                ("constraint_name", name(&check.name)),
                ("domain_catalog", text(view.database())),
                ("domain_schema", name(&def.schema)),
                ("domain_name", name(def.name())),
                ("is_deferrable", text("NO")),
                ("initially_deferred", text("NO")),
            ]);
        }
    }
    rows
}

fn column_domain_usage(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let (mut rows, rights) = (Vec::new(), rights(view));
    for table in user_relations(view).filter(|relation| relation.sequence().is_none()) {
        for column in table.columns.iter().filter(|column| !column.hidden) {
            let Some(domain) = column.domain.as_ref().filter(|domain| !domain.is_array) else {
                continue;
            };
            let def = view.ring.catalog.types.by_oid(domain.oid);
            let Some(def) = def.filter(|def| rights.includes(def.owner)) else { continue };
            rows.push(vec![
                ("domain_catalog", text(view.database())),
                ("domain_schema", name(&def.schema)),
                ("domain_name", name(def.name())),
                ("table_catalog", text(view.database())),
                ("table_schema", name(&table.schema)),
                ("table_name", name(&table.name)),
                ("column_name", name(&column.name)),
            ]);
        }
    }
    rows
}

fn composite_types(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let composites = visible_types(view).into_iter().filter(|def| def.relation_oid().is_some());
    let row = |def: &Arc<TypeDef>| {
        vec![
            ("user_defined_type_catalog", text(view.database())),
            ("user_defined_type_schema", name(&def.schema)),
            ("user_defined_type_name", name(def.name())),
            ("user_defined_type_category", text("STRUCTURED")),
            ("is_instantiable", text("YES")),
        ]
    };
    composites.map(row).collect()
}

/// Returns the `specific_name` that distinguishes a function from its overloads.
pub(super) fn specific_name(function: &FunctionDef) -> Datum {
    text(format!("{}_{}", function.name, function.oid))
}

/// Returns the rows of `information_schema.routines`, which lists only user-defined functions.
/// Built-in functions appear in `pg_proc`.
fn routines(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    use basalt_types::function_def::FunctionVolatility::Immutable;
    let rights = rights(view);
    let row = |function: &Arc<FunctionDef>| {
        let body = function.query.as_str();
        let body = if function.aggregate.is_some() { "aggregate_dummy" } else { body };
        let definition = rights.includes(function.owner).then_some(body);
        let mut returned = Vec::new();
        if !function.is_procedure {
            let oid = result_oid(function);
            let ty = function.returns.ty.or(SqlType::from_oid(oid)).unwrap_or(SqlType::Record);
            returned = declared_type_names(view, ty, oid);
            returned.extend([
                ("dtd_identifier", text("0")),
                ("is_null_call", yes_or_no(function.is_strict)),
            ]);
        }
        let kind = function.aggregate.is_none().then(|| function.noun().to_uppercase());
        let mut row = vec![
            ("specific_catalog", text(view.database())),
            ("specific_schema", name(&function.schema)),
            ("specific_name", specific_name(function)),
            ("routine_catalog", text(view.database())),
            ("routine_schema", name(&function.schema)),
            ("routine_name", name(&function.name)),
            ("routine_type", text_or_null(kind)),
            ("routine_body", text(if function.language() == "sql" { "SQL" } else { "EXTERNAL" })),
            ("routine_definition", text_or_null(definition)),
            ("external_language", text(function.language().to_uppercase())),
            ("parameter_style", text("GENERAL")),
            ("is_deterministic", yes_or_no(function.volatility == Immutable)),
            ("sql_data_access", text("MODIFIES")),
            ("schema_level_routine", text("YES")),
            ("max_dynamic_result_sets", Datum::Int4(0)),
            (
                "security_type",
                text(if function.is_security_definer { "DEFINER" } else { "INVOKER" }),
            ),
            ("as_locator", text("NO")),
            ("is_udt_dependent", text("NO")),
        ];
        row.extend(returned.into_iter().map(|(column, value)| match column {
            "udt_catalog" => ("type_udt_catalog", value),
            "udt_schema" => ("type_udt_schema", value),
            "udt_name" => ("type_udt_name", value),
            other => (other, value),
        }));
        row
    };
    visible_functions(view).into_iter().map(row).collect()
}

fn parameters(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let mut rows = Vec::new();
    for function in visible_functions(view) {
        let is_owner = rights(view).includes(function.owner);
        for (index, listed) in all_parameters(function).into_iter().enumerate() {
            let mode = match listed.mode {
                'i' | 'v' => "IN",
                'b' => "INOUT",
                _ => "OUT",
            };
            let default = listed.default.map(|default| display_tree(view, default));
            let mut row = declared_type_names(view, listed.ty, listed.type_oid);
            row.extend([
                ("specific_catalog", text(view.database())),
                ("specific_schema", name(&function.schema)),
                ("specific_name", specific_name(function)),
                ("ordinal_position", int(index + 1)),
                ("parameter_mode", text(mode)),
                ("is_result", text("NO")),
                ("as_locator", text("NO")),
                ("parameter_name", text_or_null(Some(listed.name).filter(|name| !name.is_empty()))),
                ("dtd_identifier", text((index + 1).to_string())),
                ("parameter_default", text_or_null(default.as_deref().filter(|_| is_owner))),
            ]);
            rows.push(row);
        }
    }
    rows
}

fn constraint_table_usage(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let row = |table: &TableDef, schema: &str, constraint: &str| {
        vec![
            ("table_catalog", text(view.database())),
            ("table_schema", name(&table.schema)),
            ("table_name", name(&table.name)),
            ("constraint_catalog", text(view.database())),
            ("constraint_schema", text(schema)),
            ("constraint_name", text(constraint)),
        ]
    };
    let rights = rights(view);
    let keys = key_constraints(view).into_iter().filter(|(table, _)| rights.includes(table.owner));
    let keys = keys.map(|(table, key)| row(table, &table.schema, key.name));
    let foreign = foreign_keys(view).into_iter().filter_map(|(table, key)| {
        let parent = view.ring.catalog.by_id(key.references)?;
        rights.includes(parent.owner).then(|| row(parent, &table.schema, &key.name))
    });
    keys.chain(foreign).collect()
}

fn view_table_usage(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let (mut rows, rights) = (Vec::new(), rights(view));
    for (relation, definition) in user_views(view) {
        let sources = definition.query.objects().filter_map(|id| view.ring.catalog.by_id(id));
        for table in sources.filter(|table| rights.includes(table.owner)) {
            rows.push(vec![
                ("view_catalog", text(view.database())),
                ("view_schema", name(&relation.schema)),
                ("view_name", name(&relation.name)),
                ("table_catalog", text(view.database())),
                ("table_schema", name(&table.schema)),
                ("table_name", name(&table.name)),
            ]);
        }
    }
    rows
}

/// Returns the row of `pg_stat_bgwriter`. There are no shared buffers, so its counters are zero.
fn background_writer(_: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut row = vec![Datum::Int8(0); 10];
    row[2..4].fill(Datum::Float8(0.0));
    row.push(Datum::Timestamp(0));
    vec![row]
}
