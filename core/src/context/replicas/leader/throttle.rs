//! Slows down writers that change rows faster than a migration can send them.
//!
//! The handover needs a small backlog. While writes add more than half as many rows to it as are
//! sent, they wait for a growing share of each short cycle. Live migration of virtual machines
//! converges in the same way.

use std::time::Duration;

use basalt_runtime::Mono;

/// The interval at which the backlog is compared with its previous size.
pub const PERIOD: Duration = Duration::from_millis(3 * CYCLE_MS);
/// The length of the cycle in which writes are paused once.
pub const CYCLE_MS: u64 = 100;
/// The time for which writes wait in each cycle, by level.
const PAUSES_MS: [u64; 4] = [0, 50, 75, 90];

/// The state of a copy that has yet to catch up.
#[derive(Debug, Clone, Copy)]
pub struct Lag {
    /// The number of rows that have yet to be sent.
    pub pending: u64,
    /// The number of rows sent since the copy began.
    pub sent: u64,
}

/// The current degree of throttling.
#[derive(Debug, Default)]
pub struct Throttle {
    /// An index into [`PAUSES_MS`].
    level: usize,
    /// The start of the current period and the lag at that time, or `None` if the copy has caught
    /// up.
    period: Option<(Mono, Lag)>,
}

impl Throttle {
    /// Records the current `lag`, or `None` if the copy has caught up.
    pub fn update(&mut self, now: Mono, lag: Option<Lag>) {
        if let (Some((began, before)), Some(lag)) = (self.period, lag) {
            if now < began + PERIOD {
                return;
            }
            if lag.pending + (lag.sent - before.sent) / 2 > before.pending {
                basalt_runtime::sometimes!("buckets: writers are throttled for a migration");
                self.level = (self.level + 1).min(PAUSES_MS.len() - 1);
            }
        }
        self.period = lag.map(|lag| (now, lag));
    }

    /// Returns whether writes must wait at `now`.
    pub fn delays_writes(&self, now: Mono) -> bool {
        now.0 / 1_000_000 % CYCLE_MS < PAUSES_MS[self.level]
    }
}
