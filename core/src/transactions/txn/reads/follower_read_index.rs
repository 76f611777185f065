//! The read index protocol, with which a follower establishes that its state is recent enough.
//!
//! A strict read needs the response to a request that was sent after the read arrived. A read with
//! bounded staleness accepts an earlier request, and measures its age on the follower's own clock
//! from when it was sent. Clocks therefore need to agree only in rate, as for leader leases.

use std::time::Duration;

use basalt_base::{GroupId, SqlResult, TransactionId};
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_session::follower_reads::{SessionReads, Staleness};
use basalt_shard::transactions::transaction_lost;

use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::readiness::wait_for_known_catalog;
use crate::services::rpc::client;
use crate::services::wait::{self, unless_interrupted};
use crate::statements::follower::message::ReadIndex;
use crate::statements::follower::state::{FollowerState, Freshness, IndexRequest};
use crate::transactions::txn::locks::write_admission::wait_for_resolution;

/// The number of election timeouts for which a read waits for a follower to catch up.
const CATCH_UP_TIMEOUTS: u32 = 2;
/// The percentage of `max_staleness` for which a read index is used. The rest allows for clocks
/// that run at different rates.
const USABLE_PERCENT: u32 = 80;
/// The percentage of `max_staleness` after which a read renews the read index in the background.
const RENEW_PERCENT: u32 = 40;
/// The delay between two read indexes of a reader that waits for a prepared transaction.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl FollowerState {
    /// Returns the freshness that a strict read needs if it arrives now.
    pub fn strict_freshness(&self) -> Freshness {
        Freshness::Ticket(self.read_indexes.next_ticket())
    }

    /// Returns the freshness that a statement of `session` needs, or `None` if the local state will
    /// do as it is.
    pub fn freshness_for(
        &self,
        env: &Env,
        replicas: &Replicas,
        session: &SessionReads,
        staleness: Staleness,
    ) -> Option<Freshness> {
        let any = Freshness::SentSince(Mono(0));
        match staleness {
            Staleness::Strict if basalt_runtime::canary!(SkipReadIndex) => None,
            Staleness::Strict => {
                let next = || self.read_indexes.next_ticket();
                session.ticket.update(|ticket| ticket.or_else(|| Some(next())));
                session.ticket.get().map(Freshness::Ticket)
            }
            Staleness::AtMost(_) if basalt_runtime::canary!(IgnoreMaxStaleness) => Some(any),
            Staleness::AtMost(bound) => Some(sent_within(env, bound * USABLE_PERCENT / 100)),
            // A new replica is empty at first, and a restarted one replays its log.
            Staleness::Unbounded => (!replicas.replica_caught_up).then_some(any),
        }
    }

    /// Renews the read index before it becomes too old for `staleness`, so that a steady stream of
    /// reads never waits. `instance` is the handle of this state.
    pub fn renew_read_index(
        &mut self,
        env: &mut Env,
        instance: &InstanceHandle,
        staleness: Staleness,
    ) {
        if let Staleness::AtMost(bound) = staleness {
            self.request_read_index(env, instance, sent_within(env, bound * RENEW_PERCENT / 100));
        }
    }

    fn request_read_index(
        &mut self,
        env: &mut Env,
        instance: &InstanceHandle,
        freshness: Freshness,
    ) {
        if let Some(request) = self.read_indexes.begin_request(freshness, env.now.mono) {
            env.collector.metrics.read_index_requests += 1;
            env.spawner.spawn(fetch_read_index(instance.clone(), request));
        }
    }

    /// Passes the pending read indexes to Raft as commit indexes, because the leader's next message
    /// may be a heartbeat interval away.
    pub fn commit_read_indexes(&mut self, replicas: &mut Replicas) {
        let Some(shard) = &mut replicas.shard else { return };
        for ReadIndex { index, term, .. } in self.read_indexes.pending() {
            shard.group.learn_commit(*index, *term);
        }
    }

    /// Wakes the readers whose read indexes the local replicas have reached.
    pub fn confirm_read_indexes(&mut self, replicas: &Replicas) {
        let Some(applied) = replicas.shard.as_ref().map(|shard| shard.applied) else { return };
        let catalog = replicas.catalog_version();
        self.read_indexes.advance(|wanted| {
            (applied >= wanted.index || basalt_runtime::canary!(ReadBeforeApplied))
                && catalog >= wanted.catalog
        });
    }
}

/// Returns the time at which a read that arrives now gives up waiting for this follower.
pub fn follower_deadline(env: &Env) -> Mono {
    env.now.mono + env.config.times.group.election_timeout() * CATCH_UP_TIMEOUTS
}

fn sent_within(env: &Env, age: Duration) -> Freshness {
    let age_ns = u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
    Freshness::SentSince(Mono(env.now.mono.0.saturating_sub(age_ns)))
}

impl State {
    /// Returns whether this instance may serve reads of the transaction `id`, as the leader or as
    /// the follower that holds it.
    pub fn serves_reads_of(&self, id: TransactionId) -> bool {
        let is_held = |shard| self.transactions.is_served_by_follower(shard, id);
        self.is_shard_leader() || self.replicas.shard.as_ref().is_some_and(is_held)
    }
}

/// Responds with the read index of the replica set `group` once that index is committed. Returns
/// `None` unless this instance is the leader and holds the lease.
pub async fn report(instance: &InstanceHandle, group: GroupId) -> Option<ResponseKind> {
    let (response, uncommitted) = {
        let state = instance.borrow();
        let shard = state.replicas.shard.as_ref().filter(|shard| shard.group.id() == group)?;
        let index = shard.group.may_serve(state.env.now.mono).then(|| shard.read_index())?;
        let (term, catalog) = (shard.group.term(), state.replicas.catalog_version());
        (ReadIndex { index, term, catalog }, Some(index).filter(|at| *at > shard.group.committed()))
    };
    Some(
        wait::respond_when_committed(instance, uncommitted, ResponseKind::ReadIndex(response))
            .await,
    )
}

async fn fetch_read_index(instance: InstanceHandle, request: IndexRequest) {
    let (group, deadline) = {
        let state = instance.borrow();
        (state.replicas.own_group(), follower_deadline(&state.env))
    };
    let kind = RequestKind::ReadIndex { group };
    let response = match client::call_leader(&instance, group, kind, deadline).await {
        RpcOutcome::Response(ResponseKind::ReadIndex(response)) => Some(response),
        _ => None,
    };
    let state = &mut *instance.borrow_mut();
    state.followers.read_indexes.end_request(request, response);
    state.followers.confirm_read_indexes(&state.replicas);
}

/// Waits until the local state has reached a read index that `freshness` accepts. Returns `false`
/// if this instance is not following, `deadline` passes or `interrupt` is raised.
pub async fn catch_up(
    instance: &InstanceHandle,
    freshness: Freshness,
    deadline: Mono,
    interrupt: &Interrupt,
) -> bool {
    let reached = async {
        loop {
            let changed = {
                let state = &mut *instance.borrow_mut();
                if !state.replicas.is_following(&state.env) {
                    return None;
                }
                if state.followers.read_indexes.has_reached(freshness) {
                    return Some(());
                }
                state.followers.request_read_index(&mut state.env, instance, freshness);
                let (changed, waiter) = state.env.spawner.completion();
                state.followers.read_indexes.add_waiter(waiter);
                changed
            };
            changed.await;
        }
    };
    let timer = instance.borrow_mut().env.deadline(deadline);
    unless_interrupted(interrupt, wait::with_timeout(reached, timer)).await.flatten().is_some()
}

/// Waits until the local state reflects everything that is committed now. Returns `false` as
/// [`catch_up`] does.
pub async fn catch_up_strictly(instance: &InstanceHandle, interrupt: &Interrupt) -> bool {
    let (freshness, deadline) = {
        let state = instance.borrow();
        (state.followers.strict_freshness(), follower_deadline(&state.env))
    };
    catch_up(instance, freshness, deadline, interrupt).await
}

/// Waits until this follower has applied every catalog version that it has heard of. Returns
/// `false` if that takes longer than a read waits for a follower, or `interrupt` is raised.
pub async fn catch_up_with_catalog(instance: &InstanceHandle, interrupt: &Interrupt) -> bool {
    if !instance.borrow().replicas.is_catalog_behind() {
        return true;
    }
    let deadline = follower_deadline(&instance.borrow().env);
    let timer = instance.borrow_mut().env.deadline(deadline);
    let arrived = async { wait_for_known_catalog(instance, interrupt).await.ok() };
    wait::boxed(|| wait::with_timeout(arrived, timer)).await.is_some()
}

/// Waits until this follower has applied the outcome of the prepared transaction `id`. Returns
/// `false` as [`catch_up`] does.
pub async fn wait_for_outcome(
    instance: &InstanceHandle,
    id: TransactionId,
    deadline: Mono,
    interrupt: &Interrupt,
) -> bool {
    basalt_runtime::sometimes!("follower: read waits for a prepared transaction");
    while instance.borrow().replicas.has_prepared(id) {
        wait::pause_for(instance, POLL_INTERVAL).await;
        let freshness = instance.borrow().followers.strict_freshness();
        if instance.borrow().env.now.mono >= deadline
            || !catch_up(instance, freshness, deadline, interrupt).await
        {
            return false;
        }
    }
    true
}

/// Waits, on behalf of the transaction `reader`, for the outcome of the prepared transaction
/// `writer`. On a leader, this is [`wait_for_resolution`].
///
/// # Errors
/// On a follower, `40001` if the outcome does not arrive soon or `deadline` has passed.
pub async fn wait_for_writer(
    instance: &InstanceHandle,
    reader: TransactionId,
    writer: TransactionId,
    deadline: Mono,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    if instance.borrow().transactions.opened_on_follower_by(reader).is_none() {
        return wait_for_resolution(instance, writer, deadline, interrupt).await;
    }
    let deadline = deadline.min(follower_deadline(&instance.borrow().env));
    let is_resolved = wait_for_outcome(instance, writer, deadline, interrupt).await;
    interrupt.check()?;
    if is_resolved { Ok(()) } else { Err(transaction_lost()) }
}
