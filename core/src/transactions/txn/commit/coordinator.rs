//! The two-phase commit coordinator for transactions that span several replica sets.
//!
//! The session's instance is the coordinator. It keeps no durable state: the prepare records and
//! the decision are in the participants' Raft logs. One writing participant, the primary, logs the
//! decision.
//!
//! ```text
//!   client      coordinator         primary         other writer        read-only participant
//!   COMMIT ───► prepare ──────────► Prepare ──┐     Prepare ──┐
//!                       ◄─────────────────────┴───────────────┘
//!               validate ────────────────────────────────────────────► reads are unchanged
//!               decide ───────────► End, commit ──┐
//!   ◄── done ───────────◄─────────────────────────┘
//!               end ──────────────────────────────► End, commit
//! ```
//!
//! The primary votes without waiting for its `Prepare` to commit, because its decision follows in
//! the same log. If the coordinator leads the primary, it prepares it after the other writers. That
//! prepare then also validates the primary's reads, and shares one WAL write with the decision. A
//! transaction that has written all rows that it has read needs only [one round](super::one_round).
//!
//! # Strict serializability without synchronized clocks
//!
//! Consider the instant at which the last writer has prepared. All written rows are then durably
//! locked. The reads are validated afterward and found unchanged, so they were also current at that
//! instant. The transaction is serialized at that instant, which is between its start and its
//! acknowledgment. A reader of prepared rows waits for the decision, because it may already have
//! seen the commit on another replica set.
//!
//! Each replica set has its own snapshots and timestamps. Unless a transaction reads a global
//! snapshot, [`validate_reads`] therefore checks its reads once they span replica sets, after every
//! statement that has read a row beyond its [horizon](basalt_session::horizon).
//!
//! A transaction at READ COMMITTED has no reads to validate. The same step confirms that it still
//! holds its locks on the rows that it has not written.
//!
//! # Stamps
//!
//! Each vote and each validation reports the participant's clock, and the primary commits at a
//! higher timestamp. That is the transaction's [stamp](basalt_shard::feed) on all replica sets. It
//! follows the stamps of all transactions whose writes it has read or replaced.
//!
//! # Failures
//!
//! A prepared participant that times out asks the primary for the outcome. If no decision is
//! logged, the primary aborts (presumed abort), unless its own vote was [final](one_round). It then
//! asks for the other votes. The primary redelivers a commit decision until all participants have
//! applied it, and its replica set is not removed before then. If the primary has been removed, an
//! in-doubt transaction therefore did not commit.

use std::convert::Infallible;
use std::rc::Rc;

use basalt_base::{CatalogVersion, GroupId, SqlResult};
use basalt_runtime::Mono;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::TURN_BYTES;
use basalt_shard::transactions::{not_repeatable, read_conflict};

use super::gates::{self, PrepareRound, is_delayed};
use super::one_round::{self, Votes, expects_final_vote};
use super::outcomes::{self, CommitDecision};
use super::unsent_writes::UnsentWrites;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::outcome_unknown;
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::readiness::wait_for_known_catalog;
use crate::services::rpc::client::{call_shard, outcome_to_error};
use crate::services::wait::{self, unless_interrupted};
use crate::transactions::txn::history::needs_several_entries;
use crate::transactions::txn::message::OneRoundOffer;
use crate::transactions::txn::reads::follower_client::call_participant;
use crate::transactions::txn::reads::read_age::publish_local_reads;

/// A check that the [definitions](super::definitions) that a transaction has used are unchanged.
/// It returns the catalog version in which they hold, or `None` if the commit depends on none.
pub type DefinitionCheck<'a> = &'a dyn Fn(&State) -> SqlResult<Option<CatalogVersion>>;

/// Commits a transaction in one round if possible, and otherwise in two phases. The first request
/// also delivers its `unsent` writes. `check` runs after its reads have been validated.
///
/// # Errors
/// `08007` if the outcome is unknown. After any other error, typically `40001`, the transaction is
/// aborted, unless it [outlasts](Transaction::outlasts) the error.
pub async fn commit(
    instance: &InstanceHandle,
    transaction: &Transaction,
    unsent: &UnsentWrites,
    check: DefinitionCheck<'_>,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    if basalt_runtime::canary!(InventConflict) && transaction.id().number.is_multiple_of(20) {
        outcomes::abort(instance, transaction);
        return Err(read_conflict());
    }
    let result = prepare_and_decide(instance, transaction, unsent, check, interrupt).await;
    if basalt_runtime::canary!(InventUnknownOutcome) && transaction.id().number.is_multiple_of(20) {
        return Err(outcome_unknown());
    }
    instance.borrow_mut().monitor.record_commit_reply(transaction.id(), result.as_ref().err());
    result
}

async fn prepare_and_decide(
    instance: &InstanceHandle,
    transaction: &Transaction,
    unsent: &UnsentWrites,
    check: DefinitionCheck<'_>,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let is_large = instance.borrow().may_be_large(transaction);
    let writers = writers_of(transaction);
    let is_consistent = transaction.has_consistent_reads() || basalt_runtime::canary!(TornSnapshot);
    let has_to_prepare = !writers.is_empty() || !is_consistent || transaction.has_locked();
    let own = instance.borrow().replicas.own_group();
    // Global snapshots wait from the primary's prepare until its decision, so the primary of a
    // large transaction is the writer that prepares last.
    let primary = match is_large {
        true => writers.last().copied(),
        false => writers
            .iter()
            .copied()
            .min_by_key(|group| (*group != own, unsent.is_first_request(*group))),
    };
    let offer = instance.borrow().one_round_offer(transaction, &writers, unsent, check);
    if let Some((offer, primary)) = offer.zip(primary).filter(|_| interrupt.reason().is_none()) {
        // An interrupt must not drop this step, because it may already have committed.
        let mut deadline = instance.borrow().env.leader_wait_deadline();
        let votes = one_round::prepare(
            instance,
            transaction,
            primary,
            &offer,
            unsent,
            &mut deadline,
            interrupt,
        )
        .await;
        assert!(unsent.is_empty(), "a participant has voted without its writes or locks");
        return follow_votes(instance, transaction, primary, votes, deadline, check, interrupt)
            .await;
    }
    let mut ready = Ok(());
    if has_to_prepare {
        ready =
            wait::boxed(|| prepare(instance, transaction, &writers, primary, unsent, interrupt))
                .await;
    }
    assert!(ready.is_err() || unsent.is_empty(), "a participant lacks its writes or locks");
    decide(instance, transaction, primary, ready, check, interrupt).await
}

/// Ends a transaction whose participants were all asked for final votes until `deadline`.
///
/// # Errors
/// As [`commit`].
pub async fn follow_votes(
    instance: &InstanceHandle,
    transaction: &Transaction,
    primary: GroupId,
    votes: Votes,
    deadline: Mono,
    check: DefinitionCheck<'_>,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    match votes {
        Votes::Final(stamp) => {
            basalt_runtime::sometimes!("transaction: commits in one round");
            let decision = CommitDecision { primary, stamp, is_logged: false };
            outcomes::commit(instance, transaction, decision);
            Ok(())
        }
        Votes::Refused(error) => {
            outcomes::abort_after(instance, transaction, &error);
            Err(error)
        }
        Votes::Incomplete => {
            // The primary keeps its decision for twice this timeout.
            let deadline = deadline + instance.borrow().env.config.times.leader_wait_timeout / 2;
            let request = ShardRequest::ResolveOutcome { transaction: transaction.id() };
            wait::boxed(|| ask_primary(instance, transaction, primary, request, deadline)).await
        }
        Votes::Conditional(readers) => {
            let readers: Vec<_> = readers.into_iter().map(|group| (group, true)).collect();
            let unsent = &UnsentWrites::default();
            let valid = validate_prepared(instance, transaction, &readers, unsent);
            let ready =
                unless_interrupted(interrupt, valid).await.unwrap_or_else(|| interrupt.check());
            decide(instance, transaction, Some(primary), ready, check, interrupt).await
        }
    }
}

/// Runs the second phase of the commit, after a first one with the result `ready`. `primary` is
/// `None` if the transaction has not written. Each phase gets the full timeout, because the first
/// lasts as long as any large commit that it includes or waits for.
async fn decide(
    instance: &InstanceHandle,
    transaction: &Transaction,
    primary: Option<GroupId>,
    ready: SqlResult<()>,
    check: DefinitionCheck<'_>,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let ready = async {
        ready?;
        // The responses have reported the schema changes that precede this transaction.
        wait_for_known_catalog(instance, interrupt).await?;
        check(&instance.borrow()).map(drop)
    };
    let ready = ready.await;
    let (Ok(()), Some(primary)) = (&ready, primary) else {
        // Notify read-only participants too, so that they release the transaction's state.
        match &ready {
            Ok(()) if transaction.has_locked() => outcomes::abort(instance, transaction),
            Ok(()) => outcomes::release(instance, transaction),
            Err(error) => outcomes::abort_after(instance, transaction, error),
        }
        return ready;
    };
    let mut others = writers_of(transaction);
    others.retain(|group| *group != primary);
    let request =
        ShardRequest::Decide { transaction: transaction.id(), others, clock: transaction.clock() };
    let deadline = instance.borrow().env.leader_wait_deadline();
    ask_primary(instance, transaction, primary, request, deadline).await
}

pub(super) fn writers_of(transaction: &Transaction) -> Vec<GroupId> {
    let writers = transaction.participants().into_iter().filter(|(_, has_written)| *has_written);
    writers.map(|(group, _)| group).collect()
}

/// Sends `request`, to which `primary` responds with its decision, and broadcasts that. The primary
/// must be certain to remember a commit until `deadline`.
async fn ask_primary(
    instance: &InstanceHandle,
    transaction: &Transaction,
    primary: GroupId,
    request: ShardRequest,
    deadline: Mono,
) -> SqlResult<()> {
    loop {
        match call_shard(instance, primary, request.clone(), deadline).await {
            RpcOutcome::Response(ResponseKind::Stamp(stamp)) => {
                let decision = CommitDecision { primary, stamp, is_logged: true };
                outcomes::commit(instance, transaction, decision);
                return Ok(());
            }
            // After a pause of this instance, an answer can overtake the request's timeout. A
            // primary that has forgotten a commit in the meantime reports an abort.
            RpcOutcome::Response(ResponseKind::Failed(error))
                if instance.borrow().env.now.mono <= deadline =>
            {
                outcomes::abort(instance, transaction);
                return Err(error);
            }
            // Retrying is safe, because the primary remembers its decision.
            _ if instance.borrow().env.now.mono < deadline => wait::pause(instance).await,
            _ => return Err(outcome_unknown()),
        }
    }
}

/// Runs the first phase of the commit: prepares the transaction on `writers`, with `primary` to
/// decide its outcome, and then validates its reads on all participants.
pub async fn prepare(
    instance: &InstanceHandle,
    transaction: &Transaction,
    writers: &[GroupId],
    primary: Option<GroupId>,
    unsent: &UnsentWrites,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let mut readers = transaction.participants();
    readers.retain(|(group, _)| !writers.contains(group));
    let ready = async {
        if let Some(primary) = primary {
            let unsettled =
                prepare_writers(instance, transaction, writers, primary, unsent, interrupt).await?;
            readers.extend(unsettled.into_iter().map(|group| (group, true)));
        }
        validate_prepared(instance, transaction, &readers, unsent).await
    };
    unless_interrupted(interrupt, ready).await.unwrap_or_else(|| interrupt.check())
}

/// Validates the reads on `readers`. That must follow all prepares, because the reads must still
/// hold while all writes are locked.
async fn validate_prepared(
    instance: &InstanceHandle,
    transaction: &Transaction,
    readers: &[(GroupId, bool)],
    unsent: &UnsentWrites,
) -> SqlResult<()> {
    let deadline = instance.borrow().env.leader_wait_deadline();
    validate(instance, transaction, readers, unsent, deadline)
        .await
        .map_err(|error| if error.is_statement_outdated() { not_repeatable(error) } else { error })
}

/// Prepares the transaction on `writers`, and returns those whose reads remain to be validated.
async fn prepare_writers(
    instance: &InstanceHandle,
    transaction: &Transaction,
    writers: &[GroupId],
    primary: GroupId,
    unsent: &UnsentWrites,
    interrupt: &Interrupt,
) -> SqlResult<Vec<GroupId>> {
    // Prepares `groups` at once, after those that are `prepared`.
    let prepare = async |groups: &[GroupId], prepared: &[GroupId]| {
        let round =
            PrepareRound { instance, transaction, primary, offer: None, prepared, interrupt };
        prepare_together(&round, groups, unsent).await
    };
    // A primary that reports an abort prevents a later prepare by discarding its state of the
    // transaction. It must therefore have that state before another writer can ask.
    if writers.len() > 1
        && !basalt_runtime::canary!(PrimaryWithoutState)
        && let Some(share) = unsent.take_first_request(primary)
    {
        let deadline = instance.borrow().env.leader_wait_deadline();
        match wait::boxed(|| call_shard(instance, primary, share, deadline)).await {
            RpcOutcome::Response(ResponseKind::Done) => {}
            other => return Err(outcome_to_error(other)),
        }
    }
    let mut readers = Vec::new();
    let is_concurrent = transaction.prepares_concurrently.get();
    if !is_concurrent && instance.borrow().may_be_large(transaction) {
        // A participant can have a gate only if it knows the transaction.
        if writers.len() > 1 && unsent.is_empty() {
            wait::boxed(|| gates::close(instance, transaction.id(), writers)).await?;
        }
        // Prepare sequentially in a fixed order, because large transactions lock tables and could
        // otherwise deadlock.
        for at in 0..writers.len() {
            let keepalives = send_keepalives(instance, transaction, primary, &writers[..at]);
            let prepared = prepare(&writers[at..=at], &[]);
            readers.extend(Box::pin(wait::with_background(prepared, keepalives)).await?);
        }
        return Ok(readers);
    }
    let last =
        Some(primary).filter(|primary| !is_concurrent && instance.borrow().serves_group(*primary));
    let first = Vec::from_iter(writers.iter().copied().filter(|group| Some(*group) != last));
    readers.extend(prepare(&first, &[]).await?);
    if let Some(last) = last {
        // A large prepare validates before it logs its intents, so its reads are checked again.
        let is_large = needs_several_entries(&instance.borrow(), transaction.id());
        readers.extend(prepare(&[last], &first).await?.into_iter().filter(|_| is_large));
    }
    Ok(readers)
}

/// Prepares the transaction of `round` on `groups` at once. Returns those on which it has read or
/// locked rows that it did not write.
async fn prepare_together(
    round: &PrepareRound<'_>,
    groups: &[GroupId],
    unsent: &UnsentWrites,
) -> SqlResult<Vec<GroupId>> {
    let PrepareRound { instance, transaction, primary, .. } = *round;
    let deadline = instance.borrow().env.leader_wait_deadline();
    let prepare = async |group: &GroupId| {
        let progress = transaction.progress(*group);
        let request = ShardRequest::Prepare { transaction: progress, primary, offer: None };
        (*group, call_shard(instance, *group, unsent.attach_to(*group, request), deadline).await)
    };
    let mut votes = wait::join(groups.iter().map(prepare)).await;
    if votes.iter().any(is_delayed) {
        wait::boxed(|| round.repeat_delayed(&mut votes)).await;
    }
    let mut readers = Vec::new();
    for (group, vote) in votes {
        let RpcOutcome::Response(ResponseKind::Prepared { has_read, clock, changes }) = vote else {
            return Err(outcome_to_error(vote));
        };
        one_round::observe_vote(transaction, clock, changes);
        readers.extend(has_read.then_some(group));
    }
    Ok(readers)
}

/// Sends keepalives to the `prepared` participants until it is dropped, so that they do not treat
/// the transaction as in doubt.
async fn send_keepalives(
    instance: &InstanceHandle,
    transaction: &Transaction,
    primary: GroupId,
    prepared: &[GroupId],
) -> Infallible {
    let timeout = instance.borrow().env.config.times.in_doubt_timeout;
    loop {
        wait::pause_for(instance, timeout / 4).await;
        let deadline = instance.borrow().env.now.mono + timeout / 2;
        let keepalive = |group: &GroupId| {
            let transaction = transaction.progress(*group);
            call_shard(
                instance,
                *group,
                ShardRequest::Prepare { transaction, primary, offer: None },
                deadline,
            )
        };
        wait::join(prepared.iter().map(keepalive)).await;
    }
}

/// Checks that a transaction's reads on all replica sets belong to one consistent state.
///
/// This must succeed before a result is sent, because a client may use the result without ever
/// committing. Every read precedes every validation request, so reads that are all still current
/// were current together when the requests were sent. No message is sent if the transaction uses
/// one replica set, reads a global snapshot, or has read nothing new since the last check.
///
/// `current` is the replica set, if any, that has just executed the whole statement and found all
/// its reads current at that instant. The others' reads predate it, so only they need a request.
///
/// Validation also fails if a bucket that the transaction has read or written has moved. Only the
/// replica sets can tell: the coordinator's bucket map may be stale, and buffered writes stay with
/// the old owner, so the new owner returns the rows as they were before.
///
/// # Errors
/// As [`validate`], or the error of `interrupt`.
pub async fn validate_reads(
    instance: &InstanceHandle,
    transaction: &Transaction,
    current: Option<GroupId>,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    if transaction.has_consistent_reads() {
        return Ok(());
    }
    let mut parts = transaction.participants();
    if parts.len() < 2 || basalt_runtime::canary!(TornSnapshot) {
        return Ok(());
    }
    parts.retain(|(group, _)| Some(*group) != current);
    wait::boxed(|| validate_on(instance, transaction, &parts, interrupt)).await
}

/// Returns whether a statement's `result` may be sent only if its reads are valid, because it is a
/// success or an error that the rows caused.
pub fn depends_on_reads<T>(result: &SqlResult<T>) -> bool {
    result.as_ref().err().is_none_or(|error| error.state.is_data_error())
}

/// Validates a transaction on all of its participants, and records that its reads are consistent.
///
/// # Errors
/// As [`validate`], or the error of `interrupt`.
pub async fn validate_participants(
    instance: &InstanceHandle,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    validate_on(instance, transaction, &transaction.participants(), interrupt).await
}

async fn validate_on(
    instance: &InstanceHandle,
    transaction: &Transaction,
    parts: &[(GroupId, bool)],
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let deadline = instance.borrow().env.leader_wait_deadline();
    // If a participant is left out, the reads are consistent as of its last statement, which
    // precedes this horizon.
    let is_complete = parts.len() == transaction.participants().len();
    let horizon = is_complete.then(|| instance.borrow().horizon());
    let unsent = UnsentWrites::default();
    let validated = validate(instance, transaction, parts, &unsent, deadline);
    let Some(valid) = unless_interrupted(interrupt, validated).await else {
        return interrupt.check();
    };
    valid?;
    transaction.mark_reads_consistent();
    horizon.into_iter().for_each(|horizon| transaction.set_horizon(horizon));
    Ok(())
}

/// Validates a transaction's reads on each of `readers`, concurrently.
///
/// # Errors
/// `SqlError::statement_outdated` if restarting the transaction's last statement is enough, and
/// otherwise `40001`.
async fn validate(
    instance: &InstanceHandle,
    transaction: &Transaction,
    readers: &[(GroupId, bool)],
    unsent: &UnsentWrites,
    deadline: Mono,
) -> SqlResult<()> {
    publish_local_reads(&mut instance.borrow_mut().replicas, transaction);
    let validate = |(group, _): &(GroupId, bool)| {
        let request = ShardRequest::Validate { transaction: transaction.progress(*group) };
        call_participant(instance, transaction, *group, unsent.attach_to(*group, request), deadline)
    };
    for outcome in wait::join(readers.iter().map(validate)).await {
        match outcome {
            RpcOutcome::Response(ResponseKind::Stamp(clock)) => transaction.observe_clock(clock),
            other => return Err(outcome_to_error(other)),
        }
    }
    Ok(())
}

impl State {
    /// Starts a background `task` whose first requests release locks of a local session.
    pub fn spawn_release(&self, task: impl Future<Output = ()> + 'static) {
        let unsent = self.txn.unsent_releases.clone();
        self.env.spawner.spawn(async move {
            drop(unsent);
            task.await;
        });
    }

    /// Returns whether a task of [`State::spawn_release`] has yet to send its requests. They would
    /// be overtaken by a `NOWAIT` or `SKIP LOCKED` request, which would then find the locks held.
    pub fn has_unsent_releases(&self) -> bool {
        Rc::strong_count(&self.txn.unsent_releases) > 1
    }

    /// Returns the request for final votes if `transaction` can commit in [one round](one_round).
    fn one_round_offer(
        &self,
        transaction: &Transaction,
        writers: &[GroupId],
        unsent: &UnsentWrites,
        check: DefinitionCheck<'_>,
    ) -> Option<OneRoundOffer> {
        // A leader that has no state of the transaction yet could not refuse it in advance.
        if writers.len() < transaction.participant_count()
            || writers.iter().any(|group| unsent.is_first_request(*group))
            || self.may_be_large(transaction)
            || transaction.has_deferred_checks()
        {
            return None;
        }
        // A local primary that needs a decision is better prepared last.
        let is_local = writers.iter().any(|group| self.serves_group(*group));
        if is_local
            && !expects_final_vote(&self.replicas, &self.transactions, transaction.id(), unsent)
        {
            return None;
        }
        one_round::offer(self, writers, check)
    }

    /// Returns whether the transaction may be large enough for some participant to prepare it in
    /// several log entries.
    pub(super) fn may_be_large(&self, transaction: &Transaction) -> bool {
        let (rows, bytes) = transaction.written();
        rows > self.env.config.limits.entry_rows
            || bytes > TURN_BYTES
            || needs_several_entries(self, transaction.id())
    }
}
