//! The construction of the [operators](crate::operators) for a plan.
//!
//! An operator opens its inputs through this module, so it need not know their kinds.

use basalt_plan::Physical;
use basalt_plan::fragment::FragmentRef;
use basalt_plan::physical::{HashJoin, LockPhase, TopN};

use crate::operator::{ExecNode, Operator};
use crate::operators::adaptive_sort::AdaptiveSortExec;
use crate::operators::aggregate::HashAggregateExec;
use crate::operators::append::AppendExec;
use crate::operators::apply::ApplyExec;
use crate::operators::count_star::CountExec;
use crate::operators::cte::CteScanExec;
use crate::operators::cursor_locks::CursorLocksExec;
use crate::operators::gate::GateExec;
use crate::operators::join::vectorized::VectorizedHashJoin;
use crate::operators::join::{HashJoinExec, NestedLoopJoinExec};
use crate::operators::lock_rows::LockRowsExec;
use crate::operators::mark_join::MarkJoinExec;
use crate::operators::project_set::ProjectSetExec;
use crate::operators::recursive_cte::RecursiveUnionExec;
use crate::operators::scan::TableScanExec;
use crate::operators::series_scan::SeriesScanExec;
use crate::operators::set_op::{DistinctExec, SetOpExec};
use crate::operators::simple::{FilterExec, LimitExec, ProjectExec, ValuesExec};
use crate::operators::sort::SortExec;
use crate::operators::vectorized_plan::BatchOperator;
use crate::operators::virtual_scan::VirtualScanExec;
use crate::operators::window::WindowExec;
use crate::remote::exchange::{GatherExec, ReceiveExec};

/// Builds the operator tree for a plan.
pub fn open(plan: &Physical) -> ExecNode<'_> {
    open_with_limit(plan, false)
}

/// Builds the operator tree for a plan. `is_limited` means that the consumer may stop early. The
/// topmost scans, filters, projections and mark joins then evaluate volatile expressions and
/// correlated subqueries only for requested rows, so that `SELECT nextval('s') FROM t LIMIT 1`
/// consumes one value.
pub fn open_with_limit(plan: &Physical, is_limited: bool) -> ExecNode<'_> {
    let operator: Box<dyn Operator + '_> = match plan {
        Physical::Scan(scan) => Box::new(TableScanExec::new(scan, is_limited)),
        Physical::VirtualScan(scan) => Box::new(VirtualScanExec::new(scan)),
        Physical::Series(series) => Box::new(SeriesScanExec::new(series)),
        Physical::CteScan(shared) => Box::new(CteScanExec::new(shared.param)),
        Physical::RecursiveUnion(node) => Box::new(RecursiveUnionExec::new(node)),
        Physical::Values { rows } => Box::new(ValuesExec::new(rows)),
        Physical::Filter { input, condition }
            if !condition.reads_columns() && !condition.is_volatile() =>
        {
            Box::new(GateExec::new(input, condition, is_limited))
        }
        Physical::Filter { input, condition } => {
            Box::new(FilterExec::new(input, condition, is_limited))
        }
        Physical::Project { input, exprs } => Box::new(ProjectExec::new(input, exprs, is_limited)),
        Physical::HashJoin(join) => Box::new(HashJoinExec::new(join)),
        Physical::NestedLoop(join) => Box::new(NestedLoopJoinExec::new(join)),
        Physical::DependentJoin(join) => Box::new(ApplyExec::new(join)),
        Physical::Mark(mark) => {
            Box::new(MarkJoinExec::new(mark, open_with_limit(&mark.input, is_limited), is_limited))
        }
        Physical::ProjectSet(expand) => Box::new(ProjectSetExec::new(expand)),
        Physical::Aggregate(node) => match CountExec::new(node) {
            Some(count) => Box::new(count),
            None => Box::new(HashAggregateExec::new(node)),
        },
        Physical::Motion(motion) => Box::new(GatherExec::new(FragmentRef::Motion(motion))),
        Physical::Receive(receive) => Box::new(ReceiveExec::new(receive)),
        Physical::Window { input, windows } => Box::new(WindowExec::new(input, windows)),
        Physical::Distinct { input, columns, rows } => {
            Box::new(DistinctExec::new(open(input), columns, *rows))
        }
        Physical::Sort { input, keys, top: Some(top @ TopN { alternative: Some(other), .. }) } => {
            Box::new(AdaptiveSortExec::new(input, keys, top, other))
        }
        Physical::Sort { input, keys, top } => {
            Box::new(SortExec::new(open(input), keys.into(), top.as_ref()))
        }
        Physical::LockRows { input, tables, phase: LockPhase::Fetch, .. } => {
            Box::new(CursorLocksExec::new(input, tables))
        }
        Physical::LockRows { input, tables, top, phase } => {
            Box::new(LockRowsExec::new(input, tables, top.as_ref(), *phase))
        }
        Physical::Limit { input, limit, offset } => {
            Box::new(LimitExec::new(input, limit.as_ref(), offset.as_ref(), is_limited))
        }
        Physical::Append { left, right } => Box::new(AppendExec::new(plan, [&**left, &**right])),
        Physical::SetOperation { kind, all, left, right, types } => {
            Box::new(SetOpExec::new(*kind, *all, open(left), open(right), types))
        }
    };
    ExecNode::new(plan, operator)
}

/// Returns whether `join` has a vectorized form.
pub(crate) fn is_batch_join(join: &HashJoin) -> bool {
    VectorizedHashJoin::supports(join)
}

/// Builds the vectorized form of `join`, or returns `None` if it has none.
pub(crate) fn open_batch_join(join: &HashJoin) -> Option<Box<dyn BatchOperator + '_>> {
    Some(Box::new(VectorizedHashJoin::open(join)?))
}
