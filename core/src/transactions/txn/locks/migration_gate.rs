//! The waits that an outbound migration or a leadership transfer imposes on statements: the
//! [gate](crate::context::replicas::leader::drain) for new transactions, and the
//! [throttle](crate::context::replicas::leader::throttle) for writers.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use basalt_base::{InstanceId, LogIndex, SqlResult, Term, TransactionId};
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::row_locks::RowWait;

use super::deadlocks;
use super::write_admission::WriteAdmission;
use crate::context::replicas::handovers::is_handing_over;
use crate::context::replicas::leader::drain::Drain;
use crate::context::state::{InstanceHandle, State};
use crate::services::wait;

/// The interval at which lock waits are collected while the gate is closed.
const LOCK_WAITS_INTERVAL: Duration = Duration::from_millis(3);
/// The longest that a global snapshot waits for a handover to finish.
const PIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The node that stands for all handovers in the waits-for graph. No transaction waits for it, so
/// it is never part of a deadlock.
const HANDOVERS: TransactionId = TransactionId { instance: InstanceId(0), number: 0 };

impl WriteAdmission<'_> {
    /// Returns the drain of a leadership transfer or an outbound migration, if its gate is closed.
    #[inline]
    fn closed_drain(&self) -> Option<&Drain> {
        let leader = self.replicas.current_leader_state()?;
        let is_active = |id| self.transactions.is_active(id);
        let is_closed = |drain: &&Drain| drain.is_closed(self.env.now.mono, is_active);
        let migration = || leader.migration.outbound.as_ref().map(|outbound| &outbound.drain);
        leader.resignation.as_ref().filter(is_closed).or_else(|| migration().filter(is_closed))
    }

    /// Returns whether the transaction `id` must wait, and will then start on the next leader.
    #[inline]
    pub fn holds_for_successor(&self, id: TransactionId) -> bool {
        self.replicas.current_leader_state().is_some_and(|leader| leader.resignation.is_some())
            && self.holds_back(id)
    }

    /// Returns whether new transactions and long statements must wait for a handover.
    pub fn is_draining(&self) -> bool {
        self.closed_drain().is_some()
    }

    /// Returns whether the transaction `id` must wait before it pins the buckets.
    #[inline(always)]
    pub fn holds_back_pin(&self, id: TransactionId) -> bool {
        self.closed_drain().is_some_and(|drain| !drain.admits(id))
    }

    /// Returns whether the transaction `id` must wait before it starts to use this replica set.
    #[inline(always)]
    pub fn holds_back(&self, id: TransactionId) -> bool {
        self.holds_back_pin(id) && !self.transactions.contains(id)
    }

    /// Returns whether writes must wait so that a migration can catch up.
    pub fn is_throttled(&self) -> bool {
        self.replicas
            .outbound_migration()
            .is_some_and(|out| out.throttle.delays_writes(self.env.now.mono))
    }

    /// Returns the edges of the waits-for graph from a handover whose gate is closed.
    pub fn handover_wait(&self) -> Option<RowWait> {
        let blockers = self.closed_drain()?.blockers().to_vec();
        Some(RowWait { transaction: HANDOVERS, number: 0, blockers })
    }
}

/// Waits until the gate is open, which takes a limited time, or until `interrupt` is raised.
pub async fn wait_for_gate(instance: &InstanceHandle, interrupt: &Interrupt) {
    let opened =
        wait::while_blocked(instance, Mono::NEVER, |state| state.admission().is_draining());
    wait::unless_interrupted(interrupt, opened).await;
}

/// Waits while a leadership transfer holds back the transaction `id`, or until `interrupt` is
/// raised.
pub async fn wait_for_successor(
    instance: &InstanceHandle,
    id: TransactionId,
    interrupt: &Interrupt,
) {
    let is_held = move |state: &State| state.admission().holds_for_successor(id);
    wait::unless_interrupted(interrupt, wait::while_blocked(instance, Mono::NEVER, is_held)).await;
}

/// Keeps letting those transactions pass the gate that a handover on any replica set waits for,
/// directly or through locks. They would otherwise keep each other waiting until the gate opens.
pub async fn admit_lock_holders(instance: &InstanceHandle, term: Term) -> Infallible {
    loop {
        wait::pause_for(instance, LOCK_WAITS_INTERVAL).await;
        if !instance.borrow().admission().is_draining() {
            continue;
        }
        let graph = deadlocks::collect_graph(instance).await;
        let (mut awaited, mut unvisited) = (BTreeSet::new(), vec![HANDOVERS]);
        while let Some(waiter) = unvisited.pop() {
            let blockers = graph.get(&waiter).into_iter().flatten().copied();
            unvisited.extend(blockers.filter(|blocker| awaited.insert(*blocker)));
        }
        if let Some(leader) = instance.borrow_mut().replicas.leader_state_in(term) {
            let migration = leader.migration.outbound.as_mut().map(|outbound| &mut outbound.drain);
            for drain in migration.into_iter().chain(&mut leader.resignation) {
                drain.admit(awaited.clone());
            }
        }
    }
}

/// Waits, with a timeout, for a handover that is imminent or in progress, and then makes later ones
/// wait for the transaction `id`. Returns a ring index that lists all copies of the global tables
/// that this replica set has made.
///
/// # Errors
/// The error of `interrupt`.
pub async fn pin_buckets(
    instance: &InstanceHandle,
    id: TransactionId,
    interrupt: &Interrupt,
) -> SqlResult<LogIndex> {
    let deadline = instance.borrow().env.now.mono + PIN_TIMEOUT;
    let must_wait = move |state: &State| {
        state.admission().holds_back_pin(id) || is_handing_over(&state.replicas)
    };
    wait::unless_interrupted(interrupt, wait::while_blocked(instance, deadline, must_wait)).await;
    interrupt.check()?;
    let state = &mut *instance.borrow_mut();
    state.transactions.pin_buckets(id, state.env.now.mono);
    Ok(state.replicas.shard.as_ref().map_or(LogIndex(0), |shard| shard.ledger.copied_at()))
}
