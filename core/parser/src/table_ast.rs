//! The syntax trees of the statements that define tables and indexes, `DROP` and `TRUNCATE`.

use basalt_ast::{Expr, Ident, OrderByExpr, QualifiedName, TypeName};
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{Deferral, Identity, ReferentialAction};
use basalt_types::sequence::SequenceOptions;
use basalt_types::trigger::TriggerFiring;

use crate::ast::{ParameterChange, RoleName};

/// A statement that creates, changes, empties or drops relations.
#[derive(Clone, Debug)]
pub enum TableStmt {
    CreateTable(CreateTable),
    CreateIndex(CreateIndex),
    AlterTable(AlterTable),
    /// `DROP` of relations, indexes or schemas.
    Drop {
        kind: ObjectKind,
        names: Vec<QualifiedName>,
        if_exists: bool,
        cascade: bool,
    },
    Truncate(Truncate),
}

/// The `ON COMMIT` action of a temporary table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCommit {
    PreserveRows,
    DeleteRows,
    Drop,
}

/// The name of a storage parameter, and its value as text.
pub type StorageParameter = (String, String);

/// `CREATE TABLE` with a list of columns.
#[derive(Clone, Debug)]
pub struct CreateTable {
    pub name: QualifiedName,
    pub if_not_exists: bool,
    pub unlogged: bool,
    pub is_temporary: bool,
    pub on_commit: Option<OnCommit>,
    pub columns: Vec<ColumnDef>,
    pub likes: Vec<LikeClause>,
    pub constraints: Vec<Constraint>,
    /// The contents of `WITH (…)`.
    pub parameters: Vec<StorageParameter>,
}

/// A parsed `LIKE name [INCLUDING …] [EXCLUDING …]` element.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LikeClause {
    pub name: QualifiedName,
    /// The number of column definitions that precede the element.
    pub position: usize,
    pub including: LikeOptions,
}

/// The properties that `LIKE` copies in addition to the column names and types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LikeOptions {
    /// Whether the comments on columns are copied.
    pub comments: bool,
    /// Whether `CHECK` constraints are copied.
    pub constraints: bool,
    pub defaults: bool,
    pub generated: bool,
    pub identity: bool,
    pub indexes: bool,
}

/// The definition of a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnDef {
    pub name: Ident,
    pub data_type: TypeName,
    pub options: Vec<ColumnOption>,
}

/// A clause after the type of a column or a domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColumnOption {
    Null,
    NotNull,
    Default(Expr),
    Collation(QualifiedName),
    /// `GENERATED … AS IDENTITY`, with the name after `SEQUENCE NAME`, if any.
    Identity {
        identity: Identity,
        sequence: Option<String>,
        options: SequenceOptions,
    },
    /// `GENERATED ALWAYS AS (…) STORED`.
    Generated(Expr),
    /// A constraint, in the form of the equivalent table constraint.
    Constraint(Box<Constraint>),
}

/// A table constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    pub name: Option<String>,
    pub kind: ConstraintKind,
    pub deferral: Deferral,
}

/// The part of a [`Constraint`] between its name and its `DEFERRABLE` clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConstraintKind {
    PrimaryKey(Key),
    Unique {
        key: Key,
        nulls_not_distinct: bool,
    },
    /// `PRIMARY KEY USING INDEX` or `UNIQUE USING INDEX`.
    UsingIndex {
        index: String,
        is_primary: bool,
    },
    ForeignKey(ForeignKey),
    Check {
        condition: Expr,
        no_inherit: bool,
    },
    Exclude(ExcludeConstraint),
}

/// The columns of a primary key or a unique constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    pub columns: Vec<Ident>,
    pub include: Vec<String>,
}

/// `FOREIGN KEY (columns) REFERENCES table (referenced) …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignKey {
    pub columns: Vec<Ident>,
    pub table: QualifiedName,
    /// The referenced columns. An empty list means the primary key.
    pub referenced: Vec<String>,
    pub match_full: bool,
    pub on_update: ReferentialAction,
    pub on_delete: ReferentialAction,
    /// The columns after `ON DELETE SET NULL` or `SET DEFAULT`. An empty list means all `columns`.
    pub delete_sets: Vec<String>,
}

/// `EXCLUDE USING method (elements) INCLUDE (include) WHERE (predicate)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExcludeConstraint {
    pub method: Option<String>,
    /// Each key, and the symbol of the operator that compares it.
    pub elements: Vec<(Expr, String)>,
    pub include: Vec<String>,
    pub predicate: Option<Expr>,
}

/// `CREATE INDEX`.
#[derive(Clone, Debug)]
pub struct CreateIndex {
    pub name: Option<String>,
    pub if_not_exists: bool,
    pub unique: bool,
    pub concurrently: bool,
    pub table: QualifiedName,
    pub is_only: bool,
    /// The name of the access method after `USING`.
    pub method: Option<String>,
    pub columns: Vec<IndexColumn>,
    pub include: Vec<Ident>,
    pub nulls_not_distinct: bool,
    /// The contents of `WITH (…)`.
    pub parameters: Vec<StorageParameter>,
    pub predicate: Option<Expr>,
}

/// A key of an index.
#[derive(Clone, Debug)]
pub struct IndexColumn {
    pub key: OrderByExpr,
    pub operator_class: Option<QualifiedName>,
    /// The parameter in parentheses after the operator class, such as `siglen = 256`.
    pub class_parameter: Option<StorageParameter>,
}

/// `ALTER TABLE` with a list of actions.
#[derive(Clone, Debug)]
pub struct AlterTable {
    pub name: QualifiedName,
    pub if_exists: bool,
    pub is_only: bool,
    pub actions: Vec<TableAction>,
}

/// An action of `ALTER TABLE`.
#[derive(Clone, Debug)]
pub enum TableAction {
    /// `REFRESH EXPRESSIONS`, which rebuilds the indexes that call user-defined functions.
    RefreshExpressions,
    Rename(String),
    RenameColumn {
        from: Ident,
        to: String,
    },
    RenameConstraint {
        from: String,
        to: String,
    },
    AddColumn {
        column: ColumnDef,
        if_not_exists: bool,
    },
    DropColumn {
        column: String,
        if_exists: bool,
        cascade: bool,
    },
    AlterColumn {
        column: String,
        action: ColumnAction,
    },
    /// `ALTER COLUMN … DROP EXPRESSION`.
    DropExpression {
        column: String,
        if_exists: bool,
    },
    /// An action that tunes PostgreSQL's statistics or storage of the column with this name.
    TuneColumn(String),
    AddConstraint {
        constraint: Constraint,
        not_valid: bool,
    },
    DropConstraint {
        name: String,
        if_exists: bool,
        cascade: bool,
    },
    ValidateConstraint(String),
    /// `ALTER CONSTRAINT`.
    SetDeferral {
        constraint: String,
        deferral: Deferral,
    },
    /// `ALTER CONSTRAINT … NOT VALID`, with the name of the constraint.
    Invalidate(String),
    SetReplicaIdentity(ReplicaIdentity),
    /// `ENABLE … TRIGGER` or `DISABLE TRIGGER`.
    SetTriggerFiring {
        triggers: TriggerSelection,
        firing: TriggerFiring,
    },
    /// `ENABLE` or `DISABLE ROW LEVEL SECURITY`.
    EnableRowSecurity(bool),
    /// `FORCE` or `NO FORCE ROW LEVEL SECURITY`.
    ForceRowSecurity(bool),
    OwnerTo(RoleName),
    /// `SET (…)` or `RESET (…)`, with the storage parameters.
    Parameters(Vec<ParameterChange>),
    /// `CLUSTER ON`, with the name of the index.
    ClusterOn(String),
    SetUnlogged,
    /// An action that asks for what is always the case, such as `SET LOGGED`.
    Redundant,
}

/// An action of `ALTER TABLE … ALTER COLUMN`.
#[derive(Clone, Debug)]
pub enum ColumnAction {
    SetNotNull,
    DropNotNull,
    SetDefault(Expr),
    DropDefault,
    SetType(Box<NewColumnType>),
    AddIdentity { identity: Identity, options: SequenceOptions },
    DropIdentity { if_exists: bool },
}

/// `TYPE data_type COLLATE collation USING using`.
#[derive(Clone, Debug)]
pub struct NewColumnType {
    pub data_type: TypeName,
    pub collation: Option<QualifiedName>,
    pub using: Option<Expr>,
}

/// The words after `REPLICA IDENTITY`.
#[derive(Clone, Debug)]
pub enum ReplicaIdentity {
    Default,
    Nothing,
    Full,
    Index(String),
}

/// The triggers that `ALTER TABLE` enables or disables.
#[derive(Clone, Debug)]
pub enum TriggerSelection {
    /// `ALL`, which includes the enforcement of foreign keys.
    All,
    User,
    Named(String),
}

/// `TRUNCATE`.
#[derive(Clone, Debug)]
pub struct Truncate {
    /// Each table, and whether `ONLY` precedes it.
    pub tables: Vec<(QualifiedName, bool)>,
    pub restart_identity: bool,
    pub cascade: bool,
}
