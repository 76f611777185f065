//! The commands `INSERT`, `UPDATE`, `DELETE` and `MERGE`. Each derives changes from the rows of its
//! source, and hands them to a [`TableWriter`].

use std::collections::VecDeque;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_plan::procedural::ConflictTarget;
use basalt_plan::row_security::CheckedRow;
use basalt_plan::{ConflictUpdate, Insert, Merge, MergeAction, OnConflict, Plan, Update};
use basalt_types::Datum;
use basalt_types::schema::ColumnIndex;
use basalt_types::trigger::TriggerEvent;

use super::StatementWrites;
use super::row_builder::RowBuilder;
use super::row_query::RowQueryExec;
use super::row_rules::{RowRules, assign};
use super::table_writer::{Insertion, KeyDependence, TableWriter, WriteMode};
use crate::open::open;
use crate::operator::{BatchOutput, ExecNode, Row, eval_exprs};
use crate::remote::prefetch::{self, Lookahead, announce_nextval};
use crate::{CommandTag, ExecContext, RowSink, next_batch, next_encoded_batch};

/// The values of `xmax`. An upsert passes `RETURNING` the new row, `xmax` and the old row.
const XMAX_OF_INSERTED_ROW: Datum = Datum::Oid(0);
const XMAX_OF_UPDATED_ROW: Datum = Datum::Oid(1);

/// An executing `INSERT`, `UPDATE`, `DELETE` or `MERGE`.
pub struct DmlExec<'p> {
    plan: &'p Plan,
    command: Command<'p>,
    phase: Phase,
    writer: TableWriter<'p>,
    returning: Option<&'p [Expr]>,
    source: ExecNode<'p>,
    /// The decoded source rows of the current batch that have not been processed yet.
    pending: std::vec::IntoIter<Row>,
    /// The source rows that are still encoded, once the command has begun to read them that way.
    encoded: Option<Box<RowBuilder<'p>>>,
    /// The source rows that were read ahead, to batch their remote reads.
    lookahead: Option<Box<Lookahead>>,
    /// The actions of `MERGE` for the source rows that were read ahead.
    actions: VecDeque<SqlResult<&'p MergeAction>>,
    /// The subqueries that the current row is waiting for.
    clause: Option<Box<RunningClause<'p>>>,
}

#[derive(Clone, Copy)]
enum Command<'p> {
    Insert,
    Upsert(&'p Insert, ConflictTarget),
    Update(&'p Update),
    Delete,
    Merge(&'p Merge),
}

enum Phase {
    Begin,
    ChangeRows,
    /// Holds the error of the row at which an `INSERT` has stopped, if any. A duplicate key in an
    /// earlier row takes precedence, as in PostgreSQL.
    CheckKeys(Option<SqlError>),
}

/// The subqueries of a `DO UPDATE` or `RETURNING` clause, for one row.
struct RunningClause<'p> {
    query: RowQueryExec<'p>,
    /// For `DO UPDATE`, the action, and the existing row followed by the excluded one.
    conflict: Option<(&'p ConflictUpdate, Row)>,
}

impl<'p> DmlExec<'p> {
    /// Starts `plan`, which is a command of the statement that `writes` belongs to.
    ///
    /// # Errors
    /// XX000 if `plan` is not one of the four commands.
    pub fn new(plan: &'p Plan, writes: &StatementWrites<'p>) -> SqlResult<Box<DmlExec<'p>>> {
        let (command, source, rules, policies, returning) = match plan {
            Plan::Insert(insert @ Insert { table, layout, checks, .. }) => {
                // The `INSTEAD OF` triggers of a view know nothing of conflicts.
                let target = insert
                    .conflict_target(writes.prepared.access.locking.locks_conflicts)
                    .filter(|_| table.view().is_none());
                let command = target.map_or(Command::Insert, |key| Command::Upsert(insert, key));
                let rules = RowRules::new(table, layout, checks);
                (command, &insert.source, rules, &insert.policies[..], &insert.returning)
            }
            Plan::Update(update @ Update { table, layout, checks, source, .. }) => {
                let rules = RowRules::new(table, layout, checks);
                (Command::Update(update), source, rules, &update.policies[..], &update.returning)
            }
            Plan::Delete(delete) => {
                let rules = RowRules::new(&delete.table, &delete.layout, &[]);
                (Command::Delete, &delete.source, rules, &[][..], &delete.returning)
            }
            Plan::Merge(merge) => {
                let rules = RowRules::new(&merge.table, &merge.layout, &merge.checks);
                (Command::Merge(merge), &merge.source, rules, &merge.policies[..], &merge.returning)
            }
            _ => return Err(SqlError::internal("unexpected utility statement in the executor")),
        };
        let prepared = writes.prepared;
        let has_others = prepared.has_modifying_cte();
        let mode = WriteMode {
            keys: command.key_dependence(prepared.procedural.is_some()),
            revisits_old_rows: has_others
                || !matches!(plan, Plan::Insert(_)) && !prepared.yields_rows_once(source),
            revisits_new_rows: has_others
                || matches!(plan, Plan::Insert(Insert { on_conflict: OnConflict::Update(_), .. })),
            precedes_locks: has_others && prepared.access.locks_any_rows(),
        };
        let encoded = match plan {
            Plan::Insert(insert) if prepared.access.has_packed_rows => {
                Some(Box::new(RowBuilder::for_packed_rows(insert, rules, prepared)))
            }
            _ => None,
        };
        Ok(Box::new(DmlExec {
            plan,
            command,
            phase: if prepared.procedural.is_some() { Phase::Begin } else { Phase::ChangeRows },
            writer: TableWriter::new(rules, policies, mode, writes),
            returning: returning.as_deref(),
            source: open(source),
            pending: Vec::new().into_iter(),
            encoded,
            lookahead: None,
            actions: VecDeque::new(),
            clause: None,
        }))
    }

    /// Runs until all rows are changed and returns the command tag, or `Pending` if the slice runs
    /// out first. `RETURNING` rows go to `sink`.
    pub fn advance(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<CommandTag>> {
        if let Phase::Begin = self.phase {
            writes.read_after = None;
            for (event, assignments) in self.command.events() {
                let columns = assignments.iter().map(|(column, _)| *column).collect();
                self.writer.begin(event, columns, writes, context)?;
            }
            self.source.expect_rows(usize::MAX);
            self.phase = Phase::ChangeRows;
        }
        if let Phase::ChangeRows = self.phase {
            self.phase = match ready!(self.change_rows(writes, context, sink)) {
                Ok(()) => Phase::CheckKeys(None),
                Err(error)
                    if matches!(self.plan, Plan::Insert(_)) && error.state.is_data_error() =>
                {
                    Phase::CheckKeys(Some(error))
                }
                Err(error) => return Poll::Ready(Err(error)),
            };
        }
        ready!(writes.check_unique_keys(context))?;
        if let Phase::CheckKeys(Some(error)) = &self.phase {
            return Poll::Ready(Err(error.clone()));
        }
        self.writer.end(writes, context)?;
        let is_in_with = !std::ptr::eq(self.plan, &writes.prepared.plan);
        if (is_in_with || context.instrumentation.is_some()) && self.command.overwrites() {
            writes.count_indirect(self.writer.count, context);
        }
        Poll::Ready(Ok(match self.command {
            Command::Insert | Command::Upsert(..) => CommandTag::Insert(self.writer.count),
            Command::Update(_) => CommandTag::Update(self.writer.count),
            Command::Delete => CommandTag::Delete(self.writer.count),
            Command::Merge(_) => CommandTag::Merge(self.writer.count),
        }))
    }

    fn change_rows(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<()>> {
        loop {
            if self.clause.is_some() {
                ready!(self.finish_clause(writes, context, sink))?;
            } else if let Some(row) = self.pending.next() {
                self.change_row(row, writes, context, sink)?;
                self.writer.limit_key_queue(writes, context)?;
            } else if let Some(rows) = self.encoded.as_mut().filter(|rows| rows.has_next()) {
                rows.write_next(&mut self.writer, writes, context)?;
            } else if ready!(self.read_batch(writes, context))? {
                continue;
            } else {
                return Poll::Ready(Ok(()));
            }
            if context.slice.check_steps() || context.slice.is_exhausted() {
                return Poll::Pending;
            }
        }
    }

    /// Reads the next batch of source rows. Returns false at the end.
    fn read_batch(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<bool>> {
        // A builder pays off after 64 rows, or fewer if slices are shortened for testing.
        if self.writer.count > context.slice.batch_rows() as u64 / 16 && self.encoded.is_none() {
            self.encoded = self.builder_for_source(writes).map(Box::new);
        }
        let is_plain = matches!(self.command, Command::Insert | Command::Delete);
        let carried = writes.carried.clone();
        let context = &ExecContext { carried: Some(&*carried), ..*context };
        let batch = match &mut self.encoded {
            Some(rows) if writes.prepared.access.has_packed_rows => {
                return Poll::Ready(Ok(rows.read_packed_batch(context)));
            }
            Some(rows) => match ready!(next_encoded_batch(&mut self.source, context))? {
                Some(BatchOutput::Batch(batch)) => {
                    rows.set_batch(batch);
                    return Poll::Ready(Ok(true));
                }
                Some(BatchOutput::Rows(batch)) => Some(batch),
                None => None,
            },
            None if !is_plain && context.reader.is_remote() => {
                ready!(self.read_ahead(writes, context))?
            }
            None => ready!(next_batch(&mut self.source, context))?,
        };
        let Some(batch) = batch else { return Poll::Ready(Ok(false)) };
        if let Command::Upsert(_, target) = self.command {
            self.writer.insert_ahead(&batch, target, writes, context)?;
        }
        self.pending = batch.into_iter();
        Poll::Ready(Ok(true))
    }

    /// Returns a builder if the source is a table scan, and no clause needs all values of its rows.
    fn builder_for_source(&self, writes: &StatementWrites<'p>) -> Option<RowBuilder<'p>> {
        let (event, assignments) = match self.command {
            Command::Insert => (TriggerEvent::Insert, &[][..]),
            Command::Update(plan) => (TriggerEvent::Update, &plan.assignments[..]),
            Command::Delete => (TriggerEvent::Delete, &[][..]),
            Command::Upsert(..) | Command::Merge(_) => return None,
        };
        if self.returning.is_some()
            || self.lookahead.is_some()
            || !self.writer.accepts_encoded_rows()
        {
            return None;
        }
        let (scan, rules) = (self.source.as_scan()?, self.writer.rules);
        Some(RowBuilder::for_scan(scan, event, assignments, rules, writes.prepared))
    }

    /// Returns the next batch of remote source rows, after announcing the reads and sequence values
    /// that it and several later batches will need.
    fn read_ahead(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let DmlExec { command, source, lookahead, actions, writer, .. } = self;
        let mut probe = |row: &Row, context: &ExecContext<'_>| {
            let (rules, mut row) = writer.destination(row, context)?;
            rules.generate_columns(&mut row, context)?;
            let has_key = rules.table.primary_key.iter().all(|at| !row[usize::from(*at)].is_null());
            if has_key { writes.sets.of(rules).conflict(None, &row, context) } else { Ok(None) }
        };
        let next =
            lookahead.get_or_insert_default().next(source, context, |batch| match *command {
                Command::Upsert(..) => {
                    for row in batch {
                        prefetch::announce(context, |context| probe(row, context));
                    }
                }
                Command::Update(plan) => {
                    let values = plan.assignments.iter().map(|(_, value)| value);
                    announce_nextval(values, batch.len(), context);
                }
                Command::Merge(plan) => {
                    for row in batch {
                        actions.push_back(choose_action(plan, row, context));
                        if let Some(Ok(MergeAction::Insert(values))) = actions.back() {
                            announce_nextval(values, 1, context);
                        }
                    }
                }
                Command::Insert | Command::Delete => {}
            });
        if let (Poll::Ready(Ok(Some(batch))), Command::Upsert(..)) = (&next, command)
            && (writer.routing.is_some() || writer.rules.table.has_global_indexes())
        {
            prefetch::announce_indexed_rows(context, |context| {
                batch.iter().for_each(|row| drop(probe(row, context)));
            });
        }
        next
    }

    /// Makes the change for one source `row`.
    fn change_row(
        &mut self,
        mut row: Row,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<()> {
        let (width, writer) = (self.writer.rules.table.columns.len(), &mut self.writer);
        let is_changed = match self.command {
            Command::Insert => writer.change(None, Some(&mut row), writes, context)?,
            Command::Upsert(plan, target) => {
                context.slice.charge_write();
                let insertion = writer.insert_unless_conflict(&mut row, target, writes, context)?;
                match (insertion, &plan.on_conflict) {
                    (Insertion::Conflict(mut both), OnConflict::Update(update)) => {
                        both.append(&mut row);
                        return self.resolve_conflict(update, both, writes, context, sink);
                    }
                    (insertion, _) => {
                        if self.returning.is_some() {
                            row.push(XMAX_OF_INSERTED_ROW);
                            row.resize(2 * width + 1, Datum::Null);
                        }
                        matches!(insertion, Insertion::Written)
                    }
                }
            }
            Command::Merge(plan) => return self.merge_row(plan, &row, writes, context, sink),
            // A row that a join finds several times is changed once.
            _ if writer.has_changed(&row[..width], writes, context)? => false,
            Command::Delete => writer.change(Some(&row[..width]), None, writes, context)?,
            Command::Update(plan) => {
                let mut new = assign(&row[..width], &plan.assignments, &row, context)?;
                let is_changed =
                    writer.change(Some(&row[..width]), Some(&mut new), writes, context)?;
                if self.returning.is_some() {
                    row[..width].swap_with_slice(&mut new);
                }
                is_changed
            }
        };
        if is_changed { self.send_returning(&row, context, sink) } else { Ok(()) }
    }

    fn merge_row(
        &mut self,
        plan: &'p Merge,
        row: &Row,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<()> {
        let (writer, old) =
            (&mut self.writer, &row[plan.target_offset..][..plan.table.columns.len()]);
        let action =
            self.actions.pop_front().unwrap_or_else(|| choose_action(plan, row, context))?;
        let (old, mut new) = match action {
            MergeAction::Nothing => return Ok(()),
            MergeAction::Insert(values) => (None, Some(eval_exprs(values.iter(), row, context)?)),
            _ if writer.has_changed(old, writes, context)? => {
                let hint = "Ensure that not more than one source row matches any one target row.";
                return Err(affected_twice("MERGE").with_hint(hint));
            }
            MergeAction::Update(assignments) => {
                writer.check_policies(CheckedRow::ToUpdate, old, context)?;
                (Some(old), Some(assign(old, assignments, row, context)?))
            }
            MergeAction::Delete => {
                writer.check_policies(CheckedRow::ToDelete, old, context)?;
                (Some(old), None)
            }
        };
        if !writer.change(old, new.as_mut(), writes, context)? || self.returning.is_none() {
            return Ok(());
        }
        let (command, new) = match (old, &new) {
            (None, _) => ("INSERT", new.as_deref()),
            (_, None) => ("DELETE", None),
            _ => ("UPDATE", new.as_deref()),
        };
        let (mut input, width) = (vec![Datum::text(command)], plan.table.columns.len());
        for version in [new.or(old), old, new] {
            let end = input.len() + width;
            input.extend_from_slice(version.unwrap_or_default());
            input.resize(end, Datum::Null);
        }
        input.extend_from_slice(&row[..plan.target_offset]);
        self.send_returning(&input, context, sink)
    }

    /// Begins `DO UPDATE`. `both` is the existing row followed by the excluded one.
    fn resolve_conflict(
        &mut self,
        update: &'p ConflictUpdate,
        both: Row,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<()> {
        let existing = &both[..self.writer.rules.table.columns.len()];
        if self.writer.has_written(existing, writes, context)? {
            return Err(affected_twice("ON CONFLICT DO UPDATE").with_hint(
                "Ensure that no rows proposed for insertion within the same command have duplicate \
                 constrained values.",
            ));
        }
        // The action's condition and subqueries must not see a hidden row.
        self.writer.check_policies(CheckedRow::ToUpdate, existing, context)?;
        let Some(query) = &update.query else {
            return self.update_conflicting(update, &both, writes, context, sink);
        };
        let query = RowQueryExec::new(query, &both, context)?;
        self.clause = Some(Box::new(RunningClause { query, conflict: Some((update, both)) }));
        Ok(())
    }

    /// Applies `DO UPDATE`, whose expressions are over `input`, if its condition holds.
    fn update_conflicting(
        &mut self,
        update: &ConflictUpdate,
        input: &Row,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<()> {
        if let Some(condition) = &update.condition
            && !condition.eval_condition(input, &context.eval)?
        {
            return Ok(());
        }
        let existing = &input[..self.writer.rules.table.columns.len()];
        let mut new = assign(existing, &update.assignments, input, context)?;
        if self.writer.change(Some(existing), Some(&mut new), writes, context)?
            && self.returning.is_some()
        {
            new.push(XMAX_OF_UPDATED_ROW);
            new.extend_from_slice(existing);
            self.send_returning(&new, context, sink)?;
        }
        Ok(())
    }

    /// Sends the `RETURNING` row for `input` to `sink`, or starts the subqueries that compute it.
    fn send_returning(
        &mut self,
        input: &Row,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<()> {
        let Some(exprs) = self.returning else { return Ok(()) };
        let values = eval_exprs(exprs.iter(), input, context)?;
        let Some(query) = self.plan.returning_query() else { return sink.row(&values) };
        let query = RowQueryExec::new(query, &values, context)?;
        self.clause = Some(Box::new(RunningClause { query, conflict: None }));
        Ok(())
    }

    fn finish_clause(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<()>> {
        let Some(clause) = &mut self.clause else { return Poll::Ready(Ok(())) };
        let values = ready!(clause.query.poll_row(context))?;
        Poll::Ready(match (self.clause.take().and_then(|clause| clause.conflict), values) {
            (_, None) => Ok(()),
            (None, Some(values)) => sink.row(&values),
            (Some((update, mut input)), Some(values)) => {
                input.extend(values);
                self.update_conflicting(update, &input, writes, context, sink)
            }
        })
    }
}

impl<'p> Command<'p> {
    /// Returns whether the command can update or delete rows.
    fn overwrites(self) -> bool {
        match self {
            Command::Insert => false,
            Command::Upsert(plan, _) => matches!(plan.on_conflict, OnConflict::Update(_)),
            Command::Update(_) | Command::Delete | Command::Merge(_) => true,
        }
    }

    fn key_dependence(self, is_procedural: bool) -> KeyDependence {
        match self {
            Command::Insert | Command::Delete => KeyDependence::Independent,
            Command::Upsert(..) => KeyDependence::Sequential,
            // Only a procedural statement gains from knowing, because it can then write in batches.
            Command::Update(plan) if is_procedural && plan.preserves_keys() => {
                KeyDependence::Independent
            }
            Command::Update(_) | Command::Merge(_) => KeyDependence::Simultaneous,
        }
    }

    /// Returns the events whose statement triggers fire, in order, each with its assignments.
    fn events(self) -> Vec<(TriggerEvent, &'p [(ColumnIndex, Expr)])> {
        let (insert, delete) = ((TriggerEvent::Insert, &[][..]), (TriggerEvent::Delete, &[][..]));
        match self {
            Command::Upsert(Insert { on_conflict: OnConflict::Update(update), .. }, _) => {
                vec![insert, (TriggerEvent::Update, &update.assignments)]
            }
            Command::Insert | Command::Upsert(..) => vec![insert],
            Command::Update(plan) => vec![(TriggerEvent::Update, &plan.assignments)],
            Command::Delete => vec![delete],
            Command::Merge(plan) => {
                let (mut inserts, mut updates, mut deletes) = (None, Vec::new(), None);
                for clause in &plan.clauses {
                    match &clause.action {
                        MergeAction::Insert(_) => inserts = Some(insert),
                        MergeAction::Update(set) => updates.push((TriggerEvent::Update, &set[..])),
                        MergeAction::Delete => deletes = Some(delete),
                        MergeAction::Nothing => {}
                    }
                }
                inserts.into_iter().chain(updates).chain(deletes).collect()
            }
        }
    }
}

/// Returns the action of the first `WHEN` clause that applies to `row`, a source row joined with
/// its target row.
fn choose_action<'p>(
    plan: &'p Merge,
    row: &Row,
    context: &ExecContext<'_>,
) -> SqlResult<&'p MergeAction> {
    // Primary key columns are never NULL, so a NULL means that no target row matched.
    let is_matched = !row[plan.target_offset + usize::from(plan.table.primary_key[0])].is_null();
    for clause in plan.clauses.iter().filter(|clause| clause.is_matched == is_matched) {
        let condition = clause.condition.as_ref();
        if condition.map_or(Ok(true), |condition| condition.eval_condition(row, &context.eval))? {
            return Ok(&clause.action);
        }
    }
    Ok(&MergeAction::Nothing)
}

fn affected_twice(command: &str) -> SqlError {
    let message = format!("{command} command cannot affect row a second time");
    SqlError::new(SqlState::CardinalityViolation, message)
}
