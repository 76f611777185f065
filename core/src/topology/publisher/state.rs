//! The state of an instance's subscription workers and replication connections.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use basalt_cluster::replication_activity::{ReplicationActivity, SenderActivity};
use basalt_subscriber::Subscriptions;

use crate::topology::feed::state::Lease;

/// The logical replication that an instance takes part in.
#[derive(Default)]
pub struct LogicalState {
    pub subscriptions: Rc<RefCell<Subscriptions>>,
    /// The leases that keep temporary slots alive, by process ID and slot name.
    pub(super) temporary_slots: BTreeMap<i32, BTreeMap<String, Lease>>,
    /// The statistics of the streams, each of which owns its entry.
    senders: Vec<Weak<Cell<SenderActivity>>>,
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

    /// Returns whether the session `pid` has a temporary replication slot.
    pub fn has_temporary_slots(&self, pid: i32) -> bool {
        self.temporary_slots.get(&pid).is_some_and(|slots| !slots.is_empty())
    }

    /// Ends the leases that keep the temporary slots of the session `pid` alive.
    pub fn release_temporary_slots(&mut self, pid: i32) {
        self.temporary_slots.remove(&pid);
    }
}
