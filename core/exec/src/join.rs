//! Joins, row by row. Many hash joins go by [columns] instead; those that do not fit in memory are [sorted].

mod build_side;
pub mod columns;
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

/// The left rows of a join, one by one.
struct Left<'p> {
    operator: Opened<'p>,
    waiting: VecDeque<Row>,
}

impl<'p> Left<'p> {
    fn new(plan: &'p Physical) -> Left<'p> {
        Left { operator: open(plan), waiting: VecDeque::new() }
    }

    /// Sees to it that a left row is under way; `false` when there is none left.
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

    /// As [`Operator::push_top_n`], of the joined rows.
    fn push_top_n(
        &mut self,
        matcher: &Matcher<'_>,
        columns: &[(usize, KeyOrder)],
        wanted: usize,
    ) -> usize {
        // Right rows without a partner come last, whatever is in them.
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

/// A join by equal keys.
pub struct HashJoining<'p> {
    plan: &'p HashJoin,
    left: Left<'p>,
    /// `None` once its rows are in the table.
    right: Option<Input<'p>>,
    table: KeyTable,
    /// The right rows of each key in the table.
    rows: Vec<Rows>,
    /// The number of the key of the left row under way, worked out once: that may take long, or give another one each
    /// time.
    found: Option<usize>,
    /// The same for the left rows that come next.
    found_next: VecDeque<Option<usize>>,
    /// Room for keys.
    key: Vec<u8>,
    keys: Keys,
    matcher: Matcher<'p>,
    /// Of the right rows and their table, as counted.
    bytes: usize,
    /// Where there is no room for them.
    sorted: Option<Box<SortedJoining<'p>>>,
    /// Rows on their way there.
    moving: VecDeque<Row>,
    /// The left side has no more rows; noted only where it is sorted.
    left_is_over: bool,
}

/// The places of right rows with the same key.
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

    /// The next rows where both sides are sorted.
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
    /// Looks for the key of the left row under way, and for those of the rows behind it if they cost nothing.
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
    /// Joins until a batch is ready, or there is no left row any more.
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

/// A join that looks at every pair.
pub struct LoopJoining<'p> {
    left: Left<'p>,
    /// `None` once the matcher has its rows.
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
    /// Joins until a batch is ready, or there is no left row any more.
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
