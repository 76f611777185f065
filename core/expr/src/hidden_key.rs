//! The keys of the rows in a table that declares no primary key.
//!
//! A key is 128 bits that grow with time, so that `ctid` follows the order of insertion:
//!
//! ```text
//!   52 bits   microseconds since 2000-01-01 UTC  ─┬─ the tick
//!    8 bits   a counter within the microsecond   ─┘
//!   68 bits   a random start, plus a fixed step for each further key of the tick
//! ```
//! The random bits keep apart the keys that different instances generate in the same tick.

const COUNTER_BITS: u32 = 8;
const RANDOM_BITS: u32 = 68;
/// The distance between consecutive keys. The executor takes the keys in between for the further
/// rows of a `COPY` batch, or to choose a bucket.
const STEP: u128 = 1 << 24;

/// A source of increasing keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeySequence {
    last: u128,
}

/// Returns the first tick of `time`, which is in microseconds since 2000-01-01 UTC.
pub fn tick_of(time: i64) -> u64 {
    time.max(1).cast_unsigned() << COUNTER_BITS
}

impl KeySequence {
    /// Returns a key in `tick` or later that follows all earlier ones. It takes any random bits
    /// that it needs from `random`.
    pub fn next(&mut self, tick: u64, random: u128) -> u128 {
        let first = u128::from(tick) << RANDOM_BITS;
        self.last = if self.last < first {
            // The highest random bit stays 0, so that the steps cannot reach the next tick.
            first | random >> (u128::BITS - RANDOM_BITS + 1)
        } else {
            self.last.wrapping_add(STEP)
        };
        self.last
    }

    /// Returns a tick from `tick` on for another sequence, whose keys are then between this one's
    /// earlier and later keys.
    pub fn reserve_tick(&mut self, tick: u64, random: u128) -> u64 {
        let reserved = tick.max((self.last >> RANDOM_BITS) as u64 + 1);
        self.next(reserved + 1, random);
        reserved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_increase_although_time_stands_still_or_goes_back() {
        let (mut sequence, mut keys) = (KeySequence::default(), Vec::new());
        for (time, random) in [(5, u128::MAX), (5, 0), (4, 0), (6, u128::MAX), (7, 0)] {
            keys.push(sequence.next(tick_of(time), random));
            let (tick, mut other) =
                (sequence.reserve_tick(tick_of(time), 0), KeySequence::default());
            keys.extend([other.next(tick, random), other.next(tick, 0)]);
        }
        assert!(keys.is_sorted_by(|earlier, later| earlier < later));
    }
}
