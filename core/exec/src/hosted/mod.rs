//! Execution of the remainder of a [hosted](basalt_plan::hosted) statement.
//!
//! It is synchronous code on a routine's fiber. The ordinary operators evaluate its expressions,
//! and read the rows of its parts like those of CTEs. Everything that touches a table goes to the
//! [`StatementHost`].
//!
//! | module | contents |
//! |---|---|
//! | `interface` | the host, and the data that passes through it |
//! | `runner` | operators, subqueries and parts |
//! | `changes` | `INSERT`, `UPDATE`, `DELETE` and `MERGE`, one row at a time |
//! | `writer`, `partitions` | the path of one row into a table, or into its partition |
//! | `triggers` | firing triggers, and the queue of `AFTER` triggers |
//! | `references` | foreign keys and their actions |
//! | `exclusions` | exclusion constraints and deferrable keys |

mod changes;
mod exclusions;
mod interface;
mod partitions;
mod references;
mod runner;
mod triggers;
mod writer;

use basalt_base::SqlResult;
use basalt_plan::{Plan, explain};
use basalt_types::Datum;
use basalt_types::trigger::TriggerEvent;

pub use interface::{
    DeferredTrigger, HostedStatement, PendingWrites, StatementHost, TransitionTable, TriggerCall,
};
pub use triggers::StatementEvents;

use crate::{CommandTag, NullSink, RowSink, next_batch, open};
use runner::Runner;

impl HostedStatement<'_> {
    /// Runs the statement, and sends its result to `sink`. Its writes may still be pending
    /// afterward, and [`HostedStatement::finish`] must follow with the same `events`.
    ///
    /// # Errors
    /// Any error of the statement or its user code. The host must then roll the statement back.
    pub fn run(
        self,
        events: &mut StatementEvents,
        sink: &mut dyn RowSink,
    ) -> SqlResult<CommandTag> {
        let mut runner = Runner::new(self);
        if self.prepared.analyze.is_none() {
            return runner.run(events, sink);
        }
        let count = match runner.run(events, &mut NullSink)? {
            CommandTag::Select(count) => count,
            _ => 0,
        };
        for line in explain::analyze_lines(self.prepared, &runner.instrumentation, count, false) {
            sink.row(&[Datum::text(line)])?;
        }
        Ok(CommandTag::Explain)
    }

    /// Ends the statement: writes its rows, enforces its foreign keys and fires its `AFTER`
    /// triggers.
    ///
    /// # Errors
    /// As [`HostedStatement::run`].
    pub fn finish(self, mut events: StatementEvents) -> SqlResult<()> {
        if events.is_empty() {
            return Ok(());
        }
        let runner = Runner::new(self);
        self.host.flush()?;
        runner.enforce_foreign_keys(&mut events)?;
        runner.enforce_exclusions(&events)?;
        runner.fire_queued(&events)
    }

    /// Runs a `TRUNCATE`, by calling `truncate` between its triggers.
    ///
    /// # Errors
    /// As [`HostedStatement::run`].
    pub fn around_truncate(self, truncate: impl FnOnce() -> SqlResult<()>) -> SqlResult<()> {
        let (runner, mut events) = (Runner::new(self), StatementEvents::default());
        for table in &self.plan.tables {
            let group = runner.begin_group(&mut events, table, TriggerEvent::Truncate, &[])?;
            events.end_group(group);
        }
        truncate()?;
        runner.fire_queued(&events)
    }
}

impl Runner<'_> {
    fn run(
        &mut self,
        events: &mut StatementEvents,
        sink: &mut dyn RowSink,
    ) -> SqlResult<CommandTag> {
        self.run_subqueries(false, events)?;
        self.prefetch_parts(usize::MAX)?;
        let tag = match &self.statement.prepared.plan {
            Plan::Query(plan) => {
                let (mut operator, mut count) = (open(plan), 0);
                operator.expect_rows(usize::MAX);
                while let Some(batch) = self.drive(|context| next_batch(&mut operator, context))? {
                    count += batch.len() as u64;
                    self.send(&batch, sink)?;
                }
                CommandTag::Select(count)
            }
            plan => self.change_rows(plan, events, sink)?,
        };
        self.run_subqueries(true, events).map(|()| tag)
    }

    /// Runs the subqueries and CTEs that come before the main plan, or those that come after it.
    fn run_subqueries(&mut self, after_main: bool, events: &mut StatementEvents) -> SqlResult<()> {
        let prepared = self.statement.prepared;
        for (param, subquery) in (prepared.params.len()..).zip(&prepared.subqueries) {
            if subquery.runs_after_main != after_main {
                continue;
            }
            self.prefetch_parts(param)?;
            match &subquery.plan {
                Plan::Query(plan) => self.run_subquery(param, plan, subquery.kind)?,
                plan => {
                    let mut rows = Vec::new();
                    self.change_rows(plan, events, &mut self.collector(&mut rows))?;
                    self.cte_rows.insert(param, rows.into());
                }
            }
        }
        Ok(())
    }
}
