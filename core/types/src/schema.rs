//! The shape of a table, as storage, planner and catalog all see it.

use std::sync::Arc;

use basalt_base::ids::{CatalogVersion, ConstraintId, IndexId, TableId, UserId};
use bytes::Bytes;

use super::identifier::quote_identifier;
use super::sequence::SequenceDef;
use super::types::SqlType;
use super::user_type::DomainDef;
use crate::format_settings::DateOrder;
use crate::memcomparable::KeyOrder;

/// Position of a column in its table, from 0. `attnum` is one more.
pub type ColumnIndex = u16;

/// A column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnDef {
    pub name: String,
    pub ty: SqlType,
    /// PostgreSQL's `atttypmod`; -1 for none. varchar(n): n + 4; numeric(p,s): (p << 16 | s) + 4.
    pub typmod: i32,
    pub nullable: bool,
    /// SQL text of the default expression. It names sequences by their oids, as `nextval('16384'::regclass)`, so
    /// that they may be renamed.
    pub default: Option<String>,
    /// The default is a sequence of the column's own.
    pub identity: Option<Identity>,
    /// `GENERATED ALWAYS AS (…) STORED`: an encoded expression over the other columns of the row.
    pub generated: Option<Bytes>,
    /// The functions of users that `generated` was made from, by their oids.
    pub calls: Vec<u32>,
    /// A column the user did not declare: `SELECT *` skips it. It is the key of a table without one, or generated for an
    /// index on an expression.
    pub hidden: bool,
    /// `ty` and `typmod` are its own, then.
    pub domain: Option<Arc<DomainDef>>,
    /// What `COMMENT ON COLUMN` says.
    pub comment: Option<String>,
    /// The value in rows written before the column was added (`attmissingval` in PostgreSQL), in binary form; `None`: NULL.
    pub missing: Option<Bytes>,
}

impl ColumnDef {
    /// A column that may be NULL, without a default.
    pub fn plain(name: impl Into<String>, ty: SqlType, typmod: i32) -> ColumnDef {
        ColumnDef {
            name: name.into(),
            ty,
            typmod,
            nullable: true,
            default: None,
            identity: None,
            generated: None,
            calls: Vec::new(),
            hidden: false,
            domain: None,
            comment: None,
            missing: None,
        }
    }
}

/// `GENERATED … AS IDENTITY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// Nobody else gives it values, but for `OVERRIDING SYSTEM VALUE`.
    Always,
    ByDefault,
}

/// What a relation with columns is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RelationKind {
    Table,
    /// It has one row, which says how far it has come; none before its first value.
    Sequence(SequenceDef),
    /// It has no rows: whoever reads it runs its query.
    View(ViewDef),
    /// It has the rows that its query had when it was last refreshed.
    MaterializedView {
        view: ViewDef,
        /// False after `WITH NO DATA`: it cannot be read until it is refreshed.
        is_populated: bool,
    },
}

impl RelationKind {
    /// The query of a view, materialized or not.
    pub fn query_mut(&mut self) -> Option<&mut ViewDef> {
        match self {
            RelationKind::View(view) | RelationKind::MaterializedView { view, .. } => Some(view),
            RelationKind::Table | RelationKind::Sequence(_) => None,
        }
    }
}

/// The query of a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewDef {
    /// SQL text. Relations are named with their schemas and every `*` is written out, so that it means the same with
    /// any search path and after columns were added.
    pub query: String,
    /// The relations it names, and the functions of users, by their oids. They cannot be dropped without it.
    pub sources: Vec<TableId>,
    /// How its literals of dates and times are read: as whoever made it did.
    pub zone: String,
    pub date_order: DateOrder,
    /// The one relation whose rows and columns it shows as they are: it can be changed if that can.
    pub base: Option<TableId>,
}

impl ViewDef {
    /// The text of a query with other names for its columns.
    pub fn with_names(query: String, found: &[String], names: &[&str]) -> String {
        if found.iter().map(String::as_str).eq(names.iter().copied()) {
            return query;
        }
        let names: Vec<String> = names.iter().map(|name| quote_identifier(name)).collect();
        let columns: Vec<String> = names.iter().map(|name| format!("named.{name}")).collect();
        // A comment at its end ends with the line.
        let end = if query.contains("--") { "\n" } else { "" };
        format!("SELECT {} FROM ({query}{end}) AS named({})", columns.join(", "), names.join(", "))
    }
}

/// Where the rows of a table live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Distribution {
    /// On every replica set.
    Global,
    /// In the bucket of the hash of these columns, in the named tier. The primary key contains them.
    Sharded { columns: Vec<ColumnIndex>, tier: String },
}

/// The storage engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    Memtx,
    Vinyl,
}

/// A secondary index. Its key is these columns followed by the primary key.
///
/// Expressions are hidden columns, and so is the condition of a partial index, the first one of its key: only rows where that
/// is true are in it.
///
/// ```text
///   CREATE UNIQUE INDEX ON account (lower(email)) WHERE closed IS NULL
///   hidden columns   x = lower(email), y = closed IS NULL        index   (y, x), partial
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexDef {
    pub id: IndexId,
    pub name: String,
    pub columns: Vec<IndexColumn>,
    pub unique: bool,
    /// It was made by a `UNIQUE` constraint, whose name it has, and goes with it.
    pub is_constraint: bool,
    /// It has the rows only for which its first column is true.
    pub is_partial: bool,
    /// `INCLUDE`. An index leads to whole rows, so these are for the catalog only.
    pub include: Vec<ColumnIndex>,
    pub method: IndexMethod,
}

/// How an index finds rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexMethod {
    /// By the order of its columns.
    Tree,
    /// By the parts of `jsonb` and of arrays. It is in the catalog only: it has no entries, and no query uses it.
    Gin,
    /// As `Gin`, with the operator class `jsonb_path_ops` for `jsonb`.
    GinPaths,
}

impl IndexDef {
    /// Whether it has entries, by which rows are found.
    pub fn is_tree(&self) -> bool {
        self.method == IndexMethod::Tree
    }

    /// What it was declared on: without the condition of a partial index.
    pub fn declared_columns(&self) -> &[IndexColumn] {
        &self.columns[usize::from(self.is_partial)..]
    }

    /// The column with the condition of a partial index.
    pub fn predicate(&self) -> Option<ColumnIndex> {
        self.columns.first().filter(|_| self.is_partial).map(|column| column.column)
    }
}

/// One column of an index key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexColumn {
    pub column: ColumnIndex,
    pub descending: bool,
    /// PostgreSQL's default: NULLs last when ascending, first when descending.
    pub nulls_first: bool,
}

impl IndexColumn {
    pub fn order(&self) -> KeyOrder {
        KeyOrder { descending: self.descending, nulls_first: self.nulls_first }
    }
}

/// What the rows of a table must satisfy beside its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Constraints {
    /// In the order of their names: the first one that a row violates is reported.
    pub checks: Vec<CheckDef>,
    pub foreign_keys: Vec<ForeignKeyDef>,
    /// The tables with foreign keys to this one, which may be among them.
    pub referenced_by: Vec<TableId>,
    /// The indexes of `DEFERRABLE` keys. They are judged at the end of each statement, as all are.
    pub deferrable: Vec<IndexId>,
}

/// A foreign key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignKeyDef {
    pub id: ConstraintId,
    /// Unique among the constraints of the table.
    pub name: String,
    pub columns: Vec<ColumnIndex>,
    pub references: TableId,
    /// Columns of that table, one for each of `columns`.
    pub referenced: Vec<ColumnIndex>,
    /// Its unique index over them.
    pub index: IndexId,
    pub on_delete: ReferentialAction,
    pub on_update: ReferentialAction,
    /// `MATCH FULL`: either all of the columns are NULL or none.
    pub match_full: bool,
    pub deferral: Deferral,
    /// `false` for `NOT VALID`: rows that were there before it may violate it.
    pub is_validated: bool,
}

/// Whether a constraint may wait for the end of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Deferral {
    #[default]
    NotDeferrable,
    /// Only where `SET CONSTRAINTS` says so.
    InitiallyImmediate,
    InitiallyDeferred,
}

/// What becomes of the rows that refer to one which is deleted, or gets another key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReferentialAction {
    #[default]
    NoAction,
    Restrict,
    Cascade,
    SetNull,
    SetDefault,
}

impl ReferentialAction {
    /// As SQL writes it.
    pub fn words(self) -> &'static str {
        match self {
            ReferentialAction::NoAction => "NO ACTION",
            ReferentialAction::Restrict => "RESTRICT",
            ReferentialAction::Cascade => "CASCADE",
            ReferentialAction::SetNull => "SET NULL",
            ReferentialAction::SetDefault => "SET DEFAULT",
        }
    }
}

/// A `CHECK` constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckDef {
    pub id: ConstraintId,
    /// Unique among the constraints of the table.
    pub name: String,
    /// An encoded expression over all columns of a row. A row violates it where the value is false.
    pub condition: Bytes,
    /// The functions of users that the condition was made from, by their oids.
    pub calls: Vec<u32>,
    /// `false` for `NOT VALID`: rows that were there before it may violate it.
    pub is_validated: bool,
}

/// A table, or another relation that has columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableDef {
    pub id: TableId,
    pub schema: String,
    pub name: String,
    pub owner: UserId,
    pub kind: RelationKind,
    pub columns: Vec<ColumnDef>,
    /// Never empty: a table declared without a primary key gets a hidden one.
    pub primary_key: Vec<ColumnIndex>,
    /// Name and oid of the primary key's index, as the catalog shows it.
    pub primary_key_name: String,
    pub primary_key_id: IndexId,
    pub distribution: Distribution,
    pub engine: Engine,
    pub unlogged: bool,
    pub indexes: Vec<IndexDef>,
    pub constraints: Constraints,
    /// The catalog version that last changed this table.
    pub version: CatalogVersion,
    /// False between the ring's decision to create the table and the last shard's acknowledgement.
    pub operable: bool,
}

/// A table shared between catalog, plans and storage.
pub type TableRef = Arc<TableDef>;

impl TableDef {
    /// The position of the column called `name` (already folded to its stored spelling).
    pub fn column(&self, name: &str) -> Option<ColumnIndex> {
        let at = self.columns.iter().position(|c| c.name == name)?;
        ColumnIndex::try_from(at).ok()
    }

    /// Whether it was declared with a primary key: otherwise it has a hidden one.
    pub fn has_primary_key(&self) -> bool {
        !self.primary_key.iter().any(|column| self.columns[usize::from(*column)].hidden)
    }

    /// Whether a column is generated for an index that is on an expression.
    pub fn is_expression(&self, column: ColumnIndex) -> bool {
        let column = &self.columns[usize::from(column)];
        column.hidden && column.generated.is_some()
    }

    /// The names of its constraints, a hidden primary key's included.
    pub fn constraint_names(&self) -> impl Iterator<Item = &str> {
        let unique = self.indexes.iter().filter(|index| index.is_constraint);
        let checks = self.constraints.checks.iter().map(|check| &*check.name);
        let keys = self.constraints.foreign_keys.iter().map(|key| &*key.name);
        let checks = checks.chain(keys);
        std::iter::once(&*self.primary_key_name)
            .chain(unique.map(|index| &*index.name))
            .chain(checks)
    }

    /// Whether an index is that of the primary key or of a `UNIQUE` constraint.
    pub fn is_constraint(&self, index: IndexId) -> bool {
        self.primary_key_id == index
            || self.indexes.iter().any(|known| known.id == index && known.is_constraint)
    }

    pub fn sequence(&self) -> Option<&SequenceDef> {
        match &self.kind {
            RelationKind::Sequence(sequence) => Some(sequence),
            _ => None,
        }
    }

    /// What stands for its rows, if it has none.
    pub fn view(&self) -> Option<&ViewDef> {
        match &self.kind {
            RelationKind::View(view) => Some(view),
            _ => None,
        }
    }

    /// False for a materialized view that is `WITH NO DATA`.
    pub fn is_populated(&self) -> bool {
        !matches!(self.kind, RelationKind::MaterializedView { is_populated: false, .. })
    }

    /// The query of a view, materialized or not.
    pub fn query(&self) -> Option<&ViewDef> {
        match &self.kind {
            RelationKind::View(view) | RelationKind::MaterializedView { view, .. } => Some(view),
            RelationKind::Table | RelationKind::Sequence(_) => None,
        }
    }

    /// Whether it has rows of its own, and may have indexes.
    pub fn has_rows(&self) -> bool {
        matches!(self.kind, RelationKind::Table | RelationKind::MaterializedView { .. })
    }

    /// Whether a transaction that has used the table under the definition `before` can go on under this one. Compatible are
    /// other names and defaults, new plain indexes, and new columns that are nullable or have a default. New foreign keys
    /// that refer to the table are not looked at: they concern only transactions that delete its rows or change their keys.
    pub fn is_compatible_with(&self, before: &TableDef) -> bool {
        let is_same = |(new, old): (&ColumnDef, &ColumnDef)| {
            (new.ty, new.typmod, &new.domain, &new.generated, &new.missing)
                == (old.ty, old.typmod, &old.domain, &old.generated, &old.missing)
                && (new.nullable || !old.nullable)
        };
        let is_spared = |new: &ColumnDef| {
            (new.nullable || new.missing.is_some())
                && new.domain.is_none()
                && new.generated.is_none()
        };
        let known = |index: &IndexDef| before.indexes.iter().any(|old| old.id == index.id);
        let stays = |old: &IndexDef| self.indexes.iter().any(|index| index.id == old.id);
        let (new, old) = (&self.constraints, &before.constraints);
        self.id == before.id
            && self.kind == before.kind
            && (&self.primary_key, &self.distribution)
                == (&before.primary_key, &before.distribution)
            && self.columns.len() >= before.columns.len()
            && self.columns.iter().zip(&before.columns).all(is_same)
            && self.columns[before.columns.len()..].iter().all(is_spared)
            && self.indexes.iter().all(|index| !index.unique || known(index))
            && before.indexes.iter().all(stays)
            && new.checks.iter().all(|check| old.checks.iter().any(|old| old.id == check.id))
            && new
                .foreign_keys
                .iter()
                .all(|key| old.foreign_keys.iter().any(|old| old.id == key.id))
    }

    /// The columns whose hash picks the bucket; empty for a global table.
    pub fn distribution_columns(&self) -> &[ColumnIndex] {
        match &self.distribution {
            Distribution::Global => &[],
            Distribution::Sharded { columns, .. } => columns,
        }
    }
}
