//! `INSERT`, `UPDATE`, `DELETE` and `MERGE` in a hosted statement.
//!
//! Each row passes through its `BEFORE` triggers and its own constraints, and then joins the host's
//! pending writes. Those are written together unless user code needs to see them earlier.
//! `ON CONFLICT` writes each row at once, because the outcome decides which triggers fire.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_plan::hosted::{ChangedTable, ConflictAction, RowChange};
use basalt_plan::row_security::{CheckedRow, PolicyCheck, PolicyTest};
use basalt_plan::{
    ConflictUpdate, Insert, Merge, MergeAction, OnConflict, Physical, Plan, RowCheckStep, RowLock,
    RowQuery,
};
use basalt_types::schema::{ColumnIndex, TableRef};
use basalt_types::trigger::TriggerEvent;
use basalt_types::{Datum, RowLayout};

use super::interface::PendingWrites;
use super::runner::Runner;
use super::triggers::StatementEvents;
use crate::merge_statement::MergeStep;
use crate::operator::{Row, eval_exprs};
use crate::row_query::RowQueryExec;
use crate::write_set::WriteSet;
use crate::{CommandTag, RowSink, constraint_errors, next_batch, open};

/// The changes of one table by one part of a statement.
pub(super) struct Writer<'r, 'a> {
    runner: &'r Runner<'a>,
    events: &'r mut StatementEvents,
    table: &'r Arc<ChangedTable>,
    checks: &'r [RowCheckStep],
    policies: &'r [PolicyCheck],
    /// An empty write set, which locates and checks rows.
    rules: WriteSet<'r>,
    /// The groups that have begun, in the order in which their `BEFORE` statement triggers fired.
    groups: Vec<(TriggerEvent, usize)>,
    count: u64,
}

impl<'a> Runner<'a> {
    pub(super) fn writer<'r>(
        &'r self,
        events: &'r mut StatementEvents,
        table: &'r TableRef,
        layout: &'r RowLayout,
        checks: &'r [RowCheckStep],
    ) -> SqlResult<Writer<'r, 'a>> {
        let changed =
            self.statement.plan.tables.iter().find(|changed| changed.table.id == table.id);
        let changed =
            changed.ok_or_else(|| SqlError::internal("a changed table is not in the plan"))?;
        let rules = WriteSet::new(table, layout, checks);
        Ok(Writer {
            runner: self,
            events,
            table: changed,
            checks,
            policies: &[],
            rules,
            groups: Vec::new(),
            count: 0,
        })
    }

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
    fn row_query(&self, query: &RowQuery, row: &Row) -> SqlResult<Option<Row>> {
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
    /// Begins the changes of the kind `event`. An update makes `assignments`.
    fn begin(&mut self, event: TriggerEvent, assignments: &[(ColumnIndex, Expr)]) -> SqlResult<()> {
        self.begin_with(event, assignments.iter().map(|(column, _)| *column).collect())
    }

    /// Begins the changes of the kind `event`. An update assigns `columns`.
    pub(super) fn begin_with(
        &mut self,
        event: TriggerEvent,
        mut columns: Vec<ColumnIndex>,
    ) -> SqlResult<()> {
        let is_affected = |check: &&RowCheckStep| {
            check.condition.columns().any(|at| columns.contains(&(at as ColumnIndex)))
        };
        let generated: Vec<ColumnIndex> =
            self.checks.iter().filter(is_affected).filter_map(|check| check.generates).collect();
        columns.extend(generated);
        let group = self.runner.begin_group(self.events, self.table, event, &columns)?;
        self.groups.push((event, group));
        Ok(())
    }

    /// Queues the `AFTER` statement triggers, and returns the number of changed rows.
    pub(super) fn end(self) -> u64 {
        self.groups.iter().rev().for_each(|(_, group)| self.events.end_group(*group));
        self.count
    }

    fn is_view(&self) -> bool {
        self.table.table.view().is_some()
    }

    /// Notes that the statement changes `row`. Returns false if it already has.
    fn claim(&mut self, row: &[Datum]) -> SqlResult<bool> {
        if self.is_view() {
            return Ok(true);
        }
        let location = self.rules.locate(row)?;
        self.runner.statement.memory.reserve_key(&location.1)?;
        Ok(self.events.changed.insert((self.table.table.id, location)))
    }

    /// Checks `row` against the policies for its `version`.
    fn check_policies(&self, version: CheckedRow, row: &[Datum]) -> SqlResult<()> {
        for check in self.policies.iter().filter(|check| check.row == version) {
            let row = &row.to_vec();
            let holds = match &check.test {
                PolicyTest::Condition(condition) => {
                    self.runner.in_slice(|context| condition.eval_condition(row, &context.eval))?
                }
                PolicyTest::Query(query) => self.runner.row_query(query, row)?.is_some(),
            };
            if !holds {
                return Err(constraint_errors::policy(&check.violation));
            }
        }
        Ok(())
    }

    /// Fires the triggers that precede a change, and checks the resulting row. Returns the change
    /// and its group, or `None` if a trigger has suppressed it.
    fn prepare(
        &mut self,
        old: Option<&[Datum]>,
        mut new: Option<Row>,
    ) -> SqlResult<Option<(usize, RowChange)>> {
        let event = match (old, &new) {
            (None, _) => TriggerEvent::Insert,
            (_, None) => TriggerEvent::Delete,
            _ => TriggerEvent::Update,
        };
        let group = self.groups.iter().find(|(known, _)| *known == event).map(|(_, group)| *group);
        let group = group.ok_or_else(|| SqlError::internal("a change has no statement"))?;
        if !self.runner.fire_before(&self.events.groups[group], old, &mut new)? {
            return Ok(None);
        }
        if let Some(row) = new.as_mut().filter(|_| !self.is_view()) {
            self.runner.in_slice(|context| {
                if old.is_none() && self.count == 0 {
                    *row = self.rules.place_nearby(std::mem::take(row), context)?;
                }
                self.rules.generate_columns(row, context)
            })?;
            let version = if old.is_some() { CheckedRow::Updated } else { CheckedRow::Inserted };
            self.check_policies(version, row)?;
            self.runner.in_slice(|context| self.rules.check_row(row, context))?;
        }
        old.iter()
            .copied()
            .chain(new.as_deref())
            .try_for_each(|row| self.runner.statement.memory.reserve_row(row))?;
        Ok(Some((group, RowChange { old: old.map(Arc::from), new: new.map(Arc::from) })))
    }

    /// Inserts, updates or deletes a row. Returns the change unless a trigger has suppressed it.
    pub(super) fn change(
        &mut self,
        old: Option<&[Datum]>,
        new: Option<Row>,
    ) -> SqlResult<Option<RowChange>> {
        let Some((group, change)) = self.prepare(old, new)? else {
            // The row is unchanged, so another row of the source may still change it.
            if let Some(row) = old.filter(|_| !self.is_view()) {
                let location = self.rules.locate(row)?;
                self.events.changed.remove(&(self.table.table.id, location));
            }
            return Ok(None);
        };
        if !self.is_view() {
            let statement = self.runner.statement;
            statement.host.queue(statement.prepared, &self.table.table, change.clone());
        }
        self.count += 1;
        self.runner.record(self.events, group, &change).map(|()| Some(change))
    }

    /// Updates `old` with `assignments` over `row`. Returns the new row unless a trigger has
    /// suppressed it.
    fn update(
        &mut self,
        old: &[Datum],
        assignments: &[(ColumnIndex, Expr)],
        row: &Row,
    ) -> SqlResult<Option<Arc<[Datum]>>> {
        let mut new = old.to_vec();
        for (column, value) in assignments {
            new[usize::from(*column)] =
                self.runner.in_slice(|context| value.eval(row, &context.eval))?;
        }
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
        let Some((group, change)) = self.prepare(None, Some(row))? else { return Ok(None) };
        let (statement, new) = (self.runner.statement, change.new.clone().unwrap_or_default());
        statement.host.flush()?;
        let writes = PendingWrites {
            statement: statement.prepared.clone(),
            table: plan.table.clone(),
            changes: vec![change.clone()],
        };
        let step = writes
            .into_statement(ConflictAction::Report(arbiter), update.map(|_| RowLock::NoKeyUpdate));
        let written = match (self.runner.fetch(&step, &[])?.pop(), update) {
            (None, _) => {
                self.count += 1;
                self.runner.record(self.events, group, &change).map(|()| Some(new))?
            }
            (Some(existing), Some(update)) => self.update_conflicting(update, &existing, &new)?,
            (Some(_), None) => None,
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
        let location = self.rules.locate(existing)?;
        if self.events.changed.contains(&(self.table.table.id, location)) {
            return Err(affected_twice(
                "ON CONFLICT DO UPDATE",
                "Ensure that no rows proposed for insertion within the same command have duplicate constrained values.",
            ));
        }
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
        self.update(existing, &update.assignments, &both)
    }
}

fn affected_twice(command: &str, hint: &str) -> SqlError {
    let message = format!("{command} command cannot affect row a second time");
    SqlError::new(SqlState::CardinalityViolation, message).with_hint(hint)
}
