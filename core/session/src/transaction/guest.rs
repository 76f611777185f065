//! The copy of a transaction with which a leader runs a forwarded statement.

use basalt_base::{GroupId, TransactionProgress};

use super::{ParticipantState, SharedSnapshot, Transaction};

impl Transaction {
    /// Reconstructs a transaction on replica set `group` from `progress`, the summary of its
    /// statements and attempts that the client's instance sends with each request. The result has
    /// `group` as its only known participant.
    pub fn from_progress(group: GroupId, progress: TransactionProgress) -> Transaction {
        let mut transaction = Transaction::begin(progress.id, progress.began);
        transaction.load(group, &progress);
        transaction
    }

    /// Replaces this transaction with the result of [`Transaction::from_progress`], but keeps its
    /// allocations.
    pub fn replace_from_progress(&mut self, group: GroupId, progress: TransactionProgress) {
        let mut participants = self.participants.take();
        participants.retain(|other, _| *other == group);
        *self = Transaction::begin(progress.id, progress.began);
        *self.participants.get_mut() = participants;
        self.load(group, &progress);
    }

    fn load(&mut self, group: GroupId, progress: &TransactionProgress) {
        self.is_confined.set(true);
        self.completed_statements.set(progress.completed_statements);
        self.attempt.set(progress.attempt);
        self.void_attempts.set(progress.void_attempts);
        self.has_other_participants.set(progress.has_other_participants);
        self.is_read_committed.set(progress.is_read_committed);
        self.keeps_snapshot.set(progress.keeps_snapshot);
        self.expects_one_set.set(progress.keeps_snapshot && !progress.is_read_committed);
        self.snapshot.set(progress.snapshot);
        self.reservation.set(progress.reservation);
        self.draws.get_mut().is_recording = true;
        if progress.has_global_snapshot {
            self.take_global_snapshot();
        }
        self.first_read.set(progress.first_answered);
        if let Some(holder) = progress.snapshot_holder {
            self.share_snapshot(SharedSnapshot { holder, groups: [].into(), guard: None });
        }
        // Name every field, so that a new one cannot keep the value of an earlier transaction.
        let ParticipantState { first_answered, statements, is_established } =
            self.participants.get_mut().get_or_insert_with(group, Default::default);
        (*first_answered, *is_established) = (progress.first_answered, true);
        statements.clear();
        if progress.last_statement > 0 {
            statements.push((progress.last_statement, progress.has_written));
        }
    }
}
