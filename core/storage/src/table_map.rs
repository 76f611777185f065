//! An ordered map from table IDs, whose lookups take constant time for the tables in use.
//!
//! A statement that writes one row looks up its table about ten times, and a B-tree would make each
//! lookup slower as the schema grows.

use std::cell::Cell;

use basalt_base::TableId;

/// The number of positions that are cached. IDs are consecutive, so related tables rarely collide.
const CACHED_POSITIONS: usize = 64;

/// A sorted vector with a direct-mapped cache of positions.
#[derive(Debug)]
pub(crate) struct TableMap<V> {
    /// The values are boxed, because an insertion or removal moves the later entries.
    entries: Vec<(TableId, Box<V>)>,
    /// The position at which an ID with each remainder was last found. It may be stale.
    positions: [Cell<u32>; CACHED_POSITIONS],
}

impl<V> Default for TableMap<V> {
    fn default() -> TableMap<V> {
        TableMap { entries: Vec::new(), positions: [const { Cell::new(0) }; CACHED_POSITIONS] }
    }
}

impl<V> TableMap<V> {
    #[inline]
    fn position(&self, id: TableId) -> Option<usize> {
        let cached = &self.positions[id.0 as usize % CACHED_POSITIONS];
        match self.entries.get(cached.get() as usize) {
            Some((known, _)) if *known == id => Some(cached.get() as usize),
            _ => self.search(id).ok().inspect(|at| cached.set(*at as u32)),
        }
    }

    #[cold]
    fn search(&self, id: TableId) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&id, |(known, _)| *known)
    }

    #[inline]
    pub fn get(&self, id: &TableId) -> Option<&V> {
        Some(&self.entries[self.position(*id)?].1)
    }

    #[inline]
    pub fn get_mut(&mut self, id: &TableId) -> Option<&mut V> {
        let at = self.position(*id)?;
        Some(&mut self.entries[at].1)
    }

    /// Sets the value of `id`, replacing any earlier one.
    pub fn insert(&mut self, id: TableId, value: V) {
        match self.search(id) {
            Ok(at) => *self.entries[at].1 = value,
            Err(at) => self.entries.insert(at, (id, Box::new(value))),
        }
    }

    pub fn remove(&mut self, id: &TableId) -> Option<V> {
        Some(*self.entries.remove(self.position(*id)?).1)
    }

    /// Returns the entries in the order of their IDs.
    pub fn iter(&self) -> impl Iterator<Item = (&TableId, &V)> {
        self.iter_from(TableId(0))
    }

    /// Returns the entries whose IDs are at least `first`, in order.
    pub fn iter_from(&self, first: TableId) -> impl Iterator<Item = (&TableId, &V)> {
        let (Ok(at) | Err(at)) = self.search(first);
        self.entries[at..].iter().map(|(id, value)| (id, &**value))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&TableId, &mut V)> {
        self.entries.iter_mut().map(|(id, value)| (&*id, &mut **value))
    }

    pub fn keys(&self) -> impl Iterator<Item = &TableId> {
        self.entries.iter().map(|(id, _)| id)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.entries.iter().map(|(_, value)| &**value)
    }

    /// Returns the values whose IDs are less than `end`, in order.
    pub fn values_before(&self, end: TableId) -> impl Iterator<Item = &V> {
        self.entries.iter().take_while(move |(id, _)| *id < end).map(|(_, value)| &**value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.entries.iter_mut().map(|(_, value)| &mut **value)
    }

    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.entries.into_iter().map(|(_, value)| *value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn map_agrees_with_a_btree(steps in prop::collection::vec((0..12_u32, 0..3_u8), 0..80)) {
            let (mut map, mut model) = (TableMap::default(), BTreeMap::new());
            for (value, (number, operation)) in steps.into_iter().enumerate() {
                // Three IDs share each cached position.
                let id = TableId(number * CACHED_POSITIONS as u32 / 4);
                match operation {
                    0 => prop_assert_eq!(map.remove(&id), model.remove(&id)),
                    1 => prop_assert_eq!(map.get(&id), model.get(&id)),
                    _ => {
                        map.insert(id, value);
                        model.insert(id, value);
                    }
                }
                prop_assert!(map.iter_from(id).eq(model.range(id..)));
                prop_assert!(map.values_before(id).eq(model.range(..id).map(|(_, value)| value)));
            }
        }
    }
}
