//! The instance's clocks, which the simulator controls.
//!
//! They advance only while a fiber is paused. Outside the plugin's fibers, they read zero.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use basalt_plugin_abi::protocol::{HostCall, Reply};
use serde::{Deserialize, Serialize};

use crate::runtime::call;

/// A timeout that never expires in practice.
pub const INFINITY: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);

/// A point in wall-clock time, in microseconds since 1970-01-01 UTC.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Timestamp(pub i64);

/// A reading of the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(Duration);

impl Timestamp {
    /// Returns the current time.
    pub fn now() -> Timestamp {
        match call(&HostCall::Now) {
            Ok(Reply::Time { wall_us, .. }) => Timestamp(wall_us),
            _ => Timestamp(0),
        }
    }
}

impl fmt::Display for Timestamp {
    /// Writes the time in UTC as in RFC 3339, such as `2024-02-29T23:59:59.5Z`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, micros) = (self.0.div_euclid(1_000_000), self.0.rem_euclid(1_000_000));
        let (year, month, day) = civil_date(seconds.div_euclid(86_400));
        let time = seconds.rem_euclid(86_400);
        let (hour, minute, second) = (time / 3_600, time / 60 % 60, time % 60);
        let fraction = format!(".{micros:06}");
        let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{fraction}Z")
    }
}

/// Returns the Gregorian year, month and day that is `days` after 1970-01-01.
fn civil_date(days: i64) -> (i64, i64, i64) {
    /// The number of days after which the calendar repeats.
    const DAYS_PER_400_YEARS: i64 = 146_097;
    let is_leap = |year: i64| year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let mut year = 1970 + 400 * days.div_euclid(DAYS_PER_400_YEARS);
    let mut day = days.rem_euclid(DAYS_PER_400_YEARS);
    while day >= 365 + i64::from(is_leap(year)) {
        day -= 365 + i64::from(is_leap(year));
        year += 1;
    }
    let mut month = 1;
    for length in [31, 28 + i64::from(is_leap(year)), 31, 30, 31, 30, 31, 31, 30, 31, 30] {
        if day < length {
            break;
        }
        day -= length;
        month += 1;
    }
    (year, month, day + 1)
}

impl Add<Duration> for Timestamp {
    type Output = Timestamp;

    fn add(self, time: Duration) -> Timestamp {
        Timestamp(self.0.saturating_add_unsigned(micros(time)))
    }
}

impl Sub<Duration> for Timestamp {
    type Output = Timestamp;

    fn sub(self, time: Duration) -> Timestamp {
        Timestamp(self.0.saturating_sub_unsigned(micros(time)))
    }
}

impl Instant {
    /// Returns the current time.
    pub fn now() -> Instant {
        Instant(Duration::from_nanos(monotonic64()))
    }

    /// Tarantool's name for [`Instant::now`].
    pub fn now_fiber() -> Instant {
        Instant::now()
    }

    /// Returns the time since `earlier`, or zero if that is later.
    pub fn duration_since(&self, earlier: Instant) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the time that has passed since this reading.
    pub fn elapsed(&self) -> Duration {
        Instant::now().duration_since(*self)
    }

    /// Returns the reading `time` later.
    pub fn saturating_add(&self, time: Duration) -> Instant {
        Instant(self.0.saturating_add(time))
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, time: Duration) -> Instant {
        self.saturating_add(time)
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Instant) -> Duration {
        self.duration_since(earlier)
    }
}

/// Returns the seconds since 1970-01-01 UTC.
pub fn time() -> f64 {
    Timestamp::now().0 as f64 / 1e6
}

/// Returns the nanoseconds since 1970-01-01 UTC.
pub fn time64() -> u64 {
    Timestamp::now().0.unsigned_abs() * 1_000
}

/// Returns the monotonic clock in seconds.
pub fn monotonic() -> f64 {
    monotonic64() as f64 / 1e9
}

/// Returns the monotonic clock in nanoseconds.
pub fn monotonic64() -> u64 {
    match call(&HostCall::Now) {
        Ok(Reply::Time { monotonic_ns, .. }) => monotonic_ns,
        _ => 0,
    }
}

/// Returns `time` in microseconds, rounded up.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_is_displayed_in_utc() {
        for (micros, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (-1, "1969-12-31T23:59:59.999999Z"),
            (1_709_251_199_500_000, "2024-02-29T23:59:59.5Z"),
            (4_107_542_400_000_000, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(Timestamp(micros).to_string(), text);
        }
    }
}
