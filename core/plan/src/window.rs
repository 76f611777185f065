//! Window functions in plans: which rows each looks at.
//!
//! ```text
//!   sum(b) OVER (PARTITION BY a ORDER BY t ROWS BETWEEN 1 PRECEDING AND CURRENT ROW)
//!
//!   a  t  b      partition a = 1, in order of t       frame of the last row
//!   1  1  10                                          ┐
//!   1  2  20                                          │ 20 + 30
//!   1  3  30                                          ┘
//! ```

use basalt_expr::Expr;
use basalt_expr::aggregate::Aggregate;
use basalt_expr::window::WindowFunction;
use basalt_parser::Exclusion;
use basalt_types::SqlType;

use super::logical::SortKey;

/// Window functions over the same partitions in the same order: a column each.
#[derive(Clone, Debug, PartialEq)]
pub struct Windows {
    /// Columns of the input; rows with the same values are a partition.
    pub partition: Vec<Expr>,
    /// Sort keys over columns of the input.
    pub order: Vec<SortKey>,
    pub calls: Vec<WindowCall>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct WindowCall {
    pub kind: WindowKind,
    /// Over the input's row.
    pub args: Vec<Expr>,
    /// The rows that an aggregate takes.
    pub filter: Option<Expr>,
    pub frame: Frame,
    /// Type of the result.
    pub ty: SqlType,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum WindowKind {
    Function(WindowFunction),
    Aggregate(&'static Aggregate),
}

/// The rows of the partition that belong to a row.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame {
    pub unit: FrameUnit,
    pub start: FrameBound,
    pub end: FrameBound,
    pub exclusion: Exclusion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameUnit {
    Rows,
    /// Values of the sort key.
    Range,
    /// Groups of peers: of rows with the same sort keys.
    Groups,
}

/// One end of a frame.
#[derive(Clone, Debug, PartialEq)]
pub enum FrameBound {
    /// The partition's first row for a start, its last one for an end.
    Unbounded,
    /// The row itself; by values or groups, its first peer for a start and its last one for an end.
    Current,
    Offset(FrameOffset),
}

#[derive(Clone, Debug, PartialEq)]
pub struct FrameOffset {
    /// How far from the row; depends on no row.
    pub distance: Expr,
    /// Behind the row, and not before it.
    pub follows: bool,
    /// The sort key at this distance from that of the row, for `RANGE`.
    pub limit: Option<Expr>,
}

impl Windows {
    /// Every expression, also those that depend on no row.
    pub fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        let order = self.order.iter_mut().map(|key| &mut key.expr);
        let calls = self.calls.iter_mut().flat_map(WindowCall::exprs_mut);
        self.partition.iter_mut().chain(order).chain(calls).collect()
    }
}

impl WindowCall {
    /// Arguments, filter and frame.
    pub fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        let bounds = [&mut self.frame.start, &mut self.frame.end].into_iter();
        let bounds = bounds.flat_map(FrameBound::exprs_mut);
        self.args.iter_mut().chain(&mut self.filter).chain(bounds).collect()
    }
}

impl FrameBound {
    fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        match self {
            FrameBound::Unbounded | FrameBound::Current => Vec::new(),
            FrameBound::Offset(offset) => {
                std::iter::once(&mut offset.distance).chain(&mut offset.limit).collect()
            }
        }
    }
}
