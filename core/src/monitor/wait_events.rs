//! The wait events shown in `pg_stat_activity` and `pg_locks`.

use std::collections::BTreeMap;

use basalt_base::TransactionId;
use basalt_cluster::activity::WaitEvent;

/// The current wait event of each statement that is blocked on this instance, by its session's
/// process ID.
#[derive(Debug, Default)]
pub struct WaitEvents(pub BTreeMap<i32, SessionWait>);

impl WaitEvents {
    pub fn end(&mut self, pid: i32) {
        self.0.remove(&pid);
    }
}

#[derive(Debug)]
pub struct SessionWait {
    pub event: WaitEvent,
    /// When the wait began, in microseconds since 2000-01-01 UTC.
    pub since: i64,
    /// The waiting transaction, if the wait is for a row lock.
    pub transaction: Option<TransactionId>,
}
