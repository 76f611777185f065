//! Time values that the host passes in with each event. The core never reads a clock.

use std::ops::{Add, Sub};
use std::time::Duration;

use basalt_base::Wire;
use basalt_base::codec::{CodecResult, Reader, Writer};

/// Monotonic time in nanoseconds since an arbitrary origin. It never decreases and is comparable
/// only within one instance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Mono(pub u64);

/// Wall-clock time in microseconds since the Unix epoch. It may jump in either direction, so
/// correctness never depends on it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Wall(pub u64);

/// A reading of both clocks, taken once per turn after the turn's events were collected.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Now {
    pub mono: Mono,
    pub wall: Wall,
}

impl Wall {
    /// Returns the time as microseconds since 2000-01-01 UTC, which is PostgreSQL's epoch.
    #[inline]
    pub fn since_2000(self) -> i64 {
        /// Microseconds from the Unix epoch to 2000-01-01.
        const EPOCH_US: i64 = 946_684_800_000_000;
        i64::try_from(self.0).unwrap_or(i64::MAX).saturating_sub(EPOCH_US)
    }
}

impl Mono {
    /// A deadline that never expires.
    pub const NEVER: Mono = Mono(u64::MAX);

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    #[inline]
    pub fn since(self, earlier: Mono) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Mono {
    type Output = Mono;
    fn add(self, d: Duration) -> Mono {
        Mono(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Mono> for Mono {
    type Output = Duration;
    fn sub(self, other: Mono) -> Duration {
        self.since(other)
    }
}

impl Wire for Wall {
    fn write(&self, w: &mut Writer) {
        self.0.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(Wall(Wire::read(r)?))
    }
}
