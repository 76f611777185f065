//! A map for values whose keys are inserted in ascending order, and mostly removed in that order.

use std::collections::VecDeque;

use slab::Slab;

/// A map from request IDs to large values, which stay in place while others come and go.
#[derive(Debug)]
pub struct RequestTable<T> {
    /// Each ID with its key in `values`, in ascending order.
    ids: VecDeque<(u64, usize)>,
    values: Slab<T>,
}

/// The number of values for which an empty table keeps room.
const CAPACITY_KEPT: usize = 256;

impl<T> Default for RequestTable<T> {
    fn default() -> RequestTable<T> {
        RequestTable { ids: VecDeque::new(), values: Slab::new() }
    }
}

impl<T> RequestTable<T> {
    /// Adds `value` under `id`, which must exceed all IDs in the table.
    #[inline]
    pub fn push(&mut self, id: u64, value: T) {
        assert!(self.ids.back().is_none_or(|(last, _)| *last < id), "request IDs increase");
        self.ids.push_back((id, self.values.insert(value)));
    }

    #[inline]
    fn position(&self, id: u64) -> Option<usize> {
        if self.ids.front()?.0 == id {
            return Some(0);
        }
        self.ids.binary_search_by_key(&id, |(id, _)| *id).ok()
    }

    #[inline]
    pub fn get(&self, id: u64) -> Option<&T> {
        Some(&self.values[self.ids[self.position(id)?].1])
    }

    pub fn get_mut(&mut self, id: u64) -> Option<&mut T> {
        let key = self.ids[self.position(id)?].1;
        Some(&mut self.values[key])
    }

    #[inline]
    pub fn remove(&mut self, id: u64) -> Option<T> {
        let (_, key) = match self.position(id)? {
            0 => self.ids.pop_front(),
            position => self.ids.remove(position),
        }?;
        let value = self.values.remove(key);
        if self.ids.is_empty() && self.values.capacity() > CAPACITY_KEPT {
            *self = RequestTable::default();
        }
        Some(value)
    }

    /// Iterates over the IDs and their values, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.ids.iter().map(|(id, key)| (*id, &self.values[*key]))
    }

    /// Iterates over the values in no particular order.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.values.iter_mut().map(|(_, value)| value)
    }

    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }
}
