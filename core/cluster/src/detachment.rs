//! The first step of a cluster that consists of detached copies of another's data directories.
//!
//! The copies have the subscriptions and slots of their origin. A subscription would consume the
//! origin's changes from its publisher, or drop its slot there, so the clone gives all of them up.

use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_catalog::ddl::SchemaOp;
use basalt_catalog::replication::{ReplicationChange, SubscriptionDef};
use uuid::Uuid;

use crate::background_pause::PauseCause;
use crate::ring::{Applied, RingState};

impl RingState {
    /// The first format in which a clone gives up the replication of its origin.
    pub const DETACHMENT_FORMAT: FormatVersion = FormatVersion(5);

    /// Gives a clone its own `uuid` and `name`. Each instance may propose this, so a repetition
    /// must not affect the clone's own subscriptions and slots.
    pub(crate) fn rename_cluster(&mut self, uuid: Uuid, name: &str) -> Applied {
        let Some(cluster) = &mut self.cluster else { return Applied::Done };
        let is_first = cluster.uuid != uuid;
        (cluster.uuid, cluster.name) = (uuid, name.to_owned());
        if is_first && self.format() >= RingState::DETACHMENT_FORMAT {
            self.pause_background_work(PauseCause::Clone);
            self.slots.forget_consumers();
            self.disconnect_subscriptions();
        }
        Applied::Done
    }

    /// Disables all subscriptions, and dissociates them from their slots.
    fn disconnect_subscriptions(&mut self) {
        let inherited = Vec::from_iter(self.catalog.databases.subscriptions().cloned());
        let catalog = Arc::make_mut(&mut self.catalog);
        // No plan depends on a subscription, so the catalog keeps its version.
        let version = catalog.version;
        for def in inherited {
            let revision = def.revision + 1;
            let def = SubscriptionDef { revision, is_enabled: false, slot: None, ..(*def).clone() };
            catalog.set_scope(Some(def.database));
            let change = ReplicationChange::PutSubscription(Arc::new(def));
            catalog.apply(&SchemaOp::ChangeReplication(change));
        }
        catalog.set_scope(None);
        catalog.version = version;
    }
}
