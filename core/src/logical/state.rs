//! The state of an instance's subscription workers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_catalog::replication::SubscriptionDef;
use basalt_cluster::replication_activity::{ReplicationActivity, WorkerActivity};
use basalt_runtime::Resolver;
use basalt_session::Interrupt;

/// The logical replication that an instance takes part in.
#[derive(Default)]
pub struct LogicalState {
    /// The workers that are running or stopping, by the OID of their subscription, each with the
    /// resolver that wakes it after an interrupt.
    pub workers: BTreeMap<u32, (Rc<Worker>, Option<Resolver<()>>)>,
    /// The statistics of the subscriptions that this instance is responsible for, by OID. They
    /// outlast a worker.
    pub statistics: BTreeMap<u32, Rc<RefCell<WorkerActivity>>>,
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
    pub fn activity(&self) -> ReplicationActivity {
        let workers = self.statistics.values().map(|activity| activity.borrow().clone());
        ReplicationActivity { workers: workers.collect() }
    }
}
