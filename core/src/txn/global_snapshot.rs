//! Global snapshots: a consistent read point across all replica sets, for read-only statements.
//!
//! A distributed statement normally validates its reads when it ends, so a large read of busy
//! tables may never succeed. It then falls back to briefly blocking all commits while each replica
//! set pins its own snapshot:
//!
//! ```text
//!   0  pin buckets    handovers wait until the reader ends; waits for running handovers,
//!                     and until writers have had as long as the last freeze cost them
//!   1  freeze         no commits to the tables, and no prepares on a primary participant;
//!                     each primary waits until its prepared transactions are decided
//!   2  pin snapshot   ask the primaries which prepared transactions have committed, wait until
//!                     those are applied, then read as of now
//!   3  thaw           commits resume; the response confirms that the freeze lasted
//! ```
//! Consider the instant at which the last replica set froze. Every transaction committed before it
//! is in the snapshots: a local one because it is in its replica set's log, and a distributed one
//! because its primary had decided and was consulted. No transaction committed later is in any
//! snapshot. A transaction that its primary has prepared can take all its other steps during the
//! freeze, unless it needs the tables of a large commit that the freeze delays. That circular wait
//! lasts until the freeze expires.
//!
//! Holding back the decisions instead would not be serializable. A transaction takes its place in
//! the serial order when its last participant prepares, and once its reads are validated, others can
//! overwrite them. A snapshot that has such a later write must also have the transaction.
//!
//! A replica set that is down is left out, unless the statement needs it. It may still be deciding
//! transactions, though. The others therefore prepare none for it during the freeze, and the
//! snapshot fails if one that they have prepared earlier writes to its tables.
//!
//! A replica set thaws by itself after [`FREEZE_MAX`], and a new leader does not know of the
//! freeze. In either case step 3 fails, and so does the attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use basalt_base::{
    GroupId, LogIndex, SqlError, SqlResult, TableId, TransactionId, TransactionProgress,
};
use basalt_runtime::Mono;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::transaction_lost;

use super::leader_state::Freeze;
use super::write_admission::{self, wait_for_resolution};
use crate::errors::no_leader;
use crate::follower;
use crate::rpc::client::{call_shard, outcome_to_error};
use crate::rpc::message::{ResponseKind, ShardRequest, SnapshotCoverage};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::{InstanceHandle, State};
use crate::wait::{self, unless_interrupted};

/// The maximum duration of a freeze.
const FREEZE_MAX: Duration = Duration::from_millis(500);
/// The longest that a freeze is delayed for the sake of this replica set's writers, because other
/// replica sets may already be frozen.
const FREEZE_DELAY_MAX: Duration = Duration::from_millis(20);
/// The interval at which a snapshot checks whether a silent replica set has been found to be down.
const LIVENESS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The rows that a global snapshot must include. The default is all rows of the cluster.
#[derive(Debug, Default)]
pub struct SnapshotRequest {
    /// The tables that will be read, or none for all.
    pub tables: Vec<TableId>,
    /// The replica sets that may be left out if they are down. A read of one of them then fails.
    pub optional: BTreeSet<GroupId>,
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
    take_with(instance, transaction, request, interrupt, async { Ok(()) }).await
}

/// Takes a global snapshot as [`take`] does, and awaits `while_frozen` before commits resume.
pub async fn take_with<T>(
    instance: &InstanceHandle,
    transaction: &Transaction,
    request: SnapshotRequest,
    interrupt: &Interrupt,
    while_frozen: impl Future<Output = SqlResult<T>>,
) -> SqlResult<T> {
    basalt_runtime::sometimes!("statement: global snapshot");
    transaction.drop_global_snapshot();
    transaction.next_attempt();
    let SnapshotRequest { tables, mut optional } = request;
    let mut groups = instance.borrow().bucket_map.groups().clone();
    // A participant must validate the earlier reads, even if it has been drained since.
    for (group, _) in transaction.participants() {
        groups.insert(group);
        optional.remove(&group);
    }
    groups.iter().for_each(|group| transaction.record_request(*group));
    let mut followers = follower::client::begin_copies(instance, transaction, &groups).await;
    let pinning = pin_buckets(instance, transaction.id(), &groups, &optional);
    let omitted = unless_interrupted(interrupt, pinning).await;
    interrupt.check()?;
    let coverage = SnapshotCoverage { tables, omitted: omitted.expect("it was not interrupted")? };
    groups.retain(|group| !coverage.omitted.contains(group));
    followers.retain(|group, _| groups.contains(group));

    // Each attempt freezes under an ID of its own. A late request of an earlier attempt could
    // otherwise renew a freeze that has lapsed, and the thaw would succeed.
    let id = instance.borrow_mut().transactions.next_id(transaction.id().instance);
    let deadline = instance.borrow().leader_wait_deadline();
    let call_all = async |request: &dyn Fn(GroupId) -> ShardRequest| {
        let call =
            |group: &GroupId| call_expecting_done(instance, *group, request(*group), deadline);
        wait::join(groups.iter().map(call)).await.into_iter().collect::<SqlResult<()>>()
    };
    let pinned = async {
        // Wait for all freezes first, because a transaction decided before the last freeze must be
        // in every snapshot.
        call_all(&|_| ShardRequest::Freeze { transaction: id, coverage: coverage.clone() }).await?;
        call_all(&|group| ShardRequest::PinSnapshot {
            transaction: transaction.progress(group),
            coverage: coverage.clone(),
        })
        .await?;
        while_frozen.await
    };
    let pinned = pinned.await;
    groups.iter().for_each(|group| transaction.record_response(*group));
    let thawed = call_all(&|_| ShardRequest::Thaw { transaction: id }).await;
    let result = pinned?;
    thawed?;
    transaction.take_global_snapshot();
    follower::client::finish_copies(instance, transaction, &followers).await;
    Ok(result)
}

/// Makes the handovers of `groups` wait for `transaction`, and checks that no other replica set can
/// have buckets. Returns the `optional` replica sets that are down.
async fn pin_buckets(
    instance: &InstanceHandle,
    transaction: TransactionId,
    groups: &BTreeSet<GroupId>,
    optional: &BTreeSet<GroupId>,
) -> SqlResult<Vec<GroupId>> {
    let deadline = instance.borrow().leader_wait_deadline();
    // Returns the ring index that the replica set reports, or `None` to leave it out.
    let pin = async |group: GroupId| {
        let request = ShardRequest::PinBuckets { transaction };
        let mut call = pin!(async { Some(call_shard(instance, group, request, deadline).await) });
        let outcome = loop {
            if optional.contains(&group) && instance.borrow().is_down(group) {
                return Ok(None);
            }
            let poll_at = instance.borrow().now.mono + LIVENESS_POLL_INTERVAL;
            let timer = instance.borrow_mut().deadline(poll_at);
            if let Some(outcome) = wait::with_timeout(&mut call, timer).await {
                break outcome;
            }
        };
        match outcome {
            RpcOutcome::Response(ResponseKind::Applied { index }) => Ok(Some(index)),
            RpcOutcome::NotExecuted if optional.contains(&group) => Ok(None),
            RpcOutcome::NotExecuted => Err(no_leader(group)),
            RpcOutcome::Unknown if instance.borrow().is_down(group) => Err(no_leader(group)),
            other => Err(outcome_to_error(other)),
        }
    };
    let responses = wait::join(groups.iter().copied().map(pin)).await;
    let map = instance.borrow().bucket_map.clone();
    let (mut omitted, mut is_complete) = (Vec::new(), map.groups().is_subset(groups));
    for (group, response) in groups.iter().zip(responses) {
        match response? {
            Some(index) => is_complete &= index <= map.ring_index(),
            None => {
                basalt_runtime::sometimes!("statement: a global snapshot omits a replica set");
                omitted.push(*group);
            }
        }
    }
    if is_complete {
        return Ok(omitted);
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

/// Pins the transaction's snapshot on this replica set, after applying the prepared transactions
/// that their primaries have committed. Returns the log index that must commit before the response
/// is sent.
pub async fn pin_snapshot(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    coverage: &SnapshotCoverage,
    interrupt: &Interrupt,
) -> SqlResult<Option<LogIndex>> {
    let (mut by_primary, deadline) = {
        let state = instance.borrow();
        state.check_omitted_primaries(coverage)?;
        (state.prepared_by_primary(), state.now.mono + FREEZE_MAX)
    };
    by_primary.retain(|primary, _| !coverage.omitted.contains(primary));
    if by_primary.contains_key(&GroupId::RING) {
        // The ring is not frozen, so it could commit the schema change between two snapshots.
        basalt_runtime::sometimes!("statement: global snapshot meets a prepared schema change");
        return Err(transaction_lost());
    }
    let committed = by_primary.into_iter().map(async |(primary, transactions)| {
        match call_shard(instance, primary, ShardRequest::ListCommitted { transactions }, deadline)
            .await
        {
            RpcOutcome::Response(ResponseKind::Transactions(committed)) => Ok(committed),
            other => Err(outcome_to_error(other)),
        }
    });
    let committed = wait::join(committed).await.into_iter().collect::<SqlResult<Vec<_>>>()?;
    let deadline = instance.borrow().leader_wait_deadline();
    for id in committed.into_iter().flatten() {
        while instance.borrow().has_prepared(id) {
            interrupt.check()?;
            wait_for_resolution(instance, id, deadline, interrupt).await?;
        }
    }
    let state = &mut *instance.borrow_mut();
    state.pin_global_snapshot(progress)?;
    Ok(state.shard.as_ref().and_then(|shard| shard.uncommitted_index()))
}

/// Waits, with a timeout, until no schema change is prepared on this replica set.
pub async fn wait_for_schema_changes(instance: &InstanceHandle) {
    let deadline = instance.borrow().now.mono + 4 * FREEZE_MAX;
    let is_waiting = |state: &State| {
        let mut drafts = state.shard.iter().flat_map(|shard| shard.drafts().values());
        state.now.mono < deadline && drafts.any(|draft| !draft.fenced.is_empty())
    };
    while is_waiting(&instance.borrow()) {
        wait::pause(instance).await;
    }
}

/// Waits until writers have had as much time as the last freeze cost them. This differs between
/// replica sets, so a reader waits for all of them before it freezes any.
pub async fn wait_for_freeze_cooldown(instance: &InstanceHandle) {
    let not_before =
        instance.borrow().current_leader_state().map(|leader| leader.freezes.not_before);
    if let Some(not_before) = not_before {
        sleep_until(instance, not_before).await;
    }
}

async fn sleep_until(instance: &InstanceHandle, time: Mono) {
    if instance.borrow().now.mono < time {
        let sleep = instance.borrow_mut().sleep_until(time);
        sleep.await;
    }
}

/// Blocks commits to the tables of `coverage` until the thaw or [`FREEZE_MAX`].
/// Returns once this replica set has decided the transactions that it has prepared as their primary
/// participant. Returns early if leadership is lost or the freeze expires, and the thaw then fails.
pub async fn freeze(
    instance: &InstanceHandle,
    transaction: TransactionId,
    coverage: SnapshotCoverage,
) {
    let (term, until) = {
        let state = instance.borrow();
        let (Ok(term), Some(leader)) = (state.leading_term(), state.current_leader_state()) else {
            return;
        };
        (term, leader.freezes.not_before.min(state.now.mono + FREEZE_DELAY_MAX))
    };
    sleep_until(instance, until).await;
    let since = instance.borrow().now.mono;
    let until = since + FREEZE_MAX;
    let undecided = {
        let state = &mut *instance.borrow_mut();
        let Some(leader) = state.leader_state_in(term) else { return };
        let freeze = Freeze { coverage, since, until };
        leader.freezes.by_transaction.insert(transaction, freeze);
        state.prepared_by_primary().remove(&state.own_group()).unwrap_or_default()
    };
    let is_draining = |state: &State| {
        state.now.mono < until && undecided.iter().any(|id| state.has_prepared(*id))
    };
    while is_draining(&instance.borrow()) {
        basalt_runtime::sometimes!("statement: global snapshot waits for a commit decision");
        write_admission::pause(instance).await;
    }
}

impl State {
    /// Checks that no transaction that is prepared here writes to a table of `coverage` and has a
    /// primary participant that it omits.
    ///
    /// # Errors
    /// `57P03` otherwise, because the transaction may already be visible on another replica set.
    fn check_omitted_primaries(&self, coverage: &SnapshotCoverage) -> SqlResult<()> {
        for (_, prepared) in self.shard.iter().flat_map(|shard| shard.ledger.prepared()) {
            let written = prepared.writes.iter().map(|write| write.table);
            let mut tables = written.chain(prepared.intents.iter().copied());
            if coverage.omitted.contains(&prepared.primary)
                && tables.any(|id| coverage.has_table(id))
            {
                return Err(no_leader(prepared.primary));
            }
        }
        Ok(())
    }

    /// Returns the transactions that are prepared on this replica set, grouped by their primary
    /// participant.
    fn prepared_by_primary(&self) -> BTreeMap<GroupId, Vec<TransactionId>> {
        let mut by_primary: BTreeMap<GroupId, Vec<TransactionId>> = BTreeMap::new();
        for (id, prepared) in self.shard.iter().flat_map(|shard| shard.ledger.prepared()) {
            by_primary.entry(prepared.primary).or_default().push(id);
        }
        by_primary
    }

    /// Returns the subset of `transactions` that this replica set has committed as their primary
    /// participant.
    pub fn filter_committed(&self, transactions: Vec<TransactionId>) -> Vec<TransactionId> {
        transactions.into_iter().filter(|id| self.has_committed(*id)).collect()
    }

    /// Ends the freeze of `transaction`.
    ///
    /// # Errors
    /// `40001` if the freeze has already expired or leadership has changed, so that writes may have
    /// committed during it.
    pub fn thaw(&mut self, transaction: TransactionId) -> SqlResult<()> {
        let now = self.now.mono;
        let freezes = &mut self.current_leader_state_mut().ok_or_else(transaction_lost)?.freezes;
        let freeze = freezes.by_transaction.remove(&transaction).ok_or_else(transaction_lost)?;
        freezes.by_transaction.retain(|_, freeze| freeze.until > now);
        freezes.not_before = now + freeze.until.min(now).since(freeze.since);
        if freeze.until > now { Ok(()) } else { Err(transaction_lost()) }
    }
}
