//! The sort-merge fallback for a hash join whose build side does not fit in memory.
//!
//! Both inputs go into one external sort, ordered by encoded key and then right before left. The
//! right rows of a key are therefore buffered by the time its left rows arrive:
//!
//! ```text
//!   key   side    row
//!   a     right   r1, r4     buffered
//!   a     left    l2, l7     each is joined with r1 and r4
//!   b     right   r2         replaces the buffer
//! ```
//!
//! The right rows of any single key must fit in memory. The output is in key order.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::logical::JoinKind;
use basalt_plan::physical::HashJoin;
use basalt_types::{Datum, SqlType};

use super::matcher::{JoinMatcher, add_unmatched, join_key};
use crate::ExecContext;
use crate::memory::row_bytes;
use crate::operator::{Row, full_batch_rows};
use crate::spill::external_sort::{SortedRows, Sorter};

/// The one-byte sort key of a row whose join key contains a NULL. Such a row matches nothing.
const NULL: u8 = 0;
const NOT_NULL: u8 = 1;

/// A join that sorts both inputs by key, spilling to disk, and merges them.
pub struct SortMergeJoin<'p> {
    plan: &'p HashJoin,
    sorter: Sorter,
    /// The sorted rows, once both inputs have been added.
    sorted: Option<SortedRows>,
    /// The matcher, which holds the right rows of the current key.
    matcher: JoinMatcher<'p>,
    /// The bytes reserved for the right rows in `matcher`.
    bytes: usize,
    /// The encoded join key whose rows are currently being merged.
    key: Datum,
    /// A scratch buffer for encoding keys.
    key_buffer: Vec<u8>,
}

impl<'p> SortMergeJoin<'p> {
    pub fn new(plan: &'p HashJoin) -> SortMergeJoin<'p> {
        basalt_runtime::sometimes!("exec: hash join falls back to sort-merge");
        let condition = plan.condition.as_ref();
        SortMergeJoin {
            plan,
            sorter: Sorter::by_keys([SqlType::Bytea, SqlType::Bool]),
            sorted: None,
            matcher: JoinMatcher::new(plan.kind, condition, plan.left_width, plan.right_width),
            bytes: 0,
            key: Datum::Null,
            key_buffer: Vec::new(),
        }
    }

    /// Adds `row` to the external sort that orders both inputs by join key. `is_left` tells which
    /// input the row came from.
    pub fn add(&mut self, is_left: bool, row: Row, context: &ExecContext<'_>) -> SqlResult<()> {
        let exprs = if is_left { &self.plan.left_keys } else { &self.plan.right_keys };
        let has_key = join_key(exprs, &row, &mut self.key_buffer, context)?;
        let key = match has_key {
            true => [&[NOT_NULL], self.key_buffer.as_slice()].concat(),
            false => vec![NULL],
        };
        let keys = vec![Datum::Bytea(key.into()), Datum::Bool(is_left)];
        self.sorter.add(keys, row, context.memory)
    }

    /// Moves `rows`, which come from the left input if `is_left` is set and otherwise from the
    /// right, into the external sort by join key, and makes room for more.
    pub fn add_all(
        &mut self,
        is_left: bool,
        rows: impl IntoIterator<Item = Row>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        for (count, row) in rows.into_iter().enumerate() {
            if count.is_multiple_of(full_batch_rows()) {
                self.sorter.make_room(context)?;
            }
            context.slice.spend(1)?;
            self.add(is_left, row, context)?;
        }
        self.sorter.make_room(context)
    }

    /// Returns the next batch of joined rows, or `None` at the end. Both inputs must have been
    /// added.
    pub fn poll_next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let joined = ready!(self.fill(context));
        Poll::Ready(self.matcher.take_batch(joined))
    }

    pub fn disk_bytes(&self) -> u64 {
        self.sorter.disk_bytes()
    }

    /// Joins rows until an output batch is ready or the sorted rows are exhausted.
    fn fill(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.matcher.has_capacity() {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            if self.matcher.current.is_none() && !self.next_left(context)? {
                break;
            }
            self.matcher.join(self.matcher.right.len(), |n| n, context)?;
            context.slice.check_steps();
        }
        Poll::Ready(Ok(()))
    }

    /// Advances to the next left row, buffering the right rows of its key. Returns false at the
    /// end. Also returns true, without a left row, if unmatched right rows have filled the output
    /// batch.
    fn next_left(&mut self, context: &ExecContext<'_>) -> SqlResult<bool> {
        if self.sorted.is_none() {
            self.sorted = Some(self.sorter.finish(context)?);
        }
        let Some(sorted) = &mut self.sorted else { return Ok(false) };
        loop {
            context.slice.spend(0)?;
            let Some((mut keys, row)) = sorted.next_row(context)? else {
                self.matcher.clear_right();
                return Ok(false);
            };
            let is_left = keys.pop() == Some(Datum::Bool(true));
            let key = keys.pop().unwrap_or(Datum::Null);
            if key != self.key {
                self.matcher.clear_right();
                context.memory.release(std::mem::take(&mut self.bytes));
                self.key = key;
            }
            let has_key = !matches!(&self.key, Datum::Bytea(key) if key.first() == Some(&NULL));
            if is_left {
                self.matcher.begin(row);
                return Ok(true);
            }
            context.slice.charge_rows(1);
            if self.plan.needs_one_match() && (!has_key || !self.matcher.right.is_empty()) {
                continue;
            }
            if has_key {
                self.bytes += row_bytes(&row);
                self.matcher.add_right(row, context)?;
            } else if self.plan.kind == JoinKind::Full {
                add_unmatched(self.plan.left_width, &row, &mut self.matcher.ready);
                if !self.matcher.has_capacity() {
                    return Ok(true);
                }
            }
        }
    }
}
