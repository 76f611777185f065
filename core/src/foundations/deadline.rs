//! The limits on a statement's waits for a leader and for other obstacles that should end soon.
//!
//! A statement can also wait legitimately for any length of time, as for a row lock. A deadline
//! that was fixed at its start would have passed by then, and the next hiccup would fail the
//! statement at once. Code that waits more than once therefore keeps one of these types instead of
//! a time:
//!
//! | type | waits for | time that does not count |
//! |---|---|---|
//! | [`LeaderDeadline`] | a leader that executes a request | that of an execution that was lost |
//! | [`WaitAllowance`] | write admission, or the outcome of a prepared transaction | all but those waits |

use std::time::Duration;

use basalt_runtime::Mono;

/// The number of times that lost work may restart a [`LeaderDeadline`].
const RESTARTS_MAX: u32 = 4;
/// The duration from which an attempt is taken to have been executed, and not merely refused.
const EXECUTION_MIN: Duration = Duration::from_secs(1);

/// The end of the search for a leader that executes a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderDeadline {
    at: Mono,
    timeout: Duration,
    restarts_left: u32,
}

impl LeaderDeadline {
    /// Returns the deadline for a search that starts at `now`.
    pub fn new(now: Mono, timeout: Duration) -> LeaderDeadline {
        LeaderDeadline { at: now + timeout, timeout, restarts_left: RESTARTS_MAX }
    }

    /// Returns the time at which an attempt that starts now must be given up unless it is answered.
    pub fn at(self) -> Mono {
        self.at
    }

    pub fn has_passed(self, now: Mono) -> bool {
        now >= self.at
    }

    /// Starts the search again at `now`, because a leader was found and its work has been lost.
    pub fn restart(&mut self, now: Mono) {
        if self.restarts_left > 0 {
            (self.at, self.restarts_left) = (now + self.timeout, self.restarts_left - 1);
        }
    }

    /// Records an attempt that has ended at `now` without a result. `alive_since` is its start if
    /// it was answered. Otherwise it is the time at which silence would have ended it, which only a
    /// leader's keepalives let it outlast.
    pub fn record_attempt(&mut self, alive_since: Mono, now: Mono) {
        if now >= alive_since + EXECUTION_MIN {
            self.restart(now);
        }
    }
}

/// Makes a deadline that nothing postpones, for a protocol that depends on it.
impl From<Mono> for LeaderDeadline {
    fn from(at: Mono) -> LeaderDeadline {
        LeaderDeadline { at, timeout: Duration::ZERO, restarts_left: 0 }
    }
}

/// The time for which a statement may still wait for obstacles that should end soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitAllowance {
    left: Duration,
}

impl WaitAllowance {
    pub fn new(timeout: Duration) -> WaitAllowance {
        WaitAllowance { left: timeout }
    }

    /// Returns the deadline for a wait that starts at `now`.
    pub fn deadline(self, now: Mono) -> Mono {
        now + self.left
    }

    pub fn is_spent(self) -> bool {
        self.left.is_zero()
    }

    /// Deducts a wait that has taken `time`.
    pub fn spend(&mut self, time: Duration) {
        self.left = self.left.saturating_sub(time);
    }
}
