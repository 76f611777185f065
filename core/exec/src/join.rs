//! Row-at-a-time hash joins and nested loop joins.
//!
//! The right input is the build side and the left input is the probe side. Submodules provide a
//! vectorized hash join, and a sort-merge fallback for a build side that does not fit in memory.

mod build_side;
pub mod vectorized;
mod matcher;
mod sort_merge;

use std::collections::VecDeque;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::Physical;
use basalt_plan::logical::JoinKind;
use basalt_plan::physical::{HashJoin, NestedLoop};
use basalt_types::{Datum, KeyOrder};

use super::ExecContext;
use super::apply::leading_left_columns;
use super::operator::{Input, Opened, Operator, Row, open};
use crate::hash_table::{KeyTable, Keys};
use matcher::{Matcher, join_key};
use sort_merge::SortedJoining;

/// The probe (left) input of a join, consumed one row at a time.
struct Left<'p> {
    operator: Opened<'p>,
    waiting: VecDeque<Row>,
}

impl<'p> Left<'p> {
    fn new(plan: &'p Physical) -> Left<'p> {
        Left { operator: open(plan), waiting: VecDeque::new() }
    }

    /// Ensures that `matcher` has a current left row. Returns false if the left input is exhausted.
    fn feed(
        &mut self,
        matcher: &mut Matcher<'_>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<bool>> {
        if context.slice.is_spent() {
            return Poll::Pending;
        }
        if matcher.joining.is_none() {
            match ready!(self.row(context))? {
                Some(row) => matcher.begin(row),
                None => return Poll::Ready(Ok(false)),
            }
        }
        Poll::Ready(Ok(true))
    }

    /// Forwards [`Operator::push_top_n`] for the leading sort columns that come from the left
    /// input.
    fn push_top_n(
        &mut self,
        matcher: &Matcher<'_>,
        columns: &[(usize, KeyOrder)],
        wanted: usize,
    ) -> usize {
        // A full join emits unmatched right rows last, so skipping left rows would change its
        // result.
        let columns = if matcher.kind == JoinKind::Full { &[] } else { columns };
        self.operator.push_top_n(leading_left_columns(columns, matcher.left_width), wanted)
    }

    fn row(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Row>>> {
        if self.waiting.is_empty() {
            match ready!(self.operator.next(context))? {
                Some(batch) => self.waiting.extend(batch),
                None => return Poll::Ready(Ok(None)),
            }
        }
        Poll::Ready(Ok(self.waiting.pop_front()))
    }
}

/// The row-at-a-time hash join operator, for joins with equality keys.
pub struct HashJoining<'p> {
    plan: &'p HashJoin,
    left: Left<'p>,
    /// The build input, or `None` once it has been consumed.
    right: Option<Input<'p>>,
    table: KeyTable,
    /// The build rows for each key id in `table`.
    rows: Vec<Rows>,
    /// The key id of the current left row, or `None` if it has no match. The key is evaluated only
    /// once, because it may be expensive or volatile.
    found: Option<usize>,
    /// The key ids looked up in advance for the following left rows.
    found_next: VecDeque<Option<usize>>,
    /// A scratch buffer for encoding keys.
    key: Vec<u8>,
    keys: Keys,
    matcher: Matcher<'p>,
    /// The bytes reserved for the build rows and the hash table.
    bytes: usize,
    /// The sort-merge fallback, once the build side has exceeded the memory budget.
    sorted: Option<Box<SortedJoining<'p>>>,
    /// The build rows that still have to be moved into the sort-merge fallback.
    moving: VecDeque<Row>,
    /// Whether the left input is exhausted. Only tracked for the sort-merge fallback.
    left_is_over: bool,
}

/// The indexes of the build rows that share a key.
enum Rows {
    One(usize),
    Several(Vec<usize>),
}

impl Rows {
    fn add(&mut self, row: usize) {
        match self {
            Rows::One(first) => *self = Rows::Several(vec![*first, row]),
            Rows::Several(rows) => rows.push(row),
        }
    }

    fn as_slice(&self) -> &[usize] {
        match self {
            Rows::One(row) => std::slice::from_ref(row),
            Rows::Several(rows) => rows,
        }
    }
}

impl<'p> HashJoining<'p> {
    pub fn new(plan: &'p HashJoin) -> HashJoining<'p> {
        let condition = plan.condition.as_ref();
        HashJoining {
            left: Left::new(&plan.left),
            right: Some(Input::new(open(&plan.right))),
            table: KeyTable::default(),
            rows: Vec::new(),
            found: None,
            found_next: VecDeque::new(),
            key: Vec::new(),
            keys: Keys::default(),
            matcher: Matcher::new(plan.kind, condition, plan.left_width, plan.right_width),
            bytes: 0,
            sorted: None,
            moving: VecDeque::new(),
            left_is_over: false,
            plan,
        }
    }

    fn build(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while let Some(right) = &mut self.right {
            if self.sorted.is_none() && context.memory.is_short(self.bytes) {
                self.sorted = Some(Box::new(SortedJoining::new(self.plan)));
                self.moving = std::mem::take(&mut self.matcher.right).into();
                (self.table, self.rows) = (KeyTable::default(), Vec::new());
            }
            if let Some(sorted) = &mut self.sorted {
                ready!(sorted.poll_add(false, &mut self.moving, context))?;
                context.memory.give(std::mem::take(&mut self.bytes));
            }
            let (table, rows, key) = (&mut self.table, &mut self.rows, &mut self.key);
            let has_more = ready!(right.take_some(context, |row| {
                if let Some(sorted) = &mut self.sorted {
                    return sorted.add(false, row, context);
                }
                let has_key = join_key(&self.plan.right_keys, &row, key, context)?;
                if self.plan.needs_one_match() && (!has_key || table.find(key).is_some()) {
                    return Ok(());
                }
                let memory = context.memory;
                if has_key {
                    memory
                        .measured(&mut self.bytes, || memory.overcommit(|| memory.take_key(key)))?;
                    let (number, at) = (table.insert(key), self.matcher.right.len());
                    match rows.get_mut(number) {
                        Some(rows) => rows.add(at),
                        None => rows.push(Rows::One(at)),
                    }
                }
                let add = || memory.overcommit(|| self.matcher.add_right(row, context));
                memory.measured(&mut self.bytes, add)
            }))?;
            if !has_more {
                self.right = None;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Feeds the remaining left rows to the sort-merge fallback and returns its next batch.
    fn next_sorted(
        sorted: &mut SortedJoining<'_>,
        left: &mut Left<'_>,
        left_is_over: &mut bool,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<Vec<Row>>>> {
        while !*left_is_over {
            ready!(sorted.poll_add(true, &mut left.waiting, context))?;
            match ready!(left.operator.next(context))? {
                Some(batch) => left.waiting.extend(batch),
                None => *left_is_over = true,
            }
        }
        sorted.poll_next(context)
    }
}

impl HashJoining<'_> {
    /// Looks up the key of the current left row. If the keys are plain columns, also looks up the
    /// rest of the left batch, because batched probes are faster.
    fn look_up(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        let exprs = &self.plan.left_keys;
        let are_columns = exprs.iter().all(|expr| matches!(expr, Expr::Column { .. }));
        let behind = self.left.waiting.iter().take(if are_columns { usize::MAX } else { 0 });
        self.keys.clear();
        for row in self.matcher.joining.iter().map(|joining| &joining.row).chain(behind) {
            let has_key = join_key(exprs, row, &mut self.key, context)?;
            self.keys.push(if has_key { &self.key } else { &[] });
        }
        self.found_next.extend(self.table.find_all(&self.keys));
        Ok(())
    }
}

impl HashJoining<'_> {
    /// Joins rows until an output batch is ready or the left input is exhausted.
    fn fill(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.matcher.wants_more() {
            if !ready!(self.left.feed(&mut self.matcher, context))? {
                self.matcher.finish();
                break;
            }
            if self.matcher.joining.as_ref().is_some_and(|joining| joining.next == 0) {
                if self.found_next.is_empty() {
                    self.look_up(context)?;
                }
                self.found = self.found_next.pop_front().flatten();
            }
            let candidates = self.found.map_or(&[][..], |found| self.rows[found].as_slice());
            self.matcher.join(candidates.len(), |n| candidates[n], context)?;
            context.slice.charge();
        }
        Poll::Ready(Ok(()))
    }
}

impl Operator for HashJoining<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        ready!(self.build(context))?;
        if let Some(sorted) = &mut self.sorted {
            return Self::next_sorted(sorted, &mut self.left, &mut self.left_is_over, context);
        }
        let joined = ready!(self.fill(context));
        Poll::Ready(self.matcher.batch(joined))
    }

    fn disk_bytes(&self) -> u64 {
        self.sorted.as_ref().map_or(0, |sorted| sorted.disk_bytes())
    }

    fn push_top_n(&mut self, columns: &[(usize, KeyOrder)], wanted: usize) -> usize {
        self.left.push_top_n(&self.matcher, columns, wanted)
    }

    fn narrow_range(&mut self, values: &[Datum], excludes_equal: bool) {
        self.left.operator.narrow_range(values, excludes_equal);
    }
}

/// The nested loop join operator. It materializes the right input and tests every pair of rows.
pub struct LoopJoining<'p> {
    left: Left<'p>,
    /// The right input, or `None` once it has been materialized in `matcher`.
    right: Option<Input<'p>>,
    matcher: Matcher<'p>,
}

impl<'p> LoopJoining<'p> {
    pub fn new(plan: &'p NestedLoop) -> LoopJoining<'p> {
        let condition = plan.condition.as_ref();
        LoopJoining {
            left: Left::new(&plan.left),
            right: Some(Input::new(open(&plan.right))),
            matcher: Matcher::new(plan.kind, condition, plan.left_width, plan.right_width),
        }
    }

    fn build(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        let Some(right) = &mut self.right else { return Poll::Ready(Ok(())) };
        ready!(right.drain(context, |row| self.matcher.add_right(row, context)))?;
        self.right = None;
        Poll::Ready(Ok(()))
    }
}

impl LoopJoining<'_> {
    /// Joins rows until an output batch is ready or the left input is exhausted.
    fn fill(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.matcher.wants_more() {
            if !ready!(self.left.feed(&mut self.matcher, context))? {
                self.matcher.finish();
                break;
            }
            self.matcher.join(self.matcher.right.len(), |n| n, context)?;
        }
        Poll::Ready(Ok(()))
    }
}

impl Operator for LoopJoining<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        ready!(self.build(context))?;
        let joined = ready!(self.fill(context));
        Poll::Ready(self.matcher.batch(joined))
    }

    fn push_top_n(&mut self, columns: &[(usize, KeyOrder)], wanted: usize) -> usize {
        self.left.push_top_n(&self.matcher, columns, wanted)
    }

    fn narrow_range(&mut self, values: &[Datum], excludes_equal: bool) {
        self.left.operator.narrow_range(values, excludes_equal);
    }
}
