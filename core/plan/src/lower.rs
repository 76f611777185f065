//! Lowers a logical plan to a physical plan, choosing join algorithms and top-N sorts.

use std::sync::Arc;

use basalt_expr::{CompareOp, Expr};
use basalt_types::row::RowLayout;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{SqlType, memcomparable};

use super::logical::{
    CorrelatedParam, Join, JoinFallback, JoinKind, LockedTable, Logical, Mark, Scan, SetKind,
    WORKING_TABLE,
};
use super::physical::{
    AggregatePhase, Alternative, DependentJoin, HashAggregate, HashFallback, HashJoin, LockPhase,
    MarkJoin, NestedLoop, Physical, PhysicalProjectSet, RecursiveUnion, Switch, TableScan, TopN,
    VirtualScan,
};
use super::window::Windows;
use crate::access_path::PathChooser;
use crate::catalog::Relation;
use crate::early_stop::bucket_key;
use crate::fragment::nodes_of;
use crate::selectivity::SMALL_TABLE_ROWS;
use crate::{RowLocking, access_path};

/// Converts a logical plan to an equivalent physical plan.
pub fn lower(plan: Logical) -> Physical {
    match plan {
        Logical::Scan(scan) => lower_scan(scan),
        Logical::Series(series) => Physical::Series(series),
        Logical::CteScan(shared) => Physical::CteScan(shared),
        Logical::RecursiveCte(recursion) => Physical::RecursiveUnion(RecursiveUnion {
            distinct: (!recursion.all).then(|| recursion.first.types()),
            first: Box::new(lower(*recursion.first)),
            next: lower_repeated(*recursion.next, &[]),
            param: recursion.param,
        }),
        Logical::Values { rows, .. } => Physical::Values { rows },
        Logical::Filter { input, conditions } => {
            Physical::Filter { input: Box::new(lower(*input)), condition: Expr::and(conditions) }
        }
        Logical::Project { input, exprs } => lower_project(*input, exprs),
        Logical::Join(join) => lower_join(join),
        Logical::Mark(mark) => lower_mark(mark),
        Logical::ProjectSet(expand) => Physical::ProjectSet(PhysicalProjectSet {
            input: Box::new(lower(*expand.input)),
            arrays: expand.sets.into_iter().map(|rows| rows.array).collect(),
            with_ordinality: expand.with_ordinality,
            keeps_empty: expand.keeps_empty,
        }),
        Logical::Aggregate(group) => Physical::Aggregate(HashAggregate {
            input: Box::new(lower_aggregate_input(*group.input)),
            keys: group.keys,
            calls: group.calls,
            phase: AggregatePhase::Single,
            sets: group.sets,
            rows: group.rows.unwrap_or(1.0),
        }),
        Logical::Window { input, windows } => lower_window(*input, windows),
        Logical::Distinct { input, columns, rows } => {
            let types = input.types();
            let columns = columns.into_iter().map(|at| (at, types[at])).collect();
            Physical::Distinct { input: Box::new(lower(*input)), columns, rows }
        }
        Logical::Sort { input, keys } => {
            Physical::Sort { input: Box::new(lower(*input)), keys, top: None }
        }
        Logical::LockRows { input, tables } => {
            let phase = LockPhase::Direct;
            Physical::LockRows { input: Box::new(lower(*input)), tables, top: None, phase }
        }
        Logical::Barrier { input } | Logical::Alternatives { input, .. } => lower(*input),
        Logical::Limit { input, limit, offset } => lower_limit(*input, limit, offset),
        Logical::SetOperation { kind, all, left, right } => {
            let types = left.types();
            let (left, right) = (Box::new(lower(*left)), Box::new(lower(*right)));
            match (kind, all) {
                (SetKind::Union, true) => Physical::Append { left, right },
                (SetKind::Union, false) => {
                    let input = Box::new(Physical::Append { left, right });
                    Physical::Distinct {
                        input,
                        columns: types.into_iter().enumerate().collect(),
                        rows: 0,
                    }
                }
                _ => Physical::SetOperation { kind, all, left, right, types },
            }
        }
    }
}

/// Lowers the input of an aggregation. An empty projection is dropped, because the aggregation
/// ignores the extra columns.
fn lower_aggregate_input(input: Logical) -> Physical {
    match input {
        Logical::Project { input, exprs } if exprs.is_empty() => lower(*input),
        input => lower(input),
    }
}

/// Lowers a window node, adding a sort on its partition and order keys.
fn lower_window(input: Logical, windows: Windows) -> Physical {
    let keys = windows.sort_keys();
    let mut input = Box::new(lower(input));
    if !keys.is_empty() {
        input = Box::new(Physical::Sort { input, keys, top: None });
    }
    Physical::Window { input, windows }
}

/// Returns the row layout of a table. The version in each row header is the table's catalog version
/// truncated to 16 bits.
pub fn layout_of(table: &TableDef) -> Arc<RowLayout> {
    Arc::new(basalt_expr::index_expression::row_layout(&table.columns, table.version.0 as u16))
}

fn lower_scan(scan: Scan) -> Physical {
    let Scan { relation, alias, conditions, columns, locking, choice } = scan;
    let table = match relation {
        Relation::Table(table) => table,
        Relation::Virtual(table) => {
            let filter = conjunction(conditions);
            return Physical::VirtualScan(VirtualScan { table, alias, filter, columns });
        }
    };
    let conditions = access_path::substitute_index_exprs(&table, conditions);
    // The conditions can have changed since the choice, for example by the removal of user code.
    let chosen = choice.and_then(|choice| {
        Some((
            access_path::path_through(&table, choice.key, &conditions)?,
            choice.estimate,
            choice.refined_ranges_max,
        ))
    });
    let (mut path, estimate, ranges_max) = chosen.unwrap_or_else(|| {
        let best = PathChooser::without_statistics(&table, &conditions).choose();
        (best.path, best.estimate, best.refined_ranges_max)
    });
    for refinement in path.access.spans_mut().iter_mut().flat_map(|span| &mut span.refinement) {
        refinement.ranges_max = ranges_max;
    }
    let is_index_only = choice.is_some_and(|choice| choice.is_index_only)
        && path.covers(&table, &conditions, &columns);
    let mut enforced = Vec::new();
    let mut left = Vec::new();
    for (at, condition) in conditions.into_iter().enumerate() {
        if path.enforced.contains(&at) { enforced.push(condition) } else { left.push(condition) }
    }
    Physical::Scan(TableScan {
        layout: layout_of(&table),
        alias,
        access: path.access,
        filter: conjunction(left),
        columns: columns.into_iter().map(|at| at as ColumnIndex).collect(),
        enforced,
        is_index_only,
        estimate,
        table_rows: choice.map_or(SMALL_TABLE_ROWS, |choice| choice.table_rows),
        is_ordered: choice.is_some_and(|choice| choice.is_ordered),
        is_paged: false,
        partition: choice.and_then(|choice| choice.partition),
        claim_mode: locking.and_then(RowLocking::skipping_mode),
        table,
    })
}

fn conjunction(conditions: Vec<Expr>) -> Option<Expr> {
    (!conditions.is_empty()).then(|| Expr::and(conditions))
}

/// Returns the physical plan that computes `exprs` over the rows of `input`. No projection node is
/// added if `exprs` repeats the input columns or only selects columns of a table scan.
fn lower_project(input: Logical, exprs: Vec<Expr>) -> Physical {
    let width = input.width();
    let is_identity = exprs.len() == width
        && exprs
            .iter()
            .enumerate()
            .all(|(at, e)| matches!(e, Expr::Column { index, .. } if *index == at));
    let input = lower(input);
    if is_identity && width > 0 {
        return input;
    }
    match input {
        // Fold a projection of plain columns into the scan.
        Physical::Scan(mut scan) => match plain_columns(&exprs) {
            Some(columns) => {
                scan.columns = columns.iter().map(|at| scan.columns[*at]).collect();
                Physical::Scan(scan)
            }
            None => Physical::Project { input: Box::new(Physical::Scan(scan)), exprs },
        },
        input => Physical::Project { input: Box::new(input), exprs },
    }
}

/// Returns the column positions of `exprs`, or `None` unless all are plain column references.
pub fn plain_columns(exprs: &[Expr]) -> Option<Vec<usize>> {
    exprs.iter().map(Expr::column_position).collect()
}

/// Returns a plan that applies `limit` and `offset` to `input`, and tells its sort about them.
pub(crate) fn add_limit(input: Physical, limit: Option<Expr>, offset: Option<Expr>) -> Physical {
    let mut input = Box::new(input);
    // The sort evaluates its own copy of the counts, which must have the same values.
    if let (Some(top), Some(limit)) = (sort_limit_mut(&mut input), &limit)
        && !offset.iter().chain([limit]).any(Expr::is_volatile)
    {
        *top = Some(TopN { limit: limit.clone(), offset: offset.clone(), alternative: None });
    }
    Physical::Limit { input, limit, offset }
}

/// Lowers a limit, whose top-N sort gets the alternative plan for its input if there is one.
fn lower_limit(mut input: Logical, limit: Option<Expr>, offset: Option<Expr>) -> Physical {
    let alternative = take_alternative(&mut input);
    let input = match limit.clone() {
        Some(limit) => {
            let top = TopN { limit, offset: offset.clone(), alternative: None };
            crate::nearest::lower_input(input, top, lower)
        }
        None => lower(input),
    };
    let mut plan = add_limit(input, limit, offset);
    if let (Some((other, switch)), Physical::Limit { input, .. }) = (alternative, &mut plan) {
        let other = lower(other);
        let is_colocated = is_colocated(&other, input);
        if let Some(Some(top)) = sort_limit_mut(input) {
            top.alternative = Some(Arc::new(Alternative { plan: other, switch, is_colocated }));
        }
    }
    plan
}

/// Takes the alternative plan for the input of the sort that [`sort_limit_mut`] will find in
/// `plan`.
fn take_alternative(plan: &mut Logical) -> Option<(Logical, Switch)> {
    match plan {
        Logical::Project { input, .. } | Logical::Barrier { input } => take_alternative(input),
        Logical::Mark(mark) => take_alternative(&mut mark.input),
        Logical::Sort { input, .. } => match &mut **input {
            Logical::Alternatives { alternative, switch, .. } => {
                Some((std::mem::replace(&mut **alternative, Logical::one_row()), *switch))
            }
            _ => None,
        },
        _ => None,
    }
}

/// Returns whether a replica set that has all rows which `chosen` reads also has those of `other`.
fn is_colocated(other: &Physical, chosen: &Physical) -> bool {
    let chosen = nodes_of(chosen);
    nodes_of(other).into_iter().all(|node| {
        let Physical::Scan(scan) = node else { return true };
        let key = bucket_key(scan);
        let has_key =
            |own: &&Physical| matches!(own, Physical::Scan(own) if bucket_key(own) == key);
        scan.table.is_global()
            || scan.table.is_at_home()
            || key.is_some() && chosen.iter().any(has_key)
    })
}

/// Finds the sort that feeds a LIMIT and returns its `top` field, so that the caller can make it a
/// top-N sort. Returns `None` unless `plan` is a sort, possibly below nodes that preserve the
/// number and order of rows. `SKIP LOCKED` removes rows, so that node receives the limit instead.
fn sort_limit_mut(plan: &mut Physical) -> Option<&mut Option<TopN>> {
    match plan {
        Physical::Sort { top, .. } => Some(top),
        Physical::Project { input, .. } => sort_limit_mut(input),
        Physical::Mark(mark) => sort_limit_mut(&mut mark.input),
        Physical::LockRows { input, tables, top, .. } => {
            if tables.iter().any(LockedTable::skips_rows) {
                is_repeatable_sort(input).then_some(top)
            } else {
                sort_limit_mut(input)
            }
        }
        _ => None,
    }
}

/// Returns whether `plan` sorts the rows of a single table, each at most once, and has no side
/// effects, so that it can be run again with a higher limit.
fn is_repeatable_sort(plan: &Physical) -> bool {
    match plan {
        Physical::Sort { input, .. } => is_repeatable_scan(input),
        Physical::Project { input, exprs } => {
            !exprs.iter().any(Expr::is_volatile) && is_repeatable_sort(input)
        }
        _ => false,
    }
}

fn is_repeatable_scan(plan: &Physical) -> bool {
    match plan {
        Physical::Scan(scan) => !scan.filter.as_ref().is_some_and(Expr::is_volatile),
        Physical::Filter { input, condition } => {
            !condition.is_volatile() && is_repeatable_scan(input)
        }
        Physical::Project { input, exprs } => {
            !exprs.iter().any(Expr::is_volatile) && is_repeatable_scan(input)
        }
        _ => false,
    }
}

/// Lowers a subplan that runs repeatedly, with other `arguments` or another working table each
/// time.
fn lower_repeated(plan: Logical, arguments: &[CorrelatedParam]) -> Box<Physical> {
    let mut plan = Box::new(lower(plan));
    keep_hash_tables(&mut plan, arguments, true);
    plan
}

/// Returns whether the rows of `plan` are the same for all `arguments` and working tables. If
/// `is_own`, marks the hash joins whose right inputs have that property.
fn keep_hash_tables(plan: &mut Physical, arguments: &[CorrelatedParam], is_own: bool) -> bool {
    // The tables of a nested subplan belong to the operator that repeats it.
    let has_subplan = matches!(
        plan,
        Physical::DependentJoin(_) | Physical::Mark(_) | Physical::RecursiveUnion(_)
    );
    let mut are_fixed = [true; 2];
    for (at, input) in plan.inputs_mut().into_iter().enumerate() {
        are_fixed[at] = keep_hash_tables(input, arguments, is_own && (at == 0 || !has_subplan));
    }
    let is_fixed = |expr: &Expr| !expr.is_volatile() && !reads_arguments(expr, arguments);
    match plan {
        Physical::HashJoin(join) if is_own && join.kind != JoinKind::Full => {
            join.keeps_table = are_fixed[1] && join.right_keys.iter().all(is_fixed);
        }
        Physical::CteScan(scan) if scan.param >= WORKING_TABLE => return false,
        Physical::LockRows { .. } => return false,
        _ => {}
    }
    are_fixed == [true; 2] && plan.exprs_mut().iter().all(|expr| is_fixed(expr))
}

/// Returns the one of `arguments` that binds `expr`, if that is a parameter.
fn argument_of<'a>(expr: &Expr, arguments: &'a [CorrelatedParam]) -> Option<&'a CorrelatedParam> {
    let Expr::Param { index, .. } = expr else { return None };
    arguments.iter().find(
        |argument| matches!(argument.param, Expr::Param { index: bound, .. } if bound == *index),
    )
}

/// Returns whether `expr` reads any of the correlated parameters `arguments`.
pub fn reads_arguments(expr: &Expr, arguments: &[CorrelatedParam]) -> bool {
    let mut is_found = false;
    expr.walk(&mut |part| is_found |= argument_of(part, arguments).is_some());
    is_found
}

/// Lowers the `fallback` of a join of this `kind`, whose left rows have `width` columns. Returns
/// `None` if it has no equality to hash.
fn lower_fallback(fallback: JoinFallback, kind: JoinKind, width: usize) -> Option<HashFallback> {
    let JoinFallback { lookups, right, on } = fallback;
    let left = Logical::Values { width, rows: Vec::new() };
    let join = Box::new(lower_join(Join::new(kind, left, right, on)));
    matches!(*join, Physical::HashJoin(_)).then_some(HashFallback { lookups, join })
}

fn lower_join(join: Join) -> Physical {
    let Join { kind, left, mut right, on, arguments, rows, fallback } = join;
    let rows = rows.unwrap_or(1.0);
    let (left_width, right_width) = (left.width(), right.width());
    if !arguments.is_empty() {
        return Physical::DependentJoin(DependentJoin {
            kind,
            left: Box::new(lower(*left)),
            is_volatile: right.is_volatile() || right.locks_on_demand(),
            right: lower_repeated(*right, &arguments),
            arguments,
            fallback: fallback.and_then(|fallback| lower_fallback(*fallback, kind, left_width)),
            left_width,
            right_width,
            condition: conjunction(on),
            rows,
        });
    }
    let (mut left_keys, mut right_keys, mut rest) = (Vec::new(), Vec::new(), Vec::new());
    for condition in on {
        match split_equi_join_keys(condition, left_width) {
            Ok((l, r)) => {
                left_keys.push(l);
                right_keys.push(r);
            }
            Err(condition) => rest.push(condition),
        }
    }
    let (left, right) = (Box::new(lower(*left)), Box::new(lower(*right)));
    let condition = conjunction(rest);
    if left_keys.is_empty() {
        return Physical::NestedLoop(NestedLoop {
            kind,
            left,
            right,
            left_width,
            right_width,
            condition,
            rows,
        });
    }
    Physical::HashJoin(HashJoin {
        kind,
        left,
        right,
        left_keys,
        right_keys,
        keeps_table: false,
        left_width,
        right_width,
        condition,
        rows,
    })
}

/// Splits a join condition into the left and right keys of a hash join, each an expression over its
/// own side's row. The first `left_width` columns belong to the left side. Returns the condition
/// unchanged as `Err` unless it is a hashable equality between the two sides.
fn split_equi_join_keys(condition: Expr, left_width: usize) -> Result<(Expr, Expr), Expr> {
    let Expr::Compare { op: CompareOp::Eq, left, right } = condition else {
        return Err(condition);
    };
    let sides = (side(&left, left_width), side(&right, left_width));
    if !is_hashable(left.ty(), right.ty()) {
        return Err(Expr::Compare { op: CompareOp::Eq, left, right });
    }
    let (left, mut right) = match sides {
        (Some(true), Some(false)) => (*left, *right),
        (Some(false), Some(true)) => (*right, *left),
        _ => return Err(Expr::Compare { op: CompareOp::Eq, left, right }),
    };
    right.rewrite(&mut |e| {
        if let Expr::Column { index, .. } = e {
            *index -= left_width;
        }
    });
    Ok((left, right))
}

/// Determines which side of a join `expr` reads, given that the first `left_width` columns belong
/// to the left side. Returns `Some(true)` for left only, `Some(false)` for right only, and `None`
/// for both or neither.
fn side(expr: &Expr, left_width: usize) -> Option<bool> {
    let (mut left, mut right) = (false, false);
    expr.walk(&mut |e| {
        if let Expr::Column { index, .. } = e {
            if *index < left_width {
                left = true;
            } else {
                right = true;
            }
        }
    });
    (left != right).then_some(left)
}

/// Returns whether equal values of the two types have equal hash keys in the executor.
pub fn is_hashable(a: SqlType, b: SqlType) -> bool {
    let class = |ty: SqlType| match ty.uncollated() {
        SqlType::Int2 | SqlType::Int4 | SqlType::Int8 => SqlType::Int8,
        SqlType::Float4 | SqlType::Float8 => SqlType::Float8,
        SqlType::Text | SqlType::Varchar | SqlType::Name => SqlType::Text,
        SqlType::Timestamp | SqlType::TimestampTz => ty,
        other => other,
    };
    memcomparable::is_orderable(a)
        && class(a) == class(b)
        && a.nondeterministic_collation() == b.nondeterministic_collation()
}

fn lower_mark(mut mark: Mark) -> Physical {
    Physical::Mark(MarkJoin {
        column: mark.input.width(),
        is_volatile: mark.subquery.is_volatile(),
        input: Box::new(lower(*mark.input)),
        subquery: if mark.arguments.is_empty() {
            Box::new(lower(*mark.subquery))
        } else {
            lower_repeated(*mark.subquery, &mark.arguments)
        },
        kind: mark.kind,
        arguments: mark.arguments,
        guard: mark.guard,
    })
}

impl JoinKind {
    /// Returns the word that EXPLAIN prints before `Join`, with a trailing space. It is empty for
    /// inner joins.
    pub fn name(self) -> &'static str {
        match self {
            JoinKind::Inner => "",
            JoinKind::Left => "Left ",
            JoinKind::Full => "Full ",
            JoinKind::Semi => "Semi ",
            JoinKind::Anti => "Anti ",
        }
    }
}
