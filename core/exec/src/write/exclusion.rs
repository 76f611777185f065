//! Execution of the steps that enforce [exclusion constraints](basalt_plan::exclusion) and
//! deferrable keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::{BucketId, SqlError, SqlResult};
use basalt_expr::{EvalContext, partition_hash};
use basalt_plan::exclusion::{ExclusionAction, ExclusionPlan};
use basalt_plan::{Physical, RowLock};
use basalt_types::bucket::bucket_of;
use basalt_types::{Datum, SqlType};

use crate::constraints::{constraint_errors, exclusion_locks};
use crate::open::open;
use crate::operator::{ExecNode, Row};
use crate::remote::prefetch;
use crate::write::row_rules::{RowLocation, RowRules};
use crate::{ExecContext, RowSink, key_encoding, next_batch};

/// An executing [`Step::Exclude`](basalt_plan::procedural::Step::Exclude). It passes over the rows
/// twice, first only to announce their reads.
pub struct ExclusionExec<'p> {
    plan: &'p ExclusionPlan,
    action: ExclusionAction,
    rows: &'p [Arc<[Datum]>],
    rules: RowRules<'p>,
    /// The number of rows handled so far, over both passes.
    done: usize,
    /// The locks that remain to be taken. All transactions take them in this order.
    locks: BTreeSet<RowLocation>,
    search: Option<Search<'p>>,
}

/// The search for the rows that conflict with one row.
struct Search<'p> {
    row: Row,
    values: Vec<Datum>,
    operator: ExecNode<'p>,
}

impl<'p> ExclusionExec<'p> {
    pub fn new(
        plan: &'p ExclusionPlan,
        action: ExclusionAction,
        rows: &'p [Arc<[Datum]>],
    ) -> ExclusionExec<'p> {
        let rules = RowRules::new(&plan.table, &plan.layout, &[]);
        ExclusionExec { plan, action, rows, rules, done: 0, locks: BTreeSet::new(), search: None }
    }

    /// Runs until the step is done or the slice runs out. Reported rows go to `sink`.
    pub fn advance(
        &mut self,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<()>> {
        let rows = self.rows;
        loop {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            if self.search.is_some() {
                ready!(self.continue_search(context, sink))?;
            } else if self.done < rows.len() {
                self.announce(&rows[self.done], context)?;
                self.done += 1;
            } else if let Some((bucket, key)) = self.locks.pop_first() {
                // The read makes the lock's replica set check that it owns the bucket.
                context.reader.has_row(&self.plan.table, bucket, &key)?;
                let is_group = key == exclusion_locks::group_of(&key);
                let mode = if is_group { RowLock::Update } else { RowLock::Exclusion };
                context.reader.lock_row(&self.plan.table, bucket, &key, mode.into())?;
            } else if self.action != ExclusionAction::Lock && self.done < 2 * rows.len() {
                // Like PostgreSQL, blame the later of two new rows.
                self.begin_search(&rows[2 * rows.len() - 1 - self.done], context)?;
                self.done += 1;
            } else {
                return Poll::Ready(Ok(()));
            }
            context.slice.charge_rows(1);
        }
    }

    fn announce(&mut self, row: &[Datum], context: &ExecContext<'_>) -> SqlResult<()> {
        let Some(values) = self.plan.values(row) else { return Ok(()) };
        if self.action == ExclusionAction::Lock {
            let (bucket, keys) = self.locks_of(row, &values)?;
            for key in keys {
                prefetch::announce(context, |context| {
                    context.reader.has_row(&self.plan.table, bucket, &key)
                });
                self.locks.insert((bucket, key));
            }
            return Ok(());
        }
        if self.action != ExclusionAction::Probe {
            prefetch::announce(context, |context| {
                self.rules.stored_row(&self.rules.locate(row)?, context)
            });
        }
        if let (Physical::Scan(scan), true) = (&self.plan.conflicts, context.reader.is_remote()) {
            prefetch::announce_scan(scan, &values, context);
        }
        Ok(())
    }

    /// Returns the bucket and keys of the [locks](exclusion_locks) for the `values` of `row`. The
    /// bucket depends only on the equal columns, and is the row's own if they determine that.
    fn locks_of(&self, row: &[Datum], values: &[Datum]) -> SqlResult<(BucketId, Vec<Vec<u8>>)> {
        let (table, index) = (&self.plan.table, self.plan.definition());
        let count = index.exclusion.as_ref().map_or(0, |exclusion| exclusion.equal_columns());
        let (equal, mut encoded) = (&index.declared_columns()[..count], Vec::new());
        for (key, value) in equal.iter().zip(values) {
            key_encoding::group_key(
                table.columns[usize::from(key.column)].ty,
                value,
                &mut encoded,
            )?;
        }
        let hash = partition_hash(&[Datum::Bytea(encoded.into())]);
        let is_colocated =
            table.distribution_columns().iter().all(|at| equal.iter().any(|of| of.column == *at));
        let bucket: BucketId = match is_colocated {
            true => self.rules.locate(row)?.0,
            false => {
                bucket_of(&[(SqlType::Int8, &Datum::Int8(hash.cast_signed()))], table.buckets())?
            }
        };
        let elements = index.exclusion.iter().flat_map(|exclusion| &exclusion.elements);
        let others = elements.filter(|element| !element.is_equality()).map(|element| {
            let at = usize::from(element.position);
            let ty = table.columns[usize::from(index.declared_columns()[at].column)].ty;
            (&*element.operator, ty, &values[at])
        });
        Ok((bucket, exclusion_locks::keys(exclusion_locks::group(index.id, hash), others)?))
    }

    fn begin_search(&mut self, row: &[Datum], context: &ExecContext<'_>) -> SqlResult<()> {
        // A written row may have been changed or deleted since.
        let row = match self.action {
            ExclusionAction::Probe => Some(row.to_vec()),
            _ => self.rules.stored_row(&self.rules.locate(row)?, context)?,
        };
        self.search = row.and_then(|row| {
            Some(Search {
                values: self.plan.values(&row)?,
                row,
                operator: open(&self.plan.conflicts),
            })
        });
        Ok(())
    }

    /// Examines the next batch of the current search, and ends the search at its first conflict.
    fn continue_search(
        &mut self,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<()>> {
        let Some(Search { row, values, operator }) = &mut self.search else {
            return Poll::Ready(Ok(()));
        };
        let eval = EvalContext { params: values, ..context.eval };
        let Some(batch) = ready!(next_batch(operator, &ExecContext { eval, ..*context }))? else {
            self.search = None;
            return Poll::Ready(Ok(()));
        };
        let own = self.rules.locate(row)?;
        for other in batch {
            let location = self.rules.locate(&other)?;
            if location == own && self.action != ExclusionAction::Probe {
                continue;
            }
            if self.action == ExclusionAction::Fail {
                // The violation is not final if another transaction is about to change that row.
                context.reader.lock_before_error(
                    &self.plan.table,
                    location.0,
                    &location.1,
                    RowLock::Instant,
                );
                return Poll::Ready(Err(violation(self.plan, row, &other)));
            }
            sink.row(row)?;
            self.search = None;
            break;
        }
        Poll::Ready(Ok(()))
    }
}

fn violation(plan: &ExclusionPlan, row: &[Datum], other: &[Datum]) -> SqlError {
    let index = plan.definition();
    let columns: Vec<_> = index.written_columns().iter().map(|key| key.column).collect();
    match index.is_deferrable_key() {
        true => constraint_errors::unique(&plan.table, &index.name, &columns, row),
        false => constraint_errors::excluded(&plan.table, &index.name, &columns, [row, other]),
    }
}
