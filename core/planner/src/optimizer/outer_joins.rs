//! Outer join simplification: a join whose padded rows are all filtered out need not produce them.
//!
//! ```text
//!   a LEFT JOIN b ON … WHERE b.x = 1        ──►        a JOIN b ON … WHERE b.x = 1
//! ```
//!
//! Source: C. Galindo-Legaria and A. Rosenthal, "Outerjoin Simplification and Reordering for Query
//! Optimization", 1997.

use std::collections::BTreeSet;

use basalt_expr::Expr;
use basalt_expr::operator::OperatorAction;
use basalt_plan::Logical;
use basalt_plan::logical::{Join, JoinKind};

type Columns = BTreeSet<usize>;

/// Turns outer joins into inner joins, and full joins into left joins, where no result changes.
pub fn simplify_outer_joins(plan: &mut Logical) {
    simplify(plan, Columns::new());
}

/// Simplifies `plan`, whose rows are not needed if they are NULL in any of the `required` columns.
fn simplify(plan: &mut Logical, mut required: Columns) {
    match plan {
        Logical::Filter { input, conditions } => {
            required.extend(conditions.iter().flat_map(required_by));
            simplify(input, required);
        }
        Logical::Project { input, exprs } if !exprs.iter().any(Expr::is_volatile) => {
            simplify(input, required.iter().flat_map(|at| nulled_by(&exprs[*at])).collect());
        }
        Logical::Mark(mark) => {
            required.remove(&mark.input.width());
            simplify(&mut mark.input, required);
            simplify_outer_joins(&mut mark.subquery);
        }
        Logical::Sort { input, .. } => simplify(input, required),
        Logical::Join(join) => simplify_join(join, required),
        other => other.inputs_mut().into_iter().for_each(simplify_outer_joins),
    }
}

fn simplify_join(join: &mut Join, mut required: Columns) {
    let width = join.left.width();
    let needs_left = required.first().is_some_and(|at| *at < width);
    let needs_right = required.last().is_some_and(|at| *at >= width);
    join.kind = match join.kind {
        JoinKind::Left if needs_right => JoinKind::Inner,
        JoinKind::Full if needs_left && needs_right => JoinKind::Inner,
        JoinKind::Full if needs_left => JoinKind::Left,
        kind => kind,
    };
    // The conditions remove rows only from a side that the join does not preserve.
    let removes = |at: &usize| match join.kind {
        JoinKind::Inner | JoinKind::Semi => true,
        JoinKind::Left | JoinKind::Anti => *at >= width,
        JoinKind::Full => false,
    };
    if join.kind == JoinKind::Full {
        required.clear();
    }
    required.extend(join.on.iter().flat_map(required_by).filter(removes));
    let right = required.split_off(&width).into_iter().map(|at| at - width).collect();
    simplify(&mut join.left, required);
    simplify(&mut join.right, right);
}

/// Returns the columns that cannot be NULL if `condition` is true.
fn required_by(condition: &Expr) -> Columns {
    match condition {
        Expr::And(all) => all.iter().flat_map(required_by).collect(),
        Expr::Or(any) => any.iter().map(required_by).reduce(|a, b| &a & &b).unwrap_or_default(),
        Expr::IsNull { input, negated: true }
        | Expr::AnyArray { left: input, op: OperatorAction::Compare(_), all: false, .. } => {
            nulled_by(input)
        }
        other => nulled_by(other),
    }
}

/// Returns the columns that make `expr` NULL if they are NULL.
fn nulled_by(expr: &Expr) -> Columns {
    match expr {
        Expr::Column { index, .. } => Columns::from([*index]),
        Expr::Compare { left, right, .. } | Expr::Like { input: left, pattern: right, .. } => {
            &nulled_by(left) | &nulled_by(right)
        }
        Expr::Call { function, args } if function.strict => {
            args.iter().flat_map(nulled_by).collect()
        }
        Expr::Cast { input, .. }
        | Expr::Collate { input, .. }
        | Expr::Not(input)
        | Expr::InList { input, .. } => nulled_by(input),
        _ => Columns::new(),
    }
}
