//! The ring leader's part in schema changes: it commits drafts, aborts abandoned ones, and deletes
//! commit decisions that are no longer needed.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{GroupId, SqlError, SqlResult, Term, TransactionId};
use basalt_cluster::RingEntry;
use basalt_cluster::draft::{CommitRequest, Replay};
use basalt_cluster::draft_registry::{CommittedDraft, DraftCommit, DraftEntry};
use basalt_runtime::Mono;
use basalt_shard::transactions::transaction_lost;

use super::schema_sync::wait_for_schema;
use crate::context::replicas::ring_replica::ProposalOutcome;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::{check_ring_change_size, outcome_unknown};
use crate::foundations::message::ResponseKind;
use crate::services::wait;
use crate::transactions::txn::liveness::probe;

/// The interval between checks for abandoned drafts, and the timeout of each probe.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
/// The number of a draft's statements that its commit resolves per turn.
const STEPS_PER_TURN: usize = 100;

/// Commits a draft as the ring leader. Responds with `Applied` if it is committed, now or earlier.
/// An error other than `08007` means that it is aborted and can never commit.
pub async fn handle_commit(instance: &InstanceHandle, request: CommitRequest) -> ResponseKind {
    // Use a separate task, because the request may be canceled while it holds the queue.
    let spawner = instance.borrow().env.spawner.clone();
    let (response, resolver) = spawner.completion();
    let instance = instance.clone();
    spawner.spawn(async move { resolver.resolve(commit_in_turn(&instance, &request).await) });
    response.await.unwrap_or_else(|| ResponseKind::Failed(outcome_unknown()))
}

/// Waits for the commits that arrived earlier, and then commits `request`.
async fn commit_in_turn(instance: &InstanceHandle, request: &CommitRequest) -> ResponseKind {
    let Some(term) = instance.borrow().replicas.ring_leader_term() else {
        return ResponseKind::NotLeader(None);
    };
    let is_busy = move |state: &State| state.decisions.get(term).is_some_and(|it| it.is_committing);
    wait::while_blocked(instance, Mono::NEVER, is_busy).await;
    match instance.borrow_mut().decisions.get_mut(term) {
        Some(decisions) => decisions.is_committing = true,
        None => return ResponseKind::NotLeader(None),
    }
    let response = commit(instance, term, request).await;
    if let Some(decisions) = instance.borrow_mut().decisions.get_mut(term) {
        decisions.is_committing = false;
    }
    response
}

async fn commit(instance: &InstanceHandle, term: Term, request: &CommitRequest) -> ResponseKind {
    let transaction = request.transaction;
    let mut failure: Option<SqlError> = None;
    loop {
        let (replay, is_current) = {
            let state = instance.borrow();
            let Some(ring) = &state.replicas.ring else { return ResponseKind::NotLeader(None) };
            if ring.state.drafts.committed.contains_key(&transaction) {
                return ResponseKind::Applied { index: ring.applied };
            }
            if !ring.state.drafts.is_open(transaction, request.opened_at)
                && ring.applied >= request.opened_at
            {
                return ResponseKind::Failed(failure.unwrap_or_else(transaction_lost));
            }
            (request.replay(&ring.state), ring.group.may_serve(state.env.now.mono))
        };
        if !is_current {
            return ResponseKind::NotLeader(None);
        }
        let base = replay.commit.base;
        let entry = match (replay_in_slices(instance, term, replay).await, failure.is_some()) {
            (Ok(commit), false) => DraftEntry::Commit(Box::new(commit)),
            (entry, _) => {
                basalt_runtime::sometimes!("schema: a draft conflicts with a committed change");
                // An earlier request may still be in flight, so close the draft before reporting.
                failure = entry.err().or(failure);
                DraftEntry::Abort { transaction }
            }
        };
        match propose(instance, entry).await {
            // The entry is rejected if an entry of an earlier leader has changed the catalog since.
            Some(ProposalOutcome::Applied(_, Err(error)))
                if instance.borrow().replicas.catalog_version() == base =>
            {
                failure = Some(error);
            }
            Some(ProposalOutcome::Applied(..)) => {}
            Some(ProposalOutcome::Replaced) => return ResponseKind::NotLeader(None),
            None => return ResponseKind::Failed(outcome_unknown()),
        }
    }
}

/// Completes `replay` over as many turns as it needs, and returns its decision.
async fn replay_in_slices(
    instance: &InstanceHandle,
    term: Term,
    mut replay: Replay<'_>,
) -> SqlResult<DraftCommit> {
    while !replay.advance(STEPS_PER_TURN)? {
        wait::next_turn(instance).await;
    }
    // The effects of a statement can be much larger than its request.
    let encoded = basalt_base::format::encode(&replay.commit);
    check_ring_change_size(&encoded)?;
    let (mut state, mut after_term) = (instance.borrow_mut(), 0_usize);
    let remaining = match state.decisions.get_mut(term) {
        Some(decisions) => &mut decisions.bytes_until_size_check,
        None => &mut after_term,
    };
    *remaining = match remaining.checked_sub(encoded.len()) {
        Some(rest) => rest,
        None => replay.check_catalog_size()?,
    };
    Ok(replay.commit)
}

/// Proposes `entry` and waits for its outcome. Returns `None` if that remains unknown.
async fn propose(instance: &InstanceHandle, entry: DraftEntry) -> Option<ProposalOutcome> {
    let proposed = {
        let state = &mut *instance.borrow_mut();
        state
            .replicas
            .ring
            .as_mut()
            .and_then(|ring| ring.propose(&state.env.spawner, &RingEntry::Draft(entry)))
    };
    match proposed {
        Some(outcome) => outcome.await,
        None => Some(ProposalOutcome::Replaced),
    }
}

/// Starts a cleanup, as part of housekeeping on the ring leader, if one is due.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let Some(term) = state.replicas.ring_leader_term() else { return };
    if let Some(cleanup) = state.begin_draft_cleanup(term) {
        state.env.spawner.spawn(clean_up(instance.clone(), term, cleanup));
    }
}

/// The drafts that one cleanup examines.
struct Cleanup {
    /// The drafts that have been open for a while.
    open: Vec<TransactionId>,
    /// The decisions about which their coordinators can no longer ask.
    committed: Vec<(TransactionId, CommittedDraft)>,
}

/// Makes `since` track exactly the drafts `ids`, and returns the ones first seen at least `age`
/// ago.
fn older_than<'a>(
    since: &mut BTreeMap<TransactionId, Mono>,
    ids: impl Iterator<Item = &'a TransactionId>,
    now: Mono,
    age: Duration,
) -> Vec<TransactionId> {
    *since = ids.map(|id| (*id, since.get(id).copied().unwrap_or(now))).collect();
    since.iter().filter(|(_, seen)| now.since(**seen) >= age).map(|(id, _)| *id).collect()
}

impl State {
    fn begin_draft_cleanup(&mut self, term: Term) -> Option<Cleanup> {
        let (now, drafts) = (self.env.now.mono, &self.replicas.ring.as_ref()?.state.drafts);
        let decisions = self.decisions.get_mut(term)?;
        if decisions.is_cleaning_up || now < decisions.next_cleanup {
            return None;
        }
        decisions.next_cleanup = now + CLEANUP_INTERVAL / 2;
        let retention = 2 * self.env.config.times.leader_wait_timeout;
        let open =
            older_than(&mut decisions.open_since, drafts.open.keys(), now, CLEANUP_INTERVAL / 2);
        let old =
            older_than(&mut decisions.committed_since, drafts.committed.keys(), now, retention);
        let committed: Vec<_> =
            old.into_iter().map(|id| (id, drafts.committed[&id].clone())).collect();
        decisions.is_cleaning_up = !open.is_empty() || !committed.is_empty();
        decisions.is_cleaning_up.then_some(Cleanup { open, committed })
    }
}

async fn clean_up(instance: InstanceHandle, term: Term, cleanup: Cleanup) {
    let instance = &instance;
    let deadline = instance.borrow().env.now.mono + CLEANUP_INTERVAL;
    let probes = wait::join(cleanup.open.iter().map(|id| probe(instance, *id, deadline))).await;
    let silent = match instance.borrow_mut().decisions.get_mut(term) {
        Some(decisions) => std::mem::take(&mut decisions.unresponsive),
        None => return,
    };
    let mut unresponsive = Vec::new();
    for (transaction, is_open) in cleanup.open.into_iter().zip(probes) {
        match is_open {
            Some(true) => {}
            None if !silent.contains(&transaction) => unresponsive.push(transaction),
            Some(false) | None => {
                basalt_runtime::sometimes!("schema: an abandoned draft is aborted");
                propose(instance, DraftEntry::Abort { transaction }).await;
            }
        }
    }
    let transactions = applied_decisions(instance, cleanup.committed).await;
    if !transactions.is_empty() {
        propose(instance, DraftEntry::Forget { transactions }).await;
    }
    if let Some(decisions) = instance.borrow_mut().decisions.get_mut(term) {
        (decisions.is_cleaning_up, decisions.unresponsive) =
            (false, unresponsive.into_iter().collect());
    }
}

/// Returns the `decisions` that each of their participants has applied, or never will because it
/// has been removed.
async fn applied_decisions(
    instance: &InstanceHandle,
    decisions: Vec<(TransactionId, CommittedDraft)>,
) -> Vec<TransactionId> {
    let mut needed = BTreeMap::new();
    for (_, CommittedDraft { version, participants, .. }) in &decisions {
        for group in participants
            .iter()
            .filter(|group| !instance.borrow().replicas.is_group_removed(**group))
        {
            needed
                .entry(*group)
                .and_modify(|newest| *newest = *version.max(newest))
                .or_insert(*version);
        }
    }
    let deadline = instance.borrow().env.now.mono + CLEANUP_INTERVAL;
    let waits =
        needed.iter().map(|(group, version)| wait_for_schema(instance, *group, *version, deadline));
    let reached = wait::join(waits).await;
    let lagging: Vec<&GroupId> =
        needed.keys().zip(reached).filter(|(_, is)| !is).map(|(g, _)| g).collect();
    let is_applied =
        |decision: &CommittedDraft| !decision.participants.iter().any(|g| lagging.contains(&g));
    decisions.iter().filter(|(_, decision)| is_applied(decision)).map(|(id, _)| *id).collect()
}
