//! Graceful shutdown of an instance, and permanent removal (expulsion) of instances and replica
//! sets.

use std::time::Duration;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState};
use basalt_cluster::RingEntry;
use basalt_cluster::topology::ReplicasetState;
use basalt_runtime::{Lane, PeerAddr, StopReason};
use basalt_shard::ShardMember;

use super::phase::Phase;
use crate::replication::ring_replica::RingMember;
use crate::rpc::client;
use crate::rpc::message::{Body, RequestKind, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};
use crate::{errors, wait};

/// How long a stopping instance waits for leadership transfers and running statements.
const LEAVE_PATIENCE: Duration = Duration::from_secs(3);
/// The time after the start of a shutdown at which running statements are interrupted. The rest of
/// [`SHUTDOWN_TIMEOUT`] is left for sending their errors.
const INTERRUPT_AFTER: Duration = Duration::from_millis(2500);
/// How long an expelled instance waits for its sessions to close.
const EXPELLED_PATIENCE: Duration = Duration::from_millis(500);

/// Shuts down gracefully: transfers leadership, lets statements finish and pending responses go
/// out, and then stops the instance.
pub async fn leave(me: Shared) {
    let (began, followers_known) = {
        let state = &mut *me.borrow_mut();
        if state.phase != Phase::Running {
            state.stop(StopReason::Shutdown);
            return;
        }
        state.phase = Phase::Leaving;
        tracing::info!("shutting down: transferring leadership");
        // A leader resets its followers' activity flags once per election timeout, so allow time
        // for their next responses before treating them as unreachable.
        let times = &state.config.times.group;
        let ticks = u32::try_from(times.election_ticks + times.heartbeat_ticks);
        let began = state.now.mono;
        (began, began + times.tick * ticks.unwrap_or(u32::MAX))
    };
    loop {
        let pause = {
            let state = &mut *me.borrow_mut();
            state.report_when_due();
            let now = state.now.mono;
            let alone = !state.hand_over(now < followers_known);
            let settled = alone && state.shard.as_ref().is_none_or(|s| s.unsettled().is_none());
            if settled {
                // Close sessions last, when every committed write has been or is about to be
                // acknowledged.
                state.clients.wind_down();
            }
            if now >= began + INTERRUPT_AFTER {
                state.ring.iter_mut().for_each(RingMember::stop_waiting);
                state.shard.iter_mut().for_each(ShardMember::stop_waiting);
                state.clients.shutdown();
            }
            let late = now >= began + LEAVE_PATIENCE;
            let idle = state.clients.count() == 0 && state.serving.is_idle();
            if (settled && idle) || late {
                state.stop(StopReason::Shutdown);
                return;
            }
            let at = state.now.mono + state.config.times.group.tick;
            state.sleep_until(at)
        };
        pause.await;
    }
}

/// Stops an expelled instance, after terminating its sessions with SQLSTATE `57P01`.
pub async fn leave_for_good(me: Shared) {
    let late = me.borrow().now.mono + EXPELLED_PATIENCE;
    while me.borrow().clients.count() > 0 && me.borrow().now.mono < late {
        me.borrow().clients.shutdown();
        wait::pause(&me).await;
    }
    me.borrow_mut().stop(StopReason::Expelled);
}

/// Handles an operator's request to expel an instance, and replies with the outcome.
pub async fn expel(me: Shared, from: PeerAddr, request: u64, uuid: uuid::Uuid, force: bool) {
    let outcome = expelled(&me, uuid, force).await;
    let body = Body::ExpelReply { request, outcome };
    me.borrow_mut().send(from, Lane::Fast, body);
}

/// Handles an operator's request to drain and expel a replica set, and replies once draining has
/// started.
pub async fn expel_replicaset(me: Shared, from: PeerAddr, request: u64, name: String) {
    let outcome = drain(&me, &name).await;
    me.borrow_mut().send(from, Lane::Fast, Body::ExpelReply { request, outcome });
}

async fn drain(me: &Shared, name: &str) -> SqlResult<String> {
    let (id, has_ended) = {
        let state = me.borrow();
        let mut sets = state.ring.iter().flat_map(|ring| ring.state.replicasets.values());
        let Some(set) = sets.find(|set| set.name == name) else {
            let message = format!("no replica set has the name \"{name}\"");
            return Err(SqlError::new(SqlState::UndefinedObject, message)
                .with_hint("Run `basalt status` to list the replica sets."));
        };
        (set.id, set.state == ReplicasetState::Expelled)
    };
    if has_ended {
        return Ok(format!("replica set {name} is expelled"));
    }
    apply_in_ring(me, RingEntry::ExpelReplicaset { id }).await?;
    Ok(format!(
        "replica set {name} is being drained; its instances stop about 20 s after its buckets have moved"
    ))
}

async fn expelled(me: &Shared, uuid: uuid::Uuid, force: bool) -> SqlResult<String> {
    let (entry, name) = {
        let state = me.borrow();
        let known = state.ring.iter().flat_map(|r| r.state.instances.values());
        let Some(instance) = known.into_iter().find(|i| i.uuid == uuid) else {
            let message = format!("no instance has the uuid {uuid}");
            return Err(SqlError::new(SqlState::UndefinedObject, message)
                .with_hint("Query _pico_instance to list the instances."));
        };
        let entry = RingEntry::Expel { id: instance.id, force, at: state.now.wall };
        (entry, instance.name.clone())
    };
    apply_in_ring(me, entry).await?;
    Ok(me.borrow().tell_expelled(uuid, &name))
}

/// Proposes `entry` to the ring and waits until this instance has applied it.
async fn apply_in_ring(me: &Shared, entry: RingEntry) -> SqlResult<()> {
    let (entry, deadline) = (entry.encode(), me.borrow().patience_ends());
    match client::ask_leader(me, GroupId::RING, RequestKind::Ring { entry }, deadline).await {
        Answer::Response(ResponseKind::Applied { index }) => {
            let reached = {
                let state = &mut *me.borrow_mut();
                state.ring.as_mut().map(|ring| ring.wait_applied(&state.spawner, index))
            };
            if let Some(reached) = reached {
                reached.await;
            }
            Ok(())
        }
        Answer::Response(ResponseKind::Failed(error)) => Err(error),
        Answer::Response(_) | Answer::Unknown => Err(errors::outcome_unknown()),
        Answer::NotDone => Err(SqlError::new(
            SqlState::CannotConnectNow,
            "the ring has no leader: a majority of its voters is unreachable",
        )),
    }
}

impl State {
    /// Describes the expulsion status of an instance for the operator.
    fn tell_expelled(&self, uuid: uuid::Uuid, name: &str) -> String {
        let known = self.ring.as_ref().and_then(|ring| {
            Some((&ring.state, ring.state.instances.values().find(|i| i.uuid == uuid)?))
        });
        let fate = match known {
            Some((_, instance)) if instance.is_member() => {
                "will be expelled after its replica set's buckets have moved to other replica sets"
            }
            Some((ring, instance)) if ring.is_ending(instance.replicaset) => {
                "is expelled; it stops by itself once no other replica set needs its commit decisions"
            }
            _ => "is expelled",
        };
        format!("instance {name} {fate}")
    }

    /// Starts transferring leadership of each group led by this instance to its most up-to-date
    /// follower. Returns whether any such group still has a possible successor. An inactive voter
    /// counts as one only if `may_respond` is set.
    fn hand_over(&mut self, may_answer: bool) -> bool {
        let me = self.me();
        let mut leads = false;
        for group in
            [self.ring.as_mut().map(|r| &mut r.group), self.shard.as_mut().map(|s| &mut s.group)]
                .into_iter()
                .flatten()
        {
            let has_others = group.membership().voters.iter().any(|id| *id != me);
            leads |= may_answer && group.is_leader() && has_others;
            if let Some(successor) = group.successor() {
                leads = true;
                group.transfer_leader(successor);
            }
        }
        leads
    }
}
