//! The foreign key stage of the write pipeline, which runs after a statement's last command.
//!
//! Each change is queued for both sides of the foreign keys in which its row takes part:
//!
//! ```text
//!   as a parent   its referenced key is gone    find the children and cascade, set or reject
//!   as a child    its referencing key is new    the parent must exist, or else 23503
//! ```
//!
//! A referential action is a command like any other, so its changes join the same queue. As in
//! PostgreSQL, the actions for an earlier command come first, and those for one command run in the
//! order in which their keys were created. New references and `NO ACTION` are checked last, because
//! by then an action may have changed the child, or another parent may have taken over the key.
//!
//! The work is divided into [tasks](KeyTask) for many rows each, so the number of round trips depends
//! on the depth of a cascade and not on its width.

mod actions;
mod checks;
mod modes;
mod parents;
mod queue;
mod values;

use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::foreign_key::{ChildUse, ForeignKeyPlan, KeyTask};

pub use checks::KeyTaskExec;
pub use modes::{ConstraintMode, ConstraintModes, ConstraintName};
pub use parents::DeferredFkCheck;
pub use queue::KeyQueue;

use super::StatementWrites;
use crate::operator::Row;
use crate::{ExecContext, ReturningSink};
use actions::ActionExec;

/// One running task of the stage.
pub struct KeyStage<'p> {
    /// The search, or `None` once it is complete.
    search: Option<KeyTaskExec<'p>>,
    /// The children that have been found and not yet passed to `action`.
    children: std::vec::IntoIter<Row>,
    action: Option<ActionExec<'p>>,
}

impl<'p> StatementWrites<'p> {
    /// Applies the referential actions and checks the foreign keys of `plan`, for all queued changes.
    ///
    /// # Errors
    /// 23503 for a violation that is not deferred, and any error of an action.
    pub(super) fn enforce_foreign_keys(
        &mut self,
        plan: &'p Arc<ForeignKeyPlan>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        loop {
            let mut stage = match self.key_stage.take() {
                Some(stage) => stage,
                None => match self.events.keys.next_task(plan, context) {
                    Some(task) => Box::new(KeyStage::begin(plan, Arc::new(task), self, context)?),
                    None => return Poll::Ready(Ok(())),
                },
            };
            if stage.advance(self, context)?.is_pending() {
                self.key_stage = Some(stage);
                return Poll::Pending;
            }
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
