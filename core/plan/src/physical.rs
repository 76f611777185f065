//! Physical plans: which operator, which index, in which buckets.

use std::sync::Arc;

use basalt_expr::Expr;
use basalt_types::SqlType;
use basalt_types::row::RowLayout;
use basalt_types::schema::{ColumnIndex, TableRef};

use super::logical::{
    AggregateCall, JoinKind, LockedTable, MarkArgument, MarkKind, Series, SetKind, Shared, SortKey,
};
use super::window::Windows;
use crate::catalog::VirtualTable;
use crate::fragment::Part;

/// An operator and its inputs. Rows are as in the logical plan.
#[derive(Clone, Debug, PartialEq)]
pub enum Physical {
    Scan(TableScan),
    VirtualScan(VirtualScan),
    Series(Series),
    Shared(Shared),
    Recursion(Recursive),
    Values {
        rows: Vec<Vec<Expr>>,
    },
    Filter {
        input: Box<Physical>,
        condition: Expr,
    },
    Project {
        input: Box<Physical>,
        exprs: Vec<Expr>,
    },
    HashJoin(HashJoin),
    NestedLoop(NestedLoop),
    DependentJoin(DependentJoin),
    Mark(MarkJoin),
    Expand(ExpandRows),
    Aggregate(HashAggregate),
    Gather(Gather),
    /// The input comes partition by partition, each in order.
    Window {
        input: Box<Physical>,
        windows: Windows,
    },
    /// The first one of the rows that have the same values in these columns, given with their types.
    Distinct {
        input: Box<Physical>,
        columns: Vec<(usize, SqlType)>,
    },
    /// At most `top` rows when given, which makes it a heap instead of a sort.
    Sort {
        input: Box<Physical>,
        keys: Vec<SortKey>,
        top: Option<Top>,
    },
    LockRows {
        input: Box<Physical>,
        tables: Vec<LockedTable>,
    },
    Limit {
        input: Box<Physical>,
        limit: Option<Expr>,
        offset: Option<Expr>,
    },
    Append {
        left: Box<Physical>,
        right: Box<Physical>,
    },
    /// INTERSECT and EXCEPT; UNION is an append, with a distinct above.
    SetOperation {
        kind: SetKind,
        all: bool,
        left: Box<Physical>,
        right: Box<Physical>,
        types: Vec<SqlType>,
    },
}

/// Highest LIMIT plus OFFSET of a top-N sort; beyond it, the whole input is sorted.
pub const TOP_ROWS_MAX: u64 = 16 * 1_024;

/// The limit and offset above a sort.
#[derive(Clone, Debug, PartialEq)]
pub struct Top {
    pub limit: Expr,
    pub offset: Option<Expr>,
}

/// Reads a table. The row has the table's columns at `columns`.
#[derive(Clone, Debug, PartialEq)]
pub struct TableScan {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    pub alias: String,
    pub access: Access,
    /// What `access` does not ensure; over all columns of the table.
    pub filter: Option<Expr>,
    pub columns: Vec<ColumnIndex>,
    /// The conditions that `access` ensures, for EXPLAIN.
    pub ensured: Vec<Expr>,
    /// See [`Scan::skips_locked`](super::logical::Scan::skips_locked).
    pub skips_locked: bool,
}

/// How the rows are found. The expressions depend on no row.
#[derive(Clone, Debug, PartialEq)]
pub enum Access {
    /// Rows by whole primary keys, in one bucket each. A value that is an array stands for each of its elements.
    Get {
        keys: Vec<Vec<Expr>>,
    },
    /// A range of the primary key in the named buckets.
    KeyRange {
        range: RangeExprs,
        buckets: Buckets,
    },
    /// A range of a secondary index, by its position in the table.
    Index {
        index: usize,
        range: RangeExprs,
    },
    Full,
}

/// The buckets a scan must look at.
#[derive(Clone, Debug, PartialEq)]
pub enum Buckets {
    All,
    /// The bucket of these values of the distribution columns.
    One(Vec<Expr>),
}

/// Ranges of keys: equal in the first columns, bounded in the next one or equal to one of several values.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeExprs {
    pub equal: Vec<Expr>,
    /// The next column has one of these values; an array gives its elements. Then it has no bounds.
    pub among: Vec<Expr>,
    pub lower: Option<Limit>,
    pub upper: Option<Limit>,
    /// The next column is not NULL, as where there is a bound.
    pub is_not_null: bool,
}

impl RangeExprs {
    /// How many columns have one value in each part of the range that is read.
    pub fn fixed_columns(&self) -> usize {
        self.equal.len() + usize::from(!self.among.is_empty())
    }

    /// Whether it holds every key.
    pub fn is_unbounded(&self) -> bool {
        self.fixed_columns() == 0
            && self.lower.is_none()
            && self.upper.is_none()
            && !self.is_not_null
    }
}

/// One end of a range.
#[derive(Clone, Debug, PartialEq)]
pub struct Limit {
    pub value: Expr,
    pub inclusive: bool,
}

/// Reads a virtual table. The row has the columns at `columns`.
#[derive(Clone, Debug, PartialEq)]
pub struct VirtualScan {
    pub table: Arc<VirtualTable>,
    pub alias: String,
    /// Over all columns of the table.
    pub filter: Option<Expr>,
    pub columns: Vec<usize>,
}

/// Joins by equal keys: hashes the right side, looks up the left one.
#[derive(Clone, Debug, PartialEq)]
pub struct HashJoin {
    pub kind: JoinKind,
    pub left: Box<Physical>,
    pub right: Box<Physical>,
    /// Over a left row; each of the same type as its partner.
    pub left_keys: Vec<Expr>,
    /// Over a right row.
    pub right_keys: Vec<Expr>,
    pub right_width: usize,
    pub left_width: usize,
    /// Over both; what the keys do not ensure.
    pub condition: Option<Expr>,
}

impl HashJoin {
    /// Whether one right row of each key is enough: it only matters whether there is any.
    pub fn needs_one_match(&self) -> bool {
        self.kind.is_left_only() && self.condition.is_none()
    }
}

/// Joins by looking at every pair.
#[derive(Clone, Debug, PartialEq)]
pub struct NestedLoop {
    pub kind: JoinKind,
    pub left: Box<Physical>,
    pub right: Box<Physical>,
    pub left_width: usize,
    pub right_width: usize,
    pub condition: Option<Expr>,
}

/// Joins each left row with what the right side gives for it.
#[derive(Clone, Debug, PartialEq)]
pub struct DependentJoin {
    pub kind: JoinKind,
    pub left: Box<Physical>,
    pub right: Box<Physical>,
    pub arguments: Vec<MarkArgument>,
    pub left_width: usize,
    pub right_width: usize,
    pub condition: Option<Expr>,
}

/// Adds what the subquery says about each row; the parts as in the logical plan.
#[derive(Clone, Debug, PartialEq)]
pub struct MarkJoin {
    pub input: Box<Physical>,
    pub subquery: Box<Physical>,
    pub kind: MarkKind,
    pub arguments: Vec<MarkArgument>,
    pub guard: Option<Expr>,
    /// The place of the column that it adds.
    pub column: usize,
    /// Whether it could be noticed for how many rows the subquery is run.
    pub is_volatile: bool,
}

/// Adds the elements of arrays to each row, one a row; the parts as in the logical plan.
#[derive(Clone, Debug, PartialEq)]
pub struct ExpandRows {
    pub input: Box<Physical>,
    pub arrays: Vec<Expr>,
    pub with_ordinality: bool,
    pub keeps_empty: bool,
}

/// As [`super::logical::Recursion`].
#[derive(Clone, Debug, PartialEq)]
pub struct Recursive {
    pub first: Box<Physical>,
    pub next: Box<Physical>,
    pub param: usize,
    /// Types of the columns where a row comes once only.
    pub distinct: Option<Vec<SqlType>>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct HashAggregate {
    /// In the final phase its rows have the keys, then the states of the aggregates.
    pub input: Box<Physical>,
    pub keys: Vec<Expr>,
    pub calls: Vec<AggregateCall>,
    pub phase: Phase,
    /// As in the logical plan; only for whole aggregations.
    pub sets: Option<Vec<Vec<usize>>>,
}

/// How far an aggregation goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// From rows to results.
    #[default]
    Whole,
    /// From rows to the states of the aggregates.
    Partial,
    /// From states to results.
    Final,
}

/// The rows that all replica sets give for a part of the query.
#[derive(Clone, Debug, PartialEq)]
pub struct Gather {
    pub part: Part,
    pub types: Vec<SqlType>,
}

impl Physical {
    /// The inputs, left before right.
    pub fn inputs(&self) -> Vec<&Physical> {
        match self {
            Physical::Scan(_)
            | Physical::VirtualScan(_)
            | Physical::Series(_)
            | Physical::Shared(_)
            | Physical::Gather(_)
            | Physical::Values { .. } => Vec::new(),
            Physical::Recursion(node) => vec![&node.first, &node.next],
            Physical::Filter { input, .. }
            | Physical::Project { input, .. }
            | Physical::Window { input, .. }
            | Physical::Distinct { input, .. }
            | Physical::Sort { input, .. }
            | Physical::LockRows { input, .. }
            | Physical::Limit { input, .. } => vec![input],
            Physical::Aggregate(node) => vec![&node.input],
            Physical::Expand(node) => vec![&node.input],
            Physical::HashJoin(join) => vec![&join.left, &join.right],
            Physical::NestedLoop(join) => vec![&join.left, &join.right],
            Physical::DependentJoin(join) => vec![&join.left, &join.right],
            Physical::Mark(mark) => vec![&mark.input, &mark.subquery],
            Physical::Append { left, right } | Physical::SetOperation { left, right, .. } => {
                vec![left, right]
            }
        }
    }

    /// As [`Physical::inputs`].
    pub fn inputs_mut(&mut self) -> Vec<&mut Physical> {
        match self {
            Physical::Scan(_)
            | Physical::VirtualScan(_)
            | Physical::Series(_)
            | Physical::Shared(_)
            | Physical::Gather(_)
            | Physical::Values { .. } => Vec::new(),
            Physical::Recursion(node) => vec![&mut node.first, &mut node.next],
            Physical::Filter { input, .. }
            | Physical::Project { input, .. }
            | Physical::Window { input, .. }
            | Physical::Distinct { input, .. }
            | Physical::Sort { input, .. }
            | Physical::LockRows { input, .. }
            | Physical::Limit { input, .. } => vec![input],
            Physical::Aggregate(node) => vec![&mut node.input],
            Physical::Expand(node) => vec![&mut node.input],
            Physical::HashJoin(join) => vec![&mut join.left, &mut join.right],
            Physical::NestedLoop(join) => vec![&mut join.left, &mut join.right],
            Physical::DependentJoin(join) => vec![&mut join.left, &mut join.right],
            Physical::Mark(mark) => vec![&mut mark.input, &mut mark.subquery],
            Physical::Append { left, right } | Physical::SetOperation { left, right, .. } => {
                vec![left, right]
            }
        }
    }
}
