//! Eight-byte representation of the scalars in a history: keys, values, elements and process names.
//!
//! Integers of magnitude below 2^62 are stored directly. Every other scalar (keyword, string or
//! larger number) is interned as a *symbol*, which is an index into the history's [`SymbolTable`].
//!
//! | bits | meaning |
//! |---|---|
//! | `-2^62 < n < 2^62` | the integer `n` |
//! | `i64::MAX - k` | the symbol `k` |
//! | `i64::MIN` | `nil` |
//! | `i64::MIN + 1 + k` | the collection header (*head*) `k`, used only during parsing |

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

/// A scalar in a history: an integer, an interned symbol or nil. A symbol is valid only in the
/// history that interned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Atom(i64);

const INTEGER_LIMIT: i64 = 1 << 62;

impl Atom {
    /// The absent value, such as the content of a register that was never written.
    pub const NIL: Atom = Atom(i64::MIN);

    /// Returns the atom for `n`, or `None` if the magnitude of `n` is 2^62 or more.
    pub const fn integer(n: i64) -> Option<Atom> {
        if -INTEGER_LIMIT < n && n < INTEGER_LIMIT { Some(Atom(n)) } else { None }
    }

    pub(crate) const fn symbol(index: u32) -> Atom {
        Atom(i64::MAX - index as i64)
    }

    /// Returns the integer value, or `None` if this atom is not an integer.
    pub const fn as_integer(self) -> Option<i64> {
        if -INTEGER_LIMIT < self.0 && self.0 < INTEGER_LIMIT { Some(self.0) } else { None }
    }

    pub(crate) const fn as_symbol(self) -> Option<u32> {
        if self.0 >= INTEGER_LIMIT { Some((i64::MAX - self.0) as u32) } else { None }
    }

    pub const fn is_nil(self) -> bool {
        self.0 == i64::MIN
    }

    /// Returns the reserved atom that marks the start of a collection in a flattened value.
    /// `number` encodes the collection's kind and size, and must be below 2^40.
    pub(crate) const fn head(number: u64) -> Atom {
        Atom(i64::MIN + 1 + number as i64)
    }

    pub(crate) const fn as_head(self) -> Option<u64> {
        let is_head = i64::MIN < self.0 && self.0 <= -INTEGER_LIMIT;
        if is_head { Some((self.0 - i64::MIN - 1) as u64) } else { None }
    }

    pub(crate) const fn bits(self) -> i64 {
        self.0
    }

    pub(crate) const fn from_bits(bits: i64) -> Atom {
        Atom(bits)
    }
}

impl From<i64> for Atom {
    /// Converts an integer to an atom.
    ///
    /// # Panics
    /// Panics if the magnitude of `n` is 2^62 or more.
    fn from(n: i64) -> Atom {
        let Some(atom) = Atom::integer(n) else { panic!("{n} is too large for an atom") };
        atom
    }
}

/// A fast, deterministic multiplicative hasher for integer keys. It does not resist hash flooding.
#[derive(Default)]
pub struct AtomHasher(u64);

impl Hasher for AtomHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u64(&mut self, word: u64) {
        let mixed = (self.0.rotate_left(29) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.0 = mixed ^ (mixed >> 32);
    }

    fn write_i64(&mut self, word: i64) {
        self.write_u64(word as u64);
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(u64::from(word));
    }
}

/// A hash map for point lookups. Do not iterate over it, because hash order must not affect a
/// verdict.
pub(crate) type LookupMap<K, V> = HashMap<K, V, BuildHasherDefault<AtomHasher>>;

/// The interned text of each symbol. The text keeps its EDN syntax: `:name`, `"string"`,
/// `12345678901234567890N`.
#[derive(Clone, Debug, Default)]
pub struct SymbolTable {
    texts: Vec<Arc<str>>,
    by_text: LookupMap<Arc<str>, u32>,
    /// A direct-mapped cache of recently interned short texts. It avoids a hash map lookup for the
    /// few keywords that every step repeats.
    recent: [CacheEntry; RECENT_SLOTS],
}

/// A cache entry that maps a text of at most eight bytes, packed into `word`, to its symbol index.
/// A `length` of 0 marks an empty entry.
#[derive(Clone, Copy, Debug, Default)]
struct CacheEntry {
    word: u64,
    length: u32,
    index: u32,
}

const RECENT_SLOTS: usize = 32;

/// Packs a text of one to eight bytes into a word and returns it with its cache slot. Returns
/// `None` for any other length.
#[inline]
fn short_word(text: &[u8]) -> Option<(u64, usize)> {
    let length = text.len();
    // Use two overlapping loads, because a variable-length copy compiles to a function call.
    let word = match length {
        0 | 9.. => return None,
        1 => u64::from(text[0]),
        2 | 3 => {
            let ends = [[text[0], text[1]], [text[length - 2], text[length - 1]]];
            let [low, high] = ends.map(|end| u64::from(u16::from_le_bytes(end)));
            low | high << (8 * (length - 2))
        }
        _ => {
            let low = u64::from(u32::from_le_bytes(*text.first_chunk()?));
            let high = u64::from(u32::from_le_bytes(*text.last_chunk()?));
            low | high << (8 * (length - 4))
        }
    };
    let slot = (word.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 59) as usize;
    Some((word, slot % RECENT_SLOTS))
}

impl SymbolTable {
    /// Returns the symbol for `text`, adding it to the table if it is new.
    pub fn intern(&mut self, text: &str) -> Atom {
        if let Some(atom) = self.cached(text.as_bytes()) {
            return atom;
        }
        let index = match self.by_text.get(text) {
            Some(&index) => index,
            None => self.insert(&Arc::from(text)),
        };
        if let Some((word, slot)) = short_word(text.as_bytes()) {
            self.recent[slot] = CacheEntry { word, length: text.len() as u32, index };
        }
        Atom::symbol(index)
    }

    /// Returns the symbol for `text` if it is in the cache of recent short texts.
    #[inline]
    pub(crate) fn cached(&self, text: &[u8]) -> Option<Atom> {
        let (word, slot) = short_word(text)?;
        let recent = self.recent[slot];
        let is_same = recent.word == word && recent.length as usize == text.len();
        is_same.then_some(Atom::symbol(recent.index))
    }

    /// Adds `text`, which must not be in the table yet, and returns its symbol index.
    pub(crate) fn insert(&mut self, text: &Arc<str>) -> u32 {
        let index = u32::try_from(self.texts.len()).expect("fewer than 2^32 distinct names");
        self.texts.push(text.clone());
        let known = self.by_text.insert(text.clone(), index);
        assert!(known.is_none(), "{text} is already interned as {known:?}");
        index
    }

    /// Returns the texts of the symbols with index `first` and above.
    pub(crate) fn texts_from(&self, first: usize) -> impl Iterator<Item = Arc<str>> {
        self.texts[first..].iter().cloned()
    }

    /// Returns the EDN text of an atom.
    pub fn text(&self, atom: Atom) -> String {
        match (atom.as_integer(), atom.as_symbol()) {
            (Some(n), _) => n.to_string(),
            (None, Some(index)) => {
                self.texts.get(index as usize).map_or_else(|| "?".to_string(), |t| t.to_string())
            }
            (None, None) => "nil".to_string(),
        }
    }
}

/// Assigns consecutive indexes to atoms in order of first appearance, so that other tables can be
/// vectors instead of hash maps.
#[derive(Clone, Debug, Default)]
pub(crate) struct DenseIndex {
    atoms: Vec<Atom>,
    by_atom: LookupMap<Atom, u32>,
    /// The indexes of small nonnegative integers, addressed by value. Most keys are small integers,
    /// and a vector lookup is faster than `by_atom`.
    small: Vec<u32>,
}

/// The approximate maximum number of slots per indexed atom in the vector that [`DenseIndex`] uses
/// for small integers, so that a few large integers do not waste memory.
const SLOTS_PER_ATOM: usize = 8;
const SLOTS_MIN: usize = 256;
const ABSENT: u32 = u32::MAX;

impl DenseIndex {
    /// Returns the index of `atom`, assigning the next free one if the atom is new.
    pub fn index(&mut self, atom: Atom) -> u32 {
        if let Some(found) = self.find(atom) {
            return found;
        }
        let index = u32::try_from(self.atoms.len()).expect("fewer than 2^32 distinct atoms");
        self.atoms.push(atom);
        let slot = small_slot(atom);
        if let Some(slot) = slot
            && (self.small.len()..self.slots_max()).contains(&slot)
        {
            self.grow(slot + 1);
        }
        match slot.and_then(|slot| self.small.get_mut(slot)) {
            Some(slot) => *slot = index,
            None => _ = self.by_atom.insert(atom, index),
        }
        index
    }

    fn slots_max(&self) -> usize {
        SLOTS_MIN + SLOTS_PER_ATOM * self.atoms.len()
    }

    /// Grows the vector that indexes small integers to at least `slots` entries, and moves the
    /// atoms that now fit into it from the hash map.
    fn grow(&mut self, slots: usize) {
        let before = self.small.len();
        self.small.resize(slots.next_power_of_two(), ABSENT);
        for (index, &atom) in self.atoms.iter().enumerate() {
            if let Some(slot) = small_slot(atom).filter(|&slot| slot >= before)
                && let Some(slot) = self.small.get_mut(slot)
            {
                *slot = index as u32;
                self.by_atom.remove(&atom);
            }
        }
    }

    pub fn find(&self, atom: Atom) -> Option<u32> {
        match small_slot(atom).and_then(|slot| self.small.get(slot)) {
            Some(&index) => (index != ABSENT).then_some(index),
            None => self.by_atom.get(&atom).copied(),
        }
    }

    pub fn atom(&self, index: u32) -> Atom {
        self.atoms[index as usize]
    }

    pub fn len(&self) -> usize {
        self.atoms.len()
    }
}

/// Returns the atom's integer value for use as a vector index, or `None` unless it is a nonnegative
/// integer.
fn small_slot(atom: Atom) -> Option<usize> {
    atom.as_integer().and_then(|n| usize::try_from(n).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_symbols_and_nil_are_disjoint() {
        let mut names = SymbolTable::default();
        let symbol = names.intern(":x");
        assert_eq!(names.intern(":x"), symbol);
        assert_eq!(names.text(symbol), ":x");
        assert_eq!(symbol.as_integer(), None);
        assert_eq!(Atom::from(-7).as_integer(), Some(-7));
        assert_eq!(Atom::integer(i64::MAX), None);
        assert_eq!(names.text(Atom::NIL), "nil");
        assert!(Atom::NIL.as_symbol().is_none() && Atom::NIL.as_integer().is_none());
        for head in [0, 1, (1 << 40) - 1] {
            let atom = Atom::head(head);
            assert_eq!(atom.as_head(), Some(head));
            assert!(atom.as_symbol().is_none() && atom.as_integer().is_none() && !atom.is_nil());
        }
        for atom in [symbol, Atom::NIL, Atom::from(1 - INTEGER_LIMIT), Atom::from(0)] {
            assert_eq!(atom.as_head(), None);
        }
    }

    #[test]
    fn short_texts_are_cached_without_collisions() {
        let texts = ["a", "aa", "aaa", "aba", ":r", ":append", "abcdefgh", "abcdefg", "abcdefghi"];
        let mut names = SymbolTable::default();
        let atoms = texts.map(|text| names.intern(text));
        for (index, text) in texts.iter().enumerate() {
            assert_eq!(names.intern(text), atoms[index]);
            assert_eq!(names.text(atoms[index]), *text);
            let cached = names.cached(text.as_bytes());
            assert_eq!(cached, (text.len() <= 8).then_some(atoms[index]), "{text}");
        }
    }

    #[test]
    fn dense_indexes_follow_first_appearance() {
        let mut dense = DenseIndex::default();
        let atoms = [Atom::from(9), Atom::from(-1), Atom::from(1 << 40), Atom::from(0)];
        for (index, &atom) in atoms.iter().enumerate() {
            assert_eq!(dense.find(atom), None);
            assert_eq!(dense.index(atom), index as u32);
        }
        assert_eq!(dense.index(Atom::from(-1)), 1);
        assert_eq!(dense.atom(2), Atom::from(1 << 40));
    }

    #[test]
    fn direct_table_size_is_proportional_to_atom_count() {
        let mut dense = DenseIndex::default();
        // These integers are too large for the direct table at first, and move into it as it grows.
        let numbers: Vec<i64> = (0..2000).rev().chain(100_000..101_000).collect();
        for (index, &n) in numbers.iter().enumerate() {
            assert_eq!(dense.index(Atom::from(n)), index as u32);
            assert!(dense.small.len() <= 2 * dense.slots_max(), "{}", dense.small.len());
        }
        for (index, &n) in numbers.iter().enumerate() {
            assert_eq!(dense.find(Atom::from(n)), Some(index as u32), "{n}");
        }
        assert_eq!(dense.find(Atom::from(2000)), None);
        assert!(dense.small.len() >= 2000);
        assert!(dense.by_atom.keys().all(|atom| atom.as_integer() >= Some(100_000)));
    }
}
