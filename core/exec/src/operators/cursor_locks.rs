//! Row locking in a [lazy](basalt_plan::procedural::LazyPlan) query, which locks rows as they are
//! fetched.
//!
//! The *candidates* are read from the query's snapshot without locks. Each fetch locks the next
//! ones, and compares them with their latest versions:
//!
//! | the row | action, as in PostgreSQL |
//! |---|---|
//! | is unchanged | It is returned. |
//! | was changed by the cursor's own transaction | It is skipped. |
//! | was changed by another transaction | Its new version is returned if it still qualifies. |
//!
//! The last case arises only at `READ COMMITTED`. Any other statement would restart, but a cursor
//! has already returned rows. It instead reads the candidates again, with the commits of other
//! transactions and without the later writes of its own.
//!
//! A row is stored under its primary key, so a change of that key looks like a deletion and an
//! insertion. If a row is gone, the cursor therefore also takes the rows that have appeared under
//! new keys, as a restarted statement does.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::codec::Writer;
use basalt_base::{SqlError, SqlResult, SqlState, Wire};
use basalt_plan::logical::LockedTable;
use basalt_plan::{Physical, Plan, Prepared};
use basalt_types::Datum;

use super::lock_rows::lock_delegated;
use crate::memory::row_bytes;
use crate::open::open_with_limit;
use crate::operator::{ExecNode, Operator, Row, eval_exprs, full_batch_rows};
use crate::{ExecContext, Memory, ReturningSink};

/// Below a limit, the candidates are read again up to this multiple of those that have been passed,
/// counting [`SPARE_ROWS`] more.
const GROWTH_FACTOR: u64 = 8;
const SPARE_ROWS: u64 = 16;
/// The number of versions of one row after which a fetch fails.
const VERSIONS_MAX: usize = 100;

/// A hash of the primary keys of the locked tables in a candidate.
type RowKeys = u128;

/// The operator for [`Physical::LockRows`] in [`LockPhase::Fetch`].
///
/// [`LockPhase::Fetch`]: basalt_plan::physical::LockPhase::Fetch
pub struct CursorLocksExec<'p> {
    /// The input. The operator applies its topmost projections and filters to each candidate
    /// itself, so that they are evaluated again only for a row that has changed.
    plan: &'p Physical,
    tables: &'p [LockedTable],
    /// Whether those projections and filters are volatile.
    is_volatile: bool,
    /// The source of the candidates, or `None` at its end.
    source: Option<ExecNode<'p>>,
    /// The positions of the primary keys in a candidate, or `None` if it does not have them.
    key_columns: Option<Vec<usize>>,
    /// The candidates that have been read and not passed, whose memory is reserved.
    candidates: VecDeque<Row>,
    /// The number of candidates that have been passed, and the keys of all that have been read.
    passed: u64,
    known: BTreeSet<RowKeys>,
    /// The keys of the candidates that have come from `newer` instead of `source`.
    added: BTreeSet<RowKeys>,
    newer: Option<NewerRows>,
    /// The number of times that the next candidate has been replaced.
    versions: usize,
    /// The number of further rows that the consumer is certain to read.
    expected: usize,
    is_below_limit: bool,
}

/// The result of reading the candidates again.
struct NewerRows {
    /// The rows. One that has replaced a candidate is empty.
    rows: Vec<Row>,
    /// The positions of the other `rows`.
    by_keys: BTreeMap<RowKeys, VecDeque<usize>>,
    /// Whether the rows with unknown keys have become candidates.
    has_merged: bool,
    _memory: Memory,
}

impl<'p> CursorLocksExec<'p> {
    /// Creates the operator that locks the `tables` of the rows of `plan`.
    pub fn new(plan: &'p Physical, tables: &'p [LockedTable]) -> CursorLocksExec<'p> {
        let keys = tables.iter().flat_map(|locked| {
            let key = locked.table.declared_key().iter();
            key.filter_map(move |column| locked.positions[usize::from(*column)])
        });
        CursorLocksExec {
            plan,
            tables,
            is_volatile: is_volatile(plan),
            source: Some(open_with_limit(plan.below_projections(), true)),
            key_columns: keys.map(|at| candidate_column(plan, at)).collect(),
            candidates: VecDeque::new(),
            passed: 0,
            known: BTreeSet::new(),
            added: BTreeSet::new(),
            newer: None,
            versions: 0,
            expected: 0,
            is_below_limit: false,
        }
    }

    fn keys_of(&self, candidate: &[Datum]) -> RowKeys {
        let mut encoded = Writer::new();
        for at in self.key_columns.iter().flatten() {
            candidate[*at].write(&mut encoded);
        }
        xxhash_rust::xxh3::xxh3_128(encoded.as_slice())
    }

    /// Reads from the source until there are `count` candidates, or to its end.
    fn read_candidates(&mut self, count: usize, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.candidates.len() < count {
            let Some(source) = &mut self.source else { break };
            let Some(rows) = ready!(source.next(context))? else {
                self.source = None;
                break;
            };
            for row in rows {
                let keys = self.keys_of(&row);
                if !self.added.contains(&keys) {
                    context.memory.reserve(row_bytes(&row) + 2 * size_of::<RowKeys>())?;
                    self.known.insert(keys);
                    self.candidates.push_back(row);
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Removes the next `count` candidates.
    fn pass(&mut self, count: usize, context: &ExecContext<'_>) {
        context.memory.release(self.candidates.drain(..count).map(|row| row_bytes(&row)).sum());
        self.passed += count as u64;
        self.versions = 0;
    }

    /// Locks the next `count` candidates, and returns the qualifying rows before the first that has
    /// changed. If the very next one has, replaces it instead.
    fn lock_next(&mut self, count: usize, context: &ExecContext<'_>) -> SqlResult<Vec<Row>> {
        let (mut rows, mut positions) = (Vec::new(), Vec::new());
        for (at, candidate) in self.candidates.iter().take(count).enumerate() {
            if let Some(row) = compute(self.plan, candidate, context)? {
                rows.push(row);
                positions.push(at);
            }
        }
        context.slice.charge_rows(count);
        let statuses = lock_delegated(&rows, self.tables, context)?;
        let changed = statuses.iter().position(|status| *status == Datum::Bool(false));
        match changed.map_or(count, |at| positions[at]) {
            0 => self.replace_next(&rows[..1], context)?,
            unchanged => self.pass(unchanged, context),
        }
        let locked = rows.into_iter().zip(statuses).take(changed.unwrap_or(count));
        Ok(locked.filter(|(_, status)| !status.is_null()).map(|(row, _)| row).collect())
    }

    /// Replaces the next candidate with a newer version, or passes it if it no longer qualifies.
    /// `computed` is its row of the input.
    fn replace_next(&mut self, computed: &[Row], context: &ExecContext<'_>) -> SqlResult<()> {
        basalt_runtime::sometimes!("cursor: reads the new version of a changed row");
        let limit = self.is_below_limit.then(|| (self.passed + SPARE_ROWS) * GROWTH_FACTOR);
        // One reading usually serves all rows that a transaction has changed.
        let mut newer = match self.newer.take().filter(|_| self.versions == 0) {
            Some(newer) => newer,
            None => self.read_newer(limit, context)?,
        };
        let keys = self.keys_of(&self.candidates[0]);
        if let Some(at) = newer.by_keys.get_mut(&keys).and_then(VecDeque::pop_front) {
            context.memory.reserve_row(&newer.rows[at])?;
            context.memory.release(row_bytes(&self.candidates[0]));
            self.candidates[0] = std::mem::take(&mut newer.rows[at]);
            self.versions += 1;
        } else {
            self.pass(1, context);
            if !newer.has_merged && self.is_gone(computed, context)? {
                let count = limit.map_or(usize::MAX, |limit| 2 * limit as usize);
                context.drive(|context| self.read_candidates(count, context))?;
                self.merge_new_rows(&newer.rows, context)?;
                newer.has_merged = true;
            }
        }
        self.newer = Some(newer);
        Ok(())
    }

    /// Reads the candidates again, or only the first `limit` of them.
    ///
    /// # Errors
    /// `40001` if that would repeat a side effect, or if the next candidate keeps changing.
    fn read_newer(&self, limit: Option<u64>, context: &ExecContext<'_>) -> SqlResult<NewerRows> {
        let sql_runner = context.sql_runner()?;
        let query = sql_runner.statement();
        let lazy = query.procedural.as_ref().and_then(|plan| plan.lazy);
        if !lazy.is_some_and(|lazy| lazy.has_repeatable_candidates)
            || self.key_columns.is_none()
            || self.versions >= VERSIONS_MAX
        {
            let message = "could not serialize access due to concurrent update";
            return Err(SqlError::new(SqlState::SerializationFailure, message));
        }
        let mut source = self.plan.below_projections().clone();
        if let Some(limit) = limit {
            source = source.first_rows(limit);
        }
        let query = Prepared { plan: Plan::Query(source), ..Prepared::clone(query) };
        let query = Arc::new(query.into_procedural(sql_runner.command_id()?));
        let (mut rows, memory) = (Vec::new(), context.memory.reserve_separately(0)?);
        let mut sink = ReturningSink { rows: &mut rows, memory: &memory };
        sql_runner.run(&query, context.eval.params, &mut sink)?;
        let mut by_keys = BTreeMap::<_, VecDeque<_>>::new();
        for (at, row) in rows.iter().enumerate() {
            by_keys.entry(self.keys_of(row)).or_default().push_back(at);
            sql_runner.charge(1)?;
        }
        Ok(NewerRows { rows, by_keys, has_merged: false, _memory: memory })
    }

    /// Returns whether a primary key of the `computed` row no longer exists.
    fn is_gone(&self, computed: &[Row], context: &ExecContext<'_>) -> SqlResult<bool> {
        let mut tables = self.tables.to_vec();
        tables.retain(|locked| locked.table.has_primary_key());
        // With only its key to compare, a row is unchanged if it still exists.
        for locked in tables.iter_mut().filter(|locked| locked.routing.is_none()) {
            for (column, position) in (0..).zip(&mut locked.positions) {
                position.take_if(|_| !locked.table.primary_key.contains(&column));
            }
        }
        Ok(lock_delegated(computed, &tables, context)? == [Datum::Bool(false)])
    }

    /// Adds the rows of `newer` whose keys are unknown. Each precedes the candidate that follows it
    /// in the query's order.
    fn merge_new_rows(&mut self, newer: &[Row], context: &ExecContext<'_>) -> SqlResult<()> {
        let (sql_runner, mut positions) = (context.sql_runner()?, BTreeMap::new());
        for (at, row) in self.candidates.iter().enumerate() {
            positions.entry(self.keys_of(row)).or_insert(at);
            sql_runner.charge(1)?;
        }
        let (mut additions, mut recent) = (BTreeMap::<usize, Vec<&Row>>::new(), Vec::new());
        for row in newer.iter().filter(|row| !row.is_empty()) {
            let keys = self.keys_of(row);
            match positions.get(&keys) {
                Some(at) if !recent.is_empty() => {
                    additions.entry(*at).or_default().append(&mut recent)
                }
                None if !self.known.contains(&keys) => recent.push(row),
                _ => {}
            }
            sql_runner.charge(1)?;
        }
        // Otherwise the last new rows may follow candidates that have not been read.
        if self.source.is_none() {
            additions.insert(self.candidates.len(), recent);
        }
        let mut old = std::mem::take(&mut self.candidates).into_iter();
        for at in 0..=old.len() {
            for row in additions.remove(&at).into_iter().flatten() {
                context.memory.reserve_row(row)?;
                let keys = self.keys_of(row);
                self.known.insert(keys);
                self.added.insert(keys);
                self.candidates.push_back(row.clone());
            }
            self.candidates.extend(old.next());
            sql_runner.charge(1)?;
        }
        Ok(())
    }
}

impl Operator for CursorLocksExec<'_> {
    fn expect_rows(&mut self, count: usize) {
        self.expected = count;
    }

    fn start_small(&mut self, _: usize) {
        self.is_below_limit = true;
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        loop {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            // A function may change the rows that follow its own.
            let count =
                if self.is_volatile { 1 } else { self.expected.clamp(1, full_batch_rows()) };
            ready!(self.read_candidates(count, context))?;
            if self.candidates.is_empty() {
                return Poll::Ready(Ok(None));
            }
            let rows = self.lock_next(count.min(self.candidates.len()), context)?;
            if let (Some(last), Some(procedural)) = (rows.last(), context.procedural) {
                procedural.record_locked_row(self.tables, last);
                self.expected = self.expected.saturating_sub(rows.len());
                return Poll::Ready(Ok(Some(rows)));
            }
        }
    }
}

/// Applies the topmost projections and filters of `plan` to `candidate`. Returns `None` if a filter
/// rejects it.
fn compute(plan: &Physical, candidate: &Row, context: &ExecContext<'_>) -> SqlResult<Option<Row>> {
    match plan {
        Physical::Project { input, exprs } => compute(input, candidate, context)?
            .map(|row| eval_exprs(exprs.iter(), &row, context))
            .transpose(),
        Physical::Filter { input, condition } => match compute(input, candidate, context)? {
            Some(row) => Ok(condition.eval_condition(&row, &context.eval)?.then_some(row)),
            None => Ok(None),
        },
        _ => Ok(Some(candidate.clone())),
    }
}

/// Returns whether the topmost projections and filters of `plan` are volatile.
fn is_volatile(plan: &Physical) -> bool {
    match plan {
        Physical::Project { input, exprs } => {
            exprs.iter().any(|expr| expr.is_volatile()) || is_volatile(input)
        }
        Physical::Filter { input, condition } => condition.is_volatile() || is_volatile(input),
        _ => false,
    }
}

/// Returns the column of a candidate that `plan` outputs as its column `at`, if there is one.
fn candidate_column(plan: &Physical, at: usize) -> Option<usize> {
    match plan {
        Physical::Project { input, exprs } => candidate_column(input, exprs[at].column_position()?),
        Physical::Filter { input, .. } => candidate_column(input, at),
        _ => Some(at),
    }
}
