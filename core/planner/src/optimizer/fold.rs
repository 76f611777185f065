//! Constant folding: evaluates `1 + 1` to 2, drops `WHERE true`, and replaces `WHERE false` with an
//! empty relation.

use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_types::{Datum, SqlType};

use super::cardinality::Estimator;
use super::or_factoring::factor_or;

/// Folds every expression in the plan and simplifies constant filter conditions.
pub fn fold(mut plan: Logical, estimator: &Estimator<'_>) -> Logical {
    decide_optional_filters(&mut plan, estimator);
    plan.rewrite_exprs(&mut |expr| {
        let taken = std::mem::replace(expr, Expr::bool(true));
        *expr = taken.fold();
    });
    simplify(plan)
}

/// Replaces the null test in each condition such as `$1 IS NULL OR a = $1` with its result, if the
/// plan is for a class of parameter values.
fn decide_optional_filters(plan: &mut Logical, estimator: &Estimator<'_>) {
    plan.inputs_mut().into_iter().for_each(|input| decide_optional_filters(input, estimator));
    let Logical::Filter { conditions, .. } = plan else { return };
    let decide = |branch: &mut Expr| {
        let Expr::IsNull { input, negated } = branch else { return };
        let operand = match &**input {
            Expr::Cast { input, ty, typmod: -1, .. } if input.ty() == *ty => input,
            other => other,
        };
        // A row is also null if all of its fields are.
        if let Expr::Param { index, ty } = *operand
            && !matches!(ty, SqlType::Composite(_) | SqlType::Record)
            && let Some(is_null) = estimator.is_null(index)
        {
            *branch = Expr::bool(is_null != *negated);
        }
    };
    for condition in conditions {
        condition.rewrite(&mut |part| {
            if let Expr::Or(branches) = part {
                branches.iter_mut().for_each(decide);
            }
        });
    }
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
