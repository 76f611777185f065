//! An instance's volatile state for the change feed.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::{LogIndex, Timestamp, TransactionId};
use basalt_cluster::slots::SlotLease;
use basalt_runtime::{Mono, Resolver};

/// A session's use of a replication slot. It ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Lease {
    pub slot: SlotLease,
    /// The stamp that the consumer has confirmed, which housekeeping passes on to the ring.
    pub confirmed: Rc<Cell<Timestamp>>,
}

/// The leases, waiting requests and timers of the change feed on one instance.
#[derive(Default)]
pub struct FeedState {
    /// The leases that this instance has issued, including those that have just ended.
    pub(super) leases: BTreeMap<TransactionId, Lease>,
    /// The requests that wait for the replica set to apply more of its log.
    pub(super) waiting: Vec<Resolver<()>>,
    /// The applied index when `waiting` was last woken.
    pub(super) woken_at: LogIndex,
    /// The entry before which the leader proposes no further change of its segments.
    pub(super) last_proposal: LogIndex,
    /// Whether entries are being proposed to the ring.
    pub(super) is_updating_slots: bool,
    pub(super) next_slot_update: Mono,
    /// When this process began to run, or `None` while it starts.
    pub(super) running_since: Option<Mono>,
}

impl FeedState {
    /// Returns whether a session of this instance still has the lease `id`.
    pub fn is_lease_held(&self, id: TransactionId) -> bool {
        self.leases.get(&id).is_some_and(|lease| Rc::strong_count(&lease.confirmed) > 1)
    }
}
