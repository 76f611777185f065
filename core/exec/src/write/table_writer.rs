//! The path of one row into a table: its `BEFORE` triggers, its policies and constraints, and the
//! write set.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_plan::RowCheckStep;
use basalt_plan::partition::{Leaf, Routing};
use basalt_plan::procedural::{ChangedTable, ConflictTarget, RowChange};
use basalt_plan::row_security::{CheckedRow, PolicyCheck, PolicyTest};
use basalt_types::Datum;
use basalt_types::schema::ColumnIndex;
use basalt_types::trigger::{TriggerEvent, TriggerTiming};

use super::row_query::RowQueryExec;
use super::row_rules::{ROUTING_ROWS, RowLocation, RowRules};
use super::triggers::observes_action_order;
use super::write_set::{Change, KeyCheck};
use super::{StatementEvents, StatementWrites, exclusions};
use crate::constraints::constraint_errors;
use crate::memory::row_bytes;
use crate::operator::Row;
use crate::procedural::PendingWrites;
use crate::{ExecContext, Memory};

/// The size in bytes up to which the keys of a command are checked together under any memory limit.
const DEPENDENT_BATCH_BYTES_MIN: usize = 256 << 10;
/// The number of a writer's first rows, after any of which the simulator may end a batch.
const FORCED_BATCH_ROWS: u64 = 32;

/// The properties of a command that determine how its rows are buffered.
#[derive(Clone, Copy, Default)]
pub struct WriteMode {
    pub keys: KeyDependence,
    /// Whether the statement can find a stored row that it has already changed.
    pub revisits_old_rows: bool,
    /// Whether `ON CONFLICT DO UPDATE` can find a row that the statement has written.
    pub revisits_new_rows: bool,
    /// Whether a locking clause of the statement can find a stored row that it has already changed.
    pub precedes_locks: bool,
}

/// The way in which the unique keys of a command's rows depend on each other.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum KeyDependence {
    /// A row may take a key that a later row gives up, so keys are checked after the last
    /// row.
    #[default]
    Simultaneous,
    /// No row takes the key of another, so keys can be checked at any time.
    Independent,
    /// `ON CONFLICT` must see the keys of all earlier rows, so keys are checked at once.
    Sequential,
}

/// The writer of one command's changes to one table, partition or view.
pub struct TableWriter<'p> {
    pub rules: RowRules<'p>,
    /// The policy checks, over the columns of the table that the statement names.
    pub(super) policies: &'p [PolicyCheck],
    pub(super) mode: WriteMode,
    /// The triggers and exclusion constraints, which only a procedural statement has.
    pub(super) procedural: Option<&'p Arc<ChangedTable>>,
    /// The partitions, if the table is partitioned.
    pub(super) routing: Option<&'p Routing>,
    /// The table's position in the statement's foreign key plan, if it is listed there.
    related: Option<usize>,
    /// Whether triggers can observe that the referential actions alternate from row to row.
    alternates_actions: bool,
    /// The trigger groups that have begun, in the order of their `BEFORE` statement triggers.
    groups: Vec<(TriggerEvent, usize)>,
    /// The columns that updates assign, if the statement is procedural.
    pub(super) assigned: Vec<ColumnIndex>,
    /// This table as a leaf of the partitioned table that the statement names, if it names one.
    pub(super) as_leaf: Option<&'p Leaf>,
    /// The writers for the leaves that have had rows, by position.
    pub(super) leaves: BTreeMap<usize, TableWriter<'p>>,
    /// The outcomes of the next rows of an `ON CONFLICT` command, if they were [inserted
    /// ahead](super::upsert_batch).
    pub(super) inserted_ahead: VecDeque<UpsertOutcome>,
    /// The number of changed rows.
    pub count: u64,
}

/// The outcome of inserting a row with `ON CONFLICT`.
pub enum Insertion {
    Written,
    /// The row conflicts with this existing row.
    Conflict(Row),
    /// A trigger or an exclusion constraint has kept the row out.
    Skipped,
}

impl<'p> TableWriter<'p> {
    pub fn new(
        rules: RowRules<'p>,
        policies: &'p [PolicyCheck],
        mode: WriteMode,
        writes: &StatementWrites<'p>,
    ) -> TableWriter<'p> {
        let (prepared, id) = (writes.prepared, rules.table.id);
        let keys = prepared.foreign_keys.as_ref().filter(|_| !rules.table.is_partitioned());
        let related =
            keys.and_then(|plan| plan.tables.iter().position(|listed| listed.table.id == id));
        TableWriter {
            rules,
            policies,
            mode,
            procedural: prepared.procedural.as_ref().and_then(|plan| plan.table(id)),
            routing: prepared.routing(id).map(|routing| &**routing),
            related,
            alternates_actions: (keys.zip(related).filter(|_| prepared.procedural.is_some()))
                .is_some_and(|(plan, table)| observes_action_order(plan, table)),
            groups: Vec::new(),
            assigned: Vec::new(),
            as_leaf: None,
            leaves: BTreeMap::new(),
            inserted_ahead: VecDeque::new(),
            count: 0,
        }
    }

    pub fn is_view(&self) -> bool {
        self.procedural.is_some() && self.rules.table.view().is_some()
    }

    /// Returns whether no stage before [`TableWriter::write`] needs the values of a new row, apart
    /// from `NOT NULL` constraints.
    pub fn accepts_encoded_rows(&self) -> bool {
        self.procedural.is_none()
            && self.routing.is_none()
            && self.rules.checks.is_empty()
            && self.policies.is_empty()
            && !self.mode.revisits_old_rows
    }

    /// Fires the `BEFORE` statement triggers for `event`. An update assigns `columns`.
    pub fn begin(
        &mut self,
        event: TriggerEvent,
        mut columns: Vec<ColumnIndex>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let Some(table) = self.procedural else { return Ok(()) };
        // A `BEFORE` trigger can change the input of any generated column.
        let changes_any = event == TriggerEvent::Update
            && table.table.constraints.triggers.iter().any(|def| {
                def.is_per_row && def.timing == TriggerTiming::Before && def.events.contains(&event)
            });
        let is_affected = |check: &&RowCheckStep| {
            changes_any
                || check.condition.columns().any(|at| columns.contains(&(at as ColumnIndex)))
        };
        let checks = self.rules.checks.iter().filter(is_affected);
        let generated: Vec<ColumnIndex> = checks.filter_map(|check| check.generates).collect();
        columns.extend(generated);
        let group = writes.events.triggers.begin_group(table, event, &columns, context)?;
        self.groups.push((event, group));
        self.assigned.extend(columns);
        Ok(())
    }

    /// Queues the command's referential actions and `AFTER` statement triggers.
    pub fn end(
        &self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let command = writes.events.keys.end_command();
        for (_, group) in self.groups.iter().rev() {
            writes.events.triggers.end_group(*group, command, context)?;
        }
        Ok(())
    }

    /// Returns whether the statement has already updated or deleted the stored `row`.
    pub fn has_changed(
        &self,
        row: &[Datum],
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        if !self.mode.revisits_old_rows || self.is_view() {
            return Ok(false);
        }
        let (rules, location) = self.locate(row, context)?;
        if self.procedural.is_none() {
            return Ok(writes.sets.of(rules).has_removed(&location));
        }
        writes.changed_rows.contains(changed_row(RowVersion::Old, rules, &location), context)
    }

    /// Returns whether the statement itself has written the current `row`.
    pub fn has_written(
        &self,
        row: &[Datum],
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let (rules, location) = self.locate(row, context)?;
        if self.procedural.is_none() {
            return Ok(writes.sets.of(rules).has_written(&location));
        }
        writes.changed_rows.contains(changed_row(RowVersion::New, rules, &location), context)
    }

    /// Checks `row` against the policies and view conditions for its `version`.
    ///
    /// # Errors
    /// 42501 for a policy, and 44000 for `WITH CHECK OPTION`.
    #[inline]
    pub fn check_policies(
        &self,
        version: CheckedRow,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        for check in self.policies {
            if check.row == version {
                self.check_policy(check, row, context)?;
            }
        }
        Ok(())
    }

    fn check_policy(
        &self,
        check: &PolicyCheck,
        own: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let row = &self.as_leaf.map_or_else(|| own.to_vec(), |leaf| leaf.routed_row(own));
        let holds = match &check.test {
            PolicyTest::Condition(condition) => condition.eval_condition(row, &context.eval)?,
            PolicyTest::Query(query) => {
                let mut running = RowQueryExec::new(query, row, context)?;
                context.drive(|context| running.poll_row(context))?.is_some()
            }
        };
        match check.row {
            _ if holds => Ok(()),
            CheckedRow::Written => {
                Err(constraint_errors::check_option(&check.violation, self.rules.table, own))
            }
            _ => Err(constraint_errors::policy(&check.violation)),
        }
    }

    /// Inserts, updates or deletes a row, and leaves the version that was written in `new`. Returns
    /// false if a trigger has suppressed the change, and the row of an insert is then unspecified.
    pub fn change(
        &mut self,
        old: Option<&[Datum]>,
        mut new: Option<&mut Row>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        if let Some(routing) = self.routing {
            return self.change_routed(routing, old, new, writes, context);
        }
        if !self.fire_before(old, new.as_deref_mut(), writes, context)? {
            return Ok(false);
        }
        if let Some(row) = new.as_deref_mut() {
            let version = if old.is_some() { CheckedRow::Updated } else { CheckedRow::Inserted };
            self.complete(row, version, context)?;
        }
        self.write(Change::new(old, new.map(|row| &row[..])), writes, context)?;
        Ok(true)
    }

    /// Inserts `row` unless it has a conflict in `target`, and leaves its completed version there.
    pub fn insert_unless_conflict(
        &mut self,
        row: &mut Row,
        target: ConflictTarget,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Insertion> {
        if let Some(routing) = self.routing {
            return self.insert_routed(routing, row, target, writes, context);
        }
        let existing = if let Some(outcome) = self.inserted_ahead.pop_front() {
            *row = outcome.row;
            outcome.existing
        } else {
            if !self.fire_before(None, Some(row), writes, context)? {
                return Ok(Insertion::Skipped);
            }
            self.complete(row, CheckedRow::Inserted, context)?;
            if let Some(table) = self.procedural {
                // The outcome decides which triggers fire, so the row cannot wait for a batch.
                writes.flush(context)?;
                if exclusions::is_excluded(table, target.arbiters, row, context)? {
                    return Ok(Insertion::Skipped);
                }
                let mut outcomes =
                    upsert(table, vec![row.clone()], target, false, writes, context)?;
                outcomes.pop().and_then(|outcome| outcome.existing)
            } else {
                let carried = (!context.reader.is_remote()).then_some(&*writes.carried);
                writes.sets.of(self.rules).insert_unless_conflict(row, target, carried, context)?
            }
        };
        if let Some(existing) = existing {
            return Ok(Insertion::Conflict(existing));
        }
        self.after_write(Change::new(None, Some(row)), writes, context)?;
        Ok(Insertion::Written)
    }

    /// Returns the trigger group for `event` on the procedural `table`.
    fn group(
        &mut self,
        table: &Arc<ChangedTable>,
        event: TriggerEvent,
        writes: &mut StatementWrites<'p>,
    ) -> SqlResult<usize> {
        if let Some((_, group)) = self.groups.iter().find(|(known, _)| *known == event) {
            return Ok(*group);
        }
        if self.as_leaf.is_none() {
            return Err(SqlError::internal("a row is changed before its command has begun"));
        }
        let group = writes.events.triggers.group(table, event, &self.assigned);
        self.groups.push((event, group));
        Ok(group)
    }

    /// Fires the row triggers that precede a change, which may replace `new`. Returns false if one
    /// has suppressed the change.
    #[inline]
    pub(super) fn fire_before(
        &mut self,
        old: Option<&[Datum]>,
        mut new: Option<&mut Row>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let Some(table) = self.procedural else { return Ok(true) };
        if let Some(row) = new.as_deref_mut() {
            self.rules.clear_generated_columns(row);
        }
        let group = self.group(table, event_of(old, new.as_deref().map(Vec::as_slice)), writes)?;
        writes.events.triggers.groups[group].fire_before(&self.assigned, old, new, context)
    }

    /// Computes the generated columns of a new `row`, and checks it with the policies for
    /// `version`.
    pub(super) fn complete(
        &self,
        row: &mut Row,
        version: CheckedRow,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        if self.is_view() {
            return Ok(());
        }
        if version == CheckedRow::Inserted && self.count == 0 {
            self.rules.place_nearby(row, context)?;
        }
        self.rules.generate_columns(row, context)?;
        self.check_policies(version, row, context)?;
        self.rules.check_row(row, context)
    }

    /// Buffers a `change` whose new row is [complete](TableWriter::complete).
    pub fn write(
        &mut self,
        change: Change<'_>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        match self.procedural {
            None => writes.sets.of(self.rules).apply(change, self.key_check(context), context)?,
            Some(_) if self.is_view() => {}
            Some(table) => self.queue(table, change, writes, context)?,
        }
        self.after_write(change, writes, context)
    }

    fn key_check(&self, context: &ExecContext<'_>) -> KeyCheck {
        match self.mode.keys {
            KeyDependence::Sequential => KeyCheck::Immediate,
            // A statement whose rows belong to other replica sets should find out early.
            KeyDependence::Independent
                if self.count < ROUTING_ROWS && !context.reader.is_remote() =>
            {
                KeyCheck::Immediate
            }
            _ => KeyCheck::Batched,
        }
    }

    /// Adds `change` to the SQL runner's pending writes, and writes them if they fill a batch.
    fn queue(
        &self,
        table: &Arc<ChangedTable>,
        change: Change<'_>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let bytes = change.old.into_iter().chain(change.new).map(row_bytes).sum();
        context.memory.reserve(bytes)?;
        writes.queued_bytes += bytes;
        context.sql_runner()?.queue(
            table,
            RowChange::new(change.old, change.new),
            writes.read_after,
        )?;
        if !self.is_batch_full(writes.queued_bytes, writes, context.memory) {
            return Ok(());
        }
        self.end_batch(writes, context).map(drop)
    }

    /// Moves the foreign key work of a procedural statement to a temporary file if it takes too
    /// much memory. Must be called between two rows.
    #[inline]
    pub(super) fn limit_key_queue(
        &self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let held = if self.procedural.is_some() { writes.events.keys.bytes() } else { 0 };
        if held == 0 || !self.is_batch_full(held, writes, context.memory) {
            return Ok(());
        }
        // If the batch is written, no row so far has taken a key that a later row gives up.
        if self.end_batch(writes, context)? {
            writes.events.keys.merge_command();
        }
        writes.events.keys.spill(context)
    }

    /// Returns whether a batch must end because one of its buffers has `held` bytes.
    fn is_batch_full(&self, held: usize, writes: &StatementWrites<'p>, memory: &Memory) -> bool {
        match self.mode.keys {
            KeyDependence::Simultaneous => is_dependent_batch_full(held, writes, memory),
            _ => held >= memory.batch_bytes() || self.should_release(held, memory),
        }
    }

    /// Writes the queued changes. Returns whether any are postponed instead, because they may need
    /// the keys of later rows.
    fn end_batch(
        &self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let may_need_later_keys = match self.mode.keys {
            KeyDependence::Simultaneous => true,
            // A trigger can change a key that the update does not assign.
            KeyDependence::Independent => {
                !self.assigned.is_empty() && !writes.prepared.is_oversized()
            }
            KeyDependence::Sequential => false,
        };
        if !may_need_later_keys {
            return writes.flush(context).map(|()| false);
        }
        let is_postponed = context.sql_runner()?.flush_or_postpone()?;
        context.memory.release(std::mem::take(&mut writes.queued_bytes));
        Ok(is_postponed)
    }

    /// Returns whether to end a batch early in order to release the `held` bytes of its work.
    fn should_release(&self, held: usize, memory: &Memory) -> bool {
        // Each batch can cost several round trips, so the number of batches that the simulator
        // forces must not be proportional to the number of rows.
        let may_force = self.count < FORCED_BATCH_ROWS || self.count.is_power_of_two();
        memory.is_short(held)
            || (held > 0
                && may_force
                && basalt_runtime::buggify!("statement: a batch of writes ends early"))
    }

    /// Checks a buffered `change` against `WITH CHECK OPTION`, and queues its foreign keys.
    fn after_write(
        &mut self,
        change: Change<'_>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        if let Some(row) = change.new {
            self.check_policies(CheckedRow::Written, row, context)?;
        }
        if let (Some(table), Some(plan)) = (self.related, &writes.prepared.foreign_keys) {
            let keys = &mut writes.events.keys;
            keys.has_pending_check = !plan.omits_rechecks;
            if let Some(old) = change.old.filter(|_| plan.omits_rechecks) {
                let pending = match context.procedural {
                    Some(procedural) => procedural.sql_runner().pending_children(),
                    None => writes.modes.pending_children.clone(),
                };
                keys.has_pending_check = !pending.is_empty()
                    && pending.contains(self.rules.table.id, self.rules.locate(old)?.1);
            }
            keys.add(plan, table, change, context)?;
        }
        if let Some(old) = change.old.filter(|_| self.mode.precedes_locks && !self.is_view()) {
            let location = self.rules.locate(old)?;
            context.memory.reserve_key(&location.1)?;
            context.cte_rows.changed_rows().borrow_mut().insert((self.rules.table.id, location));
        }
        if self.procedural.is_some() && !self.is_view() {
            let old = change.old.filter(|_| self.mode.revisits_old_rows);
            let new = change.new.filter(|_| self.mode.revisits_new_rows);
            for (version, row) in [(RowVersion::Old, old), (RowVersion::New, new)] {
                let Some(row) = row else { continue };
                let entry = changed_row(version, self.rules, &self.rules.locate(row)?);
                writes.changed_rows.insert(entry, context)?;
            }
        }
        self.record(change, writes, context)
    }

    /// Counts `change`, and queues its `AFTER` row triggers.
    #[inline]
    pub(super) fn record(
        &mut self,
        change: Change<'_>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        self.count += 1;
        let Some(table) = self.procedural else { return Ok(()) };
        let group = self.group(table, event_of(change.old, change.new), writes)?;
        let StatementEvents { triggers, keys } = &mut writes.events;
        let command = keys.running_command();
        let has_queued = triggers.record(group, command, &self.assigned, change, context)?;
        if self.related.is_some()
            && (has_queued || self.alternates_actions || triggers.groups[group].has_early_triggers)
        {
            keys.end_row();
        }
        Ok(())
    }
}

/// The result of trying to insert one row.
pub struct UpsertOutcome {
    /// The proposed row, with its generated columns.
    pub row: Row,
    /// The row that it conflicts with, or `None` if it was inserted.
    pub existing: Option<Row>,
}

/// Tries to insert the complete `rows` into `table`, and returns the outcome of each. If they are
/// inserted ahead of their other stages, stops before a row that violates another unique key.
pub(super) fn upsert(
    table: &Arc<ChangedTable>,
    rows: Vec<Row>,
    target: ConflictTarget,
    is_ahead: bool,
    writes: &mut StatementWrites<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<Vec<UpsertOutcome>> {
    let (sql_runner, mut found) = (context.sql_runner()?, Vec::<Row>::new());
    let step = PendingWrites::upsert(sql_runner.statement(), table, rows.clone(), target, is_ahead);
    sql_runner.run(&step, &[], &mut found)?;
    assert!(is_ahead || found.len() == rows.len(), "each row has an outcome");
    writes.read_after = Some(sql_runner.completed_statements()?);
    let outcome = |(row, found): (Row, Row)| UpsertOutcome {
        row,
        existing: (!found.is_empty()).then_some(found),
    };
    Ok(rows.into_iter().zip(found).map(outcome).collect())
}

/// Returns whether a command whose rows may take each other's keys must end its batch, because it
/// would otherwise run out of memory. The batch has `held` bytes in one of its buffers.
fn is_dependent_batch_full(held: usize, writes: &StatementWrites<'_>, memory: &Memory) -> bool {
    // An oversized statement is already known not to fit.
    let bytes_max =
        if writes.prepared.is_oversized() { memory.batch_bytes() } else { memory.limit() / 2 };
    held >= DEPENDENT_BATCH_BYTES_MIN && (held >= bytes_max || memory.is_short(held))
}

/// The version of a changed row that has been at a location.
#[derive(Clone, Copy)]
enum RowVersion {
    Old,
    New,
}

/// Returns the entry in [`StatementWrites::changed_rows`] for the `version` of a row of `rules`.
fn changed_row(version: RowVersion, rules: RowRules<'_>, (bucket, key): &RowLocation) -> Vec<u8> {
    let (table, bucket) = (rules.table.id.0.to_be_bytes(), bucket.0.to_be_bytes());
    [&[version as u8][..], &table, &bucket, key].concat()
}

fn event_of(old: Option<&[Datum]>, new: Option<&[Datum]>) -> TriggerEvent {
    match (old, new) {
        (None, _) => TriggerEvent::Insert,
        (_, None) => TriggerEvent::Delete,
        _ => TriggerEvent::Update,
    }
}
