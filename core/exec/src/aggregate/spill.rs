//! Spills a hash aggregation to disk when its groups exceed the memory budget.
//!
//! Under memory pressure the aggregation stops creating groups. Rows of existing groups are still
//! aggregated in memory. All other rows go to an external sort on the group key, and are aggregated
//! one group at a time at the end of the input:
//!
//! ```text
//!   row of an in-memory group ─► aggregated in place ────────────────┐
//!   row of any other group ────► external sort ─► sorted aggregation ┴─► output in key order
//! ```
//!
//! Existing groups can keep growing, for example with `array_agg`. If they grow too much, their
//! states are serialized into the same sort, ahead of their remaining rows. From then on only the
//! group being aggregated is in memory. That group must fit, except for the arguments of DISTINCT
//! aggregates, which can spill separately.

use std::iter::Peekable;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult};
use basalt_plan::physical::HashAggregate;
use basalt_storage::inline_key::Key;
use basalt_storage::sorted_runs::SortedRuns;
use basalt_types::{Datum, SqlType};

use super::groups::{Group, GroupChunks, GroupTable, Groups, HEAD_TAG, allocate_group};
use crate::ExecContext;
use crate::external_sort::{KeyedRow, SortedRows, Sorter};
use crate::memory::{OutputReservation, row_bytes};
use crate::operator::{BATCH_BYTES, BATCH_ROWS, Row};

/// Limits the growth of the groups that stay in memory after spilling starts. They are spilled too
/// once their size has grown by more than `1 / GROWTH_DIVISOR`.
const GROWTH_DIVISOR: usize = 8;

/// The spilled state of a hash aggregation: rows whose group is not in memory, and evicted groups.
pub struct AggregateSpill {
    sorter: Sorter,
    /// The size in bytes above which the in-memory groups are evicted.
    bytes_max: usize,
    /// Whether the in-memory groups are being evicted into the sorter.
    is_evicting: bool,
    /// The group that is being moved from memory to the external sort: its encoded key and its
    /// serialized rows that have not been moved yet.
    evicting: Option<(Datum, GroupChunks)>,
}

impl AggregateSpill {
    /// Starts spilling. `bytes` is the current size of the in-memory groups.
    pub fn new(bytes: usize) -> AggregateSpill {
        basalt_runtime::sometimes!("exec: hash aggregation spills rows");
        let sorter = Sorter::by_keys([SqlType::Bytea]);
        AggregateSpill {
            sorter,
            bytes_max: bytes + bytes / GROWTH_DIVISOR,
            is_evicting: false,
            evicting: None,
        }
    }

    /// Spills a row whose group is not in memory. `key` is the encoded group key and `values` are
    /// the key values.
    pub fn add_row(
        &mut self,
        key: &[u8],
        values: impl Iterator<Item = Datum>,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let mut spilled: Row = values.collect();
        spilled.reserve_exact(row.len() + 1);
        spilled.extend_from_slice(row);
        // A NULL tag distinguishes an input row from a chunk of an evicted group.
        spilled.push(Datum::Null);
        self.sorter.add(vec![Datum::Bytea(key.into())], spilled, context.memory)
    }

    /// Evicts the in-memory groups if they have grown too large, and lets the sorter write to disk.
    /// Ready when more rows can be added. `bytes` is the memory reserved for `groups`, and is reset
    /// on eviction.
    pub fn poll_ready(
        &mut self,
        plan: &HashAggregate,
        groups: &mut GroupTable,
        bytes: &mut usize,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        // The batch that started the spill may have overcommitted the memory that the merge needs.
        let limit = context.memory.limit();
        if *bytes > self.bytes_max.min(limit - limit / GROWTH_DIVISOR) {
            basalt_runtime::sometimes!("exec: hash aggregation evicts growing groups");
            self.is_evicting = true;
        }
        loop {
            ready!(self.sorter.poll_ready(context))?;
            if !self.is_evicting {
                return Poll::Ready(Ok(()));
            }
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            context.slice.charge_rows(1);
            if let Some((key, chunks)) = &mut self.evicting {
                match chunks.next() {
                    Some(chunk) => self.sorter.add(vec![key.clone()], chunk, context.memory)?,
                    None => self.evicting = None,
                }
            } else if let Some((key, group)) = groups.pop_first()? {
                self.evicting =
                    Some((Datum::Bytea(key.as_slice().into()), group.into_chunks(plan)?));
            } else {
                self.is_evicting = false;
                *groups = GroupTable::default();
                context.memory.release(std::mem::take(bytes));
            }
        }
    }

    /// Finishes the sort after the last input row, and returns a merger over the in-memory and
    /// spilled groups. `bytes` is the memory reserved for `groups`.
    pub fn poll_finish(
        &mut self,
        groups: &mut GroupTable,
        bytes: usize,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<GroupMerger>> {
        let sorted = ready!(self.sorter.poll_finish(context))?;
        let GroupTable { order, by_id, .. } = std::mem::take(groups);
        let mut reserved = OutputReservation::default();
        reserved.add(bytes, by_id.len());
        Poll::Ready(Ok(GroupMerger {
            order: order.peekable(),
            groups: by_id,
            reserved,
            sorted,
            next: None,
            input_done: false,
            current: None,
            ready: Vec::new(),
            ready_bytes: 0,
            args: Row::new(),
        }))
    }

    pub fn disk_bytes(&self) -> u64 {
        self.sorter.disk_bytes()
    }
}

/// A merge of the in-memory groups with the groups aggregated from spilled rows, in key order. No
/// key occurs in both.
pub struct GroupMerger {
    order: Peekable<SortedRuns<usize>>,
    groups: Groups,
    /// The memory reserved for the in-memory groups.
    reserved: OutputReservation,
    sorted: SortedRows,
    /// The lookahead row from the sorter.
    next: Option<KeyedRow>,
    input_done: bool,
    current: Option<CurrentGroup>,
    ready: Vec<Row>,
    ready_bytes: usize,
    /// A scratch buffer for aggregate arguments.
    args: Row,
}

/// The spilled group that is being aggregated.
struct CurrentGroup {
    key: Datum,
    group: Group,
    /// The bytes reserved for the group.
    bytes: usize,
    /// The number of rows added since the last check for memory pressure.
    rows: usize,
}

impl GroupMerger {
    pub fn disk_bytes(&self) -> u64 {
        self.sorted.disk_bytes()
    }

    /// Returns the output rows of the next groups, or an empty batch at the end.
    pub fn poll_batch(
        &mut self,
        plan: &HashAggregate,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Vec<Row>>> {
        while self.ready.len() < BATCH_ROWS && self.ready_bytes < BATCH_BYTES {
            let Some(group) = ready!(self.poll_group(plan, context))? else { break };
            let row = context.eval.budget.track(|| group.finish(plan))?;
            self.ready_bytes += row_bytes(&row);
            self.ready.push(row);
        }
        self.ready_bytes = 0;
        Poll::Ready(Ok(std::mem::take(&mut self.ready)))
    }

    fn poll_group(
        &mut self,
        plan: &HashAggregate,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<Group>>> {
        loop {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            if self.next.is_none() && !self.input_done {
                self.next = ready!(self.sorted.poll_next(context))?;
                self.input_done = self.next.is_none();
            }
            context.slice.charge_rows(1);
            let key = self.next.as_ref().and_then(|(keys, _)| keys.first());
            if let Some(current) = &mut self.current
                && Some(&current.key) != key
            {
                ready!(current.poll(context, |group| group.poll_spilled(plan, context)))?;
                context.memory.release(current.bytes);
                return Poll::Ready(Ok(self.current.take().map(|current| current.group)));
            }
            let is_before = |(other, _): &(Key, usize)| match key {
                Some(Datum::Bytea(key)) => other.as_slice() < &**key,
                _ => true,
            };
            if self.current.is_none() && self.order.peek().is_some_and(is_before) {
                let number = self.order.next().map_or(0, |(_, number)| number);
                self.reserved.release(1, context.memory);
                return Poll::Ready(self.groups.take(number).map(Some));
            }
            if let Some(current) = &mut self.current
                && current.rows >= BATCH_ROWS
            {
                ready!(current.poll(context, |group| group.poll_ready(context)))?;
                current.rows = 0;
            }
            let Some((keys, row)) = self.next.take() else { return Poll::Ready(Ok(None)) };
            self.add(plan, keys, row, context)?;
            context.slice.check_steps();
        }
    }

    /// Adds one row from the external sort to the group being aggregated, starting a group if there
    /// is none. `keys` holds the encoded group key, and `values` is either a spilled input row or a
    /// piece of an evicted group's state.
    fn add(
        &mut self,
        plan: &HashAggregate,
        mut keys: Row,
        mut values: Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let (mut bytes, tag) = (0, values.pop());
        let current = match &mut self.current {
            Some(current) => current,
            None => {
                let Some(Datum::Bytea(key)) = keys.pop() else {
                    return Err(SqlError::internal("spilled aggregate row has no group key"));
                };
                let set = grouping_set_index(plan, &key);
                let begin = || match tag {
                    Some(Datum::Int4(HEAD_TAG)) => {
                        Group::from_head(plan, set, &key, std::mem::take(&mut values), context)
                    }
                    _ => {
                        let keys = values[..plan.keys.len()].iter().cloned();
                        allocate_group(plan, set, &key, keys, context)
                    }
                };
                let group = context.memory.track(&mut bytes, begin)?;
                self.current.insert(CurrentGroup { key: Datum::Bytea(key), group, bytes, rows: 0 })
            }
        };
        let CurrentGroup { group, bytes, rows, .. } = current;
        *rows += 1;
        context.memory.track(bytes, || match tag {
            Some(Datum::Int4(HEAD_TAG)) => Ok(()),
            Some(Datum::Int4(tag)) => group.add_chunk(plan, tag, values, context),
            _ => {
                let row = values.split_off(plan.keys.len());
                group.add(plan, &mut self.args, &row, context)
            }
        })
    }
}

impl CurrentGroup {
    /// Calls `poll` on the group and returns its result. Memory that the call reserves or releases
    /// is counted in `self.bytes`.
    fn poll<T>(&mut self, context: &ExecContext<'_>, poll: impl FnOnce(&mut Group) -> T) -> T {
        context.memory.track(&mut self.bytes, || poll(&mut self.group))
    }
}

/// Returns the 0-based grouping set index stored in the prefix of an encoded group key.
fn grouping_set_index(plan: &HashAggregate, key: &[u8]) -> usize {
    let set = plan.sets.as_ref().and_then(|_| key.first_chunk::<4>());
    set.map_or(0, |set| u32::from_be_bytes(*set) as usize)
}
