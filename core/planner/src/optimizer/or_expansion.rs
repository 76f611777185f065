//! OR expansion: rewrites `a = 1 OR b = 2` as a union of key lookups if every branch can use a key.
//!
//! ```text
//!   Scan t  a = 1 OR b = 2         ──►        Union all
//!                                             ├── Scan t  a = 1
//!                                             └── Scan t  b = 2, and not a = 1
//! ```

use basalt_expr::Expr;
use basalt_expr::tree::Truth;
use basalt_plan::access_path::substitute_index_exprs;
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{Scan, SetKind};
use basalt_plan::{Logical, lookup_cost};

/// The maximum number of OR branches to expand.
const BRANCHES_MAX: usize = 8;

/// Rewrites each scan that is filtered by an `OR` as a union of key lookups, if every branch of the
/// `OR` can use a key.
pub fn expand_ors(mut plan: Logical) -> Logical {
    for input in plan.inputs_mut() {
        let taken = std::mem::replace(input, Logical::one_row());
        *input = expand_ors(taken);
    }
    match plan {
        Logical::Scan(scan) => expand_scan(&scan).unwrap_or(Logical::Scan(scan)),
        other => other,
    }
}

fn expand_scan(scan: &Scan) -> Option<Logical> {
    let Relation::Table(table) = &scan.relation else { return None };
    if scan.index.is_some() || scan.locking.is_some_and(|locking| locking.skipping_mode().is_some())
    {
        return None;
    }
    let is_or = |condition: &Expr| matches!(condition, Expr::Or(any) if any.len() <= BRANCHES_MAX);
    let at = scan.conditions.iter().position(is_or)?;
    let is_key_lookup = |conditions: &[Expr]| {
        lookup_cost(table, &substitute_index_exprs(table, conditions.to_vec())) == Some(1.0)
    };
    if is_key_lookup(&scan.conditions) || scan.conditions[at].is_volatile() {
        return None;
    }
    let Expr::Or(branches) = &scan.conditions[at] else { return None };
    let mut earlier: Vec<Expr> = Vec::new();
    let mut scans = Vec::with_capacity(branches.len());
    for branch in branches {
        let mut conditions = scan.conditions.clone();
        conditions.splice(at..=at, branch.clone().conjuncts());
        if !is_key_lookup(&conditions) {
            return None;
        }
        // Exclude rows that match an earlier branch, so that no row is returned twice.
        conditions.extend(earlier.iter().cloned());
        let input = Box::new(branch.clone());
        earlier.push(Expr::IsTruth { input, truth: Truth::True, negated: true });
        scans.push(Logical::Scan(Scan { conditions, ..scan.clone() }));
    }
    scans.into_iter().reduce(|left, right| Logical::SetOperation {
        kind: SetKind::Union,
        all: true,
        left: Box::new(left),
        right: Box::new(right),
    })
}
