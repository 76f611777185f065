//! A [lazy](basalt_plan::procedural::LazyPlan) query between two fetches.
//!
//! Operators keep their state between batches, and no internal statement is running at that point.
//! A suspended query is therefore only data. It holds no fiber, and each fetch continues it on the
//! SQL runner of the statement that fetches, with that statement's role, settings and timeout.

use std::fmt;
use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_plan::{Plan, Prepared};

use super::interface::ProceduralStatement;
use super::runner::{RunState, Runner};
use crate::open::open_with_limit;
use crate::operator::{ExecNode, Row};
use crate::{RowSink, next_batch, poll_sink};

struct Progress<'p> {
    state: RunState<'p>,
    operator: ExecNode<'p>,
}

self_cell::self_cell!(
    struct PlanWithProgress {
        owner: Arc<Prepared>,
        #[not_covariant]
        dependent: Progress,
    }
);

/// The operators and intermediate results of a lazy query that has been opened.
pub struct SuspendedQuery(PlanWithProgress);

impl fmt::Debug for SuspendedQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SuspendedQuery").finish_non_exhaustive()
    }
}

impl SuspendedQuery {
    /// Opens the lazy query `statement`. Runs its early parts, but nothing that has a side effect.
    ///
    /// # Errors
    /// The errors of those parts, except for the ones that rows cause.
    pub fn open(statement: ProceduralStatement<'_>) -> SqlResult<SuspendedQuery> {
        let progress = PlanWithProgress::try_new(statement.prepared.clone(), |prepared| {
            let Plan::Query(plan) = &prepared.plan else {
                return Err(SqlError::internal("a lazy statement is not a query"));
            };
            let state = RunState::new(prepared, statement.eval.params);
            let runner = Runner { statement, state: &state };
            runner.drive(|context| Poll::Ready(runner.run_early_parts(context)))?;
            Ok(Progress { state, operator: open_with_limit(plan, true) })
        });
        progress.map(SuspendedQuery)
    }

    /// Returns the plan with which the query was opened.
    pub fn plan(&self) -> &Arc<Prepared> {
        self.0.borrow_owner()
    }

    /// Returns the key of the row that the query has locked last, for each of its references to
    /// `table`.
    pub fn locked_keys(&self, table: TableId) -> Vec<Row> {
        self.0.with_dependent(|_, progress| {
            let keys = progress.state.locked_keys.borrow();
            keys.iter().filter(|(id, _)| *id == table).map(|(_, key)| key.clone()).collect()
        })
    }

    /// Sends at least `wanted` further rows to `sink`, or fewer if the query ends, and returns
    /// their number. `statement` must have the plan and the memory account with which it was
    /// opened.
    ///
    /// # Errors
    /// Any error of the query or its user code. The query cannot continue afterward.
    pub fn fetch(
        &mut self,
        statement: ProceduralStatement<'_>,
        wanted: usize,
        sink: &mut dyn RowSink,
    ) -> SqlResult<usize> {
        self.0.with_dependent_mut(|prepared, progress| {
            assert!(Arc::ptr_eq(prepared, statement.prepared), "the query has another plan");
            let (runner, operator) =
                (Runner { statement, state: &progress.state }, &mut progress.operator);
            let mut count = 0;
            runner.drive(|context| {
                ready!(poll_sink(sink, context.memory))?;
                while count < wanted {
                    operator.expect_rows(wanted - count);
                    let Some(batch) = ready!(next_batch(operator, context))? else { break };
                    count += batch.len();
                    batch.iter().try_for_each(|row| sink.row(row))?;
                }
                Poll::Ready(Ok(count))
            })
        })
    }
}
