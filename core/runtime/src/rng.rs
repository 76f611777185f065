//! Deterministic randomness: one seed, forked into named streams.
//!
//! Each user has its own stream, so an extra draw in one component never changes the numbers that
//! another one sees.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A seeded stream of random numbers.
#[derive(Clone, Debug)]
pub struct Rng {
    seed: [u8; 32],
    stream: ChaCha8Rng,
}

impl Rng {
    /// Creates a generator whose output is fully determined by `seed`.
    pub fn from_seed(seed: [u8; 32]) -> Rng {
        Rng { seed, stream: ChaCha8Rng::from_seed(seed) }
    }

    /// Creates a generator from a 64-bit seed, for simulation.
    pub fn from_u64(seed: u64) -> Rng {
        let mut bytes = [0; 32];
        for (k, part) in bytes.as_chunks_mut().0.iter_mut().enumerate() {
            *part = xxh3_64_with_seed(&seed.to_le_bytes(), k as u64).to_le_bytes();
        }
        Rng::from_seed(bytes)
    }

    /// Returns a new generator for the purpose labeled `name`. Its output depends only on this
    /// generator's seed and on `name`, not on how many values have been drawn.
    pub fn fork(&self, name: &str) -> Rng {
        let mut bytes = [0; 32];
        let mut input = Vec::with_capacity(32 + name.len());
        input.extend_from_slice(&self.seed);
        input.extend_from_slice(name.as_bytes());
        for (k, part) in bytes.as_chunks_mut().0.iter_mut().enumerate() {
            *part = xxh3_64_with_seed(&input, k as u64).to_le_bytes();
        }
        Rng::from_seed(bytes)
    }

    pub fn next_u64(&mut self) -> u64 {
        self.stream.next_u64()
    }

    /// Returns a uniformly distributed value in `0..bound`. Panics if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "bound must be positive");
        // Take the high half of a 64 × 64 bit product, which avoids a division. The bias is below
        // 2^-64 × bound.
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a uniformly distributed value in `low..=high`.
    pub fn range(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "empty range {low}..={high}");
        match (high - low).checked_add(1) {
            Some(width) => low + self.below(width),
            None => self.next_u64(),
        }
    }

    /// Returns true with a probability of `per_million` / 1,000,000.
    pub fn chance(&mut self, per_million: u32) -> bool {
        self.below(1_000_000) < u64::from(per_million)
    }

    pub fn fill(&mut self, bytes: &mut [u8]) {
        self.stream.fill_bytes(bytes);
    }

    /// Returns a random element, or `None` if the slice is empty.
    pub fn choose<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        if items.is_empty() { None } else { items.get(self.below(items.len() as u64) as usize) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forks_depend_on_names_not_on_draws() {
        let mut a = Rng::from_u64(7);
        let before = a.fork("net").next_u64();
        a.next_u64();
        assert_eq!(a.fork("net").next_u64(), before);
        assert_ne!(a.fork("disk").next_u64(), before);
    }

    #[test]
    fn the_stream_is_the_same_on_every_machine() {
        assert_eq!(Rng::from_u64(1).fork("golden").below(1_000_000), GOLDEN);
    }

    const GOLDEN: u64 = 484_672;
}
