//! Execution of the remainder of a [procedural](basalt_plan::procedural) statement.
//!
//! It is synchronous code on a routine's fiber. The ordinary operators and the ordinary
//! [write pipeline](crate::write) process its rows, and read the rows of its parts like those of
//! CTEs. Everything that touches a table goes to the [`ProceduralRunner`].
//!
//! | module | contents |
//! |---|---|
//! | `interface` | the SQL runner, and the data that passes through it |
//! | `runner`, `part_rows` | subqueries and parts, which run on demand |
//! | `deferred_triggers` | the trigger calls that wait for the commit |
//! | `postponed_changes` | the writes of a large command whose rows take each other's keys |
//! | `suspended` | a lazy query between two fetches |

mod deferred_triggers;
mod interface;
pub(crate) mod part_rows;
mod postponed_changes;
mod runner;
mod suspended;

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::context::NoRow;
use basalt_plan::{Plan, explain};
use basalt_types::Datum;
use basalt_types::trigger::TriggerEvent;

pub use crate::write::StatementEvents;
pub use crate::write::transition_tables::{PagedTables, TransitionRows, TransitionTable};
pub use deferred_triggers::{DeferredTriggers, StepTime};
pub(crate) use interface::visible;
pub use interface::{
    DeferredTrigger, PendingWrites, ProceduralContext, ProceduralRunner, ProceduralStatement,
    TriggerCall,
};
pub use postponed_changes::PostponedChanges;
pub use suspended::SuspendedQuery;

use crate::spill::row_store::{RowStore, StoreSink};
use crate::write::StatementWrites;
use crate::write::final_stages::FinalStages;
use crate::write::statement::DmlExec;
use crate::write::triggers::TriggerQueue;
use crate::{CommandTag, ConstraintModes, NullSink, RowSink, open, poll_sink, send_rows};
use runner::{RunState, Runner};

impl ProceduralStatement<'_> {
    /// Runs the statement, and sends its result to `sink`. [`ProceduralStatement::finish`] must
    /// follow with the same `events`.
    ///
    /// # Errors
    /// Any error of the statement or its user code. The SQL runner must then roll the statement
    /// back.
    pub fn run(
        self,
        events: &mut StatementEvents,
        sink: &mut dyn RowSink,
    ) -> SqlResult<CommandTag> {
        // `SELECT f(…)` needs no operators. The SQL runner evaluates the function.
        if let Some(expr) = self.prepared.sole_expression()
            && self.plan.parts.is_empty()
            && self.prepared.outer_params == 0
            && !basalt_runtime::buggify!("statement: a function call takes the general path")
        {
            return sink.row(&[expr.eval(&NoRow, &self.eval)?]).map(|()| CommandTag::Select(1));
        }
        let state = &RunState::new(self.prepared, self.eval.params);
        let runner = Runner { statement: self, state };
        if self.prepared.analyze.is_none() {
            return runner.run(events, sink);
        }
        let count = match runner.run(events, &mut NullSink)? {
            CommandTag::Select(count) => count,
            _ => 0,
        };
        for line in explain::analyze_lines(self.prepared, &state.instrumentation, count, false) {
            sink.row(&[Datum::text(line)])?;
        }
        Ok(CommandTag::Explain)
    }

    /// Ends the statement: enforces its remaining constraints and fires its `AFTER` triggers.
    ///
    /// # Errors
    /// As [`ProceduralStatement::run`].
    pub fn finish(self, events: &mut StatementEvents) -> SqlResult<()> {
        if events.is_empty() {
            return Ok(());
        }
        let events = std::mem::take(events);
        if self.prepared.foreign_keys.is_none() && !events.triggers.has_work() {
            return Ok(());
        }
        let mut writes = StatementWrites::new(self.prepared, ConstraintModes::default());
        writes.events = events;
        let mut stages = FinalStages::default();
        let state = &RunState::new(self.prepared, self.eval.params);
        Runner { statement: self, state }.drive(|context| stages.advance(&mut writes, context))
    }

    /// Runs a `TRUNCATE`, by calling `truncate` between its triggers.
    ///
    /// # Errors
    /// As [`ProceduralStatement::run`].
    pub fn around_truncate(self, truncate: impl FnOnce() -> SqlResult<()>) -> SqlResult<()> {
        let state = &RunState::new(self.prepared, self.eval.params);
        let (runner, mut triggers) = (Runner { statement: self, state }, TriggerQueue::default());
        for table in &self.plan.tables {
            runner.drive(|context| {
                let group = triggers.begin_group(table, TriggerEvent::Truncate, &[], context)?;
                Poll::Ready(triggers.end_group(group, 0, context))
            })?;
        }
        truncate()?;
        runner.drive(|context| Poll::Ready(triggers.fire_queued(context)))
    }
}

impl<'a> Runner<'a, '_> {
    fn run(&self, events: &mut StatementEvents, sink: &mut dyn RowSink) -> SqlResult<CommandTag> {
        let prepared = self.statement.prepared;
        // The internal statements that check constraints get the modes from their transaction.
        let mut writes = StatementWrites::new(prepared, ConstraintModes::default());
        writes.events = std::mem::take(events);
        self.run_modifying_ctes(false, &mut writes)?;
        let tag = self.run_plan(&prepared.plan, &mut writes, sink)?;
        self.run_modifying_ctes(true, &mut writes)?;
        *events = writes.events;
        Ok(tag)
    }

    fn run_plan(
        &self,
        plan: &'a Plan,
        writes: &mut StatementWrites<'a>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<CommandTag> {
        let Plan::Query(plan) = plan else {
            let mut command = DmlExec::new(plan, writes)?;
            return self.drive(|context| {
                ready!(poll_sink(sink, context.memory))?;
                command.advance(writes, context, sink)
            });
        };
        let (mut operator, mut count) = (open(plan), 0);
        operator.expect_rows(usize::MAX);
        self.drive(|context| {
            ready!(poll_sink(sink, context.memory))?;
            send_rows(&mut operator, &mut count, false, context, sink)
        })?;
        Ok(CommandTag::Select(count))
    }

    /// Runs the CTEs with effects that come before the main plan, or those that come after it.
    fn run_modifying_ctes(
        &self,
        after_main: bool,
        writes: &mut StatementWrites<'a>,
    ) -> SqlResult<()> {
        let ProceduralStatement { prepared, memory, .. } = self.statement;
        for (param, subquery) in (prepared.params.len()..).zip(&prepared.subqueries) {
            if subquery.runs_after_main == after_main && !matches!(subquery.plan, Plan::Query(_)) {
                let mut rows = RowStore::for_statement(prepared);
                self.run_plan(&subquery.plan, writes, &mut StoreSink { rows: &mut rows, memory })?;
                self.state.cte_rows.set(param, rows)?;
            } else if subquery.changes_settings && !after_main {
                self.drive(|context| self.state.cte_rows.complete(param, context))?;
            }
        }
        Ok(())
    }
}
