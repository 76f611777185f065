//! The peer addresses that an instance has learned from incoming messages.

use basalt_base::InstanceId;
use basalt_runtime::PeerAddr;
use basalt_runtime::sorted_map::SortedMap;

/// A one-to-one mapping between instances and their addresses.
#[derive(Debug, Default)]
pub struct AddressBook {
    addresses: SortedMap<InstanceId, PeerAddr>,
    instances: SortedMap<PeerAddr, InstanceId>,
}

impl AddressBook {
    #[inline]
    pub fn get(&self, id: InstanceId) -> Option<&PeerAddr> {
        self.addresses.get(&id)
    }

    #[inline]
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
        if let Some(other) = self.instances.remove(&address) {
            self.addresses.remove(&other);
        }
        self.instances.insert(address.clone(), id);
        self.addresses.insert(id, address);
    }
}
