//! The participant side of distributed transactions: a replica set leader's part in validation and
//! two-phase commit.

use std::time::Duration;

use basalt_base::{
    GroupId, LogIndex, SqlError, SqlResult, SqlState, Timestamp, TransactionId, TransactionProgress,
};
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::PreparedOutcome;
use basalt_shard::transactions::{ReadValidity, rows_moved, transaction_lost, with_conflict_of};
use basalt_shard::txn::Ledger;
use basalt_shard::txn::ledger::{PreparedTransaction, TwoPhaseRecord};
use basalt_shard::txn::receipts::Receipt;
use basalt_storage::Store;

use super::large_commit::{LargeCommitError, lock_and_validate};
use super::one_round;
use super::one_round::{RecoveredOutcome, locks_for_final_vote};
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::held_responses::{EntryRole, HeldResponse};
use crate::foundations::message::ResponseKind;
use crate::services::memory::wait_for_memory;
use crate::services::wait::{self, respond_when_committed};
use crate::transactions::txn::history::needs_several_entries;
use crate::transactions::txn::locks::lock_wait::LOCK_POLL_INTERVAL;
use crate::transactions::txn::locks::write_admission;
use crate::transactions::txn::message::OneRoundOffer;
use crate::transactions::txn::open_transactions::validated_entry;

/// How long a prepare waits for write admission, except [behind a large commit](super::gates). The
/// wait is bounded because the blocker may be waiting for this transaction on another replica set.
const PREPARE_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Prepares a transaction and responds with a yes vote. The vote waits until the prepare entry is
/// committed, unless this primary participant has yet to decide. A `receipt` is logged with the
/// transaction, which must not be large.
pub async fn prepare(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    primary: GroupId,
    offer: Option<&OneRoundOffer>,
    receipt: Option<&Receipt>,
    interrupt: &Interrupt,
) -> ResponseKind {
    let (mut began, mut has_waited_for_memory) = (instance.borrow().env.now.mono, false);
    loop {
        let attempt =
            prepare_at_once(&mut instance.borrow_mut(), progress, primary, offer, receipt);
        let waited = match attempt {
            Ok(vote) => return vote.release().await,
            // A large prepare would ignore the fence of a receipt.
            Err(Obstacle::Size) if receipt.is_some() => Err(transaction_lost()),
            Err(Obstacle::Size) => {
                return Box::pin(prepare_large(instance, progress, primary, interrupt)).await;
            }
            Err(Obstacle::Freeze) => {
                write_admission::wait_until_thawed(instance).await;
                Ok(())
            }
            Err(Obstacle::Admission) => {
                match wait_for_admission(instance, progress.id, primary, offer, began, interrupt)
                    .await
                {
                    Ok(true) => Ok(()),
                    // The request of a batch cannot be repeated. Its statements will run one by one.
                    Ok(false) if receipt.is_some() => Err(transaction_lost()),
                    Ok(false) => return ResponseKind::PrepareDelayed,
                    Err(error) => Err(error),
                }
            }
            Err(Obstacle::Memory(error)) if has_waited_for_memory => Err(error),
            Err(Obstacle::Memory(_)) => {
                let found = wait_for_room(instance, progress.id, interrupt).await;
                (began, has_waited_for_memory) = (instance.borrow().env.now.mono, true);
                found
            }
        };
        if let Err(error) = waited {
            return ResponseKind::Failed(error);
        }
    }
}

/// The reason that a transaction cannot be prepared within the current turn.
#[derive(Debug)]
pub enum Obstacle {
    /// Its writes need several log entries.
    Size,
    /// This replica set is its primary participant, and a global snapshot is being taken.
    Freeze,
    /// See [`is_prepare_delayed`].
    Admission,
    /// Its writes have failed with this error, but memory is being reclaimed.
    Memory(SqlError),
}

/// Makes one attempt at [`prepare`], and returns the vote or the refusal.
///
/// # Errors
/// The obstacle to wait for. The transaction has then not been prepared.
pub fn prepare_at_once(
    state: &mut State,
    progress: TransactionProgress,
    primary: GroupId,
    offer: Option<&OneRoundOffer>,
    receipt: Option<&Receipt>,
) -> Result<HeldResponse, Obstacle> {
    if state.touch_prepared(progress.id) {
        let index = state.replicas.last_uncommitted_index();
        return Ok(vote(state, progress.id, index, true));
    }
    if needs_several_entries(state, progress.id) {
        return Err(Obstacle::Size);
    }
    if primary == state.replicas.own_group() && state.admission().has_freeze() {
        return Err(Obstacle::Freeze);
    }
    if is_prepare_delayed(state, progress.id, primary, offer) {
        return Err(Obstacle::Admission);
    }
    match log_prepare(state, progress, primary, offer, receipt) {
        Ok(vote) => Ok(vote),
        Err(error) if error.state == SqlState::OutOfMemory && state.is_reclaiming_memory() => {
            Err(Obstacle::Memory(error))
        }
        Err(error) => Ok(ResponseKind::Failed(error).into()),
    }
}

/// Waits until the buffered writes of the transaction `id` may fit in memory.
async fn wait_for_room(
    instance: &InstanceHandle,
    id: TransactionId,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let wanted = {
        let state = instance.borrow();
        state.transactions.writes_of(id).map(|writes| Store::memory_for(&writes.newest_writes()))
    };
    wait::pause(instance).await;
    let Some(wanted) = wanted else { return Ok(()) };
    wait_for_memory(instance, wanted, interrupt).await
}

/// Validates a transaction that may prepare now, appends its entry and returns its vote.
fn log_prepare(
    state: &mut State,
    progress: TransactionProgress,
    primary: GroupId,
    offer: Option<&OneRoundOffer>,
    receipt: Option<&Receipt>,
) -> SqlResult<HeldResponse> {
    let (index, has_read) = state.try_prepare(progress, primary, offer, receipt)?;
    // The primary's decision cannot commit before its prepare entry does.
    let will_decide =
        primary == state.replicas.own_group() && state.replicas.final_vote(progress.id).is_none();
    Ok(vote(state, progress.id, index.filter(|_| !will_decide), has_read))
}

/// Returns the yes vote for the prepared transaction `id`, which waits for the entry at `index`.
fn vote(
    state: &mut State,
    id: TransactionId,
    index: Option<LogIndex>,
    has_read: bool,
) -> HeldResponse {
    let (role, vote) = match state.replicas.final_vote(id) {
        Some(vote) => (EntryRole::FinalVote, ResponseKind::FinalVote(vote.timestamp)),
        None => (EntryRole::Repeatable, conditional_vote(state, id, has_read)),
    };
    HeldResponse::new(&state.env, &mut state.replicas, index, role, vote)
}

/// Returns the vote for the prepared transaction `id` if it is not final.
fn conditional_vote(state: &State, id: TransactionId, has_read: bool) -> ResponseKind {
    let changes = state.replicas.shard.as_ref().map_or(0, |shard| shard.prepared_changes(id));
    let clock = state.current_stamp();
    ResponseKind::Prepared { has_read, clock, changes }
}

/// Waits until the transaction `id`, whose request has waited since `began`, may be admitted or must
/// renew its place at a gate. Returns `false` if it still waits for a large commit when the other
/// participants need a keepalive.
///
/// # Errors
/// `40P01` after a timeout, because the blocker may be waiting for this transaction on another
/// replica set.
async fn wait_for_admission(
    instance: &InstanceHandle,
    id: TransactionId,
    primary: GroupId,
    offer: Option<&OneRoundOffer>,
    began: Mono,
    interrupt: &Interrupt,
) -> SqlResult<bool> {
    interrupt.check()?;
    let renewal = {
        let state = &mut *instance.borrow_mut();
        let waited = state.env.now.mono.since(began);
        let is_queued = state.queue_behind_large_commit(id);
        if is_queued && waited >= state.env.config.times.in_doubt_timeout / 4 {
            return Ok(false);
        } else if !is_queued && waited >= PREPARE_WAIT_TIMEOUT {
            return Err(suspected_deadlock());
        }
        state.env.now.mono + LOCK_POLL_INTERVAL
    };
    let offer = offer.cloned();
    let is_delayed = move |state: &State| is_prepare_delayed(state, id, primary, offer.as_ref());
    wait::while_blocked(instance, renewal, is_delayed).await;
    Ok(true)
}

/// Returns whether a table lock, a gate, a full log or another replica set's global snapshot keeps
/// the transaction `id` from preparing.
fn is_prepare_delayed(
    state: &State,
    id: TransactionId,
    primary: GroupId,
    offer: Option<&OneRoundOffer>,
) -> bool {
    let deciders = offer.map_or(std::slice::from_ref(&primary), |offer| &offer.writers);
    state.admission().is_commit_locked_out(id)
        || state.is_at_gate(id)
        || state.admission().is_log_full()
        || deciders.iter().any(|group| state.admission().has_freeze_without(*group))
}

async fn prepare_large(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    primary: GroupId,
    interrupt: &Interrupt,
) -> ResponseKind {
    let prepared = match lock_and_validate(instance, progress, interrupt).await {
        Ok(commit) => commit.prepare(progress.id, primary).await,
        Err(end) => Err(end),
    };
    match prepared {
        Ok(index) => {
            let vote = vote(&mut instance.borrow_mut(), progress.id, Some(index), true);
            vote.release().await
        }
        Err(LargeCommitError::Failed(error)) => ResponseKind::Failed(error),
        Err(_) => ResponseKind::NotLeader(None),
    }
}

/// Reports, as the primary participant, whether the transaction `id` committed: its stamp if it
/// did, and an error otherwise. An undecided transaction is aborted first (presumed abort), unless
/// all of its votes are final.
pub async fn resolve_outcome(instance: &InstanceHandle, id: TransactionId) -> ResponseKind {
    let own_vote = instance.borrow().replicas.final_vote(id).cloned();
    if let Some(own_vote) = own_vote.filter(|_| !instance.borrow().replicas.is_recovered_commit(id))
    {
        let outcome = one_round::recover(instance, id, own_vote).await;
        let state = &mut *instance.borrow_mut();
        let is_known = match outcome {
            RecoveredOutcome::Committed(stamp) => {
                state.apply_outcome(id, Some(stamp), false).is_ok()
            }
            RecoveredOutcome::Aborted => true,
            RecoveredOutcome::InDoubt => false,
        };
        if !is_known || !state.is_shard_leader() {
            return ResponseKind::NotLeader(
                state.rpc.presumed_leader(&state.replicas, state.replicas.own_group()),
            );
        }
    }
    let resolved = {
        let state = &mut *instance.borrow_mut();
        let record =
            state.replicas.shard.as_ref().and_then(|shard| shard.ledger.transaction(id)).cloned();
        match record {
            _ if state.replicas.is_recovered_commit(id) => {
                return ResponseKind::Stamp(state.current_stamp());
            }
            Some(TwoPhaseRecord::Committed { .. }) => Ok(state.replicas.last_uncommitted_index()),
            Some(TwoPhaseRecord::Prepared(_)) if basalt_runtime::canary!(PresumeCommit) => {
                return ResponseKind::Stamp(state.current_stamp());
            }
            Some(TwoPhaseRecord::Prepared(_)) => {
                basalt_runtime::sometimes!("transaction: presumed abort by the primary");
                let aborted = state.end_transaction(id, PreparedOutcome::Abort);
                if let (Ok(Some(index)), Some(shard)) = (&aborted, &mut state.replicas.shard) {
                    shard.last_presumed_abort = *index;
                }
                aborted
            }
            None => {
                // Respond only once the log is committed, because an uncommitted abort could be
                // overwritten and the next leader could still commit the transaction.
                one_round::fence(state, id);
                Ok(state.replicas.last_uncommitted_index())
            }
        }
    };
    match resolved {
        Ok(index) => {
            let decision = report_decision(&instance.borrow().replicas, id);
            respond_when_committed(instance, index, decision).await
        }
        Err(_) => ResponseKind::NotLeader(None),
    }
}

/// Returns the stamp with which this primary participant has committed the transaction `id`, or an
/// error if it has not.
pub fn report_decision(replicas: &Replicas, id: TransactionId) -> ResponseKind {
    match replicas.shard.as_ref().and_then(|shard| shard.ledger.transaction(id)) {
        Some(TwoPhaseRecord::Committed { stamp, .. }) => ResponseKind::Stamp(*stamp),
        _ => ResponseKind::Failed(transaction_lost()),
    }
}

impl State {
    /// Validates a transaction's reads, and checks that its buffered writes are still in owned
    /// buckets.
    ///
    /// # Errors
    /// The errors of [`State::check_valid`].
    pub fn validate(&mut self, progress: TransactionProgress) -> SqlResult<()> {
        let (transactions, shard) = self.transactions_and_shard()?;
        if progress.is_read_committed {
            return transactions.validate_statement(shard, progress);
        }
        // A prepared transaction needs no check, because its buckets cannot migrate until it is
        // resolved.
        let is_prepared = shard.ledger.transaction(progress.id).is_some();
        if !is_prepared && !transactions.owns_written_buckets(shard, progress.id) {
            return Err(rows_moved());
        }
        let validated = transactions.validate(shard, progress).map(drop);
        if validated.is_ok() {
            transactions.advance_snapshot(shard, progress.id);
        }
        validated.map_err(|error| match transactions.validity(shard, progress.id) {
            ReadValidity::StatementOutdated => {
                with_conflict_of(SqlError::statement_outdated(), error)
            }
            ReadValidity::Valid if transactions.is_only_statement_in_doubt(shard, progress.id) => {
                with_conflict_of(SqlError::statement_outdated(), error)
            }
            ReadValidity::Valid | ReadValidity::Invalidated => error,
        })
    }

    /// Checks that none of a serializable transaction's reads has been overwritten. A statement at
    /// READ COMMITTED instead collects all its locks first, and is validated afterward.
    ///
    /// # Errors
    /// [`SqlError::statement_outdated`] if restarting the current statement is enough, and
    /// otherwise `40001`.
    pub(in crate::transactions::txn) fn check_valid(
        &mut self,
        progress: TransactionProgress,
    ) -> SqlResult<()> {
        if progress.is_read_committed {
            return Ok(());
        }
        let (transactions, shard) = self.transactions_and_shard()?;
        match transactions.validity(shard, progress.id) {
            ReadValidity::Valid => Ok(()),
            // A global snapshot does not advance, so a retry on it would read the same versions.
            ReadValidity::StatementOutdated if !progress.has_global_snapshot => {
                Err(SqlError::statement_outdated())
            }
            ReadValidity::StatementOutdated | ReadValidity::Invalidated => {
                Err(transactions.explain_conflict(shard, progress.id))
            }
        }
    }

    /// Returns whether this replica set already has a two-phase commit record for the transaction
    /// `id`, and if so resets its in-doubt timer. A coordinator repeats a prepare after a lost
    /// response, or as a keepalive.
    fn touch_prepared(&mut self, id: TransactionId) -> bool {
        let is_known = self
            .replicas
            .shard
            .as_ref()
            .is_some_and(|shard| shard.ledger.transaction(id).is_some());
        let now = self.env.now.mono;
        if is_known && let Some(leader) = self.replicas.current_leader_state_mut() {
            leader.two_phase.last_contact.insert(id, now);
        }
        is_known
    }

    /// Validates a transaction and appends its prepare entry. Returns the index to wait for, and
    /// whether the transaction read or locked rows that it did not write.
    fn try_prepare(
        &mut self,
        progress: TransactionProgress,
        primary: GroupId,
        offer: Option<&OneRoundOffer>,
        receipt: Option<&Receipt>,
    ) -> SqlResult<(Option<LogIndex>, bool)> {
        let id = progress.id;
        if !self.replicas.has_buckets() {
            // A replica set without buckets may be about to be removed.
            return Err(transaction_lost());
        }
        assert!(!self.admission().is_commit_locked_out(id), "{id:?} prepares in a locked table");
        // The freeze has listed the transactions that it waits for, and would miss this one.
        let is_frozen = primary == self.replicas.own_group() && self.admission().has_freeze();
        assert!(!is_frozen, "{id:?} prepares on its primary during a global snapshot");
        let entry = validated_entry(&mut self.replicas, &mut self.transactions, progress)?;
        self.admit(Store::memory_for(&entry.writes))?;
        self.disk_space.check(&self.env, &self.replicas, &entry.writes)?;
        let locks = locks_for_final_vote(&self.replicas, &self.transactions, id, &entry.writes);
        let has_read = locks.as_ref().is_none_or(|locks| !locks.is_empty());
        let offer = offer.filter(|offer| !self.replicas.has_newer_catalog(offer.catalog));
        let final_terms = offer.zip(locks).map(|(offer, locks)| (offer.writers.clone(), locks));
        let now = self.env.now;
        let shard = self
            .replicas
            .shard
            .as_mut()
            .filter(|shard| shard.may_serve(now))
            .ok_or_else(transaction_lost)?;
        basalt_runtime::sometimes!("transaction: prepared in one of several replica sets");
        let index = shard.prepare(now, id, primary, final_terms, entry, receipt.cloned());
        let index = index.map_err(|_| transaction_lost())?;
        if has_read && self.replicas.final_vote(id).is_some() {
            self.transactions.keep_logged_locks(id);
        }
        Ok((Some(index), has_read))
    }

    /// Appends the entry with the `outcome` of the transaction `id`, and wakes its waiters. Returns
    /// the log index that must commit before the response is sent.
    pub(super) fn end_transaction(
        &mut self,
        id: TransactionId,
        outcome: PreparedOutcome,
    ) -> SqlResult<Option<LogIndex>> {
        let now = self.env.now;
        let shard = self
            .replicas
            .shard
            .as_mut()
            .filter(|shard| shard.may_serve(now))
            .ok_or_else(transaction_lost)?;
        let Some(TwoPhaseRecord::Prepared(prepared)) = shard.ledger.transaction(id) else {
            panic!("transaction {id:?} ends without being prepared");
        };
        assert_holds_rows(&shard.ledger, id, prepared);
        let is_primary = prepared.primary == shard.group.id();
        let voted_clock = match &outcome {
            PreparedOutcome::Decide { clock, .. } => Some(*clock),
            PreparedOutcome::Abort | PreparedOutcome::Commit { .. } => None,
        };
        let (late, keeps_decision) = match &outcome {
            PreparedOutcome::Abort => (None, false),
            PreparedOutcome::Decide { .. } => {
                assert!(is_primary, "transaction {id:?} is decided by another replica set");
                (None, true)
            }
            PreparedOutcome::Commit { stamp, others } => {
                (Some((prepared.clone(), *stamp)), is_primary || !others.is_empty())
            }
        };
        let index = shard.end_prepared(now, id, outcome).map_err(|_| transaction_lost())?;
        if let Some((prepared, stamp)) = late {
            self.transactions.note_commit(&prepared, stamp, shard.clock.last());
        }
        // Without a record the transaction is presumed to have aborted, so a commit must keep one
        // for as long as another participant may ask.
        let record = shard.ledger.transaction(id);
        if let (Some(TwoPhaseRecord::Committed { stamp, .. }), Some(clock)) = (record, voted_clock)
        {
            assert!(*stamp > clock, "the stamp of {id:?} does not follow its participants' clocks");
        }
        let is_committed = record.map(|record| matches!(record, TwoPhaseRecord::Committed { .. }));
        assert_eq!(
            is_committed,
            keeps_decision.then_some(true),
            "the record of {id:?} after its end"
        );
        self.transactions.close_prepared(id);
        let leader = self.replicas.current_leader_state_mut();
        let two_phase = &mut leader.expect("a serving leader has the state of its term").two_phase;
        if keeps_decision {
            two_phase.decisions.enqueue(now.mono, id);
        }
        for (_, pending) in two_phase.waiting.extract_if(.., |(of, _)| *of == id) {
            pending.resolve(());
        }
        Ok(Some(index))
    }

    /// Commits the prepared transaction `id` as its primary participant, with a stamp after
    /// `clock`. Returns the log index to wait for.
    pub fn decide_prepared(
        &mut self,
        id: TransactionId,
        others: Vec<GroupId>,
        clock: Timestamp,
    ) -> SqlResult<Option<LogIndex>> {
        let shard = self.replicas.shard.as_ref().ok_or_else(transaction_lost)?;
        match shard.ledger.transaction(id) {
            Some(TwoPhaseRecord::Prepared(prepared)) if prepared.primary != shard.group.id() => {
                Err(SqlError::internal("only the primary participant can decide a transaction"))
            }
            Some(TwoPhaseRecord::Prepared(_)) => {
                self.end_transaction(id, PreparedOutcome::Decide { clock, others, receipt: None })
            }
            // The transaction was already committed or aborted, possibly by an entry that is not
            // committed yet.
            Some(TwoPhaseRecord::Committed { .. }) | None => {
                Ok(self.replicas.last_uncommitted_index())
            }
        }
    }

    /// Commits the transaction `id` with the stamp `commit`, or aborts it for `None` (phase two).
    /// `is_early` means that the primary may not have logged the commit. Returns the log index to
    /// wait for.
    pub fn apply_outcome(
        &mut self,
        id: TransactionId,
        commit: Option<Timestamp>,
        is_early: bool,
    ) -> SqlResult<Option<LogIndex>> {
        let shard = self.replicas.shard.as_ref().ok_or_else(transaction_lost)?;
        match shard.ledger.transaction(id) {
            Some(TwoPhaseRecord::Prepared(prepared)) => {
                let mut others = Vec::new();
                if prepared.primary == self.replicas.own_group() {
                    others.extend(prepared.deciders().iter().filter(|of| **of != prepared.primary));
                } else if is_early {
                    others.push(prepared.primary);
                }
                let outcome = commit.map_or(PreparedOutcome::Abort, |stamp| {
                    PreparedOutcome::Commit { stamp, others }
                });
                self.end_transaction(id, outcome)
            }
            _ => {
                self.transactions.close(id);
                Ok(self.replicas.last_uncommitted_index())
            }
        }
    }
}

/// Asserts that the rows of the `prepared` transaction `id` have stayed in this replica set, and
/// that no other transaction has prepared a write to them.
fn assert_holds_rows(ledger: &Ledger, id: TransactionId, prepared: &PreparedTransaction) {
    let is_owned = prepared.buckets().all(|bucket| ledger.owns(bucket));
    assert!(is_owned, "a bucket has left while {id:?} was prepared");
    // Prepared intents count as a write to every row of their tables.
    if !ledger.has_prepared_intents() {
        let other = ledger.conflicting_writer(&prepared.writes, Some(id));
        assert!(other.is_none(), "{id:?} and {other:?} have prepared the same row");
    }
}

/// Returns the `40P01` error for a lock timeout that may be a distributed deadlock.
fn suspected_deadlock() -> SqlError {
    SqlError::new(SqlState::DeadlockDetected, "deadlock detected")
        .with_detail("A distributed transaction waited too long for a table lock.")
        .with_hint("Retry the transaction.")
}
