//! GROUP BY, of more groups than there is memory for.
//!
//! When memory gets short no more groups are begun. Rows of those that are there are still added to them; the others are
//! sorted by the key of their group, and make one group after the other in the end:
//!
//! ```text
//!   row of a group in memory ─► added to it ─────────────────────────────────┐
//!   row of another group ─────► sorted, on the disk if need be ─► its group ─┴─► in the order of the keys
//! ```
//! Groups may grow all the same, as those of `array_agg` do. Then what they are so far is sorted with the rows, before
//! them, and from then on there is no group in memory but the one whose rows come. That one has to fit, but for the
//! arguments of an aggregate with DISTINCT, which are [told apart](crate::exec::firsts) on the disk as well.

use std::collections::btree_map;
use std::iter::Peekable;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult};
use basalt_plan::physical::HashAggregate;
use basalt_types::{Datum, SqlType};

use super::groups::{Group, Groups, HEAD, Pieces, counted_group};
use crate::ExecContext;
use crate::external_sort::{Keyed, Sorted, Sorter};
use crate::memory::{HeldBytes, row_bytes};
use crate::operator::{BATCH_BYTES, BATCH_ROWS, Row};

/// Groups in memory may grow by this part before they are sorted, too.
const GROWTH: usize = 8;

/// Rows of groups that are not in memory, and groups that were.
pub struct Later {
    by_key: Sorter,
    /// Bytes that the groups in memory may have.
    bytes_max: usize,
    /// The groups in memory are on their way here.
    takes_all: bool,
    /// The next one of them, with its key.
    moving: Option<(Datum, Pieces)>,
}

impl Later {
    /// For the rows of other groups than those in memory, which have so many bytes.
    pub fn new(bytes: usize) -> Later {
        basalt_runtime::sometimes!("exec: groups wait for the end of the rows");
        let by_key = Sorter::by_keys([SqlType::Bytea]);
        Later { by_key, bytes_max: bytes + bytes / GROWTH, takes_all: false, moving: None }
    }

    /// Keeps a row for a group with these values as its keys.
    pub fn add_row(
        &mut self,
        key: &[u8],
        values: impl Iterator<Item = Datum>,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let mut kept: Row = values.collect();
        kept.reserve_exact(row.len() + 1);
        kept.extend_from_slice(row);
        // It is no piece of a group.
        kept.push(Datum::Null);
        self.by_key.add(vec![Datum::Bytea(key.into())], kept, context.memory)
    }

    /// Ready when more rows may be taken; `bytes` is what the groups in memory have.
    pub fn poll_room(
        &mut self,
        plan: &HashAggregate,
        groups: &mut Groups,
        bytes: &mut usize,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        if *bytes > self.bytes_max {
            basalt_runtime::sometimes!("exec: groups that grow are sorted");
            self.takes_all = true;
        }
        loop {
            ready!(self.by_key.poll_room(context))?;
            if !self.takes_all {
                return Poll::Ready(Ok(()));
            }
            if context.slice.is_spent() {
                return Poll::Pending;
            }
            context.slice.look_at(1);
            if let Some((key, pieces)) = &mut self.moving {
                match pieces.next() {
                    Some(piece) => self.by_key.add(vec![key.clone()], piece, context.memory)?,
                    None => self.moving = None,
                }
            } else if let Some((key, group)) = groups.pop_first() {
                self.moving = Some((Datum::Bytea(key.into()), group.into_pieces(plan)?));
            } else {
                self.takes_all = false;
                *groups = Groups::default();
                context.memory.give(std::mem::take(bytes));
            }
        }
    }

    /// All groups, once no more rows come; those in memory have so many bytes.
    pub fn poll_end(
        &mut self,
        groups: &mut Groups,
        bytes: usize,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Merging>> {
        let sorted = ready!(self.by_key.poll_end(context))?;
        let Groups { order, all, .. } = std::mem::take(groups);
        let mut held = HeldBytes::default();
        held.add(bytes, order.len());
        Poll::Ready(Ok(Merging {
            order: order.into_iter().peekable(),
            all,
            held,
            sorted,
            next: None,
            is_over: false,
            current: None,
            ready: Vec::new(),
            ready_bytes: 0,
            args: Row::new(),
        }))
    }

    pub fn disk_bytes(&self) -> u64 {
        self.by_key.disk_bytes()
    }
}

/// Gives the groups in memory and those whose rows were sorted, in the order of their keys. None is among both.
pub struct Merging {
    order: Peekable<btree_map::IntoIter<Vec<u8>, usize>>,
    all: Vec<Option<Group>>,
    /// Of the groups in memory.
    held: HeldBytes,
    sorted: Sorted,
    /// The next one of the sorted rows.
    next: Option<Keyed>,
    is_over: bool,
    current: Option<Current>,
    ready: Vec<Row>,
    ready_bytes: usize,
    /// Room for arguments.
    args: Row,
}

/// The group whose rows come.
struct Current {
    key: Datum,
    group: Group,
    /// Bytes that it takes.
    bytes: usize,
    /// How many came since there was room for more.
    rows: usize,
}

impl Merging {
    pub fn disk_bytes(&self) -> u64 {
        self.sorted.disk_bytes()
    }

    /// The next groups; none behind the last.
    pub fn poll_batch(
        &mut self,
        plan: &HashAggregate,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Vec<Row>>> {
        while self.ready.len() < BATCH_ROWS && self.ready_bytes < BATCH_BYTES {
            let Some(group) = ready!(self.poll_group(plan, context))? else { break };
            let row = group.finish(plan)?;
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
            if context.slice.is_spent() {
                return Poll::Pending;
            }
            if self.next.is_none() && !self.is_over {
                self.next = ready!(self.sorted.poll_next(context))?;
                self.is_over = self.next.is_none();
            }
            context.slice.look_at(1);
            let key = self.next.as_ref().and_then(|(keys, _)| keys.first());
            if let Some(current) = &mut self.current
                && Some(&current.key) != key
            {
                ready!(current.poll(context, |group| group.poll_rest(plan, context)))?;
                context.memory.give(current.bytes);
                return Poll::Ready(Ok(self.current.take().map(|current| current.group)));
            }
            let is_before = |(other, _): &(Vec<u8>, usize)| match key {
                Some(Datum::Bytea(key)) => other.as_slice() < &**key,
                _ => true,
            };
            if self.current.is_none() && self.order.peek().is_some_and(is_before) {
                let number = self.order.next().map_or(0, |(_, number)| number);
                self.held.release(1, context.memory);
                return Poll::Ready(Ok(self.all[number].take()));
            }
            if let Some(current) = &mut self.current
                && current.rows >= BATCH_ROWS
            {
                ready!(current.poll(context, |group| group.poll_room(context)))?;
                current.rows = 0;
            }
            let Some((keys, row)) = self.next.take() else { return Poll::Ready(Ok(None)) };
            self.add(plan, keys, row, context)?;
            context.slice.charge();
        }
    }

    /// Adds a sorted row to its group.
    fn add(
        &mut self,
        plan: &HashAggregate,
        mut keys: Row,
        mut values: Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let (mut bytes, last) = (0, values.pop());
        let current = match &mut self.current {
            Some(current) => current,
            None => {
                let Some(Datum::Bytea(key)) = keys.pop() else {
                    return Err(SqlError::internal("rows of a group without a key"));
                };
                let set = set_of(plan, &key);
                let begin = || match last {
                    Some(Datum::Int4(HEAD)) => {
                        Group::begin(plan, set, &key, std::mem::take(&mut values), context)
                    }
                    _ => {
                        let keys = values[..plan.keys.len()].iter().cloned();
                        counted_group(plan, set, &key, keys, context)
                    }
                };
                let group = context.memory.measured(&mut bytes, begin)?;
                self.current.insert(Current { key: Datum::Bytea(key), group, bytes, rows: 0 })
            }
        };
        let Current { group, bytes, rows, .. } = current;
        *rows += 1;
        context.memory.measured(bytes, || match last {
            Some(Datum::Int4(HEAD)) => Ok(()),
            Some(Datum::Int4(last)) => group.add_piece(plan, last, values, context),
            _ => {
                let row = values.split_off(plan.keys.len());
                group.add(plan, &mut self.args, &row, context)
            }
        })
    }
}

impl Current {
    /// Polls its group, and counts what that keeps or gives back.
    fn poll<T>(&mut self, context: &ExecContext<'_>, poll: impl FnOnce(&mut Group) -> T) -> T {
        context.memory.measured(&mut self.bytes, || poll(&mut self.group))
    }
}

/// The number of the set in the key of a group.
fn set_of(plan: &HashAggregate, key: &[u8]) -> usize {
    let set = plan.sets.as_ref().and_then(|_| key.first_chunk::<4>());
    set.map_or(0, |set| u32::from_be_bytes(*set) as usize)
}
