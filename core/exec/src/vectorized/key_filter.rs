//! A Bloom filter of the keys of a small hash table. With it, an aggregation on the other side of
//! the join skips the groups that cannot have a match.

use super::vector::{Values, Vector};

const HASH_BITS: u32 = 16;
/// The number of keys at which about an eighth of all other values pass the filter.
const KEYS_MAX: usize = 1 << (HASH_BITS - 3);

/// A superset of some integers.
pub struct KeyFilter(Vec<u64>);

impl KeyFilter {
    /// Returns a filter that `keys` pass, or `None` if they are too many or are not integers.
    pub fn new(keys: &Vector) -> Option<KeyFilter> {
        let (Values::Integers(keys), ..=KEYS_MAX) = (keys.values(), keys.len()) else {
            return None;
        };
        let mut words = vec![0; (1 << HASH_BITS) / 64];
        for bit in keys.iter().copied().map(hash) {
            words[bit / 64] |= 1 << (bit % 64);
        }
        Some(KeyFilter(words))
    }

    /// Returns whether each of `values` may be one of the keys.
    pub fn admits(&self, values: &Vector) -> Vec<bool> {
        let Values::Integers(values) = values.values() else { return vec![true; values.len()] };
        values
            .iter()
            .copied()
            .map(hash)
            .map(|bit| self.0[bit / 64] >> (bit % 64) & 1 == 1)
            .collect()
    }
}

fn hash(key: i64) -> usize {
    ((key as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> (u64::BITS - HASH_BITS)) as usize
}
