//! The optimizer, which rewrites a logical plan into a cheaper, equivalent one.
//!
//! Each rule is a function from plan to plan. They run in this order:
//!
//! 1. Constant folding, normalization, OR factoring, and the decisions of parameter classes.
//! 2. Late projection, which moves subqueries above a top-N sort.
//! 3. Decorrelation, which converts other subqueries to joins.
//! 4. Outer join simplification, predicate pushdown, constant propagation, and the removal of
//!    scans whose conditions contradict each other.
//! 5. The ordering of conditions, and the deferral of expressions that must not be computed for
//!    rows that the query discards.
//! 6. Column pruning.
//!
//! A [search](search) by cost then chooses access paths, join orders and join methods, and expands
//! partitioned tables.

mod alternatives;
mod cardinality;
mod column_pruning;
mod condition_order;
mod constant_propagation;
mod contradictions;
mod decorrelate;
mod deferred_columns;
mod deferred_conditions;
mod fold;
mod hashed_scan;
pub mod join_order;
mod late_projection;
mod leakproof;
mod lookup;
mod or_factoring;
mod outer_joins;
mod parameter_classes;
mod partition_expansion;
mod partition_pruning;
mod predicate_pushdown;
mod search;

pub use cardinality::Estimator;
pub(crate) use decorrelate::can_fail;
pub use late_projection::LateProjection;

use std::cell::Cell;

use basalt_base::limits::EXPR_DEPTH_MAX;
use basalt_expr::Expr;
use basalt_plan::Logical;

/// The number of nodes to which a rule may grow an expression by inlining a projection.
const INLINED_NODES_MAX: usize = 10_000;

/// Applies all rules, preserving the plan's output columns. `params` is the next unused parameter
/// number, and is advanced for each parameter that the rules introduce.
pub fn rewrite(plan: Logical, estimator: &Estimator<'_>, params: &Cell<usize>) -> Logical {
    let width = plan.width();
    let mut plan = fold::fold(plan, estimator);
    if basalt_runtime::probe::is_reference() {
        plan = predicate_pushdown::pushdown(plan);
    } else {
        plan = late_projection::postpone_subqueries(plan, estimator);
        plan = decorrelate::decorrelate(plan, estimator);
        outer_joins::simplify_outer_joins(&mut plan);
        plan = constant_propagation::propagate_constants(predicate_pushdown::pushdown(plan));
        contradictions::remove_empty_scans(&mut plan);
    }
    deferred_columns::defer_failing_columns(&mut plan);
    condition_order::order_conditions(&mut plan);
    deferred_conditions::defer_side_effects(&mut plan, estimator.catalog);
    let mut plan = column_pruning::prune(plan);
    search::search(&mut plan, estimator, params);
    assert_eq!(plan.width(), width, "optimizer changed the number of columns");
    plan
}

/// Returns whether evaluating the expression more or fewer times could be observable.
pub fn is_volatile(expr: &Expr) -> bool {
    expr.is_volatile()
}

/// Sets `needed[i]` for every column `i` that the expression reads.
fn mark_columns(expr: &Expr, needed: &mut [bool]) {
    expr.walk(&mut |e| {
        if let Expr::Column { index, .. } = e {
            needed[*index] = true;
        }
    });
}

/// Returns whether `expr` stays within the size and depth limits if each column that it reads is
/// replaced by the corresponding expression of `projection`.
///
/// Inlining a chain of views or subqueries adds up their depths and multiplies their sizes.
fn inlines_within_limits(expr: &Expr, projection: &[Expr]) -> bool {
    let (mut added_nodes, mut added_depth) = (0, 0);
    expr.walk(&mut |node| {
        if let Expr::Column { index, .. } = node
            && let Some(inlined) = projection.get(*index)
            && !matches!(inlined, Expr::Column { .. } | Expr::Param { .. })
        {
            added_nodes += inlined.node_count() - 1;
            added_depth = added_depth.max(inlined.depth());
        }
    });
    added_nodes == 0
        || (expr.node_count() + added_nodes <= INLINED_NODES_MAX
            && expr.depth() + added_depth <= EXPR_DEPTH_MAX)
}
