//! Hash tables that assign dense ids to keys, for hash joins and aggregation.
//!
//! They use linear hashing (Litwin, 1980): each new key splits one slot, so the table never stalls
//! the event loop with a full rehash. The hash function is the same in every process, and no result
//! depends on slot order.

use xxhash_rust::xxh3::xxh3_64;

/// The end of a slot's chain.
const NONE: u32 = u32::MAX;

/// A hash table that assigns the ids 0, 1, 2, … to byte-string keys in insertion order.
#[derive(Default)]
pub struct KeyTable {
    /// The concatenated keys.
    bytes: Vec<u8>,
    /// The entries, each with the end offset of its key in `bytes`. A key starts where the previous
    /// one ends.
    entries: Entries<usize>,
}

/// A hash table that assigns the ids 0, 1, 2, … to 64-bit keys (codes) in insertion order.
pub struct CodeTable {
    /// The hash table entries. They do not store the 64-bit keys, because the hash function is
    /// injective and so equal hashes imply equal keys.
    entries: Entries<()>,
}

/// The chained linear hash table underlying [`KeyTable`] and [`CodeTable`].
struct Entries<T> {
    all: Vec<Entry<T>>,
    /// The first entry of each slot's chain. There are at least as many slots as entries.
    slots: Vec<u32>,
    /// The low bits that suffice to address all slots.
    mask: usize,
}

struct Entry<T> {
    hash: u64,
    key: T,
    /// The next entry in the same slot.
    next: u32,
}

/// A batch of keys to look up together. An empty key stands for NULL and matches no join key.
#[derive(Default)]
pub struct KeyBatch {
    bytes: Vec<u8>,
    /// The end offset of each key in `bytes`.
    ends: Vec<usize>,
}

impl KeyBatch {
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
    /// Returns the id of a key, or `None` if it is absent.
    pub fn find(&self, key: &[u8]) -> Option<usize> {
        self.find_hashed(key, xxh3_64(key))
    }

    /// Returns the id of a key, assigning the next id if the key is new.
    pub fn insert(&mut self, key: &[u8]) -> usize {
        let hash = xxh3_64(key);
        if let Some(known) = self.find_hashed(key, hash) {
            return known;
        }
        self.bytes.extend_from_slice(key);
        self.entries.add(hash, self.bytes.len())
    }

    /// Returns the id of each key, or `None` for an absent one. Each step of the lookup is done for
    /// all keys before the next step, so that the cache misses in a large table overlap.
    pub fn find_all(&self, keys: &KeyBatch) -> impl Iterator<Item = Option<usize>> {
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

    /// Returns the keys in the order of their ids.
    pub fn into_keys(self) -> impl Iterator<Item = Vec<u8>> {
        (0..self.entries.all.len()).map(move |number| self.key(number).to_vec())
    }

    /// Returns the approximate size of the table in bytes.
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

impl Default for CodeTable {
    /// Starts with spare slots. A few keys then rarely collide, which keeps lookups predictable.
    fn default() -> CodeTable {
        CodeTable { entries: Entries { all: Vec::new(), slots: vec![NONE; 256], mask: 255 } }
    }
}

impl CodeTable {
    /// Returns the approximate size of the table in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.entries.memory_bytes()
    }

    /// Returns the id of the 64-bit key `code`, assigning the next id if the key is new.
    #[inline]
    pub fn insert(&mut self, code: u64) -> usize {
        // Both steps are invertible, so distinct codes have distinct hashes.
        let hash = code.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let hash = hash ^ hash >> 32;
        self.entries.find(hash, |_| true).unwrap_or_else(|| self.entries.add(hash, ()))
    }
}

impl<T> Default for Entries<T> {
    fn default() -> Entries<T> {
        Entries { all: Vec::new(), slots: Vec::new(), mask: 0 }
    }
}

impl<T> Entries<T> {
    fn memory_bytes(&self) -> usize {
        self.all.len() * (size_of::<Entry<T>>() + size_of::<u32>())
    }

    /// Returns the id of the first entry in the hash chain for `hash`, or [`NONE`] if the chain is
    /// empty.
    #[inline]
    fn first(&self, hash: u64) -> u32 {
        self.slots.get(self.slot(hash)).copied().unwrap_or(NONE)
    }

    #[inline]
    fn find(&self, hash: u64, matches_key: impl Fn(usize) -> bool) -> Option<usize> {
        let mut at = self.first(hash);
        while at != NONE {
            let entry = &self.all[at as usize];
            if entry.hash == hash && matches_key(at as usize) {
                return Some(at as usize);
            }
            at = entry.next;
        }
        None
    }

    /// Adds an entry and returns its id.
    fn add(&mut self, hash: u64, key: T) -> usize {
        let number = self.all.len();
        self.all.push(Entry { hash, key, next: NONE });
        if number == self.slots.len() {
            self.split_slot();
        }
        self.link(number as u32);
        number
    }

    /// Returns the slot (hash bucket) for `hash` under linear hashing. It uses enough low bits of
    /// the hash to address all slots, or one bit fewer if the resulting slot does not exist yet.
    #[inline]
    fn slot(&self, hash: u64) -> usize {
        let slot = hash as usize & self.mask;
        std::hint::select_unpredictable(slot < self.slots.len(), slot, slot & (self.mask >> 1))
    }

    /// Grows the table by one slot, as in linear hashing, and moves to it the entries of one
    /// existing slot that now hash to the new one.
    fn split_slot(&mut self) {
        let new = self.slots.len();
        self.slots.push(NONE);
        if new == 0 {
            return;
        }
        self.mask |= new;
        let split = new & (self.mask >> 1);
        let mut at = std::mem::replace(&mut self.slots[split], NONE);
        while at != NONE {
            let next = self.all[at as usize].next;
            self.link(at);
            at = next;
        }
    }

    /// Inserts the entry with id `number` at the head of the hash chain that its hash selects.
    fn link(&mut self, number: u32) {
        let slot = self.slot(self.all[number as usize].hash);
        self.all[number as usize].next = std::mem::replace(&mut self.slots[slot], number);
    }
}
