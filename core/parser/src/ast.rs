//! The AST of a parsed statement. Queries, DML statements, expressions and type names are in
//! [`basalt_ast`].

use std::mem;
use std::ops::Range;
use std::time::Duration;

use basalt_ast::{Expr, Ident, NodeMut, Query, SetExpr, Span, Statement, TypeName, Values, Visit};
use basalt_fiber::garbage::List;
use basalt_types::function_def::{FunctionBody, FunctionVolatility, ParallelSafety, ParameterMode};
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{Engine, Identity};
use basalt_types::sequence::SequenceOptions;

use super::Source;
use crate::access_ast::AccessStmt;
use crate::identifiers::QualifiedName;
use crate::picodata::{Block, ForwardMode, ReadPreference};
use crate::table_ast::{ColumnOption, OnCommit, StorageParameter, TableStmt};

/// A parsed statement and its location in the query text.
#[derive(Clone, Debug)]
pub struct ParsedStatement {
    pub stmt: Stmt,
    /// The statement's byte range, without the semicolon and surrounding whitespace.
    pub range: Range<usize>,
    /// The value of `OPTION (FORWARD = …)`, or `None` if the statement has no such clause.
    pub forward: Option<ForwardMode>,
    /// The value of `OPTION (READ_PREFERENCE = …)`, or `None` if there is no such clause.
    pub read_preference: Option<ReadPreference>,
}

impl ParsedStatement {
    /// Returns the statement's part of the query `text`, which is the text that the spans in its
    /// AST refer to.
    pub fn source<'a>(&self, text: &'a str) -> Source<'a> {
        Source::new(text.get(self.range.clone()).unwrap_or(""))
    }

    /// Returns the statement without its location and options.
    pub fn into_stmt(mut self) -> Stmt {
        mem::replace(&mut self.stmt, Stmt::Do(String::new()))
    }
}

/// The length up to which a list is freed together with the tree that contains it.
const SHORT_LIST_MAX: usize = 64;

impl Drop for ParsedStatement {
    /// Frees the long lists of a long statement in time slices. A short statement may be in the
    /// cache, which must not influence the work of a turn.
    fn drop(&mut self) {
        if self.range.len() > crate::cache::CACHED_TEXT_BYTES_MAX
            && let Stmt::Sql(statement) | Stmt::InRoutine(statement, _) = &mut self.stmt
        {
            statement.visit(&mut |node| match node {
                NodeMut::Query(Query { body: SetExpr::Values(Values { rows, .. }), .. })
                    if rows.len() > SHORT_LIST_MAX =>
                {
                    drop(List::from_iter(mem::take(rows).into_iter().map(List::from)));
                }
                NodeMut::Expr(Expr::InList { list, .. } | Expr::Array(list))
                    if list.len() > SHORT_LIST_MAX =>
                {
                    drop(List::from(mem::take(list)));
                }
                _ => {}
            });
        }
    }
}

/// A parsed statement, classified by how it is executed.
#[derive(Clone, Debug)]
pub enum Stmt {
    /// `DO`, with its PL/pgSQL block.
    Do(String),
    /// `DO`, with a block in Picodata's dialect.
    Block(Block),
    /// A query, a DML statement, or an `EXPLAIN` of either.
    Sql(Box<Statement>),
    /// A DDL statement parsed by sqlparser.
    Ddl(Box<DdlStmt>),
    /// A DDL statement parsed by Basalt's own grammar.
    Definition(Box<Definition>, DdlOptions),
    /// A statement that the session executes itself, without the planner.
    Session(SessionStmt),
    /// A statement that manages users, roles or privileges.
    Access(AccessStmt),
    AlterSystem(AlterSystem),
    Copy(Box<CopyStmt>),
    /// A query, DML statement or `CALL` whose parameters have names.
    InRoutine(Box<Statement>, crate::variables::Variables),
    Plugin(crate::plugin_ast::PluginStmt),
}

/// A DDL statement parsed by sqlparser, with the additional clauses that Basalt parses itself.
#[derive(Clone, Debug)]
pub struct DdlStmt {
    pub base: TableStmt,
    pub partitioning: crate::partition_clauses::PartitionClauses,
    pub engine: Option<Engine>,
    pub distribution: Option<DistributedClause>,
    pub options: DdlOptions,
}

/// A DDL statement that Basalt parses itself, because sqlparser supports it incompletely or not at
/// all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Definition {
    Trigger(crate::trigger_ast::TriggerStmt),
    EventTrigger(crate::event_trigger_ast::EventTriggerStmt),
    Attach(crate::partition_clauses::AttachStmt),
    Policy(crate::policy_ast::PolicyStmt),
    Database(crate::database_ast::DatabaseStmt),
    Replication(crate::replication_ast::ReplicationStmt),
    Schema(SchemaDefinition),
    Statistics(StatisticsStmt),
    /// `ALTER TABLE … SET SCHEMA`.
    SetSchema {
        name: QualifiedName,
        if_exists: bool,
        to: String,
    },
    /// `ALTER TABLE … SET ACCESS METHOD`, which changes the table's engine.
    SetAccessMethod {
        name: QualifiedName,
        if_exists: bool,
        engine: Engine,
    },
    /// An `ALTER TABLE` that changes the table's distribution.
    SetDistribution {
        name: QualifiedName,
        if_exists: bool,
        change: DistributionChange,
    },
    /// `ALTER TABLE … ALTER column ADD GENERATED … AS IDENTITY (SEQUENCE NAME …)`.
    AddIdentity {
        name: QualifiedName,
        if_exists: bool,
        column: String,
        identity: Identity,
        sequence: QualifiedName,
        stmt: SequenceStmt,
    },
    /// `ALTER TABLE … ALTER column` with `SET GENERATED …`, `SET` of a sequence option, or
    /// `RESTART`.
    AlterIdentity {
        name: QualifiedName,
        if_exists: bool,
        column: String,
        identity: Option<Identity>,
        options: SequenceOptions,
    },
    AlterIndex {
        name: QualifiedName,
        if_exists: bool,
        action: IndexAction,
    },
    CreateView(CreateViewStmt),
    CreateTableAs(CreateTableAsStmt),
    RefreshMaterializedView {
        name: QualifiedName,
        /// False if `WITH NO DATA` was specified.
        with_data: bool,
    },
    Comment(CommentStmt),
    CreateSequence {
        name: QualifiedName,
        if_not_exists: bool,
        is_temporary: bool,
        is_unlogged: bool,
        stmt: SequenceStmt,
    },
    AlterSequence {
        name: QualifiedName,
        if_exists: bool,
        change: SequenceChange,
    },
    AlterView {
        name: QualifiedName,
        if_exists: bool,
        is_materialized: bool,
        change: ViewChange,
    },
    Type(TypeStmt),
    Extension(ExtensionStmt),
    Function(FunctionStmt),
    /// `REASSIGN OWNED BY`.
    ReassignOwned {
        from: Vec<RoleName>,
        to: RoleName,
    },
    /// `DROP OWNED BY`.
    DropOwned {
        roles: Vec<RoleName>,
        cascade: bool,
    },
}

/// The name of a user-defined function, and its parameter types if they were specified.
pub type FunctionName = (QualifiedName, Option<Vec<TypeName>>);

/// A DDL statement for user-defined functions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FunctionStmt {
    Create(Box<CreateFunctionStmt>),
    CreateAggregate(Box<CreateAggregateStmt>),
    Alias(Box<AliasStmt>),
    /// A statement on a text search configuration, which is stored as a routine.
    SearchConfiguration(QualifiedName, Box<ConfigurationAction>),
    /// `DROP FUNCTION`.
    Drop {
        functions: Vec<FunctionName>,
        if_exists: bool,
        cascade: bool,
        kind: RoutineKind,
    },
    OwnerTo {
        function: FunctionName,
        owner: RoleName,
        kind: RoutineKind,
    },
    Alter {
        function: FunctionName,
        options: Vec<RoutineOption>,
        kind: RoutineKind,
    },
    /// `RENAME TO` or `SET SCHEMA`.
    Move {
        function: FunctionName,
        schema: Option<String>,
        name: Option<String>,
        kind: RoutineKind,
    },
}

/// The action of a statement on a text search configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigurationAction {
    /// `CREATE … (COPY = name)`.
    Copy(QualifiedName),
    /// `CREATE … (PARSER = name)`, which indexes no tokens.
    CreateEmpty(QualifiedName),
    /// Changes the mapping of the named types of tokens, or of all types if there are no names.
    Map(Vec<String>, MappingChange),
    /// `RENAME TO`, `OWNER TO` or `SET SCHEMA`.
    Alter(TypeChange),
    Drop {
        if_exists: bool,
        cascade: bool,
    },
}

/// A change to the dictionaries for one type of token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MappingChange {
    Add(Vec<QualifiedName>),
    Set(Vec<QualifiedName>),
    Replace { old: QualifiedName, new: QualifiedName },
    Drop { if_exists: bool },
}

/// A statement on a user-defined operator or cast.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AliasStmt {
    pub name: AliasName,
    pub action: AliasAction,
}

/// The identity of an operator or cast.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AliasName {
    /// The symbol of an operator, or `None` for a cast.
    pub symbol: Option<QualifiedName>,
    /// The types of the operands, or the source and the target of the cast.
    pub types: [TypeName; 2],
}

/// The action of an [`AliasStmt`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AliasAction {
    /// `CREATE`. A cast without a function converts through text.
    Create {
        kind: basalt_types::function_def::AliasKind,
        function: Option<QualifiedName>,
    },
    Drop {
        if_exists: bool,
        cascade: bool,
    },
    OwnerTo(RoleName),
}

/// `CREATE AGGREGATE`. The fields correspond to those of
/// [`AggregateDef`](basalt_types::function_def::AggregateDef), and are `None` if omitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateAggregateStmt {
    pub name: QualifiedName,
    pub or_replace: bool,
    pub parameters: Vec<ParameterStmt>,
    pub transition: Option<QualifiedName>,
    pub state: Option<TypeName>,
    pub initial: Option<String>,
    pub finalizer: Option<QualifiedName>,
    pub has_extra_arguments: bool,
    pub combiner: Option<QualifiedName>,
    pub parallel: ParallelSafety,
}

/// A statement on extended statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatisticsStmt {
    Create {
        keys: Vec<Expr>,
        table: QualifiedName,
    },
    /// A statement on an existing object, with its command tag.
    Other(&'static str),
}

/// The keyword with which a statement refers to functions or procedures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutineKind {
    Function,
    Procedure,
    Aggregate,
    /// Any of the other kinds.
    Routine,
}

/// A property of a routine that `CREATE` and `ALTER` can set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoutineOption {
    Volatility(FunctionVolatility),
    Strict(bool),
    SecurityDefiner(bool),
    /// `SET`, or `RESET` if the value is `Default`.
    Set(String, SetValue),
    SetFromCurrent(String),
    ResetAll,
    /// `COST`, with its number.
    Cost(String),
    /// `ROWS`, with its number.
    Rows(String),
    Parallel(ParallelSafety),
    Leakproof(bool),
}

/// `CREATE FUNCTION` or `CREATE PROCEDURE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateFunctionStmt {
    pub name: QualifiedName,
    pub or_replace: bool,
    pub if_not_exists: bool,
    pub parameters: Vec<ParameterStmt>,
    pub returns: Option<ReturnsStmt>,
    pub options: Vec<RoutineOption>,
    pub text: Option<FunctionText>,
    pub is_procedure: bool,
    /// The kind of body that the language gives to a string.
    pub language: FunctionBody,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParameterStmt {
    /// The parameter's name, or an empty string if it is unnamed.
    pub name: String,
    pub ty: TypeName,
    /// The byte range of the default expression in the statement text.
    pub default: Option<Range<usize>>,
    pub mode: ParameterMode,
}

/// The return type of a function, from its `RETURNS` clause or its output parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReturnsStmt {
    Type { is_set: bool, ty: TypeName },
    Columns(Vec<(String, TypeName)>),
}

/// The body of a SQL function, as written in `CREATE FUNCTION`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FunctionText {
    String(String),
    /// A `RETURN` expression or `BEGIN ATOMIC` statement, given by its byte range in the statement
    /// text.
    Query {
        text: Range<usize>,
        body: FunctionBody,
    },
}

/// `COMMENT ON`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommentStmt {
    pub on: CommentOn,
    /// The comment text, or `None` for `IS NULL`, which removes the comment.
    pub text: Option<String>,
}

/// The object of a `COMMENT ON` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommentOn {
    Collation(QualifiedName),
    Policy { policy: String, table: QualifiedName },
    Trigger { trigger: String, table: QualifiedName },
    Object(ObjectKind, QualifiedName),
    Column(ColumnName),
    Constraint { constraint: String, table: QualifiedName },
    Function(FunctionName),
    Role(String),
    Extension(String),
    Database(String),
}

/// A DDL statement for a user-defined type or domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypeStmt {
    /// `CREATE TYPE … AS ENUM`.
    CreateEnum {
        name: QualifiedName,
        labels: Vec<String>,
        /// Whether the statement came from a `DO` block that ignores `duplicate_object`.
        if_not_exists: bool,
    },
    CreateComposite {
        name: QualifiedName,
        fields: Vec<AttributeDef>,
    },
    /// `CREATE TYPE … AS RANGE`.
    CreateRange {
        name: QualifiedName,
        subtype: TypeName,
    },
    Collation(CollationStmt),
    CreateDomain {
        name: QualifiedName,
        data_type: TypeName,
        options: Vec<ColumnOption>,
    },
    Alter {
        name: QualifiedName,
        change: TypeChange,
        is_domain: bool,
    },
    Drop {
        names: Vec<QualifiedName>,
        if_exists: bool,
        cascade: bool,
        is_domain: bool,
    },
}

/// The action of an `ALTER TYPE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypeChange {
    AddValue {
        label: String,
        if_not_exists: bool,
        /// The existing enum label next to which the new one is inserted, with true for `BEFORE`
        /// and false for `AFTER`. `None` appends the new label.
        next_to: Option<(bool, String)>,
    },
    RenameValue {
        from: String,
        to: String,
    },
    Rename(String),
    OwnerTo(RoleName),
    SetSchema(String),
    Domain(Box<DomainChange>),
    Attributes(Vec<AttributeAction>),
}

/// An attribute of a composite type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttributeDef {
    pub name: String,
    pub data_type: TypeName,
    pub collation: Option<QualifiedName>,
}

/// An action of `ALTER TYPE` on an attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttributeAction {
    Add(AttributeDef),
    Drop { name: String, if_exists: bool },
    SetType(AttributeDef),
    Rename { from: String, to: String },
}

/// `CREATE`, `ALTER` or `DROP EXTENSION`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExtensionStmt {
    Create { name: String, schema: Option<String>, version: Option<String>, if_not_exists: bool },
    Update { name: String, version: Option<String> },
    SetSchema { name: String, schema: String },
    Drop { names: Vec<String>, if_exists: bool, cascade: bool },
}

/// `CREATE`, `ALTER` or `DROP COLLATION`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollationStmt {
    /// `options` has the name and value of each option.
    Create {
        name: QualifiedName,
        if_not_exists: bool,
        options: Vec<(String, String)>,
    },
    /// `CREATE COLLATION … FROM`.
    Copy {
        name: QualifiedName,
        if_not_exists: bool,
        from: QualifiedName,
    },
    /// `change` sets the name, owner or schema.
    Alter {
        name: QualifiedName,
        change: TypeChange,
    },
    RefreshVersion(QualifiedName),
    Drop {
        names: Vec<QualifiedName>,
        if_exists: bool,
        cascade: bool,
    },
}

/// An action that is specific to `ALTER DOMAIN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DomainChange {
    /// `SET DEFAULT`, or `DROP DEFAULT` if `None`.
    SetDefault(Option<Expr>),
    SetNullable(bool),
    AddCheck {
        name: Option<String>,
        condition: Expr,
    },
    DropConstraint {
        name: String,
        if_exists: bool,
    },
    RenameConstraint {
        from: String,
        to: String,
    },
}

/// `CREATE VIEW`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateViewStmt {
    pub options: basalt_types::schema::ViewOptions,
    pub name: QualifiedName,
    pub or_replace: bool,
    pub is_temporary: bool,
    /// Whether the query may refer to the view itself (`CREATE RECURSIVE VIEW`).
    pub is_recursive: bool,
    /// Names for the leading output columns. Any remaining columns keep their names from the query.
    pub columns: Vec<String>,
    pub query: Box<Query>,
}

/// `CREATE TABLE … AS`, `SELECT … INTO` and `CREATE MATERIALIZED VIEW`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateTableAsStmt {
    /// The names of the parameters, if the statement is part of a routine.
    pub variables: Option<crate::variables::Variables>,
    pub name: QualifiedName,
    pub if_not_exists: bool,
    pub unlogged: bool,
    /// The `ON COMMIT` action if the table is temporary, and `None` otherwise.
    pub temporary: Option<OnCommit>,
    /// Names for the leading output columns. Any remaining columns keep their names from the query.
    pub columns: Vec<String>,
    pub engine: Option<Engine>,
    pub distribution: Option<DistributedClause>,
    pub parameters: Vec<crate::StorageParameter>,
    pub query: Box<Query>,
    /// Whether the statement was written as `SELECT … INTO`.
    pub is_select_into: bool,
    pub is_view: bool,
    /// False if `WITH NO DATA` was specified.
    pub with_data: bool,
}

/// The options of `CREATE SEQUENCE` or `ALTER SEQUENCE`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SequenceStmt {
    /// The type specified with `AS`.
    pub data_type: Option<TypeName>,
    /// The numeric options and `CYCLE`. The type is in `data_type` instead.
    pub options: SequenceOptions,
    /// The `OWNED BY` column. `None` if the clause is absent, and `Some(None)` for `OWNED BY NONE`.
    pub owned_by: Option<Option<ColumnName>>,
}

/// The action of an `ALTER VIEW`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ViewChange {
    /// `SET (…)`, or `RESET (…)` of the options that are not `None`.
    SetOptions {
        options: basalt_types::schema::ViewOptions,
        is_reset: bool,
    },
    Rename(String),
    RenameColumn {
        from: String,
        to: String,
    },
    OwnerTo(RoleName),
    SetSchema(String),
}

/// The action of an `ALTER SEQUENCE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SequenceChange {
    Options(Box<SequenceStmt>),
    Rename(String),
    OwnerTo(RoleName),
    SetSchema(String),
}

/// A column name qualified by its table and optionally its schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnName {
    pub schema: Option<String>,
    pub table: String,
    pub column: String,
}

/// `CREATE SCHEMA` and `ALTER SCHEMA`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaDefinition {
    /// `CREATE SCHEMA`. If `owner` is `None`, the current user owns the schema.
    Create {
        name: String,
        owner: Option<RoleName>,
        if_not_exists: bool,
        /// The text of each statement within it, in the order in which they run.
        elements: Vec<String>,
    },
    Rename {
        name: String,
        to: String,
    },
    OwnerTo {
        name: String,
        owner: RoleName,
    },
}

/// A role specification, as in `OWNER TO` or `AUTHORIZATION`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleName {
    /// `CURRENT_USER` or `CURRENT_ROLE`.
    Current,
    /// `SESSION_USER`.
    Session,
    Named(String),
}

/// The distribution clause of `CREATE TABLE`: `DISTRIBUTED GLOBALLY` or
/// `DISTRIBUTED BY (…) [IN TIER name]`. `IN TIER` alone has no columns, which selects the default
/// key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DistributedClause {
    Globally,
    By { columns: Vec<Ident>, tier: Option<String> },
}

/// The way in which `ALTER TABLE` specifies a new distribution.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DistributionChange {
    Clause(DistributedClause),
    /// `SET (…)`, with storage parameters.
    Set(Vec<StorageParameter>),
    /// `RESET (…)`, with the names of storage parameters.
    Reset(Vec<String>),
}

/// The options that can follow any DDL statement: `WAIT APPLIED …` and
/// `OPTION (TIMEOUT = seconds)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DdlOptions {
    /// The `WAIT APPLIED` mode. If `None`, the statement waits only briefly for the other
    /// instances.
    pub wait: Option<WaitApplied>,
    pub timeout: Option<Duration>,
    /// Whether the statement creates, rebuilds or drops an index `CONCURRENTLY`.
    pub is_concurrent: bool,
}

/// The instances that must apply a schema change before the statement completes: all of them, or
/// only the local one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitApplied {
    Globally,
    Locally,
}

/// A statement that acts on the session, such as transaction control, `SET`, or a prepared
/// statement or cursor command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionStmt {
    Begin {
        modes: TransactionModes,
        start: bool,
    },
    Commit {
        chain: bool,
    },
    Rollback {
        chain: bool,
    },
    RollbackTo {
        savepoint: String,
    },
    Savepoint {
        name: String,
    },
    Release {
        savepoint: String,
    },
    /// `SET TRANSACTION SNAPSHOT`, with an identifier from `pg_export_snapshot()`.
    SetSnapshot {
        id: String,
    },
    /// A statement with `AS OF SYSTEM TIME`, whose `time` is a timestamp or a negative interval.
    ReadPast {
        time: String,
        modes: TransactionModes,
        /// The command tag: `BEGIN`, `START TRANSACTION`, or `SET` for `SET TRANSACTION`.
        command: &'static str,
    },
    SetTransaction {
        modes: TransactionModes,
        session: bool,
    },
    Set {
        scope: SetScope,
        name: String,
        value: SetValue,
    },
    Show {
        name: String,
    },
    ShowAll,
    Reset {
        name: String,
    },
    ResetAll,
    Discard(DiscardTarget),
    /// `DEALLOCATE`. A `name` of `None` means `ALL`.
    Deallocate {
        name: Option<String>,
    },
    /// `CLOSE`. A `name` of `None` means `ALL`.
    Close {
        name: Option<String>,
    },
    /// `PREPARE`, which creates a named prepared statement. Its query is given as a byte range in
    /// the statement text.
    Prepare {
        name: String,
        types: Vec<TypeName>,
        statement: Range<usize>,
    },
    Execute {
        name: String,
        arguments: Vec<Range<usize>>,
        /// The byte range of a leading `EXPLAIN` and its options, if present.
        explain: Option<Range<usize>>,
    },
    Declare {
        name: String,
        options: CursorOptions,
        query: Range<usize>,
    },
    /// `FETCH`, or `MOVE`, which repositions the cursor without returning rows.
    Fetch {
        name: String,
        fetch: Fetch,
        is_move: bool,
    },
    /// `LOCK TABLE`. `mode` holds the lock mode's keywords in uppercase.
    Lock {
        tables: Vec<QualifiedName>,
        mode: String,
        /// False if `NOWAIT` was specified.
        waits: bool,
    },
    Listen {
        channel: String,
    },
    /// `UNLISTEN`. A `channel` of `None` means `*`.
    Unlisten {
        channel: Option<String>,
    },
    Notify {
        channel: String,
        /// The payload, or an empty string if none was specified.
        payload: String,
    },
    /// A maintenance command such as `VACUUM` or `ANALYZE`. Most of them do little, because row
    /// versions, indexes and the WAL are maintained automatically.
    Maintenance(Maintenance, Vec<MaintenanceTarget>),
    /// `SET CONSTRAINTS`.
    SetConstraints {
        /// The constraint names. Empty means `ALL`.
        names: Vec<QualifiedName>,
        is_deferred: bool,
    },
}

/// The options of `DECLARE … CURSOR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorOptions {
    /// True for `SCROLL`, false for `NO SCROLL`, and `None` if unspecified.
    pub scroll: Option<bool>,
    pub is_binary: bool,
    /// Whether `WITH HOLD` was specified.
    pub with_hold: bool,
}

/// The direction and count of `FETCH` or `MOVE`. A count of `i64::MAX` means `ALL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fetch {
    /// This many rows forward, or backward if negative.
    Forward(i64),
    /// The row at this 1-based position, counted from the end if negative.
    Absolute(i64),
    /// The row at this offset from the current one.
    Relative(i64),
}

/// The modes of `BEGIN` or `SET TRANSACTION`. A field is `None` if the mode was not specified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionModes {
    pub isolation: Option<Isolation>,
    pub read_only: Option<bool>,
    pub deferrable: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetScope {
    Session,
    Local,
}

/// The value in a `SET` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetValue {
    Default,
    /// The unquoted values. List settings such as `search_path` can have several.
    Values(Vec<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscardTarget {
    All,
    Plans,
    Sequences,
    Temp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Maintenance {
    Vacuum,
    Analyze,
    Checkpoint,
    Reindex { scope: ReindexScope, is_concurrent: bool },
    Cluster,
}

/// The kind of object that `REINDEX` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReindexScope {
    /// A table or an index.
    Relation,
    Schema,
    Database,
    /// The system catalogs of a database.
    System,
}

impl ReindexScope {
    /// Returns the name of the command if it cannot run inside a transaction block.
    pub fn standalone_command(self) -> Option<&'static str> {
        match self {
            ReindexScope::Relation => None,
            ReindexScope::Schema => Some("REINDEX SCHEMA"),
            ReindexScope::Database => Some("REINDEX DATABASE"),
            ReindexScope::System => Some("REINDEX SYSTEM"),
        }
    }
}

/// An object that a maintenance command names, and its listed columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MaintenanceTarget {
    pub name: QualifiedName,
    pub columns: Vec<String>,
}

/// `COPY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyStmt {
    pub subject: CopySubject,
    pub is_from: bool,
    pub endpoint: CopyEndpoint,
    pub options: Vec<CopyOption>,
    /// The `WHERE` condition of `COPY FROM`, and its byte range in the statement text.
    pub condition: Option<(Expr, Range<usize>)>,
}

/// The table or query whose rows `COPY` transfers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopySubject {
    Table {
        name: QualifiedName,
        /// The column list. Empty means all columns.
        columns: Vec<String>,
    },
    /// `COPY (query) TO`, with the byte range of the query in the statement text.
    Query(Range<usize>),
}

/// The external source or destination of `COPY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyEndpoint {
    /// `STDIN` or `STDOUT`.
    Client,
    File,
    Program,
}

/// A `COPY` option. Options in the legacy syntax are converted to their current names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyOption {
    pub name: String,
    pub value: CopyValue,
    pub span: Span,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyValue {
    None,
    Text(String),
    /// `*`, meaning all columns.
    All,
    Columns(Vec<String>),
}

/// `ALTER SYSTEM …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlterSystem {
    Set { name: String, value: SetValue, scope: SystemScope },
    Reset { name: String, scope: SystemScope },
    ResetAll { scope: SystemScope },
}

/// The tiers to which an `ALTER SYSTEM` statement applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SystemScope {
    Cluster,
    AllTiers,
    Tier(String),
}

/// The action of an `ALTER INDEX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexAction {
    Rename(String),
    /// `SET` or `RESET`.
    Parameters(Vec<ParameterChange>),
    /// `OWNER TO`, which has no effect, because an index belongs to the owner of its table.
    SetOwner,
    /// `ALTER COLUMN … SET STATISTICS`, which has no effect.
    SetStatistics,
}

/// The name of a storage parameter, and its new value unless it is reset.
pub type ParameterChange = (String, Option<String>);
