//! Keys and their numbers: what a hash join finds its rows by.
//!
//! Linear hashing (Litwin, 1980): with each new key one more slot is split in two, so the table never grows in one long
//! turn. The hash is the same in each process, and nothing depends on the order of the slots.

use xxhash_rust::xxh3::xxh3_64;

/// Ends the chain of a slot.
const NONE: u32 = u32::MAX;

/// Gives the keys it is told the numbers 0, 1, 2, …
#[derive(Default)]
pub struct KeyTable {
    /// The keys, one behind the other.
    bytes: Vec<u8>,
    /// With where each key ends; it begins where the one before ends.
    entries: Entries<usize>,
}

/// As [`KeyTable`], for keys of 64 bits.
#[derive(Default)]
pub struct CodeTable {
    /// No two codes have the same hash.
    entries: Entries<()>,
}

/// What the tables are made of.
struct Entries<T> {
    all: Vec<Entry<T>>,
    /// The first entry of each slot. There is a slot for each entry.
    slots: Vec<u32>,
}

struct Entry<T> {
    hash: u64,
    key: T,
    /// The next entry of the slot.
    next: u32,
}

/// Keys to be found together; an empty one never is.
#[derive(Default)]
pub struct Keys {
    bytes: Vec<u8>,
    /// Where each ends.
    ends: Vec<usize>,
}

impl Keys {
    pub fn push(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len());
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[*start..*end])
    }
}

impl KeyTable {
    /// The number of a key.
    pub fn find(&self, key: &[u8]) -> Option<usize> {
        self.find_hashed(key, xxh3_64(key))
    }

    /// The number of a key, which is the next free one if it is new.
    pub fn insert(&mut self, key: &[u8]) -> usize {
        let hash = xxh3_64(key);
        if let Some(known) = self.find_hashed(key, hash) {
            return known;
        }
        self.bytes.extend_from_slice(key);
        self.entries.add(hash, self.bytes.len())
    }

    /// The numbers of many keys. In a large table each step of a search waits for memory: here each is taken for all
    /// keys before the next one, so that they wait together.
    pub fn find_all(&self, keys: &Keys) -> impl Iterator<Item = Option<usize>> {
        let entries = &self.entries;
        let hashes: Vec<u64> = keys.iter().map(xxh3_64).collect();
        let mut found: Vec<u32> = hashes.iter().map(|hash| entries.first(*hash)).collect();
        for (at, hash) in found.iter_mut().zip(&hashes) {
            while *at != NONE && entries.all[*at as usize].hash != *hash {
                *at = entries.all[*at as usize].next;
            }
        }
        found.into_iter().zip(hashes).zip(keys.iter()).map(|((at, hash), key)| match at {
            NONE => None,
            at if self.key(at as usize) == key => Some(at as usize),
            _ => self.find_hashed(key, hash),
        })
    }

    /// Bytes that it takes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.len() + self.entries.memory_bytes()
    }

    fn find_hashed(&self, key: &[u8], hash: u64) -> Option<usize> {
        self.entries.find(hash, |number| self.key(number) == key)
    }

    fn key(&self, number: usize) -> &[u8] {
        let start = number.checked_sub(1).map_or(0, |before| self.entries.all[before].key);
        &self.bytes[start..self.entries.all[number].key]
    }
}

impl CodeTable {
    /// Bytes that it takes.
    pub fn memory_bytes(&self) -> usize {
        self.entries.memory_bytes()
    }

    /// The number of a code, which is the next free one if it is new.
    #[inline]
    pub fn insert(&mut self, code: u64) -> usize {
        // Both steps can be undone, so that other codes have other hashes.
        let hash = code.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let hash = hash ^ hash >> 32;
        self.entries.find(hash, |_| true).unwrap_or_else(|| self.entries.add(hash, ()))
    }
}

impl<T> Default for Entries<T> {
    fn default() -> Entries<T> {
        Entries { all: Vec::new(), slots: Vec::new() }
    }
}

impl<T> Entries<T> {
    fn memory_bytes(&self) -> usize {
        self.all.len() * (size_of::<Entry<T>>() + size_of::<u32>())
    }

    /// The first entry of the slot of a hash.
    #[inline]
    fn first(&self, hash: u64) -> u32 {
        self.slots.get(self.slot(hash)).copied().unwrap_or(NONE)
    }

    #[inline]
    fn find(&self, hash: u64, is_it: impl Fn(usize) -> bool) -> Option<usize> {
        let mut at = self.first(hash);
        while at != NONE {
            let entry = &self.all[at as usize];
            if entry.hash == hash && is_it(at as usize) {
                return Some(at as usize);
            }
            at = entry.next;
        }
        None
    }

    /// Adds an entry; gives its number.
    fn add(&mut self, hash: u64, key: T) -> usize {
        let number = self.all.len();
        self.all.push(Entry { hash, key, next: NONE });
        self.split_slot();
        self.link(number as u32);
        number
    }

    /// Slots are addressed by as many bits as their number needs; those whose address is not there yet, by one less.
    #[inline]
    fn slot(&self, hash: u64) -> usize {
        let size = self.slots.len().next_power_of_two();
        let slot = hash as usize & (size - 1);
        if slot < self.slots.len() { slot } else { slot & (size / 2).saturating_sub(1) }
    }

    /// Adds a slot, and spreads the entries of the one that had its hashes.
    fn split_slot(&mut self) {
        let new = self.slots.len();
        self.slots.push(NONE);
        if new == 0 {
            return;
        }
        let split = new & (self.slots.len().next_power_of_two() / 2 - 1);
        let mut at = std::mem::replace(&mut self.slots[split], NONE);
        while at != NONE {
            let next = self.all[at as usize].next;
            self.link(at);
            at = next;
        }
    }

    /// Puts an entry first in its slot.
    fn link(&mut self, number: u32) {
        let slot = self.slot(self.all[number as usize].hash);
        self.all[number as usize].next = std::mem::replace(&mut self.slots[slot], number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn numbers_keys_like_a_map() {
        let mut table = KeyTable::default();
        let mut model = BTreeMap::new();
        assert_eq!(table.find(b""), None);
        for n in 0u64..20_000 {
            let key = (n * n % 7_919).to_be_bytes();
            let key = &key[(n % 3) as usize..];
            let count = model.len();
            assert_eq!(table.find(key), model.get(key).copied());
            assert_eq!(table.insert(key), *model.entry(key.to_vec()).or_insert(count));
        }
        let mut keys = Keys::default();
        for (key, number) in &model {
            assert_eq!(table.find(key), Some(*number));
            keys.push(key);
        }
        keys.push(b"not there");
        let numbers = model.values().map(|number| Some(*number)).chain([None]);
        assert!(table.find_all(&keys).eq(numbers));
    }

    #[test]
    fn numbers_codes_like_a_map() {
        let mut table = CodeTable::default();
        let mut model = BTreeMap::new();
        for n in 0u64..20_000 {
            let code = (n * n % 7_919) << (n % 3 * 20);
            let count = model.len();
            assert_eq!(table.insert(code), *model.entry(code).or_insert(count));
        }
    }
}
