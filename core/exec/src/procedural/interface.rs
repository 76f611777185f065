//! The interface between a procedural statement and the SQL runner on which it runs.

use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use basalt_base::{SqlError, SqlResult, UserId};
use basalt_expr::EvalContext;
use basalt_plan::exclusion::{ExclusionAction, ExclusionPlan};
use basalt_plan::logical::LockedTable;
use basalt_plan::procedural::{
    BoundTrigger, ChangedTable, ConflictTarget, ProceduralPlan, RowChange, Step,
};
use basalt_plan::{Plan, Prepared, TableAccess};
use basalt_types::Datum;
use basalt_types::composite::CompositeType;
use basalt_types::schema::{TableDef, TableRef};
use basalt_types::trigger::{TriggerDef, TriggerEvent};

use super::postponed_changes::PostponedChanges;
use crate::operator::Row;
use crate::spill::wait_for;
use crate::time_slice::SLICE_ROWS;
use crate::write::transition_tables::{TransitionRows, TransitionTable};
use crate::{ExecContext, Memory, PendingChildren, Reader, ReturningSink, RowSink};

/// A procedural statement and its environment.
#[derive(Clone, Copy)]
pub struct ProceduralStatement<'a> {
    pub prepared: &'a Arc<Prepared>,
    pub plan: &'a ProceduralPlan,
    pub sql_runner: &'a dyn ProceduralRunner,
    /// The source of the preferred buckets for new rows. No rows are read through it.
    pub reader: &'a dyn Reader,
    /// The context of expressions, with the statement's parameters.
    pub eval: EvalContext<'a>,
    pub memory: &'a Memory,
}

/// A running procedural statement, as its operators and its write pipeline see it.
pub trait ProceduralContext {
    fn sql_runner(&self) -> &dyn ProceduralRunner;

    /// Records that a lazy query has locked the `tables` of `row`, after any earlier rows.
    fn record_locked_row(&self, tables: &[LockedTable], row: &Row);

    /// Returns the batch that starts at row `at` of the part `param`, or `None` at its end. The
    /// outer `None` means that `param` is a CTE, whose rows are in [`ExecContext::cte_rows`].
    fn batch_at(
        &self,
        param: usize,
        at: usize,
        context: &ExecContext<'_>,
    ) -> Option<Poll<SqlResult<Option<Vec<Row>>>>>;
}

impl ExecContext<'_> {
    /// Returns the statement's SQL runner, or fails with XX000 if the statement is not procedural.
    pub(crate) fn sql_runner(&self) -> SqlResult<&dyn ProceduralRunner> {
        self.procedural
            .map(ProceduralContext::sql_runner)
            .ok_or_else(|| SqlError::internal("the statement is not procedural"))
    }

    /// Returns whether operators must compute only one row per call, because that may have effects.
    pub(crate) fn is_row_by_row(&self) -> bool {
        self.procedural.is_some() && self.slice.batch_rows() == 1
    }

    /// Runs an internal statement on the SQL runner, and returns its rows with their memory
    /// reserved.
    pub(crate) fn fetch(&self, statement: &Arc<Prepared>) -> SqlResult<Vec<Row>> {
        let mut rows = Vec::new();
        self.sql_runner()?.run(
            statement,
            &[],
            &mut ReturningSink { rows: &mut rows, memory: self.memory },
        )?;
        Ok(rows)
    }

    /// Calls `poll` until it is ready, and suspends the statement while that waits for a temporary
    /// file.
    pub(crate) fn wait_for_disk<T>(
        &self,
        poll: impl FnMut() -> Poll<SqlResult<T>>,
    ) -> SqlResult<T> {
        wait_for(&|| self.sql_runner()?.wait_for_disk(), poll)
    }

    /// Calls `advance` until it is ready, each time with a new time slice that is charged to the
    /// SQL runner.
    pub(crate) fn drive<T>(
        &self,
        mut advance: impl FnMut(&ExecContext<'_>) -> Poll<SqlResult<T>>,
    ) -> SqlResult<T> {
        let sql_runner = self.sql_runner()?;
        loop {
            let slice = &self.slice.renewed();
            let eval = EvalContext { budget: slice.work(), ..self.eval };
            let advanced = advance(&ExecContext { slice, eval, ..*self })?;
            sql_runner.charge(if slice.check_steps() {
                SLICE_ROWS
            } else {
                slice.rows_charged().max(1)
            })?;
            if let Poll::Ready(output) = advanced {
                return Ok(output);
            }
            if self.memory.take_disk_wait() {
                sql_runner.wait_for_disk()?;
            }
        }
    }
}

/// The transaction in which a procedural statement runs. Any method may suspend the fiber.
pub trait ProceduralRunner {
    /// Returns the procedural statement.
    fn statement(&self) -> &Arc<Prepared>;

    /// Runs an internal query on the procedural statement's snapshot, which has none of its writes.
    fn read(
        &self,
        query: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<()>;

    /// Runs an internal statement on a new snapshot, which has all writes except the pending ones.
    fn run(
        &self,
        statement: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<()>;

    /// Adds a change of `table` to the pending writes. The SQL runner writes them before user code
    /// runs a statement that uses the table, and before it sets a savepoint. The old row was read
    /// after the statement numbered `read_after`, or from the snapshot for `None`.
    fn queue(
        &self,
        table: &Arc<ChangedTable>,
        change: RowChange,
        read_after: Option<u64>,
    ) -> SqlResult<()>;

    /// Returns the number of the transaction's last completed statement, which may be internal.
    fn completed_statements(&self) -> SqlResult<u64>;

    /// Returns the number of the last statement whose writes the snapshot has, or `None` if the
    /// transaction has written nothing.
    fn command_id(&self) -> SqlResult<Option<u64>>;

    /// Returns the rows whose foreign key checks wait for the commit or for the end of a `COPY`.
    fn pending_children(&self) -> PendingChildren;

    /// Writes all pending writes.
    fn flush(&self) -> SqlResult<()>;

    /// Like [`ProceduralRunner::flush`], in the middle of a command whose later rows may give up
    /// unique keys. The changes that cannot be written yet are [postponed](PostponedChanges), and
    /// stay pending. Returns whether there are any.
    fn flush_or_postpone(&self) -> SqlResult<bool>;

    /// Fails with `42501` unless the current user may call the functions in the `WHEN` condition of
    /// `trigger`.
    fn check_condition(&self, trigger: &BoundTrigger) -> SqlResult<()>;

    /// Calls a trigger's function. Returns the visible columns of its result, or `None` for NULL.
    fn fire(&self, call: &TriggerCall<'_>) -> SqlResult<Option<Vec<Datum>>>;

    /// Fires a constraint trigger, or queues it for the commit if it is deferred.
    fn fire_or_defer(&self, trigger: DeferredTrigger) -> SqlResult<()>;

    /// [Adds](super::PagedTables::add) a transition table to those of the session.
    fn add_paged_table(&self, rows: &Rc<TransitionRows>) -> u32;

    /// Runs `body` with the privileges of the role `owner`.
    fn as_owner(&self, owner: UserId, body: &mut dyn FnMut() -> SqlResult<()>) -> SqlResult<()>;

    /// Accounts for processing `rows` rows, and lets other tasks run if the time slice is used up.
    fn charge(&self, rows: usize) -> SqlResult<()>;

    /// Waits until temporary file I/O has made progress.
    fn wait_for_disk(&self) -> SqlResult<()>;
}

/// One invocation of a trigger.
pub struct TriggerCall<'a> {
    pub table: &'a TableDef,
    pub trigger: &'a TriggerDef,
    pub event: TriggerEvent,
    pub row_type: CompositeType,
    /// All columns of the rows, or `None` if the event has no such row.
    pub(crate) old: Option<&'a [Datum]>,
    pub(crate) new: Option<&'a [Datum]>,
    pub transition_tables: &'a [TransitionTable],
}

impl TriggerCall<'_> {
    /// Returns the fields of `OLD`, or `None` if the event has no old row.
    pub fn old_fields(&self) -> Option<Vec<Datum>> {
        self.old.map(|row| visible(self.table, row))
    }

    /// Returns the fields of `NEW`, or `None` if the event has no new row.
    pub fn new_fields(&self) -> Option<Vec<Datum>> {
        self.new.map(|row| visible(self.table, row))
    }
}

/// An invocation of a constraint trigger, which can outlive its statement.
#[derive(Clone, Debug)]
pub struct DeferredTrigger {
    pub table: TableRef,
    pub trigger: Arc<TriggerDef>,
    pub event: TriggerEvent,
    pub row_type: CompositeType,
    pub change: RowChange,
    /// The statement that wrote the row, if this is the recheck of a deferrable constraint that the
    /// row violated. `trigger` then has only the name, OID and deferral of the constraint's index.
    pub recheck: Option<Arc<Prepared>>,
}

impl DeferredTrigger {
    /// Returns the internal statement of a [recheck](DeferredTrigger::recheck) for the current
    /// definition `table`, or `None` if this is a trigger or the constraint is gone.
    ///
    /// # Errors
    /// As [`ExclusionPlan::all`].
    pub fn recheck_statement(&self, table: &TableRef) -> SqlResult<Option<Arc<Prepared>>> {
        let Some(writer) = &self.recheck else { return Ok(None) };
        let plan = ExclusionPlan::all(table)?
            .into_iter()
            .find(|of| of.definition().id.0 == self.trigger.oid);
        let rows = self.change.new.iter().cloned().collect();
        Ok(plan.map(|plan| plan.statement(writer, ExclusionAction::Fail, rows)))
    }

    pub fn call(&self) -> TriggerCall<'_> {
        TriggerCall {
            table: &self.table,
            trigger: &self.trigger,
            event: self.event,
            row_type: self.row_type,
            old: self.change.old.as_deref(),
            new: self.change.new.as_deref(),
            transition_tables: &[],
        }
    }
}

/// Returns the values of the visible columns in a `row` of `table`.
pub fn visible(table: &TableDef, row: &[Datum]) -> Vec<Datum> {
    let mut values = Vec::with_capacity(row.len());
    for (column, value) in table.columns.iter().zip(row) {
        if !column.hidden {
            values.push(value.clone());
        }
    }
    values
}

/// The changes of one table that a procedural statement has made and not yet written.
pub struct PendingWrites {
    pub table: Arc<ChangedTable>,
    pub changes: Vec<RowChange>,
    /// The earlier changes, if they could not be written.
    pub postponed: Option<Box<PostponedChanges>>,
    /// The last statement whose writes were visible when any of the old rows was read.
    pub read_after: u64,
}

impl PendingWrites {
    /// Returns the internal statement of `procedural` that writes `changes`, which are pending ones
    /// or halves of postponed ones. See [`Step::Write`]. `has_other_writers` is set if user code
    /// may have changed the old rows since they were read.
    pub fn statement(
        &self,
        procedural: &Prepared,
        changes: Vec<RowChange>,
        has_other_writers: bool,
    ) -> Arc<Prepared> {
        let mut access = TableAccess::default();
        access.add_with_indexes(&self.table.table, true);
        let step = Step::Write {
            table: self.table.clone(),
            changes,
            read_after: has_other_writers.then_some(self.read_after),
            is_split: self.postponed.is_some(),
        };
        Arc::new(procedural.internal(Plan::Step(Box::new(step)), access))
    }

    /// Returns the internal statement of `procedural` for a [`Step::Upsert`].
    pub(crate) fn upsert(
        procedural: &Prepared,
        table: &Arc<ChangedTable>,
        rows: Vec<Row>,
        target: ConflictTarget,
        is_ahead: bool,
    ) -> Arc<Prepared> {
        let mut access = TableAccess::default();
        access.locking.locks_conflicts = true;
        access.add_with_indexes(&table.table, true);
        let step = Step::Upsert { table: table.clone(), rows, target, is_ahead };
        Arc::new(procedural.internal(Plan::Step(Box::new(step)), access))
    }
}
