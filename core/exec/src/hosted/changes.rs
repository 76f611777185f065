//! `INSERT`, `UPDATE`, `DELETE` and `MERGE` in a hosted statement. Each hands the rows of its source
//! to a [`Writer`], one at a time.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_plan::row_security::CheckedRow;
use basalt_plan::{
    ConflictUpdate, Insert, Merge, MergeAction, OnConflict, Physical, Plan, RowQuery,
};
use basalt_types::Datum;
use basalt_types::schema::ColumnIndex;
use basalt_types::trigger::TriggerEvent;

use super::runner::Runner;
use super::triggers::StatementEvents;
use super::writer::{Insertion, Writer};
use crate::merge_statement::MergeStep;
use crate::operator::{Row, eval_exprs};
use crate::row_query::RowQueryExec;
use crate::{CommandTag, RowSink, next_batch, open};

impl Runner<'_> {
    /// Runs a DML plan, and sends its `RETURNING` rows to `sink`.
    pub(super) fn change_rows(
        &self,
        plan: &Plan,
        events: &mut StatementEvents,
        sink: &mut dyn RowSink,
    ) -> SqlResult<CommandTag> {
        let query = plan.returning_query();
        match plan {
            Plan::Insert(plan) => {
                let mut writer = self.writer(events, &plan.table, &plan.layout, &plan.checks)?;
                writer.policies = &plan.policies;
                writer.begin(TriggerEvent::Insert, &[])?;
                if let OnConflict::Update(update) = &plan.on_conflict {
                    writer.begin(TriggerEvent::Update, &update.assignments)?;
                }
                self.for_each_row(&plan.source, |row| match writer.insert(plan, row)? {
                    Some(new) => {
                        self.send_returning(plan.returning.as_deref(), query, &new.to_vec(), sink)
                    }
                    None => Ok(()),
                })?;
                Ok(CommandTag::Insert(writer.end()))
            }
            Plan::Update(plan) => {
                let mut writer = self.writer(events, &plan.table, &plan.layout, &plan.checks)?;
                writer.policies = &plan.policies;
                writer.begin(TriggerEvent::Update, &plan.assignments)?;
                self.for_each_row(&plan.source, |row| {
                    let (old, rest) = row.split_at(plan.table.columns.len());
                    let new = if writer.claim(old)? {
                        writer.update(old, &plan.assignments, &row)?
                    } else {
                        None
                    };
                    new.map_or(Ok(()), |new| {
                        self.send_returning(
                            plan.returning.as_deref(),
                            query,
                            &[&new, rest].concat(),
                            sink,
                        )
                    })
                })?;
                Ok(CommandTag::Update(writer.end()))
            }
            Plan::Delete(plan) => {
                let mut writer = self.writer(events, &plan.table, &plan.layout, &[])?;
                writer.begin(TriggerEvent::Delete, &[])?;
                self.for_each_row(&plan.source, |row| {
                    let old = &row[..plan.table.columns.len()];
                    match writer.claim(old)? && writer.change(Some(old), None)?.is_some() {
                        true => self.send_returning(plan.returning.as_deref(), query, &row, sink),
                        false => Ok(()),
                    }
                })?;
                Ok(CommandTag::Delete(writer.end()))
            }
            Plan::Merge(plan) => self.merge(plan, events).map(CommandTag::Merge),
            _ => Err(SqlError::internal("unexpected utility statement in the executor")),
        }
    }

    fn merge(&self, plan: &Merge, events: &mut StatementEvents) -> SqlResult<u64> {
        let mut writer = self.writer(events, &plan.table, &plan.layout, &plan.checks)?;
        writer.policies = &plan.policies;
        for event in [TriggerEvent::Insert, TriggerEvent::Update, TriggerEvent::Delete] {
            for clause in &plan.clauses {
                match (&clause.action, event) {
                    (MergeAction::Update(assignments), TriggerEvent::Update) => {
                        writer.begin(event, assignments)?
                    }
                    (MergeAction::Insert(_), TriggerEvent::Insert)
                    | (MergeAction::Delete, TriggerEvent::Delete) => {
                        writer.begin(event, &[])?;
                    }
                    _ => {}
                }
            }
        }
        self.for_each_row(&plan.source, |row| {
            let old = &row[plan.target_offset..plan.target_offset + plan.table.columns.len()];
            match self.in_slice(|context| MergeStep::choose(plan, &row, context))?.action {
                MergeAction::Nothing => Ok(()),
                MergeAction::Insert(values) => {
                    let new = self.in_slice(|context| eval_exprs(values.iter(), &row, context))?;
                    writer.change(None, Some(new)).map(drop)
                }
                _ if !writer.claim(old)? => Err(affected_twice(
                    "MERGE",
                    "Ensure that not more than one source row matches any one target row.",
                )),
                MergeAction::Update(assignments) => {
                    writer.check_policies(CheckedRow::ToUpdate, old)?;
                    writer.update(old, assignments, &row).map(drop)
                }
                MergeAction::Delete => {
                    writer.check_policies(CheckedRow::ToDelete, old)?;
                    writer.change(Some(old), None).map(drop)
                }
            }
        })?;
        Ok(writer.end())
    }

    fn for_each_row(
        &self,
        source: &Physical,
        mut handle: impl FnMut(Row) -> SqlResult<()>,
    ) -> SqlResult<()> {
        // A function in the source sees the changes for the earlier rows, so it must not run ahead.
        let usual = self.slice_rows.get();
        let is_lookup = matches!(source, Physical::CteScan(_));
        let mut operator = open(source);
        operator.expect_rows(usize::MAX);
        loop {
            self.slice_rows.set(if is_lookup { usual } else { 1 });
            let batch = self.drive(|context| next_batch(&mut operator, context));
            self.slice_rows.set(usual);
            let Some(batch) = batch? else { return Ok(()) };
            batch.into_iter().try_for_each(&mut handle)?;
        }
    }

    /// Runs the subqueries of a clause for `row`, and returns their values if they yield a row.
    pub(super) fn row_query(&self, query: &RowQuery, row: &Row) -> SqlResult<Option<Row>> {
        let mut running = self.in_slice(|context| RowQueryExec::new(query, row, context))?;
        self.drive(|context| running.poll_row(context))
    }

    fn send_returning(
        &self,
        exprs: Option<&[Expr]>,
        query: Option<&RowQuery>,
        row: &Row,
        sink: &mut dyn RowSink,
    ) -> SqlResult<()> {
        let Some(exprs) = exprs else { return Ok(()) };
        let values = self.in_slice(|context| eval_exprs(exprs.iter(), row, context))?;
        let result = match query {
            Some(query) => self.row_query(query, &values)?,
            None => Some(values),
        };
        self.send(result.as_slice(), sink)
    }
}

impl Writer<'_, '_> {
    /// Returns `old` after `assignments` over `row`.
    fn assign(
        &self,
        old: &[Datum],
        assignments: &[(ColumnIndex, Expr)],
        row: &Row,
    ) -> SqlResult<Row> {
        let mut new = old.to_vec();
        for (column, value) in assignments {
            new[usize::from(*column)] =
                self.runner.in_slice(|context| value.eval(row, &context.eval))?;
        }
        Ok(new)
    }

    /// Updates `old` with `assignments` over `row`. Returns the new row unless a trigger has
    /// suppressed it.
    fn update(
        &mut self,
        old: &[Datum],
        assignments: &[(ColumnIndex, Expr)],
        row: &Row,
    ) -> SqlResult<Option<Arc<[Datum]>>> {
        let new = self.assign(old, assignments, row)?;
        Ok(self.change(Some(old), Some(new))?.and_then(|change| change.new))
    }

    /// Inserts `row`, or applies the `ON CONFLICT` action. Returns the row that was written, if
    /// any.
    fn insert(&mut self, plan: &Insert, row: Row) -> SqlResult<Option<Arc<[Datum]>>> {
        let (arbiter, update) = match &plan.on_conflict {
            OnConflict::Nothing(arbiter) if !self.is_view() => (*arbiter, None),
            OnConflict::Update(update) => (Some(update.arbiter), Some(update)),
            _ => return Ok(self.change(None, Some(row))?.and_then(|change| change.new)),
        };
        let written = match (self.insert_unless_conflict(row, arbiter, update.is_some())?, update) {
            (Insertion::Written(new), _) => Some(new),
            (Insertion::Conflict { existing, excluded }, Some(update)) => {
                self.update_conflicting(update, &existing, &excluded)?
            }
            _ => None,
        };
        written.iter().try_for_each(|row| self.claim(row).map(drop))?;
        Ok(written)
    }

    fn update_conflicting(
        &mut self,
        update: &ConflictUpdate,
        existing: &[Datum],
        excluded: &[Datum],
    ) -> SqlResult<Option<Arc<[Datum]>>> {
        if !self.claim(existing)? {
            return Err(affected_twice(
                "ON CONFLICT DO UPDATE",
                "Ensure that no rows proposed for insertion within the same command have duplicate constrained values.",
            ));
        }
        // The caller claims the row that is written, which may have another key.
        self.release(existing)?;
        // The action's condition and subqueries must not see a hidden row.
        self.check_policies(CheckedRow::ToUpdate, existing)?;
        let mut both = [existing, excluded].concat();
        if let Some(query) = &update.query {
            let Some(values) = self.runner.row_query(query, &both)? else { return Ok(None) };
            both.extend(values);
        }
        if let Some(condition) = &update.condition
            && !self.runner.in_slice(|context| condition.eval_condition(&both, &context.eval))?
        {
            return Ok(None);
        }
        let (old, new) = (Some(existing), Some(self.assign(existing, &update.assignments, &both)?));
        let change = match &self.table.partitions {
            Some(partitions) => self.change_routed(partitions, old, new, false)?,
            None => self.change(old, new)?,
        };
        Ok(change.and_then(|change| change.new))
    }
}

fn affected_twice(command: &str, hint: &str) -> SqlError {
    let message = format!("{command} command cannot affect row a second time");
    SqlError::new(SqlState::CardinalityViolation, message).with_hint(hint)
}
