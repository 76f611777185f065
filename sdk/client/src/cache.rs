//! A bounded map from statement texts to values, which keeps the recently used ones.

use std::collections::HashMap;

/// A cache with two generations. A hit moves an entry to the young one, and the old one is dropped
/// when the young one is full. This approximates LRU without any work on most hits.
#[derive(Debug)]
pub(crate) struct Cache<V> {
    young: HashMap<Box<str>, V>,
    old: HashMap<Box<str>, V>,
    /// The capacity of each generation.
    capacity: usize,
}

impl<V: Clone> Cache<V> {
    /// Creates a cache that keeps at least the last `capacity` entries, and at most twice as many.
    pub fn new(capacity: usize) -> Cache<V> {
        Cache { young: HashMap::new(), old: HashMap::new(), capacity }
    }

    pub fn get(&mut self, text: &str) -> Option<V> {
        if let Some(value) = self.young.get(text) {
            return Some(value.clone());
        }
        let value = self.old.remove(text)?;
        self.insert(text, value.clone());
        Some(value)
    }

    pub fn insert(&mut self, text: &str, value: V) {
        self.young.insert(text.into(), value);
        if self.young.len() >= self.capacity {
            self.old = std::mem::take(&mut self.young);
        }
    }

    pub fn clear(&mut self) {
        self.young.clear();
        self.old.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_entries_survive_and_the_size_is_bounded() {
        let mut cache = Cache::new(4);
        cache.insert("hot", 0);
        for number in 1..100 {
            cache.insert(&number.to_string(), number);
            assert_eq!(cache.get("hot"), Some(0));
            assert!(cache.young.len() + cache.old.len() <= 8);
        }
        assert_eq!((cache.get("1"), cache.get("99")), (None, Some(99)));
    }
}
