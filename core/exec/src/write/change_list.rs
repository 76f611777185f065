//! The changes that a statement keeps for its `AFTER` triggers and exclusion constraints. They
//! continue in a temporary file, so that their size does not limit the statement.

use std::cell::{Cell, RefCell};
use std::task::Poll;

use basalt_base::SqlResult;
use basalt_plan::procedural::RowChange;
use basalt_types::Datum;
use basalt_types::trigger::TriggerEvent;

use super::write_set::Change;
use crate::ExecContext;
use crate::memory::row_bytes;
use crate::spill::row_store::RowStore;

/// A list of changes of one kind. It can be used only in a procedural statement.
pub(super) struct ChangeList {
    event: TriggerEvent,
    /// The old values of each change, followed by its new values.
    rows: RefCell<RowStore>,
    bytes: Cell<usize>,
}

impl ChangeList {
    pub fn new(event: TriggerEvent) -> ChangeList {
        ChangeList { event, rows: RefCell::default(), bytes: Cell::new(0) }
    }

    pub fn len(&self) -> usize {
        self.rows.borrow().len()
    }

    /// Returns the memory in bytes that all changes would take if they were decoded.
    pub fn decoded_bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Appends `change`. Fails if memory or temporary space is exhausted.
    pub fn push(&self, change: Change<'_>, context: &ExecContext<'_>) -> SqlResult<()> {
        let row = [change.old.unwrap_or_default(), change.new.unwrap_or_default()].concat();
        self.bytes.update(|bytes| bytes + row_bytes(&row));
        self.rows.borrow_mut().push_buffered(row, context.memory)?;
        context.wait_for_disk(|| self.rows.borrow_mut().poll_written())
    }

    /// Returns the change at the position `at`. Fails if the temporary file cannot be read.
    pub fn get(&self, at: usize, context: &ExecContext<'_>) -> SqlResult<RowChange> {
        context.wait_for_disk(|| self.poll_get(at))
    }

    /// Like [`ChangeList::get`], but returns `Pending` instead of waiting for the disk.
    pub fn poll_get(&self, at: usize) -> Poll<SqlResult<RowChange>> {
        self.rows.borrow_mut().poll_row(at).map_ok(|row| split_change(self.event, row))
    }
}

/// Returns the change for `event` whose old values, followed by its new values, are `values`.
pub(crate) fn split_change(event: TriggerEvent, values: &[Datum]) -> RowChange {
    match event {
        TriggerEvent::Insert => RowChange::new(None, Some(values)),
        TriggerEvent::Delete => RowChange::new(Some(values), None),
        _ => {
            let (old, new) = values.split_at(values.len() / 2);
            RowChange::new(Some(old), Some(new))
        }
    }
}
