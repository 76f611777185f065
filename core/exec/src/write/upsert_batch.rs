//! Batches of `INSERT … ON CONFLICT` in a procedural statement.
//!
//! The outcome of each row decides which stages come next, so a procedural statement normally needs
//! an internal statement for every row. If no user code runs between two rows, however, the early
//! insertion of later rows is not observable. One internal statement per table then finds the
//! outcomes of a whole batch, and the rows pass through the other stages afterward.

use std::collections::BTreeMap;

use basalt_base::SqlResult;
use basalt_plan::preserves_keys;
use basalt_plan::procedural::ConflictTarget;
use basalt_plan::row_security::CheckedRow;
use basalt_types::trigger::TriggerTiming;

use super::StatementWrites;
use super::partitions::leaf_target;
use super::table_writer::{TableWriter, upsert};
use crate::ExecContext;
use crate::operator::Row;

impl<'p> TableWriter<'p> {
    /// Finds the outcomes of as many leading `rows` as can be inserted before their other stages.
    pub fn insert_ahead(
        &mut self,
        rows: &[Row],
        target: ConflictTarget,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        if self.procedural.is_none()
            || rows.len() < 2
            || !writes.prepared.access.relations.calls.is_empty()
        {
            return Ok(());
        }
        let mut batches = BTreeMap::<Option<usize>, Vec<Row>>::new();
        for row in rows {
            match self.complete_ahead(row, writes, context) {
                Ok(Some((leaf, row))) => batches.entry(leaf).or_default().push(row),
                Err(error) if !error.state.is_data_error() => return Err(error),
                // The row fails again when it is processed, unless an earlier row does.
                Ok(None) | Err(_) => break,
            }
        }
        writes.flush(context)?;
        for (leaf, rows) in batches {
            let writer = match leaf {
                Some(leaf) => self.leaves.get_mut(&leaf).expect("a leaf with rows has a writer"),
                None => &mut *self,
            };
            let target = writer.as_leaf.map_or(Ok(target), |leaf| leaf_target(leaf, target))?;
            let table = writer.procedural.expect("only a procedural table inserts ahead");
            assert!(writer.inserted_ahead.is_empty(), "the previous batch has been used");
            writer.inserted_ahead = upsert(table, rows, target, true, writes, context)?.into();
        }
        Ok(())
    }

    /// Returns the position of the leaf for `row`, if the table is partitioned, and the complete
    /// row. Returns `None` if the row cannot be inserted early.
    fn complete_ahead(
        &mut self,
        row: &Row,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<(Option<usize>, Row)>> {
        let (writer, leaf, mut row) = match self.routing {
            Some(routing) => {
                let placed = self.place(routing, row, context)?;
                (self.leaf(routing, placed.leaf, writes), Some(placed.leaf), placed.row)
            }
            None => (self, None, row.clone()),
        };
        if !writer.has_independent_rows() {
            return Ok(None);
        }
        writer.complete(&mut row, CheckedRow::Inserted, context)?;
        Ok(Some((leaf, row)))
    }

    /// Returns whether no stage of one row can affect, or observe, the conflicts of later rows.
    fn has_independent_rows(&self) -> bool {
        let Some(changed) = self.procedural else { return false };
        let runs_later = changed.triggers.iter().all(|trigger| {
            (!trigger.def.is_per_row || trigger.def.timing == TriggerTiming::After)
                && !trigger.condition.as_ref().is_some_and(|when| when.calls_user_code())
        });
        let assigned = self.assigned.iter().copied();
        runs_later
            && changed.exclusions.is_empty()
            && !self.rules.checks.iter().any(|check| check.condition.calls_user_code())
            && (self.assigned.is_empty() || preserves_keys(self.rules.table, assigned))
    }
}
