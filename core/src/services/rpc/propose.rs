//! Proposals to the ring on behalf of a statement.

use std::cell::Cell;

use basalt_base::{GroupId, LogIndex, SqlResult, SqlState};
use basalt_cluster::RingEntry;
use basalt_runtime::Mono;
use basalt_session::Interrupt;

use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::{check_ring_change_size, no_leader, outcome_unknown, starting};
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::client;
use crate::services::wait::{self, unless_interrupted};

/// Proposes `entry` to the ring, waits until this instance has applied it, and returns its log
/// index. `deadline` limits the wait for the ring leader.
///
/// # Errors
/// SQLSTATE `08007` if the entry may have been committed, including when the statement is
/// interrupted after the proposal was sent. After any other error the entry had no effect.
pub async fn propose(
    instance: &InstanceHandle,
    interrupt: &Interrupt,
    entry: &RingEntry,
    deadline: Mono,
) -> SqlResult<LogIndex> {
    interrupt.check()?;
    let entry = entry.encode();
    check_ring_change_size(&entry)?;
    let request = RequestKind::Ring { entry };
    let sent = Cell::new(false);
    let proposed = async {
        match client::call_leader_tracking(
            instance,
            GroupId::RING,
            request,
            deadline.into(),
            Some(&sent),
        )
        .await
        {
            RpcOutcome::Response(ResponseKind::Applied { index }) => {
                let reached = {
                    let state = &mut *instance.borrow_mut();
                    let Some(ring) = &mut state.replicas.ring else { return Err(starting()) };
                    ring.wait_applied(&state.env.spawner, index)
                };
                reached.await.map(|()| index).ok_or_else(outcome_unknown)
            }
            RpcOutcome::Response(ResponseKind::Failed(error)) => Err(error),
            RpcOutcome::NotExecuted => Err(no_leader(GroupId::RING)),
            _ => Err(outcome_unknown()),
        }
    };
    // Bound the wait, because a partitioned instance may never get the response or apply the entry.
    let timer = instance.borrow_mut().env.deadline(deadline);
    let proposed = wait::with_timeout(unless_interrupted(interrupt, proposed), timer).await;
    if let Some(ring) = &mut instance.borrow_mut().replicas.ring {
        ring.remove_abandoned_waiters();
    }
    match proposed {
        Some(result) => result,
        None if sent.get() => Err(outcome_unknown()),
        None => Err(interrupt.check().err().unwrap_or_else(|| no_leader(GroupId::RING))),
    }
}

/// Proposes `entry`, which is harmless to apply twice, until its outcome is known. Otherwise like
/// [`propose`].
///
/// # Errors
/// `57P03` if the outcome is still unknown at `deadline`, or the reason why the entry was rejected.
pub async fn propose_repeatedly(
    instance: &InstanceHandle,
    interrupt: &Interrupt,
    entry: &RingEntry,
    deadline: Mono,
) -> SqlResult<LogIndex> {
    loop {
        let error = match propose(instance, interrupt, entry, deadline).await {
            Ok(index) => return Ok(index),
            Err(error) => error,
        };
        interrupt.check()?;
        if error.state != SqlState::TransactionResolutionUnknown {
            return Err(error);
        }
        if instance.borrow().env.now.mono >= deadline {
            return Err(no_leader(GroupId::RING));
        }
    }
}
