//! Global snapshots: a consistent read point across all replica sets, for read-only statements.
//!
//! Both kinds begin by pinning the buckets, so that handovers wait until the reader ends. A replica
//! set that is down is left out, unless the statement needs it.
//!
//! # By stamp
//!
//! This kind serves `REPEATABLE READ`, and delays no writer:
//!
//! ```text
//!   1  open    each leader keeps its row versions and reports its clock; the highest is the stamp
//!   2  pin     each leader advances its clock to the stamp, asks the primaries which of its
//!              prepared transactions have committed, and waits until those are applied
//! ```
//! The snapshot has exactly the transactions whose stamps do not exceed its own. Those include all
//! that were acknowledged before it, and all whose writes they have read or replaced. A transaction
//! that is prepared after step 2 gets a higher stamp. So does one that its primary reports as
//! undecided, because the primary first logs the snapshot's stamp, which binds its next leader too.
//! The outcome of a transaction with a [final vote](crate::transactions::txn::commit::one_round) up
//! to the stamp is awaited instead. Of two unrelated commits during the two steps, the snapshot can
//! have only the later.
//!
//! # Strict
//!
//! This kind is the state at one instant of the serial order. It serves serializable `READ ONLY`
//! transactions, and statements whose reads keep failing validation:
//!
//! ```text
//!   1  freeze  no commits to the tables, and no prepares on a primary participant;
//!              each primary waits until its prepared transactions are decided
//!   2  pin     ask the primaries which prepared transactions have committed, wait until
//!              those are applied, then read as of now
//!   3  thaw    commits resume; the response confirms that the freeze lasted
//! ```
//! Consider the instant at which the last replica set froze. Every transaction committed before it
//! is in the snapshots: a local one because it is in its replica set's log, and a distributed one
//! because its primary had decided and was consulted. No transaction committed later is in any
//! snapshot. A transaction that its primary has prepared can take all its other steps during the
//! freeze, unless it needs the tables of a large commit that the freeze delays. That circular wait
//! lasts until the freeze expires.
//!
//! Holding back the decisions instead would not be serializable. A transaction takes its place in
//! the serial order when its last participant prepares, and once its reads are validated, others
//! can overwrite them. A snapshot that has such a later write must also have the transaction.
//!
//! A replica set that is left out may still be deciding or voting on transactions. The others
//! therefore prepare none with it during the freeze, and the snapshot fails if one that they have
//! prepared earlier writes to its tables.
//!
//! A replica set thaws by itself after [`FREEZE_MAX`], and a new leader does not know of the
//! freeze. In either case step 3 fails, and so does the attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use basalt_base::{
    GroupId, InstanceId, LogIndex, SqlError, SqlResult, TableId, Timestamp, TransactionId,
    TransactionProgress,
};
use basalt_exec::Memory;
use basalt_runtime::Mono;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::{schema_change_in_doubt, transaction_lost};

use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::no_leader;
use crate::foundations::message::{ResponseKind, ShardRequest, SnapshotCoverage};
use crate::services::rpc::client::{call_shard, outcome_to_error};
use crate::services::wait::{self, respond_when_committed, unless_interrupted};
use crate::transactions::txn::locks::freeze::{self, FREEZE_MAX};
use crate::transactions::txn::locks::migration_gate;
use crate::transactions::txn::locks::write_admission::wait_for_resolution;
use crate::transactions::txn::reads::follower_client;

/// The interval at which a snapshot checks whether a replica set that has not responded is down.
const LIVENESS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The protocol by which a global snapshot is taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SnapshotKind {
    #[default]
    Strict,
    ByStamp,
}

/// The rows that a global snapshot must include. The default is a strict one of the whole cluster.
#[derive(Debug, Default)]
pub struct SnapshotRequest {
    pub kind: SnapshotKind,
    /// The tables that will be read, or none for all.
    pub tables: Vec<TableId>,
    /// The replica sets that may be left out if they are down. A read of one of them then fails.
    pub optional: BTreeSet<GroupId>,
}

/// A global snapshot whose buckets are pinned.
pub struct OpenSnapshot<'a> {
    instance: &'a InstanceHandle,
    transaction: &'a Transaction,
    /// The replica sets that it includes.
    groups: BTreeSet<GroupId>,
    coverage: SnapshotCoverage,
    /// The followers that are prepared to copy it.
    followers: BTreeMap<GroupId, InstanceId>,
    /// The stamp, if it is a snapshot by stamp.
    stamp: Option<Timestamp>,
}

/// Takes a global snapshot for `transaction`.
///
/// # Errors
/// `57P03` if a required replica set has no leader, [`SqlError::bucket_not_owned`] if a replica set
/// has just joined, another `40001`, or the error of `interrupt`.
pub async fn take(
    instance: &InstanceHandle,
    transaction: &Transaction,
    request: SnapshotRequest,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    open(instance, transaction, request, interrupt).await?.pin(async { Ok(()) }).await
}

/// Performs the first step of [`take`], which has the same errors.
pub async fn open<'a>(
    instance: &'a InstanceHandle,
    transaction: &'a Transaction,
    request: SnapshotRequest,
    interrupt: &Interrupt,
) -> SqlResult<OpenSnapshot<'a>> {
    basalt_runtime::sometimes!("statement: global snapshot");
    transaction.drop_global_snapshot();
    transaction.next_attempt();
    let SnapshotRequest { kind, tables, mut optional } = request;
    let mut groups = instance.borrow().replicas.bucket_map.groups().clone();
    // A participant must validate the earlier reads, even if it has been drained since.
    for (group, _) in transaction.participants() {
        groups.insert(group);
        optional.remove(&group);
    }
    groups.iter().for_each(|group| transaction.record_request(*group));
    let mut followers = follower_client::begin_copies(instance, transaction, &groups).await;
    let request = |group| match kind {
        SnapshotKind::Strict => ShardRequest::PinBuckets { transaction: transaction.id() },
        SnapshotKind::ByStamp => {
            ShardRequest::OpenSnapshot { transaction: transaction.progress(group) }
        }
    };
    let pinning = pin_all_buckets(instance, &request, &groups, &optional);
    let pinned = unless_interrupted(interrupt, pinning).await;
    interrupt.check()?;
    let (omitted, clock) = pinned.expect("it was not interrupted")?;
    groups.retain(|group| !omitted.contains(group));
    followers.retain(|group, _| groups.contains(group));
    let (coverage, stamp) =
        (SnapshotCoverage { tables, omitted }, (kind == SnapshotKind::ByStamp).then_some(clock));
    Ok(OpenSnapshot { instance, transaction, groups, coverage, followers, stamp })
}

impl OpenSnapshot<'_> {
    /// Raises the stamp of a snapshot by stamp to at least `oldest`.
    #[must_use]
    pub fn not_before(self, oldest: Timestamp) -> Self {
        OpenSnapshot { stamp: self.stamp.map(|stamp| stamp.max(oldest)), ..self }
    }

    /// Performs the remaining steps of [`take`]. A strict snapshot awaits `while_frozen` before
    /// commits resume.
    pub async fn pin<T>(self, while_frozen: impl Future<Output = SqlResult<T>>) -> SqlResult<T> {
        let OpenSnapshot { instance, transaction, groups, coverage, followers, stamp } = self;
        // Each attempt freezes under an ID of its own. A late request of an earlier attempt could
        // otherwise renew a freeze that has lapsed, and the thaw would succeed.
        let id = instance.borrow_mut().transactions.next_id(transaction.id().instance);
        let deadline = instance.borrow().env.leader_wait_deadline();
        let call_all = async |request: &dyn Fn(GroupId) -> ShardRequest| {
            let call =
                |group: &GroupId| call_expecting_done(instance, *group, request(*group), deadline);
            wait::join(groups.iter().map(call)).await.into_iter().collect::<SqlResult<()>>()
        };
        let pinned = async {
            if stamp.is_none() {
                // Wait for all freezes first, because a transaction decided before the last freeze
                // must be in every snapshot.
                call_all(&|_| ShardRequest::Freeze { transaction: id, coverage: coverage.clone() })
                    .await?;
            }
            call_all(&|group| ShardRequest::PinSnapshot {
                transaction: transaction.progress(group),
                coverage: coverage.clone(),
                stamp,
            })
            .await?;
            while_frozen.await
        };
        let mut result = pinned.await;
        groups.iter().for_each(|group| transaction.record_response(*group));
        if stamp.is_none() {
            let thawed = call_all(&|_| ShardRequest::Thaw { transaction: id }).await;
            result = result.and_then(|output| thawed.map(|()| output));
        }
        if result.is_ok() {
            transaction.take_global_snapshot();
            follower_client::finish_copies(instance, transaction, &followers).await;
        }
        result
    }
}

/// Sends each of `groups` the `request` that makes its handovers wait, and checks that no other
/// replica set can have buckets. Returns the `optional` replica sets that are down, and the highest
/// clock of the others.
async fn pin_all_buckets(
    instance: &InstanceHandle,
    request: &dyn Fn(GroupId) -> ShardRequest,
    groups: &BTreeSet<GroupId>,
    optional: &BTreeSet<GroupId>,
) -> SqlResult<(Vec<GroupId>, Timestamp)> {
    let deadline = instance.borrow().env.leader_wait_deadline();
    // Returns the ring index and the clock that the replica set reports, or `None` to leave it out.
    let pin = async |group: GroupId| {
        let request = request(group);
        let mut call = pin!(async { Some(call_shard(instance, group, request, deadline).await) });
        let outcome = loop {
            if optional.contains(&group) && instance.borrow().replicas.is_down(group) {
                return Ok(None);
            }
            let poll_at = instance.borrow().env.now.mono + LIVENESS_POLL_INTERVAL;
            let timer = instance.borrow_mut().env.deadline(poll_at);
            if let Some(outcome) = wait::with_timeout(&mut call, timer).await {
                break outcome;
            }
            // The ring takes seconds to mark instances offline. A schema change during that wait
            // would fail the snapshot, and the retry would wait again. The request gets one
            // interval first, because all peers seem silent just after this process was paused.
            let state = instance.borrow();
            if optional.contains(&group) && state.rpc.is_replica_set_silent(&state.replicas, group)
            {
                basalt_runtime::sometimes!("statement: a global snapshot meets a silent set");
                return Ok(None);
            }
        };
        match outcome {
            RpcOutcome::Response(ResponseKind::BucketsPinned { ring_index, clock }) => {
                Ok(Some((ring_index, clock)))
            }
            RpcOutcome::NotExecuted if optional.contains(&group) => Ok(None),
            RpcOutcome::NotExecuted => Err(no_leader(group)),
            RpcOutcome::Unknown if instance.borrow().replicas.is_down(group) => {
                Err(no_leader(group))
            }
            other => Err(outcome_to_error(other)),
        }
    };
    let responses = wait::join(groups.iter().copied().map(pin)).await;
    let map = instance.borrow().replicas.bucket_map.clone();
    let (mut omitted, mut is_complete) = (Vec::new(), map.groups().is_subset(groups));
    let mut highest = Timestamp(0);
    for (group, response) in groups.iter().zip(responses) {
        match response? {
            Some((ring_index, clock)) => {
                is_complete &= ring_index <= map.ring_index();
                highest = highest.max(clock);
            }
            None => {
                basalt_runtime::sometimes!("statement: a global snapshot omits a replica set");
                omitted.push(*group);
            }
        }
    }
    if is_complete {
        return Ok((omitted, highest));
    }
    basalt_runtime::sometimes!("statement: a replica set joins during a global snapshot");
    wait::pause(instance).await;
    Err(SqlError::bucket_not_owned())
}

/// Sends `request` to the leader of `group`, and fails unless the response is `Done`.
pub(super) async fn call_expecting_done(
    instance: &InstanceHandle,
    group: GroupId,
    request: ShardRequest,
    deadline: Mono,
) -> SqlResult<()> {
    match call_shard(instance, group, request, deadline).await {
        RpcOutcome::Response(ResponseKind::Done) => Ok(()),
        other => Err(outcome_to_error(other)),
    }
}

/// Makes this leader's handovers wait for the transaction `id`. Opens a snapshot by stamp for
/// `by_stamp`, and otherwise waits until a freeze is allowed.
pub async fn pin_buckets(
    instance: &InstanceHandle,
    id: TransactionId,
    by_stamp: Option<TransactionProgress>,
    interrupt: &Interrupt,
) -> SqlResult<ResponseKind> {
    wait_for_schema_changes(instance).await;
    if by_stamp.is_none() {
        freeze::wait_for_turn(instance).await;
    }
    let ring_index = migration_gate::pin_buckets(instance, id, interrupt).await?;
    let state = &mut *instance.borrow_mut();
    if !state.is_shard_leader() {
        return Ok(ResponseKind::NotLeader(None));
    }
    let shard = state.replicas.shard.as_mut().ok_or_else(transaction_lost)?;
    if let Some(progress) = by_stamp {
        let memory = || {
            Memory::new(state.env.config.limits.statement_memory, &state.memory.budgets.instance)
        };
        state.transactions.open_for_stamp(shard, progress, state.env.now.mono, memory)?;
    }
    // A commit in one round is acknowledged while it is still prepared, possibly by an earlier
    // leader.
    let votes = shard.ledger.prepared().filter_map(|(_, prepared)| prepared.final_vote.as_ref());
    let clock = votes.map(|vote| vote.timestamp).fold(shard.clock.last(), Timestamp::max);
    Ok(ResponseKind::BucketsPinned { ring_index, clock })
}

/// Pins the transaction's snapshot on this replica set at `stamp`, or else at the current time,
/// after applying the prepared transactions that their primaries have committed. Returns the log
/// index that must commit before the response is sent.
pub async fn pin_snapshot(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    coverage: &SnapshotCoverage,
    stamp: Option<Timestamp>,
    interrupt: &Interrupt,
) -> SqlResult<Option<LogIndex>> {
    let (InDoubt { by_primary, awaited }, deadline) = {
        let state = &mut *instance.borrow_mut();
        if let Some((stamp, shard)) = stamp.zip(state.replicas.shard.as_mut()) {
            shard.clock.observe(stamp);
        }
        (in_doubt_for_snapshot(&state.replicas, coverage, stamp)?, state.env.now.mono + FREEZE_MAX)
    };
    if by_primary.contains_key(&GroupId::RING) {
        // The ring is not frozen, so it could commit the schema change between two snapshots.
        basalt_runtime::sometimes!("statement: global snapshot meets a prepared schema change");
        return Err(schema_change_in_doubt());
    }
    let committed = by_primary.into_iter().map(async |(primary, transactions)| {
        let request = ShardRequest::ListCommitted { transactions, stamp };
        match call_shard(instance, primary, request, deadline).await {
            RpcOutcome::Response(ResponseKind::Transactions(committed)) => Ok(committed),
            other => Err(outcome_to_error(other)),
        }
    });
    let committed = wait::join(committed).await.into_iter().collect::<SqlResult<Vec<_>>>()?;
    let deadline = instance.borrow().env.leader_wait_deadline();
    for id in committed.into_iter().flatten().chain(awaited) {
        while instance.borrow().replicas.has_prepared(id) {
            interrupt.check()?;
            wait_for_resolution(instance, id, deadline, interrupt).await?;
        }
    }
    let state = &mut *instance.borrow_mut();
    if let Some(stamp) = stamp {
        let (transactions, shard) = state.transactions_and_shard()?;
        transactions.pin_at_stamp(shard, progress.id, stamp, &coverage.omitted)?;
    } else {
        state.pin_global_snapshot(progress)?;
    }
    Ok(state.replicas.last_uncommitted_index())
}

/// Responds with those of `transactions` that this replica set has committed as their primary
/// participant. If `stamp` is given, no leader will commit the others at or below it.
pub async fn list_committed(
    instance: &InstanceHandle,
    mut transactions: Vec<TransactionId>,
    stamp: Option<Timestamp>,
) -> ResponseKind {
    let index = {
        let state = &mut *instance.borrow_mut();
        let (asked, now, is_leader) = (transactions.len(), state.env.now, state.is_shard_leader());
        let has_final_vote = |id: &TransactionId| state.replicas.final_vote(*id).is_some();
        if stamp.is_none() && transactions.iter().any(has_final_vote) {
            // The freeze has not waited for it, so later writes to its reads may be in the
            // snapshot.
            return ResponseKind::Failed(transaction_lost());
        }
        transactions.retain(|id| state.replicas.has_committed(*id));
        match stamp.filter(|_| transactions.len() < asked) {
            Some(stamp) => {
                let shard = state.replicas.shard.as_mut().filter(|_| is_leader);
                if shard.is_none_or(|shard| shard.advance_stamp(now, stamp).is_err()) {
                    return ResponseKind::NotLeader(None);
                }
                state.replicas.last_uncommitted_index()
            }
            None => None,
        }
    };
    respond_when_committed(instance, index, ResponseKind::Transactions(transactions)).await
}

/// Waits, with a timeout, until no schema change is prepared on this replica set.
async fn wait_for_schema_changes(instance: &InstanceHandle) {
    let deadline = instance.borrow().env.now.mono + 4 * FREEZE_MAX;
    let is_waiting = |state: &State| {
        let Some(shard) = state.replicas.shard.as_ref() else { return false };
        // A change such as `CREATE TYPE` fences no table, but also prevents pinning once prepared.
        shard.drafts().values().any(|draft| !draft.fenced.is_empty())
            || shard.ledger.prepared().any(|(_, prepared)| prepared.primary == GroupId::RING)
    };
    wait::while_blocked(instance, deadline, is_waiting).await;
}

/// The transactions that are prepared on a replica set and may belong to a snapshot.
#[derive(Default)]
struct InDoubt {
    /// The transactions whose primary participants must be asked.
    by_primary: BTreeMap<GroupId, Vec<TransactionId>>,
    /// The transactions that must end first, because their final votes may have committed them.
    awaited: Vec<TransactionId>,
}

/// Lists the prepared transactions for a snapshot of `coverage`, which is strict unless it has a
/// `stamp`.
///
/// # Errors
/// `57P03` if the outcome of one that writes to the tables of a strict snapshot depends on an
/// omitted replica set, because it may already be visible elsewhere.
fn in_doubt_for_snapshot(
    replicas: &Replicas,
    coverage: &SnapshotCoverage,
    stamp: Option<Timestamp>,
) -> SqlResult<InDoubt> {
    let mut found = InDoubt::default();
    for (id, prepared) in replicas.shard.iter().flat_map(|shard| shard.ledger.prepared()) {
        let is_covered = prepared.tables().any(|table| coverage.has_table(table));
        match (stamp, prepared.decider_in(&coverage.omitted), &prepared.final_vote) {
            (None, Some(omitted), _) if is_covered => return Err(no_leader(omitted)),
            // A snapshot by stamp fails only the reads of these tables.
            (_, Some(_), _) => {}
            (None, ..) if !is_covered && prepared.primary != GroupId::RING => {}
            (Some(stamp), _, Some(vote)) => {
                found.awaited.extend((vote.timestamp <= stamp).then_some(id));
            }
            (Some(_), ..) if prepared.primary == replicas.own_group() => {}
            _ => found.by_primary.entry(prepared.primary).or_default().push(id),
        }
    }
    Ok(found)
}
