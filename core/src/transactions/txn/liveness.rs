//! Liveness probes, which ask the instance of a session whether it still has a transaction open.
//!
//! A leader holds locks and a snapshot for the sessions of other instances. The message that ends a
//! transaction can be lost, and its instance can crash, so the leader probes idle transactions. It
//! aborts one after two unanswered probes, or after one if the transaction blocks others or its
//! instance is not online. The latter alone is no reason, because an instance already accepts
//! clients while it catches up with its replica set.

use std::time::Duration;

use basalt_base::{GroupId, InstanceId, SqlError, SqlState, TransactionId};
use basalt_runtime::Mono;

use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::client::call_instance;

/// The timeout for a session's instance to confirm that an idle transaction is still open.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Probes, as part of housekeeping, the idle transactions of other instances' sessions.
pub fn advance(instance: &InstanceHandle) {
    let (idle, spawner) = {
        let state = &mut *instance.borrow_mut();
        let (own_id, now) = (state.env.instance_id(), state.env.now.mono);
        let is_suspect = |id| is_suspect(&state.replicas, id);
        (state.transactions.due_for_probe(own_id, now, is_suspect), state.env.spawner.clone())
    };
    for transaction in idle {
        spawner.spawn(abort_if_abandoned(instance.clone(), transaction));
    }
}

/// Returns whether the instance `id` may have failed, because the ring does not list it as online.
fn is_suspect(replicas: &Replicas, id: InstanceId) -> bool {
    let instance = replicas.ring.as_ref().and_then(|ring| ring.state.instances.get(&id));
    !instance.is_some_and(|instance| instance.is_online())
}

async fn abort_if_abandoned(instance: InstanceHandle, transaction: TransactionId) {
    let deadline = instance.borrow().env.now.mono + PROBE_TIMEOUT;
    let is_open = probe(&instance, transaction, deadline).await;
    let State { transactions, replicas, .. } = &mut *instance.borrow_mut();
    match is_open {
        Some(true) => transactions.confirm_alive(transaction),
        Some(false) => {
            basalt_runtime::sometimes!("transaction: end notification was lost");
            transactions.close(transaction);
        }
        None if transactions.is_blocking(transaction) => {
            basalt_runtime::sometimes!(
                "transaction: blocker aborted as its instance is unresponsive"
            );
            transactions.close(transaction);
        }
        None => {
            if is_suspect(replicas, transaction.instance)
                || transactions.record_failed_probe(transaction)
            {
                basalt_runtime::sometimes!("transaction: abandoned by its instance");
                transactions.close(transaction);
            }
        }
    }
}

/// Returns whether the session that has begun the transaction or slot lease `id` still has it open,
/// or `None` if its instance does not respond by `deadline`.
pub async fn probe(instance: &InstanceHandle, id: TransactionId, deadline: Mono) -> Option<bool> {
    if id.instance == instance.borrow().env.instance_id() {
        return Some(is_open(&instance.borrow(), id));
    }
    loop {
        let request = RequestKind::IsOpen { transaction: id };
        match call_instance(instance, id.instance, GroupId::RING, request, deadline).await {
            RpcOutcome::Response(ResponseKind::Done) => return Some(true),
            RpcOutcome::Response(ResponseKind::Failed(_)) => return Some(false),
            // A request ends early if it was addressed to the instance's previous process.
            RpcOutcome::Unknown if instance.borrow().env.now.mono < deadline => {}
            _ => return None,
        }
    }
}

/// Responds to a [`probe`] with `Done` if `id` is still open, and with an error otherwise.
pub fn handle_probe(state: &State, id: TransactionId) -> ResponseKind {
    if is_open(state, id) {
        return ResponseKind::Done;
    }
    let message = "the transaction has ended";
    ResponseKind::Failed(SqlError::new(SqlState::NoActiveSqlTransaction, message))
}

fn is_open(state: &State, id: TransactionId) -> bool {
    state.transactions.is_open(id) || state.feed.is_lease_held(id)
}
