//! The continuation of a transaction on a leader, for the duration of one statement with user code.
//!
//! The leader works on a copy that it builds with [`Transaction::from_progress`]. That is exact
//! only while the transaction has no state besides its statement numbers and one participant, which
//! [`Transaction::is_delegable`] checks on both sides: before the statement at the session, and
//! after it on the leader.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{CatalogVersion, GroupId, SnapshotRef, TableId, wire_struct};

use super::{RoutineState, Transaction};

/// An upper bound on the number of attempts that one statement makes, with all its user code.
const ATTEMPTS_PER_STATEMENT_MAX: u64 = 1 << 36;

/// The changes that a delegated statement has made to the leader's copy of its transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelegatedProgress {
    completed_statements: u64,
    attempt: u64,
    void_attempts: (u64, u64),
    /// The first attempt that the leader has answered, or `None` if it has answered none.
    first_answered: Option<u64>,
    /// The number of the leader's last statement, or 0.
    last_statement: u64,
    has_written: bool,
    first_locking_statement: Option<u64>,
    /// The replica sets that the statement has contacted. A statement that has reached another one
    /// than the leader's is rolled back, but the transaction's end must still be sent there.
    contacted: BTreeSet<GroupId>,
    unlocked_sequences: BTreeMap<TableId, CatalogVersion>,
}

wire_struct!(DelegatedProgress {
    completed_statements,
    attempt,
    void_attempts,
    first_answered,
    last_statement,
    has_written,
    first_locking_statement,
    contacted,
    unlocked_sequences,
});

impl Transaction {
    /// Returns whether the leader of `group` can continue the transaction from its
    /// [`Transaction::progress`] and its [`Transaction::unlocked_sequences`].
    pub fn is_delegable(&self, group: GroupId) -> bool {
        let RoutineState { depth, outer_calls, is_committing, is_read_only, .. } =
            self.routines.get();
        let followers = self.followers.borrow();
        let reads_newest_rows = self.snapshot.get() == SnapshotRef::NEWEST
            && !self.keeps_snapshot.get()
            && !self.has_global_snapshot()
            && self.mirror().is_none()
            && !followers.has_read
            && followers.contacted.is_empty();
        let has_deferred_work = self.has_deferred_checks()
            || self.deferred_triggers.borrow().has_pending()
            || !self.violated_keys.borrow().is_empty()
            || !self.constraint_modes.borrow().is_empty()
            || !self.audit_records.borrow().is_empty()
            || self.assigned_id.get().is_some();
        let is_within_statement = depth > 0
            || outer_calls > 0
            || is_committing
            || is_read_only
            || self.copy.get().is_some();
        self.involves_only(group)
            && reads_newest_rows
            && !has_deferred_work
            && !is_within_statement
            && !self.has_draft()
            && self.row_handles.borrow().is_none()
    }

    /// Returns the state of this copy on the leader of `group`, after a delegated statement.
    pub fn delegated_progress(&self, group: GroupId) -> DelegatedProgress {
        let progress = self.progress(group);
        DelegatedProgress {
            completed_statements: progress.completed_statements,
            attempt: progress.attempt,
            void_attempts: progress.void_attempts,
            first_answered: progress.first_answered,
            last_statement: progress.last_statement,
            has_written: progress.has_written,
            first_locking_statement: self.first_locking_statement.get(),
            contacted: self.involved(),
            unlocked_sequences: self.unlocked_sequences.borrow().clone(),
        }
    }

    /// Continues from the `progress` that the leader of `group` has made in a delegated statement.
    pub fn resume(&self, group: GroupId, progress: DelegatedProgress) {
        let done = self.completed_statements.get();
        self.completed_statements.set(done.max(progress.completed_statements));
        self.attempt.update(|attempt| attempt.max(progress.attempt));
        self.void_attempts.set(progress.void_attempts);
        self.first_locking_statement.update(|first| first.or(progress.first_locking_statement));
        self.contacted.borrow_mut().extend(progress.contacted);
        self.unlocked_sequences.replace(progress.unlocked_sequences);
        self.last_executor.set(None);
        let Some(first_answered) = progress.first_answered else { return };
        self.update_consistency(group, None);
        let participants = &mut *self.participants.borrow_mut();
        let participant = participants.get_or_insert_with(group, Default::default);
        participant.first_answered.get_or_insert(first_answered);
        // No savepoint can lie within the statement, so its last number stands for all of them.
        if progress.last_statement > done {
            participant.statements.push((progress.last_statement, progress.has_written));
        }
    }

    /// Gives up a delegated statement whose response is lost. The statement may still be running,
    /// so the following requests must supersede all attempts and snapshots that it can make.
    pub fn abandon_delegation(&self) {
        self.attempt.update(|attempt| attempt + ATTEMPTS_PER_STATEMENT_MAX);
        self.snapshot_slots.borrow_mut().skip_generations();
    }
}
