//! The unique keys in which `ON CONFLICT` looks for an existing row.

/// A unique key of a table, such as an arbiter index of `ON CONFLICT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Arbiter {
    PrimaryKey,
    /// A unique index, by position in the table's list of indexes.
    Index(usize),
}

/// A set of the unique keys of one table. Bit 0 is the primary key, and the indexes follow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arbiters([u64; WORDS]);

const WORDS: usize = 3;
const _: () = assert!(basalt_catalog::ddl::INDEXES_MAX < 64 * WORDS);

impl Arbiter {
    fn bit(self) -> usize {
        match self {
            Arbiter::PrimaryKey => 0,
            Arbiter::Index(position) => position.saturating_add(1),
        }
    }
}

impl Arbiters {
    /// Returns the set that has only `key`, or `None` if no table can have such a key.
    pub fn checked(key: Arbiter) -> Option<Arbiters> {
        (key.bit() < 64 * WORDS).then(|| Arbiters::from_iter([key]))
    }

    pub fn contains(&self, key: Arbiter) -> bool {
        self.0.get(key.bit() / 64).is_some_and(|word| (word >> (key.bit() % 64)) & 1 == 1)
    }

    /// Returns whether the set has more than one key.
    pub fn has_several(&self) -> bool {
        self.0.iter().map(|word| word.count_ones()).sum::<u32>() > 1
    }

    /// Returns the keys in the order in which they are checked.
    pub fn iter(mut self) -> impl Iterator<Item = Arbiter> {
        std::iter::from_fn(move || {
            let at = self.0.iter().position(|word| *word != 0)?;
            let bit = 64 * at + self.0[at].trailing_zeros() as usize;
            self.0[at] &= self.0[at] - 1;
            Some(bit.checked_sub(1).map_or(Arbiter::PrimaryKey, Arbiter::Index))
        })
    }
}

impl FromIterator<Arbiter> for Arbiters {
    fn from_iter<I: IntoIterator<Item = Arbiter>>(keys: I) -> Arbiters {
        let mut set = Arbiters::default();
        for key in keys {
            set.0[key.bit() / 64] |= 1 << (key.bit() % 64);
        }
        set
    }
}
