//! The start of a transaction's [replay](basalt_session::replay).
//!
//! The client of a transaction that has locked rows may already act on them, as the worker of a
//! queue does. Where possible, the transaction therefore keeps its ID and its row locks, and its
//! leaders discard only its reads and writes. Otherwise it is rolled back, and a new one takes its
//! place.

use std::rc::Rc;
use std::time::Duration;

use basalt_base::format::FormatVersion;
use basalt_base::{GroupId, TransactionProgress};
use basalt_session::{Interrupt, Restart, Transaction};

use crate::message::{ResponseKind, ShardRequest};
use crate::rpc::client::call_shard;
use crate::state::{InstanceHandle, State};
use crate::transport::pending_requests::RpcOutcome;
use crate::wait::{self, unless_interrupted};

/// The time in which a leader must confirm a restart. One that is slower has probably failed, and
/// lost the locks in any case.
const RESTART_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the transaction in which `failed` is replayed. It has the same start time, and no
/// statements.
pub async fn restart(
    instance: &InstanceHandle,
    failed: &Transaction,
    restart: Restart,
    interrupt: &Interrupt,
) -> Rc<Transaction> {
    let has_format = instance.borrow().replicas.cluster_format() >= FormatVersion(5);
    if restart == Restart::KeepingLocks && has_format && failed.has_only_leader_state() {
        let next = failed.restarted();
        let confirmations = wait::join(
            failed
                .involved()
                .into_iter()
                .map(|group| restart_on(instance, group, next.progress(group))),
        );
        let confirmed = unless_interrupted(interrupt, confirmations).await;
        if confirmed.is_some_and(|all| all.into_iter().all(|is_confirmed| is_confirmed)) {
            basalt_runtime::sometimes!("replay: a transaction keeps its row locks");
            let state = &mut *instance.borrow_mut();
            // A failed statement may have left state here without making this a participant.
            let own = state.replicas.own_group();
            restart_here(state, next.progress(own));
            state.prepare_transaction(&next);
            return Rc::new(next);
        }
    }
    if restart != Restart::AfterCommit {
        super::roll_back(instance, failed);
    }
    instance.borrow_mut().begin_transaction_at(failed.began())
}

/// Restarts a transaction on the leader of `group`, and returns whether that is confirmed.
async fn restart_on(
    instance: &InstanceHandle,
    group: GroupId,
    transaction: TransactionProgress,
) -> bool {
    if instance.borrow().serves_group(group) {
        restart_here(&mut instance.borrow_mut(), transaction);
        return true;
    }
    let deadline = instance.borrow().env.now.mono + RESTART_TIMEOUT;
    let outcome =
        call_shard(instance, group, ShardRequest::Restart { transaction }, deadline).await;
    matches!(outcome, RpcOutcome::Response(ResponseKind::Done))
}

/// Restarts the transaction of `progress` on this leader, if it is open here.
pub fn restart_here(state: &mut State, progress: TransactionProgress) {
    if let Some(shard) = &mut state.replicas.shard {
        state.transactions.restart(shard, progress, state.env.now.mono);
    }
}
