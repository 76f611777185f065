//! The stages that follow a statement's last command: [foreign keys](super::foreign_keys),
//! exclusion constraints and `AFTER` triggers.

mod actions;
mod checks;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::{SqlResult, TableId};
use basalt_plan::foreign_key::{ChildUse, ForeignKeyPlan, KeyTask};

pub use checks::KeyTaskExec;

use super::StatementWrites;
use super::foreign_keys::QueuedTask;
use crate::memory::row_bytes;
use crate::operator::Row;
use crate::procedural::part_rows::PartRows;
use crate::{ExecContext, ReturningSink};
use actions::ActionExec;

/// The progress of the final stages across time slices.
#[derive(Default)]
pub struct FinalStages<'p> {
    /// The foreign key tasks that have begun, the next one last.
    running: Vec<KeyStage<'p>>,
}

/// One running foreign key task.
struct KeyStage<'p> {
    /// The search, or `None` once it is complete.
    search: Option<KeyTaskExec<'p>>,
    /// The result of a procedural statement's search and the position of its next row, until all
    /// rows have been moved to `children`.
    result: Option<(Box<PartRows>, usize)>,
    /// The children that have been found and not yet passed to `action`.
    children: VecDeque<Row>,
    action: Option<ActionExec<'p>>,
}

impl<'p> FinalStages<'p> {
    /// Runs the stages for `writes`, or returns `Pending` if the time slice runs out first.
    pub fn advance(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        if let Some(plan) = &writes.prepared.foreign_keys {
            ready!(self.enforce_foreign_keys(plan, writes, context))?;
        }
        if !writes.events.is_empty() {
            writes.events.triggers.enforce_exclusions(context)?;
            writes.events.triggers.fire_queued(context)?;
        }
        Poll::Ready(Ok(()))
    }

    /// Applies the referential actions and checks the foreign keys of `plan`, for all queued
    /// changes.
    ///
    /// # Errors
    /// 23503 for a violation that is not deferred, and any error of an action.
    fn enforce_foreign_keys(
        &mut self,
        plan: &'p Arc<ForeignKeyPlan>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        loop {
            if self.running.is_empty() {
                let cause = writes.events.keys.next_cause(context)?;
                if let Some(cause) = cause {
                    writes.events.triggers.fire_earlier_commands(cause, context)?;
                }
                let tasks = writes.events.keys.next_tasks(plan, context)?;
                fire_early_triggers(plan, &tasks, cause, writes, context)?;
                for task in tasks {
                    self.running.push(KeyStage::begin(plan, task, writes, context)?);
                }
                self.running.reverse();
            }
            if self.running.len() > 1 {
                // Finish all searches before any action, because an action can move a row into a
                // partition that a sibling task searches.
                for stage in &mut self.running {
                    ready!(stage.search(writes, context))?;
                }
            }
            let Some(stage) = self.running.last_mut() else { return Poll::Ready(Ok(())) };
            ready!(stage.advance(writes, context))?;
            self.running.pop();
        }
    }
}

/// Fires the row triggers that precede `tasks`, on the tables whose changes have caused those
/// tasks. `cause` is the number of their command, if they are actions.
fn fire_early_triggers(
    plan: &ForeignKeyPlan,
    tasks: &[QueuedTask],
    cause: Option<usize>,
    writes: &mut StatementWrites<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    let is_cause = |id: TableId| {
        let table = plan.tables.iter().position(|listed| listed.table.id == id);
        table.is_some_and(|table| {
            tasks.iter().any(|queued| match &queued.task {
                KeyTask::FindChildren { key, .. } => plan.keys[*key].referenced_in(table).is_some(),
                KeyTask::FindParents(references) => {
                    references.iter().any(|(key, _)| plan.keys[*key].child == table)
                }
            })
        })
    };
    writes.events.triggers.fire_early(is_cause, cause, context)
}

/// Runs `task` in an internal statement of a procedural one, and returns the children that it
/// finds.
fn run_search(
    plan: &ForeignKeyPlan,
    task: KeyTask,
    writes: &StatementWrites<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<PartRows> {
    let search = checks::child_search(plan, &task)?;
    let mut statement = writes.prepared.key_statement(Arc::new(task));
    statement.access.relations.columns_read.child_search = search.map(Arc::new);
    PartRows::of_step(Arc::new(statement), context)
}

impl<'p> KeyStage<'p> {
    fn begin(
        plan: &'p Arc<ForeignKeyPlan>,
        QueuedTask { task, overflow }: QueuedTask,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<KeyStage<'p>> {
        let mut action = match &task {
            KeyTask::FindChildren { key, removed, purpose: ChildUse::Action(_) } => {
                Some(ActionExec::begin(plan, *key, removed.clone(), writes, context)?)
            }
            _ => None,
        };
        if context.procedural.is_some() {
            if let (Some(overflow), &KeyTask::FindChildren { key, purpose, .. }) = (overflow, &task)
            {
                basalt_runtime::sometimes!("statement: an action spans several batches");
                while let Some(keys) = writes.events.keys.next_overflow(overflow, context)? {
                    let removed = Arc::new(keys);
                    let part = KeyTask::FindChildren { key, removed: removed.clone(), purpose };
                    let children = run_search(plan, part, writes, context)?;
                    if let Some(action) = &mut action {
                        action.set_aside(children, &removed, context)?;
                    }
                }
            }
            let children = run_search(plan, task, writes, context)?;
            writes.read_after = Some(context.sql_runner()?.completed_statements()?);
            if let Some(action) = &action
                && (!children.is_empty() || action.has_set_aside())
            {
                action.check_transition_tables(writes)?;
            }
            let result = (!children.is_empty()).then(|| (Box::new(children), 0));
            return Ok(KeyStage { search: None, result, children: VecDeque::new(), action });
        }
        let search = Some(KeyTaskExec::new(plan, Arc::new(task)));
        Ok(KeyStage { search, result: None, children: VecDeque::new(), action })
    }

    /// Continues the search, if it is incomplete, and adds the rows that it finds to `children`.
    fn search(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        let Some(search) = &mut self.search else { return Poll::Ready(Ok(())) };
        let mut found = Vec::new();
        let sink = &mut ReturningSink { rows: &mut found, memory: context.memory };
        let advanced = search.advance(writes, context, sink)?;
        if !found.is_empty()
            && context.reader.is_remote()
            && !std::mem::replace(&mut writes.has_locked_parents, true)
        {
            writes.sets.lock_removed_rows(context.reader)?;
        }
        self.children.extend(found);
        ready!(advanced);
        self.search = None;
        Poll::Ready(Ok(()))
    }

    /// Moves the next batch of `result` to `children`.
    fn read_result(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        let Some((rows, at)) = &mut self.result else { return Poll::Ready(Ok(())) };
        let Some(batch) = ready!(rows.batch_at(*at, context))? else {
            self.result = None;
            return Poll::Ready(Ok(()));
        };
        *at += batch.len();
        // Reading the batch has released the same amount, so this cannot exceed a limit.
        context.memory.charge(batch.iter().map(|row| row_bytes(row)).sum());
        self.children.extend(batch);
        Poll::Ready(Ok(()))
    }

    fn advance(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        while self.search.is_some() || self.result.is_some() || !self.children.is_empty() {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            match self.action.as_mut().filter(|_| !self.children.is_empty()) {
                Some(action) => action.apply(&mut self.children, writes, context)?,
                None if self.result.is_some() => ready!(self.read_result(context))?,
                None => ready!(self.search(writes, context))?,
            }
        }
        if let Some(action) = &mut self.action {
            ready!(action.apply_set_aside(writes, context))?;
            ready!(writes.check_unique_keys(context))?;
            action.writer.end(writes, context)?;
            writes.count_indirect(action.writer.count, context);
        }
        Poll::Ready(Ok(()))
    }
}
