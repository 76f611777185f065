//! What a parsed statement is: sqlparser's tree where it has one, our own where it has none.

use std::ops::Range;
use std::time::Duration;

use basalt_types::function_def::{FunctionBody, FunctionVolatility};
use basalt_types::object_kind::{DefaultAclKind, ObjectKind};
use basalt_types::schema::{Engine, Identity};
use basalt_types::sequence::SequenceOptions;
use sqlparser::ast;

use super::names::QualifiedName;
use super::{LikeClause, Source};

/// One statement and the bytes of the query text it came from.
#[derive(Clone, Debug)]
pub struct Parsed {
    pub stmt: Stmt,
    /// Without the semicolon and surrounding blanks.
    pub range: Range<usize>,
}

impl Parsed {
    /// What the places in the statement are places of: `text`, which it came from, from its start on.
    pub fn source<'a>(&self, text: &'a str) -> Source<'a> {
        Source::new(text.get(self.range.clone()).unwrap_or(""))
    }
}

/// A statement.
#[derive(Clone, Debug)]
pub enum Stmt {
    /// A query, a change of rows, or an `EXPLAIN` of one.
    Sql(Box<ast::Statement>),
    /// A change of the schema.
    Ddl(Box<DdlStmt>),
    /// A change of the schema that our own grammar reads.
    Definition(Box<Definition>, DdlOptions),
    /// What the session does by itself.
    Session(SessionStmt),
    /// Users, roles and their rights.
    Access(AccessStmt),
    AlterSystem(AlterSystem),
    Copy(Box<CopyStmt>),
}

/// sqlparser's DDL tree and the clauses it does not know.
#[derive(Clone, Debug)]
pub struct DdlStmt {
    pub base: ast::Statement,
    /// The LIKE clauses of a `CREATE TABLE`.
    pub likes: Vec<LikeClause>,
    pub engine: Option<Engine>,
    pub distribution: Option<DistributedClause>,
    pub options: DdlOptions,
}

/// A change of the schema that sqlparser does not know, or not well enough.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Definition {
    Schema(SchemaDefinition),
    /// `ALTER TABLE … SET SCHEMA`.
    SetSchema {
        name: QualifiedName,
        if_exists: bool,
        to: String,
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
    /// `ALTER TABLE … ALTER column SET GENERATED …`, `SET` of an option of its sequence, and `RESTART`.
    AlterIdentity {
        name: QualifiedName,
        if_exists: bool,
        column: String,
        identity: Option<Identity>,
        options: SequenceOptions,
    },
    CreateView(CreateViewStmt),
    CreateTableAs(CreateTableAsStmt),
    RefreshMaterializedView {
        name: QualifiedName,
        /// Not `WITH NO DATA`.
        with_data: bool,
    },
    Comment(CommentStmt),
    CreateSequence {
        name: QualifiedName,
        if_not_exists: bool,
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
    Function(FunctionStmt),
}

/// A function of a user with the types of its parameters, if they are told.
pub type FunctionName = (QualifiedName, Option<Vec<ast::DataType>>);

/// A statement about a function of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FunctionStmt {
    Create(Box<CreateFunctionStmt>),
    /// Each with the types of its parameters, where they are told.
    Drop {
        functions: Vec<FunctionName>,
        if_exists: bool,
        cascade: bool,
    },
    OwnerTo {
        function: FunctionName,
        owner: RoleName,
    },
}

/// `CREATE FUNCTION … LANGUAGE sql`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateFunctionStmt {
    pub name: QualifiedName,
    pub or_replace: bool,
    pub parameters: Vec<ParameterStmt>,
    pub returns: Option<ReturnsStmt>,
    pub volatility: FunctionVolatility,
    pub is_strict: bool,
    pub text: Option<FunctionText>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParameterStmt {
    /// Empty for one without a name.
    pub name: String,
    pub ty: ast::DataType,
    /// Its place in the statement's text.
    pub default: Option<Range<usize>>,
}

/// `RETURNS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReturnsStmt {
    Type { is_set: bool, ty: ast::DataType },
    Columns { is_set: bool, columns: Vec<(String, ast::DataType)> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FunctionText {
    String(String),
    /// An expression or a statement, by its place in the statement's text.
    Query {
        text: Range<usize>,
        body: FunctionBody,
    },
}

/// `COMMENT ON`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommentStmt {
    pub on: CommentOn,
    /// `None`: `IS NULL`.
    pub text: Option<String>,
}

/// What a comment is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommentOn {
    Object(ObjectKind, QualifiedName),
    Column(ColumnName),
    Constraint {
        constraint: String,
        table: QualifiedName,
    },
    Function(FunctionName),
    Role(String),
    Extension(String),
    /// There is one, whatever it is called.
    Database,
}

/// A statement about a type of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypeStmt {
    /// `CREATE TYPE … AS ENUM`.
    CreateEnum {
        name: QualifiedName,
        labels: Vec<String>,
        /// It stands in a `DO` that says so.
        if_not_exists: bool,
    },
    CreateComposite {
        name: QualifiedName,
        fields: Vec<(String, ast::DataType)>,
    },
    CreateDomain {
        name: QualifiedName,
        data_type: ast::DataType,
        options: Vec<ast::ColumnOptionDef>,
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
        /// Another label, and whether the new one comes `BEFORE` it.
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
}

/// An action that only `ALTER DOMAIN` has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DomainChange {
    /// `None` drops it.
    SetDefault(Option<ast::Expr>),
    SetNullable(bool),
    AddCheck {
        name: Option<String>,
        condition: ast::Expr,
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
    pub name: QualifiedName,
    pub or_replace: bool,
    pub is_temporary: bool,
    /// Fewer than the query has, or none: the others keep their names.
    pub columns: Vec<String>,
    pub query: Box<ast::Query>,
    /// The bytes of the query in the statement's text.
    pub text: Range<usize>,
}

/// `CREATE TABLE … AS`, `SELECT … INTO` and `CREATE MATERIALIZED VIEW`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateTableAsStmt {
    pub name: QualifiedName,
    pub if_not_exists: bool,
    pub unlogged: bool,
    /// `TEMP`, and what `ON COMMIT` says.
    pub temporary: Option<ast::OnCommit>,
    /// Fewer than the query has, or none: the others keep their names.
    pub columns: Vec<String>,
    pub query: Box<ast::Query>,
    /// The bytes of the query in the statement's text.
    pub text: Range<usize>,
    /// Bytes in the midst of the query that are no part of it: `INTO name`.
    pub into: Option<Range<usize>>,
    pub is_view: bool,
    /// Not `WITH NO DATA`.
    pub with_data: bool,
}

/// What `CREATE SEQUENCE` and `ALTER SEQUENCE` say of a sequence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SequenceStmt {
    /// Behind `AS`.
    pub data_type: Option<ast::DataType>,
    /// All but the type.
    pub options: SequenceOptions,
    /// `Some(None)`: `OWNED BY NONE`.
    pub owned_by: Option<Option<ColumnName>>,
}

/// The action of an `ALTER VIEW`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ViewChange {
    Rename(String),
    RenameColumn { from: String, to: String },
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

/// A column with its table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnName {
    pub schema: Option<String>,
    pub table: String,
    pub column: String,
}

/// `CREATE SCHEMA` and `ALTER SCHEMA`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaDefinition {
    /// No owner: who asks.
    Create {
        name: String,
        owner: Option<RoleName>,
        if_not_exists: bool,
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

/// A role, as `OWNER TO` names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleName {
    /// `CURRENT_USER`, `CURRENT_ROLE`, `SESSION_USER`.
    Current,
    Named(String),
}

/// `DISTRIBUTED …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DistributedClause {
    Globally,
    By { columns: Vec<ast::Ident>, tier: Option<String> },
}

/// `WAIT APPLIED …` and `OPTION (TIMEOUT = seconds)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DdlOptions {
    /// Where not told, the statement waits for the others for a moment.
    pub wait: Option<WaitApplied>,
    pub timeout: Option<Duration>,
}

/// Where a schema change must be in force before the statement answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitApplied {
    Globally,
    Locally,
}

/// Statements about the session: transactions, settings, prepared statements.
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
    Discard(DiscardWhat),
    /// `None` is `ALL`.
    Deallocate {
        name: Option<String>,
    },
    /// `None` is `ALL`.
    Close {
        name: Option<String>,
    },
    /// Places are bytes of the statement's text.
    Prepare {
        name: String,
        types: Vec<ast::DataType>,
        statement: Range<usize>,
    },
    Execute {
        name: String,
        arguments: Vec<Range<usize>>,
        /// `EXPLAIN` and its options, if they stand before it.
        explain: Option<Range<usize>>,
    },
    Declare {
        name: String,
        options: CursorOptions,
        query: Range<usize>,
    },
    /// `FETCH`, or `MOVE` which gives no rows.
    Fetch {
        name: String,
        fetch: Fetch,
        moves: bool,
    },
    /// `LOCK TABLE`; the mode in upper case.
    Lock {
        tables: Vec<QualifiedName>,
        mode: String,
        /// Without `NOWAIT`.
        waits: bool,
    },
    Listen {
        channel: String,
    },
    /// `None`: `*`.
    Unlisten {
        channel: Option<String>,
    },
    Notify {
        channel: String,
        /// Empty for none.
        payload: String,
    },
    CreateExtension {
        name: String,
        if_not_exists: bool,
    },
    /// `VACUUM`, `ANALYZE` and the like: versions, statistics, indexes and the log take care of themselves.
    Maintenance(Maintenance),
    /// `SET CONSTRAINTS …`
    SetConstraints {
        /// None: `ALL`.
        names: Vec<QualifiedName>,
        is_deferred: bool,
    },
}

/// What `DECLARE` says of a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorOptions {
    /// `SCROLL` or `NO SCROLL`.
    pub scrolls: Option<bool>,
    pub is_binary: bool,
    /// `WITH HOLD`
    pub is_held: bool,
}

/// Where a cursor goes; `i64::MAX` is `ALL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fetch {
    /// So many rows on, or back for a negative number.
    Forward(i64),
    /// To this row, from 1, or from -1 counted from the end.
    Absolute(i64),
    /// To the row that is so many from here.
    Relative(i64),
}

/// The modes of `BEGIN` and `SET TRANSACTION`; `None` where not given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionModes {
    pub isolation: Option<Isolation>,
    pub read_only: Option<bool>,
    pub deferrable: Option<bool>,
}

impl TransactionModes {
    /// These, and `others` where they say nothing.
    pub fn or(self, others: TransactionModes) -> TransactionModes {
        TransactionModes {
            isolation: self.isolation.or(others.isolation),
            read_only: self.read_only.or(others.read_only),
            deferrable: self.deferrable.or(others.deferrable),
        }
    }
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

/// The value of a `SET`, as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetValue {
    Default,
    /// Each value unquoted; several for list settings such as `search_path`.
    Values(Vec<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscardWhat {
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
    Reindex,
    Cluster,
}

/// `COPY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyStmt {
    pub what: Copied,
    pub is_from: bool,
    pub place: CopyPlace,
    pub options: Vec<CopyOption>,
    /// Which rows are taken, and the bytes of that in the statement's text.
    pub condition: Option<(ast::Expr, Range<usize>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Copied {
    Table {
        name: QualifiedName,
        /// None: all.
        columns: Vec<String>,
    },
    /// The bytes of a statement in the statement's text.
    Query(Range<usize>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyPlace {
    /// `STDIN` or `STDOUT`.
    Client,
    File,
    Program,
}

/// An option of `COPY`, by its present name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyOption {
    pub name: String,
    pub value: CopyValue,
    pub span: sqlparser::tokenizer::Span,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyValue {
    None,
    Text(String),
    /// `*`
    All,
    Columns(Vec<String>),
}

/// Users, roles and rights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessStmt {
    CreateUser { name: String, if_not_exists: bool, options: UserOptions },
    AlterUser { name: String, change: UserChange },
    DropUser { names: Vec<String>, if_exists: bool },
    CreateRole { name: String, if_not_exists: bool, options: UserOptions },
    DropRole { names: Vec<String>, if_exists: bool },
    Grant(Grant),
    Revoke(Grant),
    DefaultPrivileges(DefaultPrivileges),
}

/// `ALTER DEFAULT PRIVILEGES`: rights on what will be made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefaultPrivileges {
    /// Who will make it; nobody stands for the user itself.
    pub makers: Vec<String>,
    /// Where; nowhere stands for everywhere.
    pub schemas: Vec<String>,
    pub grant: Grant,
    pub revoke: bool,
}

/// What `CREATE USER` and `ALTER USER` may say about a user.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct UserOptions {
    pub password: Option<String>,
    /// `PASSWORD NULL`.
    pub no_password: bool,
    pub method: Option<AuthMethod>,
    pub login: Option<bool>,
    pub superuser: Option<bool>,
    /// `CREATEROLE`.
    pub creates_roles: Option<bool>,
    /// `IN ROLE`: what a new user is a member of.
    pub roles: Vec<String>,
}

impl std::fmt::Debug for UserOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let password = self.password.as_ref().map(|_| "…");
        write!(f, "password {password:?}, method {:?}, login {:?}", self.method, self.login)?;
        if let Some(superuser) = self.superuser {
            write!(f, ", superuser {superuser}")?;
        }
        if let Some(creates) = self.creates_roles {
            write!(f, ", creates roles {creates}")?;
        }
        if !self.roles.is_empty() {
            write!(f, ", in {:?}", self.roles)?;
        }
        Ok(())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserChange {
    Options(UserOptions),
    Rename(String),
    /// `SET name = …`: what its new sessions begin with.
    Set {
        name: String,
        value: SetValue,
    },
    ResetAll,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMethod {
    ScramSha256,
    Md5,
}

/// `GRANT` or `REVOKE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub rights: Rights,
    /// Users or roles.
    pub grantees: Vec<String>,
    /// `GRANTED BY`.
    pub by: Option<String>,
}

/// What is granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rights {
    /// Membership of roles.
    Roles(Vec<String>),
    Privileges {
        privileges: Vec<Privilege>,
        on: Objects,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Privilege {
    All,
    Read,
    Write,
    Create,
    Alter,
    Drop,
    Execute,
    Login,
    Usage,
}

/// What a privilege is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Objects {
    AllTables,
    AllUsers,
    AllRoles,
    Tables(Vec<ast::ObjectName>),
    Users(Vec<String>),
    Roles(Vec<String>),
    Schemas(Vec<String>),
    /// The tables that are in these schemas now.
    TablesIn(Vec<String>),
    /// The sequences that are in these schemas now.
    SequencesIn(Vec<String>),
    /// `ON DATABASE`: there is one.
    Database,
    /// What everyone may use, and nobody can be kept from.
    Common(CommonObjects),
    /// For [`DefaultPrivileges`].
    DefaultAcl(DefaultAclKind),
}

/// What everyone may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommonObjects {
    Functions(Vec<QualifiedName>),
    /// All functions in these schemas.
    FunctionsIn(Vec<String>),
    Types(Vec<QualifiedName>),
    /// Functions that will be made, or types.
    DefaultAcl,
}

/// `ALTER SYSTEM …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlterSystem {
    Set { name: String, value: SetValue, scope: SystemScope },
    Reset { name: String, scope: SystemScope },
    ResetAll { scope: SystemScope },
}

/// Which tiers `ALTER SYSTEM` is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SystemScope {
    Cluster,
    AllTiers,
    Tier(String),
}

/// The EXCLUDE clause of a window frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    Nothing,
    CurrentRow,
    /// Excludes the current row and its peers.
    Group,
    /// Excludes the peers of the current row, but not the row itself.
    Ties,
}
