//! A slab of connections with constant-time lookup by ID.
//!
//! An ID is `serial << 20 | index`. The index locates the slot, and the serial number is never
//! reused, so the ID of a closed connection cannot match a new one.

use basalt_core::base::ConnId;

const INDEX_BITS: u32 = 20;

/// The maximum number of concurrent connections per instance.
pub const CAPACITY: usize = 1 << INDEX_BITS;

/// A slab that stores values under connection IDs that it assigns.
#[derive(Debug)]
pub struct ConnSlab<T> {
    slots: Vec<Option<(ConnId, T)>>,
    free: Vec<usize>,
    serial: u64,
}

impl<T> Default for ConnSlab<T> {
    fn default() -> ConnSlab<T> {
        ConnSlab { slots: Vec::new(), free: Vec::new(), serial: 0 }
    }
}

impl<T> ConnSlab<T> {
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Stores `value` and returns its new ID, or `None` if [`CAPACITY`] is reached.
    pub fn insert(&mut self, value: T) -> Option<ConnId> {
        let index = match self.free.pop() {
            Some(index) => index,
            None if self.slots.len() == CAPACITY => return None,
            None => {
                self.slots.push(None);
                self.slots.len() - 1
            }
        };
        self.serial += 1;
        let id = ConnId(self.serial << INDEX_BITS | index as u64);
        self.slots[index] = Some((id, value));
        Some(id)
    }

    pub fn get_mut(&mut self, id: ConnId) -> Option<&mut T> {
        match self.slots.get_mut(index(id)) {
            Some(Some((stored_id, value))) if *stored_id == id => Some(value),
            _ => None,
        }
    }

    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().flatten().map(|(_, value)| value)
    }

    pub fn remove(&mut self, id: ConnId) -> Option<T> {
        self.get_mut(id)?;
        self.free.push(index(id));
        self.slots[index(id)].take().map(|(_, value)| value)
    }
}

fn index(id: ConnId) -> usize {
    (id.0 & (CAPACITY as u64 - 1)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_id_does_not_match_a_reused_slot() {
        let mut slots = ConnSlab::default();
        let first = slots.insert("first").unwrap();
        assert_eq!(slots.remove(first), Some("first"));
        let second = slots.insert("second").unwrap();
        assert_eq!(index(first), index(second));
        assert_eq!(slots.get_mut(first), None);
        assert_eq!(slots.remove(first), None);
        assert_eq!(slots.get_mut(second), Some(&mut "second"));
        assert_eq!(slots.len(), 1);
    }
}
