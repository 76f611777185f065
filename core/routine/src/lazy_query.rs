//! The statements that open and continue a [lazy query](basalt_session::lazy_query).

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_exec::procedural::SuspendedQuery;
use basalt_exec::{CommandTag, NullSink, RowSink};
use basalt_plan::{Physical, Plan, Prepared, TableAccess};
use basalt_session::Tag;
use basalt_session::lazy_query::{LazyStep, OpenQuery};
use basalt_session::statement_snapshot::{SnapshotExtent, StatementSnapshot};
use basalt_shard::transactions::transaction_lost;
use basalt_types::Datum;

use crate::routine_context::RoutineContext;

impl RoutineContext<'_> {
    /// Performs the `step` that the session has asked of the statement `prepared`, and leaves the
    /// reply with the session.
    pub(crate) fn run_lazy_step(
        &mut self,
        step: LazyStep,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<Tag> {
        let (query, count) = match step {
            LazyStep::Open(snapshot) => {
                (Some(Box::new(self.open_lazy(prepared, params, snapshot)?)), 0)
            }
            LazyStep::Fetch(mut query, wanted) => {
                let count = self.fetch_lazy(&mut query, wanted, rows)?;
                ((count >= wanted).then_some(query), count)
            }
            LazyStep::Suspended(_) => unreachable!("the session takes each reply"),
        };
        self.context.routines.lazy_step.replace(query.map(LazyStep::Suspended));
        Ok(CommandTag::Select(count as u64).into())
    }

    /// Opens the query on `snapshot`, or on a new one for `None`.
    fn open_lazy(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        snapshot: Option<StatementSnapshot>,
    ) -> SqlResult<OpenQuery> {
        let plan = prepared.procedural.as_ref().expect("a lazy query is procedural");
        let lazy = plan.lazy.expect("the query is lazy");
        // A fetch cannot restart, so the shares of the replica sets must agree from the start.
        let extent = if lazy.needs_global_snapshot {
            SnapshotExtent::GlobalWanted
        } else {
            SnapshotExtent::Optimistic
        };
        // A leader takes its share of a snapshot only when that is first read.
        let early_parts = plan.parts.iter().filter(|part| part.is_early);
        let mut early_reads = early_parts.flat_map(|part| part.statement.access.tables());
        let must_fix_snapshot = lazy.has_late_reads
            && snapshot.is_none()
            && self.transaction()?.is_read_committed()
            && !early_reads.any(|table| table >= TableId::FIRST_USER);
        let mut open = |routine_context: &mut Self| -> SqlResult<OpenQuery> {
            if must_fix_snapshot {
                let mut access = TableAccess::default();
                access.effects.fixes_snapshot = true;
                let plan = Plan::Query(Physical::Values { rows: Vec::new() });
                let query = Arc::new(prepared.internal(plan, access));
                routine_context.read_snapshot(&query, &[], &mut NullSink)?;
            }
            let memory = routine_context.engine.statement_memory(&routine_context.context.memory);
            let operators =
                routine_context.with_query(prepared, params, &memory, SuspendedQuery::open)?;
            routine_context.check_own_definitions(prepared)?;
            Ok(OpenQuery {
                operators,
                memory,
                transaction: routine_context.transaction()?.id(),
                snapshot: routine_context.snapshot_for_cursor(lazy.has_late_reads)?,
                draft_steps: routine_context.draft_steps(),
            })
        };
        match snapshot {
            Some(mut snapshot) => self.with_cursor_snapshot(&mut snapshot, &mut open),
            None => self.with_snapshot_from(plan.command_id, extent, &mut open),
        }
    }

    /// Sends at least `wanted` further rows of `query` to `rows`, or fewer at its end. Returns
    /// their number.
    fn fetch_lazy(
        &mut self,
        query: &mut OpenQuery,
        wanted: usize,
        rows: &mut dyn RowSink,
    ) -> SqlResult<usize> {
        let OpenQuery { operators, memory, transaction, snapshot, draft_steps } = query;
        if self.transaction()?.id() != *transaction {
            return Err(transaction_lost());
        }
        let (prepared, memory) = (operators.plan().clone(), &*memory);
        let fetched = self.with_cursor_snapshot(snapshot, &mut |routine_context| {
            routine_context.with_query(&prepared, &[], memory, |statement| {
                operators.fetch(statement, wanted, &mut *rows)
            })
        });
        fetched.map_err(|error| {
            // A routine that is retried would only make the same change again.
            if error.is_table_changed() && self.draft_steps() > *draft_steps {
                let message = "a table was altered while a cursor was using it";
                return self.doom(SqlError::new(SqlState::ObjectInUse, message));
            }
            error
        })
    }
}
