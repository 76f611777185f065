//! Hash aggregation. Groups are emitted in key order.
//!
//! An aggregate accumulates rows as they arrive, unless it has an ORDER BY, in which case its input
//! is buffered until the group is complete. A DISTINCT aggregate whose result depends on input
//! order sees its arguments in sorted order, as in PostgreSQL, which implements DISTINCT by
//! sorting.
//!
//! Input from table scans and hash joins is aggregated in vectorized batches where possible. Groups
//! that do not fit in memory are spilled to disk.

mod vectorized;
mod group_ids;
mod groups;
mod spill;

use std::collections::btree_map;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::physical::HashAggregate;
use basalt_types::Datum;

use super::ExecContext;
use super::batches::{BatchInput, Found};
use super::key::group_key;
use super::memory::HeldBytes;
use super::operator::{BATCH_ROWS, Input, Operator, Row, open};
use vectorized::BatchValues;
use groups::{Group, Groups, counted_group, new_group};
use spill::{Later, Merging};

/// The operator for GROUP BY and aggregate functions.
pub struct Aggregation<'p> {
    plan: &'p HashAggregate,
    source: Source<'p>,
    /// Whether the input is exhausted.
    is_over: bool,
    stage: Stage,
    /// The bytes spilled by the single group of an aggregation without keys.
    disk_bytes: u64,
}

/// The input of an aggregation, either row-at-a-time or vectorized.
enum Source<'p> {
    Rows(Input<'p>),
    /// Vectorized input, with any pending rows that must be added one at a time.
    Batches(Box<BatchInput<'p>>, std::vec::IntoIter<Row>),
}

enum Stage {
    Grouping(Box<Grouping>),
    Giving(btree_map::IntoValues<Vec<u8>, usize>, Vec<Option<Group>>, HeldBytes),
    Merging(Box<Merging>),
}

/// The state of an aggregation while it consumes its input.
#[derive(Default)]
struct Grouping {
    groups: Groups,
    /// The bytes reserved for `groups`.
    bytes: usize,
    /// The spill state, or `None` while all groups fit in memory.
    later: Option<Later>,
    scratch: Scratch,
}

/// Scratch buffers that are reused across rows.
#[derive(Default)]
struct Scratch {
    key: Vec<u8>,
    values: Row,
    args: Row,
}

impl<'p> Aggregation<'p> {
    pub fn new(plan: &'p HashAggregate) -> Aggregation<'p> {
        let mut groups = Groups::default();
        // An empty grouping set has one group even if there are no input rows.
        for set in 0..set_count(plan) {
            if !(0..plan.keys.len()).any(|key| has_key(plan, set, key)) {
                let values = vec![Datum::Null; plan.keys.len()];
                let group = new_group(plan, set, values);
                let added = groups.find_or_add(&set_prefix(plan, set), || Ok(group));
                assert!(added.is_ok(), "adding a preallocated group cannot fail");
            }
        }
        let batches = vectorized::takes(plan).then(|| BatchInput::open(&plan.input)).flatten();
        let source = match batches {
            Some(input) => Source::Batches(Box::new(input), Vec::new().into_iter()),
            None => Source::Rows(Input::new(open(&plan.input))),
        };
        let stage = Stage::Grouping(Box::new(Grouping { groups, ..Grouping::default() }));
        Aggregation { plan, source, is_over: false, stage, disk_bytes: 0 }
    }
}

/// Returns the number of grouping sets, which is 1 without GROUPING SETS.
fn set_count(plan: &HashAggregate) -> usize {
    plan.sets.as_ref().map_or(1, Vec::len)
}

/// Returns whether the aggregation has exactly one group, which exists before any input is read.
fn is_one_group(plan: &HashAggregate) -> bool {
    plan.keys.is_empty() && plan.sets.is_none()
}

/// Returns whether grouping set `set` includes the key at position `key`.
fn has_key(plan: &HashAggregate, set: usize, key: usize) -> bool {
    plan.sets.as_ref().is_none_or(|sets| sets[set].contains(&key))
}

/// Returns the prefix of the encoded group keys of grouping set `set`.
fn set_prefix(plan: &HashAggregate, set: usize) -> Vec<u8> {
    match &plan.sets {
        None => Vec::new(),
        Some(_) => (set as u32).to_be_bytes().to_vec(),
    }
}

impl Grouping {
    /// Adds a row to its group in each grouping set.
    fn add(&mut self, plan: &HashAggregate, row: &Row, context: &ExecContext<'_>) -> SqlResult<()> {
        let Grouping { groups, bytes, later, scratch } = self;
        let Scratch { key, values, args } = scratch;
        values.clear();
        for expr in &plan.keys {
            values.push(expr.eval(row, &context.eval)?);
        }
        for set in 0..set_count(plan) {
            key.clear();
            if plan.sets.is_some() {
                key.extend(set_prefix(plan, set));
            }
            for (at, (expr, value)) in plan.keys.iter().zip(&*values).enumerate() {
                if has_key(plan, set, at) {
                    group_key(expr.ty(), value, key)?;
                }
            }
            let values = values.iter().enumerate();
            let keys = values.map(
                |(at, value)| {
                    if has_key(plan, set, at) { value.clone() } else { Datum::Null }
                },
            );
            let memory = context.memory;
            let number = match (groups.find(key), &mut *later) {
                (Some(number), _) => number,
                (None, Some(later)) => {
                    later.add_row(key, keys, row, context)?;
                    continue;
                }
                (None, None) => memory.measured(bytes, || {
                    groups.find_or_add(key, || counted_group(plan, set, key, keys, context))
                })?,
            };
            let group = groups.group(number)?;
            memory.measured(bytes, || group.add(plan, args, row, context))?;
        }
        Ok(())
    }

    /// Starts or continues spilling under memory pressure. Ready when more rows can be added.
    fn poll_room(
        &mut self,
        plan: &HashAggregate,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        if is_one_group(plan) {
            return self.poll_group(context, |group| group.poll_room(context));
        }
        if let Some(later) = &mut self.later {
            return later.poll_room(plan, &mut self.groups, &mut self.bytes, context);
        }
        if context.memory.is_short(self.bytes) {
            let spared = self.groups.forget_batches();
            context.memory.give(spared);
            self.bytes = self.bytes.saturating_sub(spared);
            self.later = Some(Later::new(self.bytes));
        }
        Poll::Ready(Ok(()))
    }

    /// Runs `poll` on the single group of an aggregation without keys, and records the change in
    /// its reserved memory.
    fn poll_group(
        &mut self,
        context: &ExecContext<'_>,
        poll: impl FnOnce(&mut Group) -> Poll<SqlResult<()>>,
    ) -> Poll<SqlResult<()>> {
        let group = self.groups.group(0)?;
        context.memory.measured(&mut self.bytes, || poll(group))
    }
}

impl Source<'_> {
    /// Adds up to one batch of input rows to their groups. Returns false at the end of the input.
    fn poll_add(
        &mut self,
        plan: &HashAggregate,
        grouping: &mut Grouping,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<bool>> {
        // A single group cannot be spilled, so it must stay within the memory limit.
        let is_alone = is_one_group(plan);
        let mut add_row = |row: &Row| match is_alone {
            true => grouping.add(plan, row, context),
            false => context.memory.overcommit(|| grouping.add(plan, row, context)),
        };
        let (input, rows) = match self {
            Source::Rows(input) => {
                return input.take_some(context, |row| add_row(&row));
            }
            Source::Batches(input, rows) => (input, rows),
        };
        for row in rows.by_ref() {
            add_row(&row)?;
            if context.slice.charge() {
                break;
            }
        }
        if rows.len() > 0 {
            return Poll::Pending;
        }
        if grouping.later.is_some() {
            let width = input.types().len();
            let found = input.next_with(context, |batch, _| batch.to_rows(width));
            let Some(Found::Batch(found) | Found::Rows(found)) = ready!(found)? else {
                return Poll::Ready(Ok(false));
            };
            *rows = found.into_iter();
            return Poll::Ready(Ok(true));
        }
        let found = input.next_with(context, |batch, eval| BatchValues::of(plan, batch, eval));
        match ready!(found)? {
            None => return Poll::Ready(Ok(false)),
            Some(Found::Batch(values)) => {
                let Grouping { groups, bytes, .. } = grouping;
                let add = || values.add_to(plan, groups, context);
                context.memory.measured(bytes, || match is_alone {
                    true => add(),
                    false => context.memory.overcommit(add),
                })?;
            }
            Some(Found::Rows(found)) => *rows = found.into_iter(),
        }
        Poll::Ready(Ok(true))
    }
}

impl Operator for Aggregation<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let plan = self.plan;
        if let Stage::Grouping(grouping) = &mut self.stage {
            while !self.is_over {
                ready!(grouping.poll_room(plan, context))?;
                self.is_over = !ready!(self.source.poll_add(plan, grouping, context))?;
            }
            if is_one_group(plan) {
                ready!(grouping.poll_group(context, |group| group.poll_rest(plan, context)))?;
                self.disk_bytes = grouping.groups.group(0)?.disk_bytes();
            }
            self.stage = match &mut grouping.later {
                Some(later) => {
                    let merging =
                        ready!(later.poll_end(&mut grouping.groups, grouping.bytes, context))?;
                    Stage::Merging(Box::new(merging))
                }
                None => {
                    let Groups { order, all, .. } = std::mem::take(&mut grouping.groups);
                    let mut held = HeldBytes::default();
                    held.add(grouping.bytes, all.len());
                    Stage::Giving(order.into_values(), all, held)
                }
            };
        }
        if context.slice.is_spent() {
            return Poll::Pending;
        }
        let batch = match &mut self.stage {
            Stage::Grouping(_) => Vec::new(),
            Stage::Giving(order, groups, held) => {
                let next = order.take(BATCH_ROWS).filter_map(|number| groups[number].take());
                let batch =
                    next.map(|group| group.finish(plan)).collect::<SqlResult<Vec<Row>>>()?;
                held.release(batch.len(), context.memory);
                context.slice.look_at(batch.len());
                batch
            }
            Stage::Merging(groups) => ready!(groups.poll_batch(plan, context))?,
        };
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }

    fn disk_bytes(&self) -> u64 {
        match &self.stage {
            Stage::Grouping(grouping) => grouping.later.as_ref().map_or(0, Later::disk_bytes),
            Stage::Giving(..) => self.disk_bytes,
            Stage::Merging(groups) => groups.disk_bytes(),
        }
    }
}
