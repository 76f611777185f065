//! The report of a lock wait from the leader to the instance of the waiting session.

use basalt_base::error::RivalStatement;
use basalt_base::{TableId, wire_struct};

use crate::activity::WaitEvent;

/// The news of a lock wait for the instance of the waiting session, which knows its statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockWaitNews {
    pub pid: i32,
    pub event: WaitEvent,
    pub waited_us: u64,
    /// Whether the wait has ended. If not, it has just become long.
    pub has_ended: bool,
    pub table: Option<TableId>,
    /// The statement that has written the row.
    pub rival: Option<RivalStatement>,
}

wire_struct!(LockWaitNews { pid, event, waited_us, has_ended, table, rival });
