//! The hybrid logical clock (HLC) that assigns MVCC timestamps.
//!
//! A timestamp has 52 bits of microseconds and a 12-bit logical counter, and the clock advances
//! past every timestamp it observes. Timestamps order versions and define snapshots, but are never
//! used to infer real-time order. See Kulkarni et al., "Logical Physical Clocks" (2014).
//!
//! The clock never goes back, so its caller must not pass a wall-clock time that is far ahead.

use basalt_base::Timestamp;
use basalt_runtime::Wall;

/// The hybrid logical clock of one instance.
#[derive(Debug, Default)]
pub struct HybridClock {
    last: Timestamp,
}

impl HybridClock {
    /// Issues a timestamp that is at least the wall-clock time `wall` and greater than every
    /// timestamp issued or observed so far.
    pub fn tick(&mut self, wall: Wall) -> Timestamp {
        let from_wall = Timestamp::from_micros(wall.0);
        self.last = from_wall.max(Timestamp(self.last.0 + 1));
        self.last
    }

    /// Returns the latest timestamp issued or observed.
    pub fn last(&self) -> Timestamp {
        self.last
    }

    /// Advances the clock to a timestamp from the log or from another replica set.
    pub fn observe(&mut self, seen: Timestamp) {
        self.last = self.last.max(seen);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_monotonic_and_tracks_wall_time() {
        let mut clock = HybridClock::default();
        let first = clock.tick(Wall(1_000));
        assert_eq!(first, Timestamp::from_micros(1_000));
        assert_eq!(clock.tick(Wall(900)), Timestamp(first.0 + 1));
        clock.observe(Timestamp::from_micros(5_000));
        assert!(clock.tick(Wall(1_000)) > Timestamp::from_micros(5_000));
    }
}
