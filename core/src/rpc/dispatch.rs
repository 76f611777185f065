//! The RPC server: dispatches requests from other instances, and from this one, to their handlers.

use std::pin::Pin;
use std::time::Duration;

use basalt_base::codec::CodecError;
use basalt_base::{CatalogVersion, GroupId, InstanceId, LogIndex, SqlError, SqlState};
use basalt_catalog::ddl::SchemaChange;
use basalt_cluster::RingEntry;
use basalt_consensus::group::commit_waiters::Release;
use basalt_consensus::raft::{Change, ProposeError};
use basalt_runtime::{Lane, PeerAddr};
use basalt_session::Interrupt;
use bytes::Bytes;

use super::inflight;
use super::message::{Body, RequestKind, Response, ResponseKind};
use crate::advisory::service;
use crate::ddl::backfill;
use crate::errors::outcome_unknown;
use crate::monitor::signals;
use crate::query::forward;
use crate::replication::ring_replica::Proposed;
use crate::state::{Shared, State};
use crate::txn::write_admission::let_writers_end;
use crate::txn::{commit, participant};
use crate::wait::in_time;

/// Executes a request from the peer `from` and sends the response.
pub async fn answer(me: Shared, from: PeerAddr, id: u64, what: RequestKind) {
    let interrupt = {
        let state = &mut *me.borrow_mut();
        state.serving.begin(&from, id, state.now.mono)
    };
    let what = inflight::answer_of(serve(&me, what, &interrupt).await, &interrupt);
    me.borrow_mut().serving.end(&from, id);
    let body = Body::Response(Response { id, what });
    me.borrow_mut().send(from, Lane::Fast, body);
}

/// Executes a request and returns its response. A request for a group's leader returns `NotLeader`
/// if this instance is not that leader.
pub async fn serve(me: &Shared, what: RequestKind, interrupt: &Interrupt) -> ResponseKind {
    match what {
        RequestKind::Statement { group, statement } => {
            if !leads(me, group)
                || !me.borrow().caught_up
                || basalt_runtime::buggify!("serve: spurious NotLeader response")
            {
                return not_leader(me, group);
            }
            forward::run_forwarded(me, &statement, interrupt).await
        }
        RequestKind::Ring { entry } => ring(me, entry).await,
        RequestKind::Schema { group, version, change } => schema(me, group, version, change).await,
        RequestKind::Membership { group, changes } => membership(me, group, &changes),
        RequestKind::Transfer { group, to } => transfer(me, group, to),
        RequestKind::RingIndex => ring_index(me).await,
        RequestKind::Committed { group } => committed(me, group),
        RequestKind::RingReached { index } => ring_reached(me, index).await,
        RequestKind::Describe(_) if !leads(me, GroupId::RING) => not_leader(me, GroupId::RING),
        RequestKind::Describe(page) => ResponseKind::Text(me.borrow().page(page)),
        RequestKind::Finish { group, .. } if !leads(me, group) => not_leader(me, group),
        RequestKind::Finish { group, transaction, commit } => {
            commit::finish_for(me, group, transaction, commit, interrupt).await
        }
        RequestKind::IsOpen { transaction } => commit::is_open(me, transaction),
        RequestKind::Activity => ResponseKind::Activity(Box::new(me.borrow().activity())),
        RequestKind::Part { group, .. } if !me.borrow().serves(group) => not_leader(me, group),
        RequestKind::Part { what, .. } => participant::answer(me, what, interrupt).await,
        RequestKind::Advisory(what) => service::answer(me, what, interrupt).await,
        RequestKind::Notify(notifications) => {
            me.borrow().clients.notify(&notifications);
            ResponseKind::Done
        }
        RequestKind::Signal { pid, signal } => signals::receive(me, pid, &signal, interrupt).await,
    }
}

fn leads(me: &Shared, group: GroupId) -> bool {
    me.borrow().group(group).is_some_and(|g| g.is_leader())
}

fn not_leader(me: &Shared, group: GroupId) -> ResponseKind {
    let state = me.borrow();
    ResponseKind::NotLeader(state.leader_of(group).filter(|id| *id != state.me()))
}

fn malformed(error: &CodecError) -> ResponseKind {
    ResponseKind::Failed(SqlError::new(SqlState::ProtocolViolation, error.to_string()))
}

async fn ring(me: &Shared, entry: Bytes) -> ResponseKind {
    let entry = match RingEntry::decode(entry) {
        Ok(entry) => entry,
        Err(error) => return malformed(&error),
    };
    let proposed = {
        let state = &mut *me.borrow_mut();
        let Some(ring) = &mut state.ring else { return ResponseKind::NotLeader(None) };
        ring.propose(&state.spawner, &entry)
    };
    let Some(proposed) = proposed else { return not_leader(me, GroupId::RING) };
    match proposed.await {
        Some(Proposed::Applied(index, Ok(_))) => ResponseKind::Applied { index },
        Some(Proposed::Applied(_, Err(error))) => ResponseKind::Failed(error),
        Some(Proposed::Replaced) => not_leader(me, GroupId::RING),
        None => ResponseKind::Failed(outcome_unknown()),
    }
}

async fn schema(
    me: &Shared,
    group: GroupId,
    version: CatalogVersion,
    change: Bytes,
) -> ResponseKind {
    let change = match SchemaChange::decode(change) {
        Ok(change) => change,
        Err(error) => return malformed(&error),
    };
    // The guard blocks new writers until the change is in the log.
    let _held_back = let_writers_end(me, &change).await;
    let waiting = {
        let state = &mut *me.borrow_mut();
        let (now, memory) = (state.now, state.memory_use());
        let Some(shard) = state.shard.as_mut().filter(|s| s.group.id() == group) else {
            return ResponseKind::NotLeader(None);
        };
        if shard.schema >= version && shard.group.may_serve(now.mono) {
            return ResponseKind::Done;
        }
        if let Some((refused, error)) = &shard.refused
            && *refused == version
        {
            return ResponseKind::Failed(error.clone());
        }
        // Only a leader that has applied its whole log can tell that the change is not already in
        // it.
        if !shard.may_serve(now) {
            return ResponseKind::NotLeader(shard.group.leader());
        }
        // Do not append a change whose index build is in progress. The sender learns the outcome
        // from a status report or a retry.
        if shard.building().is_some() {
            return ResponseKind::NotLeader(shard.group.leader());
        }
        if let Err(error) = shard.admit_schema(memory, &change) {
            return ResponseKind::Failed(error);
        }
        if change.op.closes_table() && state.moves_buckets() {
            // The sender retries after the migration.
            return ResponseKind::NotLeader(state.shard.as_ref().and_then(|s| s.group.leader()));
        }
        let Some(shard) = &mut state.shard else { return ResponseKind::NotLeader(None) };
        if change.op.row_change().is_some() {
            let leader = shard.group.leader();
            backfill::begin(me, state, change);
            return ResponseKind::NotLeader(leader);
        }
        match shard.propose_schema(version, &change) {
            Ok(index) => shard.wait_committed(&state.spawner, index),
            Err(_) => {
                state.pause_preparing();
                return ResponseKind::NotLeader(None);
            }
        }
    };
    match waiting.await {
        Some(Release::Committed) => ResponseKind::Done,
        _ => ResponseKind::NotLeader(None),
    }
}

fn membership(me: &Shared, group: GroupId, changes: &[Change]) -> ResponseKind {
    let state = &mut *me.borrow_mut();
    let now = state.now.mono;
    let Some(member) = state.group_mut(group) else { return ResponseKind::NotLeader(None) };
    if !member.may_serve(now) {
        return ResponseKind::NotLeader(member.leader());
    }
    let proposed =
        if changes.is_empty() { member.leave_joint() } else { member.propose_change(changes) };
    match proposed {
        Ok(_) | Err(ProposeError::Busy) => ResponseKind::Done,
        Err(ProposeError::NotLeader) => ResponseKind::NotLeader(member.leader()),
    }
}

fn transfer(me: &Shared, group: GroupId, to: InstanceId) -> ResponseKind {
    let state = &mut *me.borrow_mut();
    if group == state.own_group() && keeps_lead(state) {
        // The governor sees from the next report that leadership has not changed, and retries.
        return ResponseKind::Done;
    }
    let Some(member) = state.group_mut(group) else { return ResponseKind::NotLeader(None) };
    if !member.is_leader() {
        return ResponseKind::NotLeader(member.leader());
    }
    member.transfer_leader(to);
    ResponseKind::Done
}

/// Returns whether to ignore a leadership transfer, because it would abort long-running work and
/// this instance is not being expelled.
fn keeps_lead(state: &State) -> bool {
    let own = state.ring.as_ref().and_then(|ring| ring.state.instances.get(&state.me()));
    let has_long_work = state.transactions.has_large_writer(state.now.mono)
        || state.slices.exclusive_locks() > 0
        || !state.large.is_free()
        || state.changing_rows.is_some();
    has_long_work && own.is_some_and(|own| own.is_member())
}

/// Returns the ring's commit index once it is applied, if this instance holds the leader lease.
async fn ring_index(me: &Shared) -> ResponseKind {
    let (index, reached) = {
        let state = &mut *me.borrow_mut();
        let now = state.now.mono;
        let Some(ring) = &mut state.ring else { return ResponseKind::NotLeader(None) };
        if !ring.group.may_serve(now) {
            return ResponseKind::NotLeader(
                ring.group.leader().filter(|_| !ring.group.is_leader()),
            );
        }
        let index = ring.group.committed();
        (index, ring.wait_applied(&state.spawner, index))
    };
    reached.await;
    ResponseKind::Applied { index }
}

/// Returns the commit index of `group`, if this instance holds the leader lease.
fn committed(me: &Shared, group: GroupId) -> ResponseKind {
    let state = me.borrow();
    match state.group(group).filter(|member| member.may_serve(state.now.mono)) {
        Some(member) => ResponseKind::Applied { index: member.committed() },
        None => not_leader(me, group),
    }
}

/// The longest that a `WaitRingApplied` request waits. The sender has given up by then, and a
/// partitioned instance might never catch up.
const REACHED_PATIENCE: Duration = Duration::from_secs(5);

/// Responds once this instance has applied the ring log up to `index`, or with `NotLeader` after a
/// timeout.
async fn ring_reached(me: &Shared, index: LogIndex) -> ResponseKind {
    let (reached, late) = {
        let state = &mut *me.borrow_mut();
        let Some(ring) = &mut state.ring else { return ResponseKind::NotLeader(None) };
        let reached = ring.wait_applied(&state.spawner, index);
        let late = state.now.mono + REACHED_PATIENCE;
        (reached, state.deadline(late))
    };
    if in_time(reached, late).await.is_some() {
        return ResponseKind::Done;
    }
    basalt_runtime::sometimes!("serve: timed out waiting for the ring index");
    if let Some(ring) = &mut me.borrow_mut().ring {
        ring.forget_abandoned();
    }
    ResponseKind::NotLeader(None)
}

/// Executes a request that this instance addresses to itself. This is the instance's `Handler`.
pub fn serve_own(
    me: &Shared,
    what: RequestKind,
) -> Pin<Box<dyn Future<Output = ResponseKind> + '_>> {
    Box::pin(async move { serve(me, what, &Interrupt::default()).await })
}
