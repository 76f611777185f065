//! Table definitions, shared by the catalog, the planner and storage.

use basalt_base::{SqlError, SqlResult, SqlState, TierBuckets};
use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_base::ids::{CatalogVersion, ConstraintId, IndexId, TableId, UserId};
use bytes::Bytes;

use super::sequence::SequenceDef;
use super::user_type::DomainDef;
use crate::composite::{CompositeDef, CompositeField, CompositeType, ROW_ARRAY_OID_OFFSET};
use crate::exclusion::{Exclusion, ExclusionKind};
use crate::format_settings::DateOrder;
use crate::global_index::GlobalIndex;
use crate::index_options::IndexOptions;
use crate::interned::TypePins;
use crate::inverted::{InvertedColumn, InvertedIndex};
use crate::memcomparable::KeyOrder;
use crate::partition::Partitioning;
use crate::policy::RowSecurity;
use crate::sql_type::SqlType;
use crate::stored_tree::StoredTree;

/// The zero-based position of a column in its table. Clients see its [`TableDef::attnum`].
pub type ColumnIndex = u16;

/// The definition of a table column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnDef {
    pub name: String,
    pub ty: SqlType,
    /// The type modifier (`atttypmod`), or -1 for none. It is `n + 4` for `varchar(n)` and
    /// `(p << 16 | s) + 4` for `numeric(p,s)`.
    pub typmod: i32,
    pub nullable: bool,
    pub default: Option<StoredTree>,
    /// Set for an identity column, whose default comes from a sequence that the column owns.
    pub identity: Option<Identity>,
    /// The encoded expression of a `GENERATED ALWAYS AS (...) STORED` column, over the row's other
    /// columns.
    pub generated: Option<Bytes>,
    /// The OIDs of the user-defined functions on which `generated` depends.
    pub calls: Vec<u32>,
    /// Whether this is an internal column, which `SELECT *` omits. It is the implicit primary key
    /// of a table that declares none, the value of an index expression, or a dropped column.
    pub hidden: bool,
    /// Whether the column was dropped, and only keeps its place in rows until they are rewritten.
    pub is_dropped: bool,
    /// The column's domain, if any. In that case `ty` and `typmod` describe the domain's base type.
    pub domain: Option<Arc<DomainDef>>,
    /// The text set by `COMMENT ON COLUMN`.
    pub comment: Option<String>,
    /// The value in rows written before the column was added (PostgreSQL's `attmissingval`), in
    /// binary format. `None` means NULL.
    pub missing: Option<Bytes>,
    /// The number of removed columns between the preceding column and this one. It keeps
    /// [`TableDef::column_id`] stable when columns are renumbered.
    pub removed_before: u32,
}

impl ColumnDef {
    /// The name of the hidden column that holds `xmin`. It is a generated column whose expression
    /// is volatile, so that every write stores a new value.
    pub const ROW_VERSION: &str = "_row_version";

    pub fn is_row_version(&self) -> bool {
        self.hidden && self.name == ColumnDef::ROW_VERSION
    }

    /// Creates a nullable column without a default.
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
            is_dropped: false,
            domain: None,
            comment: None,
            missing: None,
            removed_before: 0,
        }
    }

    /// Returns the remains of this column after it is dropped: an unnamed column that has the same
    /// place in a row, and depends on no other object. Returns `None` if no type has that width.
    pub fn dropped(&self) -> Option<ColumnDef> {
        let ty = match crate::row::fixed_width(self.ty) {
            None => SqlType::Bytea,
            Some(_) if self.ty.definition_oid().is_none() => self.ty,
            Some(4) => SqlType::Int4,
            Some(_) => return None,
        };
        let (removed_before, plain) = (self.removed_before, ColumnDef::plain("", ty, -1));
        Some(ColumnDef { hidden: true, is_dropped: true, removed_before, ..plain })
    }
}

/// The kind of a `GENERATED ... AS IDENTITY` column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// `GENERATED ALWAYS`: explicit values are rejected unless `OVERRIDING SYSTEM VALUE` is
    /// specified.
    Always,
    ByDefault,
}

/// The kind of a relation, like `pg_class.relkind`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RelationKind {
    Table,
    /// A sequence. Its state is stored in a single row, which does not exist until the first value
    /// is allocated.
    Sequence(SequenceDef),
    /// A view. It stores no rows, and reading it runs its query.
    View(ViewDef),
    /// A materialized view, which stores the result of its query as of the last refresh.
    MaterializedView {
        view: ViewDef,
        /// False after `WITH NO DATA`. The view cannot be read until it is refreshed.
        is_populated: bool,
    },
    /// The hidden table of a [`GlobalIndex`]. Statements cannot name it, and no system view has it.
    IndexTable {
        indexed_table: TableId,
    },
}

impl RelationKind {
    /// Returns the definition of a view or materialized view, or `None` for other relations.
    pub fn query_mut(&mut self) -> Option<&mut ViewDef> {
        match self {
            RelationKind::View(view) | RelationKind::MaterializedView { view, .. } => Some(view),
            RelationKind::Table | RelationKind::Sequence(_) | RelationKind::IndexTable { .. } => {
                None
            }
        }
    }
}

/// The definition of a view or materialized view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewDef {
    /// The query. Its output columns keep the names that they had when it was stored.
    pub query: StoredTree,
    /// The `TimeZone` of the session that created the view. It is used with `date_order` to parse
    /// the query's date and time literals.
    pub zone: String,
    pub date_order: DateOrder,
    /// The single base relation of a simple view. The view is automatically updatable if this
    /// relation is.
    pub base: Option<TableId>,
    /// For each column, the number of the column of `base` that it shows, or 0 if it is computed.
    /// It is empty for a view from release 0.1.
    pub base_columns: Vec<u32>,
    /// For each column, the OID and column number of the relation column that it shows, or zeros if
    /// it is computed. It is empty for a view from before format 4.
    pub origins: Vec<(u32, u32)>,
    pub options: ViewOptions,
}

/// The options of a view. `None` means that an option is not set, which has the effect of false.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ViewOptions {
    /// Whether the view's conditions are evaluated before any that could reveal a row.
    pub security_barrier: Option<bool>,
    /// Whether the view reads its relations as the current user instead of as its owner.
    pub security_invoker: Option<bool>,
    pub check_option: Option<CheckOption>,
}

/// The conditions that a row must satisfy when it is written through a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckOption {
    /// Those of the view, and those that the options of the views under it require.
    Local,
    /// Those of the view and of all views under it.
    Cascaded,
}

impl CheckOption {
    pub fn name(self) -> &'static str {
        match self {
            CheckOption::Local => "local",
            CheckOption::Cascaded => "cascaded",
        }
    }
}

impl ViewDef {
    /// Fails with `0A000` if the view has a check option but is not automatically updatable.
    pub fn validate_check_option(&self) -> SqlResult<()> {
        if self.options.check_option.is_none() || self.base.is_some() {
            return Ok(());
        }
        let message = "WITH CHECK OPTION is supported only on automatically updatable views";
        Err(SqlError::new(SqlState::FeatureNotSupported, message))
    }
}

/// The placement of a table's rows across replica sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Distribution {
    /// Every replica set stores a copy of all rows, in the bucket `BucketId::GLOBAL`.
    Global,
    /// Each row is assigned to a bucket of `tier` by hashing `columns`, which must be part of the
    /// [stored key](crate::stored_key).
    Sharded { columns: Vec<ColumnIndex>, tier: TierRef },
}

/// The tier that stores a sharded table. A tier's buckets never change, so the definition alone
/// determines the bucket of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TierRef {
    pub name: String,
    /// The buckets over which the rows are hashed. Never empty.
    pub buckets: TierBuckets,
    /// Whether `buckets` are not the whole tier, but the home of the table's database.
    pub is_home: bool,
}

impl TierRef {
    /// Returns a reference to the tier `default`, which has `count` buckets.
    pub fn default_tier(count: u16) -> TierRef {
        let buckets = TierBuckets::of_default_tier(count);
        TierRef { name: "default".into(), buckets, is_home: false }
    }
}

/// Returns the distribution key of a table that declares none: the first column of `primary_key`,
/// so that rows with a common key prefix are stored together. If the column's type has too few
/// values to fill the buckets, as `boolean` and enum types do, the key extends to the next column.
pub fn default_distribution_key(
    primary_key: &[ColumnIndex],
    columns: &[ColumnDef],
) -> Vec<ColumnIndex> {
    let has_many_values = |column: &ColumnIndex| {
        !matches!(
            columns[usize::from(*column)].ty,
            SqlType::Bool | SqlType::Char | SqlType::Enum(_)
        )
    };
    let length =
        primary_key.iter().position(has_many_values).map_or(primary_key.len(), |at| at + 1);
    primary_key[..length].to_vec()
}

/// The storage engine of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// All rows are in memory.
    Memtx,
    /// The rows are in LSM trees on disk. Such a table is called cold.
    Vinyl,
}

impl Engine {
    /// Returns the engine that the table access method `name` selects. PostgreSQL's default method,
    /// `heap`, is another name for `memtx`.
    pub fn from_access_method(name: &str) -> Option<Engine> {
        match name {
            "heap" | "memtx" => Some(Engine::Memtx),
            "vinyl" => Some(Engine::Vinyl),
            _ => None,
        }
    }
}

/// A secondary index. Its key consists of `columns` followed by the primary key.
///
/// Index expressions are stored as hidden generated columns. So is the predicate of a partial
/// index, which becomes the first key column. Only rows for which the predicate is true are
/// indexed. Rows that are older than the index [compute](crate::row::ColumnGenerator) these
/// columns.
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
    /// Whether a unique index treats NULLs as equal (`NULLS NOT DISTINCT`).
    pub nulls_not_distinct: bool,
    /// Whether the index implements a `UNIQUE` constraint. It then shares the constraint's name and
    /// is dropped with it.
    pub is_constraint: bool,
    /// Whether this is a partial index, whose first column is the predicate.
    pub is_partial: bool,
    /// The `INCLUDE` columns. Most are [stored](IndexDef::stored_columns) after `columns`, for
    /// index-only scans.
    pub include: Vec<ColumnIndex>,
    pub method: IndexMethod,
    pub options: IndexOptions,
    /// The exclusion constraint or deferrable key that the index supports. It is then not `unique`.
    pub exclusion: Option<Exclusion>,
    /// Whether `CREATE INDEX CONCURRENTLY` has yet to check the rows that are older than the index.
    /// Writes maintain and enforce an invalid index, but no query or constraint may rely on it.
    pub is_invalid: bool,
}

/// The access method of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexMethod {
    /// A B-tree, ordered by the index columns.
    Tree,
    /// An [inverted index](crate::inverted), which has several entries for each row.
    Inverted(InvertedIndex),
}

impl IndexDef {
    /// Returns the declared columns of an inverted index of `table`, each with its position in the
    /// table. Returns nothing for a B-tree.
    pub fn inverted_columns(&self, table: &TableDef) -> Vec<(ColumnIndex, InvertedColumn)> {
        let IndexMethod::Inverted(inverted) = self.method else { return Vec::new() };
        let declared = (0..).zip(self.declared_columns()).zip(inverted.classes());
        let typed = declared.filter_map(|((position, key), class)| {
            let ty = table.columns.get(usize::from(key.column))?.ty;
            Some((key.column, InvertedColumn { position, ty, class }))
        });
        typed.collect()
    }

    /// Returns the name of the access method with which the index was declared.
    pub fn method_name(&self) -> &'static str {
        match (self.method, &self.exclusion) {
            (IndexMethod::Inverted(inverted), _) => inverted.method.name(),
            (_, Some(exclusion)) if exclusion.kind == ExclusionKind::Gist => "gist",
            _ => self.options.method.name(),
        }
    }

    /// Returns whether this is a B-tree index, which has one entry for each row.
    pub fn is_tree(&self) -> bool {
        self.method == IndexMethod::Tree
    }

    /// Returns whether a statement that writes rows must itself maintain entries of the index,
    /// because it is unique or declared global. Storage maintains all others.
    #[inline]
    pub fn has_entries(&self) -> bool {
        self.unique || self.options.is_global()
    }

    /// Returns the columns, besides the primary key, on which the [entry](IndexDef::has_entries) of
    /// a row depends.
    pub fn entry_columns(&self) -> impl Iterator<Item = ColumnIndex> {
        let is_global = self.options.is_global();
        let keys = if self.unique || is_global { &self.columns[..] } else { &[] };
        let included = if is_global { &self.include[..] } else { &[] };
        keys.iter().map(|key| key.column).chain(included.iter().copied())
    }

    /// Returns whether the [entry](IndexDef::has_entries) of a row of `table` can be in another
    /// bucket than the row.
    pub fn spans_buckets_of(&self, table: &TableDef) -> bool {
        if self.unique {
            return !table.is_distribution_key_in(self);
        }
        let first = self.declared_columns().first().map(|key| key.column);
        self.options.is_global()
            && table.distribution_columns().iter().any(|column| Some(*column) != first)
    }

    /// Returns whether the index implements a deferrable primary key.
    pub fn is_deferrable_primary_key(&self) -> bool {
        self.exclusion.as_ref().is_some_and(|of| of.kind == ExclusionKind::PrimaryKey)
    }

    /// Returns whether the index implements a deferrable primary key or `UNIQUE` constraint.
    pub fn is_deferrable_key(&self) -> bool {
        self.exclusion.as_ref().is_some_and(Exclusion::is_key)
    }

    /// Returns when the index's constraint is checked.
    pub fn deferral(&self) -> Deferral {
        self.exclusion.as_ref().map_or(Deferral::NotDeferrable, |of| of.deferral)
    }

    /// Returns the key columns in the order of their declaration, which for an exclusion constraint
    /// can differ from their order in the index.
    pub fn written_columns(&self) -> Vec<IndexColumn> {
        let columns = self.declared_columns();
        match &self.exclusion {
            Some(of) => of.elements.iter().map(|at| columns[usize::from(at.position)]).collect(),
            None => columns.to_vec(),
        }
    }

    /// Returns the access method, with any operator classes in the order of
    /// [`IndexDef::written_columns`].
    pub fn written_method(&self) -> IndexMethod {
        let (IndexMethod::Inverted(inverted), Some(of)) = (self.method, &self.exclusion) else {
            return self.method;
        };
        let classes =
            of.elements.iter().filter_map(|at| inverted.classes().nth(at.position.into()));
        IndexMethod::Inverted(InvertedIndex::new(&Vec::from_iter(classes), inverted.method))
    }

    /// Returns the key columns as declared, excluding the predicate column of a partial index.
    pub fn declared_columns(&self) -> &[IndexColumn] {
        &self.columns[usize::from(self.is_partial)..]
    }

    /// Returns the hidden column that holds the predicate of a partial index, or `None` for a full
    /// index.
    pub fn predicate(&self) -> Option<ColumnIndex> {
        self.columns.first().filter(|_| self.is_partial).map(|column| column.column)
    }
}

/// A column of an index key, with its sort order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexColumn {
    pub column: ColumnIndex,
    pub descending: bool,
    /// Whether NULLs sort first. PostgreSQL's default is last for ascending order and first for
    /// descending order.
    pub nulls_first: bool,
}

impl IndexColumn {
    pub fn order(&self) -> KeyOrder {
        KeyOrder { descending: self.descending, nulls_first: self.nulls_first }
    }
}

/// A table's constraints, other than its primary key and unique indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Constraints {
    /// The `CHECK` constraints, sorted by name. The first one that a row violates is reported.
    pub checks: Vec<CheckDef>,
    pub foreign_keys: Vec<ForeignKeyDef>,
    /// The tables that have foreign keys referencing this table, possibly including itself.
    pub referenced_by: Vec<TableId>,
    /// The foreign keys, of this table or referencing it, that `DISABLE TRIGGER ALL` has suspended
    /// for changes to this table. Some may have been dropped since.
    pub disabled_keys: Vec<ConstraintId>,
    /// The triggers, sorted by name, which is the order in which they fire.
    pub triggers: Vec<crate::trigger::TriggerDef>,
    /// The `INCLUDE` columns of the primary key. They need no storage, because that key leads to
    /// the whole row.
    pub key_include: Vec<ColumnIndex>,
    /// The rule by which rows expire, or `None` if they do not.
    pub expiry: Option<Expiry>,
}

/// The time after which each row of a table is deleted in the background.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The encoded `timestamptz` expression over the columns of a row. It uses only built-in
    /// functions and types, so it depends on nothing but those columns.
    pub expression: Bytes,
    /// Whether the table is a partition that follows its parent.
    pub is_inherited: bool,
}

impl Expiry {
    /// The name of the storage parameter that has the expression.
    pub const PARAMETER: &str = "expires_at";
    /// The first format in which a table can have an expiry.
    pub const FORMAT: FormatVersion = FormatVersion(4);
    /// The name of the storage parameter, and of the cluster parameter, that pauses expiry.
    pub const PAUSED: &str = "expiry_paused";
    /// The first format in which expiry can be paused.
    pub const PAUSED_FORMAT: FormatVersion = FormatVersion(5);
}

/// A foreign key constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignKeyDef {
    pub id: ConstraintId,
    /// The constraint name, unique within the table.
    pub name: String,
    pub columns: Vec<ColumnIndex>,
    pub references: TableId,
    /// The columns of the referenced table, parallel to `columns`.
    pub referenced: Vec<ColumnIndex>,
    /// The referenced table's unique index on the referenced columns.
    pub index: IndexId,
    pub on_delete: ReferentialAction,
    /// The positions in `columns` that `ON DELETE SET NULL` or `SET DEFAULT` assigns. Empty for
    /// all.
    pub delete_sets: Vec<u16>,
    pub on_update: ReferentialAction,
    /// Whether the key is `MATCH FULL`, which requires its columns to be either all NULL or all
    /// non-NULL.
    pub match_full: bool,
    pub deferral: Deferral,
    /// False for a `NOT VALID` constraint, which preexisting rows may violate.
    pub is_validated: bool,
}

impl ForeignKeyDef {
    /// Returns whether a referential action can update the referencing rows.
    pub fn updates_rows(&self) -> bool {
        use ReferentialAction::{Cascade, SetDefault, SetNull};
        matches!(self.on_delete, SetNull | SetDefault)
            || matches!(self.on_update, Cascade | SetNull | SetDefault)
    }

    /// Returns the columns that `ON DELETE SET NULL` or `SET DEFAULT` assigns.
    pub fn columns_set_on_delete(&self) -> Vec<ColumnIndex> {
        if self.delete_sets.is_empty() {
            return self.columns.clone();
        }
        self.delete_sets
            .iter()
            .filter_map(|at| self.columns.get(usize::from(*at)).copied())
            .collect()
    }
}

/// Whether a constraint check can be deferred to the end of the transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Deferral {
    #[default]
    NotDeferrable,
    /// Deferred only if requested by `SET CONSTRAINTS`.
    InitiallyImmediate,
    InitiallyDeferred,
}

/// The action taken on referencing rows when the referenced row is deleted or its key is updated.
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
    /// Returns the SQL keywords for the action.
    pub fn as_sql(self) -> &'static str {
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
    /// The constraint name, unique within the table.
    pub name: String,
    /// The encoded condition, over all columns of the row. A row violates the constraint only if it
    /// evaluates to false.
    pub condition: Bytes,
    /// The OIDs of the user-defined functions on which the condition depends.
    pub calls: Vec<u32>,
    /// False for a `NOT VALID` constraint, which preexisting rows may violate.
    pub is_validated: bool,
}

/// The definition of a table, view, materialized view or sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableDef {
    pub id: TableId,
    pub schema: String,
    pub name: String,
    pub owner: UserId,
    pub kind: RelationKind,
    pub columns: Vec<ColumnDef>,
    /// The columns under which rows are stored. Never empty, because a table declared without a
    /// primary key gets a hidden one. It has every distribution column, so it can be
    /// [longer than the declared key](crate::stored_key).
    pub primary_key: Vec<ColumnIndex>,
    /// The name of the primary key's index in the catalog. `primary_key_id` is its OID.
    pub primary_key_name: String,
    pub primary_key_id: IndexId,
    pub distribution: Distribution,
    /// Whether the distribution key was chosen by [`default_distribution_key`] and not by the user.
    /// It then follows changes of the primary key.
    pub has_default_distribution_key: bool,
    pub engine: Engine,
    pub unlogged: bool,
    /// The parameters of PostgreSQL's heap, such as `fillfactor`. They have no effect.
    pub options: Vec<crate::index_options::RelationOption>,
    pub replica_identity: crate::replica_identity::ReplicaIdentity,
    pub indexes: Vec<IndexDef>,
    /// The index tables of the indexes that need one. The resolver derives them again at the end of
    /// every schema change.
    pub global_indexes: Vec<GlobalIndex>,
    pub constraints: Constraints,
    pub security: RowSecurity,
    pub partitioning: Partitioning,
    /// The catalog version in which the table was last modified.
    pub version: CatalogVersion,
    /// The format of the cluster when the stored values of all index expressions were last known to
    /// be current. It is the default for a table of a format that did not record this.
    pub expression_format: FormatVersion,
    /// The row type and the types of the columns. See [`TableDef::pin_types`].
    pub type_pins: TypePins,
}

/// A table definition shared by the catalog, plans and storage.
pub type TableRef = Arc<TableDef>;

impl TableDef {
    /// Defines a global memory table that is in no schema. Its first column is the primary key.
    pub fn internal(id: TableId, name: String, columns: Vec<ColumnDef>) -> TableDef {
        TableDef {
            id,
            schema: String::new(),
            name,
            owner: UserId(0),
            kind: RelationKind::Table,
            columns,
            primary_key: vec![0],
            primary_key_name: String::new(),
            primary_key_id: IndexId(0),
            distribution: Distribution::Global,
            has_default_distribution_key: false,
            replica_identity: Default::default(),
            engine: Engine::Memtx,
            unlogged: false,
            options: Vec::new(),
            indexes: Vec::new(),
            global_indexes: Vec::new(),
            constraints: Constraints::default(),
            partitioning: Default::default(),
            security: Default::default(),
            version: CatalogVersion(0),
            expression_format: FormatVersion::default(),
            type_pins: TypePins::default(),
        }
    }

    /// Makes `table` [pin](crate::interned) its row type and the types of its columns. Decoding
    /// does so too. The definition is copied only if it is shared and lacks a pin.
    pub fn pin_types(table: &mut TableRef) {
        let pins = &table.type_pins;
        let is_pinned = |column: &ColumnDef| pins.missing_for(column.ty).is_empty();
        if !(pins.covers(table.id.0) && table.columns.iter().all(is_pinned)) {
            Arc::make_mut(table).type_pins = table.needed_pins();
        }
    }

    pub(crate) fn with_pinned_types(self) -> TableDef {
        TableDef { type_pins: self.needed_pins(), ..self }
    }

    fn needed_pins(&self) -> TypePins {
        let mut pins = TypePins::default();
        pins.pin(self.id.0);
        self.columns.iter().for_each(|column| pins.pin_type(column.ty));
        pins
    }

    /// Returns the composite type of the visible columns. It has the OID of the relation.
    pub fn row_type(&self) -> CompositeType {
        CompositeType::intern(self.row_type_def())
    }

    /// Returns the definition of [`TableDef::row_type`]. Its fields have the IDs of the columns.
    pub fn row_type_def(&self) -> CompositeDef {
        let field =
            |of: &ColumnDef| CompositeField { name: of.name.clone(), ty: of.ty, typmod: of.typmod };
        let visible = self.columns.iter().zip(self.column_ids()).filter(|(of, _)| !of.hidden);
        let (fields, field_ids): (Vec<_>, Vec<u32>) =
            visible.map(|(of, id)| (field(of), id)).unzip();
        CompositeDef {
            oid: self.id.0,
            array_oid: self.id.0.wrapping_add(ROW_ARRAY_OID_OFFSET),
            relation_oid: self.id.0,
            name: self.name.clone(),
            fields: fields.into(),
            last_field_id: field_ids.last().copied().unwrap_or(0),
            field_ids: field_ids.into(),
        }
    }

    /// Returns the position of the column with exactly this name. The caller must already have
    /// case-folded `name`.
    pub fn column(&self, name: &str) -> Option<ColumnIndex> {
        let at = self.columns.iter().position(|c| c.name == name)?;
        ColumnIndex::try_from(at).ok()
    }

    /// Returns the identifier of each column, in column order. Unlike a column's name and position,
    /// its identifier never changes.
    pub fn column_ids(&self) -> impl Iterator<Item = u32> {
        self.columns.iter().scan(0u32, |id, column| {
            *id = id.saturating_add(column.removed_before).saturating_add(1);
            Some(*id)
        })
    }

    /// Returns whether dropping the column at `position` drops the primary key.
    pub fn primary_key_uses(&self, position: ColumnIndex) -> bool {
        self.primary_key.contains(&position) || self.constraints.key_include.contains(&position)
    }

    /// Returns the identifier of the column at `position`, or 0 if there is no such column.
    pub fn column_id(&self, position: ColumnIndex) -> u32 {
        self.column_ids().nth(usize::from(position)).unwrap_or(0)
    }

    /// Returns the number of the column at `position` in `pg_attribute`, which is its identifier.
    pub fn attnum(&self, position: ColumnIndex) -> i16 {
        i16::try_from(self.column_id(position)).unwrap_or(i16::MAX)
    }

    /// Returns the position of the column whose [`TableDef::attnum`] is `number`, if it exists.
    pub fn position_of_attnum(&self, number: i32) -> Option<usize> {
        self.column_ids().position(|id| i32::try_from(id) == Ok(number))
    }

    /// Returns whether the table has a declared primary key rather than a hidden one.
    pub fn has_primary_key(&self) -> bool {
        // The catalog's decoder calls this on definitions that may be corrupt.
        let column = |at: &ColumnIndex| self.columns.get(usize::from(*at));
        !self.primary_key.iter().filter_map(column).any(|column| column.hidden)
    }

    /// Returns whether `column` is a hidden column that holds an index expression or predicate.
    pub fn is_expression(&self, column: ColumnIndex) -> bool {
        let column = &self.columns[usize::from(column)];
        column.hidden && column.generated.is_some() && !column.is_row_version()
    }

    /// Returns the names of all constraints, including that of a hidden primary key.
    pub fn constraint_names(&self) -> impl Iterator<Item = &str> {
        let unique = self.indexes.iter().filter(|index| index.is_constraint);
        let checks = self.constraints.checks.iter().map(|check| &*check.name);
        let keys = self.constraints.foreign_keys.iter().map(|key| &*key.name);
        let checks = checks.chain(keys);
        std::iter::once(&*self.primary_key_name)
            .chain(unique.map(|index| &*index.name))
            .chain(checks)
    }

    /// Returns whether `index` implements the primary key or a `UNIQUE` constraint.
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

    /// Returns the definition of a non-materialized view, or `None` for other relations.
    pub fn view(&self) -> Option<&ViewDef> {
        match &self.kind {
            RelationKind::View(view) => Some(view),
            _ => None,
        }
    }

    /// Returns false for a materialized view that is `WITH NO DATA`, and true otherwise.
    pub fn is_populated(&self) -> bool {
        !matches!(self.kind, RelationKind::MaterializedView { is_populated: false, .. })
    }

    /// Returns the definition of a view or materialized view, or `None` for other relations.
    pub fn query(&self) -> Option<&ViewDef> {
        match &self.kind {
            RelationKind::View(view) | RelationKind::MaterializedView { view, .. } => Some(view),
            RelationKind::Table | RelationKind::Sequence(_) | RelationKind::IndexTable { .. } => {
                None
            }
        }
    }

    /// Returns whether the relation is a table or materialized view, which stores rows and can be
    /// indexed.
    pub fn has_rows(&self) -> bool {
        matches!(self.kind, RelationKind::Table | RelationKind::MaterializedView { .. })
    }

    /// Returns whether a transaction that read the table under the definition `before` can continue
    /// under this one. It cannot if an index was dropped, because its reads of that index could no
    /// longer be validated, or if rows that it would have read can now be in a new partition.
    /// Indexes of uncommitted schema changes, which come and go without a new
    /// version, are invisible to other transactions.
    pub fn is_compatible_with(&self, before: &TableDef) -> bool {
        let (now, then) = (&self.partitioning, &before.partitioning);
        self.version == before.version
            || before.indexes.iter().all(|old| self.has_index(old.id))
                && now.constraint == then.constraint
                && now.partitions.iter().all(|new| then.bound_of(new.table) == Some(&new.bound))
    }

    pub fn is_partitioned(&self) -> bool {
        self.partitioning.key.is_some()
    }

    pub fn is_partition(&self) -> bool {
        !self.partitioning.ancestors.is_empty()
    }

    /// Returns the columns of the partition key, or none if the table is not partitioned.
    pub fn partition_columns(&self) -> &[ColumnIndex] {
        self.partitioning.key.as_ref().map_or(&[], |key| &key.columns)
    }

    /// Returns the types of the [partition columns](TableDef::partition_columns).
    pub fn partition_types(&self) -> Vec<SqlType> {
        self.partition_columns().iter().map(|at| self.columns[usize::from(*at)].ty).collect()
    }

    /// Returns the tables with a foreign key to this table or to an ancestor. Some may no longer
    /// exist or have such a key.
    pub fn referencing_tables(&self) -> Vec<TableId> {
        let inherited = self.partitioning.referencing_keys.iter().map(|(table, _)| table);
        let mut tables = self.constraints.referenced_by.clone();
        for table in inherited {
            tables.extend((!tables.contains(table)).then_some(*table));
        }
        tables
    }

    /// Returns whether `key` references this table or an ancestor, and so possibly rows of this
    /// table.
    pub fn is_referenced_by(&self, key: &ForeignKeyDef) -> bool {
        key.references == self.id || self.partitioning.ancestors.contains(&key.references)
    }

    /// Iterates over the secondary indexes that are not [invalid](IndexDef::is_invalid).
    pub fn valid_indexes(&self) -> impl Iterator<Item = &IndexDef> {
        self.indexes.iter().filter(|index| !index.is_invalid)
    }

    /// Returns the secondary index `id`, or `None` if it is valid or does not exist.
    pub fn invalid_index(&self, id: IndexId) -> Option<&IndexDef> {
        self.indexes.iter().find(|index| index.id == id && index.is_invalid)
    }

    /// Returns whether `column` is an expression that only invalid indexes use, so that it may fail
    /// for an existing row.
    pub fn is_unchecked_expression(&self, column: ColumnIndex) -> bool {
        let has_column = |index: &IndexDef| index.columns.iter().any(|key| key.column == column);
        self.indexes.iter().any(|index| index.is_invalid && has_column(index))
            && self.columns[usize::from(column)].hidden
            && !self.valid_indexes().any(has_column)
    }

    /// Returns whether the table has the secondary index `id`.
    pub fn has_index(&self, id: IndexId) -> bool {
        self.indexes.iter().any(|index| index.id == id)
    }

    /// Returns whether replica sets store the relation, which is true of all but plain views.
    pub fn has_storage(&self) -> bool {
        self.view().is_none()
    }

    /// Returns whether `index` has every distribution column, so that rows with equal keys in it
    /// are in the same bucket.
    pub fn is_distribution_key_in(&self, index: &IndexDef) -> bool {
        let is_indexed = |column: &ColumnIndex| index.columns.iter().any(|c| c.column == *column);
        self.distribution_columns().iter().all(is_indexed)
    }

    /// Returns whether a write of a row may also write to other buckets, because the table has a
    /// [global index](crate::global_index).
    pub fn has_global_indexes(&self) -> bool {
        !self.global_indexes.is_empty()
    }

    /// Returns the global index that implements the index `id`, or `None` if that is local.
    pub fn global_index(&self, id: IndexId) -> Option<&GlobalIndex> {
        self.global_indexes.iter().find(|global| global.index() == id)
    }

    /// Returns the hidden tables of the global indexes.
    pub fn index_tables(&self) -> impl Iterator<Item = &TableRef> + Clone {
        self.global_indexes.iter().map(GlobalIndex::table)
    }

    /// Returns the table that this index table belongs to, or `None` for any other relation.
    pub fn indexed_table(&self) -> Option<TableId> {
        match self.kind {
            RelationKind::IndexTable { indexed_table } => Some(indexed_table),
            _ => None,
        }
    }

    /// Returns the distribution key if the user has declared it, and otherwise no columns.
    pub fn declared_distribution_key(&self) -> &[ColumnIndex] {
        if self.has_default_distribution_key { &[] } else { self.distribution_columns() }
    }

    /// Returns whether the table's rows are on disk, so that reading them may have to wait.
    #[inline]
    pub fn is_cold(&self) -> bool {
        self.engine == Engine::Vinyl
    }

    /// Returns whether every replica set stores a copy of the table.
    pub fn is_global(&self) -> bool {
        matches!(self.distribution, Distribution::Global)
    }

    /// Returns whether each replica lists the primary keys of all its buckets in one ordered
    /// structure. A global table has one bucket anyway, and no query asks for a range of hidden
    /// keys.
    pub fn has_key_directory(&self) -> bool {
        let is_hidden = |key: &ColumnIndex| self.columns[usize::from(*key)].hidden;
        !self.is_global()
            && self.indexed_table().is_none()
            && self.sequence().is_none()
            && !self.primary_key.iter().any(is_hidden)
    }

    /// Returns the columns whose hash determines a row's bucket. Empty for a global table.
    pub fn distribution_columns(&self) -> &[ColumnIndex] {
        match &self.distribution {
            Distribution::Global => &[],
            Distribution::Sharded { columns, .. } => columns,
        }
    }

    /// Returns the buckets over which the rows are sharded. Empty for a global table.
    #[inline]
    pub fn buckets(&self) -> TierBuckets {
        match &self.distribution {
            Distribution::Global => TierBuckets::default(),
            Distribution::Sharded { tier, .. } => tier.buckets,
        }
    }

    /// Returns whether the table is stored in the home of its database.
    pub fn is_at_home(&self) -> bool {
        matches!(&self.distribution, Distribution::Sharded { tier, .. } if tier.is_home)
    }
}
