//! The part of the scans in the interleaved executions of a [subplan](super::subplan).

use std::cell::Cell;
use std::task::Poll;

use basalt_types::schema::TableDef;

use crate::{ExecContext, Prefetch};

/// The state that an interleaved execution shares with its scans and nested subplans.
pub struct Interleaving {
    /// The bytes that the execution has read, reserved or output in its current step. They bound
    /// both its memory and the work that is wasted if the consumer stops early.
    pub(super) weight: Cell<usize>,
    /// The weight that the step may reach.
    pub(super) allowance: usize,
    /// Whether the execution is waiting for a requested read.
    pub(super) is_blocked: Cell<bool>,
}

impl Interleaving {
    /// Adds `bytes` to the weight of the execution.
    pub(crate) fn charge(&self, bytes: usize) {
        self.weight.update(|weight| weight + bytes);
    }
}

/// Requests `read` of `table` and returns `Pending`, if the execution is interleaved and the read
/// would wait.
pub fn poll_read(table: &TableDef, read: Prefetch<'_>, context: &ExecContext<'_>) -> Poll<()> {
    if let Some(interleaving) = context.interleaving
        && context.reader.coordinator().is_some_and(|coordinator| coordinator.request(table, read))
    {
        interleaving.is_blocked.set(true);
        return Poll::Pending;
    }
    Poll::Ready(())
}
