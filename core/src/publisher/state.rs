//! The state of an instance's subscription workers and replication connections.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use basalt_base::TransactionId;
use basalt_cluster::replication_activity::{ReplicationActivity, SenderActivity};
use basalt_runtime::Completion;
use basalt_subscriber::Subscriptions;
use basalt_subscriber::upstream::Upstream;

use crate::feed::state::Lease;

/// The logical replication that an instance takes part in.
#[derive(Default)]
pub struct LogicalState {
    pub subscriptions: Rc<RefCell<Subscriptions>>,
    /// The leases that keep temporary slots alive, by process ID and slot name.
    pub temporary_slots: BTreeMap<i32, BTreeMap<String, Lease>>,
    /// The connections on which this instance fetches rows for a live copy.
    pub source_connections: Vec<Weak<SourceConnection>>,
    /// The statements of a live copy that have written to this leader. Some may have failed.
    pub shared_statements: BTreeMap<TransactionId, SharedStatement>,
    /// The statistics of the streams, each of which owns its entry.
    senders: Vec<Weak<Cell<SenderActivity>>>,
}

/// A connection to the source of a live copy that stays open between requests.
pub struct SourceConnection {
    /// The OID and the revision of the subscription.
    pub subscription: (u32, u64),
    /// The address of the instance whose requests it carries.
    pub address: String,
    /// The connection, or `None` while a request uses it and after one has failed.
    pub upstream: RefCell<Option<Upstream>>,
}

/// The queue of a statement whose batches of writes come from several instances.
#[derive(Default)]
pub struct SharedStatement {
    /// The number of batches that have arrived.
    pub batches: u64,
    /// The completion that ends when the last of them has been buffered or has failed.
    pub last_batch: Option<Completion<()>>,
}

impl LogicalState {
    /// Returns this instance's part of the statistics views.
    pub fn activity(&self, feed_bytes: u64) -> ReplicationActivity {
        let workers = self.subscriptions.borrow().worker_statistics();
        let senders = self.senders.iter().filter_map(|sender| Some(sender.upgrade()?.get()));
        ReplicationActivity { workers, senders: senders.collect(), feed_bytes }
    }

    /// Reports `activity` for as long as it exists.
    pub fn add_sender(&mut self, activity: &Rc<Cell<SenderActivity>>) {
        self.senders.retain(|sender| sender.strong_count() > 0);
        self.senders.push(Rc::downgrade(activity));
    }
}
