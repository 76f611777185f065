//! The random numbers of a statement that is routed by a dry run.
//!
//! A random value, such as a default of `gen_random_uuid()`, may determine a row's bucket. The dry
//! run and every attempt therefore draw the same numbers, on whichever instance they run. Otherwise
//! the statement would usually miss the predicted replica set. For the same reason, the seed
//! starts with the time of the statement's [hidden keys](basalt_expr::hidden_key).

use std::cell::RefCell;
use std::rc::Rc;

use basalt_expr::hidden_key::{KeySequence, tick_of};
use basalt_runtime::Rng;

/// The seed of a statement's random numbers.
pub type RandomSeed = [u8; 32];

/// The generators of a stream, with the seed that they started from.
#[derive(Debug)]
struct SeededRng {
    seed: RandomSeed,
    rng: RefCell<Rng>,
    hidden_keys: RefCell<KeySequence>,
}

/// A repeatable stream of random numbers. Until it is seeded, the statement uses the instance's
/// generator.
#[derive(Debug, Default)]
pub struct RandomStream(RefCell<Option<Rc<SeededRng>>>);

impl RandomStream {
    /// Returns the seed, or `None` if the stream has none.
    pub fn seed(&self) -> Option<RandomSeed> {
        self.0.borrow().as_ref().map(|seeded| seeded.seed)
    }

    /// Starts the stream from `seed`, unless that is `None`.
    pub fn start(&self, seed: Option<RandomSeed>) {
        if let Some(seed) = seed {
            let (rng, hidden_keys) = (RefCell::new(Rng::from_seed(seed)), RefCell::default());
            self.0.replace(Some(Rc::new(SeededRng { seed, rng, hidden_keys })));
        }
    }

    /// Restarts the stream, after seeding it from `source` if it has no seed yet. Its hidden keys
    /// follow those of `keys` as of `time`, in microseconds since 2000-01-01 UTC.
    pub fn start_from(&self, source: &RefCell<Rng>, keys: &RefCell<KeySequence>, time: i64) {
        self.start(self.seed().or_else(|| {
            let mut seed = RandomSeed::default();
            source.borrow_mut().fill(&mut seed);
            let random = u128::from(source.borrow_mut().next_u64()) << u64::BITS;
            let tick = keys.borrow_mut().reserve_tick(tick_of(time), random);
            seed[..size_of::<u64>()].copy_from_slice(&tick.to_be_bytes());
            Some(seed)
        }));
    }

    /// Restarts the stream for another attempt.
    pub fn rewind(&self) {
        self.start(self.seed());
    }

    /// Returns the next hidden key with bits from `random`, or `None` if the stream has no seed.
    pub fn next_hidden_key(&self, random: u128) -> Option<u128> {
        let seeded = self.0.borrow().clone()?;
        let tick = u64::from_be_bytes(*seeded.seed.first_chunk()?);
        Some(seeded.hidden_keys.borrow_mut().next(tick, random))
    }

    /// Calls `draw` with the stream's generator, or with `fallback` if the stream has no seed.
    pub fn with_rng<T>(&self, fallback: &RefCell<Rng>, draw: impl FnOnce(&RefCell<Rng>) -> T) -> T {
        let seeded = self.0.borrow().clone();
        draw(seeded.as_ref().map_or(fallback, |seeded| &seeded.rng))
    }
}
