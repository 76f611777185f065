//! Predicate pushdown, which evaluates each condition as close to the scans as its columns allow.
//!
//! ```text
//!   Filter a.x = 1 AND a.id = b.id          Join on a.id = b.id
//!   └── Join                        ──►     ├── Scan a  x = 1
//!       ├── Scan a                          └── Scan b
//!       └── Scan b
//! ```
//!
//! Volatile conditions are not pushed through joins, projections or aggregations. No condition is
//! pushed below a LIMIT or from above an outer join into its nullable side, and only
//! [leakproof](super::leakproof) ones pass a security barrier.

use basalt_expr::Expr;
use basalt_expr::operator::OperatorAction;
use basalt_fiber::preemption::charge;
use basalt_plan::Logical;
use basalt_plan::logical::{Join, JoinKind, LogicalAggregate, Mark, SetKind};
use basalt_plan::window::Windows;
use basalt_types::SqlType;

use super::leakproof::is_leakproof;
use super::or_factoring::implied_restriction;
use super::{inlines_within_limits, is_volatile, mark_columns};

/// Pushes every condition in the plan as far down as possible.
pub fn pushdown(plan: Logical) -> Logical {
    push(plan, Vec::new())
}

/// Returns `plan` filtered by `conditions`, with those and the plan's own conditions pushed down.
fn push(plan: Logical, conditions: Vec<Expr>) -> Logical {
    match plan {
        Logical::Filter { input, conditions: own } => {
            let all = own.into_iter().chain(conditions).collect();
            push(*input, all)
        }
        Logical::Scan(mut scan) => {
            for mut condition in conditions {
                condition.rewrite(&mut |e| {
                    if let Expr::Column { index, .. } = e {
                        *index = scan.columns[*index];
                    }
                });
                scan.conditions.push(condition);
            }
            Logical::Scan(scan)
        }
        Logical::Project { input, exprs } => {
            let (below, above) = split(conditions, |condition| can_substitute(condition, &exprs));
            let below = below.into_iter().map(|condition| substitute(condition, &exprs));
            let input = Box::new(push(*input, below.collect()));
            filter(Logical::Project { input, exprs }, above)
        }
        Logical::Join(join) => push_join(join, conditions),
        Logical::Mark(mark) => push_mark(mark, conditions),
        Logical::ProjectSet(mut expand) => {
            let width = expand.input.width();
            let (below, above) = split(conditions, |condition| {
                condition.columns().all(|index| index < width) && !is_volatile(condition)
            });
            expand.input = Box::new(push(*expand.input, below));
            filter(Logical::ProjectSet(expand), above)
        }
        Logical::Aggregate(group) => push_group(group, conditions),
        Logical::Window { input, windows } => {
            // Only conditions on partition keys can be pushed, because they remove whole
            // partitions.
            let (below, above) = split(conditions, |condition| {
                let mut columns = condition.columns();
                !is_volatile(condition)
                    && columns.all(|index| is_partition_key(&windows, index))
                    && !separates_equal_values(condition)
            });
            filter(Logical::Window { input: Box::new(push(*input, below)), windows }, above)
        }
        Logical::Distinct { input, columns, rows } => {
            let (below, above) = split(conditions, |condition| {
                !is_volatile(condition) && condition.columns().all(|at| columns.contains(&at))
            });
            let input = Box::new(push(*input, below));
            filter(Logical::Distinct { input, columns, rows }, above)
        }
        Logical::Sort { input, keys } => {
            let (below, above) = split(conditions, |condition| !condition.has_side_effects());
            filter(Logical::Sort { input: Box::new(push(*input, below)), keys }, above)
        }
        Logical::SetOperation { kind, all, left, right } => {
            let (below, above) = split(conditions, |condition| !is_volatile(condition));
            let right_too = kind != SetKind::Except;
            let right_conditions = if right_too { below.clone() } else { Vec::new() };
            let left = Box::new(push(*left, below));
            let right = Box::new(push(*right, right_conditions));
            filter(Logical::SetOperation { kind, all, left, right }, above)
        }
        Logical::Alternatives { .. } => unreachable!("the search runs after predicate pushdown"),
        Logical::Barrier { input } => push_barrier(*input, conditions),
        // As in PostgreSQL, a subquery locks only the rows that pass the outer query's conditions.
        Logical::LockRows { input, tables } => {
            let (below, above) = split(conditions, |condition| !is_volatile(condition));
            filter(Logical::LockRows { input: Box::new(push(*input, below)), tables }, above)
        }
        Logical::Limit { input, limit, offset } => {
            let input = Box::new(pushdown(*input));
            filter(Logical::Limit { input, limit, offset }, conditions)
        }
        // Keep the conditions above, because rows that fail them can still produce rows that pass.
        Logical::RecursiveCte(mut recursion) => {
            recursion.first = Box::new(pushdown(*recursion.first));
            recursion.next = Box::new(pushdown(*recursion.next));
            filter(Logical::RecursiveCte(recursion), conditions)
        }
        leaf @ (Logical::Values { .. } | Logical::Series(_) | Logical::CteScan(_)) => {
            filter(leaf, conditions)
        }
    }
}

fn push_barrier(input: Logical, conditions: Vec<Expr>) -> Logical {
    let (below, above) = split(conditions, |condition| match &input {
        Logical::Project { exprs, .. } => {
            is_leakproof(condition) && condition.columns().all(|at| is_leakproof(&exprs[at]))
        }
        _ => is_leakproof(condition),
    });
    let input = push(input, below);
    // Later rules add only comparisons to a scan, so it protects its own conditions. Without the
    // barrier, those rules can use its indexes.
    let is_scan = match &input {
        Logical::Project { input, .. } => matches!(**input, Logical::Scan(_)),
        input => matches!(input, Logical::Scan(_)),
    };
    filter(if is_scan { input } else { Logical::Barrier { input: Box::new(input) } }, above)
}

fn push_join(join: Join, conditions: Vec<Expr>) -> Logical {
    let Join { kind, left, right, on, arguments, rows, fallback } = join;
    let left_width = left.width();
    let (mut to_left, mut to_right, mut retained, mut above) = (vec![], vec![], vec![], vec![]);
    for condition in conditions {
        let side = side_of(&condition, left_width);
        match (kind, side) {
            _ if is_volatile(&condition) => above.push(condition),
            (JoinKind::Inner | JoinKind::Left, Side::Left) => to_left.push(condition),
            (JoinKind::Semi | JoinKind::Anti, _) => to_left.push(condition),
            (JoinKind::Inner, Side::Right) => to_right.push(condition),
            (JoinKind::Inner, Side::Neither) => to_left.push(condition),
            (JoinKind::Inner, Side::Both) => retained.push(condition),
            _ => above.push(condition),
        }
    }
    for condition in on {
        let side = side_of(&condition, left_width);
        match (kind, side) {
            _ if is_volatile(&condition) => retained.push(condition),
            (JoinKind::Inner | JoinKind::Semi, Side::Left) => to_left.push(condition),
            (JoinKind::Full, _) => retained.push(condition),
            (_, Side::Right) => to_right.push(condition),
            _ => retained.push(condition),
        }
    }
    if kind == JoinKind::Inner {
        for condition in &retained {
            let on = |side| move |part: &Expr| side_of(part, left_width) == side;
            to_left.extend(implied_restriction(condition, on(Side::Left)));
            to_right.extend(implied_restriction(condition, on(Side::Right)));
        }
    }
    for condition in &mut to_right {
        condition.rewrite(&mut |e| {
            if let Expr::Column { index, .. } = e {
                *index -= left_width;
            }
        });
    }
    let left = Box::new(push(*left, to_left));
    let right = Box::new(push(*right, to_right));
    filter(
        Logical::Join(Join { kind, left, right, on: retained, arguments, rows, fallback }),
        above,
    )
}

fn push_mark(mark: Mark, conditions: Vec<Expr>) -> Logical {
    let Mark { input, subquery, kind, arguments, guard, ty } = mark;
    let column = input.width();
    let (below, above) = split(conditions, |condition| {
        let mut needed = vec![false; column + 1];
        mark_columns(condition, &mut needed);
        !needed[column] && !is_volatile(condition)
    });
    let input = Box::new(push(*input, below));
    let subquery = Box::new(pushdown(*subquery));
    filter(Logical::Mark(Mark { input, subquery, kind, arguments, guard, ty }), above)
}

/// Pushes conditions on group keys below an aggregation. Such a condition holds for a group exactly
/// if it holds for each of its rows. With grouping sets, the keys must be in every set.
fn push_group(group: LogicalAggregate, conditions: Vec<Expr>) -> Logical {
    let LogicalAggregate { input, keys, calls, sets, rows } = group;
    let is_key = |at: usize| at < keys.len() && sets.iter().flatten().all(|set| set.contains(at));
    let has_empty_set = match &sets {
        None => keys.is_empty(),
        Some(sets) => sets.iter().any(basalt_plan::GroupingSet::is_empty),
    };
    let (below, above) = split(conditions, |condition| {
        !has_empty_set
            && condition.columns().all(is_key)
            && can_substitute(condition, &keys)
            && !separates_equal_values(condition)
    });
    let below = below.into_iter().map(|condition| substitute(condition, &keys)).collect();
    let input = Box::new(push(*input, below));
    filter(Logical::Aggregate(LogicalAggregate { input, keys, calls, sets, rows }), above)
}

/// Returns whether `expr` may have different results for rows whose columns are equal, as `n::text`
/// has for 1.0 and 1.00. Such a condition could remove only a part of a group.
fn separates_equal_values(expr: &Expr) -> bool {
    match expr {
        Expr::Column { ty, .. } => has_distinct_equal_values(*ty),
        Expr::Compare { .. }
        | Expr::IsNull { .. }
        | Expr::IsDistinct { .. }
        | Expr::InList { .. }
        | Expr::AnyArray { op: OperatorAction::Compare(_), .. } => {
            let is_computed = |operand: &&Expr| !matches!(operand, Expr::Column { .. });
            expr.children().into_iter().filter(is_computed).any(separates_equal_values)
        }
        _ => expr.children().into_iter().any(separates_equal_values),
    }
}

/// Returns whether two values of `ty` can be equal without being the same.
fn has_distinct_equal_values(ty: SqlType) -> bool {
    use SqlType::{Citext, Float4, Float8, Interval, Jsonb, Numeric};
    let ty = ty.element().unwrap_or(ty);
    ty.nondeterministic_collation().is_some()
        || matches!(ty.uncollated(), Numeric | Float4 | Float8 | Interval | Jsonb | Citext)
}

fn is_partition_key(windows: &Windows, column: usize) -> bool {
    windows.partition.iter().any(|e| matches!(e, Expr::Column { index, .. } if *index == column))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Neither,
    Left,
    Right,
    Both,
}

fn side_of(condition: &Expr, left_width: usize) -> Side {
    charge(50);
    let mut is_read = [false; 2];
    condition.columns().for_each(|column| is_read[usize::from(column >= left_width)] = true);
    match (is_read[0], is_read[1]) {
        (false, false) => Side::Neither,
        (true, false) => Side::Left,
        (false, true) => Side::Right,
        (true, true) => Side::Both,
    }
}

fn can_substitute(condition: &Expr, exprs: &[Expr]) -> bool {
    let mut volatile = is_volatile(condition);
    condition.walk(&mut |e| {
        if let Expr::Column { index, .. } = e {
            volatile |= exprs.get(*index).is_none_or(is_volatile);
        }
    });
    !volatile && inlines_within_limits(condition, exprs)
}

/// Rewrites a condition over a projection's output as one over its input, by replacing each column
/// with the corresponding expression of the projection, `exprs`.
pub(super) fn substitute(mut condition: Expr, exprs: &[Expr]) -> Expr {
    condition.rewrite(&mut |e| {
        if let Expr::Column { index, .. } = e {
            *e = exprs[*index].clone();
        }
    });
    condition
}

fn split(conditions: Vec<Expr>, goes_below: impl Fn(&Expr) -> bool) -> (Vec<Expr>, Vec<Expr>) {
    conditions.into_iter().partition(goes_below)
}

fn filter(plan: Logical, conditions: Vec<Expr>) -> Logical {
    if conditions.is_empty() {
        return plan;
    }
    Logical::Filter { input: Box::new(plan), conditions }
}
