//! The advisory lock functions (`pg_advisory_lock` and related). A statement on any instance
//! executes them on the instance that hosts its session.

use basalt_base::{GroupId, SqlError, SqlResult, SqlState};
use basalt_types::Datum;
use basalt_types::lock_tag::{AdvisoryKey, AdvisoryLock};

use super::message::{AdvisoryRequest, LockCall, LockScope};
use crate::rpc::client;
use crate::rpc::message::{RequestKind, ResponseKind, WaitingSession};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::InstanceHandle;

/// Executes `call` for the session `waiter`. Returns whether it acquired or released the lock.
///
/// # Errors
/// SQLSTATE `40P01` (deadlock), `55P03` (lock timeout), `53200` (too many locks), or `08006` if the
/// session's instance does not respond.
pub async fn execute(
    instance: &InstanceHandle,
    call: LockCall,
    waiter: WaitingSession,
) -> SqlResult<bool> {
    let WaitingSession { pid, timeout_ms } = waiter;
    match call_home_instance(instance, pid, AdvisoryRequest::Call { pid, call, timeout_ms }).await {
        RpcOutcome::Response(ResponseKind::Locked(succeeded)) => Ok(succeeded),
        RpcOutcome::Response(ResponseKind::Failed(error)) => Err(error),
        _ => {
            let message = "the session's instance is not responding";
            Err(SqlError::new(SqlState::ConnectionFailure, message))
        }
    }
}

/// Undoes one acquisition of `lock` by a statement of the session `pid` that will be retried.
/// Returns whether the session's instance has confirmed it.
pub async fn undo_acquire(
    instance: &InstanceHandle,
    pid: i32,
    lock: AdvisoryLock,
    scope: LockScope,
) -> bool {
    let request = AdvisoryRequest::UndoAcquire { pid, lock, scope };
    matches!(
        call_home_instance(instance, pid, request).await,
        RpcOutcome::Response(ResponseKind::Done)
    )
}

async fn call_home_instance(
    instance: &InstanceHandle,
    pid: i32,
    request: AdvisoryRequest,
) -> RpcOutcome {
    let (home, own, handler, deadline) = {
        let state = instance.borrow();
        let home = state.home_instance(pid.cast_unsigned());
        (home, state.instance_id(), state.handler, state.leader_wait_deadline())
    };
    let request = RequestKind::Advisory(request);
    match home {
        Some(home) if home == own => RpcOutcome::Response(handler(instance, request).await),
        Some(home) => client::call_instance(instance, home, GroupId::RING, request, deadline).await,
        None => RpcOutcome::NotExecuted,
    }
}

/// Parses a function name and arguments into an advisory lock call. Returns `None` for any other
/// function.
pub fn parse_lock_call(name: &str, args: &[Datum]) -> Option<LockCall> {
    let name = name.strip_prefix("pg_")?;
    let (waits, name) = match name.strip_prefix("try_") {
        Some(name) => (false, name),
        None => (true, name),
    };
    let name = name.strip_prefix("advisory_")?;
    let key = match args {
        [Datum::Int8(number)] => AdvisoryKey::from_bigint(*number),
        [Datum::Int4(first), Datum::Int4(second)] => AdvisoryKey::from_pair(*first, *second),
        _ => return (name == "unlock_all").then_some(LockCall::ReleaseAll),
    };
    let (name, is_shared) = match name.strip_suffix("_shared") {
        Some(name) => (name, true),
        None => (name, false),
    };
    let lock = AdvisoryLock { key, is_shared };
    match name {
        "unlock" => Some(LockCall::Release(lock)),
        "lock" => Some(LockCall::Acquire { lock, scope: LockScope::Session, waits }),
        "xact_lock" => Some(LockCall::Acquire { lock, scope: LockScope::Transaction, waits }),
        _ => None,
    }
}

/// Returns the SQL value of an advisory lock function: `void` (an empty string) for a blocking
/// acquisition or `pg_advisory_unlock_all`, and otherwise `result`, which is whether the call
/// succeeded.
pub fn lock_call_result(call: LockCall, result: bool) -> Datum {
    match call {
        LockCall::Acquire { waits: true, .. } | LockCall::ReleaseAll => Datum::text(""),
        _ => Datum::Bool(result),
    }
}
