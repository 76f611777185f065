//! Deferral of conditions with side effects, so that they run only for the rows that a limit reads.
//!
//! A scan filters whole pages, and does so before the rows of its replica sets are merged. A
//! condition that claims or locks a row therefore moves above the scan, and above a sort by a key:
//!
//! ```text
//!   Limit 1                           Limit 1
//!   └── Sort id                ──►    └── Filter  claim(id)
//!       └── Scan  claim(id)               └── Sort id
//!                                             └── Scan
//! ```

use basalt_catalog::ddl::remap_columns;
use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_plan::access_path::substitute_index_exprs;
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{Scan, SortKey};

use super::predicate_pushdown::substitute;

/// Defers the conditions with side effects below each limit in `plan`.
pub fn defer_side_effects(plan: &mut Logical) {
    plan.inputs_mut().into_iter().for_each(defer_side_effects);
    if let Logical::Limit { input, limit: Some(_), .. } = plan {
        defer_below_limit(input);
    }
}

fn defer_below_limit(plan: &mut Logical) {
    match plan {
        Logical::Project { input, .. } | Logical::Filter { input, .. } => defer_below_limit(input),
        // A condition that calls user code is moved out of its scan in any case.
        Logical::Scan(scan) if scan.conditions.iter().any(Expr::has_side_effects) => {
            let conditions = take_effects(scan);
            *plan = filter(std::mem::replace(plan, Logical::one_row()), conditions);
        }
        Logical::Sort { input, keys } => {
            if let Some(deferred) = above_sort(input, keys) {
                *plan = deferred;
            }
        }
        _ => {}
    }
}

/// Returns `input` sorted by `keys`, with the sort directly above the scan, if that defers a side
/// effect and a key of the table has the order.
fn above_sort(input: &Logical, keys: &[SortKey]) -> Option<Logical> {
    match input {
        Logical::Project { input, exprs } => {
            let is_column = |at: usize| exprs[at].column_position().is_some();
            if !keys.iter().all(|key| key.expr.column_position().is_some_and(is_column)) {
                return None;
            }
            let below =
                |key: &SortKey| SortKey { expr: substitute(key.expr.clone(), exprs), ..*key };
            let input = Box::new(above_sort(input, &keys.iter().map(below).collect::<Vec<_>>())?);
            Some(Logical::Project { input, exprs: exprs.clone() })
        }
        // These conditions follow those of a policy, which stay in the scan unless they are
        // deferred.
        Logical::Filter { input, conditions } => {
            let sorted = above_sort(input, keys).or_else(|| {
                let is_deferred = conditions.iter().any(has_effects) && has_order(input, keys);
                is_deferred.then(|| Logical::Sort { input: input.clone(), keys: keys.to_vec() })
            })?;
            Some(filter(sorted, conditions.clone()))
        }
        Logical::Scan(scan)
            if scan.conditions.iter().any(has_effects) && has_order(input, keys) =>
        {
            let mut scan = scan.clone();
            let conditions = take_effects(&mut scan);
            let sorted =
                Logical::Sort { input: Box::new(Logical::Scan(scan)), keys: keys.to_vec() };
            (!conditions.is_empty()).then(|| filter(sorted, conditions))
        }
        _ => None,
    }
}

fn has_effects(condition: &Expr) -> bool {
    condition.has_side_effects() || condition.is_volatile() && condition.calls_user_code()
}

/// Returns whether `rows` are those of one table, and the first of `keys` is a column of its
/// primary key or of an index.
fn has_order(mut rows: &Logical, keys: &[SortKey]) -> bool {
    let mut first = keys.first().and_then(|key| key.expr.column_position());
    while let Logical::Project { input, exprs } = rows {
        first = first.and_then(|at| exprs[at].column_position());
        rows = input;
    }
    let (Logical::Scan(Scan { relation: Relation::Table(table), columns, .. }), Some(first)) =
        (rows, first)
    else {
        return false;
    };
    basalt_plan::access_path::is_indexed(table, columns[first])
}

/// Removes the conditions with side effects from `scan`, and returns them as conditions on its
/// output. A call whose result an index stores stays in the scan.
fn take_effects(scan: &mut Scan) -> Vec<Expr> {
    let Scan { relation: Relation::Table(table), conditions, columns, locking: None, .. } = scan
    else {
        return Vec::new();
    };
    let position = |column: usize| columns.iter().position(|own| *own == column);
    let is_taken = |condition: &mut Expr| {
        has_effects(condition)
            && condition.columns().all(|column| position(column).is_some())
            && substitute_index_exprs(table, vec![condition.clone()]).iter().any(has_effects)
    };
    let taken = conditions.extract_if(.., is_taken);
    taken.map(|taken| remap_columns(taken, |column| position(column).unwrap_or(column))).collect()
}

fn filter(input: Logical, conditions: Vec<Expr>) -> Logical {
    match conditions.is_empty() {
        true => input,
        false => Logical::Filter { input: Box::new(input), conditions },
    }
}
