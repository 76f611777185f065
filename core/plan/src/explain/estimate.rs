//! The estimates that `EXPLAIN` shows. Scans, joins and aggregations carry the optimizer's row
//! counts, and the cost model derives the rest from them.

use basalt_expr::Expr;
use basalt_types::{Datum, SqlType};

use crate::cost::{self, Estimate};
use crate::distribute::selectivity;
use crate::physical::{HashAggregate, Physical, TopN};
use crate::selectivity::{KnownValues, SMALL_TABLE_ROWS};

/// The assumed size in bytes of a value of variable length.
const VARIABLE_WIDTH: usize = 32;

/// Returns the estimate of `plan`, given those of its `inputs`.
pub fn of_node(plan: &Physical, inputs: &[Estimate]) -> Estimate {
    let (first, second) =
        (inputs.first().copied().unwrap_or_default(), inputs.get(1).copied().unwrap_or_default());
    let leaf = |rows: f64| Estimate::new(rows, 0.0, rows);
    match plan {
        Physical::Scan(scan) => scan.estimate,
        Physical::Values { rows } => leaf(rows.len() as f64),
        Physical::CteScan(scan) if scan.rows > 0 => leaf(scan.rows as f64),
        Physical::Series(series) => {
            leaf(KnownValues::default().series_rows(series).unwrap_or(SMALL_TABLE_ROWS))
        }
        Physical::VirtualScan(scan) => {
            leaf(SMALL_TABLE_ROWS * scan.filter.as_ref().map_or(1.0, selectivity))
        }
        Physical::CteScan(_) | Physical::Receive(_) => leaf(SMALL_TABLE_ROWS),
        Physical::Filter { condition, .. } => {
            first.streamed(cost::ROW, first.rows * selectivity(condition))
        }
        Physical::Project { .. } | Physical::LockRows { .. } => {
            first.streamed(cost::ROW, first.rows)
        }
        Physical::ProjectSet(_) => first.streamed(cost::HASH_ROW, first.rows * 10.0),
        Physical::Window { .. } | Physical::Distinct { rows: 0, .. } => {
            first.streamed(cost::HASH_ROW, first.rows)
        }
        Physical::Distinct { rows, .. } => first.streamed(cost::HASH_ROW, *rows as f64),
        Physical::HashJoin(join) => first.hash_join(second, join.rows),
        Physical::NestedLoop(join) => first.nested_loop(second, join.rows),
        Physical::DependentJoin(join) => first.dependent_join(second.total, join.rows),
        Physical::Mark(mark) if mark.arguments.is_empty() => first.hash_join(second, first.rows),
        Physical::Mark(_) => first.dependent_join(second.total, first.rows),
        Physical::Aggregate(HashAggregate { keys, rows, .. })
            if !keys.is_empty() && plan.has_ordered_scan() =>
        {
            first.streamed(cost::HASH_ROW, *rows)
        }
        Physical::Aggregate(node) => first.consumed(cost::HASH_ROW, node.rows),
        Physical::Motion(_) => {
            Estimate::new(first.rows, first.total + cost::ROUND_TRIP, first.rows * cost::MOTION_ROW)
        }
        Physical::Sort { .. } if !plan.presorted_keys().is_empty() => {
            first.streamed(cost::TOP_N_ROW, first.rows)
        }
        Physical::Sort { top: None, .. } => first.sorted(),
        Physical::Sort { top: Some(TopN { limit, offset, .. }), .. } => {
            let wanted = count(limit) + offset.as_ref().map_or(0.0, count);
            first.consumed(cost::TOP_N_ROW, first.rows.min(wanted))
        }
        Physical::Limit { limit, offset, .. } => {
            let skipped = offset.as_ref().map_or(0.0, count);
            let read = first.limited(limit.as_ref().map_or(f64::MAX, count) + skipped);
            Estimate { rows: cost::clamp_rows(read.rows - skipped), ..read }
        }
        Physical::Append { .. } | Physical::RecursiveUnion(_) => first.followed_by(second),
        Physical::SetOperation { .. } => first.hash_join(second, first.rows),
    }
}

fn count(expr: &Expr) -> f64 {
    match expr.as_constant() {
        Some(Datum::Int8(count)) => (*count).max(0) as f64,
        _ => cost::DEFAULT_LIMIT,
    }
}

/// Returns the estimated size in bytes of a row with columns of `types`.
pub fn width(types: impl Iterator<Item = SqlType>) -> usize {
    types.map(|ty| usize::try_from(ty.info().len).unwrap_or(VARIABLE_WIDTH)).sum()
}
