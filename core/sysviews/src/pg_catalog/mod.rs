//! `pg_catalog` and `information_schema`: enough for psql's `\d`, drivers' start-up and ORMs.
//!
//! Columns and their order are PostgreSQL 15's, so that `SELECT *` and positional readers work; what
//! Basalt does not have (large objects, triggers, policies, …) is an empty table, because tools join
//! with it. Differences: `aclitem[]` columns are `text[]`; `xid` columns are `integer`.
//!
//! - [`relations`] pg_class, pg_attribute, pg_index and the views over them
//! - [`constraints`] pg_constraint
//! - [`sequences`] pg_sequence, pg_rewrite, pg_depend
//! - [`types`] pg_type, pg_proc, pg_collation
//! - [`operator_classes`] pg_opclass
//! - [`server`] databases, schemas, roles, settings, access methods
//! - [`sessions`] who is connected, who waits for whom; [`statistics`] how many and how much
//! - [`acl`] rights on tables, sequences and schemas, and default privileges
//! - [`listed`] all other relations, of which there is little to tell, or nothing
//! - [`information_schema`]
//! - [`definition`] the texts of `pg_get_indexdef` and `pg_get_constraintdef`
//! - [`functions`] what `pg_table_is_visible()` and the like answer

mod acl;
mod constraints;
pub mod deparse;
pub mod functions;
mod information_schema;
mod operator_classes;
mod relations;
mod sequences;
mod server;
mod sessions;
mod statistics;
mod stubs;
mod types;

use basalt_base::UserId;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::PUBLIC_SCHEMA;
use basalt_catalog::ddl::namespaces::{INFORMATION_SCHEMA, PG_CATALOG};
use basalt_catalog::roles::ADMIN;
use basalt_types::schema::{ColumnIndex, IndexColumn, IndexMethod, TableDef};
use basalt_types::{Datum, SqlType, quote_identifier};

use super::virtual_table::{View, VirtualColumn, VirtualTable};

/// Oids of the schemas.
pub const PG_CATALOG_OID: u32 = 11;
pub const INFORMATION_SCHEMA_OID: u32 = 13_000;
/// Oid of the one database.
pub const DATABASE_OID: u32 = 5;
const HEAP: u32 = 2;
const BTREE: u32 = 403;
const GIN: u32 = 2742;
/// Collations: the database's, and byte order.
const DEFAULT_COLLATION: u32 = 100;
const C_COLLATION: u32 = 950;

/// Every table of both schemas.
pub(super) fn tables() -> impl Iterator<Item = &'static VirtualTable> {
    relations::TABLES
        .iter()
        .chain(&types::TABLES)
        .chain([&operator_classes::TABLE])
        .chain(&server::TABLES)
        .chain(&sessions::TABLES)
        .chain(&statistics::TABLES)
        .chain(&sequences::TABLES)
        .chain(stubs::tables())
        .chain(&information_schema::TABLES)
}

/// Whether PostgreSQL has a table, no view, with this oid in its catalog.
pub fn is_table(oid: u32) -> bool {
    tables().any(|table| table.oid == oid && !relations::is_view(table))
}

const fn table(
    oid: u32,
    name: &'static str,
    columns: &'static [VirtualColumn],
    rows: fn(&View<'_>) -> Vec<Vec<Datum>>,
) -> VirtualTable {
    VirtualTable { schema: PG_CATALOG, name, oid, columns, rows }
}

/// The schemas there are, those of the system first.
pub(super) fn schemas(catalog: &Catalog) -> impl Iterator<Item = ShownSchema<'_>> {
    let built_in = [(PG_CATALOG, PG_CATALOG_OID), (INFORMATION_SCHEMA, INFORMATION_SCHEMA_OID)];
    let built_in = built_in.map(|(name, oid)| ShownSchema { oid, name, owner: ADMIN });
    let own = catalog.namespaces.iter();
    let own = own.map(|n| {
        // As in PostgreSQL, so that dumps say nothing of it.
        let has_usual_owner = n.name == PUBLIC_SCHEMA && n.owner == ADMIN;
        let owner = if has_usual_owner { DATABASE_OWNER } else { n.owner };
        ShownSchema { oid: n.id.0, name: &n.name, owner }
    });
    built_in.into_iter().chain(own)
}

/// The role that owns `public` and stands for the owner of the database.
pub(super) const DATABASE_OWNER: UserId = UserId(6_171);
pub(super) const DATABASE_OWNER_NAME: &str = "pg_database_owner";

/// A schema as the catalog shows it.
pub(super) struct ShownSchema<'a> {
    pub oid: u32,
    pub name: &'a str,
    pub owner: UserId,
}

/// 0 if there is none.
fn schema_oid(catalog: &Catalog, name: &str) -> u32 {
    match name {
        PG_CATALOG => PG_CATALOG_OID,
        INFORMATION_SCHEMA => INFORMATION_SCHEMA_OID,
        name => catalog.namespaces.get(name).map_or(0, |namespace| namespace.id.0),
    }
}

/// The text of a default with names in the place of oids: `nextval('t_id_seq'::regclass)`. An oid without a name stays.
pub(super) fn with_names(default: &str, name: impl Fn(u32) -> Option<String>) -> String {
    const CAST: &str = "'::regclass";
    let mut parts = default.split(CAST).peekable();
    let mut shown = String::with_capacity(default.len());
    while let Some(part) = parts.next() {
        if parts.peek().is_none() {
            shown.push_str(part);
            break;
        }
        let named = part.rsplit_once('\'').and_then(|(before, oid)| {
            Some(format!("{before}'{}", name(oid.parse().ok()?)?.replace('\'', "''")))
        });
        shown.push_str(named.as_deref().unwrap_or(part));
        shown.push_str(CAST);
    }
    shown
}

/// A relation's name as it is found with the usual search path.
pub(super) fn name_in_public(relation: &TableDef) -> String {
    let name = quote_identifier(&relation.name);
    match relation.schema.as_str() {
        PUBLIC_SCHEMA => name,
        schema => format!("{}.{name}", quote_identifier(schema)),
    }
}

/// An index as the catalog shows it.
pub struct ShownIndex<'a> {
    pub oid: u32,
    pub name: &'a str,
    pub primary: bool,
    pub unique: bool,
    /// Whether it is the index of the primary key, or of a `UNIQUE` constraint.
    pub is_constraint: bool,
    pub is_deferrable: bool,
    pub columns: Vec<IndexColumn>,
    /// The column with the condition of a partial index.
    pub predicate: Option<ColumnIndex>,
    pub include: &'a [ColumnIndex],
    pub method: IndexMethod,
}

/// The oid of an index's access method.
fn access_method(method: IndexMethod) -> u32 {
    match method {
        IndexMethod::Tree => BTREE,
        IndexMethod::Gin | IndexMethod::GinPaths => GIN,
    }
}

/// The indexes of a table, the primary key's first unless it is hidden.
pub fn shown_indexes(table: &TableDef) -> Vec<ShownIndex<'_>> {
    let mut shown = Vec::with_capacity(table.indexes.len() + 1);
    let hidden = |k: &ColumnIndex| table.columns[usize::from(*k)].hidden;
    let is_deferrable = |index| table.constraints.deferrable.contains(&index);
    if !table.primary_key.iter().any(hidden) {
        let ascending = |&column| IndexColumn { column, descending: false, nulls_first: false };
        shown.push(ShownIndex {
            oid: table.primary_key_id.0,
            name: &table.primary_key_name,
            primary: true,
            unique: true,
            is_constraint: true,
            is_deferrable: is_deferrable(table.primary_key_id),
            columns: table.primary_key.iter().map(ascending).collect(),
            predicate: None,
            include: &[],
            method: IndexMethod::Tree,
        });
    }
    shown.extend(table.indexes.iter().map(|i| ShownIndex {
        oid: i.id.0,
        name: &i.name,
        primary: false,
        unique: i.unique,
        is_constraint: i.is_constraint,
        is_deferrable: is_deferrable(i.id),
        columns: i.declared_columns().to_vec(),
        predicate: i.predicate(),
        include: &i.include,
        method: i.method,
    }));
    shown
}

/// `typalign`: where a value of the type may start.
fn alignment(ty: SqlType) -> char {
    match (ty, ty.info().len) {
        (SqlType::Name | SqlType::Uuid, _) | (_, 1 | -2) => 'c',
        (_, 2) => 's',
        (_, 8) | (SqlType::TimeTz | SqlType::Interval, _) => 'd',
        (SqlType::Int8Range | SqlType::TsRange | SqlType::TstzRange, _) => 'd',
        _ => 'i',
    }
}

/// `typstorage`: whether a long value would be kept elsewhere.
fn storage(ty: SqlType) -> char {
    match (ty, ty.info().len) {
        (SqlType::Numeric | SqlType::Inet | SqlType::Cidr, _) => 'm',
        (_, -1) => 'x',
        _ => 'p',
    }
}

fn is_by_value(ty: SqlType) -> bool {
    matches!(ty.info().len, 1 | 2 | 4 | 8)
}

fn collation(ty: SqlType) -> u32 {
    match ty {
        SqlType::Name => C_COLLATION,
        SqlType::Text | SqlType::Varchar | SqlType::Bpchar | SqlType::TextArray => {
            DEFAULT_COLLATION
        }
        _ => 0,
    }
}
