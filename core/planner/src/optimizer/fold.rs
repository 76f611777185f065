//! Constant folding: evaluates `1 + 1` to 2, drops `WHERE true`, and replaces `WHERE false` with an
//! empty relation.

use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_types::Datum;

use super::or_factoring::factor_or;

/// Folds every expression in the plan and simplifies constant filter conditions.
pub fn fold(mut plan: Logical) -> Logical {
    plan.rewrite_exprs(&mut |expr| {
        let taken = std::mem::replace(expr, Expr::bool(true));
        *expr = taken.fold();
    });
    simplify(plan)
}

fn simplify(mut plan: Logical) -> Logical {
    for input in plan.inputs_mut() {
        let taken = std::mem::replace(input, Logical::one_row());
        *input = simplify(taken);
    }
    match plan {
        Logical::Filter { input, conditions } => filter(*input, conditions),
        Logical::Join(mut join) => {
            join.on = join.on.into_iter().flat_map(factor_or).collect();
            Logical::Join(join)
        }
        other => other,
    }
}

fn filter(input: Logical, conditions: Vec<Expr>) -> Logical {
    let mut retained = Vec::with_capacity(conditions.len());
    for condition in conditions.into_iter().flat_map(Expr::conjuncts).flat_map(factor_or) {
        match condition {
            Expr::Constant { value: Datum::Bool(true), .. } => {}
            Expr::Constant { .. } => {
                return Logical::Values { width: input.width(), rows: Vec::new() };
            }
            other => retained.push(other),
        }
    }
    if retained.is_empty() {
        return input;
    }
    Logical::Filter { input: Box::new(input), conditions: retained }
}
