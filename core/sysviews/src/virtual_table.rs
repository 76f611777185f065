//! Tables that are computed, not stored: the cluster's state as SQL sees it.
//!
//! A [`VirtualTable`] is a row of a static list: name, columns, and a function from a [`View`] to
//! rows. The executor scans it like any table; nobody writes to it, anyone may read it. Oids below
//! 16,384 are PostgreSQL's own where PostgreSQL has the table.
//!
//! `_pico_*` tables live in `pg_catalog`, which every search path includes, so `\dt` shows a user's
//! own tables only; they are also found under `public`, where Picodata has them.

use std::sync::Arc;

use basalt_base::UserId;
use basalt_catalog::ddl::PUBLIC_SCHEMA;
use basalt_catalog::ddl::namespaces::PG_CATALOG;
use basalt_cluster::activity::Activity;
use basalt_cluster::ring::RingState;
use basalt_types::schema::{RelationKind, TableDef, ViewDef};
use basalt_types::sequence::SequenceDef;
use basalt_types::{Datum, SqlType};

use super::{pg_catalog, system_tables};

/// PostgreSQL's extensions that are there from the start, with their versions: of uuid-ossp and pgcrypto, random UUIDs;
/// of plpgsql, blocks for DO.
pub const EXTENSIONS: [(&str, &str); 3] =
    [("plpgsql", "1.0"), ("uuid-ossp", "1.1"), ("pgcrypto", "1.3")];

/// Oid of the first of them.
const FIRST_EXTENSION_OID: u32 = 13_500;

pub fn extension_oid(name: &str) -> Option<u32> {
    (FIRST_EXTENSION_OID..)
        .zip(EXTENSIONS)
        .find(|(_, (known, _))| *known == name)
        .map(|(oid, _)| oid)
}

/// What rows are made from: one moment of the cluster, seen by one session.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub ring: &'a RingState,
    pub user: UserId,
    /// The session's settings, for `pg_settings`.
    pub settings: &'a [SettingRow],
    /// For the tables in [`SHOWS_SESSION`].
    pub session: &'a SessionObjects,
    /// For the tables in [`SHOWS_ACTIVITY`]; nothing where a statement reads none of them.
    pub activity: &'a Activity,
    /// Microseconds since 2000-01-01 UTC.
    pub now: i64,
}

/// The oids of the tables that show what the sessions of all instances do.
pub const SHOWS_ACTIVITY: [u32; 8] = [
    PG_STAT_ACTIVITY,
    PG_STAT_PROGRESS_COPY,
    PG_STAT_SSL,
    PG_STAT_GSSAPI,
    PG_LOCKS,
    PG_STAT_DATABASE,
    PG_STAT_ALL_TABLES,
    PG_STAT_USER_TABLES,
];
pub const PG_STAT_ACTIVITY: u32 = 12_222;
pub const PG_STAT_PROGRESS_COPY: u32 = 12_322;
pub const PG_STAT_SSL: u32 = 12_249;
pub const PG_STAT_GSSAPI: u32 = 12_253;
pub const PG_LOCKS: u32 = 12_073;
pub const PG_STAT_DATABASE: u32 = 12_266;
pub const PG_STAT_ALL_TABLES: u32 = 12_142;
pub const PG_STAT_USER_TABLES: u32 = 12_161;

/// The oids of the tables that show what the session itself has made.
pub const SHOWS_SESSION: [u32; 2] = [PG_PREPARED_STATEMENTS, PG_CURSORS];
pub const PG_PREPARED_STATEMENTS: u32 = 12_095;
pub const PG_CURSORS: u32 = 12_077;

/// What lives as long as a session, or a transaction of it. Times are microseconds since 2000.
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

/// The oid of `pg_settings`.
pub const PG_SETTINGS: u32 = 12_023;

/// A row of `pg_settings`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingRow {
    pub name: String,
    pub value: String,
    pub default: String,
    pub description: String,
}

/// A column of a virtual table: name and type.
pub type VirtualColumn = (&'static str, SqlType);

/// A table computed from a [`View`].
pub struct VirtualTable {
    pub schema: &'static str,
    pub name: &'static str,
    pub oid: u32,
    pub columns: &'static [VirtualColumn],
    /// Rows in no promised order; each has one datum a column, of the column's type.
    pub rows: fn(&View<'_>) -> Vec<Vec<Datum>>,
}

/// Every virtual table.
pub fn all() -> impl Iterator<Item = &'static VirtualTable> {
    system_tables::TABLES.iter().chain(pg_catalog::tables())
}

/// The virtual table of this name; without a schema, as an unqualified name finds it.
pub fn find(schema: Option<&str>, name: &str) -> Option<&'static VirtualTable> {
    let schema = match schema {
        Some(PUBLIC_SCHEMA) if name.starts_with("_pico_") => PG_CATALOG,
        Some(schema) => schema,
        None => PG_CATALOG,
    };
    all().find(|t| t.schema == schema && t.name == name)
}

/// The virtual table with this oid.
pub fn by_oid(oid: u32) -> Option<&'static VirtualTable> {
    all().find(|t| t.oid == oid)
}

/// No rows: a table PostgreSQL has for something Basalt does not have.
pub(super) fn no_rows(_: &View<'_>) -> Vec<Vec<Datum>> {
    Vec::new()
}

/// Relations of users that statements may use: tables, sequences, views.
pub(super) fn user_relations<'a>(view: &View<'a>) -> impl Iterator<Item = &'a TableDef> {
    view.ring.catalog.tables.iter().map(|t| &**t).filter(|t| t.operable)
}

/// Tables of users that statements may use.
pub(super) fn user_tables<'a>(view: &View<'a>) -> impl Iterator<Item = &'a TableDef> {
    user_relations(view).filter(|t| t.kind == RelationKind::Table)
}

/// Views of users, with their queries.
pub(super) fn user_views<'a>(view: &View<'a>) -> impl Iterator<Item = (&'a TableDef, &'a ViewDef)> {
    user_relations(view).filter_map(|t| Some((t, t.view()?)))
}

/// Sequences of users, with what they count by.
pub(super) fn user_sequences<'a>(
    view: &View<'a>,
) -> impl Iterator<Item = (&'a TableDef, &'a SequenceDef)> {
    user_relations(view).filter_map(|t| Some((t, t.sequence()?)))
}

pub(super) fn text(s: impl Into<Arc<str>>) -> Datum {
    Datum::text(s)
}

/// The text, or NULL for none.
pub(super) fn text_or_null(s: Option<impl Into<Arc<str>>>) -> Datum {
    s.map_or(Datum::Null, |s| Datum::text(s))
}

/// An unsigned number as `bigint`.
pub(super) fn bigint(n: impl Into<u64>) -> Datum {
    Datum::Int8(i64::try_from(n.into()).unwrap_or(i64::MAX))
}

pub(super) fn small(n: usize) -> Datum {
    Datum::Int2(i16::try_from(n).unwrap_or(i16::MAX))
}

pub(super) fn int(n: usize) -> Datum {
    Datum::Int4(i32::try_from(n).unwrap_or(i32::MAX))
}

/// One of PostgreSQL's one-letter codes.
pub(super) fn letter(c: char) -> Datum {
    Datum::text(c.to_string())
}

pub(super) fn array(items: impl IntoIterator<Item = Datum>) -> Datum {
    Datum::Array(items.into_iter().collect())
}
