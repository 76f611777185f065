//! The peer addresses that an instance has learned from incoming messages.

use std::collections::BTreeMap;

use basalt_base::InstanceId;
use basalt_runtime::PeerAddr;

/// A one-to-one mapping between instances and their addresses.
#[derive(Debug, Default)]
pub struct AddressBook {
    addresses: BTreeMap<InstanceId, PeerAddr>,
    instances: BTreeMap<PeerAddr, InstanceId>,
}

impl AddressBook {
    pub fn get(&self, id: InstanceId) -> Option<&PeerAddr> {
        self.addresses.get(&id)
    }

    pub fn instance_at(&self, address: &PeerAddr) -> Option<InstanceId> {
        self.instances.get(address).copied()
    }

    pub fn all(&self) -> impl Iterator<Item = &PeerAddr> {
        self.addresses.values()
    }

    /// Records that `id` is at `address`, and removes any earlier mapping of either.
    pub fn insert(&mut self, id: InstanceId, address: PeerAddr) {
        if let Some(previous) = self.addresses.remove(&id) {
            self.instances.remove(&previous);
        }
        if let Some(other) = self.instances.insert(address.clone(), id) {
            self.addresses.remove(&other);
        }
        self.addresses.insert(id, address);
    }
}
