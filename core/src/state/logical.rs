//! The state of an instance's subscription workers and replication connections.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use basalt_catalog::replication::SubscriptionDef;
use basalt_cluster::replication_activity::{ReplicationActivity, SenderActivity, WorkerActivity};
use basalt_runtime::Resolver;
use basalt_session::Interrupt;

use super::feed::Lease;

/// The logical replication that an instance takes part in.
#[derive(Default)]
pub struct LogicalState {
    /// The workers that are running or stopping, by the OID of their subscription, each with the
    /// resolver that wakes it after an interrupt.
    pub(crate) workers: BTreeMap<u32, (Rc<Worker>, Option<Resolver<()>>)>,
    /// The statistics of the subscriptions that this instance is responsible for, by OID. They
    /// outlast a worker.
    pub(crate) statistics: BTreeMap<u32, Rc<RefCell<WorkerActivity>>>,
    /// The leases that keep temporary slots alive, by process ID and slot name.
    pub temporary_slots: BTreeMap<i32, BTreeMap<String, Lease>>,
    /// The statistics of the streams, each of which owns its entry.
    senders: Vec<Weak<Cell<SenderActivity>>>,
}

/// The task that applies one revision of a subscription.
pub struct Worker {
    /// The definition when the worker started.
    pub subscription: Arc<SubscriptionDef>,
    /// Raised when the worker must stop.
    pub interrupt: Interrupt,
    pub activity: Rc<RefCell<WorkerActivity>>,
    /// The commit position up to which changes are applied one at a time, to find the one that has
    /// made a batch fail.
    pub unbatched_until: Cell<u64>,
}

impl LogicalState {
    /// Returns this instance's part of the statistics views.
    pub fn activity(&self, feed_bytes: u64) -> ReplicationActivity {
        let workers = self.statistics.values().map(|activity| activity.borrow().clone());
        let senders = self.senders.iter().filter_map(|sender| Some(sender.upgrade()?.get()));
        ReplicationActivity { workers: workers.collect(), senders: senders.collect(), feed_bytes }
    }

    /// Returns the number of this instance's subscriptions that have stopped with an error.
    pub fn failing_subscriptions(&self) -> usize {
        self.statistics.values().filter(|activity| activity.borrow().is_failing()).count()
    }

    /// Reports `activity` for as long as it exists.
    pub fn add_sender(&mut self, activity: &Rc<Cell<SenderActivity>>) {
        self.senders.retain(|sender| sender.strong_count() > 0);
        self.senders.push(Rc::downgrade(activity));
    }
}
