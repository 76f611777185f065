//! The parsed form of a routine. Names are already resolved to variables and labels.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlResult, SqlState, UserId};
use basalt_parser::VariableConflict;
use basalt_plan::Prepared;
use basalt_plan::session_inputs::{FetchStage, SessionInputs};
use basalt_types::SqlType;
use basalt_types::composite::CompositeType;
use basalt_types::function_def::DomainRef;

/// The position of a variable in [`Program::variables`].
pub type Slot = usize;
/// The number of a block or loop within its routine.
pub type LabelId = usize;

/// A property of a trigger's invocation that its function can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TriggerVariable {
    New,
    Old,
    Name,
    When,
    Level,
    Operation,
    TableOid,
    TableName,
    TableSchema,
    ArgumentCount,
    Arguments,
}

/// The names and types of the variables of a trigger function.
pub const TRIGGER_VARIABLES: [(&str, SqlType, TriggerVariable); 12] = [
    ("new", SqlType::Record, TriggerVariable::New),
    ("old", SqlType::Record, TriggerVariable::Old),
    ("tg_name", SqlType::Name, TriggerVariable::Name),
    ("tg_when", SqlType::Text, TriggerVariable::When),
    ("tg_level", SqlType::Text, TriggerVariable::Level),
    ("tg_op", SqlType::Text, TriggerVariable::Operation),
    ("tg_relid", SqlType::Oid, TriggerVariable::TableOid),
    ("tg_relname", SqlType::Name, TriggerVariable::TableName),
    ("tg_table_name", SqlType::Name, TriggerVariable::TableName),
    ("tg_table_schema", SqlType::Name, TriggerVariable::TableSchema),
    ("tg_nargs", SqlType::Int4, TriggerVariable::ArgumentCount),
    ("tg_argv", SqlType::TextArray, TriggerVariable::Arguments),
];

/// A parsed function, procedure or `DO` block.
#[derive(Debug)]
pub struct Program {
    /// The routine's name in error reports.
    pub(crate) name: Rc<str>,
    pub(crate) variables: Vec<Variable>,
    /// The variables that receive the arguments.
    pub(crate) inputs: Vec<Slot>,
    /// The output parameters and the columns of `RETURNS TABLE`.
    pub(crate) outputs: Vec<Slot>,
    /// The inputs and outputs that are declared with a domain, which each assignment must satisfy.
    pub(crate) domains: Vec<(Slot, DomainRef)>,
    /// The variable `$0`, which has the result type, if that is polymorphic.
    pub(crate) result: Option<Slot>,
    /// The [`TRIGGER_VARIABLES`] that the body names, or `None` if this is not a trigger function.
    pub(crate) trigger: Option<Vec<(Slot, TriggerVariable)>>,
    /// The variables `TG_EVENT` and `TG_TAG`, or `None` if this is not an event trigger function.
    pub(crate) event_trigger: Option<[Slot; 2]>,
    pub(crate) found: Slot,
    pub(crate) body: Block,
    pub(crate) options: Options,
}

/// The properties of a routine that affect all its statements.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub conflict: VariableConflict,
    pub prints_strict_params: bool,
    /// Whether the routine is written in SQL instead of PL/pgSQL.
    pub is_sql: bool,
    /// Whether the body is an SQL-standard one, whose names were resolved when it was created.
    pub is_stored: bool,
    /// Whether it is `STABLE` or `IMMUTABLE`, so that it must not write.
    pub is_read_only: bool,
    pub returns_set: bool,
}

#[derive(Debug)]
pub struct Variable {
    pub name: String,
    pub ty: TypeSpec,
    pub is_constant: bool,
    pub is_not_null: bool,
    pub default: Option<Sql>,
    pub line: u32,
    pub cursor: Option<BoundCursor>,
}

/// The declared type of a variable.
#[derive(Debug)]
pub enum TypeSpec {
    /// A type that is known without the catalog. `Unknown` takes the type of each assigned value.
    Known(SqlType),
    /// A query whose only column has the type, and which casts `$1` to it.
    Query(Sql),
    /// `table.column%TYPE`, as a query that casts `$1` to the table's row type, and the column's
    /// name.
    Column(Sql, String),
    /// `variable%TYPE`, or `variable.field%TYPE`.
    SameAs(Slot, Option<String>),
    /// A type with a `COLLATE` clause, and a query whose only column has that collation.
    Collated(Box<TypeSpec>, Sql),
}

/// The query of a cursor variable that was declared with one.
#[derive(Debug)]
pub struct BoundCursor {
    pub parameters: Vec<Slot>,
    pub query: Sql,
    pub scroll: Option<bool>,
}

/// An embedded SQL statement or expression.
#[derive(Debug)]
pub struct Sql {
    /// The text as written, for error reports.
    pub source: Rc<str>,
    /// The words that introduce `source` in an error's context.
    pub kind: &'static str,
    /// The complete statement.
    pub text: String,
    /// The offset in `text` at which a `LIMIT` may be inserted, if only its first rows are needed.
    pub limit_at: Option<usize>,
    /// The names in the text that can refer to variables.
    pub references: Vec<Reference>,
    /// Whether the text is an expression that consists of its only reference.
    pub is_reference: bool,
    /// The number of bytes that precede the routine's text in `text`, and the offset of that text
    /// in the routine's body.
    pub origin: (usize, usize),
    pub plan: RefCell<Option<Rc<CachedPlan>>>,
}

/// A variable, or a field of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The qualified name as written, such as `block.r.id`.
    pub name: String,
    pub slot: Slot,
    pub field: Option<String>,
}

/// A plan, with the circumstances in which it applies.
#[derive(Debug)]
pub struct CachedPlan {
    pub prepared: Arc<Prepared>,
    pub user: UserId,
    /// The type of each reference, or `None` for one that did not resolve to a value.
    pub types: Vec<Option<SqlType>>,
    /// The transition tables that the statement mentions, each with its row type and the type of
    /// its parameter.
    pub tables: Vec<(String, CompositeType, SqlType)>,
    /// Whether the plan is an expression that needs no statement.
    pub is_expression: bool,
    /// The type of a result row, once it has been needed.
    pub row_type: Cell<Option<CompositeType>>,
    /// The result of [`CachedPlan::needs_cursor`], once it has been needed.
    pub needs_cursor: Cell<Option<bool>>,
    pub uses: Cell<u32>,
    /// The number of consecutive failures to batch the group that starts with this statement.
    pub batch_misses: Cell<u8>,
    /// The number of executions before the next attempt at that.
    pub batch_skips: Cell<u8>,
}

impl CachedPlan {
    /// Returns the type of the statement's result rows.
    pub fn row_type(&self) -> SqlResult<CompositeType> {
        let ty = self.row_type.get().map_or_else(|| self.prepared.row_type(), Ok)?;
        self.row_type.set(Some(ty));
        Ok(ty)
    }

    /// Returns whether a loop must read the statement through a cursor, because it matters when its
    /// rows are computed. The cursor also checks that the body changes no setting that they depend
    /// on.
    pub fn needs_cursor(&self) -> bool {
        let needs_cursor = self.needs_cursor.get().unwrap_or_else(|| {
            self.prepared.depends_on_demand()
                || self.prepared.early_inputs(FetchStage::Later) != SessionInputs::default()
        });
        self.needs_cursor.set(Some(needs_cursor));
        needs_cursor
    }
}

#[derive(Debug, Default)]
pub struct Block {
    pub id: LabelId,
    pub declared: Vec<Slot>,
    pub statements: Vec<Statement>,
    pub handlers: Option<Handlers>,
}

/// The `EXCEPTION` section of a block.
#[derive(Debug)]
pub struct Handlers {
    pub sqlstate: Slot,
    pub sqlerrm: Slot,
    /// The conditions of each handler, with `None` for `OTHERS`, and its statements.
    pub arms: Vec<(Vec<Option<SqlState>>, Vec<Statement>)>,
}

#[derive(Debug)]
pub struct Statement {
    pub line: u32,
    /// The name of the kind of statement, for error reports.
    pub name: &'static str,
    pub kind: StatementKind,
}

#[derive(Debug)]
pub enum StatementKind {
    Block(Block),
    Assign {
        target: Target,
        value: Sql,
    },
    /// `IF` or `CASE`. The conditions of a simple `CASE` compare with the variable in `operand`.
    /// Without `otherwise`, it is an error if no condition holds.
    Branch {
        operand: Option<(Slot, Sql)>,
        arms: Vec<(Sql, Vec<Statement>)>,
        otherwise: Option<Vec<Statement>>,
    },
    Loop {
        id: LabelId,
        kind: Box<LoopKind>,
        body: Vec<Statement>,
    },
    /// `EXIT` or `CONTINUE`.
    Jump {
        to: LabelId,
        is_exit: bool,
        condition: Option<Sql>,
    },
    Return(Option<Sql>),
    ReturnNext(Option<Sql>),
    ReturnQuery(Query),
    /// The last statement of an SQL function, whose rows are the result.
    ReturnRows(Sql),
    Raise(Box<Raise>),
    Reraise,
    Assert {
        condition: Sql,
        message: Option<Box<Sql>>,
    },
    /// A statement whose rows are discarded.
    Perform(Sql),
    Run {
        query: Query,
        into: Option<IntoClause>,
    },
    /// `CALL`, with the name of each named argument and each argument that is a variable.
    Call {
        sql: Sql,
        arguments: Vec<(Option<String>, Option<Target>)>,
    },
    GetDiagnostics {
        is_stacked: bool,
        items: Vec<(Target, Diagnostic)>,
    },
    Open {
        cursor: Slot,
        source: CursorSource,
    },
    /// `FETCH`, or `MOVE` if there are no targets.
    Fetch {
        cursor: Slot,
        direction: Direction,
        targets: Vec<Target>,
    },
    Close(Slot),
    EndTransaction {
        commits: bool,
        chains: bool,
    },
    Null,
}

#[derive(Debug)]
pub enum LoopKind {
    Forever,
    While(Sql),
    Integers {
        variable: Slot,
        from: Sql,
        to: Sql,
        step: Option<Box<Sql>>,
        is_reversed: bool,
    },
    Rows {
        targets: Vec<Target>,
        query: Query,
    },
    Cursor {
        record: Slot,
        cursor: Slot,
        arguments: Vec<Sql>,
    },
    /// `FOREACH`, over subarrays with `slice` dimensions, or elements if that is 0.
    Elements {
        targets: Vec<Target>,
        slice: usize,
        array: Sql,
    },
}

/// A statement, or an expression that computes the text of one.
#[derive(Debug)]
pub enum Query {
    Static(Sql),
    Dynamic { text: Sql, using: Vec<Sql> },
}

#[derive(Debug)]
pub struct IntoClause {
    pub targets: Vec<Target>,
    pub is_strict: bool,
}

/// A variable, or a part of one, that is assigned.
#[derive(Debug)]
pub struct Target {
    pub slot: Slot,
    pub path: Vec<Selector>,
}

#[derive(Debug)]
pub enum Selector {
    Field(String),
    /// Consecutive subscripts.
    Subscripts(Vec<Subscript>),
}

#[derive(Debug)]
pub struct Subscript {
    pub lower: Option<Sql>,
    /// The index, or the upper bound of a slice.
    pub upper: Option<Sql>,
    pub is_slice: bool,
}

#[derive(Debug)]
pub enum CursorSource {
    /// The query of the declaration, with these arguments in the order of its parameters.
    Bound(Vec<Sql>),
    Query {
        query: Query,
        scroll: Option<bool>,
    },
}

/// The movement of a cursor.
#[derive(Debug)]
pub struct Direction {
    pub kind: DirectionKind,
    pub count: Count,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectionKind {
    Forward,
    Backward,
    Absolute,
    Relative,
}

#[derive(Debug)]
pub enum Count {
    Constant(i64),
    Computed(Box<Sql>),
}

#[derive(Debug)]
pub struct Raise {
    /// The severity of the notice, or `None` for an error.
    pub severity: Option<&'static str>,
    /// The SQLSTATE, and the text that named it.
    pub condition: Option<(SqlState, String)>,
    /// The parts of the message between its placeholders. Empty if there is no format.
    pub format: Vec<String>,
    pub arguments: Vec<Sql>,
    /// The `USING` options. Each is named by the item that reports it.
    pub options: Vec<(Diagnostic, Sql)>,
}

/// An item of `GET DIAGNOSTICS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Diagnostic {
    RowCount,
    Context,
    SqlState,
    Message,
    Detail,
    Hint,
    ExceptionContext,
    Column,
    Constraint,
    DataType,
    Table,
    Schema,
}

/// Each [`Diagnostic`] with its name in `GET DIAGNOSTICS`, and in `RAISE` if it can be set.
pub const DIAGNOSTICS: [(Diagnostic, &str, Option<&str>); 12] = [
    (Diagnostic::RowCount, "row_count", None),
    (Diagnostic::Context, "pg_context", None),
    (Diagnostic::SqlState, "returned_sqlstate", Some("errcode")),
    (Diagnostic::Message, "message_text", Some("message")),
    (Diagnostic::Detail, "pg_exception_detail", Some("detail")),
    (Diagnostic::Hint, "pg_exception_hint", Some("hint")),
    (Diagnostic::ExceptionContext, "pg_exception_context", None),
    (Diagnostic::Column, "column_name", Some("column")),
    (Diagnostic::Constraint, "constraint_name", Some("constraint")),
    (Diagnostic::DataType, "pg_datatype_name", Some("datatype")),
    (Diagnostic::Table, "table_name", Some("table")),
    (Diagnostic::Schema, "schema_name", Some("schema")),
];
