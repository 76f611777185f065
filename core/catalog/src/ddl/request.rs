//! DDL requests: statements that refer to objects by name and columns by position, before IDs are
//! assigned.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::wire_enum;
use basalt_base::{CatalogVersion, ConstraintId, UserId, Wire, wire_struct};
use basalt_types::SqlType;
use basalt_types::exclusion::Exclusion;
use basalt_types::function_def::FunctionDef;
use basalt_types::index_options::{IndexOptions, RelationOption};
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{
    ColumnDef, ColumnIndex, Deferral, Engine, Identity, IndexMethod, ReferentialAction, ViewDef,
    ViewOptions,
};
use basalt_types::sequence::SequenceOptions;
use basalt_types::stored_tree::StoredTree;
use basalt_types::trigger::{TriggerDef, TriggerFiring};
use bytes::Bytes;

use crate::plugins::PluginChange;

use super::CommentRequest;
use super::attributes::AttributeChange;
use super::collations::CollationRequest;
use super::partition_request::{PartitionAlterations, PartitionKeyRequest, PartitionRequest};
use super::policy_request::PolicyChange;
use super::replication_request::{IdentityRequest, ReplicationRequest};

/// The `IF EXISTS` and `CASCADE` options of a `DROP` action.
#[derive(Clone, Copy, Debug)]
pub struct DropOptions {
    /// Whether a missing object is skipped instead of being an error.
    pub if_exists: bool,
    /// Whether dependent objects are dropped too.
    pub cascade: bool,
}

/// A DDL statement as stored in the ring's log. Names are already case-folded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DdlRequest {
    /// A change of one trigger of `table`.
    Trigger {
        table: ObjectName,
        change: TriggerChange,
    },
    AttachPartition {
        table: ObjectName,
        place: PartitionRequest,
    },
    DetachPartition {
        parent: ObjectName,
        table: ObjectName,
    },
    /// `ALTER INDEX … ATTACH PARTITION`.
    AttachIndex {
        parent: ObjectName,
        index: ObjectName,
    },
    /// A change of the policy `name` of `table`.
    Policy {
        table: ObjectName,
        name: String,
        change: PolicyChange,
    },
    /// `ALTER FUNCTION … RENAME TO` or `SET SCHEMA`.
    MoveFunction {
        oid: u32,
        to: ObjectName,
    },
    CreateTable(CreateTableRequest),
    AlterTable(AlterTableRequest),
    CreateIndex(CreateIndexRequest),
    ConcurrentIndex(super::IndexStage),
    RenameIndex {
        schema: String,
        name: String,
        to: String,
    },
    /// `ALTER INDEX … SET` or `RESET`, which removes the parameters named in `reset`.
    SetIndexParameters {
        index: ObjectName,
        set: Vec<RelationOption>,
        reset: Vec<String>,
    },
    Truncate {
        tables: Vec<ObjectName>,
        restart_identity: bool,
        /// Whether the statement has the option `CASCADE`, which `tables` already reflects.
        cascade: bool,
    },
    Drop(DropRequest),
    CreateSequence(CreateSequenceRequest),
    AlterSequence(AlterSequenceRequest),
    CreateView(CreateViewRequest),
    /// `CREATE MATERIALIZED VIEW`. Creates the backing table and stores the query, but does not
    /// populate the table.
    CreateMaterializedView {
        table: CreateTableRequest,
        view: ViewDef,
        is_populated: bool,
    },
    Comment(CommentRequest),
    /// `CREATE SCHEMA`.
    CreateNamespace {
        name: String,
        owner: UserId,
        if_not_exists: bool,
    },
    /// `ALTER SCHEMA`.
    AlterNamespace {
        name: String,
        alteration: NamespaceAlteration,
    },
    /// `CREATE TYPE … AS ENUM`.
    CreateEnum {
        name: ObjectName,
        owner: UserId,
        labels: Vec<String>,
    },
    CreateDomain(CreateDomainRequest),
    /// `CREATE TYPE … AS (…)`.
    CreateComposite {
        name: ObjectName,
        fields: Vec<super::Attribute>,
    },
    /// `CREATE TYPE … AS RANGE`.
    CreateRange {
        name: ObjectName,
        subtype: basalt_types::SqlType,
    },
    Collation(CollationRequest),
    Extension(super::ExtensionRequest),
    /// `CREATE FUNCTION`. The definition has no OID yet.
    CreateFunction {
        def: FunctionDef,
        or_replace: bool,
    },
    /// `DROP FUNCTION`.
    DropFunctions {
        oids: Vec<u32>,
        cascade: bool,
    },
    /// `ALTER FUNCTION … OWNER TO`.
    AlterFunctionsOwner {
        oids: Vec<u32>,
        owner: UserId,
    },
    AlterType {
        name: ObjectName,
        alteration: TypeAlteration,
    },
    /// `REASSIGN OWNED`.
    ReassignOwned {
        from: Vec<UserId>,
        to: UserId,
    },
    /// The part of `DROP OWNED` that drops objects.
    DropOwned {
        roles: Vec<UserId>,
        cascade: bool,
    },
    /// The catalog change of `CREATE`, `ALTER` or `DROP PLUGIN`.
    Plugin(PluginChange),
    Database(super::DatabaseRequest),
    Replication(Box<ReplicationRequest>),
    EventTrigger(super::EventTriggerRequest),
}

/// A schema-qualified object name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    /// The containing schema. Empty if the object is itself a schema.
    pub schema: String,
    pub name: String,
}

/// The action of an `ALTER SCHEMA`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamespaceAlteration {
    RenameTo(String),
    OwnerTo(UserId),
}

/// `CREATE DOMAIN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateDomainRequest {
    pub name: ObjectName,
    pub owner: UserId,
    pub ty: SqlType,
    pub typmod: i32,
    pub nullable: bool,
    pub default: Option<StoredTree>,
    /// The `CHECK` constraints, in which column 0 stands for `VALUE`. An unnamed constraint is
    /// called `<domain>_check`.
    pub checks: Vec<CheckRequest>,
    /// The OID of the domain over which the new one is declared, if any.
    pub base: Option<u32>,
}

/// The action of an `ALTER TYPE` or `ALTER DOMAIN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypeAlteration {
    AddValue {
        label: String,
        if_not_exists: bool,
        /// The `BEFORE` (true) or `AFTER` (false) clause and its neighboring label. `None` appends
        /// the new label at the end.
        next_to: Option<(bool, String)>,
    },
    RenameValue {
        from: String,
        to: String,
    },
    RenameTo(String),
    OwnerTo(UserId),
    SetSchema(String),
    Domain(DomainAlteration),
    Attributes(Vec<AttributeChange>),
}

/// An action that only `ALTER DOMAIN` has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DomainAlteration {
    /// Sets the default expression, or drops it if `None`.
    SetDefault(Option<StoredTree>),
    SetNullable(bool),
    /// Adds a `CHECK` constraint, in which column 0 stands for `VALUE`.
    AddCheck(CheckRequest),
    DropConstraint {
        name: String,
        if_exists: bool,
    },
    RenameConstraint {
        from: String,
        to: String,
    },
}

/// `CREATE TABLE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateTableRequest {
    pub schema: String,
    pub name: String,
    pub if_not_exists: bool,
    pub owner: UserId,
    /// The declared columns, in order. Hidden columns are added during resolution.
    pub columns: Vec<ColumnDef>,
    /// The primary key columns. If empty, the table gets a hidden key.
    pub primary_key: Vec<ColumnIndex>,
    /// The primary key's explicit constraint name. `None` generates a name like `t_pkey`.
    pub primary_key_name: Option<String>,
    /// The `INCLUDE` columns of the primary key.
    pub key_include: Vec<ColumnIndex>,
    pub uniques: Vec<UniqueRequest>,
    /// The indexes to create together with the table, including those of exclusion constraints.
    pub indexes: Vec<CreateIndexRequest>,
    pub checks: Vec<CheckRequest>,
    pub foreign_keys: Vec<ForeignKeyRequest>,
    /// The sequences to create for `SERIAL` and identity columns.
    pub sequences: Vec<ColumnSequence>,
    pub distribution: DistributionRequest,
    /// The engine that the statement names. If it names none, the session's default is filled in.
    pub engine: Option<Engine>,
    pub unlogged: bool,
    /// The parameters of PostgreSQL's heap.
    pub options: Vec<RelationOption>,
    /// The encoded expression of the table's [expiry](basalt_types::schema::Expiry).
    pub expires_at: Option<Bytes>,
    pub partition_by: Option<PartitionKeyRequest>,
    pub partition_of: Option<PartitionRequest>,
}

impl CreateTableRequest {
    /// Returns a request for a table with no columns, sharded by primary key in the default tier.
    pub fn new(schema: String, name: String, owner: UserId) -> CreateTableRequest {
        CreateTableRequest {
            schema,
            name,
            if_not_exists: false,
            owner,
            columns: Vec::new(),
            primary_key: Vec::new(),
            primary_key_name: None,
            key_include: Vec::new(),
            uniques: Vec::new(),
            indexes: Vec::new(),
            checks: Vec::new(),
            foreign_keys: Vec::new(),
            sequences: Vec::new(),
            distribution: DistributionRequest::Sharded { columns: Vec::new(), tier: None },
            engine: None,
            unlogged: false,
            options: Vec::new(),
            expires_at: None,
            partition_by: None,
            partition_of: None,
        }
    }
}

/// A sequence to create for a `SERIAL` or identity column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnSequence {
    pub column: ColumnIndex,
    /// The sequence name. `None` generates a name like `t_a_seq`.
    pub name: Option<String>,
    pub options: SequenceOptions,
}

/// `CREATE SEQUENCE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateSequenceRequest {
    pub schema: String,
    pub name: String,
    pub if_not_exists: bool,
    pub owner: UserId,
    pub options: SequenceOptions,
    pub owned_by: Option<OwnedBy>,
}

/// `ALTER SEQUENCE`, except for the actions common to all relations, which use
/// [`AlterTableRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlterSequenceRequest {
    pub schema: String,
    pub name: String,
    pub options: SequenceOptions,
    /// The new `OWNED BY` setting, or `None` to leave it unchanged.
    pub owned_by: Option<OwnedBy>,
}

/// `CREATE VIEW`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateViewRequest {
    pub schema: String,
    pub name: String,
    pub or_replace: bool,
    pub owner: UserId,
    pub columns: Vec<ColumnDef>,
    pub view: ViewDef,
}

/// The `OWNED BY` clause of a sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnedBy {
    None,
    Column { table: ObjectName, column: String },
}

/// A `UNIQUE` constraint to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UniqueRequest {
    /// The constraint name. `None` generates a name like `t_a_key`.
    pub name: Option<String>,
    pub columns: Vec<ColumnIndex>,
    pub include: Vec<ColumnIndex>,
    pub nulls_not_distinct: bool,
}

/// A `CHECK` constraint to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckRequest {
    /// The constraint name. `None` generates a name like `t_a_check`.
    pub name: Option<String>,
    /// The encoded condition, in the same format as `CheckDef::condition`.
    pub condition: Bytes,
    pub calls: Vec<u32>,
}

/// A foreign key to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignKeyRequest {
    /// The constraint name. `None` generates a name like `t_a_fkey`.
    pub name: Option<String>,
    pub columns: Vec<ColumnIndex>,
    pub references: ObjectName,
    /// The names of the referenced columns. If empty, the key references the primary key.
    pub referenced: Vec<String>,
    pub on_delete: ReferentialAction,
    /// The positions in `columns` that `ON DELETE SET NULL` or `SET DEFAULT` assigns. Empty for
    /// all.
    pub delete_sets: Vec<u16>,
    pub on_update: ReferentialAction,
    pub match_full: bool,
    pub deferral: Deferral,
}

/// The `DISTRIBUTED` clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DistributionRequest {
    Global,
    /// A sharded table. Empty `columns` shards by the primary key, and a `tier` of `None` selects
    /// the default tier. With neither, the table gets the default placement.
    Sharded {
        columns: Vec<ColumnIndex>,
        tier: Option<String>,
    },
}

/// A `DROP` of one or more objects of the same kind, applied atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropRequest {
    pub kind: ObjectKind,
    pub names: Vec<ObjectName>,
    pub if_exists: bool,
    /// Whether dependent objects are dropped too (`CASCADE`).
    pub cascade: bool,
}

/// `ALTER TABLE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlterTableRequest {
    pub schema: String,
    pub name: String,
    pub if_exists: bool,
    /// The table version that the actions' column positions refer to. The request fails if the
    /// table has changed since. `None` if the actions use no positions.
    pub expected_version: Option<CatalogVersion>,
    /// The actions, in execution order. Column positions refer to the columns before the statement,
    /// followed by the columns that it adds.
    pub alterations: Vec<TableAlteration>,
    /// Whether `ONLY` keeps the partitions from getting the new indexes.
    pub is_only: bool,
    /// The actions on the columns of all descendants, if the statement has such actions.
    pub partitions: Vec<PartitionAlterations>,
}

/// An action of an `ALTER TABLE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableAlteration {
    /// `ENABLE` or `DISABLE TRIGGER`, for all triggers if there is no name.
    SetTriggerFiring {
        name: Option<String>,
        firing: TriggerFiring,
    },
    /// `ENABLE TRIGGER ALL`, or `DISABLE TRIGGER ALL` for false, which also applies to foreign
    /// keys.
    EnableAllTriggers(bool),
    RenameTo(String),
    RenameColumn {
        from: String,
        to: String,
    },
    RenameConstraint {
        from: String,
        to: String,
    },
    AddColumn(Box<AddedColumn>),
    DropColumn {
        column: String,
        if_exists: bool,
        cascade: bool,
    },
    /// Sets the default for future inserts, or drops it if `default` is `None`.
    SetDefault {
        column: String,
        default: Option<StoredTree>,
    },
    SetNotNull {
        column: String,
    },
    DropNotNull {
        column: String,
    },
    SetType(ColumnTypeChange),
    AddIdentity {
        column: String,
        identity: Identity,
        /// The sequence name. `None` generates a name like `t_a_seq`.
        sequence: Option<String>,
        options: SequenceOptions,
    },
    AlterIdentity {
        column: String,
        /// The new identity kind (`ALWAYS` or `BY DEFAULT`), or `None` to leave it unchanged.
        identity: Option<Identity>,
        options: SequenceOptions,
    },
    DropIdentity {
        column: String,
        if_exists: bool,
    },
    AddConstraint(ConstraintRequest),
    DropConstraint {
        name: String,
        if_exists: bool,
        cascade: bool,
    },
    ValidateConstraint(String),
    /// `ALTER CONSTRAINT … NOT VALID`, after which `VALIDATE CONSTRAINT` checks the rows again.
    InvalidateConstraint(String),
    /// Replaces index expressions, each with the position of its hidden column, and computes them
    /// again.
    RefreshExpressions(Vec<(ColumnIndex, IndexExpression)>),
    /// Replaces the expressions of generated columns and `CHECK` constraints with the same ones for
    /// the current bodies of their functions. The rows are neither computed nor checked again.
    RebindCalls {
        columns: Vec<(ColumnIndex, IndexExpression)>,
        checks: Vec<(ConstraintId, IndexExpression)>,
    },
    /// `ALTER CONSTRAINT`, which changes when a foreign key is checked.
    SetDeferral {
        constraint: String,
        deferral: Deferral,
    },
    /// Turns a generated column into a plain one, which keeps its values.
    DropExpression {
        column: String,
        if_exists: bool,
    },
    /// Marks a materialized view as populated, and therefore readable, or as unpopulated.
    SetPopulated(bool),
    OwnerTo(UserId),
    SetSchema(String),
    SetDistribution(DistributionRequest),
    SetEngine(Engine),
    /// `ENABLE` (true) or `DISABLE ROW LEVEL SECURITY`.
    EnableRowSecurity(bool),
    /// `FORCE` (true) or `NO FORCE ROW LEVEL SECURITY`.
    ForceRowSecurity(bool),
    /// Sets, or resets, those `options` of a view that are not `None`.
    SetViewOptions {
        options: ViewOptions,
        is_reset: bool,
    },
    SetReplicaIdentity(IdentityRequest),
    /// `SET (…)` and `RESET (…)` of the parameters of PostgreSQL's heap.
    SetOptions {
        set: Vec<RelationOption>,
        reset: Vec<String>,
    },
    /// Sets the encoded expression of the table's expiry, or removes it for `None`.
    SetExpiry(Option<Bytes>),
}

impl AlterTableRequest {
    /// Returns a request with a single action, which must not use column positions.
    pub fn single(schema: &str, name: &str, if_exists: bool, alteration: TableAlteration) -> Self {
        AlterTableRequest {
            schema: schema.to_owned(),
            name: name.to_owned(),
            if_exists,
            expected_version: None,
            alterations: vec![alteration],
            is_only: false,
            partitions: Vec::new(),
        }
    }
}

/// An `ADD COLUMN` action. The column's constraints are separate actions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddedColumn {
    pub column: ColumnDef,
    /// The encoded expression that computes the column's value in existing rows, or `None` for
    /// NULL.
    pub value: Option<Bytes>,
    /// The sequence that fills the column in existing rows, in place of `value`.
    pub sequence: Option<ColumnSequence>,
    pub if_not_exists: bool,
}

/// `ALTER COLUMN … TYPE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnTypeChange {
    pub column: String,
    pub ty: SqlType,
    pub typmod: i32,
    pub default: Option<StoredTree>,
    /// The encoded conversion expression over the old row, or `None` if the stored values need no
    /// conversion.
    pub value: Option<Bytes>,
    /// The encoded conditions of the `CHECK` constraints that reference the column, rebound to its
    /// new type.
    pub conditions: Vec<(ConstraintId, Bytes)>,
    /// The index expressions and predicates that reference the column, rebound to its new type,
    /// each with the position of the hidden column that stores it.
    pub expressions: Vec<(ColumnIndex, IndexExpression)>,
    /// The new domain, of which `ty` is the base type.
    pub domain: Option<std::sync::Arc<basalt_types::user_type::DomainDef>>,
}

/// A constraint to add to an existing table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConstraintRequest {
    /// A primary key. A `name` of `None` generates a name like `t_pkey`.
    PrimaryKey {
        name: Option<String>,
        columns: Vec<ColumnIndex>,
        include: Vec<ColumnIndex>,
    },
    Unique(UniqueRequest),
    /// An exclusion constraint or a deferrable key.
    Exclusion(Box<CreateIndexRequest>),
    /// A `CHECK` constraint. If `is_validated` is false (`NOT VALID`), existing rows are not
    /// checked.
    Check {
        check: CheckRequest,
        is_validated: bool,
    },
    /// A foreign key. If `is_validated` is false (`NOT VALID`), existing rows are not checked.
    ForeignKey {
        key: ForeignKeyRequest,
        is_validated: bool,
    },
    /// A primary key or unique constraint that adopts an existing unique index. The index is
    /// renamed to the constraint's name.
    UsingIndex {
        name: String,
        index: String,
        is_primary: bool,
        deferral: Deferral,
    },
}

/// `CREATE INDEX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateIndexRequest {
    pub schema: String,
    pub table: String,
    /// The index name. `None` generates a name like `t_a_idx`.
    pub name: Option<String>,
    pub if_not_exists: bool,
    pub columns: Vec<IndexKeyRequest>,
    pub unique: bool,
    pub nulls_not_distinct: bool,
    /// The `WHERE` clause of a partial index.
    pub predicate: Option<IndexExpression>,
    pub include: Vec<String>,
    pub method: IndexMethod,
    pub options: IndexOptions,
    /// The constraint that the index supports, if any. `columns` must begin with its equal columns.
    pub exclusion: Option<Exclusion>,
    /// Whether `ONLY` keeps the partitions from getting the index.
    pub is_only: bool,
    /// The table version that the expressions' column positions refer to. The request fails if the
    /// table has changed since. `None` if they use no positions.
    pub expected_version: Option<CatalogVersion>,
}

/// One key column or expression of a new index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexKeyRequest {
    /// The column name. For an expression, the name that it would have as a result column.
    pub column: String,
    pub expression: Option<IndexExpression>,
    pub descending: bool,
    pub nulls_first: bool,
}

/// A key expression or partial index predicate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexExpression {
    /// The encoded expression over the table's columns.
    pub value: Bytes,
    pub ty: SqlType,
    pub typmod: i32,
    /// The OIDs of the user-defined functions that the expression calls.
    pub calls: Vec<u32>,
}

impl Wire for DdlRequest {
    fn write(&self, w: &mut Writer) {
        match self {
            DdlRequest::CreateTable(request) => {
                w.u8(0);
                request.write(w);
            }
            DdlRequest::AlterTable(request) => {
                w.u8(1);
                request.write(w);
            }
            DdlRequest::CreateIndex(request) => {
                w.u8(2);
                request.write(w);
            }
            DdlRequest::RenameIndex { schema, name, to } => {
                w.u8(3);
                schema.write(w);
                name.write(w);
                to.write(w);
            }
            DdlRequest::ConcurrentIndex(stage) => {
                w.u8(22);
                stage.write(w);
            }
            DdlRequest::SetIndexParameters { index, set, reset } => {
                w.u8(191);
                index.write(w);
                set.write(w);
                reset.write(w);
            }
            DdlRequest::Truncate { tables, restart_identity, cascade } => {
                w.u8(4);
                tables.write(w);
                restart_identity.write(w);
                cascade.write(w);
            }
            DdlRequest::Drop(request) => {
                w.u8(5);
                request.write(w);
            }
            DdlRequest::CreateNamespace { name, owner, if_not_exists } => {
                w.u8(6);
                name.write(w);
                owner.write(w);
                if_not_exists.write(w);
            }
            DdlRequest::AlterNamespace { name, alteration } => {
                w.u8(7);
                name.write(w);
                alteration.write(w);
            }
            DdlRequest::CreateSequence(request) => {
                w.u8(8);
                request.write(w);
            }
            DdlRequest::AlterSequence(request) => {
                w.u8(9);
                request.write(w);
            }
            DdlRequest::CreateView(request) => {
                w.u8(10);
                request.write(w);
            }
            DdlRequest::CreateEnum { name, owner, labels } => {
                w.u8(11);
                name.write(w);
                owner.write(w);
                labels.write(w);
            }
            DdlRequest::CreateDomain(request) => {
                w.u8(13);
                request.write(w);
            }
            DdlRequest::AlterType { name, alteration } => {
                w.u8(12);
                name.write(w);
                alteration.write(w);
            }
            DdlRequest::CreateMaterializedView { table, view, is_populated } => {
                w.u8(if *is_populated { 14 } else { 30 });
                table.write(w);
                view.write(w);
            }
            DdlRequest::CreateFunction { def, or_replace } => {
                w.u8(18);
                def.write(w);
                or_replace.write(w);
            }
            DdlRequest::DropFunctions { oids, cascade } => {
                w.u8(19);
                oids.write(w);
                cascade.write(w);
            }
            DdlRequest::AlterFunctionsOwner { oids, owner } => {
                w.u8(21);
                oids.write(w);
                owner.write(w);
            }
            DdlRequest::Trigger { table, change } => {
                w.u8(70);
                table.write(w);
                change.write(w);
            }
            DdlRequest::AttachPartition { table, place } => {
                w.u8(131);
                table.write(w);
                place.write(w);
            }
            DdlRequest::DetachPartition { parent, table } => {
                w.u8(132);
                parent.write(w);
                table.write(w);
            }
            DdlRequest::AttachIndex { parent, index } => {
                w.u8(133);
                parent.write(w);
                index.write(w);
            }
            DdlRequest::Policy { table, name, change } => {
                w.u8(130);
                table.write(w);
                name.write(w);
                change.write(w);
            }
            DdlRequest::MoveFunction { oid, to } => {
                w.u8(71);
                oid.write(w);
                to.write(w);
            }
            DdlRequest::CreateComposite { name, fields } => {
                w.u8(20);
                name.write(w);
                fields.write(w);
            }
            DdlRequest::CreateRange { name, subtype } => {
                w.require_in_frame(basalt_base::codec::FormatVersion(4));
                w.u8(96);
                name.write(w);
                subtype.write(w);
            }
            DdlRequest::Extension(request) => {
                w.u8(110);
                request.write(w);
            }
            DdlRequest::Collation(request) => {
                w.u8(150);
                request.write(w);
            }
            DdlRequest::ReassignOwned { from, to } => {
                w.u8(40);
                from.write(w);
                to.write(w);
            }
            DdlRequest::DropOwned { roles, cascade } => {
                w.u8(41);
                roles.write(w);
                cascade.write(w);
            }
            DdlRequest::Plugin(change) => {
                w.u8(50);
                change.write(w);
            }
            DdlRequest::Database(request) => {
                w.u8(90);
                request.write(w);
            }
            DdlRequest::Replication(request) => {
                w.u8(190);
                request.write(w);
            }
            DdlRequest::EventTrigger(request) => {
                w.u8(200);
                request.write(w);
            }
            DdlRequest::Comment(request) => {
                w.u8(15);
                request.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            0 => DdlRequest::CreateTable(Wire::read(r)?),
            1 => DdlRequest::AlterTable(Wire::read(r)?),
            2 => DdlRequest::CreateIndex(Wire::read(r)?),
            3 => DdlRequest::RenameIndex {
                schema: Wire::read(r)?,
                name: Wire::read(r)?,
                to: Wire::read(r)?,
            },
            22 => DdlRequest::ConcurrentIndex(Wire::read(r)?),
            191 => DdlRequest::SetIndexParameters {
                index: Wire::read(r)?,
                set: Wire::read(r)?,
                reset: Wire::read(r)?,
            },
            4 => DdlRequest::Truncate {
                tables: Wire::read(r)?,
                restart_identity: Wire::read(r)?,
                cascade: Wire::read(r)?,
            },
            5 => DdlRequest::Drop(Wire::read(r)?),
            6 => DdlRequest::CreateNamespace {
                name: Wire::read(r)?,
                owner: Wire::read(r)?,
                if_not_exists: Wire::read(r)?,
            },
            7 => DdlRequest::AlterNamespace { name: Wire::read(r)?, alteration: Wire::read(r)? },
            8 => DdlRequest::CreateSequence(Wire::read(r)?),
            9 => DdlRequest::AlterSequence(Wire::read(r)?),
            10 => DdlRequest::CreateView(Wire::read(r)?),
            11 => DdlRequest::CreateEnum {
                name: Wire::read(r)?,
                owner: Wire::read(r)?,
                labels: Wire::read(r)?,
            },
            12 => DdlRequest::AlterType { name: Wire::read(r)?, alteration: Wire::read(r)? },
            13 => DdlRequest::CreateDomain(Wire::read(r)?),
            tag @ (14 | 30) => DdlRequest::CreateMaterializedView {
                table: Wire::read(r)?,
                view: Wire::read(r)?,
                is_populated: tag == 14,
            },
            50 => DdlRequest::Plugin(Wire::read(r)?),
            90 => DdlRequest::Database(Wire::read(r)?),
            190 => DdlRequest::Replication(Wire::read(r)?),
            200 => DdlRequest::EventTrigger(Wire::read(r)?),
            15 => DdlRequest::Comment(Wire::read(r)?),
            18 => DdlRequest::CreateFunction { def: Wire::read(r)?, or_replace: Wire::read(r)? },
            19 => DdlRequest::DropFunctions { oids: Wire::read(r)?, cascade: Wire::read(r)? },
            70 => DdlRequest::Trigger { table: Wire::read(r)?, change: Wire::read(r)? },
            131 => DdlRequest::AttachPartition { table: Wire::read(r)?, place: Wire::read(r)? },
            132 => DdlRequest::DetachPartition { parent: Wire::read(r)?, table: Wire::read(r)? },
            133 => DdlRequest::AttachIndex { parent: Wire::read(r)?, index: Wire::read(r)? },
            130 => DdlRequest::Policy {
                table: Wire::read(r)?,
                name: Wire::read(r)?,
                change: Wire::read(r)?,
            },
            71 => DdlRequest::MoveFunction { oid: Wire::read(r)?, to: Wire::read(r)? },
            20 => DdlRequest::CreateComposite { name: Wire::read(r)?, fields: Wire::read(r)? },
            96 if r.format() >= basalt_base::codec::FormatVersion(4) => {
                DdlRequest::CreateRange { name: Wire::read(r)?, subtype: Wire::read(r)? }
            }
            110 => DdlRequest::Extension(Wire::read(r)?),
            150 => DdlRequest::Collation(Wire::read(r)?),
            21 => DdlRequest::AlterFunctionsOwner { oids: Wire::read(r)?, owner: Wire::read(r)? },
            40 => DdlRequest::ReassignOwned { from: Wire::read(r)?, to: Wire::read(r)? },
            41 => DdlRequest::DropOwned { roles: Wire::read(r)?, cascade: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

impl Wire for OwnedBy {
    fn write(&self, w: &mut Writer) {
        match self {
            OwnedBy::None => w.u8(0),
            OwnedBy::Column { table, column } => {
                w.u8(1);
                table.write(w);
                column.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            0 => OwnedBy::None,
            1 => OwnedBy::Column { table: Wire::read(r)?, column: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

impl Wire for NamespaceAlteration {
    fn write(&self, w: &mut Writer) {
        match self {
            NamespaceAlteration::RenameTo(to) => {
                w.u8(0);
                to.write(w);
            }
            NamespaceAlteration::OwnerTo(owner) => {
                w.u8(1);
                owner.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            0 => NamespaceAlteration::RenameTo(Wire::read(r)?),
            1 => NamespaceAlteration::OwnerTo(Wire::read(r)?),
            tag => return r.unknown_tag(tag),
        })
    }
}

impl DistributionRequest {
    /// Returns whether the table is sharded by a key that the request does not specify.
    pub fn has_default_key(&self) -> bool {
        matches!(self, DistributionRequest::Sharded { columns, .. } if columns.is_empty())
    }
}

impl Wire for DistributionRequest {
    fn write(&self, w: &mut Writer) {
        match self {
            DistributionRequest::Global => w.u8(0),
            DistributionRequest::Sharded { columns, tier } => {
                w.u8(1);
                columns.write(w);
                tier.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            0 => DistributionRequest::Global,
            1 => DistributionRequest::Sharded { columns: Wire::read(r)?, tier: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

wire_enum!(TableAlteration {
    0 = RenameTo(to),
    1 = RenameColumn { from, to },
    2 = AddColumn(column),
    3 = SetDefault { column, default },
    4 = OwnerTo(owner),
    5 = SetSchema(schema),
    6 = RenameConstraint { from, to },
    7 = DropColumn { column, if_exists, cascade },
    8 = SetNotNull { column },
    9 = DropNotNull { column },
    10 = SetType(new),
    11 = AddIdentity { column, identity, sequence, options },
    12 = DropIdentity { column, if_exists },
    13 = AddConstraint(constraint),
    14 = DropConstraint { name, if_exists, cascade },
    15 = ValidateConstraint(name),
    #[since(2)]
    73 = InvalidateConstraint(name),
    30 = SetPopulated(is_populated),
    19 = AlterIdentity { column, identity, options },
    20 = SetDistribution(distribution),
    40 = SetEngine(engine),
    72 = SetDeferral { constraint, deferral },
    71 = DropExpression { column, if_exists },
    190 = SetReplicaIdentity(identity),
    70 = SetTriggerFiring { name, firing },
    133 = EnableAllTriggers(is_enabled),
    130 = EnableRowSecurity(is_enabled),
    131 = ForceRowSecurity(is_forced),
    132 = SetViewOptions { options, is_reset },
    #[since(2)]
    134 = SetOptions { set, reset },
    #[since(4)]
    160 = SetExpiry(expression),
    #[since(4)]
    170 = RefreshExpressions(expressions),
    #[since(5)]
    171 = RebindCalls { columns, checks },
});

/// A statement about one trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TriggerChange {
    /// `CREATE TRIGGER`. The definition has no OID yet, and was checked against the table at
    /// `version`.
    Create {
        def: TriggerDef,
        or_replace: bool,
        version: CatalogVersion,
    },
    Drop {
        name: String,
        if_exists: bool,
    },
    Rename {
        name: String,
        to: String,
    },
    Comment {
        name: String,
        text: Option<String>,
    },
}

wire_enum!(TriggerChange {
    0 = Create { def, or_replace, version },
    1 = Drop { name, if_exists },
    2 = Rename { name, to },
    3 = Comment { name, text },
});
wire_enum!(TypeAlteration {
    0 = AddValue { label, if_not_exists, next_to },
    1 = RenameValue { from, to },
    2 = RenameTo(to),
    3 = OwnerTo(owner),
    4 = SetSchema(schema),
    5 = Domain(alteration),
    150 = Attributes(changes),
});
wire_enum!(DomainAlteration {
    0 = SetDefault(default),
    1 = SetNullable(nullable),
    2 = AddCheck(check),
    3 = DropConstraint { name, if_exists },
    4 = RenameConstraint { from, to },
});
wire_enum!(ConstraintRequest {
    0 = PrimaryKey { name, columns, include },
    1 = Unique(unique),
    2 = Check { check, is_validated },
    3 = ForeignKey { key, is_validated },
    4 = UsingIndex { name, index, is_primary, deferral },
    130 = Exclusion(index),
});
wire_struct!(ForeignKeyRequest {
    name,
    columns,
    references,
    referenced,
    on_delete,
    delete_sets,
    on_update,
    match_full,
    deferral,
});
wire_struct!(AddedColumn { column, value, sequence, if_not_exists });
wire_struct!(ColumnTypeChange {
    column,
    ty,
    typmod,
    default,
    value,
    conditions,
    expressions,
    #[since(4)]
    domain
});
wire_struct!(CreateTableRequest {
    schema,
    name,
    if_not_exists,
    owner,
    columns,
    primary_key,
    primary_key_name,
    key_include,
    uniques,
    indexes,
    checks,
    foreign_keys,
    sequences,
    distribution,
    engine,
    unlogged,
    #[since(2)]
    options,
    partition_by,
    partition_of,
    #[since(4)]
    expires_at,
});
wire_struct!(CreateDomainRequest {
    name,
    owner,
    ty,
    typmod,
    nullable,
    default,
    checks,
    #[since(4)]
    base
});
wire_struct!(UniqueRequest { name, columns, include, nulls_not_distinct });
wire_struct!(CheckRequest { name, condition, calls });
wire_struct!(ColumnSequence { column, name, options });
wire_struct!(CreateSequenceRequest { schema, name, if_not_exists, owner, options, owned_by });
wire_struct!(CreateViewRequest { schema, name, or_replace, owner, columns, view });
wire_struct!(AlterSequenceRequest { schema, name, options, owned_by });
wire_struct!(ObjectName { schema, name });
wire_struct!(DropRequest { kind, names, if_exists, cascade });
wire_struct!(AlterTableRequest {
    schema,
    name,
    if_exists,
    expected_version,
    alterations,
    is_only,
    partitions
});
wire_struct!(CreateIndexRequest {
    schema,
    table,
    name,
    if_not_exists,
    columns,
    unique,
    nulls_not_distinct,
    predicate,
    include,
    method,
    options,
    exclusion,
    is_only,
    expected_version,
});
wire_struct!(IndexKeyRequest { column, expression, descending, nulls_first });
wire_struct!(IndexExpression { value, ty, typmod, calls });
