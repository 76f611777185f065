//! `FOR UPDATE SKIP LOCKED`: locks each row as it is returned, and skips rows that another
//! transaction has locked.
//!
//! With `ORDER BY … LIMIT`, the number of rows to sort is unknown in advance, because any of them
//! may be locked. The input therefore runs as a top-N sort, which reads only the start of an index,
//! and runs again with a larger N if too many of its rows were skipped.

use std::collections::BTreeSet;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::Physical;
use basalt_plan::logical::LockedTable;
use basalt_plan::physical::{TOP_ROWS_MAX, TopN};
use basalt_types::Datum;
use basalt_types::schema::TableDef;

use super::ExecContext;
use super::operator::{ExecNode, Operator, Row, limit_value, offset_value, open};
use crate::{key_encoding, prefetch};

/// The number of locked rows that the first run of the input allows for.
const SPARE_ROWS: u64 = 15;
/// The factor by which each run of the input is larger than the previous one.
const GROWTH_FACTOR: u64 = 8;

/// The operator for `SKIP LOCKED`. It returns one row per call, so that a LIMIT above it does not
/// lock extra rows.
pub struct LockRowsExec<'p> {
    plan: &'p Physical,
    tables: &'p [LockedTable],
    top: Option<&'p TopN>,
    run: Option<InputRun<'p>>,
    /// The input rows of the current batch that have not been locked yet.
    pending: std::vec::IntoIter<Row>,
    /// The primary keys of the rows returned so far, which a later run must not return again. Empty
    /// unless `top` is set.
    returned: BTreeSet<Vec<u8>>,
    /// The number of further rows that the consumer is certain to read.
    expected: usize,
    /// The number of leading rows in `pending` whose locks have been announced.
    announced: usize,
}

/// One execution of the input.
struct InputRun<'p> {
    input: ExecNode<'p>,
    /// The number of rows after which the input may stop, or `None` if it returns all rows.
    limit: Option<u64>,
    received: u64,
}

impl<'p> InputRun<'p> {
    fn new(plan: &'p Physical, limit: Option<u64>) -> InputRun<'p> {
        let (mut input, limit) = (open(plan), limit.filter(|limit| *limit <= TOP_ROWS_MAX));
        if let Some(limit) = limit {
            input.keep_first(&[], limit as usize);
        }
        InputRun { input, limit, received: 0 }
    }
}

impl<'p> LockRowsExec<'p> {
    /// Creates the operator for the input `plan`. `top` is the LIMIT above it, if `plan` may be run
    /// several times.
    pub fn new(
        plan: &'p Physical,
        tables: &'p [LockedTable],
        top: Option<&'p TopN>,
    ) -> LockRowsExec<'p> {
        let (pending, returned) = (Vec::new().into_iter(), BTreeSet::new());
        LockRowsExec { plan, tables, top, run: None, pending, returned, expected: 0, announced: 0 }
    }

    /// Announces the locks on as many pending rows as the consumer is certain to read, so that a
    /// remote reader requests them together.
    fn announce_locks(&mut self, context: &ExecContext<'_>) {
        if self.announced == 0 {
            self.announced = self.expected.min(self.pending.len());
            for row in &self.pending.as_slice()[..self.announced] {
                prefetch::announce(context, |context| lock(self.tables, row, context));
            }
        }
        self.announced = self.announced.saturating_sub(1);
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
        let Some(run) = &mut self.run else {
            self.run = Some(InputRun::new(self.plan, self.first_limit(context)?));
            return Poll::Ready(Ok(true));
        };
        match (ready!(run.input.next(context))?, run.limit) {
            (Some(rows), _) => {
                run.received += rows.len() as u64;
                self.pending = rows.into_iter();
            }
            (None, Some(limit)) if run.received >= limit => {
                *run = InputRun::new(self.plan, Some(limit * GROWTH_FACTOR));
            }
            (None, _) => return Poll::Ready(Ok(false)),
        }
        Poll::Ready(Ok(true))
    }

    /// Returns the encoded primary key of `row` if the input may produce the row again.
    fn repeatable_key(&self, row: &Row, context: &ExecContext<'_>) -> SqlResult<Option<Vec<u8>>> {
        let (Some(_), [locked]) = (self.top, self.tables) else { return Ok(None) };
        let stored = key_values(locked, row, context)?;
        stored.map(|(table, values)| key_encoding::primary_key(table, &values)).transpose()
    }
}

impl Operator for LockRowsExec<'_> {
    fn expect_rows(&mut self, count: usize) {
        self.expected = count;
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        loop {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            self.announce_locks(context);
            let Some(row) = self.pending.next() else {
                if ready!(self.fetch(context))? {
                    continue;
                }
                return Poll::Ready(Ok(None));
            };
            context.slice.charge_rows(1);
            let key = self.repeatable_key(&row, context)?;
            let is_repeated = key.as_ref().is_some_and(|key| self.returned.contains(key));
            if is_repeated || !lock(self.tables, &row, context)? {
                continue;
            }
            if let Some(key) = key {
                context.memory.reserve_key(&key)?;
                self.returned.insert(key);
            }
            self.expected = self.expected.saturating_sub(1);
            return Poll::Ready(Ok(Some(vec![row])));
        }
    }
}

/// Returns the table that stores the part of `row` that `locked` describes, and a row of that table in
/// which at least the primary key is set. Returns `None` if an outer join found no such row.
fn key_values<'t>(
    locked: &'t LockedTable,
    row: &Row,
    context: &ExecContext<'_>,
) -> SqlResult<Option<(&'t TableDef, Row)>> {
    let table = &*locked.table;
    let mut values: Row = locked.key.iter().map(|position| row[*position].clone()).collect();
    if locked.routing.is_none() {
        let key = std::mem::replace(&mut values, vec![Datum::Null; table.columns.len()]);
        table.primary_key.iter().zip(key).for_each(|(at, value)| values[usize::from(*at)] = value);
    }
    if table.primary_key.iter().any(|column| values[usize::from(*column)].is_null()) {
        return Ok(None);
    }
    let Some(routing) = &locked.routing else { return Ok(Some((table, values))) };
    let (leaf, values) = routing.stored_row(&values, &context.eval)?;
    Ok(Some((&routing.leaves[leaf].table, values)))
}

/// Locks the table rows from which `row` was derived. Returns false if another transaction holds a
/// lock on one of them.
fn lock(tables: &[LockedTable], row: &Row, context: &ExecContext<'_>) -> SqlResult<bool> {
    for locked in tables {
        let Some((table, values)) = key_values(locked, row, context)? else { continue };
        let bucket = key_encoding::bucket(table, |column| &values[usize::from(column)])?;
        if !context.reader.try_lock(table, bucket, &key_encoding::primary_key(table, &values)?)? {
            return Ok(false);
        }
    }
    Ok(true)
}
