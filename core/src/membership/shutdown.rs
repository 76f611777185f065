//! How an instance leaves: for a while, as it is stopped, or for good, as an operator expels it.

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

/// How long a stopping instance waits for others to take over, and for statements to end.
const LEAVE_PATIENCE: Duration = Duration::from_secs(3);
/// Statements that run so long after the stop began are interrupted: what is left is for their last
/// words.
const INTERRUPT_AFTER: Duration = Duration::from_millis(2500);
/// How long an expelled instance waits for its sessions to end.
const EXPELLED_PATIENCE: Duration = Duration::from_millis(500);

/// A clean stop: hand leadership over, let statements end and gated replies go, then end.
pub async fn leave(me: Shared) {
    let (began, followers_known) = {
        let state = &mut *me.borrow_mut();
        if state.phase != Phase::Running {
            state.stop(StopReason::Shutdown);
            return;
        }
        state.phase = Phase::Leaving;
        tracing::info!("leaving: handing leadership over");
        // A leader forgets once an election timeout whom it has heard; their next answers tell.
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
                // Everything acknowledged has left or is about to: the clients are told last.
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

/// The stop of an instance that has been expelled: its clients are told (`57P01`), then it ends.
pub async fn leave_for_good(me: Shared) {
    let late = me.borrow().now.mono + EXPELLED_PATIENCE;
    while me.borrow().clients.count() > 0 && me.borrow().now.mono < late {
        me.borrow().clients.shutdown();
        wait::pause(&me).await;
    }
    me.borrow_mut().stop(StopReason::Expelled);
}

/// Takes an instance out of the cluster for an operator, and tells what came of it.
pub async fn expel(me: Shared, from: PeerAddr, request: u64, uuid: uuid::Uuid, force: bool) {
    let outcome = expelled(&me, uuid, force).await;
    let body = Body::ExpelReply { request, outcome };
    me.borrow_mut().send(from, Lane::Fast, body);
}

/// Has a replica set drained and then taken out of the cluster, and tells the operator whether that has begun.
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
                .with_hint("`basalt status` shows them all."));
        };
        (set.id, set.state == ReplicasetState::Expelled)
    };
    if has_ended {
        return Ok(format!("replica set {name} is expelled"));
    }
    apply_in_ring(me, RingEntry::ExpelReplicaset { id }).await?;
    Ok(format!(
        "replica set {name} gives its buckets to others; some 20 s later its instances stop"
    ))
}

async fn expelled(me: &Shared, uuid: uuid::Uuid, force: bool) -> SqlResult<String> {
    let (entry, name) = {
        let state = me.borrow();
        let known = state.ring.iter().flat_map(|r| r.state.instances.values());
        let Some(instance) = known.into_iter().find(|i| i.uuid == uuid) else {
            let message = format!("no instance has the uuid {uuid}");
            return Err(SqlError::new(SqlState::UndefinedObject, message)
                .with_hint("SELECT name, uuid FROM _pico_instance shows them all."));
        };
        let entry = RingEntry::Expel { id: instance.id, force, at: state.now.wall };
        (entry, instance.name.clone())
    };
    apply_in_ring(me, entry).await?;
    Ok(me.borrow().tell_expelled(uuid, &name))
}

/// Proposes an entry to the ring, and waits until this instance has applied it.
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
            "nobody leads the ring now: a majority of its voters does not answer",
        )),
    }
}

impl State {
    /// What became of an instance that was to be expelled.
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

    /// Asks the follower that is furthest to take over each group led here; `false` when no group
    /// with another voter is led here any more. A voter that is silent counts only while it `may_answer`.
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
