//! The rules of DDL: which definitions a statement produces, and which errors it raises.
//!
//! A [`DdlRequest`] describes a statement in terms of names. The [`Resolver`] turns it into a
//! [`SchemaOp`], which has IDs and definitions and says what must happen to existing rows. Both
//! steps are pure functions of a catalog. A transaction applies the result to its private copy of
//! the catalog, and the ring applies it when the transaction commits.

mod alter;
mod attributes;
pub mod built_in_routines;
mod collations;
mod comments;
mod concurrent_indexes;
mod constraints;
mod cron;
mod databases;
mod definitions;
mod dependencies;
mod distribution;
mod domains;
mod drop;
mod event_triggers;
mod exclusions;
mod expiry;
mod extensions;
mod foreign_keys;
mod functions;
mod global_indexes;
mod guarded_keys;
pub mod import;
mod inlined_calls;
mod named_literals;
pub mod namespaces;
mod ownership;
pub mod partition_bounds;
mod partition_objects;
mod partition_request;
mod partition_tree;
mod partitions;
mod policies;
mod policy_request;
mod publications;
mod readers;
mod references;
mod relation_names;
mod replica_identity;
pub mod replication_request;
mod request;
mod resolve;
pub mod restore;
pub mod restore_tables;
pub mod sequences;
mod subscriptions;
mod table_builder;
mod tables;
mod template;
mod triggers;
mod type_dependents;
mod user_types;
mod views;

use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::limits::NAME_BYTES_MAX;
use basalt_base::{
    DatabaseId, NamespaceId, SqlError, SqlResult, SqlState, TableId, Wire, wire_enum, wire_struct,
};
use basalt_types::extension::ExtensionDef;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::{ColumnIndex, TableRef};
use basalt_types::user_type::TypeDef;
use bytes::Bytes;

use crate::databases::DatabaseDef;
use crate::event_triggers::EventTriggerDef;
use crate::plugins::PluginChange;
use crate::replication::ReplicationChange;
pub use attributes::{Attribute, AttributeChange};
pub use collations::CollationRequest;
pub use comments::{
    Comment, CommentRequest, CommentTarget, Comments, PG_AUTHID, PG_CLASS, PG_COLLATION,
    PG_CONSTRAINT, PG_DATABASE, PG_EVENT_TRIGGER, PG_EXTENSION, PG_NAMESPACE, PG_PROC,
    PG_PUBLICATION, PG_SUBSCRIPTION, PG_TYPE,
};
pub use concurrent_indexes::{IndexStage, lacking_column};
pub use constraints::{
    check_condition, column_dependents, dependent_generated_columns, generation_expr,
    literal_objects, named_constraints, remap_columns,
};
pub use databases::{DatabaseAction, DatabaseProperties, DatabaseRequest, NewDatabase};
pub use definitions::TreeKind;
pub use drop::needed_by_constraint;
pub(crate) use drop::{describe_policy, describe_relation, format_dependents, qualified_name};
pub use event_triggers::{EventTriggerChange, EventTriggerRequest};
pub use expiry::{depends_on_settings, expiry_expr, expiry_text, is_expiry_paused};
pub use extensions::{ExtensionRequest, PLPGSQL, undefined_extension};
pub use foreign_keys::check_truncated;
pub use functions::{Functions, bound_objects};
pub use guarded_keys::{add_guard, declared_expr, is_guarded, split_guard};
pub use inlined_calls::{copies_in, has_marked_call};
pub use named_literals::dependency_on_name;
pub use namespaces::{Namespace, Namespaces};
pub use partition_request::{PartitionAlterations, PartitionKeyRequest, PartitionRequest};
pub use partitions::descendants;
pub use policy_request::{PolicyChange, PolicyClauses};
pub use references::write_bindings;
pub use request::{
    AddedColumn, AlterSequenceRequest, AlterTableRequest, CheckRequest, ColumnSequence,
    ColumnTypeChange, ConstraintRequest, CreateDomainRequest, CreateIndexRequest,
    CreateSequenceRequest, CreateTableRequest, CreateViewRequest, DdlRequest, DistributionRequest,
    DomainAlteration, DropOptions, DropRequest, ForeignKeyRequest, IndexExpression,
    IndexKeyRequest, NamespaceAlteration, ObjectName, OwnedBy, TableAlteration, TriggerChange,
    TypeAlteration, UniqueRequest,
};
pub use resolve::{HIDDEN_KEY_COLUMN, Resolver, has_expression};
pub use tables::{Relation, Tables};
pub use user_types::Types;

/// The name of the default schema, which exists in every new database.
pub const PUBLIC_SCHEMA: &str = "public";
pub const INDEX_COLUMNS_MAX: usize = 32;
pub const INDEXES_MAX: usize = 128;
pub const TABLES_MAX: usize = 65_000;

/// One resolved change to the catalog, which refers to objects by ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaOp {
    CreateTable(TableRef),
    DropTable(TableId),
    /// Replaces a table's definition without touching its rows, for example to rename it, add an
    /// index or append a column.
    AlterTable(TableRef),
    /// Replaces a table's definition and gives it empty storage, which has the ID `storage` until
    /// the transaction commits.
    Truncate {
        table: TableRef,
        storage: TableId,
    },
    /// Replaces a table's definition after checking or rewriting its rows.
    Backfill(Box<BackfillSpec>),
    /// Applies several changes in order. Batches are never nested.
    Batch(SchemaBatch),
    /// Creates or updates a schema.
    PutNamespace(Namespace),
    /// Drops an empty schema.
    DropNamespace(NamespaceId),
    /// Creates or updates a type.
    PutType(Arc<TypeDef>),
    /// Drops the type with this OID.
    DropType(u32),
    /// Creates or updates a function.
    PutFunction(Arc<FunctionDef>),
    /// Drops the function with this OID.
    DropFunction(u32),
    /// Installs or updates an extension.
    PutExtension(ExtensionDef),
    /// Drops the extension with this OID.
    DropExtension(u32),
    /// Sets or removes a comment.
    PutComment(Comment),
    /// Stores or removes the definition of a plugin.
    ChangePlugin(PluginChange),
    /// Creates a database with copies of the objects of its template.
    CreateDatabase(Box<NewDatabase>),
    /// Replaces the definition of a database.
    AlterDatabase(DatabaseDef),
    /// Drops a database with its objects. It follows a `DropTable` for each of its stored tables.
    DropDatabase(DatabaseId),
    /// Stores or removes a publication or subscription.
    ChangeReplication(ReplicationChange),
    /// Creates or updates an event trigger.
    PutEventTrigger(EventTriggerDef),
    /// Drops the event trigger with this OID.
    DropEventTrigger(u32),
}

/// The members of a [`SchemaOp::Batch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaBatch(Vec<SchemaOp>);

/// The work on a table's existing rows that a new definition requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackfillSpec {
    /// The new definition, whose constraints the rows must satisfy.
    pub table: TableRef,
    /// The ID of the storage that receives the rewritten rows and replaces the table's at commit,
    /// or `None` if the rows are only checked.
    pub copy: Option<TableId>,
    /// One encoded expression over the old row for each column of the new row. Empty without a
    /// `copy`.
    pub columns: Vec<Bytes>,
    /// The columns of the new row that are filled from a new sequence instead of an expression.
    pub sequences: Vec<(ColumnIndex, TableId)>,
    /// The columns of the new row whose values are converted, so that the constraints
    /// on them must be validated again.
    pub converted: Vec<ColumnIndex>,
}

impl SchemaOp {
    /// Combines changes into one. Returns `None` if `ops` is empty.
    pub fn batch(mut ops: Vec<SchemaOp>) -> Option<SchemaOp> {
        if ops.len() > 1 { Some(SchemaOp::Batch(SchemaBatch(ops))) } else { ops.pop() }
    }

    /// Returns the table definition that this change installs in the catalog, if any.
    pub fn new_definition(&self) -> Option<&TableRef> {
        match self {
            SchemaOp::Backfill(spec) => Some(&spec.table),
            SchemaOp::CreateTable(table)
            | SchemaOp::AlterTable(table)
            | SchemaOp::Truncate { table, .. } => Some(table),
            _ => None,
        }
    }

    /// Calls `change` on every table definition that this change or its members install.
    fn change_definitions(&mut self, change: &impl Fn(&mut TableRef)) {
        match self {
            SchemaOp::Batch(batch) => {
                batch.0.iter_mut().for_each(|op| op.change_definitions(change))
            }
            SchemaOp::Backfill(spec) => change(&mut spec.table),
            SchemaOp::CreateTable(table)
            | SchemaOp::AlterTable(table)
            | SchemaOp::Truncate { table, .. } => change(table),
            _ => {}
        }
    }

    /// Returns the relation that this change creates, alters or drops, if any.
    pub fn relation(&self) -> Option<TableId> {
        match self {
            SchemaOp::DropTable(id) => Some(*id),
            op => op.new_definition().map(|table| table.id),
        }
    }

    /// Returns the database that this change creates, if any.
    pub fn new_database(&self) -> Option<&NewDatabase> {
        match self {
            SchemaOp::CreateDatabase(new) => Some(new),
            _ => None,
        }
    }

    /// Returns the ID of the new storage that this change gives its relation, if any.
    pub fn new_storage(&self) -> Option<TableId> {
        match self {
            SchemaOp::Truncate { storage, .. } => Some(*storage),
            SchemaOp::Backfill(spec) => spec.copy,
            _ => None,
        }
    }

    /// Returns the members of a batch, or this change alone if it is not a batch.
    pub fn ops(&self) -> &[SchemaOp] {
        match self {
            SchemaOp::Batch(batch) => &batch.0,
            one => std::slice::from_ref(one),
        }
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

/// The encoding tag of [`SchemaOp::Batch`].
const BATCH_TAG: u8 = 6;

/// Encodes each member as a byte string, so that the decoder can reject a nested batch before it
/// recurses.
impl Wire for SchemaBatch {
    fn write(&self, w: &mut Writer) {
        w.list(&self.0, |w, op| w.nested(|member| op.write(member)));
    }

    fn read(r: &mut Reader) -> CodecResult<SchemaBatch> {
        let member = |r: &mut Reader| {
            let bytes = r.bytes()?;
            if bytes.first() == Some(&BATCH_TAG) {
                return r.unknown_tag(BATCH_TAG);
            }
            let mut member = r.nested(bytes, "schema change");
            let op = SchemaOp::read(&mut member)?;
            member.finish().map(|()| op)
        };
        r.list(member).map(SchemaBatch)
    }
}

wire_enum!(SchemaOp {
    0 = CreateTable(table),
    1 = DropTable(id),
    2 = AlterTable(table),
    4 = Truncate { table, storage },
    6 = Batch(batch),
    7 = PutNamespace(namespace),
    8 = DropNamespace(id),
    10 = Backfill(spec),
    12 = PutType(def),
    13 = DropType(oid),
    16 = PutComment(comment),
    17 = PutFunction(def),
    18 = DropFunction(oid),
    50 = ChangePlugin(change),
    90 = CreateDatabase(new),
    91 = AlterDatabase(def),
    92 = DropDatabase(id),
    110 = PutExtension(def),
    111 = DropExtension(oid),
    190 = ChangeReplication(change),
    #[since(2)]
    200 = PutEventTrigger(def),
    #[since(2)]
    201 = DropEventTrigger(oid),
});
wire_struct!(BackfillSpec { table, copy, columns, sequences, converted });
