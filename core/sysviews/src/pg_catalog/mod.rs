//! Emulates `pg_catalog` and `information_schema` well enough for psql's `\d` commands, driver
//! startup queries and ORMs.
//!
//! Columns and their order match PostgreSQL 15, so `SELECT *` and positional access work. Catalogs
//! for features that Basalt lacks, such as large objects and policies, are empty tables,
//! because tools join them. Unlike in PostgreSQL, `aclitem[]` columns are `text[]` and `xid`
//! columns are `integer`.
//!
//! - [`relations`]: `pg_class`, `pg_attribute`, `pg_index` and the views over them
//! - [`constraints`]: the rows of `pg_constraint`
//! - [`sequences`]: `pg_sequence`, `pg_rewrite`
//! - [`dependencies`]: the rows of `pg_depend` and `pg_shdepend`
//! - [`types_and_functions`]: `pg_type`, `pg_proc`
//! - `collations`: the rows of `pg_collation`
//! - [`operator_classes`]: the rows of `pg_opclass`
//! - [`operators`]: the rows of `pg_operator` and `pg_aggregate`
//! - [`server_objects`]: databases, schemas, roles, settings and access methods
//! - [`sessions`]: sessions, locks, prepared statements and cursors
//! - [`cumulative_stats`]: the cumulative statistics views
//! - `statement_stats`: `pg_stat_statements`, lock waits and hot buckets
//! - [`publications`], [`subscriptions`], [`replication_slots`]: the catalogs and statistics of
//!   logical replication
//! - `column_stats`: `pg_stats`
//! - `catalog_change`: the rows of the functions of event triggers
//! - [`acl`]: the text form of access control lists
//! - [`privilege_views`]: the rows of the `information_schema` views of privileges and roles
//! - `type_usage`: the `information_schema` views that list where types and columns are used
//! - [`stubs`]: stubs for all other relations, which are empty or partly populated
//! - [`information_schema`]: the views of the SQL standard
//! - [`deparse`]: the output of `pg_get_indexdef` and `pg_get_constraintdef`
//! - [`functions`]: system information functions such as `pg_table_is_visible()`

mod acl;
mod catalog_change;
mod cold_storage;
mod collations;
mod column_stats;
mod constraints;
mod cumulative_stats;
pub mod deparse;
mod dependencies;
mod expiry;
mod extensions;
pub mod functions;
mod history;
mod information_schema;
mod operator_classes;
mod operators;
mod partitions;
mod policies;
mod privilege_views;
mod publications;
mod rebalance_progress;
mod relations;
mod replication_slots;
mod rewrite_progress;
mod sequences;
mod server_objects;
mod sessions;
mod statement_stats;
mod stubs;
mod subscriptions;
mod triggers;
mod type_usage;
mod types_and_functions;

use basalt_base::UserId;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::namespaces::{INFORMATION_SCHEMA, PG_CATALOG};
use basalt_catalog::roles::ADMIN;
use basalt_types::exclusion::Exclusion;
use basalt_types::index_options::{IndexOptions, TreeMethod};
use basalt_types::inverted::InvertedMethod;
use basalt_types::schema::{ColumnIndex, Deferral, IndexColumn, IndexMethod, TableDef};
use basalt_types::{Datum, SqlType};

use super::virtual_table::{VirtualColumn, VirtualTable, VirtualTableContext};

pub use catalog_change::CatalogChange;
pub use publications::record_text;
pub(crate) use statement_stats::EXTENSION_TABLES;

/// The OID of the `pg_catalog` schema.
pub const PG_CATALOG_OID: u32 = 11;
pub const INFORMATION_SCHEMA_OID: u32 = 13_000;
/// The comment on the schema `public`, unless it has another.
const PUBLIC_COMMENT: &str = "standard public schema";
const HEAP: u32 = 2;
/// The OID of the access method of cold tables, from the range that PostgreSQL leaves unassigned.
const VINYL: u32 = 9_000;

/// Returns all virtual tables in `pg_catalog` and `information_schema`, except the `_pico_*`
/// tables.
pub(super) fn tables() -> impl Iterator<Item = &'static VirtualTable> {
    relations::TABLES
        .iter()
        .chain(&types_and_functions::TABLES)
        .chain([&operator_classes::TABLE])
        .chain(&server_objects::TABLES)
        .chain(&sessions::TABLES)
        .chain(&statement_stats::TABLES)
        .chain(&history::TABLES)
        .chain([&rewrite_progress::TABLE])
        .chain([&rebalance_progress::TABLE, &cold_storage::TABLE, &column_stats::TABLE])
        .chain([&expiry::TABLE])
        .chain(&cumulative_stats::TABLES)
        .chain(&sequences::TABLES)
        .chain([&triggers::TABLE, &triggers::EVENT_TRIGGERS])
        .chain(&partitions::TABLES)
        .chain(&policies::TABLES)
        .chain(&publications::TABLES)
        .chain(&subscriptions::TABLES)
        .chain(&replication_slots::TABLES)
        .chain(stubs::tables())
        .chain(&information_schema::TABLES)
}

/// Returns whether `oid` is a system relation that is a table, rather than a view, in PostgreSQL.
pub fn is_table(oid: u32) -> bool {
    tables().any(|table| table.oid == oid && !relations::is_view(table))
}

const fn table(
    oid: u32,
    name: &'static str,
    columns: &'static [VirtualColumn],
    rows: fn(&VirtualTableContext<'_>) -> Vec<Vec<Datum>>,
) -> VirtualTable {
    VirtualTable { schema: PG_CATALOG, name, oid, columns, rows }
}

/// Returns all schemas, starting with the system schemas.
pub(super) fn schemas(catalog: &Catalog) -> impl Iterator<Item = SchemaInfo<'_>> {
    let built_in = [(PG_CATALOG, PG_CATALOG_OID), (INFORMATION_SCHEMA, INFORMATION_SCHEMA_OID)];
    let built_in = built_in.map(|(name, oid)| SchemaInfo { oid, name, owner: ADMIN });
    let own = catalog.namespaces.iter();
    let own = own.map(|n| SchemaInfo { oid: n.id.0, name: &n.name, owner: n.owner });
    built_in.into_iter().chain(own)
}

/// A schema as it appears in `pg_namespace`.
pub(super) struct SchemaInfo<'a> {
    pub oid: u32,
    pub name: &'a str,
    pub owner: UserId,
}

/// Returns the OID of the schema `name`, or 0 if it does not exist.
fn schema_oid(catalog: &Catalog, name: &str) -> u32 {
    match name {
        PG_CATALOG => PG_CATALOG_OID,
        INFORMATION_SCHEMA => INFORMATION_SCHEMA_OID,
        name => catalog.namespaces.get(name).map_or(0, |namespace| namespace.id.0),
    }
}

/// An index as it appears in the system catalogs, which treat the primary key as an index too.
pub struct IndexInfo<'a> {
    pub oid: u32,
    pub name: &'a str,
    pub primary: bool,
    pub unique: bool,
    pub nulls_not_distinct: bool,
    /// Whether the index backs the primary key or a `UNIQUE` constraint.
    pub is_constraint: bool,
    pub deferral: Deferral,
    /// The constraint of an `EXCLUDE` index, whose elements are parallel to `columns`.
    pub exclusion: Option<&'a Exclusion>,
    pub columns: Vec<IndexColumn>,
    /// The hidden column that stores the predicate of a partial index.
    pub predicate: Option<ColumnIndex>,
    pub include: &'a [ColumnIndex],
    pub method: IndexMethod,
    /// The name of the declared access method.
    pub method_name: &'static str,
    pub options: &'a IndexOptions,
}

/// The options of a primary key's index.
static NO_OPTIONS: IndexOptions = IndexOptions {
    method: TreeMethod::Btree,
    classes: Vec::new(),
    parameters: Vec::new(),
    class_parameters: Vec::new(),
};

/// Returns the OID of a table's access method.
fn table_access_method(table: &basalt_types::schema::TableDef) -> u32 {
    if table.is_cold() { VINYL } else { HEAP }
}

/// Returns a table's user-visible indexes, starting with the primary key unless it is hidden.
pub fn visible_indexes(table: &TableDef) -> Vec<IndexInfo<'_>> {
    let mut result = Vec::with_capacity(table.indexes.len() + 1);
    let hidden = |k: &ColumnIndex| table.columns[usize::from(*k)].hidden;
    if !table.primary_key.iter().any(hidden) {
        let ascending = |&column| IndexColumn { column, descending: false, nulls_first: false };
        result.push(IndexInfo {
            oid: table.primary_key_id.0,
            name: &table.primary_key_name,
            primary: true,
            unique: true,
            nulls_not_distinct: false,
            is_constraint: true,
            deferral: Deferral::NotDeferrable,
            exclusion: None,
            columns: table.declared_key().iter().map(ascending).collect(),
            predicate: None,
            include: &table.constraints.key_include,
            method: IndexMethod::Tree,
            method_name: TreeMethod::Btree.name(),
            options: &NO_OPTIONS,
        });
    }
    result.extend(table.declared_indexes().iter().map(|i| IndexInfo {
        oid: i.id.0,
        name: &i.name,
        primary: i.is_deferrable_primary_key(),
        unique: i.unique || i.is_deferrable_key(),
        nulls_not_distinct: i.nulls_not_distinct,
        is_constraint: i.is_constraint,
        deferral: i.deferral(),
        exclusion: i.exclusion.as_ref().filter(|exclusion| !exclusion.is_key()),
        columns: i.written_columns(),
        predicate: i.predicate(),
        include: &i.include,
        method: i.written_method(),
        method_name: i.method_name(),
        options: &i.options,
    }));
    result
}

/// Returns `pg_type.typalign`, the storage alignment of a type in PostgreSQL.
fn alignment(ty: SqlType) -> char {
    match (ty, ty.info().len) {
        _ if ty.element().is_some_and(|element| alignment(element) == 'd') => 'd',
        (SqlType::AnyArray | SqlType::AnyCompatibleArray, _) => 'd',
        (SqlType::AnyRange | SqlType::AnyMultirange, _) => 'd',
        (SqlType::Name | SqlType::Uuid, _) | (_, 1 | -2) => 'c',
        (SqlType::Tid, _) => 's',
        (SqlType::Macaddr8, _) => 'i',
        (_, 2) => 's',
        (_, 8) | (SqlType::TimeTz | SqlType::Interval, _) => 'd',
        (SqlType::PgSnapshot | SqlType::TxidSnapshot, _) => 'd',
        (SqlType::Point | SqlType::Record | SqlType::Composite(_), _) => 'd',
        _ if ty.subtype().is_some_and(|subtype| subtype.info().len == 8) => 'd',
        _ => 'i',
    }
}

/// Returns `pg_type.typstorage`, the TOAST strategy of a type in PostgreSQL.
fn storage(ty: SqlType) -> char {
    match (ty, ty.info().len) {
        (SqlType::Numeric | SqlType::Inet | SqlType::Cidr, _) => 'm',
        (SqlType::Int2Vector | SqlType::OidVector | SqlType::TsQuery, _) => 'p',
        (_, -1) => 'x',
        _ => 'p',
    }
}

/// Returns the OID of the collation of a type or column, or 0 if it has none.
fn collation_oid(ty: SqlType) -> u32 {
    // `citext` compares in lowercase whatever its collation, but PostgreSQL gives it the default
    // one.
    let is_citext = matches!(ty, SqlType::Citext | SqlType::CitextArray);
    if is_citext { SqlType::Text } else { ty }.collation_oid()
}

fn is_by_value(ty: SqlType) -> bool {
    matches!(ty.info().len, 1 | 2 | 4 | 8) && ty != SqlType::Macaddr8
}

impl IndexInfo<'_> {
    /// Returns the OID of the declared access method.
    fn method_oid(&self) -> u32 {
        let inverted = InvertedMethod::ALL.into_iter().find(|of| of.name() == self.method_name);
        inverted.map_or(self.options.method.oid(), InvertedMethod::oid)
    }
}
