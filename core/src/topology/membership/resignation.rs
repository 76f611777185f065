//! The planned transfer of a replica set's leadership, which spares the open transactions.
//!
//! A transaction's state exists only on its leader, so a transfer would abort it. The leader
//! therefore [drains](crate::context::replicas::leader::drain) first: new transactions wait at a
//! gate while the open ones finish, and then start on the successor.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{InstanceId, Term};
use basalt_runtime::Mono;
use basalt_shard::transactions::AlsoAffected;

use crate::context::replicas::leader::drain::{Drain, DrainConditions};
use crate::context::state::{InstanceHandle, State};
use crate::services::wait;
use crate::transactions::txn::locks::migration_gate::admit_lock_holders;

/// How long a transfer that the governor or an operator has requested waits for open transactions.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest that new transactions wait for the open ones at a time.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The interval between checks for open transactions, unless long ones keep the gate open.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Starts to transfer the leadership of the local replica set to `to`, unless a transfer is in
/// progress or [cannot be made](may_transfer_to) now.
pub fn start_transfer(instance: &InstanceHandle, state: &mut State, to: InstanceId) {
    let Ok(term) = state.replicas.leading_term() else { return };
    if !may_transfer_to(state, to) {
        return;
    }
    if let Some(leader) = state.replicas.leader_state_in(term)
        && leader.resignation.is_none()
    {
        leader.resignation = Some(Drain::default());
        state.env.spawner.spawn(transfer(instance.clone(), term, to));
    }
}

async fn transfer(instance: InstanceHandle, term: Term, to: InstanceId) {
    let is_ready = |state: &State| may_transfer_to(state, to);
    drain_transactions(&instance, term, TRANSFER_TIMEOUT, is_ready).await;
    let election_timeout = {
        let state = &mut *instance.borrow_mut();
        if state.replicas.leading_term().is_ok_and(|current| current == term)
            && may_transfer_to(state, to)
            && let Some(shard) = &mut state.replicas.shard
        {
            shard.group.transfer_leader(to);
        }
        state.env.config.times.group.election_timeout()
    };
    wait::pause_for(&instance, election_timeout).await;
    // The term continues only if the transfer has failed.
    if let Some(leader) = instance.borrow_mut().replicas.leader_state_in(term) {
        leader.resignation = None;
    }
}

/// Returns whether `to` can take over, and no long-running work would be lost. A transfer that
/// fails costs the leader its term. A leader that is being expelled does not wait for long work.
fn may_transfer_to(state: &State, to: InstanceId) -> bool {
    let ring = state.replicas.ring.as_ref();
    let own = ring.and_then(|ring| ring.state.instances.get(&state.env.instance_id()));
    let has_long_work = state.transactions.has_large_writer(state.env.now.mono)
        || state.env.scheduler.exclusive_locks() > 0
        || state.replicas.has_large_commit()
        || state.transactions.has_schema_locks();
    let mut candidates =
        state.replicas.shard.iter().flat_map(|own| own.group.transfer_candidates());
    candidates.any(|candidate| candidate.id == to)
        && !(has_long_work && own.is_some_and(|own| own.is_member()))
}

/// Waits for a moment at which the leader of `term` has no open transaction and `is_ready` holds,
/// or for the end of the term. After `timeout`, only short transactions are awaited, and only
/// briefly.
///
/// New transactions then wait for one more election timeout, in which the caller should end the
/// term.
pub async fn drain_transactions(
    instance: &InstanceHandle,
    term: Term,
    timeout: Duration,
    is_ready: impl Fn(&State) -> bool,
) {
    let deadline = instance.borrow().env.now.mono + timeout + PAUSE_MAX;
    let draining = async {
        loop {
            let pause = {
                let state = &mut *instance.borrow_mut();
                let conditions = DrainConditions {
                    now: state.env.now.mono,
                    // A timeout of zero would abort even the shortest transactions.
                    timeout: timeout.max(POLL_INTERVAL),
                    pause_max: PAUSE_MAX,
                    is_caught_up: is_ready(state),
                };
                update(state, term, conditions, deadline)
            };
            let Some(pause) = pause else { return };
            wait::pause_for(instance, pause).await;
        }
    };
    wait::with_background(draining, admit_lock_holders(instance, term)).await;
}

/// Updates the drain of `term`. Returns the time until the next update, or `None` if it has ended.
fn update(
    state: &mut State,
    term: Term,
    conditions: DrainConditions,
    deadline: Mono,
) -> Option<Duration> {
    let State { replicas, transactions, env, .. } = state;
    let users =
        transactions.users_of(replicas.shard.as_ref()?, &BTreeSet::new(), AlsoAffected::All);
    let drain = replicas.leader_state_in(term)?.resignation.get_or_insert_default();
    drain.update(users, conditions, |id| transactions.is_active(id));
    if conditions.is_caught_up && drain.blockers().is_empty() || conditions.now >= deadline {
        if conditions.is_caught_up {
            *drain = Drain::closed(conditions.now, env.config.times.group.election_timeout());
        }
        return None;
    }
    Some(if drain.has_long_blockers() { wait::RETRY_DELAY } else { POLL_INTERVAL })
}
