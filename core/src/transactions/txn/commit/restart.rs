//! The start of a transaction's [replay](basalt_session::replay).
//!
//! The client of a transaction that has locked rows may already act on them, as the worker of a
//! queue does. No other transaction may get these rows before the replay has, so the locks are never
//! released in between, not even by a commit that conflicts:
//!
//! ```text
//!   session                      leader
//!   Commit 7 ──────────────────► conflict: 7 can never commit, but keeps its locks
//!   Restart 7 as 7′ ───────────► opens 7′ with the locks and the reservation of 7
//!   End 7, abort ──────────────► discards the prepared writes of 7, if any
//!   statements of 7′ ──────────►
//! ```
//!
//! The replay has an [ID of its own](TransactionId::successor), so no delayed message of the failed
//! attempt affects it. A leader that misses the restart only costs it the locks on that leader.

use std::rc::Rc;
use std::time::Duration;

use basalt_base::format::FormatVersion;
use basalt_base::{GroupId, TransactionId, TransactionProgress};
use basalt_session::{Interrupt, Restart, Transaction};

use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::ShardRequest;
use crate::services::rpc::client::call_shard;
use crate::services::wait::{self, unless_interrupted};

/// The time in which a leader must confirm a restart. One that is slower has probably failed, and
/// lost the locks in any case.
const RESTART_TIMEOUT: Duration = Duration::from_millis(500);

/// Rolls back `failed`, and returns the transaction in which it is replayed. That has the same start
/// time, and no statements.
pub async fn restart(
    instance: &InstanceHandle,
    failed: &Transaction,
    restart: Restart,
    interrupt: &Interrupt,
) -> Rc<Transaction> {
    let has_format = instance.borrow().replicas.cluster_format() >= FormatVersion(5);
    let keeps_locks = restart == Restart::KeepingLocks && has_format;
    let next = failed.successor(keeps_locks);
    instance.borrow_mut().transactions.begin_as(next.id());
    if keeps_locks {
        basalt_runtime::sometimes!("replay: a transaction keeps its row locks");
        // A failed statement may have left state here without making this a participant.
        let own = instance.borrow().replicas.own_group();
        restart_here(&mut instance.borrow_mut(), failed.id(), next.progress(own));
        let restart = |group| restart_on(instance, group, failed.id(), next.progress(group));
        unless_interrupted(interrupt, wait::join(failed.involved().into_iter().map(restart))).await;
    }
    super::roll_back(instance, failed);
    instance.borrow().prepare_transaction(&next);
    Rc::new(next)
}

/// Restarts the transaction `failed` on the leader of `group`, unless that is this instance.
async fn restart_on(
    instance: &InstanceHandle,
    group: GroupId,
    failed: TransactionId,
    successor: TransactionProgress,
) {
    if !instance.borrow().serves_group(group) {
        let deadline = instance.borrow().env.now.mono + RESTART_TIMEOUT;
        call_shard(instance, group, ShardRequest::Restart { failed, successor }, deadline).await;
    }
}

/// Passes the locks of the transaction `failed` to its `successor`, if it is open on this leader.
pub fn restart_here(state: &mut State, failed: TransactionId, successor: TransactionProgress) {
    if let Some(shard) = &mut state.replicas.shard {
        state.transactions.restart(shard, failed, successor, state.env.now.mono);
    }
}
