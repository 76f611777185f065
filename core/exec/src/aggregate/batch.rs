//! Whole batches of a table's rows, a column at a time.
//!
//! First everything is worked out that the aggregates take, which may fail and changes nothing; then it is added to
//! the groups.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::rc::Rc;

use basalt_base::SqlResult;
use basalt_expr::aggregate::Aggregate;
use basalt_expr::{EvalContext, Expr};
use basalt_plan::logical::AggregateCall;
use basalt_plan::physical::{HashAggregate, Phase};
use basalt_types::{SqlType, compare};

use super::groups::{Groups, counted_group, is_ordered};
use crate::ExecContext;
use crate::vectorized::{self, Batch, NO_ROW, Values, Vector};

/// What a batch of rows brings to its groups.
pub struct BatchValues {
    rows: usize,
    keys: Vec<Rc<Vector>>,
    /// Of each aggregate.
    calls: Vec<Arguments>,
}

struct Arguments {
    /// The rows that its FILTER takes.
    taken: Option<Vec<bool>>,
    values: Vec<Rc<Vector>>,
}

/// Whether an aggregation can take the rows of a table in batches.
pub fn takes(plan: &HashAggregate) -> bool {
    let exprs = plan.calls.iter().flat_map(|call| call.args.iter().chain(&call.filter));
    plan.phase != Phase::Final
        && plan.sets.is_none()
        && !plan.calls.iter().any(|call| call.distinct || is_ordered(call))
        && !plan.keys.iter().chain(exprs).any(Expr::is_volatile)
}

impl BatchValues {
    /// # Errors
    /// That of any row.
    pub fn of(
        plan: &HashAggregate,
        batch: &Batch<'_>,
        context: &EvalContext<'_>,
    ) -> SqlResult<BatchValues> {
        let all = |exprs: &[Expr]| -> SqlResult<Vec<Rc<Vector>>> {
            exprs.iter().map(|expr| vectorized::eval(expr, batch, context)).collect()
        };
        let arguments = |call: &AggregateCall| {
            let filter = call.filter.as_ref();
            let taken = filter.map(|filter| vectorized::condition_holds(filter, batch, context));
            Ok(Arguments { taken: taken.transpose()?, values: all(&call.args)? })
        };
        Ok(BatchValues {
            rows: batch.len(),
            keys: all(&plan.keys)?,
            calls: plan.calls.iter().map(arguments).collect::<SqlResult<_>>()?,
        })
    }

    /// # Errors
    /// 53200, and those of [`Accumulator::add`](crate::expr::aggregate::Accumulator::add).
    pub fn add_to(
        self,
        plan: &HashAggregate,
        groups: &mut Groups,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let numbers = self.find_groups(plan, groups, context)?;
        // With many groups there is nothing to share.
        let are_few = groups.all.len() <= self.rows.max(1);
        for (at, (call, arguments)) in plan.calls.iter().zip(&self.calls).enumerate() {
            let rows = GroupedRows::new(&numbers, groups.all.len(), arguments);
            let is_done = match are_few {
                true => add_together(call.aggregate, at, &rows, groups, context)?,
                false => {
                    call.aggregate.takes_sums() && add_to_sums(call.aggregate, at, &rows, groups)?
                }
            };
            if !is_done {
                add_each(at, &rows, groups, context)?;
            }
        }
        Ok(())
    }

    /// The number of each row's group.
    fn find_groups(
        &self,
        plan: &HashAggregate,
        groups: &mut Groups,
        context: &ExecContext<'_>,
    ) -> SqlResult<Vec<u32>> {
        if self.keys.is_empty() {
            return Ok(vec![0; self.rows]);
        }
        let mut numbers = std::mem::take(&mut groups.of_batches);
        let mut key = Vec::new();
        let found = numbers.find(&self.keys, context, |row| {
            key.clear();
            for values in &self.keys {
                values.group_key(row, &mut key)?;
            }
            let values = self.keys.iter().map(|values| values.datum(row));
            groups.find_or_add(&key, || counted_group(plan, 0, &key, values, context))
        });
        groups.of_batches = numbers;
        found
    }
}

/// The rows of a batch as one aggregate sees them.
struct GroupedRows<'a> {
    /// The group of each.
    groups: &'a [u32],
    group_count: usize,
    arguments: &'a [Rc<Vector>],
    /// Those that its FILTER takes; without it all.
    filtered: Option<&'a [bool]>,
    /// Those of them whose first argument is not NULL.
    taken: Option<Cow<'a, [bool]>>,
}

impl<'a> GroupedRows<'a> {
    fn new(groups: &'a [u32], group_count: usize, arguments: &'a Arguments) -> GroupedRows<'a> {
        let filtered = arguments.taken.as_deref();
        let arguments = &arguments.values;
        let taken = match (filtered, arguments.first().map_or(&[][..], |first| first.nulls())) {
            (filtered, []) => filtered.map(Cow::Borrowed),
            (None, nulls) => Some(nulls.iter().map(|null| !null).collect()),
            (Some(filtered), nulls) => {
                Some(filtered.iter().zip(nulls).map(|(taken, null)| taken & !null).collect())
            }
        };
        GroupedRows { groups, group_count, arguments, filtered, taken }
    }

    /// Changes the state of each taken row's group, which is `start` before.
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
        // One group's state can stay in a register.
        if let ([state], None) = (&mut *states, &self.taken) {
            *state = values.fold(*state, change);
            return;
        }
        let rows = self.groups.iter().zip(values);
        let mut change = |group: u32, value| {
            let state = &mut states[group as usize];
            *state = change(*state, value);
        };
        match &self.taken {
            None => rows.for_each(|(group, value)| change(*group, value)),
            Some(taken) => {
                let rows = rows.zip(&**taken).filter(|(_, taken)| **taken);
                rows.for_each(|((group, value), _)| change(*group, value));
            }
        }
    }

    /// How many taken rows each group has.
    fn counts(&self) -> Vec<i64> {
        self.fold(0, self.groups.iter(), |count, _| count + 1)
    }
}

/// Adds to each group at once what all of its rows bring. False, with nothing done, where the aggregate has to see each
/// value.
fn add_together(
    aggregate: &Aggregate,
    at: usize,
    rows: &GroupedRows<'_>,
    groups: &mut Groups,
    context: &ExecContext<'_>,
) -> SqlResult<bool> {
    if aggregate.takes_sums() {
        let Some((sums, scale)) = sums(aggregate, rows) else { return Ok(false) };
        for (group, (sum, count)) in sums.into_iter().zip(rows.counts()).enumerate() {
            if count > 0 {
                groups.group(group)?.states[at].accumulator.add_sum(sum, scale, count)?;
            }
        }
        return Ok(true);
    }
    let Some(values) = rows.arguments.first() else { return Ok(false) };
    if let Some(extreme) = aggregate.extreme() {
        let Some(found) = extremes(extreme, values, rows) else { return Ok(false) };
        for (group, row) in found.into_iter().enumerate().filter(|(_, row)| *row != NO_ROW) {
            let state = &mut groups.group(group)?.states[at];
            state.accumulator.add(&[values.datum(row as usize)])?;
            state.count_memory(context)?;
        }
        return Ok(true);
    }
    match values.values() {
        Values::Floats(floats) if aggregate.adds_floats() => add_floats(at, floats, rows, groups),
        _ => Ok(false),
    }
}

/// The sum of each group's values, and its scale.
fn sums(aggregate: &Aggregate, rows: &GroupedRows<'_>) -> Option<(Vec<i128>, u16)> {
    let Some(values) = rows.arguments.first().filter(|_| !aggregate.only_counts()) else {
        return Some((vec![0; rows.group_count], 0));
    };
    match values.values() {
        // A batch of these fits 64 bits.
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

/// The row with the least or the greatest value of each group; [`NO_ROW`] for a group without any.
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
        // Of equal values the last one, as `-0` behind `0`.
        Values::Floats(values) => Some(of(values, rows, |a, b| {
            let order = compare::compare_f64(*a, *b);
            order == extreme || order.is_eq()
        })),
        _ => None,
    }
}

/// Adds floats in the order of the rows. False, with nothing done, where a sum is not finite: that may be an error.
fn add_floats(
    at: usize,
    floats: &[f64],
    rows: &GroupedRows<'_>,
    groups: &mut Groups,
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

/// Adds the values of one row after the other to sums. False, with nothing done, where they are no integers or decimals.
fn add_to_sums(
    aggregate: &Aggregate,
    at: usize,
    rows: &GroupedRows<'_>,
    groups: &mut Groups,
) -> SqlResult<bool> {
    let values = rows.arguments.first().filter(|_| !aggregate.only_counts());
    let values = values.map(|values| values.values());
    for (row, group) in rows.groups.iter().enumerate() {
        let (digits, scale) = match values {
            None => (0, 0),
            Some(Values::Integers(integers)) => (integers[row].into(), 0),
            Some(Values::Decimals { digits, scale }) => (digits[row], *scale),
            Some(_) => return Ok(false),
        };
        if rows.taken.as_ref().is_none_or(|taken| taken[row]) {
            let state = &mut groups.group(*group as usize)?.states[at];
            state.accumulator.add_sum(digits, scale, 1)?;
        }
    }
    Ok(true)
}

/// Adds one row after the other.
fn add_each(
    at: usize,
    rows: &GroupedRows<'_>,
    groups: &mut Groups,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    let mut values = Vec::with_capacity(rows.arguments.len());
    for (row, group) in rows.groups.iter().enumerate() {
        if rows.filtered.is_none_or(|taken| taken[row]) {
            values.clear();
            values.extend(rows.arguments.iter().map(|v| v.datum(row)));
            let state = &mut groups.group(*group as usize)?.states[at];
            state.accumulator.add(&values)?;
            state.count_memory(context)?;
        }
    }
    Ok(())
}
