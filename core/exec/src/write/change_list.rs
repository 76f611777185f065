//! The changes that a statement keeps for its `AFTER` triggers and exclusion constraints. They
//! continue in a temporary file, so that their size does not limit the statement.

use std::cell::RefCell;
use std::task::Poll;

use basalt_base::SqlResult;
use basalt_plan::procedural::RowChange;
use basalt_types::trigger::TriggerEvent;

use super::write_set::Change;
use crate::ExecContext;
use crate::operator::Row;
use crate::spill::row_store::RowStore;

/// A list of changes of one kind. It can be used only in a procedural statement.
pub(super) struct ChangeList {
    event: TriggerEvent,
    /// The old values of each change, followed by its new values.
    rows: RefCell<RowStore>,
}

impl ChangeList {
    pub fn new(event: TriggerEvent) -> ChangeList {
        ChangeList { event, rows: RefCell::default() }
    }

    pub fn len(&self) -> usize {
        self.rows.borrow().len()
    }

    /// Appends `change`. Fails if memory or temporary space is exhausted.
    pub fn push(&mut self, change: Change<'_>, context: &ExecContext<'_>) -> SqlResult<()> {
        let (rows, memory) = (self.rows.get_mut(), context.memory);
        rows.push(
            [change.old.unwrap_or_default(), change.new.unwrap_or_default()].concat(),
            memory,
        )?;
        rows.spill_above(memory.buffer_bytes(), memory);
        wait_for(context, || rows.poll_flush(memory))
    }

    /// Returns the change at the position `at`. Fails if the temporary file cannot be read.
    pub fn get(&self, at: usize, context: &ExecContext<'_>) -> SqlResult<RowChange> {
        let split = |row: &Row| match self.event {
            TriggerEvent::Insert => RowChange::new(None, Some(&row[..])),
            TriggerEvent::Delete => RowChange::new(Some(&row[..]), None),
            _ => {
                let (old, new) = row.split_at(row.len() / 2);
                RowChange::new(Some(old), Some(new))
            }
        };
        wait_for(context, || self.rows.borrow_mut().poll_row(at, context.memory).map_ok(split))
    }
}

/// Returns the result of `poll`, and suspends the statement only while that waits for the disk.
fn wait_for<T>(
    context: &ExecContext<'_>,
    mut poll: impl FnMut() -> Poll<SqlResult<T>>,
) -> SqlResult<T> {
    match poll() {
        Poll::Ready(result) => result,
        Poll::Pending => context.drive(|_| poll()),
    }
}
