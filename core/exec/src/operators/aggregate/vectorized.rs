//! Vectorized aggregation: adds whole batches of rows to their groups, one column at a time.
//!
//! Each batch is processed in two steps. The first evaluates the group keys and aggregate
//! arguments. It has no side effects, so the caller can fall back to row-at-a-time execution if it
//! fails. The second adds the values to the groups.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::rc::Rc;

use basalt_base::SqlResult;
use basalt_expr::aggregate::Aggregate;
use basalt_expr::{EvalContext, Expr};
use basalt_plan::logical::AggregateCall;
use basalt_plan::physical::{AggregatePhase, HashAggregate};
use basalt_types::{Datum, SqlType, compare};

use super::groups::{GroupTable, allocate_group, has_key, is_ordered, set_count, set_prefix};
use crate::ExecContext;
use crate::vectorized::{self, Batch, NO_ROW, Values, Vector};

/// The number of grouping sets to which a batch can be added without yielding in between.
const SETS_MAX: usize = 16;

/// The evaluated group keys and aggregate arguments of one batch of rows.
pub struct BatchValues {
    rows: usize,
    keys: Vec<Rc<Vector>>,
    /// The arguments of each aggregate call, in plan order.
    calls: Vec<CallArguments>,
}

struct CallArguments {
    /// Whether each row passes the call's FILTER clause, or `None` if there is no such clause.
    filter_mask: Option<Vec<bool>>,
    values: Vec<Rc<Vector>>,
}

/// Returns whether an aggregation can consume its input in vectorized batches.
pub fn is_vectorizable(plan: &HashAggregate) -> bool {
    let exprs = plan.calls.iter().flat_map(|call| call.args.iter().chain(&call.filter));
    plan.phase != AggregatePhase::Final
        && set_count(plan) <= SETS_MAX
        && !plan.calls.iter().any(|call| call.distinct || is_ordered(call))
        && !plan.keys.iter().chain(exprs).any(Expr::is_volatile)
}

impl BatchValues {
    /// Evaluates the group keys, aggregate arguments and FILTER clauses for all rows of `batch`.
    ///
    /// # Errors
    /// Fails if an expression fails for any row.
    pub fn evaluate(
        plan: &HashAggregate,
        batch: &Batch<'_>,
        context: &EvalContext<'_>,
    ) -> SqlResult<BatchValues> {
        let all = |exprs: &[Expr]| -> SqlResult<Vec<Rc<Vector>>> {
            exprs.iter().map(|expr| vectorized::eval(expr, batch, context)).collect()
        };
        let arguments = |call: &AggregateCall| {
            let filter = call.filter.as_ref();
            let selected = filter.map(|filter| vectorized::condition_holds(filter, batch, context));
            Ok(CallArguments { filter_mask: selected.transpose()?, values: all(&call.args)? })
        };
        Ok(BatchValues {
            rows: batch.len(),
            keys: all(&plan.keys)?,
            calls: plan.calls.iter().map(arguments).collect::<SqlResult<_>>()?,
        })
    }

    /// Adds the batch to `groups`, creating groups for new keys.
    ///
    /// # Errors
    /// 53200 if the memory limit is exceeded, and any error from an accumulator.
    pub fn add_to(
        self,
        plan: &HashAggregate,
        groups: &mut GroupTable,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        (0..set_count(plan)).try_for_each(|set| self.add_to_set(plan, set, groups, context))
    }

    fn add_to_set(
        &self,
        plan: &HashAggregate,
        set: usize,
        groups: &mut GroupTable,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let numbers = self.find_groups(plan, set, groups, context)?;
        if set > 0 {
            context.slice.charge_rows(self.rows);
        }
        // Per-group partial results only pay off if there are no more groups than rows.
        let has_few_groups = groups.by_id.len() <= self.rows.max(1);
        for (at, (call, arguments)) in plan.calls.iter().zip(&self.calls).enumerate() {
            let rows = GroupedRows::new(&numbers, groups.by_id.len(), arguments);
            let is_done = match has_few_groups {
                true => add_per_group(&call.aggregate, at, &rows, groups, context)?,
                false => {
                    call.aggregate.accepts_sums()
                        && add_to_sums(&call.aggregate, at, &rows, groups, context)?
                }
            };
            if !is_done {
                add_per_row(at, &rows, groups, context)?;
            }
        }
        Ok(())
    }

    /// Returns the id in `groups` of the group of grouping set `set` that each row of the batch
    /// belongs to, creating groups for new keys.
    fn find_groups(
        &self,
        plan: &HashAggregate,
        set: usize,
        groups: &mut GroupTable,
        context: &ExecContext<'_>,
    ) -> SqlResult<Vec<u32>> {
        let (prefix, all) = (set_prefix(plan, set), self.keys.iter().enumerate());
        let keys = all.clone().filter(|(at, _)| has_key(plan, set, *at));
        let keys: Vec<Rc<Vector>> = keys.map(|(_, values)| values.clone()).collect();
        if keys.is_empty() {
            let only = groups.find(&prefix).expect("a set without keys always has its group");
            return Ok(vec![only as u32; self.rows]);
        }
        groups.batch_ids.resize_with(set_count(plan), Default::default);
        let mut numbers = std::mem::take(&mut groups.batch_ids[set]);
        let mut key = prefix.clone();
        let found = numbers.find(&keys, context, |row| {
            key.truncate(prefix.len());
            for values in &keys {
                values.group_key(row, &mut key)?;
            }
            let values = all.clone().map(|(at, values)| match has_key(plan, set, at) {
                true => values.datum(row),
                false => Datum::Null,
            });
            groups.find_or_add(&key, || allocate_group(plan, set, &key, values, context))
        });
        groups.batch_ids[set] = numbers;
        found
    }
}

/// The rows of a batch as input to one aggregate call.
struct GroupedRows<'a> {
    /// The group id of each row.
    groups: &'a [u32],
    group_count: usize,
    arguments: &'a [Rc<Vector>],
    /// Whether each row passes the FILTER clause. `None` means that all rows do.
    filter_mask: Option<&'a [bool]>,
    /// Whether each row passes the FILTER clause and has a non-NULL first argument. `None` means
    /// that all rows do.
    selected: Option<Cow<'a, [bool]>>,
}

impl<'a> GroupedRows<'a> {
    fn new(groups: &'a [u32], group_count: usize, arguments: &'a CallArguments) -> GroupedRows<'a> {
        let filter_mask = arguments.filter_mask.as_deref();
        let arguments = &arguments.values;
        let selected = match (filter_mask, arguments.first().map_or(&[][..], |first| first.nulls()))
        {
            (filter_mask, []) => filter_mask.map(Cow::Borrowed),
            (None, nulls) => Some(nulls.iter().map(|null| !null).collect()),
            (Some(filter_mask), nulls) => Some(
                filter_mask.iter().zip(nulls).map(|(selected, null)| selected & !null).collect(),
            ),
        };
        GroupedRows { groups, group_count, arguments, filter_mask, selected }
    }

    /// Folds `values`, one per row, into one state per group, and returns the states indexed by
    /// group id. Every state begins as `start`, and `change` combines it with the next value. Rows
    /// excluded by FILTER or by a NULL argument are skipped.
    fn fold<S: Copy, T>(
        &self,
        start: S,
        values: impl Iterator<Item = T>,
        change: impl Fn(S, T) -> S,
    ) -> Vec<S> {
        let mut states = vec![start; self.group_count];
        self.fold_into(&mut states, values, change);
        states
    }

    fn fold_into<S: Copy, T>(
        &self,
        states: &mut [S],
        values: impl Iterator<Item = T>,
        change: impl Fn(S, T) -> S,
    ) {
        // Fast path for a single group, whose state can stay in a register.
        if let ([state], None) = (&mut *states, &self.selected) {
            *state = values.fold(*state, change);
            return;
        }
        let rows = self.groups.iter().zip(values);
        let mut change = |group: u32, value| {
            let state = &mut states[group as usize];
            *state = change(*state, value);
        };
        match &self.selected {
            None => rows.for_each(|(group, value)| change(*group, value)),
            Some(selected) => {
                let rows = rows.zip(&**selected).filter(|(_, selected)| **selected);
                rows.for_each(|((group, value), _)| change(*group, value));
            }
        }
    }

    /// Returns the number of selected rows in each group.
    fn counts(&self) -> Vec<i64> {
        self.fold(0, self.groups.iter(), |count, _| count + 1)
    }
}

/// Pre-aggregates the batch into one partial result per group, and adds each result to that group's
/// accumulator for the aggregate call at index `at`. Returns false, having changed nothing, if the
/// aggregate must be fed each value individually.
fn add_per_group(
    aggregate: &Aggregate,
    at: usize,
    rows: &GroupedRows<'_>,
    groups: &mut GroupTable,
    context: &ExecContext<'_>,
) -> SqlResult<bool> {
    if aggregate.accepts_sums() {
        let Some((sums, scale)) = sums(aggregate, rows) else { return Ok(false) };
        for (group, (sum, count)) in sums.into_iter().zip(rows.counts()).enumerate() {
            if count > 0 {
                groups.group(group)?.states[at].accumulator.add_sum(sum, scale, count)?;
            }
        }
        return Ok(true);
    }
    let Some(values) = rows.arguments.first() else { return Ok(false) };
    if let Some(extreme) = aggregate.min_max_ordering() {
        let Some(found) = extremes(extreme, values, rows) else { return Ok(false) };
        for (group, row) in found.into_iter().enumerate().filter(|(_, row)| *row != NO_ROW) {
            let state = &mut groups.group(group)?.states[at];
            state.accumulator.add(&[values.datum(row as usize)])?;
            state.reserve_memory(context)?;
        }
        return Ok(true);
    }
    match values.values() {
        Values::Floats(floats) if aggregate.has_float_sum() => add_floats(at, floats, rows, groups),
        _ => Ok(false),
    }
}

/// Returns the sum of each group's values and the decimal scale of the sums, or `None` if the
/// values are neither integers nor fixed-scale decimals.
fn sums(aggregate: &Aggregate, rows: &GroupedRows<'_>) -> Option<(Vec<i128>, u16)> {
    let Some(values) = rows.arguments.first().filter(|_| !aggregate.only_counts()) else {
        return Some((vec![0; rows.group_count], 0));
    };
    match values.values() {
        // The sum of one batch of 16-bit or 32-bit integers cannot overflow 64 bits.
        Values::Integers(integers) if matches!(values.ty(), SqlType::Int2 | SqlType::Int4) => {
            let sums = rows.fold(0i64, integers.iter(), |sum, value| sum + value);
            Some((sums.into_iter().map(i128::from).collect(), 0))
        }
        Values::Integers(integers) => {
            Some((rows.fold(0, integers.iter(), |sum, value| sum + i128::from(*value)), 0))
        }
        Values::Decimals { digits, scale } => {
            Some((rows.fold(0, digits.iter(), |sum, digits| sum + digits), *scale))
        }
        _ => None,
    }
}

/// Returns, for each group, the index of the row with the maximum value if `extreme` is `Greater`,
/// or the minimum if it is `Less`. A group without values gets [`NO_ROW`]. Returns `None` if the
/// values are not numbers.
fn extremes(extreme: Ordering, values: &Vector, rows: &GroupedRows<'_>) -> Option<Vec<u32>> {
    fn of<T>(values: &[T], rows: &GroupedRows<'_>, replaces: impl Fn(&T, &T) -> bool) -> Vec<u32> {
        rows.fold(NO_ROW, (0..).zip(values), |best, (row, value)| {
            let is_better = values.get(best as usize).is_none_or(|best| replaces(value, best));
            if is_better { row } else { best }
        })
    }
    let is_max = extreme.is_gt();
    match values.values() {
        Values::Integers(values) if is_max => Some(of(values, rows, |a, b| a >= b)),
        Values::Integers(values) => Some(of(values, rows, |a, b| a <= b)),
        Values::Decimals { digits, .. } if is_max => Some(of(digits, rows, |a, b| a >= b)),
        Values::Decimals { digits, .. } => Some(of(digits, rows, |a, b| a <= b)),
        // Among equal values the last one wins, which is visible for `0` and `-0`.
        Values::Floats(values) => Some(of(values, rows, |a, b| {
            let order = compare::compare_f64(*a, *b);
            order == extreme || order.is_eq()
        })),
        _ => None,
    }
}

/// Adds `floats`, one per row and in row order, to each group's sum for the aggregate call at index
/// `at`. Returns false, having changed nothing, if a sum is not finite, because the row-at-a-time
/// path must then decide whether to report an overflow.
fn add_floats(
    at: usize,
    floats: &[f64],
    rows: &GroupedRows<'_>,
    groups: &mut GroupTable,
) -> SqlResult<bool> {
    let mut sums = Vec::with_capacity(rows.group_count);
    for group in 0..rows.group_count {
        sums.push(groups.group(group)?.states[at].accumulator.float_sum());
    }
    rows.fold_into(&mut sums, floats.iter(), |sum, value| sum + value);
    if !sums.iter().all(|sum| sum.is_finite()) {
        return Ok(false);
    }
    for (group, (sum, count)) in sums.into_iter().zip(rows.counts()).enumerate() {
        if count > 0 {
            groups.group(group)?.states[at].accumulator.set_float_sum(sum, count);
        }
    }
    Ok(true)
}

/// Adds each row's value directly to its group's sum for the aggregate call at index `at`, without
/// building a `Datum`. Returns false, having changed nothing, if the values are neither integers
/// nor fixed-scale decimals.
fn add_to_sums(
    aggregate: &Aggregate,
    at: usize,
    rows: &GroupedRows<'_>,
    groups: &mut GroupTable,
    context: &ExecContext<'_>,
) -> SqlResult<bool> {
    let values = rows.arguments.first().filter(|_| !aggregate.only_counts());
    let (integers, decimals, scale): (&[i64], &[i128], _) = match values.map(|all| all.values()) {
        None => (&[], &[], 0),
        Some(Values::Integers(integers)) => (integers, &[], 0),
        Some(Values::Decimals { digits, scale }) => (&[], digits, *scale),
        Some(_) => return Ok(false),
    };
    let digits = |row: usize| {
        integers.get(row).map(|value| i128::from(*value)).or(decimals.get(row).copied())
    };
    let selected = (0..rows.groups.len())
        .filter(|row| rows.selected.as_ref().is_none_or(|selected| selected[*row]));
    let values = selected.map(|row| (rows.groups[row] as usize, digits(row).unwrap_or(0)));
    groups.by_id.add_to_sums(at, scale, values, context)?;
    Ok(true)
}

/// Feeds each row to its group's accumulator for the aggregate call at index `at`, one row at a
/// time. This is the fallback that works for every aggregate function.
fn add_per_row(
    at: usize,
    rows: &GroupedRows<'_>,
    groups: &mut GroupTable,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    let mut values = Vec::with_capacity(rows.arguments.len());
    for (row, group) in rows.groups.iter().enumerate() {
        if rows.filter_mask.is_none_or(|selected| selected[row]) {
            values.clear();
            values.extend(rows.arguments.iter().map(|v| v.datum(row)));
            let state = &mut groups.group(*group as usize)?.states[at];
            state.accumulator.add(&values)?;
            state.reserve_memory(context)?;
        }
    }
    Ok(())
}
