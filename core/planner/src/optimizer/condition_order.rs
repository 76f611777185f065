//! The order in which the conditions of one plan node are evaluated.
//!
//! SQL promises no order, but applications rely on PostgreSQL's, which evaluates the cheaper
//! condition first. `(doc ->> 'n')::int > 5 AND kind = 'sale'` thus converts only the values of
//! sales. The conditions are therefore sorted by their [`Rank`], and otherwise stay as written, so
//! that a guard which precedes its use also keeps protecting it.

use basalt_expr::Expr;
use basalt_plan::Logical;

use super::decorrelate::can_fail;
use super::deferred_columns::converts_or_divides;

/// The classes of conditions, in the order of their evaluation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// No row can make the condition fail.
    Infallible,
    /// The condition neither converts nor divides, and is cheaper than all earlier ones that do.
    Guard,
    Other,
}

/// Sorts the conditions of every node of `plan`, which must have been pushed down.
pub fn order_conditions(plan: &mut Logical) {
    plan.inputs_mut().into_iter().for_each(order_conditions);
    let conditions = match plan {
        Logical::Scan(scan) => &mut scan.conditions,
        Logical::Filter { conditions, .. } => conditions,
        Logical::Join(join) => &mut join.on,
        _ => return,
    };
    // As in PostgreSQL, `nextval('s') > 0` also runs for the rows that later conditions reject.
    let is_fence = |condition: &Expr| condition.has_side_effects() && !condition.reads_columns();
    if conditions.len() > 1 {
        conditions.split_mut(is_fence).for_each(sort);
    }
}

fn sort(conditions: &mut [Expr]) {
    let mut cost_min = usize::MAX;
    let mut rank = |condition: &Expr| {
        if !fails_for_some_rows(condition) {
            Rank::Infallible
        } else if converts_or_divides(condition) {
            cost_min = cost_min.min(cost(condition));
            Rank::Other
        } else if cost(condition) < cost_min {
            Rank::Guard
        } else {
            Rank::Other
        }
    };
    let take = |slot: &mut Expr| (rank(slot), std::mem::replace(slot, Expr::bool(true)));
    let mut ranked = Vec::from_iter(conditions.iter_mut().map(take));
    ranked.sort_by_key(|(rank, _)| *rank);
    for (slot, (_, condition)) in conditions.iter_mut().zip(ranked) {
        *slot = condition;
    }
}

/// Returns whether `expr` is volatile, or has an operation on the row's values that can fail.
fn fails_for_some_rows(expr: &Expr) -> bool {
    match expr {
        Expr::Call { .. } | Expr::Cast { .. } => {
            expr.is_volatile() || expr.reads_columns() && can_fail(expr)
        }
        _ => expr.children().into_iter().any(fails_for_some_rows),
    }
}

/// Returns PostgreSQL's cost of `condition`, as a multiple of `cpu_operator_cost`.
fn cost(condition: &Expr) -> usize {
    // A routine costs 100 by default, and a cast from text calls an output and an input function.
    let mut cost = if condition.calls_user_code() { 100 } else { 0 };
    condition.walk(&mut |part| {
        cost += match part {
            Expr::Cast { input, .. } if input.ty().info().category == 'S' => 2,
            Expr::Call { .. } | Expr::Cast { .. } | Expr::Compare { .. } | Expr::Like { .. } => 1,
            _ => 0,
        };
    });
    cost
}
