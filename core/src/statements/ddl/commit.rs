//! `COMMIT` and `ROLLBACK` of a transaction that has changed the catalog, on the session's
//! instance.
//!
//! The commit is the ordinary [two-phase commit](crate::transactions::txn::commit::coordinator),
//! with the ring as the primary participant. Prepared replica sets read the outcome from their own
//! replicas of the ring, so they do not depend on the coordinator once it is decided.
//!
//! An ordinary transaction is serialized once it has prepared, because its writes then block their
//! readers. Nothing blocks the users of a view or function, who still see the old definition until
//! the ring's decision reaches them. A transaction that has run queries is therefore serialized at
//! that later time, and *holds* the tables that it has read against writes until then.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{GroupId, LogIndex, SqlError, SqlResult, SqlState, TableId, Timestamp};
use basalt_cluster::RingEntry;
use basalt_cluster::draft::CommitRequest;
use basalt_cluster::draft::revocation::RevocationScope;
use basalt_cluster::draft_registry::DraftEntry;
use basalt_parser::WaitApplied;
use basalt_runtime::Mono;
use basalt_runtime::futures::Task;
use basalt_session::audit::AuditOutcome;
use basalt_session::{Interrupt, Transaction};

use super::deferred_keys;
use super::message::DraftRequest;
use super::revocation::{self, Revocation};
use super::schema_sync::wait_for_schema;
use crate::context::replicas::ring_replica::RingReplica;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::{check_ring_change_size, no_leader, outcome_unknown};
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::readiness;
use crate::services::rpc::{broadcast, client};
use crate::services::wait;
use crate::statements::query::distributed::deferred_fk;
use crate::transactions::txn;
use crate::transactions::txn::commit::coordinator;
use crate::transactions::txn::commit::definitions::validate_definitions;
use crate::transactions::txn::commit::outcomes::{self, CommitDecision};
use crate::transactions::txn::locks::table_owners::Owners;

/// How long a commit waits for the other instances and the replica sets to apply it.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the time until which a catalog change that commits now waits for other instances.
pub fn propagation_deadline(instance: &InstanceHandle) -> Mono {
    instance.borrow().env.now.mono + PROPAGATION_TIMEOUT
}

/// Commits a transaction that has a draft, and [confirms](revocation) what it takes away. Any other
/// change waits briefly for the other instances, unless it has a `WAIT APPLIED` option `wait`.
///
/// # Errors
/// `08007` if the outcome is unknown, or the change is committed but unconfirmed. After any other
/// error, the transaction is aborted.
pub async fn commit(
    instance: &InstanceHandle,
    transaction: &Transaction,
    interrupt: &Interrupt,
    wait: Option<WaitApplied>,
) -> SqlResult<()> {
    let decided = match prepare(Owners { instance, transaction, interrupt }).await {
        Ok(request) => {
            let participants = request.participants.clone();
            let scope = transaction.draft.borrow().as_ref().map(|draft| draft.revocation_scope());
            decide(instance, request).await.map(|index| (index, participants, scope))
        }
        Err(error) => Err(error),
    };
    instance.borrow_mut().monitor.record_commit_reply(transaction.id(), decided.as_ref().err());
    for (_, record) in transaction.audit_records.take() {
        record.resolve(AuditOutcome::of(decided.as_ref().err()));
    }
    match decided {
        Ok((index, participants, scope)) => {
            announce_commit(instance, transaction, index).await;
            txn::commit::forget(instance, transaction);
            let deadline = propagation_deadline(instance);
            let confirmed = async {
                let groups = match scope.unwrap_or(RevocationScope::Cluster) {
                    RevocationScope::Cluster => None,
                    RevocationScope::Participants => Some(&participants[..]),
                    RevocationScope::Nothing => {
                        if wait.is_none() {
                            broadcast::wait_for_propagation(instance, deadline).await;
                        }
                        return Ok(());
                    }
                };
                revocation::confirm(instance, Revocation { index, groups }, deadline, interrupt)
                    .await
            };
            let propagated = async {
                propagate(instance, interrupt, deadline).await;
                Ok(())
            };
            let waits: [Task<'_, SqlResult<()>>; 2] = [Box::pin(propagated), Box::pin(confirmed)];
            wait::join(waits).await.into_iter().collect()
        }
        Err(error) if error.state == SqlState::TransactionResolutionUnknown => {
            // The ring leader aborts the draft if it is still open, and participants follow the
            // ring.
            txn::commit::forget(instance, transaction);
            Err(error)
        }
        Err(error) => {
            roll_back(instance, transaction);
            Err(error)
        }
    }
}

/// Rolls back a transaction that may have a draft, without waiting. If the ring misses the request,
/// its leader finds the abandoned draft.
pub fn roll_back(instance: &InstanceHandle, transaction: &Transaction) {
    txn::commit::forget(instance, transaction);
    outcomes::abort(instance, transaction);
    transaction.audit_records.take();
    if transaction.draft.take().is_none() {
        return;
    }
    let entry = RingEntry::Draft(DraftEntry::Abort { transaction: transaction.id() }).encode();
    let (deadline, spawner) =
        (propagation_deadline(instance), instance.borrow().env.spawner.clone());
    let instance = instance.clone();
    spawner.spawn(async move {
        client::call_leader(&instance, GroupId::RING, RequestKind::Ring { entry }, deadline).await;
    });
}

/// Fences the changed tables, prepares the transaction on its participants and validates its reads.
/// Returns the request that commits it.
async fn prepare(owners: Owners<'_>) -> SqlResult<CommitRequest> {
    let Owners { instance, transaction, interrupt } = owners;
    owners.with_draft(|draft, _| draft.check_conflict())??;
    owners.install([]).await?;
    deferred_fk::check(instance, transaction, interrupt).await?;
    deferred_keys::validate(owners, &[]).await?;
    let (opened_at, mut groups, tables) = owners.with_draft(|draft, ring| {
        let storage = |id: &TableId, storage| ring.catalog.databases.table(*id).map(|_| storage);
        let relations = draft.relations().iter();
        let tables: BTreeMap<_, _> =
            relations.map(|(id, r)| (*id, storage(id, r.storage))).collect();
        (draft.opened_at, draft.groups.clone(), tables)
    })?;
    let writers = transaction.participants().into_iter().filter(|(_, has_written)| *has_written);
    groups.extend(writers.map(|(group, _)| group));
    let groups: Vec<GroupId> = groups.into_iter().collect();
    transaction.next_attempt();
    let deadline = instance.borrow().env.leader_wait_deadline();
    let fence = async |group: &GroupId| {
        let transaction = transaction.progress(*group);
        let request = || DraftRequest::Fence { transaction, opened_at, tables: tables.clone() };
        owners.complete(*group, request, deadline).await
    };
    for fenced in wait::join(groups.iter().map(fence)).await {
        fenced?;
    }
    coordinator::prepare(
        instance,
        transaction,
        &groups,
        Some(GroupId::RING),
        &Default::default(),
        interrupt,
    )
    .await?;
    if transaction.definitions.borrow().as_ref().is_some_and(|known| !known.reads.is_empty()) {
        hold_reads(owners, opened_at).await?;
    }
    readiness::wait_for_known_catalog(instance, interrupt).await?;
    validate_definitions(&instance.borrow().replicas, transaction)?;
    let clock = transaction.clock().max(Timestamp::from_micros(instance.borrow().env.now.wall.0));
    owners.with_draft(|draft, _| draft.commit_request(transaction.id(), groups, clock))
}

/// Holds the tables that a prepared transaction has read, and validates its reads once more.
///
/// This follows the prepares, so a transaction that holds tables no longer waits for another one.
async fn hold_reads(owners: Owners<'_>, opened_at: LogIndex) -> SqlResult<()> {
    let Owners { instance, transaction, interrupt } = owners;
    let deadline = instance.borrow().env.leader_wait_deadline();
    let request = || DraftRequest::HoldReads { transaction: transaction.id(), opened_at };
    let hold = |(group, _)| owners.complete(group, request, deadline);
    for held in wait::join(transaction.participants().into_iter().map(hold)).await {
        held?;
    }
    coordinator::prepare(instance, transaction, &[], None, &Default::default(), interrupt).await
}

/// Asks the ring leader to commit, and returns a ring index at which the commit is applied.
/// Repeating the request is safe, because the ring keeps its decision for longer than that takes.
async fn decide(instance: &InstanceHandle, request: CommitRequest) -> SqlResult<LogIndex> {
    check_ring_change_size(&basalt_base::format::encode(&request))?;
    let (deadline, timeout) = {
        let state = instance.borrow();
        (state.env.leader_wait_deadline(), state.env.config.times.leader_wait_timeout)
    };
    let mut may_have_committed = false;
    let failure =
        |error: SqlError, is_unsure: bool| if is_unsure { outcome_unknown() } else { error };
    loop {
        let request = RequestKind::CommitDraft(Box::new(request.clone()));
        match client::call_leader(instance, GroupId::RING, request, deadline).await {
            RpcOutcome::Response(ResponseKind::Applied { index }) => return Ok(index),
            RpcOutcome::Response(ResponseKind::Failed(error))
                if error.state != SqlState::TransactionResolutionUnknown =>
            {
                let may_be_forgotten = instance.borrow().env.now.mono >= deadline + timeout / 2;
                return Err(failure(error, may_be_forgotten));
            }
            RpcOutcome::NotExecuted => {
                return Err(failure(no_leader(GroupId::RING), may_have_committed));
            }
            _ => {
                basalt_runtime::sometimes!("schema: a commit request is repeated");
                may_have_committed = true;
                wait::pause(instance).await;
            }
        }
    }
}

/// Waits until this instance has applied the ring up to `index`, which has committed `transaction`,
/// and then notifies the participants. If that times out, they learn the outcome from the ring.
async fn announce_commit(instance: &InstanceHandle, transaction: &Transaction, index: LogIndex) {
    let deadline = instance.borrow().env.leader_wait_deadline();
    readiness::wait_ring_applied(instance, index, deadline).await;
    let stamp_in = |ring: &RingReplica| ring.state.drafts.stamp_of(transaction.id());
    let stamp = instance.borrow().replicas.ring.as_ref().and_then(stamp_in);
    if let Some(stamp) = stamp {
        let decision = CommitDecision { primary: GroupId::RING, stamp, is_logged: true };
        outcomes::commit(instance, transaction, decision);
    }
}

/// Waits until the replica sets have the new schema, or until `deadline`.
async fn propagate(instance: &InstanceHandle, interrupt: &Interrupt, deadline: Mono) {
    let (groups, version) = {
        let state = instance.borrow();
        let Some(ring) = state.replicas.ring.as_ref().map(|ring| &ring.state) else { return };
        let is_up = |group: &&GroupId| ring.has_online_majority(**group);
        let groups: BTreeSet<GroupId> =
            state.replicas.bucket_map.groups().iter().filter(is_up).copied().collect();
        (groups, ring.catalog.schema_version)
    };
    let reach = |group: &GroupId| wait_for_schema(instance, *group, version, deadline);
    // This takes long if a replica set has to apply the transaction's deferred writes first.
    wait::unless_interrupted(interrupt, wait::join(groups.iter().map(reach))).await;
}
