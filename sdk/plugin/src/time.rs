//! The instance's clocks, which the simulator controls.
//!
//! They advance only while a fiber is paused. Outside the plugin's fibers, they read zero.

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
