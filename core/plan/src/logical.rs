//! Logical plans: relational algebra over rows whose columns are counted from 0.

use basalt_expr::Expr;
use basalt_expr::aggregate::Aggregate;
use basalt_types::schema::TableRef;
use basalt_types::{KeyOrder, SqlType};

use super::window::Windows;
use crate::catalog::Relation;

/// A relational expression. Each says what its rows look like.
#[derive(Clone, Debug, PartialEq)]
pub enum Logical {
    Scan(Scan),
    Series(Series),
    /// Rows that a WITH query gave once, before the statement.
    Shared(Shared),
    Recursion(Recursion),
    /// Literal rows, all of `width` columns.
    Values {
        width: usize,
        rows: Vec<Vec<Expr>>,
    },
    /// Rows of the input for which all conditions hold.
    Filter {
        input: Box<Logical>,
        conditions: Vec<Expr>,
    },
    /// One column per expression over the input's row.
    Project {
        input: Box<Logical>,
        exprs: Vec<Expr>,
    },
    /// The left row, then the right one.
    Join(Join),
    /// The input's row, then one column about it.
    Mark(Mark),
    /// The input's row, as often as its sets have rows, with those behind it.
    Expand(Expand),
    Aggregate(Group),
    /// The input's row, then a column for each window function.
    Window {
        input: Box<Logical>,
        windows: Windows,
    },
    /// The first one of the rows that have the same values in these columns.
    Distinct {
        input: Box<Logical>,
        columns: Vec<usize>,
    },
    Sort {
        input: Box<Logical>,
        keys: Vec<SortKey>,
    },
    /// Locks the rows of tables for the transaction, and leaves out those that another one has locked.
    LockRows {
        input: Box<Logical>,
        tables: Vec<LockedTable>,
    },
    /// `None` is no limit; the expressions depend on no row and are int8.
    Limit {
        input: Box<Logical>,
        limit: Option<Expr>,
        offset: Option<Expr>,
    },
    SetOperation {
        kind: SetKind,
        all: bool,
        left: Box<Logical>,
        right: Box<Logical>,
    },
}

/// A relation: its columns at these positions, where all conditions hold. The conditions are over
/// all columns of the relation.
#[derive(Clone, Debug, PartialEq)]
pub struct Scan {
    pub relation: Relation,
    /// The name it goes by in the statement.
    pub alias: String,
    pub conditions: Vec<Expr>,
    pub columns: Vec<usize>,
    /// Its rows are for [`Logical::LockRows`], which leaves out those that others have locked.
    pub skips_locked: bool,
    /// The position of an index that has the rows in an order of which the first ones are wanted.
    pub index: Option<usize>,
}

/// A table whose rows are locked as they pass.
#[derive(Clone, Debug, PartialEq)]
pub struct LockedTable {
    pub table: TableRef,
    /// Where the columns of its primary key stand in the rows.
    pub key: Vec<usize>,
}

/// `generate_series`: one column. The bounds depend on no row.
#[derive(Clone, Debug, PartialEq)]
pub struct Series {
    pub start: Expr,
    pub stop: Expr,
    pub step: Expr,
    /// int4 or int8, as are the bounds; or a timestamp, and the step is an interval.
    pub ty: SqlType,
}

/// The first of the parameters that stand for what a query of WITH RECURSIVE has found last; above those that stand
/// for values.
pub const WORKING_TABLE: usize = 1 << 22;

/// The rows of a WITH query that is run once, however often it is named.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shared {
    /// The parameter that stands for it, as for any subquery that is run before the statement.
    pub param: usize,
    pub name: String,
    pub columns: Vec<(String, SqlType)>,
}

/// WITH RECURSIVE: the rows of `first`, then those of `next` over the rows found last, until it finds none.
#[derive(Clone, Debug, PartialEq)]
pub struct Recursion {
    pub first: Box<Logical>,
    pub next: Box<Logical>,
    /// The parameter by which `next` reads the rows found last: [`Shared::param`].
    pub param: usize,
    /// Rows may come again.
    pub all: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Join {
    pub kind: JoinKind,
    pub left: Box<Logical>,
    pub right: Box<Logical>,
    /// All must hold; over the left row, then the right one.
    pub on: Vec<Expr>,
    /// LATERAL: what the right side takes from the left row. It is run anew for each; never for full joins.
    pub arguments: Vec<MarkArgument>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinKind {
    Inner,
    /// A left row without a match comes once, with NULLs.
    Left,
    /// Both sides' rows without a match come once, with NULLs.
    Full,
    /// The left rows that have a match, and nothing of the right ones.
    Semi,
    /// The left rows that have none.
    Anti,
}

impl JoinKind {
    /// Whether the rows are left rows without a right one behind them.
    pub fn is_left_only(self) -> bool {
        matches!(self, JoinKind::Semi | JoinKind::Anti)
    }
}

/// What a subquery says about each row of the input, as a column of its own.
#[derive(Clone, Debug, PartialEq)]
pub struct Mark {
    pub input: Box<Logical>,
    pub subquery: Box<Logical>,
    pub kind: MarkKind,
    /// Set before the subquery is run for a row; where there are none it is run once.
    pub arguments: Vec<MarkArgument>,
    /// A condition over the input's row. Where it is false, the column is not used and the subquery need not run.
    pub guard: Option<Expr>,
    /// Type of the column.
    pub ty: SqlType,
}

#[derive(Clone, Debug, PartialEq)]
pub enum MarkKind {
    /// Whether the subquery has a row with these values: true, false or NULL by SQL's rules.
    /// `keys` are over the input's row; `matches`, equal in number and comparable with them, over
    /// the subquery's.
    In { keys: Vec<Expr>, matches: Vec<Expr> },
    /// The subquery's only value.
    Scalar,
    /// Whether the subquery has a row.
    Exists,
}

/// A parameter of a correlated subquery, or of the right side of a join.
#[derive(Clone, Debug, PartialEq)]
pub struct MarkArgument {
    /// An [`Expr::Param`].
    pub param: Expr,
    /// Over the input's row.
    pub value: Expr,
}

impl Mark {
    /// The expressions over the input's row.
    pub fn input_exprs_mut(&mut self) -> Vec<&mut Expr> {
        let keys = match &mut self.kind {
            MarkKind::In { keys, .. } => keys.as_mut_slice(),
            MarkKind::Scalar | MarkKind::Exists => &mut [],
        };
        let arguments = self.arguments.iter_mut().map(|a| &mut a.value);
        keys.iter_mut().chain(arguments).chain(&mut self.guard).collect()
    }

    /// The expressions over the subquery's row.
    pub fn matches_mut(&mut self) -> &mut [Expr] {
        match &mut self.kind {
            MarkKind::In { matches, .. } => matches,
            MarkKind::Scalar | MarkKind::Exists => &mut [],
        }
    }

    /// Every expression of the node.
    fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        let (keys, matches) = match &mut self.kind {
            MarkKind::In { keys, matches } => (keys.as_mut_slice(), matches.as_mut_slice()),
            MarkKind::Scalar | MarkKind::Exists => (&mut [][..], &mut [][..]),
        };
        let arguments = self.arguments.iter_mut().flat_map(|a| [&mut a.param, &mut a.value]);
        keys.iter_mut().chain(matches).chain(arguments).chain(&mut self.guard).collect()
    }
}

/// Functions that return sets, over each row of the input.
#[derive(Clone, Debug, PartialEq)]
pub struct Expand {
    pub input: Box<Logical>,
    /// Side by side, the shorter ones filled up with NULLs.
    pub rows: Vec<Rows>,
    /// A last column counts the rows of each input row, from 1.
    pub with_ordinality: bool,
    /// An input row without any comes once, with NULLs.
    pub keeps_empty: bool,
}

/// The rows of a set.
#[derive(Clone, Debug, PartialEq)]
pub struct Rows {
    /// Over the input's row: an array with a row an element.
    pub array: Expr,
    pub ty: SqlType,
}

impl Expand {
    /// How many columns it adds.
    pub fn added(&self) -> usize {
        self.rows.len() + usize::from(self.with_ordinality)
    }
}

/// Groups: the keys, then the aggregates. Without keys exactly one group.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    pub input: Box<Logical>,
    pub keys: Vec<Expr>,
    pub calls: Vec<AggregateCall>,
    /// GROUPING SETS: positions of keys. Each row is in a group of each set, where the other keys are NULL; a last
    /// column has the number of the set, from 1.
    pub sets: Option<Vec<Vec<usize>>>,
}

/// An aggregate over the rows of a group.
#[derive(Clone, Debug, PartialEq)]
pub struct AggregateCall {
    pub aggregate: &'static Aggregate,
    pub args: Vec<Expr>,
    pub distinct: bool,
    pub filter: Option<Expr>,
    /// The order in which the rows are taken; empty for any.
    pub order: Vec<SortKey>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct SortKey {
    pub expr: Expr,
    pub descending: bool,
    pub nulls_first: bool,
}

impl SortKey {
    pub fn order(&self) -> KeyOrder {
        KeyOrder { descending: self.descending, nulls_first: self.nulls_first }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetKind {
    Union,
    Intersect,
    Except,
}

impl Join {
    /// A join whose right side takes nothing from the left one.
    pub fn new(kind: JoinKind, left: Logical, right: Logical, on: Vec<Expr>) -> Join {
        Join { kind, left: Box::new(left), right: Box::new(right), on, arguments: Vec::new() }
    }
}

impl Logical {
    /// Number of columns of the rows.
    pub fn width(&self) -> usize {
        match self {
            Logical::Scan(scan) => scan.columns.len(),
            Logical::Series(_) => 1,
            Logical::Shared(shared) => shared.columns.len(),
            Logical::Recursion(recursion) => recursion.first.width(),
            Logical::Values { width, .. } => *width,
            Logical::Project { exprs, .. } => exprs.len(),
            Logical::Join(join) if join.kind.is_left_only() => join.left.width(),
            Logical::Join(join) => join.left.width() + join.right.width(),
            Logical::Mark(mark) => mark.input.width() + 1,
            Logical::Expand(expand) => expand.input.width() + expand.added(),
            Logical::Aggregate(group) => {
                group.keys.len() + group.calls.len() + usize::from(group.sets.is_some())
            }
            Logical::Window { input, windows } => input.width() + windows.calls.len(),
            Logical::Filter { input, .. }
            | Logical::Distinct { input, .. }
            | Logical::Sort { input, .. }
            | Logical::LockRows { input, .. }
            | Logical::Limit { input, .. } => input.width(),
            Logical::SetOperation { left, .. } => left.width(),
        }
    }

    /// Types of the columns.
    pub fn types(&self) -> Vec<SqlType> {
        let of = |exprs: &[Expr]| exprs.iter().map(Expr::ty).collect();
        match self {
            Logical::Scan(scan) => {
                let ty = |at: &usize| scan.relation.column(*at).map_or(SqlType::Unknown, |c| c.1);
                scan.columns.iter().map(ty).collect()
            }
            Logical::Series(series) => vec![series.ty],
            Logical::Shared(shared) => shared.columns.iter().map(|(_, ty)| *ty).collect(),
            Logical::Recursion(recursion) => recursion.first.types(),
            Logical::Values { width, rows } => match rows.first() {
                Some(row) => of(row),
                None => vec![SqlType::Unknown; *width],
            },
            Logical::Project { exprs, .. } => of(exprs),
            Logical::Join(join) if join.kind.is_left_only() => join.left.types(),
            Logical::Join(join) => [join.left.types(), join.right.types()].concat(),
            Logical::Mark(mark) => [mark.input.types(), vec![mark.ty]].concat(),
            Logical::Expand(expand) => {
                let mut types = expand.input.types();
                types.extend(expand.rows.iter().map(|rows| rows.ty));
                types.extend(expand.with_ordinality.then_some(SqlType::Int8));
                types
            }
            Logical::Aggregate(group) => {
                let calls = group.calls.iter().map(|call| call.aggregate.result);
                let set = group.sets.as_ref().map(|_| SqlType::Int4);
                group.keys.iter().map(Expr::ty).chain(calls).chain(set).collect()
            }
            Logical::Window { input, windows } => {
                let mut types = input.types();
                types.extend(windows.calls.iter().map(|call| call.ty));
                types
            }
            Logical::Filter { input, .. }
            | Logical::Distinct { input, .. }
            | Logical::Sort { input, .. }
            | Logical::LockRows { input, .. }
            | Logical::Limit { input, .. } => input.types(),
            Logical::SetOperation { left, .. } => left.types(),
        }
    }

    /// One row without columns: what a SELECT without FROM reads.
    pub fn one_row() -> Logical {
        Logical::Values { width: 0, rows: vec![Vec::new()] }
    }

    /// Whether this is [`Logical::one_row`].
    pub fn is_one_row(&self) -> bool {
        matches!(self, Logical::Values { width: 0, rows } if rows.len() == 1)
    }

    /// Whether it reads the rows that go by this parameter.
    pub fn reads(&mut self, param: usize) -> bool {
        match self {
            Logical::Shared(shared) => shared.param == param,
            other => other.inputs_mut().into_iter().any(|input| input.reads(param)),
        }
    }

    /// Whether it could be noticed how often its rows are computed.
    pub fn is_volatile(&mut self) -> bool {
        let mut is_volatile = false;
        self.rewrite_exprs(&mut |expr| is_volatile |= expr.is_volatile());
        is_volatile
    }

    /// The inputs, left before right.
    pub fn inputs_mut(&mut self) -> Vec<&mut Logical> {
        match self {
            Logical::Scan(_) | Logical::Series(_) | Logical::Shared(_) | Logical::Values { .. } => {
                Vec::new()
            }
            Logical::Filter { input, .. }
            | Logical::Project { input, .. }
            | Logical::Window { input, .. }
            | Logical::Distinct { input, .. }
            | Logical::Sort { input, .. }
            | Logical::LockRows { input, .. }
            | Logical::Limit { input, .. } => vec![input],
            Logical::Aggregate(group) => vec![&mut group.input],
            Logical::Expand(expand) => vec![&mut expand.input],
            Logical::Recursion(recursion) => vec![&mut recursion.first, &mut recursion.next],
            Logical::Join(join) => vec![&mut join.left, &mut join.right],
            Logical::Mark(mark) => vec![&mut mark.input, &mut mark.subquery],
            Logical::SetOperation { left, right, .. } => vec![left, right],
        }
    }

    /// The expressions of this node, not of its inputs.
    pub fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        match self {
            Logical::Scan(scan) => scan.conditions.iter_mut().collect(),
            Logical::Series(series) => {
                vec![&mut series.start, &mut series.stop, &mut series.step]
            }
            Logical::Values { rows, .. } => rows.iter_mut().flatten().collect(),
            Logical::Filter { conditions, .. } => conditions.iter_mut().collect(),
            Logical::Project { exprs, .. } => exprs.iter_mut().collect(),
            Logical::Join(join) => {
                let arguments =
                    join.arguments.iter_mut().flat_map(|a| [&mut a.param, &mut a.value]);
                join.on.iter_mut().chain(arguments).collect()
            }
            Logical::Mark(mark) => mark.exprs_mut(),
            Logical::Expand(expand) => expand.rows.iter_mut().map(|rows| &mut rows.array).collect(),
            Logical::Aggregate(group) => {
                let calls = group.calls.iter_mut().flat_map(AggregateCall::exprs_mut);
                group.keys.iter_mut().chain(calls).collect()
            }
            Logical::Window { windows, .. } => windows.exprs_mut(),
            Logical::Sort { keys, .. } => keys.iter_mut().map(|key| &mut key.expr).collect(),
            Logical::Limit { limit, offset, .. } => limit.iter_mut().chain(offset).collect(),
            Logical::Shared(_)
            | Logical::Recursion(_)
            | Logical::Distinct { .. }
            | Logical::LockRows { .. }
            | Logical::SetOperation { .. } => Vec::new(),
        }
    }

    /// Calls `change` on every expression of the tree.
    pub fn rewrite_exprs(&mut self, change: &mut dyn FnMut(&mut Expr)) {
        for input in self.inputs_mut() {
            input.rewrite_exprs(change);
        }
        for expr in self.exprs_mut() {
            change(expr);
        }
    }
}

impl AggregateCall {
    /// Arguments, filter and sort keys.
    pub fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        let order = self.order.iter_mut().map(|key| &mut key.expr);
        self.args.iter_mut().chain(&mut self.filter).chain(order).collect()
    }
}
