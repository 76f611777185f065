//! The activity of logical replication, the data source of `pg_stat_subscription` and related
//! views.
//!
//! Times are in microseconds since 2000-01-01 UTC. A time or position of 0 is unknown.

use basalt_base::{TableId, wire_struct};

/// The report of one instance, or the merged reports of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationActivity {
    pub workers: Vec<WorkerActivity>,
    pub senders: Vec<SenderActivity>,
    /// The size of the changes that a replica keeps for slots, or the largest of those sizes.
    pub feed_bytes: u64,
}

/// The state of a session that streams a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SenderActivity {
    pub pid: i32,
    /// Whether everything that was committed before the stream started has been sent.
    pub is_caught_up: bool,
    /// The position before which all transactions have been sent.
    pub sent_lsn: u64,
    /// The positions in the client's last reply.
    pub written_lsn: u64,
    pub flushed_lsn: u64,
    pub applied_lsn: u64,
    /// The times at which that reply was sent and received.
    pub reply_sent_at: i64,
    pub reply_received_at: i64,
}

/// The state of a subscription's worker on one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkerActivity {
    pub subscription: u32,
    /// A process ID that identifies the instance, while the worker is connected to the publisher.
    pub pid: Option<i32>,
    /// The table whose rows are being copied.
    pub copied_table: Option<TableId>,
    pub received_lsn: u64,
    /// The times at which the last message was sent and received.
    pub sent_at: i64,
    pub received_at: i64,
    /// The position up to which all transactions have been applied, and the time when it was
    /// reported to the publisher.
    pub applied_lsn: u64,
    pub applied_at: i64,
    pub apply_errors: u64,
    pub copy_errors: u64,
    /// The last error, unless the worker has advanced since.
    pub last_error: Option<String>,
}

impl WorkerActivity {
    /// Returns whether the worker has stopped with an error and has not connected again.
    pub fn is_failing(&self) -> bool {
        self.last_error.is_some() && self.pid.is_none()
    }
}

impl ReplicationActivity {
    pub const EMPTY: ReplicationActivity =
        ReplicationActivity { workers: Vec::new(), senders: Vec::new(), feed_bytes: 0 };

    pub fn merge(&mut self, other: ReplicationActivity) {
        self.workers.extend(other.workers);
        self.senders.extend(other.senders);
        self.feed_bytes = self.feed_bytes.max(other.feed_bytes);
    }
}

wire_struct!(ReplicationActivity { workers, senders, feed_bytes });
wire_struct!(SenderActivity {
    pid,
    is_caught_up,
    sent_lsn,
    written_lsn,
    flushed_lsn,
    applied_lsn,
    reply_sent_at,
    reply_received_at,
});
wire_struct!(WorkerActivity {
    subscription,
    pid,
    copied_table,
    received_lsn,
    sent_at,
    received_at,
    applied_lsn,
    applied_at,
    apply_errors,
    copy_errors,
    last_error,
});
