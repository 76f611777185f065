//! The random numbers of a statement that is routed by a dry run.
//!
//! A random value, such as a default of `gen_random_uuid()`, may determine a row's bucket. The dry
//! run and every attempt therefore draw the same numbers, on whichever instance they run. Otherwise
//! the statement would usually miss the predicted replica set.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_runtime::Rng;

/// The seed of a statement's random numbers.
pub type RandomSeed = [u8; 32];

/// A generator together with the seed that it started from.
type SeededRng = (RandomSeed, RefCell<Rng>);

/// A repeatable stream of random numbers. Until it is seeded, the statement uses the instance's
/// generator.
#[derive(Debug, Default)]
pub struct RandomStream(RefCell<Option<Rc<SeededRng>>>);

impl RandomStream {
    /// Returns the seed, or `None` if the stream has none.
    pub fn seed(&self) -> Option<RandomSeed> {
        self.0.borrow().as_ref().map(|seeded| seeded.0)
    }

    /// Starts the stream from `seed`, unless that is `None`.
    pub fn start(&self, seed: Option<RandomSeed>) {
        if let Some(seed) = seed {
            self.0.replace(Some(Rc::new((seed, RefCell::new(Rng::from_seed(seed))))));
        }
    }

    /// Restarts the stream, after seeding it from `source` if it has no seed yet.
    pub fn start_from(&self, source: &RefCell<Rng>) {
        self.start(self.seed().or_else(|| {
            let mut seed = RandomSeed::default();
            source.borrow_mut().fill(&mut seed);
            Some(seed)
        }));
    }

    /// Restarts the stream for another attempt.
    pub fn rewind(&self) {
        self.start(self.seed());
    }

    /// Calls `draw` with the stream's generator, or with `fallback` if the stream has no seed.
    pub fn with_rng<T>(&self, fallback: &RefCell<Rng>, draw: impl FnOnce(&RefCell<Rng>) -> T) -> T {
        let seeded = self.0.borrow().clone();
        draw(seeded.as_ref().map_or(fallback, |seeded| &seeded.1))
    }
}
