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
use crate::rpc::message::{RequestKind, ResponseKind, Waiter};
use crate::rpc::pending::Answer;
use crate::state::Shared;
use crate::wait::unless_interrupted;

/// The cached results of a statement's advisory lock calls, across all of its attempts.
#[derive(Debug, Default)]
pub struct AdvisoryCalls(RefCell<BTreeMap<LockCall, Calls>>);

/// The results of the calls of one function with the same arguments, in call order.
#[derive(Debug, Default)]
struct Calls {
    answers: Vec<bool>,
    /// The number of results consumed by the current attempt.
    made: usize,
}

impl AdvisoryCalls {
    pub fn begin_run(&self) {
        self.0.borrow_mut().values_mut().for_each(|calls| calls.made = 0);
    }

    /// Returns the cached result for the next occurrence of `call` in this attempt, or `None` if it
    /// must be executed first.
    pub fn answer(&self, call: LockCall) -> Option<bool> {
        let calls = &mut *self.0.borrow_mut();
        let calls = calls.get_mut(&call)?;
        let answer = calls.answers.get(calls.made).copied()?;
        calls.made += 1;
        Some(answer)
    }

    /// Returns whether an earlier attempt acquired a lock that the current attempt has not
    /// requested.
    pub fn has_spare(&self) -> bool {
        self.0.borrow().iter().any(|(call, calls)| calls.spare(call).is_some())
    }

    fn take_spare(&self) -> Option<(AdvisoryLock, LockScope)> {
        let calls = &mut *self.0.borrow_mut();
        let (spare, calls) =
            calls.iter_mut().find_map(|(call, calls)| Some((calls.spare(call)?, calls)))?;
        calls.answers.pop();
        Some(spare)
    }

    /// Executes `call` on the session's home instance and caches the result. Returns a warning for
    /// an attempt to unlock a lock that is not held.
    ///
    /// # Errors
    /// `40P01`, `55P03`, `53200`, or the error of `interrupt`.
    pub async fn ask(
        &self,
        me: &Shared,
        call: LockCall,
        waiter: Waiter,
        interrupt: &Interrupt,
    ) -> SqlResult<Option<SqlError>> {
        let Waiter { pid, timeout_ms } = waiter;
        let asked = ask_home(me, pid, AdvisoryRequest::Call { pid, call, timeout_ms });
        let answer = unless_interrupted(interrupt, asked).await;
        interrupt.check()?;
        let done = match answer {
            Some(Answer::Response(ResponseKind::Locked(done))) => done,
            Some(Answer::Response(ResponseKind::Failed(error))) => return Err(error),
            _ => {
                let message = "the session's instance is not responding";
                return Err(SqlError::new(SqlState::ConnectionFailure, message));
            }
        };
        self.0.borrow_mut().entry(call).or_default().answers.push(done);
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
    pub async fn give_back(&self, me: &Shared, pid: i32) {
        while let Some((lock, scope)) = self.take_spare() {
            basalt_runtime::sometimes!("advisory locks: surplus lock released");
            ask_home(me, pid, AdvisoryRequest::TakeBack { pid, lock, scope }).await;
        }
    }
}

impl Calls {
    /// Returns the lock of `call` if it was acquired more often than the current attempt has
    /// requested it.
    fn spare(&self, call: &LockCall) -> Option<(AdvisoryLock, LockScope)> {
        match call {
            LockCall::Take { lock, scope, .. }
                if self.answers.len() > self.made && self.answers.last() == Some(&true) =>
            {
                Some((*lock, *scope))
            }
            _ => None,
        }
    }
}

async fn ask_home(me: &Shared, pid: i32, what: AdvisoryRequest) -> Answer {
    let (home, own, handler, deadline) = {
        let state = me.borrow();
        let home = state.home_of(pid.cast_unsigned());
        (home, state.me(), state.handler, state.patience_ends())
    };
    let what = RequestKind::Advisory(what);
    match home {
        Some(home) if home == own => Answer::Response(handler(me, what).await),
        Some(home) => client::ask(me, (home, GroupId::RING), what, deadline).await,
        None => Answer::NotDone,
    }
}

/// Parses a function name and arguments into an advisory lock call. Returns `None` for any other
/// function.
pub fn call_of(name: &str, args: &[Datum]) -> Option<LockCall> {
    let name = name.strip_prefix("pg_")?;
    let (waits, name) = match name.strip_prefix("try_") {
        Some(name) => (false, name),
        None => (true, name),
    };
    let name = name.strip_prefix("advisory_")?;
    let key = match args {
        [Datum::Int8(number)] => AdvisoryKey::of_one(*number),
        [Datum::Int4(first), Datum::Int4(second)] => AdvisoryKey::of_two(*first, *second),
        _ => return (name == "unlock_all").then_some(LockCall::ReleaseAll),
    };
    let (name, is_shared) = match name.strip_suffix("_shared") {
        Some(name) => (name, true),
        None => (name, false),
    };
    let lock = AdvisoryLock { key, is_shared };
    match name {
        "unlock" => Some(LockCall::Release(lock)),
        "lock" => Some(LockCall::Take { lock, scope: LockScope::Session, waits }),
        "xact_lock" => Some(LockCall::Take { lock, scope: LockScope::Transaction, waits }),
        _ => None,
    }
}

/// Converts the result of `call` to the SQL function's return value.
pub fn value_of(call: LockCall, answer: bool) -> Datum {
    match call {
        LockCall::Take { waits: true, .. } | LockCall::ReleaseAll => Datum::text(""),
        _ => Datum::Bool(answer),
    }
}
