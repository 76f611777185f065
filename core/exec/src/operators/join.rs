//! Row-at-a-time hash joins and nested loop joins.
//!
//! The right input is the build side and the left input is the probe side. Submodules provide a
//! vectorized hash join, and a sort-merge fallback for a build side that does not fit in memory.

mod build_side;
mod matcher;
mod sort_merge;
pub mod vectorized;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::Physical;
use basalt_plan::logical::{JoinKind, SortKey};
use basalt_plan::physical::{HashJoin, NestedLoop};

use super::hash_table::{KeyBatch, KeyTable};
use super::row_input::RowInput;
use super::vectorized_plan::is_large_input;
use crate::ExecContext;
use crate::Memory;
use crate::open::open;
use crate::operator::{BatchOutput, ExecNode, Operator, Row, full_batch_rows, left_rows_for};
use crate::spill::external_sort::{SortedRows, Sorter, with_keys};
use matcher::{JoinMatcher, defers_right, join_key, reads_left_first};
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
        self.may_stop |= count < full_batch_rows();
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

    fn require_order(&mut self, order: &[SortKey]) {
        self.may_stop = true;
        self.operator.require_order(order);
    }

    /// Reads ahead, and returns whether there is another row.
    fn has_row(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<bool>> {
        while self.pending.is_empty() {
            let Some(batch) = ready!(self.operator.next(context))? else { break };
            self.pending.extend(batch);
        }
        Poll::Ready(Ok(!self.pending.is_empty()))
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
    /// Whether the left input is exhausted. Only tracked before the build and for the sort-merge
    /// fallback.
    left_done: bool,
    is_started: bool,
    /// The join that runs in place of this one.
    vectorized: Option<Box<VectorizedHashJoin<'p>>>,
    /// The order of the left rows that the consumer relies on.
    order: Vec<SortKey>,
    /// The sort that restores that order after the sort-merge fallback.
    resort: Option<Box<Resort>>,
    /// The place of the finished table between calls, if other executions share it.
    kept: Option<TableSlot>,
    /// Whether the operator has started to build a table that it could share.
    is_building: bool,
}

enum Resort {
    Collect(Sorter),
    Emit(SortedRows),
}

/// The [hash tables](HashJoin::keeps_table) that the executions of one subplan share.
#[derive(Default)]
pub struct KeptTables {
    /// The tables by the address of their plan node. Nothing depends on the order of the addresses.
    slots: RefCell<BTreeMap<usize, TableSlot>>,
}

type TableSlot = Rc<RefCell<Option<KeptTable>>>;

struct KeptTable {
    table: KeyTable,
    rows: Vec<BuildRows>,
    right: Vec<Row>,
    _memory: Memory,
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
            left_done: false,
            is_started: false,
            vectorized: None,
            order: Vec::new(),
            resort: None,
            kept: None,
            is_building: false,
            plan,
        }
    }

    /// Creates the operator for the `pending` rows of a running `left` input and all that follow
    /// them. It keeps their `order`.
    pub fn resume(
        plan: &'p HashJoin,
        left: ExecNode<'p>,
        pending: VecDeque<Row>,
        order: Vec<SortKey>,
    ) -> HashJoinExec<'p> {
        let mut join = HashJoinExec::new(plan);
        (join.left.operator, join.left.pending, join.left.may_stop) = (left, pending, true);
        join.order = order;
        join
    }

    /// Borrows the shared hash table from its slot, or returns it there.
    fn swap_kept_table(&mut self) {
        if let Some(slot) = &self.kept
            && let Some(kept) = &mut *slot.borrow_mut()
        {
            std::mem::swap(&mut self.table, &mut kept.table);
            std::mem::swap(&mut self.rows, &mut kept.rows);
            std::mem::swap(&mut self.matcher.right, &mut kept.right);
        }
    }

    /// Takes the table of an earlier execution of the subplan, or else builds it.
    fn take_or_build(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        // The subplans of a procedural statement can see its writes.
        let is_kept = self.plan.keeps_table && self.right.is_some() && context.procedural.is_none();
        let Some(tables) = context.kept_tables.filter(|_| is_kept) else {
            return self.build(context);
        };
        let slot = tables
            .slots
            .borrow_mut()
            .entry(std::ptr::from_ref(self.plan).addr())
            .or_default()
            .clone();
        if !self.is_building && slot.borrow().is_some() {
            (self.right, self.kept) = (None, Some(slot));
            self.swap_kept_table();
            return Poll::Ready(Ok(()));
        }
        // The reads wait, because interleaved executions would otherwise all start to build.
        self.is_building = true;
        ready!(self.build(&ExecContext { interleaving: None, ..*context }))?;
        if self.sort_merge.is_none() && slot.borrow().is_none() {
            // The statement's account is reset after each execution of the subplan.
            let memory = Memory::new(context.memory.limit(), context.memory.budget());
            memory.transfer_from(context.memory, std::mem::take(&mut self.bytes));
            let (table, rows, right) = Default::default();
            slot.replace(Some(KeptTable { table, rows, right, _memory: memory }));
            self.kept = Some(slot);
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the next batch of a join that has fallen back to sort-merge, in the required order.
    fn next_spilled(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let HashJoinExec { sort_merge: Some(join), left, left_done, order, resort, .. } = self
        else {
            unreachable!("the join has spilled");
        };
        if order.is_empty() {
            return Self::next_sort_merge(join, left, left_done, context);
        }
        let resort = &mut **resort
            .get_or_insert_with(|| Box::new(Resort::Collect(Sorter::new(order, None))));
        loop {
            match resort {
                Resort::Collect(sorter) => {
                    sorter.make_room(context)?;
                    let Some(rows) = ready!(Self::next_sort_merge(join, left, left_done, context))?
                    else {
                        *resort = Resort::Emit(sorter.finish(context)?);
                        continue;
                    };
                    for row in rows {
                        let (keys, row) = with_keys(row, order, context)?;
                        sorter.add(keys, row, context.memory)?;
                    }
                }
                Resort::Emit(rows) => {
                    let batch = rows.next_batch(context)?;
                    return Poll::Ready(Ok((!batch.is_empty()).then_some(batch)));
                }
            }
        }
    }

    /// Opens the vectorized form of the join, if there is one and it pays.
    fn vectorize(&self) -> Option<VectorizedHashJoin<'p>> {
        let HashJoin { left, right, .. } = self.plan;
        if self.left.may_stop || !is_large_input(left) && !is_large_input(right) {
            return None;
        }
        VectorizedHashJoin::open(self.plan)
    }

    fn build(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while let Some(right) = &mut self.right {
            if self.sort_merge.is_none() && context.memory.should_spill(self.bytes) {
                self.sort_merge = Some(Box::new(SortMergeJoin::new(self.plan)));
                (self.table, self.rows) = (KeyTable::default(), Vec::new());
            }
            if let Some(sort_merge) = &mut self.sort_merge {
                sort_merge.add_all(false, std::mem::take(&mut self.matcher.right), context)?;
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
            sort_merge.add_all(true, left.pending.drain(..), context)?;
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

    /// Implements [`Operator::next`] while the operator holds its hash table.
    fn next_joined(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if !std::mem::replace(&mut self.is_started, true) && context.procedural.is_none() {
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
        if self.right.is_some() && reads_left_first(self.plan, context) {
            self.left_done = self.left_done || !ready!(self.left.has_row(context))?;
            if self.left_done {
                return Poll::Ready(Ok(None));
            }
        }
        ready!(self.take_or_build(context))?;
        if self.sort_merge.is_some() {
            return self.next_spilled(context);
        }
        if self.matcher.may_skip_left(context) {
            return Poll::Ready(Ok(None));
        }
        let joined = ready!(self.fill(context));
        Poll::Ready(self.matcher.take_batch(joined))
    }
}

impl Operator for HashJoinExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        self.swap_kept_table();
        let batch = self.next_joined(context);
        self.swap_kept_table();
        batch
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

    fn require_order(&mut self, order: &[SortKey]) {
        self.left.require_order(order);
        self.order = order.to_vec();
    }
}

/// The nested loop join operator. It materializes the right input and tests every pair of rows.
pub struct NestedLoopJoinExec<'p> {
    kind: JoinKind,
    left: ProbeInput<'p>,
    /// The right input, or `None` once it has been materialized in `matcher`.
    right: Option<RowInput<'p>>,
    matcher: JoinMatcher<'p>,
}

impl<'p> NestedLoopJoinExec<'p> {
    pub fn new(plan: &'p NestedLoop) -> NestedLoopJoinExec<'p> {
        let condition = plan.condition.as_ref();
        NestedLoopJoinExec {
            kind: plan.kind,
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
        if let Some(right) = self.right.as_ref().filter(|_| context.procedural.is_some())
            && defers_right(self.kind, right.operator.plan())
            && !ready!(self.left.has_row(context))?
        {
            return Poll::Ready(Ok(None));
        }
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

    fn require_order(&mut self, order: &[SortKey]) {
        self.left.require_order(order);
    }
}
