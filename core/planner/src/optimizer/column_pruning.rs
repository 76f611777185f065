//! Column pruning, which makes each scan output only the columns that its ancestors read.
//!
//! On the way down, each node receives the set of its columns that are needed. On the way up, it
//! returns their new positions.

use basalt_expr::{CompareOp, Expr};
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{
    Join, JoinKind, LockedTable, LogicalAggregate, Mark, MarkKind, ProjectSet, Scan, SetKind,
};
use basalt_plan::spans::is_key_compatible;
use basalt_plan::window::Windows;
use basalt_plan::{Logical, plain_columns};
use basalt_types::SqlType;
use basalt_types::schema::ColumnIndex;

use super::{is_volatile, mark_columns};

/// The new position of each old column, or `None` if the column was dropped.
type ColumnMap = Vec<Option<usize>>;

/// Drops unused columns throughout the plan. The output columns are unchanged.
pub fn prune(plan: Logical) -> Logical {
    let needed = vec![true; plan.width()];
    prune_exactly(plan, &needed)
}

/// Returns `plan` with only its `needed` output columns, in their order.
fn prune_exactly(plan: Logical, needed: &[bool]) -> Logical {
    let types = plan.types();
    let (plan, moves) = prune_to(plan, needed);
    let kept = (0..needed.len()).filter(|at| needed[*at]);
    let (moves, types): (ColumnMap, Vec<_>) = kept.map(|at| (moves[at], types[at])).unzip();
    if plan.width() == types.len() && moves.iter().enumerate().all(|(at, to)| *to == Some(at)) {
        return plan;
    }
    let column = |(to, ty): (&Option<usize>, SqlType)| {
        Expr::column(to.expect("output columns are not pruned"), ty)
    };
    let exprs = moves.iter().zip(types).map(column).collect();
    Logical::Project { input: Box::new(plan), exprs }
}

fn prune_locks(
    mut input: Logical,
    mut tables: Vec<LockedTable>,
    needed: &[bool],
) -> (Logical, ColumnMap) {
    let calls_user_code = input.calls_user_code();
    for locked in tables.iter_mut().filter(|_| !calls_user_code) {
        for at in 0..locked.positions.len() {
            if !locked.needs_column(at) {
                locked.positions[at] = None;
            }
        }
    }
    let mut below = needed.to_vec();
    tables.iter_mut().flat_map(LockedTable::positions_mut).for_each(|at| below[*at] = true);
    let (input, moves) = prune_to(input, &below);
    for position in tables.iter_mut().flat_map(LockedTable::positions_mut) {
        *position = moves[*position].expect("locked columns are not pruned");
    }
    (Logical::LockRows { input: Box::new(input), tables }, moves)
}

fn prune_to(plan: Logical, needed: &[bool]) -> (Logical, ColumnMap) {
    match plan {
        Logical::Scan(mut scan) => {
            let moves = compact(needed);
            let mut at = needed.iter();
            scan.columns.retain(|_| at.next() == Some(&true));
            (Logical::Scan(scan), moves)
        }
        Logical::Project { input, mut exprs } => {
            // Keep volatile expressions such as `nextval` for their side effects.
            let is_retained = exprs.iter().zip(needed).map(|(e, needed)| *needed || is_volatile(e));
            let is_retained: Vec<bool> = is_retained.collect();
            let moves = compact(&is_retained);
            let mut retained = is_retained.iter();
            exprs.retain(|_| retained.next() == Some(&true));
            let mut below = vec![false; input.width()];
            exprs.iter().for_each(|e| mark_columns(e, &mut below));
            let (input, moved) = prune_to(*input, &below);
            exprs.iter_mut().for_each(|e| relocate(e, &moved));
            match (input, plain_columns(&exprs)) {
                // Fold the projection into the scan, so that the join rules see the table.
                (Logical::Scan(mut scan), Some(columns)) if !columns.is_empty() => {
                    scan.columns = columns.into_iter().map(|at| scan.columns[at]).collect();
                    (Logical::Scan(scan), moves)
                }
                (input, _) => (Logical::Project { input: Box::new(input), exprs }, moves),
            }
        }
        Logical::Filter { input, mut conditions } => {
            let mut below = needed.to_vec();
            conditions.iter().for_each(|e| mark_columns(e, &mut below));
            let (input, moves) = prune_to(*input, &below);
            conditions.iter_mut().for_each(|e| relocate(e, &moves));
            (Logical::Filter { input: Box::new(input), conditions }, moves)
        }
        Logical::Sort { input, mut keys } => {
            let mut below = needed.to_vec();
            keys.iter().for_each(|key| mark_columns(&key.expr, &mut below));
            let (input, moves) = prune_to(*input, &below);
            keys.iter_mut().for_each(|key| relocate(&mut key.expr, &moves));
            (Logical::Sort { input: Box::new(input), keys }, moves)
        }
        Logical::LockRows { input, tables } => prune_locks(*input, tables, needed),
        Logical::Alternatives { .. } => unreachable!("the search runs after column pruning"),
        Logical::Barrier { input } => {
            let (input, moves) = prune_to(*input, needed);
            (Logical::Barrier { input: Box::new(input) }, moves)
        }
        Logical::Limit { input, limit, offset } => {
            let (input, moves) = prune_to(*input, needed);
            (Logical::Limit { input: Box::new(input), limit, offset }, moves)
        }
        Logical::Join(join) => prune_join(join, needed),
        Logical::Mark(mark) => prune_mark(mark, needed),
        Logical::ProjectSet(expand) => prune_project_set(expand, needed),
        Logical::Aggregate(group) => prune_group(group, needed),
        Logical::Window { input, windows } => prune_windows(*input, windows, needed),
        Logical::Distinct { input, mut columns, rows } => {
            let mut below = needed.to_vec();
            columns.iter().for_each(|column| below[*column] = true);
            let (input, moves) = prune_to(*input, &below);
            for column in &mut columns {
                *column = moves[*column].expect("DISTINCT columns are not pruned");
            }
            (Logical::Distinct { input: Box::new(input), columns, rows }, moves)
        }
        Logical::SetOperation { kind, all, left, right } => {
            // Any other operation compares whole rows.
            let is_append = kind == SetKind::Union && all;
            let needed: Vec<bool> =
                needed.iter().map(|is_needed| *is_needed || !is_append).collect();
            let left = Box::new(prune_exactly(*left, &needed));
            let right = Box::new(prune_exactly(*right, &needed));
            (Logical::SetOperation { kind, all, left, right }, compact(&needed))
        }
        Logical::RecursiveCte(mut recursion) => {
            let width = recursion.first.width();
            recursion.first = Box::new(prune(*recursion.first));
            recursion.next = Box::new(prune(*recursion.next));
            (Logical::RecursiveCte(recursion), identity_map(width))
        }
        leaf @ (Logical::Values { .. } | Logical::Series(_) | Logical::CteScan(_)) => {
            let width = leaf.width();
            (leaf, identity_map(width))
        }
    }
}

fn prune_join(join: Join, needed: &[bool]) -> (Logical, ColumnMap) {
    if is_unused_lookup(&join, needed) {
        let width = join.left.width();
        let (left, mut moves) = prune_to(*join.left, &needed[..width]);
        moves.resize(needed.len(), None);
        return (left, moves);
    }
    let Join { kind, left, right, mut on, mut arguments, rows, fallback } = join;
    let mut below = needed.to_vec();
    below.resize(left.width() + right.width(), false);
    on.iter().for_each(|e| mark_columns(e, &mut below));
    arguments.iter().for_each(|argument| mark_columns(&argument.value, &mut below));
    let (left_needed, right_needed) = below.split_at(left.width());
    let (left, mut moves) = prune_to(*left, left_needed);
    let (right, right_moves) = prune_to(*right, right_needed);
    let shift = left.width();
    moves.extend(right_moves.into_iter().map(|to| to.map(|to| to + shift)));
    on.iter_mut().for_each(|e| relocate(e, &moves));
    arguments.iter_mut().for_each(|argument| relocate(&mut argument.value, &moves));
    moves.truncate(needed.len());
    let (left, right) = (Box::new(left), Box::new(right));
    (Logical::Join(Join { kind, left, right, on, arguments, rows, fallback }), moves)
}

/// Drops unused columns below a mark join, and the join itself if its subquery is unused and
/// not volatile. `needed` flags the output columns that the parent uses. Returns the new plan
/// and the new position of each old output column.
fn prune_mark(mut mark: Mark, needed: &[bool]) -> (Logical, ColumnMap) {
    let column = mark.input.width();
    let mut below = needed[..column].to_vec();
    if !needed[column] && !mark.subquery.is_volatile() {
        let (input, mut moves) = prune_to(*mark.input, &below);
        moves.push(None);
        return (input, moves);
    }
    mark.input_exprs_mut().iter().for_each(|e| mark_columns(e, &mut below));
    let (input, mut moves) = prune_to(*mark.input, &below);
    moves.push(Some(input.width()));
    let mut inner = vec![mark.kind == MarkKind::Scalar; mark.subquery.width()];
    if let MarkKind::In { matches, .. } = &mark.kind {
        matches.iter().for_each(|e| mark_columns(e, &mut inner));
    }
    let (subquery, inner_moves) = prune_to(*mark.subquery, &inner);
    (mark.input, mark.subquery) = (Box::new(input), Box::new(subquery));
    mark.input_exprs_mut().into_iter().for_each(|e| relocate(e, &moves));
    mark.matches_mut().iter_mut().for_each(|e| relocate(e, &inner_moves));
    (Logical::Mark(mark), moves)
}

fn prune_project_set(mut expand: ProjectSet, needed: &[bool]) -> (Logical, ColumnMap) {
    let added = expand.added_columns();
    let mut below = needed[..expand.input.width()].to_vec();
    expand.sets.iter().for_each(|rows| mark_columns(&rows.array, &mut below));
    let (input, mut moves) = prune_to(*expand.input, &below);
    expand.sets.iter_mut().for_each(|rows| relocate(&mut rows.array, &moves));
    moves.extend((0..added).map(|at| Some(input.width() + at)));
    expand.input = Box::new(input);
    (Logical::ProjectSet(expand), moves)
}

fn prune_group(group: LogicalAggregate, needed: &[bool]) -> (Logical, ColumnMap) {
    let LogicalAggregate { input, mut keys, calls, sets, rows } = group;
    let mut retained = vec![true; keys.len()];
    retained.extend(&needed[keys.len()..keys.len() + calls.len()]);
    retained.extend(sets.as_ref().map(|_| true));
    let moves = compact(&retained);
    let mut calls: Vec<_> = calls
        .into_iter()
        .zip(&retained[keys.len()..])
        .filter(|(_, n)| **n)
        .map(|(c, _)| c)
        .collect();
    let mut below = vec![false; input.width()];
    keys.iter().for_each(|e| mark_columns(e, &mut below));
    for call in &mut calls {
        call.exprs_mut().iter().for_each(|e| mark_columns(e, &mut below));
    }
    let (input, moved) = prune_to(*input, &below);
    keys.iter_mut().for_each(|e| relocate(e, &moved));
    for call in &mut calls {
        call.exprs_mut().into_iter().for_each(|e| relocate(e, &moved));
    }
    (
        Logical::Aggregate(LogicalAggregate { input: Box::new(input), keys, calls, sets, rows }),
        moves,
    )
}

/// Drops the unused calls of a window node over `input`, and the node itself if none remain.
/// `needed` flags the output columns that the parent uses. Returns the new plan and the new
/// position of each old output column.
fn prune_windows(input: Logical, mut windows: Windows, needed: &[bool]) -> (Logical, ColumnMap) {
    let (mut below, calls) = (needed[..input.width()].to_vec(), &needed[input.width()..]);
    let mut retained = calls.iter();
    windows.calls.retain(|_| retained.next() == Some(&true));
    if windows.calls.is_empty() {
        let (input, mut moves) = prune_to(input, &below);
        moves.extend(calls.iter().map(|_| None));
        return (input, moves);
    }
    windows.exprs_mut().iter().for_each(|e| mark_columns(e, &mut below));
    let (input, mut moves) = prune_to(input, &below);
    windows.exprs_mut().into_iter().for_each(|e| relocate(e, &moves));
    let width = input.width();
    moves.extend(compact(calls).into_iter().map(|to| to.map(|to| width + to)));
    (Logical::Window { input: Box::new(input), windows }, moves)
}

/// Returns whether `join` is a left join on a unique key of a table whose columns are not `needed`.
/// It then outputs each left row exactly once.
fn is_unused_lookup(join: &Join, needed: &[bool]) -> bool {
    let width = join.left.width();
    let Logical::Scan(Scan {
        relation: Relation::Table(table),
        columns,
        conditions,
        locking: None,
        ..
    }) = &*join.right
    else {
        return false;
    };
    let is_equated = |key: ColumnIndex| {
        let is_key = |side: &Expr| {
            matches!(side, Expr::Column { index, .. }
                if *index >= width && columns[index - width] == usize::from(key))
        };
        join.on.iter().any(|on| {
            let Expr::Compare { op: CompareOp::Eq, left, right } = on else { return false };
            [(left, right), (right, left)].into_iter().any(|(column, value)| {
                is_key(column)
                    && is_key_compatible(column.ty(), value.ty())
                    && value.columns().all(|at| at < width)
            })
        })
    };
    let mut unique = table.valid_indexes().filter(|index| index.unique && !index.is_partial);
    join.kind == JoinKind::Left
        && !needed[width..].contains(&true)
        && !join.on.iter().chain(conditions).any(is_volatile)
        && !table.is_partitioned()
        && (table.primary_key.iter().copied().all(is_equated) && !table.primary_key.is_empty()
            || unique.any(|index| index.columns.iter().all(|key| is_equated(key.column))))
}

fn compact(needed: &[bool]) -> ColumnMap {
    let mut next = 0;
    needed
        .iter()
        .map(|needed| {
            needed.then(|| {
                next += 1;
                next - 1
            })
        })
        .collect()
}

fn identity_map(width: usize) -> ColumnMap {
    (0..width).map(Some).collect()
}

fn relocate(expr: &mut Expr, moves: &ColumnMap) {
    expr.rewrite(&mut |e| {
        if let Expr::Column { index, .. } = e {
            *index = moves[*index].expect("referenced columns are not pruned");
        }
    });
}
