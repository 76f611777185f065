//! Subquery decorrelation, which converts per-row subqueries and lateral joins to plain joins.
//!
//! ```text
//!   Filter #mark                                   Semi join  b.y = a.k
//!   └── Mark exists, sets $1 = a.k         ──►     ├── Scan a
//!       ├── Scan a                                 └── Scan b
//!       └── Scan b  y = $1
//!
//!   Mark value, sets $1 = a.k                      Project  a's columns, avg
//!   ├── Scan a                             ──►     └── Left join  b.y = a.k
//!   └── Aggregate avg(x)                               ├── Scan a
//!       └── Scan b  y = $1                             └── Aggregate avg(x), grouped by y
//!                                                          └── Scan b
//! ```
//!
//! An `EXISTS` that is only part of a condition becomes a left join with its distinct keys, if that
//! is cheaper than running it for each row. `a = 1 OR k IN (…)` becomes the union of a scan and a
//! semi join, if keys find the few rows of both.
//!
//! A subquery is left alone if it references the outer row anywhere but in its WHERE clause.
//! `NOT IN` is also left alone if either side can be NULL, because it then differs from an anti
//! join. Column positions are preserved: after a semi or anti join, the mark column becomes a
//! constant.

use std::collections::BTreeSet;

use basalt_expr::Accumulator;
use basalt_expr::operator::OperatorAction;
use basalt_expr::tree::{CaseArm, Truth};
use basalt_expr::{CompareOp, Expr};
use basalt_fiber::preemption::charge;
use basalt_plan::access_path::{CostedPath, PathChooser, substitute_index_exprs};
use basalt_plan::catalog::Relation;
use basalt_plan::cost::Estimate;
use basalt_plan::logical::{
    AggregateCall, CorrelatedParam, Join, JoinKind, LogicalAggregate, Mark, MarkKind, ProjectSet,
    Scan, SetExpansion,
};
use basalt_plan::{Logical, cost, is_hashable, plain_columns, reads_arguments};
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, KeyOrder, SqlType};

use super::cardinality::Estimator;
use super::is_volatile;
use super::lookup::push_to_scans;
use super::outer_joins::is_never_null;
use super::predicate_pushdown::pushdown;
use super::search::union_all;
use crate::row_identifier::identified_key;

/// The factor by which a [union](as_union) must be cheaper than the scan that it replaces. That
/// scan could stop early, in the order of a key.
const UNION_GAIN_MIN: f64 = 10.0;

/// Converts subqueries to joins where possible.
pub fn decorrelate(plan: Logical, estimator: &Estimator<'_>) -> Logical {
    decorrelate_limited(plan, f64::INFINITY, estimator)
}

/// Converts the subqueries in `plan` to joins where possible, given that only its first `wanted`
/// rows are needed. A small `wanted` can make it cheaper to keep running a subquery per row.
fn decorrelate_limited(plan: Logical, wanted: f64, estimator: &Estimator<'_>) -> Logical {
    match plan {
        Logical::Limit { input, limit: Some(limit), offset } => {
            let wanted = wanted.min(estimator.limit_rows(&limit, offset.as_ref()));
            let input = Box::new(decorrelate_limited(*input, wanted, estimator));
            Logical::Limit { input, limit: Some(limit), offset }
        }
        Logical::Project { input, exprs } => Logical::Project {
            input: Box::new(decorrelate_limited(*input, wanted, estimator)),
            exprs,
        },
        Logical::Filter { input, conditions } => {
            let (mut input, mut conditions) =
                decorrelate_marks(*input, conditions, f64::INFINITY, estimator);
            conditions.retain(|condition| join_identifiers(&mut input, condition).is_none());
            match conditions.is_empty() {
                true => input,
                false => Logical::Filter { input: Box::new(input), conditions },
            }
        }
        mark @ Logical::Mark(_) => decorrelate_marks(mark, Vec::new(), wanted, estimator).0,
        mut other => {
            for input in other.inputs_mut() {
                let taken = std::mem::replace(input, Logical::one_row());
                *input = decorrelate(taken, estimator);
            }
            match &other {
                Logical::Join(join) => as_plain_join(join).unwrap_or(other),
                _ => other,
            }
        }
    }
}

/// Converts the chain of per-row subqueries (`Mark` nodes) at the top of `plan` to joins where
/// possible. `conditions` filter the plan's output, of which only `wanted` rows are needed. Returns
/// the new plan and the conditions that the caller must still apply.
fn decorrelate_marks(
    mut plan: Logical,
    mut conditions: Vec<Expr>,
    wanted: f64,
    estimator: &Estimator<'_>,
) -> (Logical, Vec<Expr>) {
    let mut marks = Vec::new();
    while let Logical::Mark(mut mark) = plan {
        plan = std::mem::replace(&mut *mark.input, Logical::one_row());
        marks.push(mark);
    }
    plan = decorrelate_limited(plan, wanted, estimator);
    // Subqueries that were moved above a sort run for few rows, and a join might not preserve the
    // order.
    let is_late = wanted.is_finite() && matches!(plan, Logical::Sort { .. });
    // The conditions that need no subquery will be evaluated first.
    let (width, mut wanted) = (plan.width(), wanted);
    if !marks.is_empty() && !conditions.is_empty() {
        let is_early = |condition: &&Expr| condition.columns().all(|at| at < width);
        let early: Vec<Expr> = conditions.iter().filter(is_early).cloned().collect();
        wanted = estimator.rows(&plan)
            * estimator.selectivity(&early, &|at| estimator.column(&plan, at));
    }
    while let Some(mut mark) = marks.pop() {
        // Each rewrite copies the input.
        plan.rewrite_exprs(&mut |_| charge(20));
        mark.input = Box::new(plan);
        *mark.subquery =
            decorrelate(std::mem::replace(&mut *mark.subquery, Logical::one_row()), estimator);
        let joined = as_semi_join(&mark, &conditions);
        plan = match joined.or_else(|| as_union(&mark, &conditions, estimator)) {
            Some((join, condition)) => {
                conditions.remove(condition);
                join
            }
            None if is_late => Logical::Mark(mark),
            None => as_left_join(&mark, wanted, estimator).unwrap_or(Logical::Mark(mark)),
        };
    }
    (plan, conditions)
}

/// A subquery separated from its correlated conditions.
struct SplitSubquery {
    plan: Logical,
    /// The correlated conditions, over the rows of `plan`. Parameters represent the outer row.
    conditions: Vec<Expr>,
    /// The subquery's output columns, as expressions over the rows of `plan`.
    outputs: Vec<Expr>,
}

/// Separates a subquery's `plan` into an uncorrelated plan and the filter conditions that use its
/// correlated parameters, `arguments`. The subquery's row order and duplicates must not matter.
/// Returns `None` if the rest of the plan is correlated, or if a join could change its volatile
/// calls.
fn split_subquery(mut plan: Logical, arguments: &[CorrelatedParam]) -> Option<SplitSubquery> {
    let columns = plan.types().into_iter().enumerate();
    let mut outputs: Vec<Expr> = columns.map(|(at, ty)| Expr::column(at, ty)).collect();
    let mut conditions = Vec::new();
    while !arguments.is_empty() {
        plan = match plan {
            Logical::Project { input, exprs } => {
                if exprs.iter().any(is_volatile)
                    || !outputs.iter().all(|output| super::inlines_within_limits(output, &exprs))
                {
                    return None;
                }
                for output in &mut outputs {
                    output.rewrite(&mut |part| {
                        if let Expr::Column { index, .. } = part {
                            *part = exprs[*index].clone();
                        }
                    });
                }
                *input
            }
            Logical::Sort { input, .. } => *input,
            Logical::Distinct { input, columns, .. } if columns.len() == input.width() => *input,
            Logical::Filter { input, conditions: all } => {
                let (outer, own): (Vec<Expr>, Vec<Expr>) =
                    all.into_iter().partition(|condition| reads_arguments(condition, arguments));
                conditions = outer;
                plan = match own.is_empty() {
                    true => *input,
                    false => Logical::Filter { input, conditions: own },
                };
                break;
            }
            other => {
                plan = other;
                break;
            }
        };
    }
    let mut depends = false;
    plan.rewrite_exprs(&mut |expr| depends |= reads_arguments(expr, arguments));
    // A join runs a volatile input only once, and none of its conditions can pass a `LIMIT`.
    let keeps_calls = arguments.is_empty() && is_limited(&plan) || !plan.is_volatile();
    (!depends && keeps_calls).then_some(SplitSubquery { plan, conditions, outputs })
}

/// Returns whether `plan` ends with a `LIMIT`, apart from projections that are not volatile.
fn is_limited(plan: &Logical) -> bool {
    match plan {
        Logical::Project { input, exprs } => !exprs.iter().any(is_volatile) && is_limited(input),
        plan => matches!(plan, Logical::Limit { limit: Some(_), .. }),
    }
}

/// Rewrites an expression over a subquery's row as one over the row of the join that replaces the
/// subquery. Adds `shift` to each column index, and replaces each correlated parameter in
/// `arguments` with its value over the outer row.
fn over_joined_row(mut expr: Expr, shift: usize, arguments: &[CorrelatedParam]) -> Expr {
    expr.rewrite(&mut |part| {
        if let Expr::Column { index, .. } = part {
            *index += shift;
        } else if let Some(argument) = arguments.iter().find(|argument| argument.param == *part) {
            *part = argument.value.clone();
        }
    });
    expr
}

/// Converts an `EXISTS` or `IN` subquery to a semi or anti join if one of the filter `conditions`
/// is just the subquery's result or its negation. Returns the join and the index of the condition
/// that it replaces.
fn as_semi_join(mark: &Mark, conditions: &[Expr]) -> Option<(Logical, usize)> {
    let width = mark.input.width();
    let is_mark = |expr: &Expr| matches!(expr, Expr::Column { index, .. } if *index == width);
    let is_negated = |expr: &Expr| matches!(expr, Expr::Not(operand) if is_mark(operand));
    let at = conditions.iter().position(|expr| is_mark(expr) || is_negated(expr))?;
    let kind = if is_mark(&conditions[at]) { JoinKind::Semi } else { JoinKind::Anti };
    let (keys, matches) = match (&mark.kind, kind) {
        (MarkKind::Exists, _) => (&[][..], &[][..]),
        (MarkKind::In { keys, matches }, _)
            if kind == JoinKind::Semi || is_anti_join(mark, keys, matches) =>
        {
            (keys.as_slice(), matches.as_slice())
        }
        _ => return None,
    };
    if matches!(mark.kind, MarkKind::Exists) && mark.arguments.is_empty() {
        return None;
    }
    let SplitSubquery { mut plan, conditions, outputs } =
        split_subquery((*mark.subquery).clone(), &mark.arguments)?;
    let mut on: Vec<Expr> =
        conditions.into_iter().map(|expr| over_joined_row(expr, width, &mark.arguments)).collect();
    for (key, found) in keys.iter().zip(matches) {
        let mut found = found.clone();
        found.rewrite(&mut |part| {
            if let Expr::Column { index, .. } = part {
                *part = outputs[*index].clone();
            }
        });
        // No index has `ctid`, but it contains the primary key.
        for (column, value) in identified_key(key, &found).filter(|_| mark.arguments.is_empty()) {
            let (at, left) = (plan.width(), Box::new(column.clone()));
            on.push(Expr::Compare {
                op: CompareOp::Eq,
                left,
                right: Box::new(Expr::column(width + at, value.ty())),
            });
            plan = with_column(plan, at, value);
        }
        let right = Box::new(over_joined_row(found, width, &mark.arguments));
        on.push(Expr::Compare { op: CompareOp::Eq, left: Box::new(key.clone()), right });
    }
    // Without an equality the join would test every pair, whereas the subquery stops at the first
    // match.
    if !on.iter().any(|on| matches!(on, Expr::Compare { op: CompareOp::Eq, .. })) {
        return None;
    }
    let join = Logical::Join(Join::new(kind, (*mark.input).clone(), plan, on));
    Some((with_column(join, width, Expr::bool(kind == JoinKind::Semi)), at))
}

/// Converts an uncorrelated `IN` subquery whose result is one branch of an `OR` among the filter
/// `conditions` to a union: the rows that satisfy the other branches, and the remaining rows that
/// the subquery matches. Returns the union and the index of the condition that it replaces.
fn as_union(
    mark: &Mark,
    conditions: &[Expr],
    estimator: &Estimator<'_>,
) -> Option<(Logical, usize)> {
    let MarkKind::In { keys, matches } = &mark.kind else { return None };
    let width = mark.input.width();
    let is_mark = |expr: &Expr| expr.column_position() == Some(width);
    let (at, branches) =
        conditions.iter().enumerate().find_map(|(at, condition)| match condition {
            Expr::Or(branches) if branches.iter().any(is_mark) => Some((at, branches)),
            _ => None,
        })?;
    let others = Expr::or(branches.iter().filter(|branch| !is_mark(branch)).cloned());
    // The union evaluates all of these twice, and for other rows than the query does.
    let is_unsafe = |expr: &Expr| can_fail(expr) || expr.is_volatile() || expr.calls_user_code();
    let is_early = |expr: &Expr| expr.columns().all(|at| at < width) && !is_unsafe(expr);
    let (mut subquery, mut may_fail) = ((*mark.subquery).clone(), matches.iter().any(is_unsafe));
    subquery.rewrite_exprs(&mut |expr| may_fail |= is_unsafe(expr));
    if may_fail
        || !mark.arguments.is_empty()
        || !is_early(&others)
        || !leads_key(&mark.input, keys)
        || subquery.strongest_lock().is_some()
    {
        return None;
    }
    let filter = |conditions| Logical::Filter { input: mark.input.clone(), conditions };
    let cost_of = |conditions| {
        let costs = scan_costs(&mut pushdown(filter(conditions)), estimator)?;
        Some(costs.iter().map(|scan| scan.estimate.total).sum::<f64>())
    };
    let early: Vec<Expr> = conditions.iter().filter(|of| is_early(of)).cloned().collect();
    let mut subquery = pushdown(subquery);
    // The number of rows of any other subquery, such as an aggregation, is too uncertain.
    scan_costs(&mut subquery, estimator)?;
    let lookups = estimator.rows(&subquery) * (cost::RESTART + cost::INDEX_ROW);
    let union = lookups + cost_of([&early[..], std::slice::from_ref(&others)].concat())?;
    estimator.record_choice();
    if union * UNION_GAIN_MIN > cost_of(early)? {
        return None;
    }
    let over = |condition: Expr| Mark { input: Box::new(filter(vec![condition])), ..mark.clone() };
    let rest = Expr::IsTruth { input: Box::new(others.clone()), truth: Truth::True, negated: true };
    let (matched, _) = as_semi_join(&over(rest), &[Expr::column(width, SqlType::Bool)])?;
    Some((union_all(vec![Logical::Mark(over(others)), matched]), at))
}

/// Returns whether `plan` is a scan without locks, and `keys` is just the first column of one of
/// its table's keys.
fn leads_key(plan: &Logical, keys: &[Expr]) -> bool {
    let Logical::Scan(Scan { relation: Relation::Table(table), columns, locking: None, .. }) = plan
    else {
        return false;
    };
    let [Expr::Column { index, .. }] = keys else { return false };
    let trees = table.valid_indexes().filter(|index| index.is_tree() && !index.is_partial);
    let firsts = trees.filter_map(|tree| Some(tree.columns.first()?.column));
    firsts.chain(table.primary_key.first().copied()).any(|at| usize::from(at) == columns[*index])
}

/// Replaces `input` with its semi-join to a list of row identifiers, if `condition` compares `ctid`
/// with such a list. The join can look up the primary keys that the identifiers contain.
fn join_identifiers(input: &mut Logical, condition: &Expr) -> Option<()> {
    let (ctid, values) = match condition {
        Expr::AnyArray { left, op: OperatorAction::Compare(CompareOp::Eq), array, all: false } => {
            (&**left, std::slice::from_ref(&**array))
        }
        Expr::InList { input, list, negated: false } => (&**input, &list[..]),
        _ => return None,
    };
    let identifier = Expr::column(0, SqlType::Tid);
    let (mut keys, mut exprs): (Vec<&Expr>, Vec<Expr>) = identified_key(ctid, &identifier).unzip();
    let is_fixed = |value: &Expr| value.is_row_independent() && !value.is_volatile();
    if keys.is_empty() || !values.iter().all(is_fixed) {
        return None;
    }
    let identifiers = match values {
        [array] if array.ty() == SqlType::TidArray => Logical::ProjectSet(ProjectSet {
            input: Box::new(Logical::one_row()),
            sets: vec![SetExpansion { array: array.clone(), ty: SqlType::Tid }],
            with_ordinality: false,
            keeps_empty: false,
        }),
        _ => {
            let rows = values.iter().map(|value| vec![value.clone()]).collect();
            Logical::Values { width: 1, rows }
        }
    };
    keys.push(ctid);
    exprs.push(identifier.clone());
    let equal = |(at, (key, value)): (usize, (&Expr, &Expr))| Expr::Compare {
        op: CompareOp::Eq,
        left: Box::new(key.clone()),
        right: Box::new(Expr::column(at, value.ty())),
    };
    let on = (input.width()..).zip(keys.into_iter().zip(&exprs)).map(equal).collect();
    let right = Logical::Project { input: Box::new(identifiers), exprs };
    let left = std::mem::replace(input, Logical::one_row());
    *input = Logical::Join(Join::new(JoinKind::Semi, left, right, on));
    Some(())
}

/// Returns whether `keys NOT IN (matches)`, which is the negation of `mark`, equals an anti join.
fn is_anti_join(mark: &Mark, keys: &[Expr], matches: &[Expr]) -> bool {
    if !keys.iter().all(|key| is_never_null(&mark.input, key))
        || !matches.iter().all(|found| is_never_null(&mark.subquery, found))
    {
        return false;
    }
    // The join may read the subquery although no outer row reaches the condition.
    let (mut subquery, mut may_fail) = ((*mark.subquery).clone(), false);
    subquery.rewrite_exprs(&mut |expr| may_fail |= can_fail(expr) || expr.calls_user_code());
    !may_fail && subquery.strongest_lock().is_none()
}

/// Returns a projection that outputs the first `width` columns of `plan`, followed by the value of
/// the expression `column`.
fn with_column(plan: Logical, width: usize, column: Expr) -> Logical {
    let columns = plan.types().into_iter().take(width).enumerate();
    let exprs = columns.map(|(at, ty)| Expr::column(at, ty)).chain([column]).collect();
    Logical::Project { input: Box::new(plan), exprs }
}

/// Converts `mark`, an `EXISTS` or scalar aggregate subquery that is correlated by equalities, to a
/// left join with a grouped aggregation. Returns `None` if that is impossible, or if it is cheaper
/// to run the subquery once for each of the `wanted` outer rows that the query needs.
pub fn as_left_join(mark: &Mark, wanted: f64, estimator: &Estimator<'_>) -> Option<Logical> {
    match mark.kind {
        _ if mark.arguments.is_empty() => None,
        MarkKind::Exists => exists_as_left_join(mark, wanted, estimator),
        MarkKind::Scalar => aggregate_as_left_join(mark, wanted, estimator),
        MarkKind::In { .. } => None,
    }
}

/// Returns the left join of `input` with `group`, whose keys must equal the `values`
/// over the rows of `input`.
fn join_groups(input: &Logical, group: LogicalAggregate, values: Vec<Expr>) -> Logical {
    let width = input.width();
    let on = group.keys.iter().zip(values).enumerate().map(|(at, (key, value))| Expr::Compare {
        op: CompareOp::Eq,
        left: Box::new(value),
        right: Box::new(Expr::column(width + at, key.ty())),
    });
    let on = on.collect();
    Logical::Join(Join::new(JoinKind::Left, input.clone(), Logical::Aggregate(group), on))
}

fn exists_as_left_join(mark: &Mark, wanted: f64, estimator: &Estimator<'_>) -> Option<Logical> {
    let SplitSubquery { mut plan, conditions, .. } =
        split_subquery((*mark.subquery).clone(), &mark.arguments)?;
    let (keys, values) = equal_keys(&conditions, &mark.arguments)?;
    // The join also reads rows that no outer row needs, and ignores the guard.
    let is_unsafe = |expr: &Expr| can_fail(expr) || expr.calls_user_code();
    let mut may_fail = keys.iter().chain(&values).any(is_unsafe);
    plan.rewrite_exprs(&mut |expr| may_fail |= is_unsafe(expr));
    // `IS NOT NULL` is false for a row value with a NULL field.
    let ty = keys.first()?.ty();
    if may_fail
        || plan.strongest_lock().is_some()
        || matches!(ty, SqlType::Composite(_) | SqlType::Record)
    {
        return None;
    }
    let mut restricted = pushdown(plan.clone());
    let all = scan_costs(&mut restricted, estimator)?;
    conditions.iter().all(|condition| push_to_scans(&mut restricted, condition)).then_some(())?;
    // The scans that the conditions leave as they are can be lookups from the others.
    let changed = scan_costs(&mut restricted, estimator)?.into_iter().zip(&all);
    let per_row: f64 = changed.filter(|(own, all)| own != *all).map(|(own, _)| own.per_row()).sum();
    let once: f64 = all.iter().map(|scan| scan.estimate.consumed(cost::HASH_ROW, 1.0).total).sum();
    estimator.record_choice();
    if estimator.rows(&mark.input).min(wanted) * per_row <= once {
        return None;
    }
    let width = mark.input.width();
    let join = join_groups(&mark.input, LogicalAggregate::new(plan, keys, Vec::new()), values);
    let has_match = Expr::IsNull { input: Box::new(Expr::column(width, ty)), negated: true };
    Some(with_column(join, width, has_match))
}

/// The cheapest path of one scan.
#[derive(PartialEq)]
struct ScanCost {
    estimate: Estimate,
    is_lookup: bool,
}

impl ScanCost {
    /// Returns the cost that a join would save for each outer row. A lookup stops at its first
    /// match, so a join is certain to save only a part of its start. Any other scan has to read all
    /// its rows to find that there is no match.
    fn per_row(&self) -> f64 {
        if self.is_lookup { cost::RESTART / 8.0 } else { self.estimate.total }
    }
}

/// Returns the costs of the scans of `plan`, or `None` if it has any other source than plain
/// tables.
fn scan_costs(plan: &mut Logical, estimator: &Estimator<'_>) -> Option<Vec<ScanCost>> {
    match plan {
        Logical::Scan(Scan { relation: Relation::Table(table), conditions, .. })
            if !table.is_partitioned() =>
        {
            let profile = estimator.table_profile(table);
            let conditions = substitute_index_exprs(table, conditions.clone());
            let best = estimator.path_chooser(table, &conditions, &profile).choose();
            let is_lookup = best.path.access.is_lookup();
            Some(vec![ScanCost { estimate: best.estimate, is_lookup }])
        }
        Logical::Filter { .. } | Logical::Project { .. } | Logical::Join(_) => {
            let inputs = plan.inputs_mut().into_iter().map(|input| scan_costs(input, estimator));
            Some(inputs.collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
        }
        _ => None,
    }
}

fn aggregate_as_left_join(mark: &Mark, wanted: f64, estimator: &Estimator<'_>) -> Option<Logical> {
    let (value, aggregate) = match &*mark.subquery {
        Logical::Project { input, exprs } => (exprs.first()?.clone(), &**input),
        aggregate => (Expr::column(0, mark.ty), aggregate),
    };
    let Logical::Aggregate(LogicalAggregate { input, keys, calls, sets: None, .. }) = aggregate
    else {
        return None;
    };
    let Logical::Filter { input: rows, conditions } = &**input else { return None };
    if !keys.is_empty() || is_volatile(&value) {
        return None;
    }
    let mut calls = calls.clone();
    let mut calls_depend = false;
    for expr in calls.iter_mut().flat_map(|call| call.exprs_mut()) {
        calls_depend |= reads_arguments(expr, &mark.arguments) || is_volatile(expr);
    }
    let (outer, own): (Vec<Expr>, Vec<Expr>) = conditions
        .iter()
        .cloned()
        .partition(|condition| reads_arguments(condition, &mark.arguments));
    let mut rows = (**rows).clone();
    let mut rows_depend = rows.is_volatile();
    rows.rewrite_exprs(&mut |expr| rows_depend |= reads_arguments(expr, &mark.arguments));
    if calls_depend || rows_depend || outer.is_empty() {
        return None;
    }
    let (keys, values) = equal_keys(&outer, &mark.arguments)?;
    // The join also computes groups that no outer row needs, so computing them must not fail.
    // The subquery itself evaluates its first key for all rows, but the others only for matches.
    let mut computed: Vec<&Expr> = own.iter().chain(keys.iter().skip(1)).collect();
    for call in &calls {
        computed.extend(call.args.iter().chain(&call.filter));
        computed.extend(call.order.iter().map(|key| &key.expr));
    }
    if can_fail_over(&rows, &computed) || calls.iter().any(|call| call.aggregate.can_fail()) {
        return None;
    }
    // The join evaluates its keys regardless of the guard.
    if mark.guard.is_some() && keys.iter().chain(&values).any(can_fail) {
        return None;
    }
    let outer_rows = estimator.rows(&mark.input).min(wanted);
    if are_lookups_cheaper(&rows, &outer, &calls, outer_rows, estimator) {
        return None;
    }
    if !own.is_empty() {
        rows = Logical::Filter { input: Box::new(rows), conditions: own };
    }
    let width = mark.input.width();
    let first_call = width + keys.len();
    // An outer row without a group gets each aggregate's result for empty input.
    let mut results = Vec::with_capacity(calls.len());
    for (at, call) in calls.iter().enumerate() {
        let ty = call.aggregate.result;
        let column = Expr::column(first_call + at, ty);
        results.push(match Accumulator::new(&call.aggregate).finish().ok()? {
            Datum::Null => column,
            empty_result => {
                Expr::Coalesce { args: vec![column, Expr::constant(empty_result, ty)], ty }
            }
        });
    }
    let mut value = value;
    value.rewrite(&mut |part| {
        if let Expr::Column { index, .. } = part {
            *part = results[*index].clone();
        } else if let Some(argument) = mark.arguments.iter().find(|a| a.param == *part) {
            *part = argument.value.clone();
        }
    });
    if let Some(guard) = mark.guard.clone().filter(|_| can_fail(&value)) {
        let (ty, input) = (value.ty(), Box::new(guard));
        let when = Expr::IsTruth { input, truth: Truth::False, negated: true };
        let arms = vec![CaseArm { when, then: value }];
        value = Expr::Case { operand: None, arms, otherwise: None, ty };
    }
    let join = join_groups(&mark.input, LogicalAggregate::new(rows, keys, calls), values);
    Some(with_column(join, width, value))
}

/// Returns whether finding the rows of `plan` that satisfy the `correlated` conditions `count`
/// times is cheaper than reading all of them once, in order to compute `calls`.
fn are_lookups_cheaper(
    plan: &Logical,
    correlated: &[Expr],
    calls: &[AggregateCall],
    count: f64,
    estimator: &Estimator<'_>,
) -> bool {
    let mut restricted = plan.clone();
    if !correlated.iter().all(|condition| push_to_scans(&mut restricted, condition)) {
        return false;
    }
    let mut source = &restricted;
    while let Logical::Filter { input, .. } | Logical::Barrier { input } = source {
        source = input;
    }
    let Logical::Scan(scan) = source else { return false };
    let Relation::Table(table) = &scan.relation else { return false };
    estimator.record_choice();
    let (profile, conditions) =
        (estimator.table_profile(table), substitute_index_exprs(table, scan.conditions.clone()));
    let chooser = estimator.path_chooser(table, &conditions, &profile);
    let mut lookup = chooser.choose();
    // A minimum or maximum needs only one row of a key that has its order.
    if let [call] = calls
        && call.aggregate.min_max_ordering().is_some()
        && call.filter.is_none()
        && let Some(at) = call.args[0].column_position()
    {
        let order = [(scan.columns[at] as ColumnIndex, KeyOrder::ASCENDING)];
        let first =
            PathChooser { order: &order, fraction: 1.0 / lookup.estimate.rows, ..chooser }.choose();
        if first.is_ordered && first.path.access.is_lookup() {
            lookup = CostedPath { estimate: first.estimate.limited(1.0), ..first };
        }
    }
    let all = estimator.path_chooser(table, &[], &profile).choose().estimate;
    let remote = if estimator.catalog.is_distributed() { cost::BATCHED_READ } else { 0.0 };
    lookup.path.access.is_lookup()
        && count * (cost::RESTART + remote + lookup.estimate.total)
            < all.consumed(cost::HASH_ROW, 1.0).total
}

/// Converts a lateral `join` to a plain one if only the `WHERE` clause of its right side reads the
/// left row. The search can still choose lookups for it.
fn as_plain_join(join: &Join) -> Option<Logical> {
    let Logical::Project { input, exprs } = &*join.right else { return None };
    // A left join must pad the output columns, so they cannot be computed after it.
    let fits = join.kind == JoinKind::Inner || plain_columns(exprs).is_some();
    let is_plain = matches!(**input, Logical::Filter { .. }) && !join.kind.is_left_only();
    let values = join.arguments.iter().map(|argument| &argument.value);
    if !fits || !is_plain || join.arguments.is_empty() || values.chain(&join.on).any(is_volatile) {
        return None;
    }
    let SplitSubquery { plan, conditions, outputs } =
        split_subquery((*join.right).clone(), &join.arguments)?;
    if conditions.iter().chain(&outputs).any(|expr| is_volatile(expr) || expr.calls_user_code()) {
        return None;
    }
    let width = join.left.width();
    let over_join = |expr: Expr| over_joined_row(expr, width, &join.arguments);
    let left = join.left.types().into_iter().enumerate().map(|(at, ty)| Expr::column(at, ty));
    let exprs: Vec<Expr> = left.chain(outputs.into_iter().map(over_join)).collect();
    let mut on: Vec<Expr> = conditions.into_iter().map(over_join).collect();
    for mut condition in join.on.iter().cloned() {
        super::inlines_within_limits(&condition, &exprs).then_some(())?;
        condition.rewrite(&mut |part| {
            if let Expr::Column { index, .. } = part {
                *part = exprs[*index].clone();
            }
        });
        on.push(condition);
    }
    let input = Box::new(Logical::Join(Join::new(join.kind, (*join.left).clone(), plan, on)));
    Some(Logical::Project { input, exprs })
}

/// Returns whether an expression may raise an error for some rows, such as an overflow. Sums and
/// products of `numeric` values count as safe, because they overflow only beyond 131,072 digits.
pub fn can_fail(expr: &Expr) -> bool {
    use SqlType::{Float4, Float8, Int2, Int4, Int8, Numeric, Text};
    const SAFE: [&str; 6] =
        ["lower", "upper", "textcat", "numeric_add", "numeric_sub", "numeric_mul"];
    let itself = match expr {
        Expr::Call { function, .. } => {
            // Arithmetic on constants and parameters alone does not depend on the rows that are
            // read.
            let is_arithmetic = ["pl", "mi", "mul"].iter().any(|end| function.name.ends_with(end));
            !(SAFE.contains(&&*function.name) || is_arithmetic && !expr.reads_columns())
        }
        Expr::Cast { input, ty, typmod, .. } => !matches!(
            (input.ty(), ty.uncollated(), *typmod),
            (_, Text, _)
                | (Int2, Int4, _)
                | (Float4, Float8, _)
                | (Int2 | Int4 | Int8, Int8 | Float4 | Float8 | Numeric, -1)
        ),
        _ => false,
    };
    itself || expr.children().into_iter().any(can_fail)
}

/// Returns whether any of `exprs` [can fail](can_fail), or the expressions that compute the columns
/// of `plan` that they read.
fn can_fail_over(plan: &Logical, exprs: &[&Expr]) -> bool {
    let columns: BTreeSet<usize> = exprs.iter().flat_map(|expr| expr.columns()).collect();
    exprs.iter().any(|expr| can_fail(expr)) || columns_can_fail(plan, &columns)
}

/// Returns whether a projection or an aggregation in `plan` [can fail](can_fail) to compute the
/// output `columns`.
fn columns_can_fail(plan: &Logical, columns: &BTreeSet<usize>) -> bool {
    match plan {
        Logical::Project { input, exprs } => {
            let read: Vec<&Expr> = columns.iter().map(|at| &exprs[*at]).collect();
            can_fail_over(input, &read)
        }
        Logical::Filter { input, .. }
        | Logical::Sort { input, .. }
        | Logical::Barrier { input } => columns_can_fail(input, columns),
        Logical::Join(join) => {
            let width = join.left.width();
            let left: BTreeSet<usize> = columns.range(..width).copied().collect();
            let right: BTreeSet<usize> = columns.range(width..).map(|at| at - width).collect();
            columns_can_fail(&join.left, &left) || columns_can_fail(&join.right, &right)
        }
        Logical::Aggregate(group) => {
            let calls = group.calls.iter();
            let args: Vec<&Expr> = calls.clone().flat_map(|call| &call.args).collect();
            calls.clone().any(|call| call.aggregate.can_fail())
                || can_fail_over(&group.input, &args)
        }
        Logical::SetOperation { left, right, .. } => {
            columns_can_fail(left, columns) || columns_can_fail(right, columns)
        }
        _ => false,
    }
}

/// Splits a subquery's `conditions` of the form `inner = outer` into join keys, where `outer`
/// depends on the correlated parameters `arguments`. Returns the keys over the subquery's row and
/// the keys over the outer row, or `None` if any condition has another form.
fn equal_keys(
    conditions: &[Expr],
    arguments: &[CorrelatedParam],
) -> Option<(Vec<Expr>, Vec<Expr>)> {
    let (mut inner, mut outer) = (Vec::new(), Vec::new());
    for condition in conditions {
        let Expr::Compare { op: CompareOp::Eq, left, right } = condition else { return None };
        let (key, value) =
            match (reads_arguments(left, arguments), reads_arguments(right, arguments)) {
                (false, true) => (left, right),
                (true, false) => (right, left),
                _ => return None,
            };
        if value.reads_columns()
            || !is_hashable(key.ty(), value.ty())
            || matches!(key.ty().uncollated(), SqlType::Bpchar | SqlType::Citext)
        {
            return None;
        }
        inner.push((**key).clone());
        outer.push(over_joined_row((**value).clone(), 0, arguments));
    }
    Some((inner, outer))
}
