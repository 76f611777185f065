//! Detects that a client's machine has failed while output to it was unacknowledged.
//!
//! The kernel sends no keepalive probes in that state, but retransmits for 13 to 30 minutes
//! (tcp(7)), during which the session would keep its locks. `TCP_USER_TIMEOUT` shortens that time,
//! but also closes a connection whose receive window stays closed for as long, which would
//! disconnect a live client that pauses in the middle of a result. The watchdog instead asks the
//! kernel whether the machine still answers. A live machine answers window probes even if its
//! program does not read.

use std::cell::Cell;
use std::time::Duration;

use basalt_core::runtime::Mono;

use crate::platform::Silence;

/// The shortest time between two checks of a connection.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The silence after which a client is lost, unless its session has set `tcp_user_timeout`. It
/// equals the time after which keepalive probes close an idle connection.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(100);
/// The last part of the timeout, during which the machine must be seen not to answer. Before it,
/// the machine may have had nothing to acknowledge.
const OBSERVATION: Duration = Duration::from_secs(10);

/// The schedule and the findings of the checks of one connection. A healthy connection is checked
/// about once per timeout.
#[derive(Debug)]
pub struct ClientWatchdog {
    timeout: Cell<Duration>,
    next_check: Cell<Mono>,
    /// Whether the connection's read task must call [`ClientWatchdog::is_lost`].
    is_requested: Cell<bool>,
    /// The time of the first check since the last acknowledgment that has found a packet
    /// unanswered.
    suspected_since: Cell<Option<Mono>>,
}

impl Default for ClientWatchdog {
    fn default() -> ClientWatchdog {
        ClientWatchdog {
            timeout: Cell::new(DEFAULT_TIMEOUT),
            next_check: Cell::new(Mono(0)),
            is_requested: Cell::new(false),
            suspected_since: Cell::new(None),
        }
    }
}

impl ClientWatchdog {
    /// Changes the timeout. Zero restores the default.
    pub fn set_timeout(&self, timeout: Duration) {
        self.timeout.set(if timeout.is_zero() { DEFAULT_TIMEOUT } else { timeout });
        self.next_check.set(Mono(0));
    }

    /// Requests a check if one is due at `now`, and returns whether it has.
    pub fn request_if_due(&self, now: Mono) -> bool {
        let is_due = now >= self.next_check.get();
        if is_due {
            self.next_check.set(Mono::NEVER);
            self.is_requested.set(true);
        }
        is_due
    }

    /// Returns whether a check has been requested since the last call.
    pub fn take_request(&self) -> bool {
        self.is_requested.take()
    }

    /// Returns whether `silence`, as of `now`, shows that the machine has failed, and schedules the
    /// next check.
    pub fn is_lost(&self, now: Mono, silence: Silence) -> bool {
        let timeout = self.timeout.get();
        let is_current = |since: &Mono| now.since(*since) <= silence.duration;
        let since = self.suspected_since.get().filter(is_current).unwrap_or(now);
        self.suspected_since.set((silence.unanswered > 0).then_some(since));
        let delay = timeout.saturating_sub(silence.duration + OBSERVATION);
        self.next_check.set(now + delay.max(CHECK_INTERVAL));
        // Window probes can be two minutes apart, so the loss of a single one must not suffice.
        silence.unanswered > 1
            && silence.duration >= timeout
            && now.since(since) >= timeout.min(OBSERVATION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second in which the client is lost, if it is within an hour, and the number of
    /// checks. `state` returns the seconds of silence and the unanswered packets in each second.
    fn watch(timeout_seconds: u64, state: impl Fn(u64) -> (u64, u8)) -> (Option<u64>, usize) {
        let (watchdog, mut checks) = (ClientWatchdog::default(), 0);
        watchdog.set_timeout(Duration::from_secs(timeout_seconds));
        let lost = (0..3_600).find(|second| {
            let (now, (silent, unanswered)) = (Mono(second * 1_000_000_000), state(*second));
            watchdog.request_if_due(now) && watchdog.take_request() && {
                checks += 1;
                watchdog.is_lost(now, Silence { duration: Duration::from_secs(silent), unanswered })
            }
        });
        (lost, checks)
    }

    #[test]
    fn failed_machine_is_lost_after_the_timeout() {
        for failure in [0, 37, 95, 1_000] {
            let state = |second: u64| match second.saturating_sub(failure) {
                0 => (0, 0),
                silent => (silent, 2),
            };
            assert_eq!(watch(0, state).0, Some(failure + 100));
            assert_eq!(watch(3, state).0, Some(failure + 4));
        }
    }

    #[test]
    fn live_machine_is_kept() {
        // It is busy, and needs few checks.
        assert_eq!(watch(0, |_| (0, 0)), (None, 40));
        // Its window is closed, and every other probe is lost.
        assert_eq!(watch(0, |second| (second % 240, u8::from(second % 240 >= 120))).0, None);
        // It has been idle for longer than the timeout, and then loses packets briefly.
        assert_eq!(watch(3, |second| (second % 10, if second % 10 > 7 { 2 } else { 0 })).0, None);
    }
}
