//! Index nested loop joins: when few rows join a large table on an indexed key, each row looks up
//! its matches.
//!
//! ```text
//!   Join  b.id = a.b                          Join, sets $1 = a.b
//!   ├── Scan a  id = 5          ──►           ├── Scan a  id = 5
//!   └── Scan b                                └── Scan b  id = $1
//! ```

use std::cell::Cell;

use basalt_expr::{CompareOp, Expr};
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{CorrelatedParam, Join, JoinKind, Scan};
use basalt_plan::physical::Access;
use basalt_plan::{Logical, access_path, is_hashable};
use basalt_types::SqlType;

use super::cardinality::{CardinalityEstimator, ROWS_PER_LOOKUP, block_read_cost};

/// The cost, in scanned rows, up to which lookups are preferred to a scan that is estimated to be
/// even cheaper. Such an estimate rests on default selectivities, and can be far too low.
const LOW_COST_ROWS: f64 = 1_000.0;

/// Converts joins to index joins where that is estimated to be cheaper. `params` is the next unused
/// parameter number.
pub fn plan_index_joins(
    mut plan: Logical,
    estimator: CardinalityEstimator<'_>,
    params: &Cell<usize>,
) -> Logical {
    for input in plan.inputs_mut() {
        let taken = std::mem::replace(input, Logical::one_row());
        *input = plan_index_joins(taken, estimator, params);
    }
    match plan {
        Logical::Join(join) if prefers_index_join(&join, estimator) => {
            Logical::Join(to_index_join(join, params))
        }
        Logical::Join(join) => {
            invert_semi_join(&join, estimator, params).unwrap_or(Logical::Join(join))
        }
        other => other,
    }
}

/// Rewrites a semi-join of a large table with a small subquery so that each distinct subquery key
/// looks up its table rows. Returns `None` if that is impossible or not cheaper.
///
/// ```text
///   Semi join  b.id = a.b                     Join, sets $1 = a.b
///   ├── Scan b                    ──►         ├── Distinct a.b
///   └── Scan a                                │   └── Scan a
///                                             └── Scan b  id = $1
/// ```
fn invert_semi_join(
    join: &Join,
    estimator: CardinalityEstimator<'_>,
    params: &Cell<usize>,
) -> Option<Logical> {
    let Logical::Scan(scan) = &*join.left else { return None };
    if join.kind != JoinKind::Semi || !join.arguments.is_empty() || scan.index.is_some() {
        return None;
    }
    let (width, count) = (join.left.width(), join.on.len());
    let (mut keys, mut on) = (Vec::new(), Vec::new());
    for condition in &join.on {
        let Expr::Compare { op: CompareOp::Eq, left, right } = condition else { return None };
        let is_left = |e: &Expr| matches!(e, Expr::Column { index, .. } if *index < width);
        let (column, key) = if is_left(left) { (left, right) } else { (right, left) };
        let Expr::Column { index, ty, .. } = **column else { return None };
        if index >= width || key.is_volatile() || key.columns().any(|at| at < width) {
            return None;
        }
        // Otherwise distinct keys could find the same row twice: 'a' and 'a ' differ as varchar but
        // are equal as char(n).
        if !is_hashable(ty, key.ty()) {
            return None;
        }
        let mut key = Expr::clone(key);
        key.rewrite(&mut |part| {
            if let Expr::Column { index, .. } = part {
                *index -= width;
            }
        });
        on.push(Expr::Compare {
            op: CompareOp::Eq,
            left: Box::new(Expr::column(keys.len(), key.ty())),
            right: Box::new(Expr::column(count + index, ty)),
        });
        keys.push(key);
    }
    let outer = Logical::Project { input: join.right.clone(), exprs: keys };
    let outer = Logical::Distinct { input: Box::new(outer), columns: (0..count).collect() };
    let join = Join::new(JoinKind::Inner, outer, (*join.left).clone(), on);
    if !prefers_index_join(&join, estimator) {
        return None;
    }
    let types = join.right.types().into_iter().enumerate();
    let exprs = types.map(|(at, ty)| Expr::column(count + at, ty)).collect();
    Some(Logical::Project { input: Box::new(Logical::Join(to_index_join(join, params))), exprs })
}

/// Returns whether looking up the right table once per left row is estimated to be cheaper than
/// scanning it.
pub fn prefers_index_join(join: &Join, estimator: CardinalityEstimator<'_>) -> bool {
    let Logical::Scan(scan) = &*join.right else { return false };
    let Relation::Table(table) = &scan.relation else { return false };
    if join.kind == JoinKind::Full || !join.arguments.is_empty() {
        return false;
    }
    // Lookups within one bucket need no more messages than a scan of that bucket.
    let is_local = access_path::is_in_one_bucket(table, &scan.conditions);
    let rows_per_lookup = if is_local { ROWS_PER_LOOKUP } else { estimator.rows_per_lookup() };
    let rows_per_lookup = rows_per_lookup + block_read_cost(table);
    let (probe_cost, rows) =
        (estimator.rows(&join.left) * rows_per_lookup, estimator.table_rows(table));
    probe_cost < rows
        && join_lookup_cost(join).is_some_and(|cost| {
            probe_cost * cost < estimator.rows_examined(scan).max(LOW_COST_ROWS).min(rows)
        })
}

/// Returns the cost, in point lookups, of finding the right rows that match one left row of `join`.
/// Returns `None` unless the right side is a table scan with a key that the join's equalities can
/// use.
pub fn join_lookup_cost(join: &Join) -> Option<f64> {
    let Logical::Scan(scan) = &*join.right else { return None };
    let width = join.left.width();
    let keys = join.on.iter().filter_map(|on| equal_column(on, width));
    scan_lookup_cost(scan, keys.map(|(column, value)| (column, value.ty())))
        .or_else(|| join.on.iter().any(|on| is_search(on, width, scan)).then_some(1.0))
}

/// Converts the join condition `on` to one of the right `scan`. `replace` is given each reference to
/// one of the `width` left columns, and returns what takes its place.
fn to_scan_condition(
    on: &Expr,
    width: usize,
    scan: &Scan,
    replace: &mut dyn FnMut(&Expr) -> Expr,
) -> Expr {
    let mut condition = on.clone();
    condition.rewrite(&mut |part| match part {
        Expr::Column { index, .. } if *index >= width => *index = scan.columns[*index - width],
        Expr::Column { .. } => *part = replace(part),
        _ => {}
    });
    condition
}

/// Returns whether the right `scan` would search an inverted index for the join condition `on`, as in
/// `FROM to_tsquery('cat') q JOIN doc ON doc.words @@ q`. The left row has `width` columns.
fn is_search(on: &Expr, width: usize, scan: &Scan) -> bool {
    let Relation::Table(table) = &scan.relation else { return false };
    if table.indexes.iter().all(|index| index.is_tree()) || on.is_volatile() {
        return false;
    }
    let added = to_scan_condition(on, width, scan, &mut |of| Expr::Param { index: 0, ty: of.ty() });
    let all = access_path::substitute_index_exprs(table, [&scan.conditions[..], &[added]].concat());
    let access = access_path::choose(table, &all).access;
    matches!(access, Access::Inverted { conditions, .. } if conditions.last() == all.last())
}

/// Recognizes the join condition `on` as an equality between a right column and an expression over
/// the left row, which has `width` columns. Returns the column, renumbered for the right row, and
/// the expression, or `None` for any other condition.
fn equal_column(on: &Expr, width: usize) -> Option<(Expr, &Expr)> {
    let Expr::Compare { op: CompareOp::Eq, left, right } = on else { return None };
    let sides = [(left, right), (right, left)];
    sides.into_iter().find_map(|(value, column)| match &**column {
        Expr::Column { index, ty, typmod }
            if *index >= width && value.columns().all(|at| at < width) =>
        {
            Some((Expr::Column { index: index - width, ty: *ty, typmod: *typmod }, &**value))
        }
        _ => None,
    })
}

/// Returns the cost, in point lookups, of `scan` if it also had an equality condition on each of
/// `columns`. Each item is an output column of the scan and the type of the value that it is
/// compared with. Returns `None` if no key is usable.
fn scan_lookup_cost(scan: &Scan, columns: impl Iterator<Item = (Expr, SqlType)>) -> Option<f64> {
    let Relation::Table(table) = &scan.relation else { return None };
    let mut conditions = scan.conditions.clone();
    let before = conditions.len();
    conditions.extend(columns.filter_map(|(column, value)| {
        let Expr::Column { index, ty, typmod } = column else { return None };
        let column = Expr::Column { index: scan.columns[index], ty, typmod };
        let (left, right) = (Box::new(column), Box::new(Expr::Param { index: 0, ty: value }));
        Some(Expr::Compare { op: CompareOp::Eq, left, right })
    }));
    if conditions.len() == before {
        return None;
    }
    // A key that only the scan's own conditions bound would find the same rows in every lookup.
    let path = access_path::choose(table, &conditions);
    path.lookup_cost().filter(|_| path.enforced.iter().any(|at| *at >= before))
}

/// Returns the cost, in point lookups, of finding the rows of `plan` that have given values in the
/// columns `keys`. Returns `None` unless `plan` is a table scan, possibly filtered, with a usable
/// key.
pub fn plan_lookup_cost(plan: &Logical, keys: &[Expr]) -> Option<f64> {
    match plan {
        Logical::Filter { input, .. } | Logical::Barrier { input } => plan_lookup_cost(input, keys),
        Logical::Scan(scan) => {
            scan_lookup_cost(scan, keys.iter().map(|key| (key.clone(), key.ty())))
        }
        _ => None,
    }
}

/// Converts a join to an index join by moving its equalities and searches into the right scan as correlated
/// parameters. `params` is the next unused parameter number.
pub fn to_index_join(join: Join, params: &Cell<usize>) -> Join {
    let width = join.left.width();
    let Join { kind, left, mut right, on, mut arguments } = join;
    let mut rest = Vec::new();
    for condition in on {
        if let Logical::Scan(scan) = &mut *right
            && is_search(&condition, width, scan)
        {
            let moved = to_scan_condition(&condition, width, scan, &mut |value| {
                let param = Expr::Param { index: params.replace(params.get() + 1), ty: value.ty() };
                arguments.push(CorrelatedParam { param: param.clone(), value: value.clone() });
                param
            });
            scan.conditions.push(moved);
            continue;
        }
        let (Some((column, value)), Logical::Scan(scan)) =
            (equal_column(&condition, width), &mut *right)
        else {
            rest.push(condition);
            continue;
        };
        let param = Expr::Param { index: params.get(), ty: value.ty() };
        params.set(params.get() + 1);
        arguments.push(CorrelatedParam { param: param.clone(), value: value.clone() });
        let mut column = column;
        if let Expr::Column { index, .. } = &mut column {
            *index = scan.columns[*index];
        }
        let (left, right) = (Box::new(column), Box::new(param));
        scan.conditions.push(Expr::Compare { op: CompareOp::Eq, left, right });
    }
    Join { kind, left, right, on: rest, arguments }
}
