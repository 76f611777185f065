//! The wait events shown in `pg_stat_activity` and `pg_locks`.

use std::collections::BTreeMap;

use basalt_base::TransactionId;
use basalt_cluster::activity::WaitEvent;
use basalt_runtime::Mono;

/// The current wait event of each statement that is blocked on this instance, by its session's
/// process ID.
#[derive(Debug, Default)]
pub struct WaitEvents(pub(in crate::transactions::monitor) BTreeMap<i32, SessionWait>);

impl WaitEvents {
    /// Returns the number of statements that are waiting for a lock.
    pub fn lock_waiters(&self) -> usize {
        self.0.values().filter(|wait| wait.is_for_lock()).count()
    }
}

#[derive(Debug)]
pub struct SessionWait {
    pub(in crate::transactions::monitor) event: WaitEvent,
    /// When the wait began, in microseconds since 2000-01-01 UTC.
    pub(in crate::transactions::monitor) since: i64,
    pub(in crate::transactions::monitor) began: Mono,
    /// The waiting transaction, if the wait is for a row lock.
    pub(in crate::transactions::monitor) transaction: Option<TransactionId>,
    /// Whether the wait has been reported as long.
    pub(in crate::transactions::monitor) is_long: bool,
}

impl SessionWait {
    pub fn is_for_lock(&self) -> bool {
        self.event != WaitEvent::Sleep
    }
}
