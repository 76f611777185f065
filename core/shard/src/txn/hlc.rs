//! The hybrid logical clock (HLC) that assigns MVCC timestamps.
//!
//! A timestamp has 52 bits of microseconds and a 12-bit logical counter, and the clock advances
//! past every timestamp it observes. Timestamps order versions and define snapshots, but are never
//! used to infer real-time order. See Kulkarni et al., "Logical Physical Clocks" (2014).

use basalt_base::Timestamp;
use basalt_runtime::Wall;

/// The maximum amount by which a remote timestamp may be ahead of the wall clock, in microseconds.
pub const MAX_AHEAD_US: u64 = 5_000_000;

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

    /// Advances the clock to a timestamp from the group's own log, which is always accepted.
    pub fn observe(&mut self, seen: Timestamp) {
        self.last = self.last.max(seen);
    }

    /// Advances the clock to a timestamp from another instance. Returns `false` and ignores it if
    /// it is more than [`MAX_AHEAD_US`] ahead of the wall clock.
    pub fn observe_remote(&mut self, seen: Timestamp, wall: Wall) -> bool {
        let is_plausible = seen.micros() <= wall.0.saturating_add(MAX_AHEAD_US);
        if is_plausible {
            self.observe(seen);
        }
        is_plausible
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
        assert!(!clock.observe_remote(Timestamp::from_micros(10_000_000), Wall(1_000)));
    }
}
