//! The state of a cluster that is a live copy of another.
//!
//! A copy is read-only until its subscription is dropped, whether or not `read_only` is set. The
//! operator can allow writes earlier, with `read_only = off`. The copy may then differ from its
//! source, which is recorded, so that a switchover does not take the two for equal.

use basalt_catalog::replication::SubscriptionScope;

use crate::draft_registry::DraftEntry;
use crate::parameters::READ_ONLY;
use crate::ring::RingState;
use crate::ring_entry::RingEntry;
use crate::slots::{CLUSTER_PLUGIN, LiveCopyState, SlotEntry};

impl RingState {
    /// Returns whether clients cannot write because the cluster is a live copy.
    pub fn is_protected_copy(&self) -> bool {
        let is_off =
            |((key, _), value): (&(String, String), &String)| key == READ_ONLY && value == "false";
        let LiveCopyState { subscription, was_writable } = self.slots.live_copy;
        // A setting from before the subscription does not count.
        subscription.is_some() && !(was_writable && self.config.iter().any(is_off))
    }

    /// Updates the [`LiveCopyState`] after `entry` has been applied.
    pub(crate) fn track_live_copy(&mut self, entry: &RingEntry) {
        if self.format() < LiveCopyState::SINCE {
            return;
        }
        let is_copy = self.slots.live_copy.subscription.is_some();
        match entry {
            RingEntry::Draft(DraftEntry::Commit(_)) | RingEntry::SetClusterVersion { .. } => {
                let mut all = self.catalog.databases.subscriptions();
                let found = all.find(|def| def.scope != SubscriptionScope::Tables);
                self.slots.live_copy.subscription = found.map(|def| def.oid);
            }
            RingEntry::SetConfig { key, value: Some(_), .. } if is_copy && key == READ_ONLY => {
                self.slots.live_copy.was_writable |= !self.config_bool(READ_ONLY);
            }
            RingEntry::Slot(SlotEntry::Create { plugin, .. })
                if !is_copy && plugin == CLUSTER_PLUGIN =>
            {
                self.slots.live_copy.was_writable = false;
            }
            _ => {}
        }
        if !is_copy && self.slots.live_copy.subscription.is_some() {
            self.slots.live_copy.was_writable = false;
        }
    }
}
