//! The pause of a leader's commits during a strict [global
//! snapshot](crate::transactions::txn::snapshots::global_snapshot).
//!
//! Freezes are paced, so that readers pay for them: after one that has delayed a writer, the next
//! waits [`PAUSES_PER_FREEZE`] times as long. The readers that arrive meanwhile
//! [share](crate::transactions::txn::snapshots::shared_snapshot) it.

use std::time::Duration;

use basalt_base::{SqlResult, TransactionId};
use basalt_runtime::Mono;
use basalt_shard::transactions::transaction_lost;

use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::replicas::leader::Freeze;
use crate::context::state::{InstanceHandle, State};
use crate::services::wait;
use crate::transactions::txn::message::SnapshotCoverage;

/// The maximum duration of a freeze, and of the pause after it.
pub const FREEZE_MAX: Duration = Duration::from_millis(500);
/// The ratio of the pause after a freeze to its duration, if it has delayed a writer.
const PAUSES_PER_FREEZE: u32 = 15;

/// Waits until the freezes in progress and the pause after them are over. That time differs between
/// replica sets, so a reader waits for all of them before it freezes any.
pub async fn wait_for_turn(instance: &InstanceHandle) {
    let deadline = instance.borrow().env.now.mono + FREEZE_MAX;
    wait::while_blocked(instance, deadline, |state| state.admission().has_freeze()).await;
    let not_before =
        instance.borrow().replicas.current_leader_state().map(|leader| leader.freezes.not_before);
    sleep_until(instance, not_before.unwrap_or_default()).await;
}

/// Waits until `time`, unless that has passed.
pub async fn sleep_until(instance: &InstanceHandle, time: Mono) {
    if instance.borrow().env.now.mono < time {
        let sleep = instance.borrow_mut().env.sleep_until(time);
        sleep.await;
    }
}

/// Blocks commits to the tables of `coverage` until the thaw or [`FREEZE_MAX`].
/// Returns once this replica set has decided the transactions that it has prepared as their primary
/// participant. Returns early if leadership is lost or the freeze expires, and the thaw then fails.
pub async fn begin(
    instance: &InstanceHandle,
    transaction: TransactionId,
    coverage: SnapshotCoverage,
) {
    let now = instance.borrow().env.now.mono;
    let until = now + FREEZE_MAX;
    let undecided = {
        let state = &mut *instance.borrow_mut();
        let (mut undecided, mut in_doubt) = (Vec::new(), Vec::new());
        for (id, prepared) in state.replicas.shard.iter().flat_map(|shard| shard.ledger.prepared())
        {
            match prepared.decider_in(&coverage.omitted) {
                _ if prepared.primary != state.replicas.own_group() => {}
                None => undecided.push(id),
                Some(_) => in_doubt.push(id),
            }
        }
        let Some(leader) = state.replicas.current_leader_state_mut() else { return };
        // Writers wait from the first of overlapping freezes to the last.
        let (mut since, mut has_delayed_writer) = (now, false);
        for other in leader.freezes.by_transaction.values().filter(|other| other.until > now) {
            since = since.min(other.since);
            has_delayed_writer |= other.has_delayed_writer;
        }
        let freeze = Freeze { coverage, since, until, has_delayed_writer, in_doubt };
        leader.freezes.by_transaction.insert(transaction, freeze);
        undecided
    };
    if !undecided.is_empty() {
        basalt_runtime::sometimes!("statement: global snapshot waits for a commit decision");
        let is_draining =
            move |state: &State| undecided.iter().any(|id| state.replicas.has_prepared(*id));
        wait::while_blocked(instance, until, is_draining).await;
    }
}

/// Records that a writer is waiting, for which any freeze may be the reason.
pub fn note_delayed_writer(replicas: &mut Replicas) {
    let Some(leader) = replicas.current_leader_state_mut() else { return };
    for freeze in leader.freezes.by_transaction.values_mut() {
        freeze.has_delayed_writer = true;
    }
}

/// Ends the freeze of `transaction`.
///
/// # Errors
/// `40001` if the freeze has already expired or leadership has changed, so that writes may have
/// committed during it.
pub fn thaw(env: &Env, replicas: &mut Replicas, transaction: TransactionId) -> SqlResult<()> {
    let now = env.now.mono;
    let freezes = &mut replicas.current_leader_state_mut().ok_or_else(transaction_lost)?.freezes;
    let freeze = freezes.by_transaction.remove(&transaction).ok_or_else(transaction_lost)?;
    freezes.by_transaction.retain(|_, freeze| freeze.until > now);
    let pauses = if freeze.has_delayed_writer { PAUSES_PER_FREEZE } else { 1 };
    let pause = FREEZE_MAX.min(pauses * freeze.until.min(now).since(freeze.since));
    freezes.not_before = freezes.not_before.max(now + pause);
    let has_held =
        freeze.until > now && !freeze.in_doubt.iter().any(|id| replicas.has_committed(*id));
    if has_held { Ok(()) } else { Err(transaction_lost()) }
}
