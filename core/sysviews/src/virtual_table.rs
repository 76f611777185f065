//! Virtual tables, which expose the cluster's state to SQL and are computed on each scan instead of
//! being stored.
//!
//! A [`VirtualTable`] is a static definition: a name, columns, and a function from a
//! [`VirtualTableContext`] to rows. The executor scans it like any other table. It is read-only and
//! readable by all roles. Its OID is below 16,384, and matches PostgreSQL's if PostgreSQL has the
//! same table.
//!
//! A large catalog takes many turns to compute. The relations that a generator visits and the
//! strings that it builds are therefore [preemption points](basalt_fiber::preemption).
//!
//! The `_pico_*` tables are in `pg_catalog`, which is in every search path, so `\dt` lists only
//! user tables. For compatibility with Picodata, they also resolve under `public`.

use std::sync::Arc;

use basalt_base::UserId;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::PUBLIC_SCHEMA;
use basalt_catalog::ddl::namespaces::PG_CATALOG;
use basalt_catalog::statistics::StatisticsByTable;
use basalt_cluster::activity::Activity;
use basalt_cluster::ring::RingState;
use basalt_fiber::preemption::charge;
use basalt_types::schema::{RelationKind, TableDef, ViewDef};
use basalt_types::sequence::SequenceDef;
use basalt_types::{Datum, SqlType};

use super::lookup::LookupKeys;
use super::{pg_catalog, system_tables};

/// The evaluation steps for visiting a relation or one of its columns, and for building a string.
const OBJECT_STEPS: usize = 500;
const TEXT_STEPS: usize = 50;

/// The input from which virtual tables compute their rows: a snapshot of the cluster as seen by one
/// session.
#[derive(Clone, Copy)]
pub struct VirtualTableContext<'a> {
    pub ring: &'a RingState,
    pub user: UserId,
    /// The process ID of the session.
    pub pid: i32,
    /// The session's search path, which determines the names in printed definitions.
    pub search_path: &'a [String],
    /// The session's settings, for `pg_settings`.
    pub settings: &'a [SettingRow],
    /// The session's prepared statements and cursors, for the tables in [`SESSION_TABLE_OIDS`].
    pub session: &'a SessionObjects,
    /// The cluster's activity, for the tables in [`ACTIVITY_TABLE_OIDS`]. Empty if the statement
    /// reads none of them.
    pub activity: &'a Activity,
    /// The optimizer's statistics on this instance.
    pub statistics: &'a StatisticsByTable,
    /// The current time in microseconds since 2000-01-01 UTC.
    pub now: i64,
    /// The keys of a [lookup](crate::lookup), or `None` if all rows are needed.
    pub keys: Option<&'a LookupKeys<'a>>,
}

impl<'a> VirtualTableContext<'a> {
    /// Returns the name of the current database.
    pub fn database(&self) -> &'a str {
        self.ring.catalog.database_name()
    }
}

/// The OIDs of the tables that need activity reports from all instances.
pub const ACTIVITY_TABLE_OIDS: &[u32] = &[
    PG_STAT_REPLICATION,
    PG_STAT_SUBSCRIPTION,
    PG_STAT_SUBSCRIPTION_STATS,
    PG_STAT_ACTIVITY,
    PG_STAT_PROGRESS_REBALANCE,
    PG_STAT_PROGRESS_REWRITE,
    PG_STAT_PROGRESS_COPY,
    PG_STAT_SSL,
    PG_STAT_GSSAPI,
    PG_LOCKS,
    PG_STAT_DATABASE,
    PG_STAT_ALL_TABLES,
    PG_STAT_USER_TABLES,
    PG_STAT_ALL_INDEXES,
    PG_STAT_USER_INDEXES,
    BASALT_STAT_ROUTING,
    BASALT_STAT_DISTRIBUTION,
    BASALT_STAT_COLD_STORAGE,
    BASALT_STAT_EXPIRY,
    BASALT_STAT_BACKUP,
    BASALT_STAT_LOCK_WAITS,
    BASALT_STAT_CONFLICTS,
    BASALT_STAT_HOT_BUCKETS,
    BASALT_STAT_HISTORY,
    BASALT_STAT_IN_DOUBT,
    PG_STAT_STATEMENTS,
    PG_STAT_STATEMENTS_INFO,
];
pub const PG_STAT_ACTIVITY: u32 = 12_222;
const PG_STAT_ALL_INDEXES: u32 = 12_183;
const PG_STAT_USER_INDEXES: u32 = 12_192;
pub const PG_STAT_PROGRESS_COPY: u32 = 12_322;
pub const PG_STAT_PROGRESS_REBALANCE: u32 = 12_390;
pub const PG_STAT_PROGRESS_REWRITE: u32 = 12_466;
pub const PG_STAT_REPLICATION: u32 = 12_227;
pub const PG_STAT_SUBSCRIPTION: u32 = 12_244;
pub const PG_STAT_SUBSCRIPTION_STATS: u32 = 12_336;
pub const PG_STAT_SSL: u32 = 12_249;
pub const PG_STAT_GSSAPI: u32 = 12_253;
pub const PG_LOCKS: u32 = 12_073;
pub const PG_STAT_DATABASE: u32 = 12_266;
pub const PG_STAT_ALL_TABLES: u32 = 12_142;
pub const PG_STAT_USER_TABLES: u32 = 12_161;
pub const BASALT_STAT_ROUTING: u32 = 15_500;
pub const BASALT_STAT_DISTRIBUTION: u32 = 15_510;
pub const BASALT_STAT_COLD_STORAGE: u32 = 15_570;
pub const BASALT_STAT_EXPIRY: u32 = 15_572;
pub const BASALT_STAT_BACKUP: u32 = 15_575;
pub const BASALT_STAT_LOCK_WAITS: u32 = 15_580;
pub const BASALT_STAT_CONFLICTS: u32 = 15_582;
pub const BASALT_STAT_HOT_BUCKETS: u32 = 15_585;
pub const BASALT_STAT_HISTORY: u32 = 15_587;
pub const BASALT_STAT_IN_DOUBT: u32 = 15_590;
pub const PG_STAT_STATEMENTS: u32 = 11_810;
pub const PG_STAT_STATEMENTS_INFO: u32 = 11_811;

/// The OIDs of the tables that list the current session's own objects.
pub const SESSION_TABLE_OIDS: [u32; 2] = [PG_PREPARED_STATEMENTS, PG_CURSORS];
pub const PG_PREPARED_STATEMENTS: u32 = 12_095;
pub const PG_CURSORS: u32 = 12_077;

/// The prepared statements and cursors of a session. Times are in microseconds since 2000-01-01
/// UTC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionObjects {
    pub statements: Vec<PreparedRow>,
    pub cursors: Vec<CursorRow>,
}

/// A row of `pg_prepared_statements`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreparedRow {
    pub name: String,
    pub text: Arc<str>,
    pub prepared_at: i64,
    pub parameters: Vec<SqlType>,
}

/// A row of `pg_cursors`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorRow {
    pub name: String,
    pub text: Arc<str>,
    pub is_holdable: bool,
    pub is_binary: bool,
    pub is_scrollable: bool,
    pub created_at: i64,
}

/// The OID of `pg_settings`.
pub const PG_SETTINGS: u32 = 12_023;

/// A row of `pg_settings`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingRow {
    pub name: String,
    /// The current value. A number is in `unit`.
    pub value: String,
    pub default: String,
    pub description: String,
    /// The `vartype`, such as `integer`.
    pub ty: &'static str,
    pub unit: Option<&'static str>,
    /// The least and the greatest value of an integer.
    pub range: Option<(i64, i64)>,
    /// The values of an enumerated setting.
    pub choices: &'static [&'static str],
    /// The `context`, which says when and by whom the setting can be changed.
    pub context: &'static str,
}

/// The name and type of a virtual table's column.
pub type VirtualColumn = (&'static str, SqlType);

/// A read-only system table whose rows are computed from a [`VirtualTableContext`].
pub struct VirtualTable {
    pub schema: &'static str,
    pub name: &'static str,
    pub oid: u32,
    pub columns: &'static [VirtualColumn],
    /// Computes the rows, in no particular order. Each row has one datum of the declared type per
    /// column.
    pub rows: fn(&VirtualTableContext<'_>) -> Vec<Vec<Datum>>,
}

/// Returns all virtual tables, except those of extensions.
pub fn all() -> impl Iterator<Item = &'static VirtualTable> {
    system_tables::TABLES.iter().chain(pg_catalog::tables())
}

/// Returns the views of all extensions. The OID of a view tells its extension, whose schema takes
/// the place of its own.
pub fn of_extensions() -> impl Iterator<Item = &'static VirtualTable> {
    pg_catalog::EXTENSION_TABLES.iter()
}

/// Returns the virtual tables that exist in the database of `catalog`, each with its schema.
pub(super) fn in_database(
    catalog: &Catalog,
) -> impl Iterator<Item = (&str, &'static VirtualTable)> {
    let installed = of_extensions()
        .filter_map(|table| Some((catalog.extension_of(table.oid)?.schema.as_str(), table)));
    all().map(|table| (table.schema, table)).chain(installed)
}

/// Looks up a virtual table by name. The schema defaults to `pg_catalog`.
pub fn find(schema: Option<&str>, name: &str) -> Option<&'static VirtualTable> {
    let schema = match schema {
        Some(PUBLIC_SCHEMA) if name.starts_with("_pico_") => PG_CATALOG,
        Some(schema) => schema,
        None => PG_CATALOG,
    };
    all().find(|t| t.schema == schema && t.name == name)
}

/// Looks up a virtual table by OID.
pub fn by_oid(oid: u32) -> Option<&'static VirtualTable> {
    all().chain(of_extensions()).find(|t| t.oid == oid)
}

/// Returns no rows. Used for the system tables of features that Basalt lacks.
pub(super) fn no_rows(_: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    Vec::new()
}

/// Returns the virtual tables in the current database whose rows are needed, each with its schema.
pub(super) fn system_relations<'a>(
    view: &VirtualTableContext<'a>,
) -> impl Iterator<Item = (&'a str, &'static VirtualTable)> + use<'a> {
    let view = *view;
    in_database(&view.ring.catalog).filter(move |(_, table)| view.selects(table.oid, table.name))
}

/// Returns the user-defined tables, sequences and views whose rows are needed, excluding those
/// being created or dropped.
pub(super) fn user_relations<'a>(
    view: &VirtualTableContext<'a>,
) -> impl Iterator<Item = &'a TableDef> + use<'a> {
    let all = view.keys.is_none().then(|| view.ring.catalog.tables.iter().map(|t| &**t));
    let selected = view.keys.map(|keys| view.relations_with(keys));
    let relations = all.into_iter().flatten().chain(selected.into_iter().flatten());
    relations.inspect(|relation| charge(OBJECT_STEPS * (1 + relation.columns.len())))
}

/// Returns the user-defined tables, excluding those being created or dropped.
pub(super) fn user_tables<'a>(
    view: &VirtualTableContext<'a>,
) -> impl Iterator<Item = &'a TableDef> {
    user_relations(view).filter(|t| t.kind == RelationKind::Table)
}

/// Returns the user-defined views with their queries, excluding those being created or dropped.
pub(super) fn user_views<'a>(
    view: &VirtualTableContext<'a>,
) -> impl Iterator<Item = (&'a TableDef, &'a ViewDef)> {
    user_relations(view).filter_map(|t| Some((t, t.view()?)))
}

/// Returns the user-defined sequences with their parameters, excluding those being created or
/// dropped.
pub(super) fn user_sequences<'a>(
    view: &VirtualTableContext<'a>,
) -> impl Iterator<Item = (&'a TableDef, &'a SequenceDef)> {
    user_relations(view).filter_map(|t| Some((t, t.sequence()?)))
}

pub(super) fn text(s: impl Into<Arc<str>>) -> Datum {
    charge(TEXT_STEPS);
    Datum::text(s)
}

/// Converts an optional string to a text datum, or to NULL for `None`.
pub(super) fn text_or_null(s: Option<impl Into<Arc<str>>>) -> Datum {
    s.map_or(Datum::Null, |s| Datum::text(s))
}

/// Converts an unsigned integer to a `bigint` datum, saturating on overflow.
pub(super) fn bigint(n: impl Into<u64>) -> Datum {
    Datum::Int8(i64::try_from(n.into()).unwrap_or(i64::MAX))
}

pub(super) fn small(n: usize) -> Datum {
    Datum::Int2(i16::try_from(n).unwrap_or(i16::MAX))
}

pub(super) fn int(n: usize) -> Datum {
    Datum::Int4(i32::try_from(n).unwrap_or(i32::MAX))
}

/// Returns a datum for one of PostgreSQL's single-character catalog codes.
pub(super) fn letter(c: char) -> Datum {
    Datum::text(c.to_string())
}

pub(super) fn array(items: impl IntoIterator<Item = Datum>) -> Datum {
    Datum::Array(items.into_iter().collect())
}
