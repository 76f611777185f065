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

use basalt_base::{SqlError, SqlResult};
use basalt_plan::physical::HashAggregate;
use basalt_storage::inline_key::Key;
use basalt_storage::sorted_runs::SortedRuns;
use basalt_types::{Datum, SqlType};

use super::groups::{Group, GroupTable, Groups, HEAD_TAG, allocate_group};
use crate::ExecContext;
use crate::memory::{OutputReservation, row_bytes};
use crate::operator::{BATCH_BYTES, Row, full_batch_rows};
use crate::spill::external_sort::{KeyedRow, SortedRows, Sorter};

/// Limits the growth of the groups that stay in memory after spilling starts. They are spilled too
/// once their size has grown by more than `1 / GROWTH_DIVISOR`.
const GROWTH_DIVISOR: usize = 8;

/// The spilled state of a hash aggregation: rows whose group is not in memory, and evicted groups.
pub struct AggregateSpill {
    sorter: Sorter,
    /// The size in bytes above which the in-memory groups are evicted.
    bytes_max: usize,
}

impl AggregateSpill {
    /// Starts spilling. `bytes` is the current size of the in-memory groups.
    pub fn new(bytes: usize) -> AggregateSpill {
        basalt_runtime::sometimes!("exec: hash aggregation spills rows");
        let sorter = Sorter::by_keys([SqlType::Bytea]);
        AggregateSpill { sorter, bytes_max: bytes + bytes / GROWTH_DIVISOR }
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
    /// `bytes` is the memory reserved for `groups`, and is reset on eviction.
    pub fn make_room(
        &mut self,
        plan: &HashAggregate,
        groups: &mut GroupTable,
        bytes: &mut usize,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        // The batch that started the spill may have overcommitted the memory that the merge needs.
        let limit = context.memory.limit();
        if *bytes > self.bytes_max.min(limit - limit / GROWTH_DIVISOR) {
            basalt_runtime::sometimes!("exec: hash aggregation evicts growing groups");
            while let Some((key, group)) = groups.pop_first()? {
                let key = Datum::Bytea(key.as_slice().into());
                for chunk in group.into_chunks(plan)? {
                    context.slice.spend(1)?;
                    self.sorter.make_room(context)?;
                    self.sorter.add(vec![key.clone()], chunk, context.memory)?;
                }
            }
            *groups = GroupTable::default();
            context.memory.release(std::mem::take(bytes));
        }
        self.sorter.make_room(context)
    }

    /// Finishes the sort after the last input row, and returns a merger of the spilled groups with
    /// the `groups` in memory, which have this `order` and the reservation `reserved`.
    pub fn finish(
        &mut self,
        order: SortedRuns<usize>,
        groups: Groups,
        reserved: OutputReservation,
        context: &ExecContext<'_>,
    ) -> SqlResult<GroupMerger> {
        let mut sorted = self.sorter.finish(context)?;
        let next = sorted.next_row(context)?;
        Ok(GroupMerger {
            order: order.peekable(),
            groups,
            reserved,
            sorted,
            next,
            args: Row::new(),
        })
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
    /// The first row of the next spilled group, or `None` after the last.
    next: Option<KeyedRow>,
    /// A scratch buffer for aggregate arguments.
    args: Row,
}

impl GroupMerger {
    pub fn disk_bytes(&self) -> u64 {
        self.sorted.disk_bytes()
    }

    /// Returns the output rows of the next groups, or an empty batch at the end.
    pub fn next_batch(
        &mut self,
        plan: &HashAggregate,
        context: &ExecContext<'_>,
    ) -> SqlResult<Vec<Row>> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < full_batch_rows() && bytes < BATCH_BYTES {
            let Some(group) = self.next_group(plan, context)? else { break };
            let row = context.eval.budget.track(|| group.finish(plan))?;
            bytes += row_bytes(&row);
            batch.push(row);
        }
        Ok(batch)
    }

    fn next_group(
        &mut self,
        plan: &HashAggregate,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Group>> {
        context.slice.spend(1)?;
        let spilled = self.next.as_ref().and_then(|(keys, _)| keys.first());
        let is_before = |(key, _): &(Key, usize)| match spilled {
            Some(Datum::Bytea(spilled)) => key.as_slice() < &**spilled,
            _ => true,
        };
        if let Some((_, number)) = self.order.next_if(is_before) {
            self.reserved.release(1, context.memory);
            return self.groups.take(number).map(Some);
        }
        self.next.take().map(|first| self.read_group(plan, first, context)).transpose()
    }

    /// Aggregates the spilled group that starts with the row `first`. Each of its rows is either an
    /// input row or a piece of the group's evicted state, and ends with a tag that tells which.
    fn read_group(
        &mut self,
        plan: &HashAggregate,
        first: KeyedRow,
        context: &ExecContext<'_>,
    ) -> SqlResult<Group> {
        let ((keys, mut values), memory, mut bytes) = (first, context.memory, 0);
        let [Datum::Bytea(key)] = &keys[..] else {
            return Err(SqlError::internal("spilled aggregate row has no group key"));
        };
        let set = grouping_set_index(plan, key);
        let mut group = memory.track(&mut bytes, || {
            if values.pop_if(|tag| *tag == Datum::Int4(HEAD_TAG)).is_some() {
                return Group::from_head(plan, set, key, std::mem::take(&mut values), context);
            }
            allocate_group(plan, set, key, values[..plan.keys.len()].iter().cloned(), context)
        })?;
        for count in 1_usize.. {
            memory.track(&mut bytes, || {
                match values.pop() {
                    None => {}
                    Some(Datum::Int4(tag)) => group.add_chunk(plan, tag, values, context)?,
                    Some(_) => {
                        let row = values.split_off(plan.keys.len());
                        group.add(plan, &mut self.args, &row, context)?;
                    }
                }
                if count.is_multiple_of(full_batch_rows()) {
                    group.make_room(context)
                } else {
                    Ok(())
                }
            })?;
            context.slice.spend(1)?;
            self.next = self.sorted.next_row(context)?;
            let Some((_, row)) = self.next.take_if(|(next, _)| *next == keys) else { break };
            values = row;
        }
        memory.track(&mut bytes, || group.add_spilled(plan, context))?;
        memory.release(bytes);
        Ok(group)
    }
}

/// Returns the 0-based grouping set index stored in the prefix of an encoded group key.
fn grouping_set_index(plan: &HashAggregate, key: &[u8]) -> usize {
    let set = plan.sets.as_ref().and_then(|_| key.first_chunk::<4>());
    set.map_or(0, |set| u32::from_be_bytes(*set) as usize)
}
