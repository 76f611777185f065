//! Writes the changes that a procedural statement has queued, including the changes that are
//! [postponed](PostponedChanges).

use std::sync::Arc;

use basalt_base::{SqlResult, SqlState};
use basalt_exec::procedural::{PendingWrites, PostponedChanges};
use basalt_exec::spill::wait_for;
use basalt_exec::{NullSink, SqlRunner};
use basalt_plan::Prepared;
use basalt_plan::procedural::RowChange;

use crate::routine_context::RoutineContext;

impl RoutineContext<'_> {
    /// Writes all of the `writes` of the statement `procedural`.
    pub(crate) fn write_changes(
        &mut self,
        procedural: &Prepared,
        mut writes: PendingWrites,
    ) -> SqlResult<()> {
        if writes.postponed.is_none() {
            let changes = std::mem::take(&mut writes.changes);
            return self.write_batch(procedural, &writes, changes);
        }
        self.postpone(&mut writes)?;
        while let Some(postponed) = writes.postponed.as_mut().filter(|rest| !rest.is_exhausted()) {
            let mut halves = Vec::new();
            while let Some(half) = wait_for(&|| self.wait_for_disk(), || postponed.poll_take())? {
                halves.push(half);
                self.charge()?;
            }
            self.write_batch(procedural, &writes, halves)?;
        }
        Ok(())
    }

    /// Writes all pending changes, but postpones those of `procedural` to a table in which one of
    /// them has met a duplicate key. Returns whether any are postponed.
    pub(crate) fn write_or_postpone(&mut self, procedural: &Arc<Prepared>) -> SqlResult<bool> {
        self.take_snapshots()?;
        let mut waiting = Vec::new();
        for (statement, mut writes) in std::mem::take(&mut self.frames.pending) {
            if !Arc::ptr_eq(&statement, procedural) {
                self.write_changes(&statement, writes)?;
            } else if writes.postponed.is_some() || !self.try_write(procedural, &writes)? {
                self.postpone(&mut writes)?;
                waiting.push((statement, writes));
            }
        }
        self.frames.pending = waiting;
        Ok(!self.frames.pending.is_empty())
    }

    /// Writes the changes of `writes`, or returns false if they must be postponed.
    fn try_write(&mut self, procedural: &Prepared, writes: &PendingWrites) -> SqlResult<bool> {
        let duplicate = match self.write_batch(procedural, writes, writes.changes.clone()) {
            Err(error) if error.state == SqlState::UniqueViolation => error,
            written => return written.map(|()| true),
        };
        // A subscriber would get deletes and inserts in place of the updates.
        if self.engine.ring_for(&self.context)?.is_decoded(&writes.table.table) {
            return Err(duplicate.with_hint(
                "In a published table, a statement of this size checks its keys in batches, so a \
                 row cannot take a key that a later row gives up.",
            ));
        }
        basalt_runtime::sometimes!("statement: postpones changes that need later keys");
        Ok(false)
    }

    /// Moves the changes of `writes` that are in memory to its postponed ones.
    fn postpone(&mut self, writes: &mut PendingWrites) -> SqlResult<()> {
        let postponed = writes.postponed.get_or_insert_with(|| {
            Box::new(PostponedChanges::new(self.engine.statement_memory(&self.context.memory)))
        });
        for change in std::mem::take(&mut writes.changes) {
            postponed.push(change)?;
            wait_for(&|| self.wait_for_disk(), || postponed.poll_written())?;
            self.charge()?;
        }
        Ok(())
    }

    #[inline]
    fn write_batch(
        &mut self,
        procedural: &Prepared,
        writes: &PendingWrites,
        changes: Vec<RowChange>,
    ) -> SqlResult<()> {
        let step = writes.statement(procedural, changes, self.frames.has_nested_writes);
        self.run_internal(&step, &[], &mut NullSink)
    }
}
