//! The side effects of a statement's function calls, and their rollback before a retry.
//!
//! A statement that waits continues where it stopped, so each call runs once per attempt. Only a
//! conflict, a bucket migration, a schema change or a new leader starts another attempt, and the
//! client must not be able to tell that the earlier one ran:
//!
//! | effect | before the next attempt |
//! |---|---|
//! | `set_config`, `pg_notify`, `currval` and `lastval` state, warnings | restored or discarded |
//! | an acquired advisory lock | released |
//! | an advisory unlock | undone, unless the statement has since slept or requested a lock |
//! | `nextval` | kept, which leaves a gap as a rolled-back transaction does |
//! | `setval`, a signal | irreversible: the statement fails with `40001` |
//!
//! A statement with advisory lock calls or irreversible effects always runs on its session's
//! instance, because a lost response would hide which of them took place.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_cluster::activity::Activity;
use basalt_runtime::sorted_map::SortedMap;
use basalt_session::{Interrupt, SessionContext, SessionMark, SessionSequences, Undo};
use basalt_shard::sequences::AllocatedRange;
use basalt_types::lock_tag::AdvisoryLock;

use super::random_stream::RandomStream;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::{not_restarted, not_retried};
use crate::services::wait::boxed;
use crate::transactions::advisory::service::{release_unheld, undo_acquire};
use crate::transactions::advisory::state::held_locks::LockScope;
use crate::transactions::monitor::activity::collect_activity;
use crate::transactions::txn::locks::reached_tables::ReachedTables;

/// The side effects of one statement, which persist across its attempts.
#[derive(Debug, Default)]
pub struct SideEffects {
    /// The effects of the current attempt. Most statements have none.
    attempt: RefCell<Option<Box<AttemptEffects>>>,
    is_irreversible: Cell<bool>,
    /// Whether rows have been [released](crate::statements::query::local::streaming), so that no
    /// other attempt may follow.
    pub has_released_rows: Cell<bool>,
    /// Whether an attempt has sent locks or writes to other replica sets. Later ones may have to
    /// wait for locks, and so visit them in order.
    pub has_sent_shares: Cell<bool>,
    /// The number of times that the statement has waited [without
    /// locks](crate::statements::query::local::insert_order).
    pub lockless_waits: Cell<u8>,
    /// Whether the statement belongs to a speculative [batch](crate::statements::engine::batch),
    /// which may be undone.
    pub is_speculative: Cell<bool>,
    /// A replica set that the statement's batch already uses, for a row that may go anywhere.
    pub batch_group: Cell<Option<basalt_base::GroupId>>,
    /// The values that were taken from each sequence before the statement was routed. Every attempt
    /// returns them from its first calls of `nextval`.
    pub sequence_values: RefCell<SortedMap<TableId, Vec<i64>>>,
    /// The ID that `txid_current()` returned in an autocommit statement.
    pub transaction_number: Cell<Option<i64>>,
    /// The latest result of `clock_timestamp()`, in microseconds since 2000-01-01 UTC.
    pub clock_time: Cell<Option<i64>>,
    pub random: RandomStream,
    /// The tables that any local attempt has reached. Later attempts wait for them before they
    /// start.
    pub reached_tables: RefCell<ReachedTables>,
}

/// The side effects of one attempt, and the state needed to undo them.
#[derive(Debug, Default)]
pub struct AttemptEffects {
    /// The state of the session before the attempt first changed it.
    mark: Option<SessionMark>,
    /// The latest values that `nextval` has taken from each local sequence.
    pub allocated: Vec<AllocatedRange>,
    /// The advisory locks acquired, once per acquisition.
    pub locks: Vec<(AdvisoryLock, LockScope)>,
    /// The number of holds removed from each advisory lock that is not yet released.
    pub unlocks: Vec<(AdvisoryLock, u64)>,
    pub warnings: Vec<SqlError>,
    pub remote_sequences: BTreeMap<TableId, RemoteSequence>,
    activity: Option<Rc<ActivitySnapshot>>,
}

/// A statement's use of one sequence that may be on another replica set.
#[derive(Debug, Default)]
pub struct RemoteSequence {
    /// The number of [`SideEffects::sequence_values`] that `nextval` has returned.
    pub prefetched_used: usize,
    /// The values that were fetched but not yet returned by `nextval`, in order.
    pub fetched: VecDeque<i64>,
    /// The number of announced `nextval` calls for which no value has been fetched.
    pub expected_calls: usize,
}

/// A snapshot of the cluster's session activity, shared by all its uses in one attempt.
#[derive(Debug)]
pub struct ActivitySnapshot {
    pub activity: Activity,
    pub blocking_pids: BTreeMap<i32, Vec<i32>>,
}

impl SideEffects {
    /// Returns the effects of the current attempt. The result must not be held across a wait.
    pub fn current(&self) -> RefMut<'_, AttemptEffects> {
        RefMut::map(self.attempt.borrow_mut(), |attempt| &mut **attempt.get_or_insert_default())
    }

    /// Saves the state of the session `context`, which the current attempt is about to change.
    pub fn mark_session(&self, context: &SessionContext) {
        self.current().mark.get_or_insert_with(|| context.mark());
    }

    /// Returns the session's `currval` and `lastval` state for modification, after saving it.
    pub fn change_sequences<'c>(
        &self,
        context: &'c SessionContext,
    ) -> RefMut<'c, SessionSequences> {
        self.mark_session(context);
        context.sequences.borrow_mut()
    }

    /// Returns the next of the [`SideEffects::sequence_values`] of `sequence` that the current
    /// attempt has not used, if any.
    pub fn next_prefetched(&self, sequence: TableId) -> Option<i64> {
        let (all, mut current) = (self.sequence_values.borrow(), self.current());
        let used = &mut current.remote_sequences.entry(sequence).or_default().prefetched_used;
        let value = all.get(&sequence)?.get(*used).copied()?;
        *used += 1;
        Some(value)
    }

    /// Records that the statement is about to do something that cannot be rolled back.
    pub fn mark_irreversible(&self) {
        self.is_irreversible.set(true);
    }

    /// Returns whether another attempt may follow the current one.
    pub fn is_reversible(&self) -> bool {
        !self.is_irreversible.get() && !self.has_released_rows.get()
    }

    pub fn take_warnings(&self) -> Vec<SqlError> {
        let attempt = &mut *self.attempt.borrow_mut();
        attempt.as_mut().map(|attempt| std::mem::take(&mut attempt.warnings)).unwrap_or_default()
    }

    /// Returns the cluster's session activity, or `None` if this attempt has not collected it.
    pub fn activity(&self) -> Option<Rc<ActivitySnapshot>> {
        self.attempt.borrow().as_ref()?.activity.clone()
    }

    /// Collects the session activity of all instances, and keeps it for the current attempt.
    /// `statements` is as for [`collect_activity`].
    ///
    /// # Errors
    /// The error of `interrupt`.
    pub async fn collect_activity(
        &self,
        instance: &InstanceHandle,
        statements: Option<u32>,
        interrupt: &Interrupt,
    ) -> SqlResult<Rc<ActivitySnapshot>> {
        let (activity, warning) = collect_activity(instance, statements, interrupt).await?;
        let blocking_pids = activity.blocking_pids();
        let mut current = self.current();
        current.warnings.extend(warning);
        Ok(current.activity.insert(Rc::new(ActivitySnapshot { activity, blocking_pids })).clone())
    }

    /// Undoes the current attempt of a statement of the session `context`.
    ///
    /// # Errors
    /// `40001` if the attempt had an irreversible effect. Its settings are restored even then.
    pub async fn roll_back(
        &self,
        instance: &InstanceHandle,
        context: &SessionContext,
    ) -> SqlResult<()> {
        if !self.is_reversible() {
            self.roll_back_failed(context);
            return Err(if self.has_released_rows.get() { not_restarted() } else { not_retried() });
        }
        if let Some(attempt) = &mut *self.attempt.borrow_mut() {
            let unlocks = std::mem::take(&mut attempt.unlocks);
            instance
                .borrow_mut()
                .advisory
                .claims
                .restore_holds(context.values.backend_pid, &unlocks);
        }
        self.release_locks(instance, context).await;
        self.restore_session(context);
        Ok(())
    }

    /// Undoes an attempt on the fast path, which has not waited, so that not even a sequence value
    /// is lost. No other task may have run since the attempt began.
    pub fn roll_back_fast_path(&self, state: &State, context: &SessionContext) {
        self.give_back_values(state, context);
        self.restore_session(context);
    }

    /// Frees the sequence values of an abandoned attempt, so that the next attempt leaves no gap. A
    /// sequence that another statement has used since keeps its state.
    pub fn give_back_values(&self, state: &State, context: &SessionContext) {
        // A replay must not use a value that another statement can get.
        if let Some(mark) = self.attempt.borrow().as_ref().and_then(|own| own.mark.as_ref()) {
            context.forget_draws(mark);
        }
        for range in self.attempt.borrow_mut().iter_mut().flat_map(|own| own.allocated.drain(..)) {
            state.query.sequences.borrow_mut().give_back(range);
        }
    }

    /// Lets other sessions have the advisory locks that the current attempt has unlocked.
    pub async fn finish_unlocks(&self, instance: &InstanceHandle, context: &SessionContext) {
        let unlocks = std::mem::take(&mut self.current().unlocks);
        context.count_lasting_calls(i64::from(!unlocks.is_empty()));
        release_unheld(instance, context.values.backend_pid, &unlocks).await;
    }

    /// Releases the advisory locks that the current attempt acquired for the session `context`.
    async fn release_locks(&self, instance: &InstanceHandle, context: &SessionContext) {
        let last_lock = || self.attempt.borrow_mut().as_mut()?.locks.pop();
        while let Some((lock, scope)) = last_lock() {
            boxed(|| undo_acquire(instance, context.values.backend_pid, lock, scope)).await;
            if scope == LockScope::Session {
                context.count_lasting_calls(-1);
            }
        }
    }

    /// Handles the statement's final `error`. If the session will retry the statement because of
    /// it, rolls the attempt back, or replaces the error if that is impossible. Otherwise undoes
    /// what a failed statement does not keep.
    pub async fn after_failure(
        &self,
        instance: &InstanceHandle,
        context: &SessionContext,
        error: &mut SqlError,
    ) {
        if error.retry_reason.is_none() {
            self.roll_back_failed(context);
        } else if let Err(final_error) = self.roll_back(instance, context).await {
            *error = final_error;
        }
    }

    /// Undoes the changes to the session that a failed statement does not keep.
    pub fn roll_back_failed(&self, context: &SessionContext) {
        if let Some(mark) = self.attempt.borrow().as_ref().and_then(|own| own.mark.as_ref()) {
            context.roll_back(mark, Undo::Failure);
        }
    }

    /// Discards the current attempt, which must hold no locks, and all its changes to the session.
    pub fn restore_session(&self, context: &SessionContext) {
        if let Some(mark) = self.attempt.take().and_then(|attempt| attempt.mark) {
            context.roll_back(&mark, Undo::Attempt);
        }
    }
}
