//! Gates, which keep a large commit from deadlocking with small ones.
//!
//! A [large commit](super::large_commit) locks its tables on one replica set after another, and
//! waits on each for the prepared writers of these tables. A small transaction prepares on all its
//! replica sets at once. It could thus hold up the large one on B while it waits for it on A.
//!
//! Before it locks anything, the large commit therefore closes a *gate* on each replica set, at
//! which new prepares wait. It then admits the transactions that have already prepared on any of
//! them, and starts when none is left:
//!
//! ```text
//!   round   admitted   A reports   B reports
//!     1        -           -           S        S has prepared on B, and waits at the gate of A
//!     2        S           S           S        S prepares on A, and commits
//!     3        S           -           -
//!     4        -           -           -        the large commit prepares on A, and then on B
//! ```
//! Without concurrent commits, one round suffices. Transactions that have gates pass those of
//! others, because they all prepare in the same order.
//!
//! A small transaction can then wait for as long as the large commit takes. Its participant responds
//! with [`ResponseKind::PrepareDelayed`] from time to time, so that the coordinator can keep the
//! others from giving the transaction up as in doubt.
//!
//! Gates only delay prepares. The loss of one can bring back the deadlock, which a timeout ends, but
//! cannot affect isolation or atomicity.

use std::collections::BTreeSet;

use basalt_base::format::FormatVersion;
use basalt_base::{GroupId, SqlResult, TransactionId};
use basalt_runtime::Mono;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::transaction_lost;

use super::large_commit::LOCK_WAIT_MAX;
use crate::context::replicas::leader::gates::Gate;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::rpc::client::{call_shard, outcome_to_error};
use crate::services::wait;
use crate::transactions::txn::history::needs_several_entries;
use crate::transactions::txn::locks::lock_wait::LOCK_POLL_INTERVAL;
use crate::transactions::txn::locks::write_admission::has_large_in_doubt;
use crate::transactions::txn::message::{GATES_SINCE, OneRoundOffer};

/// Closes the gates of the transaction `id` on `writers`, and waits until no transaction that could
/// deadlock with it is prepared there. The gates open when the transaction ends.
///
/// # Errors
/// `40001` if a leader does not respond.
pub async fn close(
    instance: &InstanceHandle,
    id: TransactionId,
    writers: &[GroupId],
) -> SqlResult<()> {
    if !has_gates(instance.borrow().replicas.cluster_format()) {
        return Ok(());
    }
    let now = || instance.borrow().env.now.mono;
    let (mut admitted, mut since) = (BTreeSet::new(), now());
    loop {
        let blockers = set_on_all(instance, id, writers, Some(&admitted)).await?;
        // An admitted transaction could prepare after the report, so the last round admits none.
        if blockers.is_empty() && admitted.is_empty() {
            return Ok(());
        }
        basalt_runtime::sometimes!("transaction: a large commit admits a prepared one");
        if now() >= since + LOCK_WAIT_MAX {
            // A blocker may depend on an unreachable replica set, or wait at another gate.
            set_on_all(instance, id, writers, None).await?;
            wait::pause_for(instance, LOCK_WAIT_MAX).await;
            since = now();
        } else if blockers == admitted {
            wait::pause_for(instance, LOCK_POLL_INTERVAL).await;
        }
        admitted = blockers;
    }
}

fn has_gates(format: FormatVersion) -> bool {
    format >= GATES_SINCE
}

/// Sends [`ShardRequest::SetGate`] to all `writers`, and returns the transactions that they report.
async fn set_on_all(
    instance: &InstanceHandle,
    transaction: TransactionId,
    writers: &[GroupId],
    admitted: Option<&BTreeSet<TransactionId>>,
) -> SqlResult<BTreeSet<TransactionId>> {
    let deadline = instance.borrow().env.leader_wait_deadline();
    let set = |group: &GroupId| {
        let request = ShardRequest::SetGate { transaction, admitted: admitted.cloned() };
        call_shard(instance, *group, request, deadline)
    };
    let mut blockers = BTreeSet::new();
    for outcome in wait::join(writers.iter().map(set)).await {
        match outcome {
            RpcOutcome::Response(ResponseKind::Transactions(ids)) => blockers.extend(ids),
            other => return Err(outcome_to_error(other)),
        }
    }
    Ok(blockers)
}

/// The prepares of one transaction that were sent together.
pub struct PrepareRound<'a> {
    pub instance: &'a InstanceHandle,
    pub transaction: &'a Transaction,
    pub primary: GroupId,
    pub offer: Option<&'a OneRoundOffer>,
    /// The participants that have prepared before this round.
    pub prepared: &'a [GroupId],
    pub interrupt: &'a Interrupt,
}

/// Returns whether `vote` is no vote yet, because the participant waits for a large commit.
pub fn is_delayed((_, vote): &(GroupId, RpcOutcome)) -> bool {
    matches!(vote, RpcOutcome::Response(ResponseKind::PrepareDelayed))
}

fn is_yes(vote: &RpcOutcome) -> bool {
    matches!(vote, RpcOutcome::Response(ResponseKind::Prepared { .. } | ResponseKind::FinalVote(_)))
}

impl PrepareRound<'_> {
    /// Repeats the delayed prepares among `votes` until none is delayed, and returns the deadline of
    /// the last request. They fail if another participant has failed, or on an interrupt.
    pub async fn repeat_delayed(&self, votes: &mut [(GroupId, RpcOutcome)]) -> Mono {
        basalt_runtime::sometimes!("transaction: a prepare outwaits a large commit");
        let instance = self.instance;
        let mut deadline = instance.borrow().env.leader_wait_deadline();
        while votes.iter().any(is_delayed) {
            if let Err(error) = self.check(votes) {
                // No request is on its way to these participants, so they will never vote.
                for (_, vote) in votes.iter_mut().filter(|vote| is_delayed(vote)) {
                    *vote = RpcOutcome::Response(ResponseKind::Failed(error.clone()));
                }
                break;
            }
            deadline = instance.borrow().env.leader_wait_deadline();
            let all = votes.iter().map(|vote| (vote.0, is_delayed(vote)));
            let all = all.chain(self.prepared.iter().map(|group| (*group, false)));
            let requests = all.map(|(group, is_due)| self.send(group, is_due.then_some(deadline)));
            let outcomes = wait::join(requests).await;
            // A yes vote stands. Its keepalive can fail because the transaction has committed.
            for (vote, outcome) in votes.iter_mut().zip(outcomes) {
                if is_delayed(vote) {
                    vote.1 = outcome;
                }
            }
        }
        deadline
    }

    /// Fails if the transaction is interrupted, or cannot commit with `votes`.
    fn check(&self, votes: &[(GroupId, RpcOutcome)]) -> SqlResult<()> {
        match votes.iter().find(|vote| !is_delayed(vote) && !is_yes(&vote.1)) {
            Some((_, RpcOutcome::Response(ResponseKind::Failed(error)))) => Err(error.clone()),
            Some(_) => Err(transaction_lost()),
            None => self.interrupt.check(),
        }
    }

    /// Asks `group` for its vote until `deadline`. Without one, sends a keepalive.
    async fn send(&self, group: GroupId, deadline: Option<Mono>) -> RpcOutcome {
        let offer = deadline.and(self.offer).cloned();
        let deadline = deadline.unwrap_or_else(|| {
            let env = &self.instance.borrow().env;
            env.now.mono + env.config.times.in_doubt_timeout / 2
        });
        let (transaction, primary) = (self.transaction.progress(group), self.primary);
        let request = ShardRequest::Prepare { transaction, primary, offer };
        call_shard(self.instance, group, request, deadline).await
    }
}

impl State {
    /// Executes [`ShardRequest::SetGate`].
    pub fn set_gate(
        &mut self,
        id: TransactionId,
        admitted: Option<BTreeSet<TransactionId>>,
    ) -> ResponseKind {
        let tables = match needs_several_entries(self, id) {
            true => self.transactions.tables_of(id),
            false => BTreeSet::new(),
        };
        self.forget_ended_at_gates();
        let Some(leader) = self.replicas.current_leader_state_mut() else {
            return ResponseKind::NotLeader(None);
        };
        let gates = &mut leader.gates;
        match admitted {
            Some(admitted) => {
                let new = || Gate { earlier: gates.waiters.clone(), ..Gate::default() };
                let gate = gates.by_owner.entry(id).or_insert_with(new);
                (gate.tables, gate.admitted) = (tables, admitted);
            }
            None => drop(gates.by_owner.remove(&id)),
        }
        ResponseKind::Transactions(self.blockers_at_gate(id))
    }

    /// Returns the transactions that must end before `owner` may lock the tables of its gate.
    fn blockers_at_gate(&self, owner: TransactionId) -> Vec<TransactionId> {
        let gate = self.gate_of(owner).filter(|gate| !gate.tables.is_empty());
        let (Some(gate), Some(shard)) = (gate, &self.replicas.shard) else { return Vec::new() };
        let is_in_doubt = has_large_in_doubt(&self.replicas);
        let prepared = shard.ledger.prepared().filter(|(id, prepared)| {
            let writes = || prepared.writes.iter().any(|write| gate.tables.contains(&write.table));
            match prepared.intents.is_empty() {
                true => self.gate_of(*id).is_none() && writes(),
                false => self.gate_of(*id).is_none() || is_in_doubt,
            }
        });
        let earlier = gate.earlier.iter().copied().filter(|id| self.writes_behind(gate, *id));
        prepared.map(|(id, _)| id).chain(earlier).collect()
    }

    fn gate_of(&self, owner: TransactionId) -> Option<&Gate> {
        let gate = self.replicas.current_leader_state()?.gates.by_owner.get(&owner)?;
        self.transactions.writes_of(owner).map(|_| gate)
    }

    /// Returns whether the transaction `id` has no gate itself, and has written to the tables of
    /// `gate`.
    fn writes_behind(&self, gate: &Gate, id: TransactionId) -> bool {
        let mut written = self.transactions.writes_of(id).into_iter().flat_map(|of| of.tables());
        self.gate_of(id).is_none() && written.any(|table| gate.tables.contains(&table.id))
    }

    /// Returns whether the gate of another transaction keeps the transaction `id` from preparing.
    pub(super) fn is_at_gate(&self, id: TransactionId) -> bool {
        let Some(leader) = self.replicas.current_leader_state() else { return false };
        let mut gates = leader.gates.by_owner.keys().filter_map(|owner| self.gate_of(*owner));
        gates.any(|gate| {
            self.writes_behind(gate, id)
                && !gate.admitted.contains(&id)
                && !gate.earlier.contains(&id)
        })
    }

    /// Returns whether the prepare of the transaction `id` waits for a large commit that cannot be
    /// waiting for it in turn, and if so records it as a waiter.
    pub(super) fn queue_behind_large_commit(&mut self, id: TransactionId) -> bool {
        let is_waiting = {
            let mut written =
                self.transactions.writes_of(id).into_iter().flat_map(|of| of.tables());
            let mut prepared = self.replicas.shard.iter().flat_map(|shard| shard.ledger.prepared());
            has_gates(self.replicas.cluster_format())
                && (self.is_at_gate(id) || written.any(|of| self.replicas.is_table_locked(of.id)))
                && prepared.all(|(of, part)| part.intents.is_empty() || self.gate_of(of).is_some())
                && !has_large_in_doubt(&self.replicas)
        };
        let leader = self.replicas.current_leader_state_mut().filter(|_| is_waiting);
        if leader.is_some_and(|leader| leader.gates.waiters.insert(id)) {
            self.forget_ended_at_gates();
        }
        is_waiting
    }

    fn forget_ended_at_gates(&mut self) {
        let is_open = |id: &TransactionId| self.transactions.writes_of(*id).is_some();
        if let Some(leader) = self.replicas.current_leader_state_mut() {
            leader.gates.by_owner.retain(|id, _| is_open(id));
            leader.gates.waiters.retain(is_open);
        }
    }
}
