//! The workers of an instance's subscriptions, and their statistics.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_catalog::replication::SubscriptionDef;
use basalt_cluster::replication_activity::WorkerActivity;
use basalt_runtime::Resolver;
use basalt_session::Interrupt;

/// The subscriptions that one instance is responsible for.
#[derive(Default)]
pub struct Subscriptions {
    /// The workers that are running or stopping, by the OID of their subscription, each with the
    /// resolver that wakes it after an interrupt.
    pub(crate) workers: BTreeMap<u32, (Rc<Worker>, Option<Resolver<()>>)>,
    /// The statistics of each subscription, by OID. They outlast a worker.
    pub(crate) statistics: BTreeMap<u32, Rc<RefCell<WorkerActivity>>>,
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

impl Subscriptions {
    /// Returns the statistics of each subscription.
    pub fn worker_statistics(&self) -> Vec<WorkerActivity> {
        self.statistics.values().map(|activity| activity.borrow().clone()).collect()
    }

    /// Returns the number of subscriptions that have stopped with an error.
    pub fn failing_count(&self) -> usize {
        self.statistics.values().filter(|activity| activity.borrow().is_failing()).count()
    }
}
