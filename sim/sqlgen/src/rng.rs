//! Seeded random choices.

use arbitrary::{Arbitrary, Unstructured};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng};

/// A deterministic random number generator, defined by a seed and a stream number.
pub struct SeededRng {
    random: ChaCha8Rng,
    /// The unused input of a fuzzer, which makes the choices until it is exhausted.
    input: std::vec::IntoIter<u8>,
}

/// Takes all remaining input. Each choice consumes its own bytes, so a fuzzer can vary them one by
/// one.
impl<'a> Arbitrary<'a> for SeededRng {
    fn arbitrary(input: &mut Unstructured<'a>) -> arbitrary::Result<SeededRng> {
        let bytes = input.bytes(input.len())?.to_vec();
        Ok(SeededRng { input: bytes.into_iter(), ..SeededRng::new(0, 0) })
    }
}

impl SeededRng {
    pub fn new(seed: u64, stream: u64) -> SeededRng {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        random.set_stream(stream);
        SeededRng { random, input: Default::default() }
    }

    /// Returns a number in `0..end`. Panics if `end` is 0.
    pub fn below(&mut self, end: usize) -> usize {
        let mut input = Unstructured::new(self.input.as_slice());
        if input.is_empty() {
            return self.random.next_u32() as usize % end;
        }
        let choice = input.choose_index(end).expect("the range is not empty");
        let consumed = self.input.len() - input.len();
        for _ in 0..consumed {
            self.input.next();
        }
        choice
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
