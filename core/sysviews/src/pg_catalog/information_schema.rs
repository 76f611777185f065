//! The `information_schema` views of the SQL standard, with the columns of PostgreSQL 15.
//!
//! Each view shows only the objects that the current user owns or has a privilege on.

use std::borrow::Cow;
use std::collections::BTreeSet;

use basalt_base::{NamespaceId, TableId};
use basalt_catalog::access::{Rights, Securable, restricted_catalog};
use basalt_catalog::canonical_form::Style;
use basalt_catalog::ddl::namespaces::{INFORMATION_SCHEMA, PG_CATALOG};
use basalt_catalog::index_deparse;
use basalt_catalog::roles::READ_ALL_DATA;
use basalt_expr::deparse::DeparseStyle;
use basalt_types::SqlType::{Int4, Name, TimestampTz, Varchar};
use basalt_types::privilege::{AclKind, Privileges};
use basalt_types::schema::{
    CheckDef, ColumnDef, ColumnIndex, Deferral, ForeignKeyDef, Identity, TableDef,
};
use basalt_types::sequence::SequenceDef;
use basalt_types::trigger::{TriggerEvent, TriggerTiming};
use basalt_types::{Datum, SqlType};

use super::constraints::check_columns;
use super::deparse::{condition, domain_condition, view_definition};
use super::functions::stored_text::{display_text, display_tree};
use super::privilege_views::PrivilegeView;
use super::relations::is_view;
use super::{IndexInfo, SchemaInfo, schemas, visible_indexes};
use crate::virtual_table::{
    VirtualColumn, VirtualTable, VirtualTableContext, int, system_relations, text, text_or_null,
    user_sequences, user_tables, user_views,
};

const fn table(
    offset: u32,
    name: &'static str,
    columns: &'static [VirtualColumn],
    rows: fn(&VirtualTableContext<'_>) -> Vec<Vec<Datum>>,
) -> VirtualTable {
    let oid = super::INFORMATION_SCHEMA_OID + offset;
    VirtualTable { schema: INFORMATION_SCHEMA, name, oid, columns, rows }
}

pub(super) static TABLES: [VirtualTable; 13] = [
    table(
        1,
        "schemata",
        &[
            ("catalog_name", Name),
            ("schema_name", Name),
            ("schema_owner", Name),
            ("default_character_set_catalog", Name),
            ("default_character_set_schema", Name),
            ("default_character_set_name", Name),
            ("sql_path", Varchar),
        ],
        schemata,
    ),
    table(
        2,
        "tables",
        &[
            ("table_catalog", Name),
            ("table_schema", Name),
            ("table_name", Name),
            ("table_type", Varchar),
            ("self_referencing_column_name", Name),
            ("reference_generation", Varchar),
            ("user_defined_type_catalog", Name),
            ("user_defined_type_schema", Name),
            ("user_defined_type_name", Name),
            ("is_insertable_into", Varchar),
            ("is_typed", Varchar),
            ("commit_action", Varchar),
        ],
        tables,
    ),
    table(
        3,
        "columns",
        &[
            ("table_catalog", Name),
            ("table_schema", Name),
            ("table_name", Name),
            ("column_name", Name),
            ("ordinal_position", Int4),
            ("column_default", Varchar),
            ("is_nullable", Varchar),
            ("data_type", Varchar),
            ("character_maximum_length", Int4),
            ("character_octet_length", Int4),
            ("numeric_precision", Int4),
            ("numeric_precision_radix", Int4),
            ("numeric_scale", Int4),
            ("datetime_precision", Int4),
            ("interval_type", Varchar),
            ("interval_precision", Int4),
            ("character_set_catalog", Name),
            ("character_set_schema", Name),
            ("character_set_name", Name),
            ("collation_catalog", Name),
            ("collation_schema", Name),
            ("collation_name", Name),
            ("domain_catalog", Name),
            ("domain_schema", Name),
            ("domain_name", Name),
            ("udt_catalog", Name),
            ("udt_schema", Name),
            ("udt_name", Name),
            ("scope_catalog", Name),
            ("scope_schema", Name),
            ("scope_name", Name),
            ("maximum_cardinality", Int4),
            ("dtd_identifier", Name),
            ("is_self_referencing", Varchar),
            ("is_identity", Varchar),
            ("identity_generation", Varchar),
            ("identity_start", Varchar),
            ("identity_increment", Varchar),
            ("identity_maximum", Varchar),
            ("identity_minimum", Varchar),
            ("identity_cycle", Varchar),
            ("is_generated", Varchar),
            ("generation_expression", Varchar),
            ("is_updatable", Varchar),
        ],
        columns,
    ),
    table(
        4,
        "table_constraints",
        &[
            ("constraint_catalog", Name),
            ("constraint_schema", Name),
            ("constraint_name", Name),
            ("table_catalog", Name),
            ("table_schema", Name),
            ("table_name", Name),
            ("constraint_type", Varchar),
            ("is_deferrable", Varchar),
            ("initially_deferred", Varchar),
            ("enforced", Varchar),
            ("nulls_distinct", Varchar),
        ],
        table_constraints,
    ),
    table(
        5,
        "key_column_usage",
        &[
            ("constraint_catalog", Name),
            ("constraint_schema", Name),
            ("constraint_name", Name),
            ("table_catalog", Name),
            ("table_schema", Name),
            ("table_name", Name),
            ("column_name", Name),
            ("ordinal_position", Int4),
            ("position_in_unique_constraint", Int4),
        ],
        key_column_usage,
    ),
    table(
        6,
        "constraint_column_usage",
        &[
            ("table_catalog", Name),
            ("table_schema", Name),
            ("table_name", Name),
            ("column_name", Name),
            ("constraint_catalog", Name),
            ("constraint_schema", Name),
            ("constraint_name", Name),
        ],
        constraint_column_usage,
    ),
    table(
        7,
        "referential_constraints",
        &[
            ("constraint_catalog", Name),
            ("constraint_schema", Name),
            ("constraint_name", Name),
            ("unique_constraint_catalog", Name),
            ("unique_constraint_schema", Name),
            ("unique_constraint_name", Name),
            ("match_option", Varchar),
            ("update_rule", Varchar),
            ("delete_rule", Varchar),
        ],
        referential_constraints,
    ),
    table(
        8,
        "check_constraints",
        &[
            ("constraint_catalog", Name),
            ("constraint_schema", Name),
            ("constraint_name", Name),
            ("check_clause", Varchar),
        ],
        check_constraints,
    ),
    table(
        9,
        "views",
        &[
            ("table_catalog", Name),
            ("table_schema", Name),
            ("table_name", Name),
            ("view_definition", Varchar),
            ("check_option", Varchar),
            ("is_updatable", Varchar),
            ("is_insertable_into", Varchar),
            ("is_trigger_updatable", Varchar),
            ("is_trigger_deletable", Varchar),
            ("is_trigger_insertable_into", Varchar),
        ],
        views,
    ),
    table(
        10,
        "sequences",
        &[
            ("sequence_catalog", Name),
            ("sequence_schema", Name),
            ("sequence_name", Name),
            ("data_type", Varchar),
            ("numeric_precision", Int4),
            ("numeric_precision_radix", Int4),
            ("numeric_scale", Int4),
            ("start_value", Varchar),
            ("minimum_value", Varchar),
            ("maximum_value", Varchar),
            ("increment", Varchar),
            ("cycle_option", Varchar),
        ],
        sequences,
    ),
    table(
        13,
        "triggers",
        &[
            ("trigger_catalog", Name),
            ("trigger_schema", Name),
            ("trigger_name", Name),
            ("event_manipulation", Varchar),
            ("event_object_catalog", Name),
            ("event_object_schema", Name),
            ("event_object_table", Name),
            ("action_order", Int4),
            ("action_condition", Varchar),
            ("action_statement", Varchar),
            ("action_orientation", Varchar),
            ("action_timing", Varchar),
            ("action_reference_old_table", Name),
            ("action_reference_new_table", Name),
            ("action_reference_old_row", Name),
            ("action_reference_new_row", Name),
            ("created", TimestampTz),
        ],
        super::triggers::information_schema_rows,
    ),
    table(14, "table_privileges", PRIVILEGE_COLUMNS, |view| {
        PrivilegeView::privileges(view).tables()
    }),
    table(15, "role_table_grants", PRIVILEGE_COLUMNS, |view| {
        PrivilegeView::role_grants(view).tables()
    }),
];

const PRIVILEGE_COLUMNS: &[VirtualColumn] = &[
    ("grantor", Name),
    ("grantee", Name),
    ("table_catalog", Name),
    ("table_schema", Name),
    ("table_name", Name),
    ("privilege_type", Varchar),
    ("is_grantable", Varchar),
    ("with_hierarchy", Varchar),
];

/// Returns the privileges of the current user.
pub(super) fn rights<'a>(view: &VirtualTableContext<'a>) -> Rights<'a> {
    view.ring.catalog.rights(view.user)
}

/// Returns whether the user owns a table or has any privilege on one of its columns.
pub(super) fn can_see_column(rights: &Rights<'_>, table: &TableDef, position: usize) -> bool {
    rights.includes(table.owner)
        || rights.on_column(table, position as ColumnIndex).intersects(AclKind::Column.all())
}

/// Returns whether the user owns a table or has a privilege other than `SELECT` on it.
fn can_see_constraints(rights: &Rights<'_>, table: &TableDef) -> bool {
    rights.includes(table.owner)
        || rights.on_any_column(table).intersects(AclKind::Table.all() - Privileges::SELECT)
}

/// Returns the system tables that the current user may read, each with its schema.
fn system_tables<'a>(
    view: &VirtualTableContext<'a>,
) -> impl Iterator<Item = (&'a str, &'static VirtualTable)> {
    let reads_all = rights(view).includes(READ_ALL_DATA);
    system_relations(view)
        .filter(move |(_, table)| reads_all || restricted_catalog(TableId(table.oid)).is_none())
}

/// Returns the rows of `information_schema.sequences`. As in PostgreSQL, the sequences of identity
/// columns are omitted.
fn sequences(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let own = user_sequences(view).filter(|(_, s)| s.owner.is_none_or(|owner| !owner.identity));
    let rights = rights(view);
    let own = own.filter(|(relation, _)| rights.can_see(&Securable::relation(relation)));
    own.map(|(relation, s)| {
        let [precision, radix, scale] = numeric_sizes(s.ty, -1);
        let mut row = full_name(view, relation, &relation.name).to_vec();
        row.extend([text(s.ty.sql_name()), precision, radix, scale]);
        row.extend([s.start, s.min, s.max, s.increment].map(|n| text(n.to_string())));
        row.push(yes_or_no(s.cycle));
        row
    })
    .collect()
}

pub(super) fn yes_or_no(yes: bool) -> Datum {
    text(if yes { "YES" } else { "NO" })
}

fn schemata(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let catalog = &view.ring.catalog;
    let row = |schema: SchemaInfo<'_>| {
        let owner = catalog.users.get(schema.owner).map_or("", |u| u.name.as_str());
        let mut row = vec![text(view.database()), text(schema.name), text(owner)];
        row.resize(7, Datum::Null);
        row
    };
    let rights = rights(view);
    let is_shown = |info: &SchemaInfo<'_>| {
        let schema = catalog.namespaces.by_id(NamespaceId(info.oid));
        schema.is_none_or(|schema| rights.can_see(&Securable::schema(schema)))
    };
    schemas(catalog).filter(is_shown).map(row).collect()
}

fn tables(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |schema: &str, name: &str, is_view: bool, writable: bool| {
        let mut row = vec![
            text(view.database()),
            text(schema),
            text(name),
            text(if is_view { "VIEW" } else { "BASE TABLE" }),
        ];
        row.resize(9, Datum::Null);
        row.extend([yes_or_no(writable), text("NO"), Datum::Null]);
        row
    };
    let (tables, rights) = (&view.ring.catalog.tables, rights(view));
    let own = user_tables(view).chain(user_views(view).map(|(relation, _)| relation));
    let own = own.filter(|t| rights.can_see(&Securable::relation(t))).map(|t| {
        let is_view = t.view().is_some();
        row(&t.schema, &t.name, is_view, !is_view || tables.is_updatable(t))
    });
    own.chain(system_tables(view).map(|(schema, t)| row(schema, t.name, is_view(t), false)))
        .collect()
}

fn columns(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    let views = user_views(view).map(|(relation, _)| relation);
    let rights = rights(view);
    for table in user_tables(view).chain(views) {
        let visible = table.columns.iter().enumerate().filter(|(_, c)| !c.hidden);
        let visible = visible.filter(|(k, _)| can_see_column(&rights, table, *k));
        rows.extend(visible.map(|(k, c)| {
            column(
                view,
                &ColumnRow {
                    schema: &table.schema,
                    table: &table.name,
                    name: &c.name,
                    number: table.column_id(k as u16) as usize,
                    ty: c.ty,
                    type_schema: type_schema(view, c.ty),
                    typmod: c.typmod,
                    domain: c.domain.as_ref().map(|domain| domain.type_oid()),
                    nullable: c.nullable
                        && c.domain
                            .as_ref()
                            .is_none_or(|domain| domain.nullable || domain.is_array),
                    default: display_default(view, c),
                    identity: identity(view, table, k).map(|sequence| (c.identity, sequence)),
                    generation: index_deparse::deparse_generation_expr(
                        table,
                        k as ColumnIndex,
                        DeparseStyle::Definition,
                    )
                    .map(|value| display_text(view, &value)),
                    updatable: view
                        .ring
                        .catalog
                        .tables
                        .is_column_updatable(table, table.column_id(k as u16)),
                },
            )
        }));
    }
    for (schema, table) in system_tables(view) {
        rows.extend(table.columns.iter().enumerate().map(|(k, (name, ty))| {
            column(
                view,
                &ColumnRow {
                    schema,
                    table: table.name,
                    name,
                    number: k + 1,
                    ty: *ty,
                    type_schema: None,
                    domain: None,
                    typmod: -1,
                    nullable: true,
                    default: None,
                    identity: None,
                    generation: None,
                    updatable: false,
                },
            )
        }));
    }
    rows
}

struct ColumnRow<'a> {
    schema: &'a str,
    table: &'a str,
    name: &'a str,
    number: usize,
    ty: SqlType,
    /// The schema of the column's type if it is user-defined.
    type_schema: Option<&'a str>,
    /// The type OID of the column's domain. `ty` is then its base type.
    domain: Option<u32>,
    typmod: i32,
    nullable: bool,
    default: Option<String>,
    /// The identity kind and sequence of an identity column.
    identity: Option<(Option<Identity>, &'a SequenceDef)>,
    /// The generation expression of a generated column.
    generation: Option<String>,
    updatable: bool,
}

/// Returns the schema of a user-defined type or an extension's type, or `None` for a built-in type.
pub(super) fn type_schema<'a>(view: &VirtualTableContext<'a>, ty: SqlType) -> Option<&'a str> {
    let (catalog, oid) = (&view.ring.catalog, ty.info().oid);
    let relation = || catalog.by_id(basalt_base::TableId(ty.uncollated().definition_oid()?));
    let own = catalog.types.by_oid(oid).map(|def| def.schema.as_str());
    let provided = || Some(catalog.extension_of(oid)?.schema.as_str());
    own.or_else(|| Some(relation()?.schema.as_str())).or_else(provided)
}

/// Returns the `data_type` of a type that is not a domain.
pub(super) fn data_type(ty: SqlType) -> Cow<'static, str> {
    match ty.info().category {
        'A' => "ARRAY".into(),
        'C' | 'E' => "USER-DEFINED".into(),
        _ if ty.extension().is_some() || ty.is_user_range() => "USER-DEFINED".into(),
        _ => ty.sql_name(),
    }
}

/// Returns the catalog, schema and name of the collation of `ty`, or NULLs if that is the default.
pub(super) fn collation_names(view: &VirtualTableContext<'_>, ty: SqlType) -> [Datum; 3] {
    let (schema, name) = match ty.declared_collation().map(|collation| collation.def()) {
        Some(def) => (super::collations::schema(&view.ring.catalog, def.oid), &*def.name),
        None if matches!(ty, SqlType::Name | SqlType::NameArray) => (PG_CATALOG, "C"),
        None => return [Datum::Null, Datum::Null, Datum::Null],
    };
    [view.database(), schema, name].map(text)
}

/// Returns a column's default expression with OIDs replaced by names. Returns `None` for
/// an identity column.
fn display_default(view: &VirtualTableContext<'_>, column: &ColumnDef) -> Option<String> {
    let default = column.default.as_ref().filter(|_| column.identity.is_none())?;
    Some(display_tree(view, default))
}

/// Returns the sequence of an identity column, or `None` for any other column.
fn identity<'a>(
    view: &VirtualTableContext<'a>,
    table: &TableDef,
    column: usize,
) -> Option<&'a SequenceDef> {
    table.columns[column].identity?;
    let owns = |s: &SequenceDef| {
        s.owner.is_some_and(|o| o.table == table.id && usize::from(o.column) == column)
    };
    view.ring
        .catalog
        .tables
        .referrers([table.id.0])
        .filter_map(|relation| relation.sequence())
        .find(|s| owns(s))
}

fn column(view: &VirtualTableContext<'_>, c: &ColumnRow<'_>) -> Vec<Datum> {
    let (length, octets) = character_lengths(c.ty, c.typmod);
    let [precision, radix, scale] = numeric_sizes(c.ty, c.typmod);
    let mut row = vec![
        text(view.database()),
        text(c.schema),
        text(c.table),
        text(c.name),
        int(c.number),
        text_or_null(c.default.as_deref()),
        yes_or_no(c.nullable),
        text(data_type(c.ty)),
        length,
        octets,
        precision,
        radix,
        scale,
        datetime_precision(c.ty, c.typmod),
        interval_type(c.ty, c.typmod),
    ];
    row.resize(19, Datum::Null);
    row.extend(collation_names(view, c.ty));
    let mut udt = [view.database(), c.type_schema.unwrap_or(PG_CATALOG), &c.ty.name()].map(text);
    match c.domain.and_then(|oid| view.ring.catalog.types.by_oid(oid)) {
        Some(def) if c.domain == Some(def.oid()) => {
            row.extend([view.database(), &def.schema, def.name()].map(text))
        }
        Some(def) => udt = [view.database(), &def.schema, &format!("_{}", def.name())].map(text),
        None => {}
    }
    row.resize(25, Datum::Null);
    row.extend(udt);
    row.resize(32, Datum::Null);
    row.extend([text(c.number.to_string()), text("NO"), yes_or_no(c.identity.is_some())]);
    if let Some((identity, s)) = &c.identity {
        let generation = if *identity == Some(Identity::Always) { "ALWAYS" } else { "BY DEFAULT" };
        row.push(text(generation));
        row.extend([s.start, s.increment, s.max, s.min].map(|n| text(n.to_string())));
    }
    row.resize(40, Datum::Null);
    let cycles = c.identity.as_ref().is_some_and(|(_, s)| s.cycle);
    let generated = text(if c.generation.is_some() { "ALWAYS" } else { "NEVER" });
    let generation = text_or_null(c.generation.clone());
    row.extend([yes_or_no(cycles), generated, generation, yes_or_no(c.updatable)]);
    row
}

/// Returns `character_maximum_length` and `character_octet_length` for a type. Each is NULL if the
/// type has no such limit.
pub(super) fn character_lengths(ty: SqlType, typmod: i32) -> (Datum, Datum) {
    /// The maximum length of a UTF-8 character in bytes.
    const CHARACTER_BYTES_MAX: i32 = 4;
    match ty.uncollated() {
        SqlType::Varchar | SqlType::Bpchar if typmod >= 4 => {
            let characters = typmod - 4;
            (Datum::Int4(characters), Datum::Int4(characters.saturating_mul(CHARACTER_BYTES_MAX)))
        }
        SqlType::Bit | SqlType::Varbit if typmod >= 0 => (Datum::Int4(typmod), Datum::Null),
        SqlType::Varchar | SqlType::Bpchar | SqlType::Text => (Datum::Null, Datum::Int4(1 << 30)),
        _ => (Datum::Null, Datum::Null),
    }
}

/// Returns `numeric_precision`, `numeric_precision_radix` and `numeric_scale` for a type.
pub(super) fn numeric_sizes(ty: SqlType, typmod: i32) -> [Datum; 3] {
    let binary = |bits, scale: Option<i32>| {
        [Datum::Int4(bits), Datum::Int4(2), scale.map_or(Datum::Null, Datum::Int4)]
    };
    match ty {
        SqlType::Int2 => binary(16, Some(0)),
        SqlType::Int4 => binary(32, Some(0)),
        SqlType::Int8 => binary(64, Some(0)),
        SqlType::Float4 => binary(24, None),
        SqlType::Float8 => binary(53, None),
        SqlType::Numeric if typmod >= 4 => {
            let packed = typmod - 4;
            [Datum::Int4(packed >> 16 & 0xffff), Datum::Int4(10), Datum::Int4(packed & 0xffff)]
        }
        SqlType::Numeric => [Datum::Null, Datum::Int4(10), Datum::Null],
        _ => [Datum::Null, Datum::Null, Datum::Null],
    }
}

/// Returns the fields of an interval type, such as `DAY TO SECOND(3)`, or NULL if it has all.
pub(super) fn interval_type(ty: SqlType, typmod: i32) -> Datum {
    let name = (ty == SqlType::Interval).then(|| basalt_types::typmod::format_type(ty, typmod));
    text_or_null(name.and_then(|name| name.strip_prefix("interval ").map(str::to_uppercase)))
}

pub(super) fn datetime_precision(ty: SqlType, typmod: i32) -> Datum {
    match ty {
        SqlType::Date => Datum::Int4(0),
        SqlType::Timestamp
        | SqlType::TimestampTz
        | SqlType::Time
        | SqlType::TimeTz
        | SqlType::Interval => Datum::Int4((typmod & 0xffff).min(6)),
        _ => Datum::Null,
    }
}

/// Returns all primary key and unique constraints, each with its table.
pub(super) fn key_constraints<'a>(
    view: &VirtualTableContext<'a>,
) -> Vec<(&'a TableDef, IndexInfo<'a>)> {
    user_tables(view)
        .flat_map(|t| {
            visible_indexes(t)
                .into_iter()
                .filter(|i| i.is_constraint && i.unique)
                .map(move |i| (t, i))
        })
        .collect()
}

/// Returns the three `information_schema` columns (catalog, schema and name) that identify the
/// object `name` in the schema of `table`.
fn full_name(view: &VirtualTableContext<'_>, table: &TableDef, name: &str) -> [Datum; 3] {
    [text(view.database()), text(table.schema.as_str()), text(name)]
}

fn table_constraints(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |table: &TableDef, name: &str, kind: &str, nulls_distinct: Datum| {
        let mut row = full_name(view, table, name).to_vec();
        row.extend(full_name(view, table, &table.name));
        row.extend([text(kind), text("NO"), text("NO"), text("YES"), nulls_distinct]);
        row
    };
    let rights = rights(view);
    let is_shown = |table: &TableDef| can_see_constraints(&rights, table);
    let keys = key_constraints(view).into_iter().filter(|(table, _)| is_shown(table));
    let keys = keys.map(|(table, index)| {
        let mut row = match index.primary {
            true => row(table, index.name, "PRIMARY KEY", Datum::Null),
            false => row(table, index.name, "UNIQUE", yes_or_no(!index.nulls_not_distinct)),
        };
        row[7] = yes_or_no(index.deferral != Deferral::NotDeferrable);
        row[8] = yes_or_no(index.deferral == Deferral::InitiallyDeferred);
        row
    });
    let conditions = check_constraint_rows(view);
    let conditions = conditions.iter().filter(|c| is_shown(c.table));
    let conditions = conditions.map(|c| row(c.table, &c.name, "CHECK", Datum::Null));
    let foreign = foreign_keys(view).into_iter().filter(|(table, _)| is_shown(table));
    let foreign = foreign.map(|(table, key)| {
        let mut row = row(table, &key.name, "FOREIGN KEY", Datum::Null);
        row[7] = yes_or_no(key.deferral != Deferral::NotDeferrable);
        row[8] = yes_or_no(key.deferral == Deferral::InitiallyDeferred);
        row
    });
    keys.chain(conditions).chain(foreign).collect()
}

/// Returns all foreign keys, each with its referencing table.
pub(super) fn foreign_keys<'a>(
    view: &VirtualTableContext<'a>,
) -> Vec<(&'a TableDef, &'a ForeignKeyDef)> {
    let of = |table: &'a TableDef| table.constraints.foreign_keys.iter().map(move |k| (table, k));
    user_tables(view).flat_map(of).collect()
}

/// Returns the table and the unique index that the foreign key `key` references, or `None` if
/// either is not in the catalog.
fn referenced<'a>(
    view: &VirtualTableContext<'a>,
    key: &ForeignKeyDef,
) -> Option<(&'a TableDef, IndexInfo<'a>)> {
    let table = view.ring.catalog.by_id(key.references)?;
    let index = visible_indexes(table).into_iter().find(|index| index.oid == key.index.0)?;
    Some((table, index))
}

fn referential_constraints(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |(table, key): (&TableDef, &ForeignKeyDef)| {
        let (parent, index) = referenced(view, key)?;
        let mut row = full_name(view, table, &key.name).to_vec();
        row.extend(full_name(view, parent, index.name));
        let matching = if key.match_full { "FULL" } else { "NONE" };
        row.extend([text(matching), text(key.on_update.as_sql()), text(key.on_delete.as_sql())]);
        Some(row)
    };
    let rights = rights(view);
    let keys = foreign_keys(view).into_iter();
    keys.filter(|(table, _)| can_see_constraints(&rights, table)).filter_map(row).collect()
}

/// A `CHECK` or `NOT NULL` constraint. The SQL standard treats both as check constraints.
struct CheckConstraintRow<'a> {
    table: &'a TableDef,
    name: String,
    clause: String,
    columns: Vec<usize>,
}

fn check_constraint_rows<'a>(view: &VirtualTableContext<'a>) -> Vec<CheckConstraintRow<'a>> {
    let mut all = Vec::new();
    for table in user_tables(view) {
        let schema = super::schema_oid(&view.ring.catalog, &table.schema);
        all.extend(table.constraints.checks.iter().map(|check| CheckConstraintRow {
            table,
            name: check.name.clone(),
            clause: check_clause(view, check, &condition(table, check, DeparseStyle::Definition)),
            columns: check_columns(check),
        }));
        let visible = table.columns.iter().enumerate().filter(|(_, c)| !c.hidden && !c.nullable);
        all.extend(visible.map(|(position, column)| CheckConstraintRow {
            table,
            name: format!("{schema}_{}_{}_not_null", table.id, table.attnum(position as u16)),
            clause: format!("{} IS NOT NULL", column.name),
            columns: Vec::new(),
        }));
    }
    all
}

/// Returns the `check_clause` of `check`, whose stored text is `condition`.
fn check_clause(view: &VirtualTableContext<'_>, check: &CheckDef, condition: &str) -> String {
    let suffix = if check.is_validated { "" } else { " NOT VALID" };
    format!("({}){suffix}", display_text(view, condition))
}

fn check_constraints(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    // The partitions of a table have constraints of the same name, which are listed once.
    let (rights, mut all) = (rights(view), BTreeSet::new());
    for c in check_constraint_rows(view).into_iter().filter(|c| rights.includes(c.table.owner)) {
        all.insert([c.table.schema.clone(), c.name, c.clause]);
    }
    for def in view.ring.catalog.types.iter().filter(|def| rights.includes(def.owner)) {
        for check in def.domain().iter().flat_map(|domain| domain.own_checks()) {
            let condition = domain_condition(check, DeparseStyle::Definition);
            all.insert([
                def.schema.clone(),
                check.name.clone(),
                check_clause(view, check, &condition),
            ]);
        }
    }
    all.into_iter()
        .map(|names| [text(view.database())].into_iter().chain(names.map(text)).collect())
        .collect()
}

fn key_column_usage(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let (mut rows, rights) = (Vec::new(), rights(view));
    for (table, index) in key_constraints(view) {
        for (k, key) in index.columns.iter().enumerate() {
            if !can_see_column(&rights, table, usize::from(key.column)) {
                continue;
            }
            let mut row = full_name(view, table, index.name).to_vec();
            row.extend(full_name(view, table, &table.name));
            let column = &table.columns[usize::from(key.column)];
            row.extend([text(column.name.as_str()), int(k + 1), Datum::Null]);
            rows.push(row);
        }
    }
    for (table, key) in foreign_keys(view) {
        let index = referenced(view, key).map(|(_, index)| index.columns).unwrap_or_default();
        for (k, (column, parent)) in key.columns.iter().zip(&key.referenced).enumerate() {
            if !can_see_column(&rights, table, usize::from(*column)) {
                continue;
            }
            let mut row = full_name(view, table, &key.name).to_vec();
            row.extend(full_name(view, table, &table.name));
            let column = &table.columns[usize::from(*column)];
            let position = index.iter().position(|indexed| indexed.column == *parent);
            let position = position.map_or(Datum::Null, |at| int(at + 1));
            row.extend([text(column.name.as_str()), int(k + 1), position]);
            rows.push(row);
        }
    }
    rows
}

fn constraint_column_usage(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let rights = rights(view);
    let row = |table: &TableDef, column: usize, constrained: &TableDef, name: &str| {
        let mut row = full_name(view, table, &table.name).to_vec();
        row.push(text(table.columns[column].name.as_str()));
        row.extend(full_name(view, constrained, name));
        rights.includes(table.owner).then_some(row)
    };
    let mut rows = Vec::new();
    for (table, index) in key_constraints(view) {
        let columns = index.columns.iter().map(|key| usize::from(key.column));
        rows.extend(columns.filter_map(|column| row(table, column, table, index.name)));
    }
    for c in check_constraint_rows(view) {
        rows.extend(c.columns.iter().filter_map(|column| row(c.table, *column, c.table, &c.name)));
    }
    for (child, key) in foreign_keys(view) {
        let Some((parent, _)) = referenced(view, key) else { continue };
        let columns = key.referenced.iter().map(|column| usize::from(*column));
        rows.extend(columns.filter_map(|column| row(parent, column, child, &key.name)));
    }
    rows
}

fn views(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |schema: &str, name: &str, definition: Datum, is_updatable: bool| {
        let mut row =
            vec![text(view.database()), text(schema), text(name), definition, text("NONE")];
        row.resize(7, yes_or_no(is_updatable));
        row.resize(10, yes_or_no(false));
        row
    };
    let rights = rights(view);
    let own = user_views(view).filter(|(t, _)| rights.can_see(&Securable::relation(t)));
    let own = own.map(|(t, v)| {
        let definition = rights
            .includes(t.owner)
            .then(|| display_text(view, &view_definition(view.ring, t, Style::Plain)));
        let is_updatable = view.ring.catalog.tables.is_updatable(t);
        let mut row = row(&t.schema, &t.name, text_or_null(definition), is_updatable);
        row[4] = text(v.options.check_option.map_or("none", |of| of.name()).to_uppercase());
        let events = [TriggerEvent::Update, TriggerEvent::Delete, TriggerEvent::Insert];
        for (column, event) in row[7..].iter_mut().zip(events) {
            let mut triggers = t.constraints.triggers.iter();
            *column = yes_or_no(
                triggers
                    .any(|of| of.timing == TriggerTiming::InsteadOf && of.events.contains(&event)),
            );
        }
        row
    });
    own.chain(
        system_tables(view)
            .filter(|(_, t)| is_view(t))
            .map(|(schema, t)| row(schema, t.name, Datum::Null, false)),
    )
    .collect()
}
