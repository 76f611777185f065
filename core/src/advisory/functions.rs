//! The advisory lock functions (`pg_advisory_lock` and related), implemented as async calls.
//!
//! A call suspends the statement, which is restarted once the result is cached. A later attempt may
//! see different rows and make different calls:
//!
//! ```text
//!   SELECT id FROM job WHERE NOT done AND pg_try_advisory_xact_lock(id) LIMIT 1
//!   attempt 1   job 5                   locks 5; meanwhile another session finishes job 5
//!   attempt 2   job 6                   locks 6
//!   attempt 3   job 6, already locked   returns it; the surplus lock on 5 is released
//! ```

use std::cell::RefCell;
use std::collections::BTreeMap;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState};
use basalt_session::Interrupt;
use basalt_types::Datum;
use basalt_types::lock_tag::{AdvisoryKey, AdvisoryLock};

use super::message::{AdvisoryRequest, LockCall, LockScope};
use crate::rpc::client;
use crate::rpc::message::{RequestKind, ResponseKind, WaitingSession};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::InstanceHandle;
use crate::wait::unless_interrupted;

/// The cached results of a statement's advisory lock calls, across all of its attempts.
#[derive(Debug, Default)]
pub struct AdvisoryCalls(RefCell<BTreeMap<LockCall, CallResults>>);

/// The results of the calls of one function with the same arguments, in call order.
#[derive(Debug, Default)]
struct CallResults {
    results: Vec<bool>,
    /// The number of cached results that the statement's current attempt has reused, which is also
    /// the index of the next one.
    consumed: usize,
}

impl AdvisoryCalls {
    pub fn begin_attempt(&self) {
        self.0.borrow_mut().values_mut().for_each(|calls| calls.consumed = 0);
    }

    /// Returns the cached result for the next occurrence of `call` in this attempt, or `None` if it
    /// must be executed first.
    pub fn cached_result(&self, call: LockCall) -> Option<bool> {
        let calls = &mut *self.0.borrow_mut();
        let calls = calls.get_mut(&call)?;
        let result = calls.results.get(calls.consumed).copied()?;
        calls.consumed += 1;
        Some(result)
    }

    /// Returns whether an earlier attempt acquired a lock that the current attempt has not
    /// requested.
    pub fn has_surplus(&self) -> bool {
        self.0.borrow().iter().any(|(call, calls)| calls.surplus_lock(call).is_some())
    }

    fn pop_surplus(&self) -> Option<(AdvisoryLock, LockScope)> {
        let calls = &mut *self.0.borrow_mut();
        let (surplus, calls) =
            calls.iter_mut().find_map(|(call, calls)| Some((calls.surplus_lock(call)?, calls)))?;
        calls.results.pop();
        Some(surplus)
    }

    /// Executes `call` on the instance that hosts the session `waiter`, and caches the result.
    /// Returns a warning for an attempt to unlock a lock that is not held, and `None` otherwise.
    ///
    /// # Errors
    /// SQLSTATE `40P01` (deadlock), `55P03` (lock timeout), `53200` (too many locks), `08006` if
    /// that instance does not respond, or the error of `interrupt`.
    pub async fn execute(
        &self,
        instance: &InstanceHandle,
        call: LockCall,
        waiter: WaitingSession,
        interrupt: &Interrupt,
    ) -> SqlResult<Option<SqlError>> {
        let WaitingSession { pid, timeout_ms } = waiter;
        let pending =
            call_home_instance(instance, pid, AdvisoryRequest::Call { pid, call, timeout_ms });
        let result = unless_interrupted(interrupt, pending).await;
        interrupt.check()?;
        let done = match result {
            Some(RpcOutcome::Response(ResponseKind::Locked(done))) => done,
            Some(RpcOutcome::Response(ResponseKind::Failed(error))) => return Err(error),
            _ => {
                let message = "the session's instance is not responding";
                return Err(SqlError::new(SqlState::ConnectionFailure, message));
            }
        };
        self.0.borrow_mut().entry(call).or_default().results.push(done);
        let warning = match call {
            LockCall::Release(lock) if !done => {
                let message = format!("you don't own a lock of type {}", lock.mode());
                Some(SqlError::new(SqlState::Warning, message))
            }
            _ => None,
        };
        Ok(warning)
    }

    /// Releases the locks that earlier attempts acquired but the final attempt did not request.
    pub async fn release_surplus(&self, instance: &InstanceHandle, pid: i32) {
        while let Some((lock, scope)) = self.pop_surplus() {
            basalt_runtime::sometimes!("advisory locks: surplus lock released");
            call_home_instance(instance, pid, AdvisoryRequest::UndoAcquire { pid, lock, scope })
                .await;
        }
    }
}

impl CallResults {
    /// Returns the lock and scope to release if earlier attempts of a restarted statement acquired
    /// the lock of `call` more often than the current attempt has requested it.
    fn surplus_lock(&self, call: &LockCall) -> Option<(AdvisoryLock, LockScope)> {
        match call {
            LockCall::Acquire { lock, scope, .. }
                if self.results.len() > self.consumed && self.results.last() == Some(&true) =>
            {
                Some((*lock, *scope))
            }
            _ => None,
        }
    }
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
