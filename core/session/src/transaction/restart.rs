//! The end of a transaction that is [replayed](crate::replay), and the start of its successor.

use basalt_base::{GroupId, SqlError};

use super::Transaction;

impl Transaction {
    /// Announces that the session will replay the transaction if its commit conflicts.
    #[inline]
    pub fn expect_replay(&self) {
        // Older leaders would end the transaction in any case.
        self.may_be_replayed.set(self.may_reserve.get());
    }

    /// Returns whether the commit has begun after [`Transaction::expect_replay`].
    pub fn may_be_replayed(&self) -> bool {
        self.may_be_replayed.get()
    }

    /// Returns whether a commit that fails with `error` leaves the transaction to its session, which
    /// must restart it or roll it back. It keeps its row locks until then.
    pub fn outlasts(&self, error: &SqlError) -> bool {
        self.progress(GroupId::RING).outlasts(error)
    }

    /// Returns whether the transaction has taken over the row locks of a failed attempt.
    pub fn inherits_locks(&self) -> bool {
        self.is_restarted.get()
    }

    /// Returns the transaction that replays this one. It has the same start time, and no statements.
    /// If it `inherits_locks`, its end reaches the same leaders.
    pub fn successor(&self, inherits_locks: bool) -> Transaction {
        let next = Transaction::begin(self.id.successor(), self.began);
        if inherits_locks {
            // The leaders open it with this attempt, which must not be `NO_ATTEMPT`.
            next.next_attempt();
            next.is_restarted.set(true);
            next.contacted.replace(self.involved());
        }
        next
    }
}
