//! Seeded random choices.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

/// A deterministic random number generator, defined by a seed and a stream number.
pub struct SeededRng {
    random: ChaCha8Rng,
    /// The choices that are made before any random one.
    choices: std::vec::IntoIter<u16>,
}

impl SeededRng {
    pub fn new(seed: u64, stream: u64) -> SeededRng {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        random.set_stream(stream);
        SeededRng { random, choices: Default::default() }
    }

    /// Returns a generator that starts with `choices`, so that a fuzzer can vary them one by one.
    pub fn guided(choices: Vec<u16>) -> SeededRng {
        SeededRng { choices: choices.into_iter(), ..SeededRng::new(0, 0) }
    }

    /// Returns an independent generator whose seed is drawn from this one.
    pub fn fork(&mut self) -> SeededRng {
        SeededRng::new(self.random.next_u64(), 0)
    }

    /// Returns a number in `0..end`. Panics if `end` is 0.
    pub fn below(&mut self, end: usize) -> usize {
        self.choices.next().map_or_else(|| self.random.next_u32() as usize, usize::from) % end
    }

    /// Returns a number in `first..=last`.
    pub fn between(&mut self, first: usize, last: usize) -> usize {
        first + self.below(last - first + 1)
    }

    /// Returns true with a probability of `chance` percent.
    pub fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    /// Returns a random element. Panics if `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len())]
    }

    /// Returns a random item, or `None` if there are none.
    pub fn choose<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items: Vec<T> = items.into_iter().collect();
        (!items.is_empty()).then(|| items.swap_remove(self.below(items.len())))
    }
}
