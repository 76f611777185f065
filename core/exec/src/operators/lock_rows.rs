//! Row locking: locks the table rows from which each input row is derived, in the input's order.
//!
//! The operator locks no more rows than its consumer reads. With `SKIP LOCKED` and
//! `ORDER BY … LIMIT`, the number of rows to sort is unknown in advance, because any of them may be
//! locked. The input therefore runs as a top-N sort, which reads only the start of an index, and
//! runs again with a larger N if too many of its rows were skipped.
//!
//! In a procedural statement or a [cursor](super::cursor_locks), the rows
//! come from an internal statement that has ended. Another one locks them, and checks that they
//! have not changed in between.

use std::collections::BTreeSet;
use std::task::{Poll, ready};

use basalt_base::{BucketId, SqlError, SqlResult};
use basalt_plan::logical::{LockedTable, OwnChanges};
use basalt_plan::physical::{LockPhase, TOP_ROWS_MAX, TopN};
use basalt_plan::{Physical, RowLock, TableAccess, WaitPolicy, layout_of};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, RowRef};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::ExecContext;
use crate::key_encoding;
use crate::open::open_with_limit;
use crate::operator::{ExecNode, Operator, Row, limit_value, offset_value};
use crate::remote::prefetch;

/// The number of locked rows that the first run of the input allows for.
const SPARE_ROWS: u64 = 15;
/// The factor by which each run of the input is larger than the previous one.
const GROWTH_FACTOR: u64 = 8;

/// The operator for [`Physical::LockRows`].
pub struct LockRowsExec<'p> {
    plan: &'p Physical,
    tables: &'p [LockedTable],
    top: Option<&'p TopN>,
    phase: LockPhase,
    run: Option<InputRun<'p>>,
    /// The input rows of the current batch that have not been locked yet.
    pending: std::vec::IntoIter<Row>,
    /// The primary keys of the rows tried so far, which a later run must not return again. Empty
    /// unless `top` is set.
    tried: BTreeSet<Vec<u8>>,
    /// The number of further rows that the consumer is certain to read.
    expected: usize,
    /// The argument of [`Operator::start_small`], if it was called.
    probable: Option<usize>,
}

/// One execution of the input.
struct InputRun<'p> {
    input: ExecNode<'p>,
    /// The number of rows after which the input may stop, or `None` if it returns all rows.
    limit: Option<u64>,
    received: u64,
}

impl<'p> LockRowsExec<'p> {
    /// Creates the operator for the input `plan`. `top` is the LIMIT above it, if `plan` may be run
    /// several times.
    pub fn new(
        plan: &'p Physical,
        tables: &'p [LockedTable],
        top: Option<&'p TopN>,
        phase: LockPhase,
    ) -> LockRowsExec<'p> {
        let (pending, tried) = (Vec::new().into_iter(), BTreeSet::new());
        LockRowsExec {
            plan,
            tables,
            top,
            phase,
            run: None,
            pending,
            tried,
            expected: 0,
            probable: None,
        }
    }

    fn start_run(&mut self, limit: Option<u64>) {
        let mut input = open_with_limit(self.plan, self.expected < usize::MAX);
        let limit = limit.filter(|limit| *limit <= TOP_ROWS_MAX);
        input.expect_rows(self.expected);
        // A later run needs more rows than the first one had.
        if let Some(count) = self.probable.take() {
            input.start_small(count);
        }
        if let Some(limit) = limit {
            input.keep_first(limit as usize);
        }
        self.run = Some(InputRun { input, limit, received: 0 });
    }

    /// Returns the row limit for the first run of the input.
    fn first_limit(&self, context: &ExecContext<'_>) -> SqlResult<Option<u64>> {
        let Some(top) = self.top else { return Ok(None) };
        let limit = limit_value(Some(&top.limit), context)?;
        let offset = offset_value(top.offset.as_ref(), context)?;
        Ok(Some(limit.saturating_add(offset).saturating_add(SPARE_ROWS)))
    }

    /// Refills `pending`, or starts a larger run if the current one has reached its limit. Returns
    /// false at the end of the input.
    fn fetch(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<bool>> {
        if self.run.is_none() {
            if let Some(functions) = context.eval.catalog
                && self.tables.iter().any(LockedTable::skips_rows)
            {
                functions.record_claim(None);
            }
            self.start_run(self.first_limit(context)?);
        }
        let run = self.run.as_mut().expect("the input was started");
        match (ready!(run.input.next(context))?, run.limit) {
            (Some(rows), _) => {
                run.received += rows.len() as u64;
                self.pending = rows.into_iter();
            }
            (None, Some(limit)) if run.received >= limit => {
                self.start_run(Some(limit * GROWTH_FACTOR));
            }
            (None, _) => return Poll::Ready(Ok(false)),
        }
        Poll::Ready(Ok(true))
    }

    /// Takes the pending rows that the consumer is certain to read, except those of an earlier run.
    fn take_needed(&mut self, context: &ExecContext<'_>) -> SqlResult<Vec<Row>> {
        let mut needed = Vec::new();
        for _ in 0..self.expected.max(1) {
            let Some(row) = self.pending.next() else { break };
            context.slice.charge_rows(1);
            if self.top.is_some()
                && let Some(StoredRow { key, .. }) = StoredRow::of(&self.tables[0], &row, context)?
            {
                context.memory.reserve_key(&key)?;
                if !self.tried.insert(key) {
                    continue;
                }
            }
            if !self.is_changed_by_cte(&row, context)? {
                needed.push(row);
            }
        }
        Ok(needed)
    }

    /// Returns whether `row` must be omitted because a data-modifying CTE has changed it.
    fn is_changed_by_cte(&self, row: &Row, context: &ExecContext<'_>) -> SqlResult<bool> {
        for locked in self.tables.iter().filter(|locked| locked.own_changes == OwnChanges::All) {
            if let Some(StoredRow { table, bucket, key, .. }) = StoredRow::of(locked, row, context)?
                && context.cte_rows.changed_rows().borrow().contains(&(table.id, (bucket, key)))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Locks the table rows of `row`, and returns the status that [`LockPhase::Recheck`] describes.
    fn lock(&self, row: &Row, context: &ExecContext<'_>) -> SqlResult<Option<bool>> {
        let mut are_current = true;
        for locked in self.tables {
            let Some(stored) = StoredRow::of(locked, row, context)? else { continue };
            let (StoredRow { table, bucket, key, .. }, locking) = (&stored, locked.locking);
            if locked.skips_rows()
                && context.eval.catalog.is_some_and(|functions| !functions.may_claim(stored.hash()))
            {
                return Ok(None);
            }
            if let OwnChanges::After(command_id) = locked.own_changes
                && context.reader.is_written_after(table, *bucket, key, command_id)?
            {
                return Ok(None);
            }
            let is_current = match self.phase {
                LockPhase::Recheck => stored.is_current(locked, false, context)?,
                LockPhase::RecheckKeys => {
                    stored.is_current(locked, locking.mode == RowLock::KeyShare, context)?
                }
                LockPhase::Direct | LockPhase::Delegate | LockPhase::Fetch => Some(true),
            };
            are_current &= is_current == Some(true);
            // A changed row is locked too, so that it cannot change again before the restart.
            if locking.wait == WaitPolicy::Skip && is_current != Some(true)
                || is_current.is_some() && !context.reader.lock_row(table, *bucket, key, locking)?
            {
                return Ok(None);
            }
        }
        Ok(Some(are_current))
    }

    fn lock_batch(&self, rows: Vec<Row>, context: &ExecContext<'_>) -> SqlResult<Vec<Row>> {
        for row in &rows {
            prefetch::announce(context, |context| self.lock(row, context));
        }
        let mut output = Vec::with_capacity(rows.len());
        for row in rows {
            let status = self.lock(&row, context)?;
            if let Some(functions) = context.eval.catalog.filter(|_| status.is_some()) {
                for locked in self.tables.iter().filter(|locked| locked.skips_rows()) {
                    let stored = StoredRow::of(locked, &row, context)?;
                    functions.record_claim(stored.map(|stored| stored.hash()));
                }
            }
            if self.phase != LockPhase::Direct {
                output.push(vec![status.map_or(Datum::Null, Datum::Bool)]);
            } else if status.is_some() {
                output.push(row);
            }
        }
        Ok(output)
    }

    /// Locks `rows` with an internal statement, and returns those that it has not skipped.
    ///
    /// # Errors
    /// [`SqlError::statement_outdated`] if a row has changed since it was read. The locks are kept.
    fn delegate(&self, rows: Vec<Row>, context: &ExecContext<'_>) -> SqlResult<Vec<Row>> {
        let statuses = lock_delegated(&rows, self.tables, context)?;
        if statuses.contains(&Datum::Bool(false)) {
            return Err(SqlError::statement_outdated());
        }
        let locked = rows.into_iter().zip(statuses).filter(|(_, status)| !status.is_null());
        Ok(locked.map(|(row, _)| row).collect())
    }
}

/// Locks the `tables` of `rows`, which earlier statements have read, and returns the
/// [status](LockPhase::Recheck) of each row.
pub(crate) fn lock_delegated(
    rows: &[Row],
    tables: &[LockedTable],
    context: &ExecContext<'_>,
) -> SqlResult<Vec<Datum>> {
    let waits_for_key = |locked: &LockedTable| {
        (locked.locking.mode, locked.locking.wait) == (RowLock::KeyShare, WaitPolicy::Wait)
    };
    let (tables, mut statuses) = (&delegated_tables(tables, context)?, Vec::new());
    if tables.iter().any(waits_for_key) {
        // `FOR KEY SHARE` ignores updates of other columns. If it has to wait for a row,
        // however, PostgreSQL returns the version that it finds afterward.
        let mut eager = tables.clone();
        for locked in eager.iter_mut().filter(|locked| waits_for_key(locked)) {
            locked.locking.wait = WaitPolicy::Skip;
        }
        for row in rows.chunks(1) {
            let mut status = recheck(row, &eager, LockPhase::RecheckKeys, context)?;
            if status.contains(&Datum::Null) {
                status = recheck(row, tables, LockPhase::Recheck, context)?;
            }
            statuses.extend(status);
        }
    } else {
        statuses = recheck(rows, tables, LockPhase::RecheckKeys, context)?;
    }
    Ok(statuses)
}

/// Returns `tables` as the internal statement of [`lock_delegated`] must lock them.
fn delegated_tables(
    tables: &[LockedTable],
    context: &ExecContext<'_>,
) -> SqlResult<Vec<LockedTable>> {
    let (sql_runner, mut tables) = (context.sql_runner()?, tables.to_vec());
    let plan = sql_runner.statement().procedural.as_ref();
    for locked in &mut tables {
        // The statement's own writes reach the transaction at times that must not matter.
        let is_target = plan.is_some_and(|plan| plan.table(locked.table.id).is_some());
        locked.own_changes = match locked.own_changes {
            own if own == OwnChanges::Ignored || is_target => OwnChanges::Ignored,
            _ => sql_runner.command_id()?.map_or(OwnChanges::Ignored, OwnChanges::After),
        };
    }
    Ok(tables)
}

/// Locks `rows` with an internal statement in `phase`, and returns the status of each.
fn recheck(
    rows: &[Row],
    tables: &[LockedTable],
    phase: LockPhase,
    context: &ExecContext<'_>,
) -> SqlResult<Vec<Datum>> {
    let mut access = TableAccess::default();
    for locked in tables {
        access.add_lock(locked.locking.mode);
        for row in rows {
            if let Some(stored) = StoredRow::of(locked, row, context)? {
                access.read(stored.table.id);
            }
        }
    }
    if access.relations.reads.is_empty() {
        return Ok(vec![Datum::Bool(true); rows.len()]);
    }
    let statuses =
        context.reader.run_query(Physical::recheck(rows, tables, phase), access)?.concat();
    assert_eq!(statuses.len(), rows.len(), "each row has a lock status");
    Ok(statuses)
}

impl Operator for LockRowsExec<'_> {
    fn expect_rows(&mut self, count: usize) {
        self.expected = count;
    }

    fn start_small(&mut self, count: usize) {
        self.probable = Some(count);
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        loop {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            if self.pending.len() == 0 && !ready!(self.fetch(context))? {
                return Poll::Ready(Ok(None));
            }
            let rows = self.take_needed(context)?;
            let rows = match self.phase {
                LockPhase::Delegate => self.delegate(rows, context)?,
                _ => self.lock_batch(rows, context)?,
            };
            if !rows.is_empty() {
                self.expected = self.expected.saturating_sub(rows.len());
                return Poll::Ready(Ok(Some(rows)));
            }
        }
    }
}

/// The row of a table or partition from which an input row is derived.
struct StoredRow<'p> {
    table: &'p TableDef,
    bucket: BucketId,
    key: Vec<u8>,
    /// The row's values, with NULL for the columns that the input lacks.
    values: Row,
}

impl<'p> StoredRow<'p> {
    /// Returns the part of `row` that `locked` describes, or `None` if an outer join found no
    /// match.
    fn of(
        locked: &'p LockedTable,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<StoredRow<'p>>> {
        let mut table = &*locked.table;
        let value = |position: &Option<usize>| position.map_or(Datum::Null, |at| row[at].clone());
        let mut values: Row = locked.positions.iter().map(value).collect();
        if values[usize::from(table.primary_key[0])].is_null() {
            return Ok(None);
        }
        if let Some(routing) = &locked.routing {
            let (leaf, stored) = routing.stored_row(&values, &context.eval)?;
            (table, values) = (&routing.leaves[leaf].table, stored);
        }
        let bucket = key_encoding::bucket(table, |column| &values[usize::from(column)])?;
        let key = key_encoding::primary_key(table, &values)?;
        Ok(Some(StoredRow { table, bucket, key, values }))
    }

    /// Returns the hash by which a replay recognizes the row.
    fn hash(&self) -> u64 {
        xxh3_64_with_seed(&self.key, self.table.id.0.into())
    }

    /// Reads the row again, and returns whether the columns that `locked` lists are unchanged, or
    /// only those of unique keys if `keys_only` is set. Returns `None` if the row was deleted.
    fn is_current(
        &self,
        locked: &LockedTable,
        keys_only: bool,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<bool>> {
        let StoredRow { table, bucket, key, values } = self;
        let found = match locked.locking.wait {
            WaitPolicy::Skip => context.reader.get_unvalidated(table, *bucket, key)?,
            WaitPolicy::Wait | WaitPolicy::Fail => context.reader.get(table, *bucket, key)?,
        };
        let Some(found) = found else { return Ok(None) };
        let is_key = |at: usize| {
            let unique = table.indexes.iter().filter(|index| index.unique);
            unique.flat_map(|index| &index.columns).any(|key| usize::from(key.column) == at)
        };
        // Compare encodings, because equal values can differ, as 1.0 and 1.00 do.
        let (layout, mut current, mut read) = (layout_of(table), Vec::new(), Vec::new());
        let mut row = RowRef::new(&layout, &found)?.datums()?;
        layout.encode(&row, &mut current)?;
        for (at, column) in table.columns.iter().enumerate() {
            let is_known = locked.routing.is_some() || locked.positions[at].is_some();
            if !column.hidden && is_known && (!keys_only || is_key(at)) {
                row[at] = values[at].clone();
            }
        }
        layout.encode(&row, &mut read)?;
        Ok(Some(read == current))
    }
}
