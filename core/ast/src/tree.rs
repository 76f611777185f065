//! The nodes of the tree, from statements down to type names.
//!
//! A node has a [`Span`] only for a token that none of its children covers.
//! [`Node::span`](crate::Node::span) computes the extent of a whole node.

use std::borrow::Cow;

use crate::name::{CATALOG_SCHEMA, Ident, QualifiedName, Span};

/// The maximum number of expressions and set operations on one path through a parsed tree. A chain
/// of `AND` or of `OR` is one level, whatever its length.
pub const DEPTH_MAX: usize = 400;

/// A statement that the planner turns into a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Statement {
    /// A query, or a DML statement that starts with `WITH`.
    Query(Box<Query>),
    Insert(Box<Insert>),
    Update(Box<Update>),
    Delete(Box<Delete>),
    Merge(Box<Merge>),
    Call(Box<Function>),
    /// `EXPLAIN`. The keywords `ANALYZE` and `VERBOSE` are among the options.
    Explain {
        options: Vec<ExplainOption>,
        statement: Box<Statement>,
    },
}

impl Statement {
    /// Returns the `RETURNING` list, if the statement has one.
    pub fn returning_mut(&mut self) -> Option<&mut Vec<SelectItem>> {
        match self {
            Statement::Insert(insert) => insert.returning.as_mut(),
            Statement::Update(update) => update.returning.as_mut(),
            Statement::Delete(delete) => delete.returning.as_mut(),
            Statement::Merge(merge) => merge.returning.as_mut(),
            _ => None,
        }
    }
}

/// An option of `EXPLAIN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExplainOption {
    pub name: Ident,
    /// The value in lowercase and without quotes, or an empty string if it is omitted.
    pub value: String,
}

/// The table or view that a DML statement changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetTable {
    pub name: QualifiedName,
    pub is_only: bool,
    /// The alias, which has no column names.
    pub alias: Option<TableAlias>,
}

/// `INSERT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Insert {
    pub table: TargetTable,
    /// The column list, which is empty if it is omitted.
    pub columns: Vec<Ident>,
    /// The [path](ColumnTarget::path) of each listed column, or nothing if all are whole columns.
    /// It is not part of a stored tree.
    pub paths: Vec<Vec<Access>>,
    pub overriding: Option<Overriding>,
    /// The rows to insert, or `None` for `DEFAULT VALUES`.
    pub source: Option<Box<Query>>,
    pub on_conflict: Option<OnConflict>,
    pub returning: Option<Vec<SelectItem>>,
}

/// The `OVERRIDING` clause of an `INSERT`, which selects the source of identity column values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overriding {
    /// `SYSTEM VALUE`: use the supplied values, even for a `GENERATED ALWAYS` column.
    System,
    /// `USER VALUE`: ignore the supplied values and use the sequence.
    User,
}

/// `ON CONFLICT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnConflict {
    pub target: Option<ConflictTarget>,
    /// The action, or `None` for `DO NOTHING`.
    pub update: Option<ConflictUpdate>,
}

/// The unique index or constraint whose violation `ON CONFLICT` handles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConflictTarget {
    /// `ON CONSTRAINT name`.
    Constraint(Ident),
    /// `(keys) WHERE predicate`, from which the index is inferred.
    Index { keys: Vec<Expr>, predicate: Option<Expr> },
}

/// `DO UPDATE SET assignments WHERE selection`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConflictUpdate {
    /// The assignments. There are none for `DO REPLACE`, which a stored tree cannot contain.
    pub assignments: Vec<Assignment>,
    pub selection: Option<Expr>,
}

/// `UPDATE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    pub table: TargetTable,
    pub assignments: Vec<Assignment>,
    pub from: Vec<TableWithJoins>,
    /// The `WHERE` condition.
    pub selection: Option<Expr>,
    pub returning: Option<Vec<SelectItem>>,
}

/// An item of a `SET` clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub target: AssignmentTarget,
    pub value: Expr,
}

/// The left side of an [`Assignment`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssignmentTarget {
    Column(ColumnTarget),
    /// A parenthesized list, which is assigned the fields of a row.
    Row(Vec<ColumnTarget>),
}

/// A column, or a part of its value, that is assigned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnTarget {
    pub column: Ident,
    /// Either one field or any number of subscripts. It is empty for the whole column.
    pub path: Vec<Access>,
}

/// `DELETE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delete {
    pub table: TargetTable,
    pub using: Vec<TableWithJoins>,
    /// The `WHERE` condition.
    pub selection: Option<Expr>,
    pub returning: Option<Vec<SelectItem>>,
}

/// `MERGE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Merge {
    pub table: TargetTable,
    pub source: TableWithJoins,
    pub on: Expr,
    pub clauses: Vec<MergeClause>,
    /// The `RETURNING` list, which no stored definition has.
    pub returning: Option<Vec<SelectItem>>,
}

/// `WHEN [NOT] MATCHED AND condition THEN action`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergeClause {
    pub kind: MergeMatch,
    pub condition: Option<Expr>,
    pub action: MergeAction,
}

/// The rows to which a [`MergeClause`] applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeMatch {
    /// `NOT MATCHED [BY TARGET]`: source rows without a target row.
    OnlySource,
    Matched,
    /// `NOT MATCHED BY SOURCE`: target rows without a source row.
    OnlyTarget,
}

/// The action of a [`MergeClause`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MergeAction {
    Nothing,
    Delete,
    Update(Vec<Assignment>),
    Insert {
        columns: Vec<Ident>,
        values: Vec<Expr>,
    },
    /// An `INSERT` with an `OVERRIDING` clause. No stored definition contains one.
    InsertOverriding {
        columns: Vec<Ident>,
        overriding: Overriding,
        values: Vec<Expr>,
    },
}

/// A query body with the clauses that apply to its whole result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    pub with: Option<With>,
    pub body: SetExpr,
    pub order_by: Vec<OrderByExpr>,
    /// The count of `LIMIT` or `FETCH FIRST`, or `None` if there is none or it is `ALL`.
    pub limit: Option<Expr>,
    /// Whether the limit is `WITH TIES`.
    pub with_ties: bool,
    pub offset: Option<Expr>,
    pub locks: Vec<LockClause>,
}

impl Query {
    /// Creates a query that has only a body.
    pub fn new(body: SetExpr) -> Query {
        let (order_by, locks) = (Vec::new(), Vec::new());
        Query { with: None, body, order_by, limit: None, with_ties: false, offset: None, locks }
    }

    /// Returns whether the query has more than a body.
    pub fn has_clauses(&self) -> bool {
        self.with.is_some()
            || !self.order_by.is_empty()
            || self.limit.is_some()
            || self.offset.is_some()
            || !self.locks.is_empty()
    }
}

/// A `WITH` clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct With {
    pub recursive: bool,
    pub ctes: Vec<Cte>,
    /// The span of the keyword `WITH`.
    pub span: Span,
}

/// One query of a `WITH` clause (a common table expression).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cte {
    pub alias: TableAlias,
    /// True for `MATERIALIZED`, false for `NOT MATERIALIZED`, and `None` if unspecified.
    pub materialized: Option<bool>,
    pub query: Box<Query>,
    pub search: Option<SearchClause>,
    pub cycle: Option<Box<CycleClause>>,
}

/// `SEARCH {DEPTH | BREADTH} FIRST BY columns SET sequence`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchClause {
    pub is_depth_first: bool,
    pub columns: Vec<Ident>,
    /// The name of the added column by which the rows can be sorted.
    pub sequence: Ident,
}

/// `CYCLE columns SET mark TO values[0] DEFAULT values[1] USING path`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CycleClause {
    pub columns: Vec<Ident>,
    /// The name of the added column that has the first of `values` in a row that closes a cycle,
    /// and otherwise the second.
    pub mark: Ident,
    pub values: [Expr; 2],
    /// The name of the added column that lists the visited rows.
    pub path: Ident,
}

/// The body of a [`Query`], or an operand of a set operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetExpr {
    Select(Box<Select>),
    /// A query in parentheses.
    Query(Box<Query>),
    SetOperation {
        left: Box<SetExpr>,
        op: SetOperator,
        all: bool,
        right: Box<SetExpr>,
    },
    Values(Values),
    /// `INSERT`, `UPDATE`, `DELETE` or `MERGE`, after `WITH` or as one of its queries.
    Dml(Statement),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetOperator {
    Union,
    Intersect,
    Except,
}

/// A `VALUES` list. Its rows may differ in length, which the binder rejects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Values {
    pub rows: Vec<Vec<Expr>>,
    /// The span from the first row's opening parenthesis to the last row's closing one.
    pub span: Span,
}

/// A locking clause, such as `FOR UPDATE OF t NOWAIT`. One that lists several tables is split into
/// one clause per table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockClause {
    pub strength: LockStrength,
    /// The name of the `FROM` item to lock, or `None` for all items.
    pub of: Option<String>,
    pub wait: LockWait,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockStrength {
    KeyShare,
    Share,
    NoKeyUpdate,
    Update,
}

/// The behavior of a [`LockClause`] for a row that another transaction has locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockWait {
    Wait,
    SkipLocked,
    NoWait,
}

/// `SELECT`, up to and including its `WINDOW` clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Select {
    pub distinct: Option<Distinct>,
    pub projection: Vec<SelectItem>,
    pub from: Vec<TableWithJoins>,
    /// The `WHERE` condition.
    pub selection: Option<Expr>,
    pub group_by: Vec<GroupItem>,
    /// Whether the clause is `GROUP BY DISTINCT`, which removes duplicate grouping sets.
    pub has_distinct_groups: bool,
    pub having: Option<Expr>,
    pub windows: Vec<NamedWindow>,
    /// The span of the keyword `SELECT`.
    pub span: Span,
}

/// `DISTINCT` or `DISTINCT ON (…)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Distinct {
    Rows,
    On(Vec<Expr>),
}

/// An item of a select list or of `RETURNING`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SelectItem {
    Expr {
        expr: Expr,
        alias: Option<Ident>,
    },
    Star(Star),
    /// `(row).*`, where `row` is not a simple name. It includes the parentheses, and `span` extends
    /// to the asterisk.
    Fields {
        row: Expr,
        span: Span,
    },
}

/// `*`, `name.*` or `(name).*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Star {
    /// The parts of the name, which is empty for `*`.
    pub qualifier: Vec<Ident>,
    /// Whether the name is in parentheses. It then means a column in preference to a table.
    pub is_parenthesized: bool,
    /// The span from the name to the asterisk.
    pub span: Span,
}

/// An item of `GROUP BY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupItem {
    Expr(Expr),
    /// `()` or `(a, b, …)`, which is one grouping set.
    List(Vec<Expr>),
    /// `ROLLUP (…)`, with the expressions of each element.
    Rollup(Vec<Vec<Expr>>),
    /// `CUBE (…)`, with the expressions of each element.
    Cube(Vec<Vec<Expr>>),
    /// `GROUPING SETS (…)`.
    Sets(Vec<GroupItem>),
}

/// A sort key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderByExpr {
    pub expr: Expr,
    pub sort: Option<SortOrder>,
    /// True for `NULLS FIRST`, false for `NULLS LAST`, and `None` if unspecified.
    pub nulls_first: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SortOrder {
    Asc,
    Desc,
    Using(Operator),
}

/// An item of a `FROM` list. Its joins associate to the left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableWithJoins {
    pub relation: TableFactor,
    pub joins: Vec<Join>,
}

/// A join with the preceding part of a [`TableWithJoins`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    pub kind: JoinType,
    pub relation: TableFactor,
    pub constraint: JoinConstraint,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinType {
    Inner,
    Left,
    Right,
    Full,
}

/// The condition of a [`Join`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinConstraint {
    On(Expr),
    Using(Vec<Ident>),
    Natural,
    /// No condition: the join is a `CROSS JOIN`, and its type is [`JoinType::Inner`].
    Cross,
}

/// An operand of a join, with its alias.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFactor {
    pub source: TableSource,
    pub alias: Option<TableAlias>,
}

/// The source of a [`TableFactor`]'s rows. A function can always refer to the preceding `FROM`
/// items, so `LATERAL` is recorded only for a subquery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableSource {
    /// A table, view or `WITH` query.
    Table {
        name: QualifiedName,
        is_only: bool,
        sample: Option<Box<TableSample>>,
    },
    Function {
        name: QualifiedName,
        args: Box<Arguments>,
        with_ordinality: bool,
    },
    /// `ROWS FROM (calls)`.
    RowsFrom {
        calls: Vec<Expr>,
        with_ordinality: bool,
    },
    Subquery {
        query: Box<Query>,
        is_lateral: bool,
    },
    /// A join in parentheses.
    Join(Box<TableWithJoins>),
    JsonTable(Box<JsonTable>),
}

/// `TABLESAMPLE method (size)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableSample {
    pub method: SampleMethod,
    /// A percentage, or the number of rows for [`SampleMethod::SystemRows`].
    pub percent: Expr,
}

/// The way in which `TABLESAMPLE` chooses rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SampleMethod {
    System,
    Bernoulli,
    /// The method of the extension `tsm_system_rows`.
    SystemRows,
}

/// `AS name (columns)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableAlias {
    pub name: Ident,
    pub columns: Vec<ColumnAlias>,
}

/// A column of a [`TableAlias`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnAlias {
    pub name: Ident,
    /// The type, which only the alias of a function can have.
    pub data_type: Option<TypeName>,
}

/// A value expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expr {
    /// The name of a column, a variable or a whole row.
    Identifier(Ident),
    /// A name with two or more parts, such as `t.a`.
    CompoundIdentifier(Vec<Ident>),
    /// `name.*`, as a whole row or as the list of its fields.
    Star(Star),
    Value(Value, Span),
    /// The keyword `DEFAULT`, which is valid only as an inserted or assigned value.
    Default(Span),
    /// An expression in parentheses.
    Nested(Box<Expr>),
    /// Two or more operands of `AND`.
    And(Vec<Expr>),
    /// Two or more operands of `OR`.
    Or(Vec<Expr>),
    Not(Box<Expr>),
    /// A prefix operator, such as `-`.
    UnaryOp {
        op: &'static str,
        expr: Box<Expr>,
    },
    BinaryOp {
        left: Box<Expr>,
        op: Operator,
        right: Box<Expr>,
    },
    /// `left op ANY (right)` or `left op ALL (right)`, where `right` is an array or a subquery.
    Quantified {
        left: Box<Expr>,
        op: Operator,
        all: bool,
        right: Box<Expr>,
    },
    /// `expr IS [NOT] test`.
    Is {
        expr: Box<Expr>,
        test: IsTest,
        negated: bool,
    },
    /// `left IS [NOT] DISTINCT FROM right`.
    IsDistinct {
        left: Box<Expr>,
        right: Box<Expr>,
        negated: bool,
    },
    InList {
        expr: Box<Expr>,
        list: Vec<Expr>,
        negated: bool,
    },
    InSubquery {
        expr: Box<Expr>,
        subquery: Box<Query>,
        negated: bool,
    },
    Between {
        expr: Box<Expr>,
        low: Box<Expr>,
        high: Box<Expr>,
        negated: bool,
    },
    /// `expr [NOT] kind pattern ESCAPE escape`.
    Like {
        kind: LikeKind,
        expr: Box<Expr>,
        pattern: Box<Expr>,
        escape: Option<Box<Expr>>,
        negated: bool,
    },
    Overlaps {
        left: Box<Expr>,
        right: Box<Expr>,
    },
    Cast {
        expr: Box<Expr>,
        data_type: Box<TypeName>,
    },
    /// A cast that the binder applied when the definition was stored. It is only printed: the
    /// parser never produces it, and it is removed before the tree is bound again.
    ImplicitCast {
        expr: Box<Expr>,
        data_type: Box<TypeName>,
    },
    Collate {
        expr: Box<Expr>,
        collation: Box<QualifiedName>,
    },
    /// Field selections and subscripts, such as `(a).b[1]`.
    Indirection {
        root: Box<Expr>,
        path: Vec<Access>,
    },
    Function(Box<Function>),
    /// `CASE`, whose span extends to `END`.
    Case {
        operand: Option<Box<Expr>>,
        conditions: Vec<CaseWhen>,
        else_result: Option<Box<Expr>>,
        span: Span,
    },
    /// A row constructor, with the span of the keyword `ROW` if it is required.
    Row(Vec<Expr>, Span),
    /// `ARRAY[…]`, or `[…]` inside it.
    Array(Vec<Expr>),
    /// `ARRAY(query)`, with the span of the keyword.
    ArraySubquery(Box<Query>, Span),
    Subquery(Box<Query>),
    Exists(Box<Query>),
    /// `INTERVAL value fields (precision)`. See [`TypeName::interval_fields`].
    Interval {
        value: Box<Expr>,
        fields: Option<String>,
        precision: Option<u64>,
    },
    AtTimeZone {
        timestamp: Box<Expr>,
        time_zone: Box<Expr>,
    },
    /// `EXTRACT(field FROM expr)`, with the field in lowercase.
    Extract {
        field: String,
        expr: Box<Expr>,
    },
    /// `POSITION(needle IN haystack)`.
    Position {
        needle: Box<Expr>,
        haystack: Box<Expr>,
    },
    /// `SUBSTRING(expr FROM start FOR count)`, with at least one of the two clauses.
    Substring {
        expr: Box<Expr>,
        start: Option<Box<Expr>>,
        count: Option<Box<Expr>>,
    },
    /// `TRIM(side characters FROM expr)`.
    Trim {
        side: TrimSide,
        characters: Option<Box<Expr>>,
        expr: Box<Expr>,
    },
    /// `OVERLAY(expr PLACING placing FROM start FOR count)`.
    Overlay {
        expr: Box<Expr>,
        placing: Box<Expr>,
        start: Box<Expr>,
        count: Option<Box<Expr>>,
    },
    /// An SQL/JSON function with clauses, whose span extends to its closing parenthesis.
    Json(Box<JsonExpr>, Span),
}

impl Expr {
    /// Returns the expression inside any number of parentheses.
    pub fn without_parens(&self) -> &Expr {
        let mut expr = self;
        while let Expr::Nested(inner) = expr {
            expr = inner;
        }
        expr
    }

    /// Returns the expression, and leaves `NULL` in its place.
    pub fn take(&mut self) -> Expr {
        std::mem::replace(self, Expr::Value(Value::Null, Span::EMPTY))
    }
}

/// A literal or a parameter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Null,
    Boolean(bool),
    /// The text of an unsigned number.
    Number(String),
    /// The value of a string, however it is quoted.
    String(String),
    /// The digits of `B'…'`.
    BitString(String),
    /// The digits of `X'…'`.
    HexString(String),
    /// The text of a parameter, such as `$1`.
    Parameter(String),
    /// A string in a stored definition that was resolved to a value with labels or fields.
    Resolved(Box<ResolvedValue>),
}

/// A value of an enum or composite type, or of an array of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedValue {
    /// The OID of the enum or composite type.
    pub type_oid: u32,
    pub is_array: bool,
    /// The value in the binary format, which has the IDs of labels and fields instead of their
    /// names.
    pub bytes: Vec<u8>,
    /// The string as it was written.
    pub text: String,
}

/// An infix operator, such as `+` or `OPERATOR(pg_catalog.+)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    pub schema: Option<Box<str>>,
    /// The symbol, with `<>` in place of `!=`.
    pub name: Cow<'static, str>,
}

impl Operator {
    /// Creates an operator without a schema.
    pub const fn new(name: &'static str) -> Operator {
        Operator { schema: None, name: Cow::Borrowed(name) }
    }

    /// Returns the symbol, or `None` if the operator has a schema other than [`CATALOG_SCHEMA`].
    pub fn built_in_name(&self) -> Option<&str> {
        self.schema.as_deref().is_none_or(|schema| schema == CATALOG_SCHEMA).then_some(&self.name)
    }
}

/// The words after `IS` or `IS NOT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsTest {
    Null,
    True,
    False,
    Unknown,
    /// `form NORMALIZED`, where the form is `NFC`, `NFD`, `NFKC` or `NFKD`.
    Normalized(&'static str),
    Json {
        kind: JsonKind,
        has_unique_keys: bool,
    },
}

/// The operator of a pattern match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LikeKind {
    Like,
    ILike,
    SimilarTo,
}

/// The end of a string from which `TRIM` removes characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimSide {
    Both,
    Leading,
    Trailing,
}

impl TrimSide {
    /// Returns the name of the function that `TRIM` calls.
    pub fn function(self) -> &'static str {
        match self {
            TrimSide::Both => "btrim",
            TrimSide::Leading => "ltrim",
            TrimSide::Trailing => "rtrim",
        }
    }
}

/// A step from a value to one of its parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access {
    /// `.name`.
    Field(Ident),
    /// `[index]`.
    Index(Expr),
    /// `[lower:upper]`.
    Slice { lower: Option<Expr>, upper: Option<Expr> },
}

/// `WHEN condition THEN result`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaseWhen {
    pub condition: Expr,
    pub result: Expr,
}

/// A call of a function, an aggregate or a procedure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    pub name: QualifiedName,
    /// Whether the call is a keyword without parentheses, such as `CURRENT_USER`, or a
    /// `JSON_ARRAYAGG` or `JSON_OBJECTAGG` without `RETURNING`. The name of the latter is that of
    /// the equivalent aggregate for `json`, but a `jsonb` value selects the one for `jsonb`.
    pub is_keyword: bool,
    pub args: Arguments,
    pub within_group: Vec<OrderByExpr>,
    pub filter: Option<Expr>,
    pub over: Option<Window>,
}

impl Function {
    /// Creates a call with positional arguments and no other clauses.
    pub fn new(name: QualifiedName, exprs: Vec<Expr>) -> Function {
        let (args, within_group) = (Arguments { exprs, ..Arguments::default() }, Vec::new());
        Function { name, is_keyword: false, args, within_group, filter: None, over: None }
    }
}

/// The contents of a call's parentheses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Arguments {
    /// The positional arguments, followed by the named ones.
    pub exprs: Vec<Expr>,
    /// The names of the last `names.len()` arguments.
    pub names: Vec<String>,
    /// Whether the call is `f(*)`, which has no other arguments.
    pub star: bool,
    /// Whether `VARIADIC` precedes the last argument.
    pub variadic: bool,
    pub distinct: bool,
    /// The `ORDER BY` clause of an aggregate.
    pub order: Vec<OrderByExpr>,
}

/// `name AS window` in a `WINDOW` clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedWindow {
    pub name: Ident,
    pub window: WindowSpec,
}

/// The window after `OVER`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Window {
    Named(Ident),
    Spec(Box<WindowSpec>),
}

/// A window definition in parentheses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowSpec {
    /// The name of the window whose clauses are copied.
    pub base: Option<Ident>,
    pub partition_by: Vec<Expr>,
    pub order_by: Vec<OrderByExpr>,
    pub frame: Option<WindowFrame>,
}

/// `units BETWEEN start AND end EXCLUDE exclusion`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowFrame {
    pub units: WindowFrameUnits,
    pub start: WindowFrameBound,
    /// The end, or `None` for the form without `BETWEEN`, which ends at the current row.
    pub end: Option<WindowFrameBound>,
    pub exclusion: Exclusion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowFrameUnits {
    Rows,
    Range,
    Groups,
}

/// One end of a [`WindowFrame`]. An offset of `None` means `UNBOUNDED`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WindowFrameBound {
    CurrentRow,
    Preceding(Option<Expr>),
    Following(Option<Expr>),
}

/// The `EXCLUDE` clause of a window frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    Nothing,
    CurrentRow,
    /// Excludes the current row and its peers.
    Group,
    /// Excludes the peers of the current row, but not the row itself.
    Ties,
}

/// The name of a data type.
///
/// A type that the SQL standard spells with keywords has its name in the catalog, so that the
/// search path cannot affect it: `character varying(8)` is `pg_catalog.varchar(8)`, and `char` is
/// `pg_catalog.bpchar(1)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypeName {
    pub name: QualifiedName,
    /// The values in parentheses, such as a length or a precision.
    pub modifiers: Vec<String>,
    /// The fields of an `interval` in lowercase, such as `day to second`.
    pub interval_fields: Option<String>,
    /// Whether array bounds follow. As in PostgreSQL, their number and sizes have no effect.
    pub is_array: bool,
    /// The column in `name.column%TYPE`, which is valid only in the signature of a routine. `name`
    /// is then a relation.
    pub column: Option<Ident>,
}

impl TypeName {
    /// Creates the name of a type without modifiers.
    pub fn new(name: QualifiedName) -> TypeName {
        let modifiers = Vec::new();
        TypeName { name, modifiers, interval_fields: None, is_array: false, column: None }
    }
}

/// An SQL/JSON constructor or query function.
///
/// A call without clauses, such as `json_value(a, '$.b')`, is an ordinary [`Function`],
/// because it may also mean a user-defined function. See the PostgreSQL 17 manual, section 9.16.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "`Expr::Json` boxes the whole node")]
pub enum JsonExpr {
    /// `JSON_OBJECT(key : value, …)`.
    Object { members: Vec<JsonMember>, options: JsonOptions },
    /// `JSON_ARRAY(value, …)`.
    Array { elements: Vec<JsonValue>, options: JsonOptions },
    /// `JSON(text)`.
    Parse { value: Expr, has_unique_keys: bool },
    /// `JSON_SERIALIZE(value RETURNING type)`.
    Serialize { value: Expr, returning: Option<TypeName> },
    /// `JSON_EXISTS`, `JSON_VALUE` or `JSON_QUERY`.
    Query { input: JsonInput, extraction: JsonExtraction },
}

/// A value of a constructor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonValue {
    pub expr: Expr,
    /// Whether `FORMAT JSON` follows, so that a string is parsed instead of quoted.
    pub is_formatted: bool,
}

/// `key : value`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonMember {
    pub key: Expr,
    pub value: JsonValue,
}

/// The clauses of a constructor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JsonOptions {
    /// True for `ABSENT ON NULL`, and false for `NULL ON NULL`.
    pub omits_nulls: bool,
    pub has_unique_keys: bool,
    pub returning: Option<TypeName>,
}

/// `document, path PASSING variables`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonInput {
    pub document: Expr,
    pub path: Expr,
    pub variables: Vec<JsonVariable>,
}

/// `value AS name` in a `PASSING` clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonVariable {
    pub value: JsonValue,
    pub name: Ident,
}

/// The way in which the items that a path finds become an SQL value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonExtraction {
    pub function: JsonFunction,
    pub returning: Option<TypeName>,
    pub wrapper: JsonWrapper,
    pub omits_quotes: bool,
    pub on_empty: Option<JsonBehavior>,
    pub on_error: Option<JsonBehavior>,
}

/// An SQL/JSON query function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonFunction {
    Exists,
    Value,
    Query,
}

/// The cases in which `JSON_QUERY` collects the items in an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonWrapper {
    Never,
    /// When there are several items.
    Conditional,
    Always,
}

/// The action before `ON EMPTY` or `ON ERROR`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JsonBehavior {
    Error,
    Null,
    True,
    False,
    Unknown,
    EmptyArray,
    EmptyObject,
    Default(Expr),
}

/// The kind of value that `IS JSON` requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonKind {
    Any,
    Scalar,
    Array,
    Object,
}

/// `JSON_TABLE(input COLUMNS (columns) ERROR ON ERROR)`. The names of paths are not kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonTable {
    pub input: JsonInput,
    pub columns: Vec<JsonColumn>,
    /// Whether an error in the path of the rows is raised. Otherwise there are no rows.
    pub raises_errors: bool,
}

/// An item of a `COLUMNS` clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JsonColumn {
    /// `name FOR ORDINALITY`.
    Ordinality(Ident),
    /// `name type PATH path …`. The type is that which `extraction` returns.
    Value { name: Ident, path: String, extraction: Box<JsonExtraction> },
    /// `NESTED PATH path COLUMNS (columns)`.
    Nested { path: String, columns: Vec<JsonColumn> },
}
