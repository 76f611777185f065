//! Schema changes, in two phases, one at a time.
//!
//! ```text
//!  session            ring log               each replica set's own log        visible to queries
//!  CREATE TABLE t ──► Prepare v8  (t not operable)                             no
//!                                ──push──►   SchemaChange 7→8: create t        no
//!                     Commit v8  ◄─ack all─                                    yes, catalog 9
//!                  or Abort      ◄─refused─  then SchemaChange ?→10: the tables there are
//! ```
//!
//! A shard moves from one *schema version* to the next by the [`SchemaChange`]s in its own log, so
//! what a log entry means never depends on when the ring was heard. A change names the version it
//! builds on; a shard that is elsewhere (new, or left behind by an abort) gets
//! [`SchemaOp::Everything`] instead and drops what is not in it. Changes that lose data (drop,
//! truncate) cannot be aborted once prepared, and no shard may refuse them.
//!
//! A crash between any two steps leaves the pending change in the ring's state; the next leader's
//! governor pushes it again, and shards answer a version they already have with its ack.
//!
//! A change that the rows must be made fit for ([`SchemaOp::ChangeRows`]) is carried out by each replica set's leader
//! before it appends the change. If it needs a new copy of the rows, or several commits ([`SchemaOp::Stages`]), the
//! steps are pending changes one after the other:
//!
//! ```text
//!  ALTER TABLE t …    Prepare the copy ──► commit ──► ChangeRows: fill it, check, replace t ──► commit
//! ```
//! Where rows may have to go to other replica sets, as under a new primary key, each replica set gathers from all others
//! what belongs to it, and the copies take their places when all are complete:
//!
//! ```text
//!  Prepare the copy ──► Close t to writers ──► ChangeRows: gather into the copy, check ──► TakeCopy
//! ```
//! What no replica set can judge alone is judged at the end: see [`row_check`].
//!
//! [`request`] is what a statement asks for, in names; [`resolve`] turns it into ids and definitions,
//! when the ring applies it; [`SchemaChange`] is what shards are told.

mod alter;
mod comments;
mod constraints;
mod domains;
mod drop;
mod foreign_keys;
mod functions;
mod global_validation;
mod names;
pub mod namespaces;
mod pending_drop;
mod request;
mod resolve;
pub mod sequences;
mod table_builder;
mod tables;
mod types;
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
    Comment, CommentRequest, Commented, Comments, PG_AUTHID, PG_CLASS, PG_CONSTRAINT, PG_DATABASE,
    PG_EXTENSION, PG_NAMESPACE, PG_PROC, PG_TYPE,
};
pub use constraints::{
    condition_of, generated_from, generation_of, not_null_check, not_null_column, parts_of_column,
    with_columns,
};
pub use drop::needed_by_constraint;
pub use foreign_keys::check_truncated;
pub use functions::Functions;
pub use global_validation::RowCheck;
pub use namespaces::{Namespace, Namespaces};
pub use pending_drop::{DROPPED_PREFIX, can_set_aside};
pub use request::{
    AddedColumn, AlterSequenceRequest, AlterTableRequest, CheckRequest, ColumnSequence,
    ConstraintRequest, CreateDomainRequest, CreateIndexRequest, CreateSequenceRequest,
    CreateTableRequest, CreateViewRequest, DdlRequest, DistributionRequest, DomainAlteration,
    DropRequest, ForeignKeyRequest, IndexExpression, IndexKeyRequest, NamespaceAlteration, NewType,
    ObjectName, OwnedBy, TableAlteration, TypeAlteration, UniqueRequest, ViewAfter,
};
pub use resolve::Resolver;
pub use tables::{Relation, Tables};
pub use types::Types;

/// The schema that is there from the start.
pub const PUBLIC_SCHEMA: &str = "public";
pub const INDEX_COLUMNS_MAX: usize = 32;
pub const INDEXES_MAX: usize = 128;
pub const TABLES_MAX: usize = 65_000;
/// Schema changes waiting for the one in progress.
pub const QUEUE_MAX: usize = 64;
/// Finished schema changes whose result is remembered for sessions that ask late.
const FINISHED_MAX: usize = 128;

/// A change of definitions, with ids: what the catalog takes over, and what a shard does to its tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaOp {
    CreateTable(TableRef),
    DropTable(TableId),
    /// The same rows under a new definition: renamed, without an index, or with a column added at the end.
    AlterTable(TableRef),
    /// Build the named index of this new definition. The shard may refuse: 23505.
    CreateIndex {
        table: TableRef,
        index: IndexId,
    },
    Truncate(TableId),
    /// Exactly these tables: drop others, create missing ones, take over changed definitions.
    Everything(Vec<TableRef>),
    /// In this order, all or none; never nested.
    Several(Vec<SchemaOp>),
    /// A new schema, or the changed definition of one; nothing to a shard.
    PutNamespace(Namespace),
    /// Of a schema with nothing in it; nothing to a shard.
    DropNamespace(NamespaceId),
    /// A new type, or the changed definition of one; nothing to a shard.
    PutType(Arc<TypeDef>),
    /// By its oid; nothing to a shard.
    DropType(u32),
    /// A new function, or the changed definition of one; nothing to a shard.
    PutFunction(Arc<FunctionDef>),
    /// By its oid; nothing to a shard.
    DropFunction(u32),
    /// Nothing to a shard.
    PutComment(Comment),
    /// Tables that the next change fills. No catalog has them yet.
    Prepare(Vec<TableRef>),
    /// Nobody writes to the table until it [takes its copy](SchemaOp::TakeCopy), or the change is given up.
    Close(TableId),
    /// The table gets this definition, and the rows of the prepared one in the place of its own.
    TakeCopy {
        table: TableRef,
        copy: TableId,
    },
    /// A new definition that the rows have to be made fit for. The leader does it before it appends the change, and may
    /// refuse.
    ChangeRows(Box<RowChange>),
    /// Nothing to a shard: once all have it, the ring's leader looks at the rows of all replica sets. If they do not satisfy
    /// these constraints, which are in force already, the change is aborted, and the constraints go.
    CheckRows(Box<RowCheck>),
    /// Changes of which each is in force before the next begins. If one is refused, those before it stay. Never in a
    /// shard's log, and never nested.
    Stages(Vec<SchemaOp>),
}

/// What becomes of a table's rows with a new definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    /// The new definition. The rows have to satisfy its constraints.
    pub table: TableRef,
    /// The prepared table that gets the new rows, to take the place of the old ones; `None`: they stay as they are.
    pub copy: Option<TableId>,
    /// The columns of a new row, encoded expressions over an old one.
    pub columns: Vec<Bytes>,
    /// Columns that prepared sequences number instead.
    pub sequences: Vec<(ColumnIndex, TableId)>,
    /// Foreign keys that nobody has observed so far.
    pub foreign_keys: Vec<ConstraintId>,
    /// The copy is only filled, and takes the place of the rows by a change of its own: where one replica set refuses
    /// to fill its copy, all others still have their rows as they were.
    pub is_staged: bool,
    /// Whether rows may belong to other replica sets from now on. Then the copy is filled from all of them.
    pub gathers: bool,
}

impl SchemaOp {
    /// One change of these; `None` for none.
    pub fn of(mut ops: Vec<SchemaOp>) -> Option<SchemaOp> {
        if ops.len() > 1 { Some(SchemaOp::Several(ops)) } else { ops.pop() }
    }

    /// The definition that the catalog has of a table from this change on.
    pub fn puts_table(&self) -> Option<&TableRef> {
        match self {
            SchemaOp::ChangeRows(change) if !change.is_staged => Some(&change.table),
            SchemaOp::TakeCopy { table, .. }
            | SchemaOp::CreateTable(table)
            | SchemaOp::AlterTable(table)
            | SchemaOp::CreateIndex { table, .. } => Some(table),
            _ => None,
        }
    }

    /// The table whose rows it removes, or puts others in the place of.
    pub fn replaces_rows(&self) -> Option<TableId> {
        match self {
            SchemaOp::DropTable(table) | SchemaOp::Truncate(table) => Some(*table),
            SchemaOp::ChangeRows(change) => change.copy.map(|_| change.table.id),
            _ => None,
        }
    }

    /// The changes it consists of.
    pub fn each(&self) -> &[SchemaOp] {
        match self {
            SchemaOp::Several(ops) => ops,
            one => std::slice::from_ref(one),
        }
    }

    /// What has to be done to rows before it can be appended.
    pub fn row_change(&self) -> Option<&RowChange> {
        self.each().iter().find_map(|op| match op {
            SchemaOp::ChangeRows(change) => Some(&**change),
            _ => None,
        })
    }

    /// Whether a table is [closed to writers](SchemaOp::Close).
    pub fn closes_table(&self) -> bool {
        self.each().iter().any(|op| matches!(op, SchemaOp::Close(_)))
    }

    /// Whether shards have anything to do.
    pub fn concerns_shards(&self) -> bool {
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
        !self.each().iter().all(is_for_catalog)
    }

    /// Whether rows go with it.
    fn loses_rows(&self) -> bool {
        let loses = |op: &SchemaOp| matches!(op, SchemaOp::DropTable(_) | SchemaOp::Truncate(_));
        self.each().iter().any(loses)
    }
}

/// One step of a shard from schema version `previous` to `version`.
///
/// A shard makes it if it is at `previous`, or if it is [`SchemaOp::Everything`] and newer than what
/// the shard has. Otherwise the entry changes nothing: it was superseded while under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaChange {
    /// The version the shard must be at; any older one for [`SchemaOp::Everything`].
    pub previous: CatalogVersion,
    pub version: CatalogVersion,
    pub op: SchemaOp,
}

/// Format of [`SchemaChange`] in a shard's log.
const SCHEMA_CHANGE_FORMAT: u8 = 1;

impl SchemaChange {
    /// Format byte, then the fields.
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
                what: "schema change",
                version: version.into(),
            });
        }
        let change = SchemaChange::read(&mut r)?;
        r.finish()?;
        Ok(change)
    }
}

/// The schema change in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingDdl {
    /// Log index of its Prepare entry: what its session waits for.
    pub ticket: LogIndex,
    pub by: UserId,
    pub change: SchemaChange,
    /// What follows when this is in force, first one first.
    pub next: Vec<SchemaOp>,
    /// What its client is told when it is done.
    pub notices: Vec<SqlError>,
}

impl PendingDdl {
    /// Whether an abort can still undo it on every shard.
    pub fn can_abort(&self) -> bool {
        !self.change.op.loses_rows()
    }
}

/// A schema change waiting for its turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedDdl {
    pub ticket: LogIndex,
    pub by: UserId,
    pub request: DdlRequest,
}

/// How a schema change ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DdlResult {
    /// With notices for the client: what else was dropped, or why there was nothing to do.
    Done(Vec<SqlError>),
    Failed(SqlError),
}

/// What a session learns about its schema change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DdlStatus {
    Waiting,
    InProgress,
    Finished(DdlResult),
    /// No change that takes time: it was decided when its entry was applied.
    Decided,
    /// It ended too long ago: nobody remembers how.
    Forgotten,
}

/// The one in progress, those waiting, and how the last ones ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DdlState {
    pub pending: Option<PendingDdl>,
    /// Oldest first; at most [`QUEUE_MAX`].
    pub queue: VecDeque<QueuedDdl>,
    /// Oldest first; at most [`FINISHED_MAX`].
    finished: VecDeque<(LogIndex, DdlResult)>,
}

impl DdlState {
    fn may_have_forgotten(&self, ticket: LogIndex) -> bool {
        let is_full = self.finished.len() >= FINISHED_MAX;
        is_full && self.finished.front().is_some_and(|(oldest, _)| ticket < *oldest)
    }

    /// Where the schema change with this ticket stands.
    pub fn status(&self, ticket: LogIndex) -> DdlStatus {
        if self.pending.as_ref().is_some_and(|p| p.ticket == ticket) {
            return DdlStatus::InProgress;
        }
        if self.queue.iter().any(|q| q.ticket == ticket) {
            return DdlStatus::Waiting;
        }
        match self.finished.iter().find(|(t, _)| *t == ticket) {
            Some((_, result)) => DdlStatus::Finished(result.clone()),
            None if self.may_have_forgotten(ticket) => DdlStatus::Forgotten,
            None => DdlStatus::Decided,
        }
    }

    /// Puts a change at the end of the queue, or refuses with 53400.
    pub fn enqueue(&mut self, ddl: QueuedDdl) -> SqlResult<()> {
        if self.queue.len() >= QUEUE_MAX {
            return Err(SqlError::new(
                SqlState::ConfigurationLimitExceeded,
                format!("{QUEUE_MAX} schema changes are waiting already"),
            )
            .with_hint("Retry when some of them are done."));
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

/// Refuses an empty name and one longer than PostgreSQL keeps.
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

/// In a few words, for logs and `_pico_property`.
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
            SchemaOp::Everything(tables) => {
                let names: Vec<&str> = tables.iter().map(|t| t.name.as_str()).collect();
                write!(f, "everything: {}", names.join(" "))
            }
            SchemaOp::Several(ops) => {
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
            SchemaOp::Prepare(tables) => write!(f, "prepare {} tables", tables.len()),
            SchemaOp::ChangeRows(change) => write!(f, "change the rows of {}", change.table.name),
            SchemaOp::Close(id) => write!(f, "close table {id} to writers"),
            SchemaOp::TakeCopy { table, .. } => write!(f, "replace the rows of {}", table.name),
            SchemaOp::CheckRows(check) => write!(f, "check the rows of table {}", check.table),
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
            SchemaOp::Everything(tables) => {
                tag(5);
                tables.write(w);
            }
            SchemaOp::Several(ops) => {
                tag(SEVERAL);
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
            SchemaOp::Prepare(tables) => {
                tag(9);
                tables.write(w);
            }
            SchemaOp::ChangeRows(change) => {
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
            SchemaOp::Close(id) => {
                tag(14);
                id.write(w);
            }
            SchemaOp::TakeCopy { table, copy } => {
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
            SchemaOp::CheckRows(check) => {
                tag(19);
                check.write(w);
            }
            SchemaOp::Stages(stages) => {
                tag(STAGES);
                stages.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        match r.u8()? {
            SEVERAL => Ok(SchemaOp::Several(r.list(|r| {
                let tag = r.u8()?;
                SchemaOp::read_one(tag, r)
            })?)),
            tag => SchemaOp::read_one(tag, r),
        }
    }
}

/// The tag of [`SchemaOp::Several`].
const SEVERAL: u8 = 6;
/// The tag of [`SchemaOp::Stages`], which nobody reads.
const STAGES: u8 = 11;

impl SchemaOp {
    /// Never several: what is read is not nested.
    fn read_one(tag: u8, r: &mut Reader) -> CodecResult<Self> {
        Ok(match tag {
            0 => SchemaOp::CreateTable(Wire::read(r)?),
            1 => SchemaOp::DropTable(Wire::read(r)?),
            2 => SchemaOp::AlterTable(Wire::read(r)?),
            3 => SchemaOp::CreateIndex { table: Wire::read(r)?, index: Wire::read(r)? },
            4 => SchemaOp::Truncate(Wire::read(r)?),
            5 => SchemaOp::Everything(Wire::read(r)?),
            7 => SchemaOp::PutNamespace(Wire::read(r)?),
            8 => SchemaOp::DropNamespace(Wire::read(r)?),
            9 => SchemaOp::Prepare(Wire::read(r)?),
            10 => SchemaOp::ChangeRows(Wire::read(r)?),
            12 => SchemaOp::PutType(Wire::read(r)?),
            13 => SchemaOp::DropType(Wire::read(r)?),
            14 => SchemaOp::Close(Wire::read(r)?),
            15 => SchemaOp::TakeCopy { table: Wire::read(r)?, copy: Wire::read(r)? },
            16 => SchemaOp::PutComment(Wire::read(r)?),
            17 => SchemaOp::PutFunction(Wire::read(r)?),
            18 => SchemaOp::DropFunction(Wire::read(r)?),
            19 => SchemaOp::CheckRows(Wire::read(r)?),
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
wire_struct!(PendingDdl { ticket, by, change, next, notices });
wire_struct!(RowChange { table, copy, columns, sequences, foreign_keys, is_staged, gathers });
wire_struct!(QueuedDdl { ticket, by, request });
wire_struct!(DdlState { pending, queue, finished });
