//! Hashed scans, which replace a missing index in a correlated subquery.
//!
//! ```text
//!   Scan t  a > 0 AND b + 1 = $1 AND c < $2      ──►      Join  b + 1 = value, and c < $2
//!                                                         ├── Values $1
//!                                                         └── Scan t  a > 0
//! ```
//!
//! The first execution builds the join's hash table, and the others reuse it. Unlike decorrelation,
//! this evaluates the rest of the subquery only for the rows that an outer row selects.

use basalt_expr::{CompareOp, Expr};
use basalt_plan::logical::{CorrelatedParam, Join, JoinKind, Scan};
use basalt_plan::{Logical, is_hashable, reads_arguments};

/// Returns the two sides of `condition` if it equates a key of the row with a value from
/// `arguments`.
fn key_and_value<'e>(
    condition: &'e Expr,
    arguments: &[CorrelatedParam],
) -> Option<(&'e Expr, &'e Expr)> {
    let Expr::Compare { op: CompareOp::Eq, left, right } = condition else { return None };
    [(&**left, &**right), (&**right, &**left)].into_iter().find(|(key, value)| {
        key.reads_columns()
            && !reads_arguments(key, arguments)
            && !value.reads_columns()
            && reads_arguments(value, arguments)
            && is_hashable(key.ty(), value.ty())
    })
}

/// Returns a join whose right side does not depend on `arguments`, and starts with the columns of
/// `scan`. Returns `None` if no condition can be its key.
pub fn as_join(scan: &Scan, arguments: &[CorrelatedParam]) -> Option<Join> {
    if scan.locking.is_some()
        || scan
            .conditions
            .iter()
            .any(|condition| condition.is_volatile() || condition.calls_user_code())
    {
        return None;
    }
    // An expression that can fail must still see only the rows that the earlier conditions accept.
    let first =
        scan.conditions.iter().position(|condition| reads_arguments(condition, arguments))?;
    let mut right =
        Scan { conditions: scan.conditions[..first].to_vec(), choice: None, ..scan.clone() };
    let (mut keys, mut values, mut on) = (Vec::new(), Vec::new(), Vec::new());
    for (at, condition) in scan.conditions.iter().enumerate().skip(first) {
        let is_safe = |sides: &(&Expr, &Expr)| {
            at == first || matches!(sides, (Expr::Column { .. }, Expr::Param { .. }))
        };
        match key_and_value(condition, arguments).filter(is_safe) {
            Some((key, value)) => {
                keys.push(key.clone());
                values.push(value.clone());
            }
            None => on.push(condition.clone()),
        }
    }
    let width = values.len();
    for expr in keys.iter_mut().chain(&mut on) {
        expr.rewrite(&mut |part| {
            if let Expr::Column { index, .. } = part {
                let known = right.columns.iter().position(|column| column == index);
                right.columns.extend(known.is_none().then_some(*index));
                *index = width + known.unwrap_or(right.columns.len() - 1);
            }
        });
    }
    on.extend(keys.into_iter().enumerate().map(|(at, key)| Expr::Compare {
        op: CompareOp::Eq,
        left: Box::new(Expr::column(at, values[at].ty())),
        right: Box::new(key),
    }));
    let left = Logical::Values { width, rows: vec![values] };
    (width > 0).then(|| Join::new(JoinKind::Inner, left, Logical::Scan(right), on))
}
