//! Physical plans, which specify the operators, access paths and buckets to use.

use std::sync::Arc;

use basalt_base::BucketId;
use basalt_expr::Expr;
use basalt_types::SqlType;
use basalt_types::row::RowLayout;
use basalt_types::schema::{ColumnIndex, TableRef};

use super::logical::{
    AggregateCall, CorrelatedParam, CteScan, JoinKind, LockedTable, MarkKind, Series, SetKind,
    SortKey,
};
use super::window::Windows;
use crate::access_path::RangePartition;
use crate::catalog::VirtualTable;
use crate::cost::{self, Estimate, is_batched_range};
use crate::spans::{Span, fixed_columns};

/// A node of a physical plan. Output rows have the same layout as in the logical plan.
#[derive(Clone, Debug, PartialEq)]
pub enum Physical {
    Scan(TableScan),
    VirtualScan(VirtualScan),
    Series(Series),
    CteScan(CteScan),
    RecursiveUnion(RecursiveUnion),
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
    ProjectSet(PhysicalProjectSet),
    Aggregate(HashAggregate),
    Motion(Motion),
    Receive(Receive),
    /// Window functions. The input must be sorted by partition and then by window order.
    Window {
        input: Box<Physical>,
        windows: Windows,
    },
    /// The first input row for each combination of values in these (position, type) columns.
    Distinct {
        input: Box<Physical>,
        columns: Vec<(usize, SqlType)>,
        /// The estimated number of output rows, or 0 if there is no estimate.
        rows: usize,
    },
    /// A sort. With `top`, only the first LIMIT plus OFFSET rows are retained.
    Sort {
        input: Box<Physical>,
        keys: Vec<SortKey>,
        top: Option<TopN>,
    },
    LockRows {
        input: Box<Physical>,
        tables: Vec<LockedTable>,
        /// The LIMIT and OFFSET above this node, if the input is a sort that can be run again to
        /// replace skipped rows.
        top: Option<TopN>,
        phase: LockPhase,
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
    /// INTERSECT or EXCEPT. UNION is planned as an `Append` under a `Distinct`.
    SetOperation {
        kind: SetKind,
        all: bool,
        left: Box<Physical>,
        right: Box<Physical>,
        types: Vec<SqlType>,
    },
}

/// The largest LIMIT plus OFFSET for which a top-N sort keeps only that many rows in memory.
pub const TOP_ROWS_MAX: u64 = 16 * 1_024;

/// The LIMIT and OFFSET that make a sort a top-N sort.
#[derive(Clone, Debug, PartialEq)]
pub struct TopN {
    pub limit: Expr,
    pub offset: Option<Expr>,
    /// The other plan for the input of the sort. It is not sent with a fragment.
    pub alternative: Option<Arc<Alternative>>,
}

/// A second plan for the input of a top-N sort.
///
/// Such a sort either reads a key in order until it has enough rows, or reads all matches. The
/// first is cheap if there are many matches, and the second if there are few. The optimizer chooses
/// by its estimate, and the sort switches if that proves wrong.
#[derive(Debug, PartialEq)]
pub struct Alternative {
    /// A plan without motions, locks, CTE scans or volatile functions.
    pub plan: Physical,
    pub switch: Switch,
    /// Whether the plan reads no replica set other than those of the chosen plan.
    pub is_colocated: bool,
}

/// The direction in which a top-N sort can switch, with the costs that decide when it does.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Switch {
    /// The chosen plan is ordered. It is abandoned once its reads have cost this much.
    ToUnordered { cost_max: f64 },
    /// The alternative is ordered. It is tried once the chosen plan has found so many matches that
    /// the alternative should cost a fraction of the reads so far.
    ToOrdered {
        estimate: Estimate,
        /// The cost limit of a trial run of the alternative before the chosen plan starts, or
        /// `None` for no trial. There is a trial if a condition has a value that the planner cannot
        /// know, and the alternative would finish early for a common value.
        trial_cost_max: Option<f64>,
    },
}

/// A table scan that outputs the table columns listed in `columns`.
#[derive(Clone, Debug, PartialEq)]
pub struct TableScan {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    pub alias: String,
    pub access: Access,
    /// The residual condition that `access` does not enforce, over all columns of the table.
    pub filter: Option<Expr>,
    pub columns: Vec<ColumnIndex>,
    /// The conditions that `access` enforces, over all columns of the table.
    pub enforced: Vec<Expr>,
    /// Whether the keys of `access` supply `columns` and `filter`, so that rows need not be
    /// fetched.
    pub is_index_only: bool,
    /// The mode in which a [`Physical::LockRows`] above claims the rows with `SKIP LOCKED`, if one
    /// does. The scan then stays out of the read set: a row that it misses has been written by a
    /// concurrent transaction, which had locked it.
    pub claim_mode: Option<crate::RowLock>,
    pub estimate: Estimate,
    /// The estimated number of rows in the whole table.
    pub table_rows: f64,
    /// Whether the access path was chosen for its order, which the operators above should keep.
    pub is_ordered: bool,
    /// Whether a coordinator fetches the rows in pages, so that its consumer can stop the scan.
    pub is_paged: bool,
    /// The table's place in the order of its parent's partitions, if it has one.
    pub partition: Option<RangePartition>,
}

/// The role of a [`Physical::LockRows`] node in its statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockPhase {
    /// The node locks rows that its own statement has read.
    Direct,
    /// The node is in the remainder of a procedural statement, so it passes its rows to an internal
    /// statement.
    Delegate,
    /// Like `Delegate`, in a [lazy](crate::procedural::LazyPlan) query. That cannot restart, so the
    /// node finds the new version of a changed row itself.
    Fetch,
    /// The node is that internal statement. For each input row, it outputs only whether the table
    /// rows are unchanged, or NULL if they are skipped.
    Recheck,
    /// Like `Recheck`, but a row that is locked `FOR KEY SHARE` is unchanged if its keys are.
    RecheckKeys,
}

/// The access path of a table scan. The expressions for its keys are row-independent.
#[derive(Clone, Debug, PartialEq)]
pub enum Access {
    /// Point lookups by full primary key, each in one bucket. An array value stands for each of its
    /// elements.
    Get {
        keys: Vec<Vec<Expr>>,
    },
    /// Ranges of the primary key in the given buckets.
    KeyRange {
        spans: Vec<Span>,
        buckets: Buckets,
    },
    /// Ranges of a secondary index, which is identified by its position in the table.
    Index {
        index: usize,
        spans: Vec<Span>,
        buckets: Buckets,
    },
    /// A search of an inverted index for `conditions`, which are over the table's columns. It can
    /// find other rows too, so the conditions are also part of the scan's filter.
    Inverted {
        index: usize,
        conditions: Vec<Expr>,
        buckets: Buckets,
    },
    /// A search of an inverted index for the `top` rows that pass the scan's filter and have the
    /// least `distance`, which is over the table's columns. It can [find other rows
    /// too](crate::nearest).
    Nearest {
        index: usize,
        distance: Box<Expr>,
        top: Box<TopN>,
        buckets: Buckets,
    },
    Full,
}

impl Access {
    /// Returns whether this is the lookup of a single primary key.
    pub fn is_point(&self) -> bool {
        let is_scalar = |value: &Expr| value.ty().element().is_none();
        let Access::Get { keys } = self else { return false };
        matches!(&keys[..], [key] if key.iter().all(is_scalar))
    }

    /// Returns whether the scan reads whole buckets, one after another.
    pub fn is_sequential(&self) -> bool {
        match self {
            Access::KeyRange { buckets: Buckets::InKeyOrder, .. } => false,
            Access::KeyRange { spans, .. } => spans.iter().any(Span::is_unbounded),
            access => *access == Access::Full,
        }
    }

    /// Returns whether the scan finds its rows by equality on a key or index prefix, or by terms.
    pub fn is_lookup(&self) -> bool {
        match self {
            Access::Get { .. } | Access::Inverted { .. } => true,
            Access::KeyRange { spans, .. } | Access::Index { spans, .. } => {
                fixed_columns(spans) > 0
            }
            Access::Nearest { .. } | Access::Full => false,
        }
    }

    /// Returns whether the path does not select certain buckets.
    #[inline]
    pub fn reads_all_buckets(&self) -> bool {
        matches!(
            self,
            Access::Full
                | Access::Index { buckets: Buckets::All, .. }
                | Access::Inverted { buckets: Buckets::All, .. }
                | Access::Nearest { buckets: Buckets::All, .. }
                | Access::KeyRange { buckets: Buckets::All | Buckets::InKeyOrder, .. }
        )
    }

    /// Returns the spans of a key range or an index scan, and none for other paths.
    pub fn spans_mut(&mut self) -> &mut [Span] {
        match self {
            Access::KeyRange { spans, .. } | Access::Index { spans, .. } => spans,
            _ => &mut [],
        }
    }

    /// Returns whether any span has a [refinement](crate::spans::Refinement).
    pub fn has_refinement(&self) -> bool {
        matches!(self, Access::KeyRange { spans, .. } | Access::Index { spans, .. }
            if spans.iter().any(|span| span.refinement.is_some()))
    }

    /// Returns whether the rows can be found through a global index.
    pub fn uses_global_index(&self) -> bool {
        matches!(self, Access::Index { buckets: Buckets::FromGlobalIndex, .. })
    }
}

/// The buckets that a scan must read.
#[derive(Clone, Debug, PartialEq)]
pub enum Buckets {
    All,
    /// All buckets, whose rows are found one by one through the table's key directory.
    InKeyOrder,
    /// The single bucket for these values of the distribution columns.
    One(Vec<Expr>),
    /// One bucket for each key prefix of the spans, all of which fix every distribution column.
    PerValue,
    /// The buckets that a global index points to. The spans fix the columns by which its entries
    /// are distributed. A scan of the local index in all buckets finds the same rows.
    FromGlobalIndex,
    /// All rows of these buckets, in this order. Only `COPY` creates such scans, after planning.
    Listed(Vec<BucketId>),
}

/// A scan of a virtual table that outputs the columns listed in `columns`.
#[derive(Clone, Debug, PartialEq)]
pub struct VirtualScan {
    pub table: Arc<VirtualTable>,
    pub alias: String,
    /// A condition over all columns of the table.
    pub filter: Option<Expr>,
    pub columns: Vec<usize>,
}

/// An equi-join that builds a hash table from the right input and probes it with the left input.
#[derive(Clone, Debug, PartialEq)]
pub struct HashJoin {
    pub kind: JoinKind,
    pub left: Box<Physical>,
    pub right: Box<Physical>,
    /// The key expressions over a left row. Each is hash-compatible with the corresponding right
    /// key.
    pub left_keys: Vec<Expr>,
    /// The key expressions over a right row.
    pub right_keys: Vec<Expr>,
    pub right_width: usize,
    pub left_width: usize,
    /// The residual condition, over the left columns followed by the right columns.
    pub condition: Option<Expr>,
    /// The estimated number of output rows.
    pub rows: f64,
    /// Whether the join is in a subplan that runs repeatedly, with the same right rows each time.
    pub keeps_table: bool,
}

impl HashJoin {
    /// Returns whether one right row per key is enough, as in a semi or anti join without a
    /// residual condition.
    pub fn needs_one_match(&self) -> bool {
        self.kind.is_left_only() && self.condition.is_none()
    }
}

/// A join that tests every pair of rows.
#[derive(Clone, Debug, PartialEq)]
pub struct NestedLoop {
    pub kind: JoinKind,
    pub left: Box<Physical>,
    pub right: Box<Physical>,
    pub left_width: usize,
    pub right_width: usize,
    pub condition: Option<Expr>,
    /// The estimated number of output rows.
    pub rows: f64,
}

/// A join that re-executes the right input for each left row, with `arguments` bound from that row.
#[derive(Clone, Debug, PartialEq)]
pub struct DependentJoin {
    pub kind: JoinKind,
    pub left: Box<Physical>,
    pub right: Box<Physical>,
    pub arguments: Vec<CorrelatedParam>,
    pub left_width: usize,
    pub right_width: usize,
    pub condition: Option<Expr>,
    /// The estimated number of output rows.
    pub rows: f64,
    pub fallback: Option<HashFallback>,
    /// Whether the right input may be volatile or lock rows, so that each execution is observable.
    pub is_volatile: bool,
}

/// The hash join that takes over from a lookup join with more left rows than expected.
#[derive(Clone, Debug, PartialEq)]
pub struct HashFallback {
    /// The number of lookups after which it takes over.
    pub lookups: u32,
    /// A [`Physical::HashJoin`] whose left input is empty.
    pub join: Box<Physical>,
}

/// A mark join, which outputs each input row with one extra column that holds the result of a
/// scalar, `EXISTS` or `IN` subquery for that row.
#[derive(Clone, Debug, PartialEq)]
pub struct MarkJoin {
    pub input: Box<Physical>,
    pub subquery: Box<Physical>,
    pub kind: MarkKind,
    pub arguments: Vec<CorrelatedParam>,
    pub guard: Option<Expr>,
    /// The position in the output row of the appended column that holds the subquery's result.
    pub column: usize,
    /// Whether the subquery is volatile, so that the number of executions is observable.
    pub is_volatile: bool,
}

/// A node that expands set-returning functions. For each input row, it evaluates the functions to
/// arrays and outputs one row per element.
#[derive(Clone, Debug, PartialEq)]
pub struct PhysicalProjectSet {
    pub input: Box<Physical>,
    pub arrays: Vec<Expr>,
    pub with_ordinality: bool,
    pub keeps_empty: bool,
}

/// A recursive CTE. It outputs the rows of the non-recursive term, then repeatedly runs the
/// recursive term on the previous iteration's rows until there are none.
#[derive(Clone, Debug, PartialEq)]
pub struct RecursiveUnion {
    pub first: Box<Physical>,
    pub next: Box<Physical>,
    pub param: usize,
    /// The column types for duplicate elimination, or `None` for UNION ALL.
    pub distinct: Option<Vec<SqlType>>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct HashAggregate {
    /// The input. In the final phase, its rows hold the keys followed by the partial aggregate
    /// states.
    pub input: Box<Physical>,
    pub keys: Vec<Expr>,
    pub calls: Vec<AggregateCall>,
    pub phase: AggregatePhase,
    /// The `GROUPING SETS`, each a list of positions in the grouping keys, or `None` for a plain
    /// `GROUP BY`. Only used in single-phase aggregation.
    pub sets: Option<Vec<crate::GroupingSet>>,
    /// The estimated number of output rows.
    pub rows: f64,
}

/// The role of an aggregation node in single-phase or two-phase aggregation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AggregatePhase {
    /// Aggregates input rows into final results.
    #[default]
    Single,
    /// Aggregates input rows into partial states.
    Partial,
    /// Merges partial states into final results.
    Final,
}

/// An exchange, which moves the rows of its input between instances.
#[derive(Clone, Debug, PartialEq)]
pub struct Motion {
    pub kind: MotionKind,
    pub input: Box<Physical>,
    pub sender: Sender,
}

/// The receivers of a motion's rows.
#[derive(Clone, Debug, PartialEq)]
pub enum MotionKind {
    /// The coordinator receives all rows.
    Gather,
    /// Every replica set receives all rows.
    Broadcast,
    /// Each row goes to the owner of the bucket that these keys hash to.
    Repartition(Vec<Expr>),
}

/// The instances that execute the input of a motion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    Coordinator,
    /// Every replica set, each for its share of the rows.
    ReplicaSets,
}

/// The receiving end of a motion, which takes its place in a fragment that was sent to a replica
/// set.
#[derive(Clone, Debug, PartialEq)]
pub struct Receive {
    /// The position of the motion among the fragment's inputs.
    pub input: usize,
    /// The column types, if they are known. Vectorized execution needs them.
    pub types: Option<Vec<SqlType>>,
}

/// The plan of a query that returns stored columns of one row by primary key, such as
/// `SELECT a, b FROM t WHERE id = $1`. It evaluates no expression.
#[derive(Clone, Debug, PartialEq)]
pub struct PointPlan {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    /// The value of each primary key column, which is a constant or a statement parameter.
    pub key: Vec<Expr>,
    /// The table columns to output.
    pub columns: Vec<ColumnIndex>,
}

impl PointPlan {
    /// Returns `plan` as a point plan if it is one. `params` is the number of statement parameters.
    /// Higher numbers refer to subquery results.
    pub fn from_physical(plan: &Physical, params: usize) -> Option<PointPlan> {
        let (scan, key) = plan.as_lookup()?;
        (scan.filter.is_none() && is_literal_key(key, params)).then(|| PointPlan {
            table: scan.table.clone(),
            layout: scan.layout.clone(),
            key: key.to_vec(),
            columns: scan.columns.clone(),
        })
    }
}

/// Returns whether `key` consists of constants and of the first `params` parameters.
pub fn is_literal_key(key: &[Expr], params: usize) -> bool {
    key.iter().all(|value| match value {
        Expr::Param { index, .. } => *index < params,
        value => matches!(value, Expr::Constant { .. }),
    })
}

impl Physical {
    /// Returns the scan and its key, if this plan reads at most one row by primary key.
    #[inline]
    pub fn as_lookup(&self) -> Option<(&TableScan, &[Expr])> {
        let Physical::Scan(scan @ TableScan { access: Access::Get { keys }, .. }) = self else {
            return None;
        };
        let ([key], table) = (&keys[..], &scan.table) else { return None };
        // An array stands for several keys, unless the column is an array too.
        let is_scalar = |(value, column): (&Expr, &ColumnIndex)| {
            value.ty().element().is_none()
                || table.columns[usize::from(*column)].ty.element().is_some()
        };
        key.iter().zip(&table.primary_key).all(is_scalar).then_some((scan, key))
    }

    /// Returns the other plan for the input of a top-N sort, if the node has one. It is not among
    /// the [inputs](Physical::inputs).
    pub fn alternative(&self) -> Option<&Alternative> {
        let Physical::Sort { top: Some(top), .. } = self else { return None };
        top.alternative.as_deref()
    }

    /// Returns the child nodes, left before right.
    pub fn inputs(&self) -> Vec<&Physical> {
        match self {
            Physical::Scan(_)
            | Physical::VirtualScan(_)
            | Physical::Series(_)
            | Physical::CteScan(_)
            | Physical::Receive(_)
            | Physical::Values { .. } => Vec::new(),
            Physical::RecursiveUnion(node) => vec![&node.first, &node.next],
            Physical::Filter { input, .. }
            | Physical::Project { input, .. }
            | Physical::Window { input, .. }
            | Physical::Distinct { input, .. }
            | Physical::Sort { input, .. }
            | Physical::LockRows { input, .. }
            | Physical::Limit { input, .. } => vec![input],
            Physical::Aggregate(node) => vec![&node.input],
            Physical::Motion(node) => vec![&node.input],
            Physical::ProjectSet(node) => vec![&node.input],
            Physical::HashJoin(join) => vec![&join.left, &join.right],
            Physical::NestedLoop(join) => vec![&join.left, &join.right],
            Physical::DependentJoin(join) => vec![&join.left, &join.right],
            Physical::Mark(mark) => vec![&mark.input, &mark.subquery],
            Physical::Append { left, right } | Physical::SetOperation { left, right, .. } => {
                vec![left, right]
            }
        }
    }

    /// Returns the child nodes mutably, left before right.
    pub fn inputs_mut(&mut self) -> Vec<&mut Physical> {
        match self {
            Physical::Scan(_)
            | Physical::VirtualScan(_)
            | Physical::Series(_)
            | Physical::CteScan(_)
            | Physical::Receive(_)
            | Physical::Values { .. } => Vec::new(),
            Physical::RecursiveUnion(node) => vec![&mut node.first, &mut node.next],
            Physical::Filter { input, .. }
            | Physical::Project { input, .. }
            | Physical::Window { input, .. }
            | Physical::Distinct { input, .. }
            | Physical::Sort { input, .. }
            | Physical::LockRows { input, .. }
            | Physical::Limit { input, .. } => vec![input],
            Physical::Aggregate(node) => vec![&mut node.input],
            Physical::Motion(node) => vec![&mut node.input],
            Physical::ProjectSet(node) => vec![&mut node.input],
            Physical::HashJoin(join) => vec![&mut join.left, &mut join.right],
            Physical::NestedLoop(join) => vec![&mut join.left, &mut join.right],
            Physical::DependentJoin(join) => vec![&mut join.left, &mut join.right],
            Physical::Mark(mark) => vec![&mut mark.input, &mut mark.subquery],
            Physical::Append { left, right } | Physical::SetOperation { left, right, .. } => {
                vec![left, right]
            }
        }
    }

    /// Returns the expressions that this node evaluates, excluding those of its children.
    pub fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        match self {
            Physical::Scan(scan) => scan.exprs_mut(),
            Physical::VirtualScan(scan) => scan.filter.iter_mut().collect(),
            Physical::Series(series) => vec![&mut series.start, &mut series.stop, &mut series.step],
            Physical::Values { rows } => rows.iter_mut().flatten().collect(),
            Physical::Filter { condition, .. } => vec![condition],
            Physical::Project { exprs, .. }
            | Physical::ProjectSet(PhysicalProjectSet { arrays: exprs, .. })
            | Physical::Motion(Motion { kind: MotionKind::Repartition(exprs), .. }) => {
                exprs.iter_mut().collect()
            }
            Physical::HashJoin(join) => {
                let keys = join.left_keys.iter_mut().chain(&mut join.right_keys);
                keys.chain(&mut join.condition).collect()
            }
            Physical::NestedLoop(join) => join.condition.iter_mut().collect(),
            Physical::DependentJoin(join) => {
                let arguments = join.arguments.iter_mut().map(|argument| &mut argument.value);
                let mut exprs: Vec<_> = arguments.chain(&mut join.condition).collect();
                if let Some(Physical::HashJoin(hash)) =
                    join.fallback.as_mut().map(|fallback| &mut *fallback.join)
                {
                    exprs.extend(hash.left_keys.iter_mut().chain(&mut hash.right_keys));
                    exprs.extend(hash.condition.iter_mut().chain(hash.right.exprs_mut()));
                }
                exprs
            }
            Physical::Mark(mark) => {
                let arguments = mark.arguments.iter_mut().map(|argument| &mut argument.value);
                let mut exprs: Vec<_> = arguments.chain(&mut mark.guard).collect();
                if let MarkKind::In { keys, matches } = &mut mark.kind {
                    exprs.extend(keys.iter_mut().chain(matches));
                }
                exprs
            }
            Physical::Aggregate(node) => {
                let calls = node.calls.iter_mut().flat_map(AggregateCall::exprs_mut);
                node.keys.iter_mut().chain(calls).collect()
            }
            Physical::Window { windows, .. } => windows.exprs_mut(),
            Physical::Sort { keys, top, .. } => {
                let bounds = top.iter_mut().flat_map(TopN::exprs_mut);
                keys.iter_mut().map(|key| &mut key.expr).chain(bounds).collect()
            }
            Physical::LockRows { top, .. } => top.iter_mut().flat_map(TopN::exprs_mut).collect(),
            Physical::Limit { limit, offset, .. } => limit.iter_mut().chain(offset).collect(),
            Physical::CteScan(_)
            | Physical::RecursiveUnion(_)
            | Physical::Motion(_)
            | Physical::Receive(_)
            | Physical::Distinct { .. }
            | Physical::Append { .. }
            | Physical::SetOperation { .. } => Vec::new(),
        }
    }

    /// Returns the scans that can provide the order of this plan's rows, and stop when its consumer
    /// does.
    pub fn driving_scans(&mut self) -> Vec<&mut TableScan> {
        match self {
            Physical::Scan(scan) => vec![scan],
            Physical::Filter { input, .. }
            | Physical::Project { input, .. }
            | Physical::Distinct { input, .. }
            | Physical::Sort { input, top: None, .. }
            | Physical::Window { input, .. }
            | Physical::Aggregate(HashAggregate { input, .. })
            | Physical::ProjectSet(PhysicalProjectSet { input, .. })
            | Physical::Mark(MarkJoin { input, .. })
            | Physical::HashJoin(HashJoin { left: input, .. })
            | Physical::NestedLoop(NestedLoop { left: input, .. })
            | Physical::DependentJoin(DependentJoin { left: input, .. }) => input.driving_scans(),
            Physical::Append { left, right } => {
                left.driving_scans().into_iter().chain(right.driving_scans()).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the estimated number of rows of this node, or of the nearest one below that has an
    /// estimate. Returns 0 if none does, as in a fragment that was received from its coordinator.
    pub fn estimated_rows(&self) -> f64 {
        match self {
            Physical::Scan(scan) => scan.estimate.rows,
            Physical::CteScan(scan) => scan.rows as f64,
            Physical::HashJoin(HashJoin { rows, .. })
            | Physical::NestedLoop(NestedLoop { rows, .. })
            | Physical::DependentJoin(DependentJoin { rows, .. })
            | Physical::Aggregate(HashAggregate { rows, .. }) => *rows,
            _ => self.inputs().into_iter().map(Physical::estimated_rows).sum(),
        }
    }

    /// Returns the types of the output columns, or `None` for a node that does not record them.
    pub fn output_types(&self) -> Option<Vec<SqlType>> {
        match self {
            Physical::Scan(scan) => {
                scan.columns.iter().map(|at| scan.layout.column_type((*at).into())).collect()
            }
            Physical::Receive(receive) => receive.types.clone(),
            Physical::Series(series) => Some(vec![series.ty]),
            Physical::CteScan(scan) => Some(scan.columns.iter().map(|(_, ty)| *ty).collect()),
            Physical::SetOperation { types, .. } => Some(types.clone()),
            Physical::Append { left, right } => {
                left.output_types().filter(|types| right.output_types().as_ref() == Some(types))
            }
            Physical::Aggregate(node) if node.phase != AggregatePhase::Partial => {
                let results = node.calls.iter().map(|call| call.aggregate.result);
                let set = node.sets.as_ref().map(|_| SqlType::Int4);
                Some(node.keys.iter().map(Expr::ty).chain(results).chain(set).collect())
            }
            Physical::Window { input, windows } => {
                let results = windows.calls.iter().map(|call| call.ty);
                Some(input.output_types()?.into_iter().chain(results).collect())
            }
            Physical::Project { exprs, .. } => Some(exprs.iter().map(Expr::ty).collect()),
            Physical::HashJoin(HashJoin { kind, left, right, .. })
            | Physical::NestedLoop(NestedLoop { kind, left, right, .. })
            | Physical::DependentJoin(DependentJoin { kind, left, right, .. }) => {
                let right = if kind.is_left_only() { Vec::new() } else { right.output_types()? };
                Some([left.output_types()?, right].concat())
            }
            Physical::Motion(Motion { input, .. })
            | Physical::Filter { input, .. }
            | Physical::Distinct { input, .. }
            | Physical::Sort { input, .. }
            | Physical::Limit { input, .. } => input.output_types(),
            _ => None,
        }
    }
}

impl TopN {
    fn exprs_mut(&mut self) -> impl Iterator<Item = &mut Expr> {
        std::iter::once(&mut self.limit).chain(&mut self.offset)
    }
}

impl TableScan {
    /// Returns the columns that the scan outputs or filters by.
    pub fn columns_used(&self) -> crate::ColumnSet {
        let filtered = self.filter.iter().flat_map(Expr::columns).map(|at| at as ColumnIndex);
        crate::ColumnSet::new(self.columns.iter().copied().chain(filtered))
    }

    /// Returns all expressions that are evaluated, omitting those kept only for EXPLAIN.
    fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        let of_access = match &mut self.access {
            Access::Get { keys } => keys.iter_mut().flatten().collect(),
            Access::KeyRange { spans, buckets } | Access::Index { spans, buckets, .. } => {
                let mut exprs: Vec<_> = spans.iter_mut().flat_map(Span::exprs_mut).collect();
                if let Buckets::One(values) = buckets {
                    exprs.extend(values);
                }
                exprs
            }
            Access::Inverted { conditions, buckets: Buckets::One(values), .. } => {
                conditions.iter_mut().chain(values).collect()
            }
            Access::Inverted { conditions, .. } => conditions.iter_mut().collect(),
            Access::Nearest { distance, top, buckets, .. } => {
                let mut exprs = vec![&mut **distance];
                exprs.extend(top.exprs_mut());
                if let Buckets::One(values) = buckets {
                    exprs.extend(values);
                }
                exprs
            }
            Access::Full => Vec::new(),
        };
        of_access.into_iter().chain(&mut self.filter).collect()
    }

    /// Returns the cost of a read that has examined this many `rows`.
    pub fn read_cost(&self, rows: usize) -> f64 {
        let per_row = match (self.access.is_sequential(), self.is_index_only) {
            (true, _) => 1.0,
            (false, true) => cost::INDEX_ONLY_ROW,
            (false, false) if self.table.is_cold() => cost::INDEX_ROW + cost::BLOCK_READ,
            (false, false) => cost::INDEX_ROW,
        };
        cost::RESTART + rows as f64 * per_row
    }

    /// Returns whether a coordinator that runs the scan once per outer row fetches its rows itself,
    /// for many outer rows together.
    pub fn is_batched(&self) -> bool {
        self.access.is_lookup()
            || !self.access.is_sequential()
                && (self.is_ordered || is_batched_range(self.estimate.rows))
    }

    /// Returns whether the scan reads a sharded table on every replica set.
    pub fn spans_replica_sets(&self) -> bool {
        self.access.reads_all_buckets() && !self.table.distribution_columns().is_empty()
    }
}
