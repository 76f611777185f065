//! Rewrites that move calls out of the operators that can become [parts](crate::parts).

use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_plan::access_path::is_indexed;
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{Scan, SortKey};
use basalt_types::SqlType;

/// Rewrites the root of `plan` so that more of it can become a part. `is_call` selects the
/// expressions that cannot.
pub fn lift_calls(plan: &mut Logical, is_call: fn(&Expr) -> bool) {
    *plan = match std::mem::replace(plan, Logical::one_row()) {
        Logical::Scan(scan) => filter_above(scan, is_call),
        Logical::Limit { input, limit, offset } if !limit.iter().chain(&offset).any(is_call) => {
            match *input {
                // As in PostgreSQL, the calls are also made for the rows that an offset skips.
                Logical::Project { input, exprs }
                    if offset.is_none() || !exprs.iter().any(is_call) =>
                {
                    Logical::Project {
                        input: Box::new(Logical::Limit { input, limit, offset }),
                        exprs,
                    }
                }
                other => Logical::Limit { input: Box::new(other), limit, offset },
            }
        }
        other => other,
    };
}

/// If `plan` sorts a lateral join by columns of its left side, and the right side calls user code,
/// sorts the left side instead. A consumer that stops early then saves the remaining calls.
///
/// The calls keep the join out of any part. It thus runs on one instance, and preserves the order.
pub fn sort_before_calls(plan: &mut Logical) {
    if let Logical::Sort { input, keys } = plan
        && sort_left_side(input, keys.clone())
    {
        *plan = std::mem::replace(&mut **input, Logical::one_row());
    }
}

/// Sorts the left side of the join below the projections of `plan` by `keys`. Returns false, and
/// changes nothing, unless [`sort_before_calls`] applies.
fn sort_left_side(plan: &mut Logical, mut keys: Vec<SortKey>) -> bool {
    match plan {
        Logical::Project { input, exprs } if !exprs.iter().any(Expr::is_volatile) => {
            for key in &mut keys {
                let Expr::Column { index, .. } = &mut key.expr else { return false };
                let Some(at) = exprs[*index].column_position() else { return false };
                *index = at;
            }
            sort_left_side(input, keys)
        }
        Logical::Join(join) if !join.arguments.is_empty() => {
            let width = join.left.width();
            let is_left = |key: &SortKey| key.expr.column_position().is_some_and(|at| at < width);
            if !keys.iter().all(is_left) || !join.right.calls_user_code() {
                return false;
            }
            let input = Box::new(std::mem::replace(&mut *join.left, Logical::one_row()));
            *join.left = Logical::Sort { input, keys };
            sort_before_calls(&mut join.left);
            true
        }
        _ => false,
    }
}

/// Moves the conditions of `scan` that `is_call` selects into a filter above it.
fn filter_above(mut scan: Scan, is_call: fn(&Expr) -> bool) -> Logical {
    let has_index = |column: usize| match &scan.relation {
        Relation::Table(table) => is_indexed(table, column),
        Relation::Virtual(_) => false,
    };
    // A built-in function such as `nextval` also runs for the rows that later conditions reject.
    let mut follows_effect = false;
    let is_lifted = |condition: &mut Expr| {
        let is_own_call = is_call(condition);
        follows_effect |= is_own_call && !condition.calls_user_code();
        is_own_call || follows_effect && !condition.columns().any(has_index)
    };
    let mut conditions: Vec<Expr> = scan.conditions.extract_if(.., is_lifted).collect();
    let column = |relation: &Relation, (at, column): (usize, &usize)| {
        Expr::column(at, relation.column(*column).map_or(SqlType::Unknown, |found| found.1))
    };
    let exprs = scan.columns.iter().enumerate().map(|pair| column(&scan.relation, pair)).collect();
    for condition in &mut conditions {
        condition.rewrite(&mut |part| {
            if let Expr::Column { index, .. } = part {
                let known = scan.columns.iter().position(|column| column == index);
                scan.columns.extend(known.is_none().then_some(*index));
                *index = known.unwrap_or(scan.columns.len() - 1);
            }
        });
    }
    Logical::Project {
        input: Box::new(Logical::Filter { input: Box::new(Logical::Scan(scan)), conditions }),
        exprs,
    }
}
