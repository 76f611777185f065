//! A serializable transaction's reads of a mirror, and their handover to the leader.

use basalt_base::{GroupId, TransactionProgress};

use super::Transaction;

impl Transaction {
    /// Returns the replica set whose mirror has served the transaction, unless its leader has
    /// adopted the transaction since. Until then, every leader refuses it with `40001`.
    #[inline]
    pub fn mirror(&self) -> Option<GroupId> {
        self.mirror.get()
    }

    /// Returns whether the transaction depends on no leader, so that a mirror can serve it.
    pub fn may_read_mirror(&self) -> bool {
        self.participant_count() == 0
            && !self.is_restarted.get()
            // Only the leader keeps reservations.
            && !self.reserves()
            && !self.has_locked()
            && !self.has_draft()
            && !self.has_global_snapshot()
            && !self.reads_retained_snapshot()
            && !self.is_confined.get()
            && self.assigned_id.get().is_none()
            && !self.followers.borrow().has_read
    }

    /// Records that the client may have seen rows of the mirror of `group`.
    pub fn record_mirror_read(&self, group: GroupId) {
        assert_eq!(self.participant_count(), 0, "a leader has served the transaction");
        self.mirror.set(Some(group));
    }

    /// Starts an attempt to have the leader of `group` adopt the transaction, and returns the
    /// progress to send with it.
    pub fn begin_handover(&self, group: GroupId) -> TransactionProgress {
        self.next_attempt();
        self.record_request(group);
        TransactionProgress { first_answered: None, ..self.progress(group) }
    }

    /// Records that the leader of `group` has adopted the transaction in the latest attempt.
    pub fn finish_handover(&self, group: GroupId) {
        self.mirror.set(None);
        self.record_response(group);
        self.begin_reads();
        // The adopted reads are those of earlier statements, so a restart of the running one must
        // not let another leader begin the transaction again.
        self.statement_first_attempt.set(self.attempt.get() + 1);
    }
}
