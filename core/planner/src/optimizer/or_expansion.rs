//! OR expansion: reads `a = 1 OR b = 2` as a union of scans, each of which can use another key.
//!
//! ```text
//!   Scan t  a = 1 OR b = 2 OR a = 3    ──►    Union all
//!                                             ├── Scan t  a = 1 OR a = 3
//!                                             └── Scan t  b = 2, and not (a = 1 OR a = 3)
//! ```

use std::collections::BTreeSet;

use basalt_expr::Expr;
use basalt_expr::tree::Truth;
use basalt_plan::access_path::substitute_index_exprs;
use basalt_plan::logical::Scan;
use basalt_types::schema::{ColumnIndex, TableDef};

/// The number of conditions of one scan whose expansions are compared.
const EXPANSIONS_MAX: usize = 4;

/// Returns the ways to divide `scan` into scans with disjoint results. There is one for each `OR`
/// whose branches all read indexed columns of `table`, and not all the same ones.
pub fn expansions(scan: &Scan, table: &TableDef) -> Vec<Vec<Scan>> {
    if scan.locking.is_some_and(|locking| locking.skipping_mode().is_some())
        || scan.conditions.iter().any(Expr::is_volatile)
    {
        return Vec::new();
    }
    let all = scan.conditions.iter().enumerate().filter_map(|(at, condition)| {
        let Expr::Or(branches) = condition else { return None };
        Some(expand(scan, at, group_by_keys(branches, table)?))
    });
    all.take(EXPANSIONS_MAX).collect()
}

/// Returns one scan for each of the `groups` of branches of the condition at position `at`.
fn expand(scan: &Scan, at: usize, groups: Vec<Expr>) -> Vec<Scan> {
    let mut earlier: Vec<Expr> = Vec::new();
    let to_scan = |group: Expr| {
        let mut conditions = scan.conditions.clone();
        conditions.splice(at..=at, group.clone().conjuncts());
        // Exclude rows that match an earlier group, so that no row is returned twice.
        conditions.extend(earlier.iter().cloned());
        earlier.push(Expr::IsTruth { input: Box::new(group), truth: Truth::True, negated: true });
        Scan { conditions, ..scan.clone() }
    };
    groups.into_iter().map(to_scan).collect()
}

/// Combines the `branches` that read the same key columns of `table`, and so can use the same
/// spans.
fn group_by_keys(branches: &[Expr], table: &TableDef) -> Option<Vec<Expr>> {
    let has_expression_index = table.columns.iter().any(|of| of.hidden && of.generated.is_some());
    let is_key = |at: &usize| {
        let at = *at as ColumnIndex;
        has_expression_index
            || table.primary_key.contains(&at)
            || table.indexes.iter().flat_map(|index| &index.columns).any(|key| key.column == at)
    };
    let mut groups: Vec<(BTreeSet<usize>, Vec<Expr>)> = Vec::new();
    for (branch, indexed) in branches.iter().zip(substitute_index_exprs(table, branches.to_vec())) {
        let keys: BTreeSet<usize> = indexed.columns().filter(is_key).collect();
        match groups.iter_mut().find(|(known, _)| *known == keys) {
            _ if keys.is_empty() => return None,
            Some((_, group)) => group.push(branch.clone()),
            None => groups.push((keys, vec![branch.clone()])),
        }
        // Each scan repeats the earlier groups, so more groups than keys cannot pay.
        if groups.len() > 2 * (table.indexes.len() + table.primary_key.len()) {
            return None;
        }
    }
    (groups.len() > 1).then(|| groups.into_iter().map(|(_, group)| Expr::or(group)).collect())
}
