//! The stages that follow a statement's last command: [foreign keys](super::foreign_keys), exclusion
//! constraints and `AFTER` triggers.

mod actions;
mod checks;

use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::foreign_key::{ChildUse, ForeignKeyPlan, KeyTask};

pub use checks::KeyTaskExec;

use super::{StatementWrites, exclusions};
use crate::operator::Row;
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
    /// The children that have been found and not yet passed to `action`.
    children: std::vec::IntoIter<Row>,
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
            exclusions::enforce(&writes.events.triggers, context)?;
            writes.events.triggers.fire_queued(context)?;
        }
        Poll::Ready(Ok(()))
    }

    /// Applies the referential actions and checks the foreign keys of `plan`, for all queued changes.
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
                for task in writes.events.keys.next_tasks(plan, context) {
                    self.running.push(KeyStage::begin(plan, Arc::new(task), writes, context)?);
                }
                self.running.reverse();
            }
            let Some(stage) = self.running.last_mut() else { return Poll::Ready(Ok(())) };
            ready!(stage.advance(writes, context))?;
            self.running.pop();
        }
    }
}

impl<'p> KeyStage<'p> {
    fn begin(
        plan: &'p Arc<ForeignKeyPlan>,
        task: Arc<KeyTask>,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<KeyStage<'p>> {
        let action = match &*task {
            KeyTask::FindChildren { key, removed, purpose: ChildUse::Action(_) } => {
                Some(ActionExec::begin(plan, *key, removed.clone(), writes, context)?)
            }
            _ => None,
        };
        if context.hosted.is_some() {
            let children = context.fetch(&writes.prepared.key_statement(task))?.into_iter();
            return Ok(KeyStage { search: None, children, action });
        }
        let search = Some(KeyTaskExec::new(plan, task));
        Ok(KeyStage { search, children: Vec::new().into_iter(), action })
    }

    fn advance(
        &mut self,
        writes: &mut StatementWrites<'p>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        while self.search.is_some() || self.children.len() > 0 {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            if let Some(action) = self.action.as_mut().filter(|_| self.children.len() > 0) {
                action.apply(&mut self.children, writes, context)?;
            } else if let Some(search) = &mut self.search {
                let mut found = Vec::new();
                let sink = &mut ReturningSink { rows: &mut found, memory: context.memory };
                let advanced = search.advance(writes, context, sink)?;
                self.children = found.into_iter();
                ready!(advanced);
                self.search = None;
            }
        }
        if let Some(action) = &self.action {
            ready!(writes.check_unique_keys(context))?;
            action.writer.end(writes);
        }
        Poll::Ready(Ok(()))
    }
}
