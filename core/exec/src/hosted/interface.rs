//! The interface between a hosted statement and the routine host on which it runs.

use std::sync::Arc;

use basalt_base::{SqlResult, UserId};
use basalt_expr::EvalContext;
use basalt_plan::exclusion::{ExclusionAction, ExclusionPlan};
use basalt_plan::hosted::{ConflictAction, HostedPlan, RowChange, Step};
use basalt_plan::{Plan, Prepared, RowLock, TableAccess, layout_of};
use basalt_types::Datum;
use basalt_types::composite::CompositeType;
use basalt_types::schema::{TableDef, TableRef};
use basalt_types::trigger::{TriggerDef, TriggerEvent};

use crate::{Memory, Reader, RowSink};

/// A hosted statement and its environment.
#[derive(Clone, Copy)]
pub struct HostedStatement<'a> {
    pub prepared: &'a Arc<Prepared>,
    pub plan: &'a HostedPlan,
    pub host: &'a dyn StatementHost,
    /// The source of the preferred buckets for new rows. No rows are read through it.
    pub reader: &'a dyn Reader,
    /// The context of expressions, with the statement's parameters.
    pub eval: EvalContext<'a>,
    pub memory: &'a Memory,
}

/// The transaction in which a hosted statement runs. Any method may suspend the fiber.
pub trait StatementHost {
    /// Runs an internal statement, which does not see the pending writes.
    fn run(
        &self,
        statement: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<()>;

    /// Adds a change of `table` by `statement` to the pending writes. The host writes them before
    /// user code runs a statement that uses the table, and before it sets a savepoint.
    fn queue(&self, statement: &Arc<Prepared>, table: &TableRef, change: RowChange);

    /// Writes all pending writes.
    fn flush(&self) -> SqlResult<()>;

    /// Calls a trigger's function. Returns the visible columns of its result, or `None` for NULL.
    fn fire(&self, call: &TriggerCall<'_>) -> SqlResult<Option<Vec<Datum>>>;

    /// Fires a constraint trigger, or queues it for the commit if it is deferred.
    fn fire_or_defer(&self, trigger: DeferredTrigger) -> SqlResult<()>;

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
    /// The visible columns of the rows, or `None` if the event has no such row.
    pub old: Option<Vec<Datum>>,
    pub new: Option<Vec<Datum>>,
    pub transition_tables: &'a [TransitionTable],
}

/// The old or new versions of all rows that a statement has changed.
pub struct TransitionTable {
    pub name: String,
    /// An array of values of the table's row type.
    pub rows: Datum,
}

/// An invocation of a constraint trigger, which can outlive its statement.
#[derive(Clone, Debug)]
pub struct DeferredTrigger {
    pub table: TableRef,
    pub trigger: Arc<TriggerDef>,
    pub event: TriggerEvent,
    pub row_type: CompositeType,
    pub change: RowChange,
    /// The statement that wrote the row, if this is the recheck of a deferrable constraint that the row
    /// violated. `trigger` then has only the name, OID and deferral of the constraint's index.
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
            old: self.change.old.as_deref().map(|row| visible(&self.table, row)),
            new: self.change.new.as_deref().map(|row| visible(&self.table, row)),
            transition_tables: &[],
        }
    }
}

/// Returns the values of the visible columns in a `row` of `table`.
pub fn visible(table: &TableDef, row: &[Datum]) -> Vec<Datum> {
    let columns = table.columns.iter().zip(row);
    columns.filter(|(column, _)| !column.hidden).map(|(_, value)| value.clone()).collect()
}

/// The changes of one table that a hosted statement has made and not yet written.
pub struct PendingWrites {
    pub statement: Arc<Prepared>,
    pub table: TableRef,
    pub changes: Vec<RowChange>,
}

impl PendingWrites {
    /// Returns the internal statement that writes the changes. With `lock`, it locks any row that
    /// it reports as a conflict.
    pub fn into_statement(
        self,
        on_conflict: ConflictAction,
        lock: Option<RowLock>,
    ) -> Arc<Prepared> {
        let PendingWrites { statement, table, changes } = self;
        let mut access = TableAccess { locks_targets: lock, ..TableAccess::default() };
        access.add_with_indexes(&table, true);
        let step = Step::Write { layout: layout_of(&table), table, changes, on_conflict };
        Arc::new(statement.internal(Plan::Step(Box::new(step)), access))
    }
}
