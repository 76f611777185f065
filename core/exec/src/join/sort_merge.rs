//! A hash join whose right side does not fit in memory.
//!
//! Both sides are sorted by the bytes of their keys, the right one before the left one. So the right rows of one key are
//! at hand when the left rows with it come:
//!
//! ```text
//!   key   side    row
//!   a     right   r1, r4     kept
//!   a     left    l2, l7     each is joined with r1 and r4
//!   b     right   r2         kept in their place
//! ```
//! The right rows of any one key have to fit in memory. The joined rows come in the order of the keys.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::logical::JoinKind;
use basalt_plan::physical::HashJoin;
use basalt_types::{Datum, SqlType};

use super::matcher::{Matcher, add_unmatched, join_key};
use crate::ExecContext;
use crate::external_sort::{Sorted, Sorter};
use crate::memory::row_bytes;
use crate::operator::{BATCH_ROWS, Row};

/// What the bytes of a key begin with; those that hold a NULL have no others, and equal nothing.
const NULL: u8 = 0;
const NOT_NULL: u8 = 1;

/// See the module.
pub struct SortedJoining<'p> {
    plan: &'p HashJoin,
    sorter: Sorter,
    /// Once all rows are there.
    sorted: Option<Sorted>,
    /// Has the right rows of one key.
    matcher: Matcher<'p>,
    /// Of these, as counted.
    bytes: usize,
    /// That key.
    key: Datum,
    /// Room for keys.
    room: Vec<u8>,
}

impl<'p> SortedJoining<'p> {
    pub fn new(plan: &'p HashJoin) -> SortedJoining<'p> {
        basalt_runtime::sometimes!("exec: both sides of a join are sorted");
        let condition = plan.condition.as_ref();
        SortedJoining {
            plan,
            sorter: Sorter::by_keys([SqlType::Bytea, SqlType::Bool]),
            sorted: None,
            matcher: Matcher::new(plan.kind, condition, plan.left_width, plan.right_width),
            bytes: 0,
            key: Datum::Null,
            room: Vec::new(),
        }
    }

    /// Adds a row of one side.
    pub fn add(&mut self, is_left: bool, row: Row, context: &ExecContext<'_>) -> SqlResult<()> {
        let exprs = if is_left { &self.plan.left_keys } else { &self.plan.right_keys };
        let has_key = join_key(exprs, &row, &mut self.room, context)?;
        let key = match has_key {
            true => [&[NOT_NULL], self.room.as_slice()].concat(),
            false => vec![NULL],
        };
        let keys = vec![Datum::Bytea(key.into()), Datum::Bool(is_left)];
        self.sorter.add(keys, row, context.memory)
    }

    /// Adds rows of one side, which it takes from `rows`; ready when there are none left, and more may be added.
    pub fn poll_add(
        &mut self,
        is_left: bool,
        rows: &mut VecDeque<Row>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        loop {
            ready!(self.sorter.poll_room(context))?;
            for _ in 0..BATCH_ROWS {
                let Some(row) = rows.pop_front() else { return Poll::Ready(Ok(())) };
                self.add(is_left, row, context)?;
                context.slice.look_at(1);
                if context.slice.charge() || context.slice.is_spent() {
                    return Poll::Pending;
                }
            }
        }
    }

    /// The next joined rows, once those of both sides are there.
    pub fn poll_next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let joined = ready!(self.fill(context));
        Poll::Ready(self.matcher.batch(joined))
    }

    pub fn disk_bytes(&self) -> u64 {
        self.sorter.disk_bytes()
    }

    /// Joins until a batch is ready, or there is no row any more.
    fn fill(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.matcher.wants_more() {
            if context.slice.is_spent() {
                return Poll::Pending;
            }
            if self.matcher.joining.is_none() && !ready!(self.next_left(context))? {
                break;
            }
            self.matcher.join(self.matcher.right.len(), |n| n, context)?;
            context.slice.charge();
        }
        Poll::Ready(Ok(()))
    }

    /// Begins with the next left row, with the right rows of its key at hand; false where there is none.
    fn next_left(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<bool>> {
        if self.sorted.is_none() {
            self.sorted = Some(ready!(self.sorter.poll_end(context))?);
        }
        let Some(sorted) = &mut self.sorted else { return Poll::Ready(Ok(false)) };
        loop {
            if context.slice.is_spent() {
                return Poll::Pending;
            }
            let Some((mut keys, row)) = ready!(sorted.poll_next(context))? else {
                self.matcher.forget_right();
                return Poll::Ready(Ok(false));
            };
            let is_left = keys.pop() == Some(Datum::Bool(true));
            let key = keys.pop().unwrap_or(Datum::Null);
            if key != self.key {
                self.matcher.forget_right();
                context.memory.give(std::mem::take(&mut self.bytes));
                self.key = key;
            }
            let has_key = !matches!(&self.key, Datum::Bytea(key) if key.first() == Some(&NULL));
            if is_left {
                self.matcher.begin(row);
                return Poll::Ready(Ok(true));
            }
            context.slice.look_at(1);
            if self.plan.needs_one_match() && (!has_key || !self.matcher.right.is_empty()) {
                continue;
            }
            if has_key {
                self.bytes += row_bytes(&row);
                self.matcher.add_right(row, context)?;
            } else if self.plan.kind == JoinKind::Full {
                add_unmatched(self.plan.left_width, &row, &mut self.matcher.ready);
                if !self.matcher.wants_more() {
                    return Poll::Ready(Ok(true));
                }
            }
        }
    }
}
