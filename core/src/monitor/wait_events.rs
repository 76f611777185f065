//! Statements that wait for something that others want to know of.

use std::collections::BTreeMap;

use basalt_base::TransactionId;
use basalt_cluster::activity::WaitEvent;

/// Statements that wait at this instance for something that others want to know of, by the process ids of their
/// sessions.
#[derive(Debug, Default)]
pub struct Waits(pub BTreeMap<i32, Waiting>);

impl Waits {
    pub fn end(&mut self, pid: i32) {
        self.0.remove(&pid);
    }
}

#[derive(Debug)]
pub struct Waiting {
    pub event: WaitEvent,
    /// Microseconds since 2000.
    pub since: i64,
    /// Who waits for a lock.
    pub transaction: Option<TransactionId>,
}
