//! The recent conflicts of this instance's sessions, and the limit on their log messages.

use std::time::Duration;

use basalt_cluster::conflicts::Conflicts;
use basalt_runtime::Mono;

/// The number of messages that are logged in one [`PERIOD`].
const MESSAGES_MAX: u32 = 20;
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct ConflictLog {
    pub recent: Conflicts,
    /// The end of the current period, and the number of its messages.
    period_ends: Mono,
    messages: u32,
    omitted: u64,
    /// The time at which the waits are next searched for long ones.
    pub next_search: Mono,
}

impl ConflictLog {
    /// Returns `None` if a message must be omitted at `now`, and otherwise the number of messages
    /// that were omitted before it.
    pub fn admit(&mut self, now: Mono) -> Option<u64> {
        if now >= self.period_ends {
            (self.period_ends, self.messages) = (now + PERIOD, 0);
        }
        if self.messages == MESSAGES_MAX {
            self.omitted += 1;
            return None;
        }
        self.messages += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}
