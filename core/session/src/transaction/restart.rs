//! The continuation of a transaction under its own ID, for a [replay](crate::replay).

use super::Transaction;

impl Transaction {
    /// Returns whether all state of the transaction is on leaders, and belongs to no snapshot or
    /// schema change. Only then does no delayed message end it after it has restarted.
    pub fn has_only_leader_state(&self) -> bool {
        let followers = self.followers.borrow();
        !followers.has_read
            && followers.contacted.is_empty()
            && self.mirror().is_none()
            && !self.has_global_snapshot()
            && !self.has_draft()
            && self.assigned_id.get().is_none()
    }

    /// Returns a transaction with the same ID and start time that has no statements. Its requests
    /// supersede those of this one, and its end reaches the same leaders.
    pub fn restarted(&self) -> Transaction {
        let next = Transaction::begin(self.id, self.began);
        next.attempt.set(self.attempt.get() + 1);
        next.is_restarted.set(true);
        next.contacted.replace(self.involved());
        next
    }
}
