//! Row-at-a-time hash joins and nested loop joins.
//!
//! The right input is the build side and the left input is the probe side. Submodules provide a
//! vectorized hash join, and a sort-merge fallback for a build side that does not fit in memory.

mod build_side;
mod matcher;
mod sort_merge;
pub mod vectorized;

use std::collections::VecDeque;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::Physical;
use basalt_plan::logical::JoinKind;
use basalt_plan::physical::{HashJoin, NestedLoop};
use basalt_types::{Datum, KeyOrder};

use super::ExecContext;
use super::apply::{leading_left_columns, left_rows_for};
use super::operator::{BATCH_ROWS, ExecNode, Operator, Row, RowInput, open};
use crate::hash_table::{KeyBatch, KeyTable};
use crate::vectorized_plan::{BatchOutput, VECTORIZED_ROWS_MIN};
use matcher::{JoinMatcher, join_key};
use sort_merge::SortMergeJoin;
use vectorized::VectorizedHashJoin;

/// The probe (left) input of a join, consumed one row at a time.
struct ProbeInput<'p> {
    plan: &'p Physical,
    operator: ExecNode<'p>,
    pending: VecDeque<Row>,
    /// The estimated number of joined rows.
    joined_rows: f64,
    /// Whether the join's consumer is expected to stop early.
    may_stop: bool,
}

impl<'p> ProbeInput<'p> {
    fn new(plan: &'p Physical, joined_rows: f64) -> ProbeInput<'p> {
        let (operator, pending) = (open(plan), VecDeque::new());
        ProbeInput { plan, operator, pending, joined_rows, may_stop: false }
    }

    /// Returns whether the rows that `matcher` has joined should be returned before another batch
    /// is read, because they may be enough for the consumer.
    fn should_pause(&self, matcher: &JoinMatcher<'_>) -> bool {
        self.may_stop
            && self.pending.is_empty()
            && matcher.current.is_none()
            && !matcher.ready.is_empty()
    }

    /// Tells the left input that the consumer will probably stop after `count` joined rows.
    fn start_small(&mut self, count: usize) {
        self.may_stop |= count < BATCH_ROWS;
        self.operator.start_small(left_rows_for(count, self.plan, self.joined_rows));
    }

    /// Passes the next left input row to `matcher`, unless it is still joining the previous one.
    /// Returns true if `matcher` has a row to join, and false if the left input is exhausted.
    fn feed(
        &mut self,
        matcher: &mut JoinMatcher<'_>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<bool>> {
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        if matcher.current.is_none() {
            match ready!(self.row(context))? {
                Some(row) => matcher.begin(row),
                None => return Poll::Ready(Ok(false)),
            }
        }
        Poll::Ready(Ok(true))
    }

    /// Tells the left input that only the first `wanted` joined rows in the order of `columns` are
    /// needed, passing on the leading sort columns that it supplies. Returns how many of them the
    /// input can use to skip rows. None are passed on for a full join, whose result would change.
    fn push_top_n(
        &mut self,
        matcher: &JoinMatcher<'_>,
        columns: &[(usize, KeyOrder)],
        wanted: usize,
    ) -> usize {
        // A full join emits unmatched right rows last, so skipping left rows would change its
        // result.
        let columns = if matcher.kind == JoinKind::Full { &[] } else { columns };
        let columns = leading_left_columns(columns, matcher.left_width);
        let wanted = left_rows_for(wanted, self.plan, self.joined_rows);
        let usable = self.operator.push_top_n(columns, wanted);
        self.may_stop |= usable > 0;
        usable
    }

    fn row(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Row>>> {
        if self.pending.is_empty() {
            match ready!(self.operator.next(context))? {
                Some(batch) => self.pending.extend(batch),
                None => return Poll::Ready(Ok(None)),
            }
        }
        Poll::Ready(Ok(self.pending.pop_front()))
    }
}

/// The operator for joins with equality keys. It joins one row at a time, unless its inputs are
/// large and all its rows are needed.
pub struct HashJoinExec<'p> {
    plan: &'p HashJoin,
    left: ProbeInput<'p>,
    /// The build input, or `None` once it has been consumed.
    right: Option<RowInput<'p>>,
    table: KeyTable,
    /// The build rows for each key id in `table`.
    rows: Vec<BuildRows>,
    /// The hash table id of the current left row's join key, which locates the matching build rows,
    /// or `None` if there are none. It is cached because the key may be expensive or volatile and
    /// must be evaluated only once.
    key_id: Option<usize>,
    /// The results of hash table lookups done in advance for the following left rows, in row order.
    /// `None` means that the row has no match.
    next_key_ids: VecDeque<Option<usize>>,
    /// A scratch buffer for encoding keys.
    key: Vec<u8>,
    keys: KeyBatch,
    matcher: JoinMatcher<'p>,
    /// The bytes reserved for the build rows and the hash table.
    bytes: usize,
    /// The sort-merge fallback, once the build side has exceeded the memory budget.
    sort_merge: Option<Box<SortMergeJoin<'p>>>,
    /// The build rows that still have to be moved into the sort-merge fallback.
    to_spill: VecDeque<Row>,
    /// Whether the left input is exhausted. Only tracked for the sort-merge fallback.
    left_done: bool,
    is_started: bool,
    /// The join that runs in place of this one.
    vectorized: Option<Box<VectorizedHashJoin<'p>>>,
}

/// The indexes of the build rows that share a key.
enum BuildRows {
    One(usize),
    Several(Vec<usize>),
}

impl BuildRows {
    fn add(&mut self, row: usize) {
        match self {
            BuildRows::One(first) => *self = BuildRows::Several(vec![*first, row]),
            BuildRows::Several(rows) => rows.push(row),
        }
    }

    fn as_slice(&self) -> &[usize] {
        match self {
            BuildRows::One(row) => std::slice::from_ref(row),
            BuildRows::Several(rows) => rows,
        }
    }
}

impl<'p> HashJoinExec<'p> {
    pub fn new(plan: &'p HashJoin) -> HashJoinExec<'p> {
        let condition = plan.condition.as_ref();
        HashJoinExec {
            left: ProbeInput::new(&plan.left, plan.rows),
            right: Some(RowInput::new(open(&plan.right))),
            table: KeyTable::default(),
            rows: Vec::new(),
            key_id: None,
            next_key_ids: VecDeque::new(),
            key: Vec::new(),
            keys: KeyBatch::default(),
            matcher: JoinMatcher::new(plan.kind, condition, plan.left_width, plan.right_width),
            bytes: 0,
            sort_merge: None,
            to_spill: VecDeque::new(),
            left_done: false,
            is_started: false,
            vectorized: None,
            plan,
        }
    }

    /// Opens the vectorized form of the join, if there is one and it pays.
    fn vectorize(&self) -> Option<VectorizedHashJoin<'p>> {
        let HashJoin { left, right, .. } = self.plan;
        let is_large =
            [left, right].iter().any(|side| side.estimated_rows() >= VECTORIZED_ROWS_MIN);
        if self.left.may_stop
            || !is_large && !basalt_runtime::buggify!("exec: a small join is vectorized")
        {
            return None;
        }
        VectorizedHashJoin::open(self.plan)
    }

    fn build(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while let Some(right) = &mut self.right {
            if self.sort_merge.is_none() && context.memory.should_spill(self.bytes) {
                self.sort_merge = Some(Box::new(SortMergeJoin::new(self.plan)));
                self.to_spill = std::mem::take(&mut self.matcher.right).into();
                (self.table, self.rows) = (KeyTable::default(), Vec::new());
            }
            if let Some(sort_merge) = &mut self.sort_merge {
                ready!(sort_merge.poll_add(false, &mut self.to_spill, context))?;
                context.memory.release(std::mem::take(&mut self.bytes));
            }
            let (table, rows, key) = (&mut self.table, &mut self.rows, &mut self.key);
            let has_more = ready!(right.consume_batch(context, |row| {
                if let Some(sort_merge) = &mut self.sort_merge {
                    return sort_merge.add(false, row, context);
                }
                let has_key = join_key(&self.plan.right_keys, &row, key, context)?;
                if self.plan.needs_one_match() && (!has_key || table.find(key).is_some()) {
                    return Ok(());
                }
                let memory = context.memory;
                if has_key {
                    memory
                        .track(&mut self.bytes, || memory.overcommit(|| memory.reserve_key(key)))?;
                    let (number, at) = (table.insert(key), self.matcher.right.len());
                    match rows.get_mut(number) {
                        Some(rows) => rows.add(at),
                        None => rows.push(BuildRows::One(at)),
                    }
                }
                let add = || memory.overcommit(|| self.matcher.add_right(row, context));
                memory.track(&mut self.bytes, add)
            }))?;
            if !has_more {
                self.right = None;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the next batch of a hash join that has fallen back to sort-merge, or `None` at the
    /// end. First feeds all remaining rows of `left` to `sort_merge`, and sets `left_done` once
    /// that is complete.
    fn next_sort_merge(
        sort_merge: &mut SortMergeJoin<'_>,
        left: &mut ProbeInput<'_>,
        left_done: &mut bool,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<Vec<Row>>>> {
        while !*left_done {
            ready!(sort_merge.poll_add(true, &mut left.pending, context))?;
            match ready!(left.operator.next(context))? {
                Some(batch) => left.pending.extend(batch),
                None => *left_done = true,
            }
        }
        sort_merge.poll_next(context)
    }
}

impl HashJoinExec<'_> {
    /// Looks up the current left row's join key in the hash table and queues the result in
    /// `next_key_ids`. If the keys are plain columns, does the same for the rest of the left batch,
    /// because batched probes are faster.
    fn probe_keys(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        let exprs = &self.plan.left_keys;
        let are_columns = exprs.iter().all(|expr| matches!(expr, Expr::Column { .. }));
        let lookahead = self.left.pending.iter().take(if are_columns { usize::MAX } else { 0 });
        self.keys.clear();
        for row in self.matcher.current.iter().map(|current| &current.row).chain(lookahead) {
            let has_key = join_key(exprs, row, &mut self.key, context)?;
            self.keys.push(if has_key { &self.key } else { &[] });
        }
        self.next_key_ids.extend(self.table.find_all(&self.keys));
        Ok(())
    }
}

impl HashJoinExec<'_> {
    /// Joins rows until an output batch is ready or the left input is exhausted.
    fn fill(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.matcher.has_capacity() && !self.left.should_pause(&self.matcher) {
            if !ready!(self.left.feed(&mut self.matcher, context))? {
                self.matcher.finish();
                break;
            }
            if self.matcher.current.as_ref().is_some_and(|current| current.next == 0) {
                if self.next_key_ids.is_empty() {
                    self.probe_keys(context)?;
                }
                self.key_id = self.next_key_ids.pop_front().flatten();
            }
            let candidates = self.key_id.map_or(&[][..], |found| self.rows[found].as_slice());
            self.matcher.join(candidates.len(), |n| candidates[n], context)?;
            context.slice.check_steps();
        }
        Poll::Ready(Ok(()))
    }
}

impl Operator for HashJoinExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if !std::mem::replace(&mut self.is_started, true) && context.hosted.is_none() {
            self.vectorized = self.vectorize().map(Box::new);
        }
        while let Some(join) = self.vectorized.as_deref_mut() {
            let width = join.width();
            let joined = join.next_with(context, |batch, _| batch.to_rows(width));
            match ready!(joined)? {
                None => return Poll::Ready(Ok(None)),
                Some(BatchOutput::Batch(rows) | BatchOutput::Rows(rows)) if !rows.is_empty() => {
                    return Poll::Ready(Ok(Some(rows)));
                }
                Some(_) => {}
            }
        }
        ready!(self.build(context))?;
        if let Some(sort_merge) = &mut self.sort_merge {
            return Self::next_sort_merge(sort_merge, &mut self.left, &mut self.left_done, context);
        }
        if self.matcher.may_skip_left(context) {
            return Poll::Ready(Ok(None));
        }
        let joined = ready!(self.fill(context));
        Poll::Ready(self.matcher.take_batch(joined))
    }

    fn disk_bytes(&self) -> u64 {
        match self.vectorized.as_deref() {
            Some(join) => join.disk_bytes(),
            None => self.sort_merge.as_ref().map_or(0, |sort_merge| sort_merge.disk_bytes()),
        }
    }

    fn start_small(&mut self, count: usize) {
        self.left.start_small(count);
    }

    fn push_top_n(&mut self, columns: &[(usize, KeyOrder)], wanted: usize) -> usize {
        self.left.push_top_n(&self.matcher, columns, wanted)
    }

    fn narrow_range(&mut self, values: &[Datum], excludes_equal: bool) {
        self.left.operator.narrow_range(values, excludes_equal);
    }
}

/// The nested loop join operator. It materializes the right input and tests every pair of rows.
pub struct NestedLoopJoinExec<'p> {
    left: ProbeInput<'p>,
    /// The right input, or `None` once it has been materialized in `matcher`.
    right: Option<RowInput<'p>>,
    matcher: JoinMatcher<'p>,
}

impl<'p> NestedLoopJoinExec<'p> {
    pub fn new(plan: &'p NestedLoop) -> NestedLoopJoinExec<'p> {
        let condition = plan.condition.as_ref();
        NestedLoopJoinExec {
            left: ProbeInput::new(&plan.left, plan.rows),
            right: Some(RowInput::new(open(&plan.right))),
            matcher: JoinMatcher::new(plan.kind, condition, plan.left_width, plan.right_width),
        }
    }

    fn build(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        let Some(right) = &mut self.right else { return Poll::Ready(Ok(())) };
        ready!(right.drain(context, |row| self.matcher.add_right(row, context)))?;
        self.right = None;
        Poll::Ready(Ok(()))
    }
}

impl NestedLoopJoinExec<'_> {
    /// Joins rows until an output batch is ready or the left input is exhausted.
    fn fill(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.matcher.has_capacity() && !self.left.should_pause(&self.matcher) {
            if !ready!(self.left.feed(&mut self.matcher, context))? {
                self.matcher.finish();
                break;
            }
            self.matcher.join(self.matcher.right.len(), |n| n, context)?;
        }
        Poll::Ready(Ok(()))
    }
}

impl Operator for NestedLoopJoinExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        ready!(self.build(context))?;
        if self.matcher.may_skip_left(context) {
            return Poll::Ready(Ok(None));
        }
        let joined = ready!(self.fill(context));
        Poll::Ready(self.matcher.take_batch(joined))
    }

    fn start_small(&mut self, count: usize) {
        self.left.start_small(count);
    }

    fn push_top_n(&mut self, columns: &[(usize, KeyOrder)], wanted: usize) -> usize {
        self.left.push_top_n(&self.matcher, columns, wanted)
    }

    fn narrow_range(&mut self, values: &[Datum], excludes_equal: bool) {
        self.left.operator.narrow_range(values, excludes_equal);
    }
}
