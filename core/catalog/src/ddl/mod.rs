//! Schema changes, which run one at a time using two-phase commit.
//!
//! ```text
//!  session            ring log                 each replica set's log          visible to queries
//!  CREATE TABLE t ──► Prepare v8 (t not operable)                              no
//!                               ──push──►      SchemaChange 7→8: create t      no
//!                     Commit v8 ◄─all ack──                                    yes, catalog 9
//!                  or Abort     ◄─rejected─    then SchemaChange ?→10: full schema
//! ```
//!
//! A shard advances from one *schema version* to the next through the [`SchemaChange`] entries in
//! its own log, so the meaning of a log entry never depends on how far the instance has applied the
//! ring's log. Each change names the version that it builds on. A shard at any other version,
//! because it is new or applied a change that was later aborted, receives [`SchemaOp::FullSchema`]
//! instead and drops every table not listed in it. Destructive changes (drop and truncate) cannot
//! be aborted once prepared, and no shard may reject them.
//!
//! A crash between any two steps leaves the pending change in the ring's state. The next leader's
//! governor pushes it again, which is idempotent: a shard acknowledges a version that it already
//! has.
//!
//! If a change must validate or rewrite existing rows ([`SchemaOp::Backfill`]), each replica set's
//! leader does that work before it appends the change. A change that needs a shadow copy of the
//! table or several commits ([`SchemaOp::Stages`]) runs as a sequence of pending changes:
//!
//! ```text
//!  ALTER TABLE t …   PrepareCopy ──► commit ──► Backfill: fill, validate, replace t ──► commit
//! ```
//! If rows may move to other replica sets, as with a new primary key, each replica set reads the
//! rows that it will own from all the others. The copies replace the table once all of them are
//! complete:
//!
//! ```text
//!  PrepareCopy ──► BlockWrites on t ──► Backfill: redistribute, validate ──► SwapInCopy
//! ```
//! Constraints that no replica set can validate alone are validated last; see [`GlobalValidation`].
//!
//! A [`DdlRequest`] describes a statement in terms of names. When the ring applies the request, the
//! [`Resolver`] turns it into IDs and definitions, which shards receive as a [`SchemaChange`].

mod alter;
mod comments;
mod constraints;
mod domains;
mod drop;
mod foreign_keys;
mod functions;
mod global_validation;
pub mod namespaces;
mod pending_drop;
mod relation_names;
mod request;
mod resolve;
pub mod sequences;
mod table_builder;
mod tables;
mod user_types;
mod views;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use basalt_base::codec::{CodecError, CodecResult, Reader, Writer};
use basalt_base::limits::NAME_BYTES_MAX;
use basalt_base::{
    CatalogVersion, ConstraintId, IndexId, LogIndex, NamespaceId, SqlError, SqlResult, SqlState,
    TableId, UserId, Wire, wire_struct,
};
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::{ColumnIndex, TableRef};
use basalt_types::user_type::TypeDef;
use bytes::Bytes;

pub use comments::{
    Comment, CommentRequest, CommentTarget, Comments, PG_AUTHID, PG_CLASS, PG_CONSTRAINT,
    PG_DATABASE, PG_EXTENSION, PG_NAMESPACE, PG_PROC, PG_TYPE,
};
pub use constraints::{
    check_condition, column_dependents, dependent_generated_columns, generation_expr,
    not_null_check, not_null_column, remap_columns,
};
pub use drop::needed_by_constraint;
pub use foreign_keys::check_truncated;
pub use functions::Functions;
pub use global_validation::GlobalValidation;
pub use namespaces::{Namespace, Namespaces};
pub use pending_drop::{DROPPED_PREFIX, can_defer_drop_column};
pub use request::{
    AddedColumn, AlterSequenceRequest, AlterTableRequest, CheckRequest, ColumnSequence,
    ColumnTypeChange, ConstraintRequest, CreateDomainRequest, CreateIndexRequest,
    CreateSequenceRequest, CreateTableRequest, CreateViewRequest, DdlRequest, DependentView,
    DistributionRequest, DomainAlteration, DropOptions, DropRequest, ForeignKeyRequest,
    IndexExpression, IndexKeyRequest, NamespaceAlteration, ObjectName, OwnedBy, TableAlteration,
    TypeAlteration, UniqueRequest,
};
pub use resolve::{Resolver, missing_distribution_column};
pub use tables::{Relation, Tables};
pub use user_types::Types;

/// The name of the default schema, which exists in every new cluster.
pub const PUBLIC_SCHEMA: &str = "public";
pub const INDEX_COLUMNS_MAX: usize = 32;
pub const INDEXES_MAX: usize = 128;
pub const TABLES_MAX: usize = 65_000;
/// The maximum number of schema changes queued after the one in progress.
pub const QUEUE_MAX: usize = 64;
/// The number of finished schema changes whose results are retained for sessions that poll late.
const FINISHED_MAX: usize = 128;

/// A resolved schema change, which refers to objects by ID. Both the catalog and each shard apply
/// it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaOp {
    CreateTable(TableRef),
    DropTable(TableId),
    /// Replaces a table's definition without touching its rows, for example to rename it, drop an
    /// index or append a column.
    AlterTable(TableRef),
    /// Replaces a table's definition and builds the given index of it. A shard rejects the change
    /// with 23505 if it finds duplicates in a unique index.
    CreateIndex {
        table: TableRef,
        index: IndexId,
    },
    Truncate(TableId),
    /// Synchronizes a shard to exactly these tables: drops all others, creates missing ones and
    /// updates changed definitions.
    FullSchema(Vec<TableRef>),
    /// Applies several changes atomically and in order. Batches are never nested.
    Batch(Vec<SchemaOp>),
    /// Creates or updates a schema. Affects only the catalog.
    PutNamespace(Namespace),
    /// Drops an empty schema. Affects only the catalog.
    DropNamespace(NamespaceId),
    /// Creates or updates a type. Affects only the catalog.
    PutType(Arc<TypeDef>),
    /// Drops the type with this OID. Affects only the catalog.
    DropType(u32),
    /// Creates or updates a function. Affects only the catalog.
    PutFunction(Arc<FunctionDef>),
    /// Drops the function with this OID. Affects only the catalog.
    DropFunction(u32),
    /// Sets or removes a comment. Affects only the catalog.
    PutComment(Comment),
    /// Creates the shadow copy (an empty table that will receive a table's rewritten rows) and the
    /// sequences for a following [`SchemaOp::Backfill`]. They exist only on the shards and not yet
    /// in the catalog.
    PrepareCopy(Vec<TableRef>),
    /// Blocks writes to the table until [`SchemaOp::SwapInCopy`] is applied or the schema change is
    /// aborted.
    BlockWrites(TableId),
    /// Completes a table rewrite: installs the new definition and replaces the table's rows with
    /// the rewritten rows in its shadow copy.
    SwapInCopy {
        table: TableRef,
        copy: TableId,
    },
    /// Installs a new definition that requires validating or rewriting existing rows. The shard's
    /// leader does that work before it appends the change, and may reject the change.
    Backfill(Box<BackfillSpec>),
    /// Validates constraints across replica sets, and is a no-op on a shard. Once every shard has
    /// applied it, the ring leader scans the rows of all replica sets. The constraints are already
    /// enforced for new writes. If an existing row violates one, the change is aborted and the new
    /// constraints are dropped.
    ValidateGlobally(Box<GlobalValidation>),
    /// Runs changes sequentially, committing each before the next begins. If one is rejected, the
    /// earlier ones remain in effect. This variant is never nested and never appears in a shard's
    /// log.
    Stages(Vec<SchemaOp>),
}

/// Describes how a table's existing rows are validated or rewritten for a new definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackfillSpec {
    /// The new definition, whose constraints the rows must satisfy.
    pub table: TableRef,
    /// The shadow copy that receives the rewritten rows and then replaces the table, or `None` if
    /// the rows are only validated.
    pub copy: Option<TableId>,
    /// One encoded expression over the old row for each column of the new row.
    pub columns: Vec<Bytes>,
    /// The columns of the new row that are filled from a prepared sequence instead of an
    /// expression.
    pub sequences: Vec<(ColumnIndex, TableId)>,
    /// The foreign keys to validate, because existing rows have not been checked against them.
    pub foreign_keys: Vec<ConstraintId>,
    /// Whether the backfill only fills the shadow copy, and a separate [`SchemaOp::SwapInCopy`]
    /// later replaces the table with it. If one replica set then rejects the backfill, all the
    /// others still have their original rows.
    pub is_staged: bool,
    /// Whether the rewrite may move rows to other replica sets. If so, each replica set scans the
    /// rows of all replica sets to fill its shadow copy of the table.
    pub redistributes: bool,
}

impl SchemaOp {
    /// Combines changes into one atomic change. Returns `None` if `ops` is empty.
    pub fn batch(mut ops: Vec<SchemaOp>) -> Option<SchemaOp> {
        if ops.len() > 1 { Some(SchemaOp::Batch(ops)) } else { ops.pop() }
    }

    /// Returns the table definition that this change installs in the catalog, if any.
    pub fn new_definition(&self) -> Option<&TableRef> {
        match self {
            SchemaOp::Backfill(change) if !change.is_staged => Some(&change.table),
            SchemaOp::SwapInCopy { table, .. }
            | SchemaOp::CreateTable(table)
            | SchemaOp::AlterTable(table)
            | SchemaOp::CreateIndex { table, .. } => Some(table),
            _ => None,
        }
    }

    /// Returns the table whose rows this change drops, truncates or rewrites, if any.
    pub fn replaces_rows(&self) -> Option<TableId> {
        match self {
            SchemaOp::DropTable(table) | SchemaOp::Truncate(table) => Some(*table),
            SchemaOp::Backfill(change) => change.copy.map(|_| change.table.id),
            _ => None,
        }
    }

    /// Returns the members of a batch, or this change alone if it is not a batch.
    pub fn ops(&self) -> &[SchemaOp] {
        match self {
            SchemaOp::Batch(ops) => ops,
            one => std::slice::from_ref(one),
        }
    }

    /// Returns the backfill that must complete before this change can be appended to a shard's log,
    /// if any.
    pub fn backfill(&self) -> Option<&BackfillSpec> {
        self.ops().iter().find_map(|op| match op {
            SchemaOp::Backfill(change) => Some(&**change),
            _ => None,
        })
    }

    /// Returns whether this change contains a [`SchemaOp::BlockWrites`].
    pub fn blocks_writes(&self) -> bool {
        self.ops().iter().any(|op| matches!(op, SchemaOp::BlockWrites(_)))
    }

    /// Returns whether shards have any work to do for this change, as opposed to only the catalog.
    pub fn affects_shards(&self) -> bool {
        let is_for_catalog = |op: &SchemaOp| {
            matches!(
                op,
                SchemaOp::PutNamespace(_)
                    | SchemaOp::DropNamespace(_)
                    | SchemaOp::PutType(_)
                    | SchemaOp::DropType(_)
                    | SchemaOp::PutFunction(_)
                    | SchemaOp::DropFunction(_)
                    | SchemaOp::PutComment(_)
            )
        };
        !self.ops().iter().all(is_for_catalog)
    }

    /// Returns whether this change drops or truncates a table.
    fn is_destructive(&self) -> bool {
        let loses = |op: &SchemaOp| matches!(op, SchemaOp::DropTable(_) | SchemaOp::Truncate(_));
        self.ops().iter().any(loses)
    }
}

/// A shard log entry that advances the shard from schema version `previous` to `version`.
///
/// A shard applies the entry if it is at version `previous`, or if the entry is a
/// [`SchemaOp::FullSchema`] newer than the shard's version. Otherwise the entry was superseded
/// while in flight and has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaChange {
    /// The version that the shard must be at. A [`SchemaOp::FullSchema`] applies to any older
    /// version.
    pub previous: CatalogVersion,
    pub version: CatalogVersion,
    pub op: SchemaOp,
}

/// The format version of a [`SchemaChange`] in a shard's log.
const SCHEMA_CHANGE_FORMAT: u8 = 1;

impl SchemaChange {
    /// Encodes the change as a format version byte followed by its fields.
    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.u8(SCHEMA_CHANGE_FORMAT);
        self.write(&mut w);
        w.into_vec()
    }

    pub fn decode(bytes: bytes::Bytes) -> CodecResult<SchemaChange> {
        let mut r = Reader::new(bytes, "schema change");
        let version = r.u8()?;
        if version > SCHEMA_CHANGE_FORMAT {
            return Err(CodecError::NewerVersion {
                subject: "schema change",
                version: version.into(),
            });
        }
        let change = SchemaChange::read(&mut r)?;
        r.finish()?;
        Ok(change)
    }
}

/// The schema change in progress: prepared in the ring's log, but not yet committed or aborted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingDdl {
    /// The log index of the request's ring entry, which the session uses to wait for the result.
    pub ticket: LogIndex,
    pub requester: UserId,
    pub change: SchemaChange,
    /// The remaining stages, in order. The first one starts when this change commits.
    pub next_stages: Vec<SchemaOp>,
    /// The notices to send to the client when the change completes.
    pub notices: Vec<SqlError>,
}

impl PendingDdl {
    /// Returns whether the change can still be aborted on every shard, which is the case unless it
    /// drops or truncates a table.
    pub fn can_abort(&self) -> bool {
        !self.change.op.is_destructive()
    }
}

/// A schema change that is queued until the earlier ones finish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedDdl {
    pub ticket: LogIndex,
    pub requester: UserId,
    pub request: DdlRequest,
}

/// The outcome of a schema change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DdlResult {
    /// The change succeeded. The notices report cascaded drops or explain why the statement
    /// was a no-op.
    Done(Vec<SqlError>),
    Failed(SqlError),
}

/// The status of a schema change, as reported to the session that requested it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DdlStatus {
    Waiting,
    InProgress,
    Finished(DdlResult),
    /// No schema change is tracked for the requested ring entry, because the entry succeeded or
    /// failed immediately when it was applied.
    Decided,
    /// The result is unknown because it may have been evicted from the bounded list of finished
    /// changes.
    Expired,
}

/// The ring's schema change state: the change in progress, the queue and recent results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DdlState {
    pub pending: Option<PendingDdl>,
    /// The queued changes, oldest first. Holds at most [`QUEUE_MAX`].
    pub queue: VecDeque<QueuedDdl>,
    /// The results of recent changes by ticket, oldest first. Holds at most [`FINISHED_MAX`].
    finished: VecDeque<(LogIndex, DdlResult)>,
}

impl DdlState {
    fn may_have_expired(&self, ticket: LogIndex) -> bool {
        let is_full = self.finished.len() >= FINISHED_MAX;
        is_full && self.finished.front().is_some_and(|(oldest, _)| ticket < *oldest)
    }

    /// Returns the status of the schema change that was requested at log index `ticket`.
    pub fn status(&self, ticket: LogIndex) -> DdlStatus {
        if self.pending.as_ref().is_some_and(|p| p.ticket == ticket) {
            return DdlStatus::InProgress;
        }
        if self.queue.iter().any(|q| q.ticket == ticket) {
            return DdlStatus::Waiting;
        }
        match self.finished.iter().find(|(t, _)| *t == ticket) {
            Some((_, result)) => DdlStatus::Finished(result.clone()),
            None if self.may_have_expired(ticket) => DdlStatus::Expired,
            None => DdlStatus::Decided,
        }
    }

    /// Appends a change to the queue. Fails with 53400 if the queue is full.
    pub fn enqueue(&mut self, ddl: QueuedDdl) -> SqlResult<()> {
        if self.queue.len() >= QUEUE_MAX {
            return Err(SqlError::new(
                SqlState::ConfigurationLimitExceeded,
                format!("{QUEUE_MAX} schema changes are already queued"),
            )
            .with_hint("Retry after some of them have finished."));
        }
        self.queue.push_back(ddl);
        Ok(())
    }

    pub fn finish(&mut self, ticket: LogIndex, result: DdlResult) {
        while self.finished.len() >= FINISHED_MAX {
            self.finished.pop_front();
        }
        self.finished.push_back((ticket, result));
    }
}

/// Rejects an identifier that is empty or longer than PostgreSQL's limit of 63 bytes.
pub fn check_name(name: &str) -> SqlResult<()> {
    if name.is_empty() {
        return Err(SqlError::new(SqlState::SyntaxError, "zero-length delimited identifier"));
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(SqlError::new(
            SqlState::NameTooLong,
            format!("name \"{name}\" is longer than {NAME_BYTES_MAX} bytes"),
        ));
    }
    Ok(())
}

/// Formats a short summary for logs and `_pico_property`.
impl fmt::Display for SchemaOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaOp::CreateTable(table) => write!(f, "create table {}", table.name),
            SchemaOp::DropTable(id) => write!(f, "drop table {id}"),
            SchemaOp::AlterTable(table) => write!(f, "alter table {}", table.name),
            SchemaOp::CreateIndex { table, index } => {
                write!(f, "create index {index} of {}", table.name)
            }
            SchemaOp::Truncate(id) => write!(f, "truncate {id}"),
            SchemaOp::FullSchema(tables) => {
                let names: Vec<&str> = tables.iter().map(|t| t.name.as_str()).collect();
                write!(f, "full schema: {}", names.join(" "))
            }
            SchemaOp::Batch(ops) => {
                let ops: Vec<String> = ops.iter().map(SchemaOp::to_string).collect();
                f.write_str(&ops.join(", "))
            }
            SchemaOp::PutNamespace(namespace) => write!(f, "schema {}", namespace.name),
            SchemaOp::DropNamespace(id) => write!(f, "drop schema {id}"),
            SchemaOp::PutType(def) => write!(f, "type {}", def.name()),
            SchemaOp::DropType(oid) => write!(f, "drop type {oid}"),
            SchemaOp::PutFunction(def) => write!(f, "function {}", def.name),
            SchemaOp::DropFunction(oid) => write!(f, "drop function {oid}"),
            SchemaOp::PutComment(comment) => write!(f, "comment on {}", comment.oid),
            SchemaOp::PrepareCopy(tables) => write!(f, "prepare {} tables", tables.len()),
            SchemaOp::Backfill(change) => write!(f, "backfill {}", change.table.name),
            SchemaOp::BlockWrites(id) => write!(f, "block writes to table {id}"),
            SchemaOp::SwapInCopy { table, .. } => {
                write!(f, "swap in rewritten table {}", table.name)
            }
            SchemaOp::ValidateGlobally(check) => {
                write!(f, "validate constraints of table {}", check.table)
            }
            SchemaOp::Stages(stages) => write!(f, "{} changes", stages.len()),
        }
    }
}

impl Wire for SchemaOp {
    fn write(&self, w: &mut Writer) {
        let mut tag = |tag: u8| w.u8(tag);
        match self {
            SchemaOp::CreateTable(table) => {
                tag(0);
                table.write(w);
            }
            SchemaOp::DropTable(id) => {
                tag(1);
                id.write(w);
            }
            SchemaOp::AlterTable(table) => {
                tag(2);
                table.write(w);
            }
            SchemaOp::CreateIndex { table, index } => {
                tag(3);
                table.write(w);
                index.write(w);
            }
            SchemaOp::Truncate(id) => {
                tag(4);
                id.write(w);
            }
            SchemaOp::FullSchema(tables) => {
                tag(5);
                tables.write(w);
            }
            SchemaOp::Batch(ops) => {
                tag(BATCH_TAG);
                ops.write(w);
            }
            SchemaOp::PutNamespace(namespace) => {
                tag(7);
                namespace.write(w);
            }
            SchemaOp::DropNamespace(id) => {
                tag(8);
                id.write(w);
            }
            SchemaOp::PrepareCopy(tables) => {
                tag(9);
                tables.write(w);
            }
            SchemaOp::Backfill(change) => {
                tag(10);
                change.write(w);
            }
            SchemaOp::PutType(def) => {
                tag(12);
                def.write(w);
            }
            SchemaOp::DropType(oid) => {
                tag(13);
                oid.write(w);
            }
            SchemaOp::BlockWrites(id) => {
                tag(14);
                id.write(w);
            }
            SchemaOp::SwapInCopy { table, copy } => {
                tag(15);
                table.write(w);
                copy.write(w);
            }
            SchemaOp::PutComment(comment) => {
                tag(16);
                comment.write(w);
            }
            SchemaOp::PutFunction(def) => {
                tag(17);
                def.write(w);
            }
            SchemaOp::DropFunction(oid) => {
                tag(18);
                oid.write(w);
            }
            SchemaOp::ValidateGlobally(check) => {
                tag(19);
                check.write(w);
            }
            SchemaOp::Stages(stages) => {
                tag(STAGES_TAG);
                stages.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        match r.u8()? {
            BATCH_TAG => Ok(SchemaOp::Batch(r.list(|r| {
                let tag = r.u8()?;
                SchemaOp::read_one(tag, r)
            })?)),
            tag => SchemaOp::read_one(tag, r),
        }
    }
}

/// The encoding tag of [`SchemaOp::Batch`].
const BATCH_TAG: u8 = 6;
/// The encoding tag of [`SchemaOp::Stages`]. The decoder does not accept it.
const STAGES_TAG: u8 = 11;

impl SchemaOp {
    /// Decodes a schema change whose variant `tag` has already been read from `r`. Rejects a batch,
    /// because batches are never nested.
    fn read_one(tag: u8, r: &mut Reader) -> CodecResult<Self> {
        Ok(match tag {
            0 => SchemaOp::CreateTable(Wire::read(r)?),
            1 => SchemaOp::DropTable(Wire::read(r)?),
            2 => SchemaOp::AlterTable(Wire::read(r)?),
            3 => SchemaOp::CreateIndex { table: Wire::read(r)?, index: Wire::read(r)? },
            4 => SchemaOp::Truncate(Wire::read(r)?),
            5 => SchemaOp::FullSchema(Wire::read(r)?),
            7 => SchemaOp::PutNamespace(Wire::read(r)?),
            8 => SchemaOp::DropNamespace(Wire::read(r)?),
            9 => SchemaOp::PrepareCopy(Wire::read(r)?),
            10 => SchemaOp::Backfill(Wire::read(r)?),
            12 => SchemaOp::PutType(Wire::read(r)?),
            13 => SchemaOp::DropType(Wire::read(r)?),
            14 => SchemaOp::BlockWrites(Wire::read(r)?),
            15 => SchemaOp::SwapInCopy { table: Wire::read(r)?, copy: Wire::read(r)? },
            16 => SchemaOp::PutComment(Wire::read(r)?),
            17 => SchemaOp::PutFunction(Wire::read(r)?),
            18 => SchemaOp::DropFunction(Wire::read(r)?),
            19 => SchemaOp::ValidateGlobally(Wire::read(r)?),
            tag => return r.unknown_tag(tag),
        })
    }
}

impl Wire for DdlResult {
    fn write(&self, w: &mut Writer) {
        match self {
            DdlResult::Done(notices) => {
                w.u8(0);
                notices.write(w);
            }
            DdlResult::Failed(error) => {
                w.u8(1);
                error.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        match r.u8()? {
            0 => Ok(DdlResult::Done(Wire::read(r)?)),
            1 => Ok(DdlResult::Failed(Wire::read(r)?)),
            tag => r.unknown_tag(tag),
        }
    }
}

wire_struct!(SchemaChange { previous, version, op });
wire_struct!(PendingDdl { ticket, requester, change, next_stages, notices });
wire_struct!(BackfillSpec {
    table,
    copy,
    columns,
    sequences,
    foreign_keys,
    is_staged,
    redistributes
});
wire_struct!(QueuedDdl { ticket, requester, request });
wire_struct!(DdlState { pending, queue, finished });
