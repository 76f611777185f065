//! The keys of one grouping set, as a bitmap.
//!
//! A short `CUBE` expands to thousands of sets with hundreds of keys each, and an aggregation tests
//! every key of every set for each row.

/// A set of positions among the keys of an aggregation.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupingSet {
    /// The last word is not zero, so equal sets have equal words.
    words: Vec<u64>,
}

const WORD_BITS: usize = u64::BITS as usize;
/// The planning steps of allocating a set.
const UNION_STEPS: usize = 30;

impl GroupingSet {
    #[inline]
    pub fn contains(&self, key: usize) -> bool {
        self.words.get(key / WORD_BITS).is_some_and(|word| (word >> (key % WORD_BITS)) & 1 == 1)
    }

    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    pub fn insert(&mut self, key: usize) {
        self.words.resize(self.words.len().max(key / WORD_BITS + 1), 0);
        self.words[key / WORD_BITS] |= 1 << (key % WORD_BITS);
    }

    /// Returns the set of the keys that are in this set or in `other`.
    pub fn union(&self, other: &GroupingSet) -> GroupingSet {
        let word = |set: &GroupingSet, at: usize| set.words.get(at).copied().unwrap_or(0);
        let positions = 0..self.words.len().max(other.words.len());
        let words: Vec<u64> = positions.map(|at| word(self, at) | word(other, at)).collect();
        basalt_fiber::preemption::charge(UNION_STEPS + words.len());
        GroupingSet { words }
    }

    /// Iterates over the keys in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = usize> {
        (0..self.words.len() * WORD_BITS).filter(move |key| self.contains(*key))
    }
}

impl FromIterator<usize> for GroupingSet {
    fn from_iter<I: IntoIterator<Item = usize>>(keys: I) -> GroupingSet {
        let mut set = GroupingSet::default();
        for key in keys {
            set.insert(key);
        }
        set
    }
}
