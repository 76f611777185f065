//! Simulated monotonic and wall clocks for one machine.
//!
//! *True time* is the simulator's global time. Each clock is a linear function of it: `shown =
//! anchor_shown + (true − anchor_true) · (1 + rate)`. A rate change or a step moves the anchor to
//! the time of the change, so that earlier readings are unaffected. The monotonic clock can run
//! fast or slow or stop, but never goes backward. The wall clock has no such restriction.

use basalt_core::runtime::{Mono, Now, Wall};

/// The wall time at true time 0 (2026-01-01 00:00:00 UTC), in microseconds since the Unix epoch.
pub const EPOCH_US: u64 = 1_767_225_600_000_000;

/// One day in microseconds.
pub const DAY_US: i64 = 86_400_000_000;

/// A linear mapping from true time to a clock reading, both in nanoseconds.
#[derive(Clone, Copy, Debug)]
struct LinearClock {
    anchor_true_ns: u64,
    anchor_shown_ns: u64,
    /// The drift in parts per million. At −1,000,000 the clock is stopped.
    rate_ppm: i64,
}

const STOPPED_PPM: i64 = -1_000_000;

impl LinearClock {
    fn at(&self, true_ns: u64) -> u64 {
        let elapsed_ns = true_ns.saturating_sub(self.anchor_true_ns);
        if self.rate_ppm == 0 {
            return self.anchor_shown_ns + elapsed_ns;
        }
        let elapsed = i128::from(elapsed_ns);
        let shown = elapsed + elapsed * i128::from(self.rate_ppm) / 1_000_000;
        self.anchor_shown_ns + u64::try_from(shown).expect("a clock never runs backward")
    }

    fn set_rate(&mut self, true_ns: u64, rate_ppm: i64) {
        assert!(rate_ppm >= STOPPED_PPM, "a rate of {rate_ppm} ppm runs backward");
        *self =
            LinearClock { anchor_true_ns: true_ns, anchor_shown_ns: self.at(true_ns), rate_ppm };
    }

    /// Returns the earliest true time at which the clock reads `shown_ns`, or `None` if the clock
    /// is stopped before that reading.
    fn true_time_of(&self, shown_ns: u64) -> Option<u64> {
        if shown_ns <= self.anchor_shown_ns {
            return Some(self.anchor_true_ns);
        }
        if self.rate_ppm == STOPPED_PPM {
            return None;
        }
        if self.rate_ppm == 0 {
            return Some(self.anchor_true_ns.saturating_add(shown_ns - self.anchor_shown_ns));
        }
        let ahead = u128::from(shown_ns - self.anchor_shown_ns);
        let rate = u128::try_from(1_000_000 + self.rate_ppm).expect("the clock is running");
        let elapsed = u64::try_from(ahead * 1_000_000 / rate).unwrap_or(u64::MAX);
        let mut when = self.anchor_true_ns.saturating_add(elapsed);
        // Correct the rounding error of a nanosecond or two, so that timers fire neither early nor
        // late.
        while when < u64::MAX && self.at(when) < shown_ns {
            when += 1;
        }
        while when > self.anchor_true_ns && self.at(when - 1) >= shown_ns {
            when -= 1;
        }
        Some(when)
    }
}

/// A fault that makes the wall clock jump forward and back periodically.
#[derive(Clone, Copy, Debug)]
struct Strobe {
    amplitude_us: u64,
    period_ns: u64,
}

/// The monotonic and wall clocks of one machine.
#[derive(Clone, Debug)]
pub struct Clock {
    mono: LinearClock,
    wall: LinearClock,
    strobe: Option<Strobe>,
}

impl Clock {
    /// Creates the clocks at true time 0. `mono_start_ns` models the machine's uptime, and
    /// `wall_offset_us` is the initial error of its wall clock.
    pub fn new(mono_start_ns: u64, wall_offset_us: i64) -> Clock {
        let wall_us = EPOCH_US.saturating_add_signed(wall_offset_us);
        Clock {
            mono: LinearClock { anchor_true_ns: 0, anchor_shown_ns: mono_start_ns, rate_ppm: 0 },
            wall: LinearClock { anchor_true_ns: 0, anchor_shown_ns: wall_us * 1_000, rate_ppm: 0 },
            strobe: None,
        }
    }

    pub fn read(&self, true_ns: u64) -> Now {
        Now { mono: self.mono(true_ns), wall: self.wall(true_ns) }
    }

    pub fn mono(&self, true_ns: u64) -> Mono {
        Mono(self.mono.at(true_ns))
    }

    fn wall(&self, true_ns: u64) -> Wall {
        let shown_us = self.wall.at(true_ns) / 1_000;
        let Some(strobe) = self.strobe else { return Wall(shown_us) };
        let high = (true_ns / strobe.period_ns.max(1)).is_multiple_of(2);
        let amplitude = if high { strobe.amplitude_us } else { 0 };
        Wall(shown_us + amplitude)
    }

    /// Returns the true time, in nanoseconds, at which the monotonic clock reaches `mono`, or
    /// `None` if the clock is stopped before then.
    pub fn true_time_of(&self, mono: Mono) -> Option<u64> {
        self.mono.true_time_of(mono.0)
    }

    /// Makes the monotonic and wall clocks drift by `rate_ppm` parts per million from the simulated
    /// time `true_ns` on, as if they shared one oscillator.
    pub fn set_rate(&mut self, true_ns: u64, rate_ppm: i64) {
        self.mono.set_rate(true_ns, rate_ppm);
        self.wall.set_rate(true_ns, rate_ppm);
    }

    /// Makes only the wall clock drift by `rate_ppm` parts per million from the simulated time
    /// `true_ns` on, as a leap second smear does.
    pub fn set_wall_rate(&mut self, true_ns: u64, rate_ppm: i64) {
        self.wall.set_rate(true_ns, rate_ppm);
    }

    /// Steps the wall clock by `by_us` microseconds at the simulated time `true_ns`. A negative
    /// value steps it backward.
    pub fn step_wall(&mut self, true_ns: u64, by_us: i64) {
        self.wall.set_rate(true_ns, self.wall.rate_ppm);
        self.wall.anchor_shown_ns =
            self.wall.anchor_shown_ns.saturating_add_signed(by_us.saturating_mul(1_000));
    }

    /// Steps the monotonic clock forward. This violates the assumption that leases rely on, so it
    /// happens only in runs whose faults may exceed what the cluster tolerates.
    pub fn step_mono(&mut self, true_ns: u64, by_us: u64) {
        self.mono.set_rate(true_ns, self.mono.rate_ppm);
        self.mono.anchor_shown_ns += by_us * 1_000;
    }

    pub fn freeze_wall(&mut self, true_ns: u64) {
        self.set_wall_rate(true_ns, STOPPED_PPM);
    }

    /// Makes the wall clock alternate between its normal reading and one `amplitude_us` ahead,
    /// switching every `period_ns`. An amplitude of 0 turns this off.
    pub fn set_strobe(&mut self, amplitude_us: u64, period_ns: u64) {
        self.strobe = (amplitude_us > 0).then_some(Strobe { amplitude_us, period_ns });
    }

    /// Resets the wall clock to the correct simulated time `true_ns`, as NTP would, and removes the
    /// drift of both the wall and monotonic clocks.
    pub fn heal(&mut self, true_ns: u64) {
        self.strobe = None;
        self.mono.set_rate(true_ns, 0);
        self.wall = LinearClock {
            anchor_true_ns: true_ns,
            anchor_shown_ns: EPOCH_US * 1_000 + true_ns,
            rate_ppm: 0,
        };
    }
}
