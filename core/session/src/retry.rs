//! The decision whether work that has failed may run again.
//!
//! Retries are nested. A coordinator repeats a statement whose own reads were overwritten, the
//! dispatcher routes it again after a bucket has moved, and its session plans it again after a
//! schema change. Each level has a [`RetryPolicy`], whose [`RetryScope`] names the failures that it
//! can cure. Every other failure goes to the next level, and finally to the client.

use std::time::Duration;

use basalt_base::{SqlError, SqlState};
use basalt_runtime::{Mono, Rng};

/// The default limit of [`RetryPolicy::allows`].
const RETRIES_MAX: u32 = 20;
/// The longest delay before a retry, in microseconds.
const BACKOFF_MAX_US: u64 = 50_000;

/// The work that a retry repeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetryScope {
    /// One statement of a transaction whose earlier reads must stay valid.
    Statement,
    /// A query on a global snapshot, which can also lose the rows of a failed follower.
    SnapshotQuery,
    /// One statement at READ COMMITTED, which can also start over on a new leader.
    ReadCommitted,
    /// A transaction that has returned nothing yet, with the same plan.
    Transaction,
    /// The routing of a statement.
    Route,
    /// The planning of a statement.
    Plan,
    /// A transaction of a routine, a plugin or a replay, which plans and routes its statements again.
    Routine,
}

impl RetryScope {
    /// Returns whether repeating this work can avoid `error`.
    pub fn cures(self, error: &SqlError) -> bool {
        is_conflict(error)
            && !error.is_misplaced()
            && match self {
                RetryScope::Statement => error.is_statement_outdated(),
                RetryScope::SnapshotQuery => {
                    error.is_statement_outdated() || error.retry_reason.is_none()
                }
                // The statement keeps its locks, so it would only repeat a deadlock.
                RetryScope::ReadCommitted => {
                    error.state != SqlState::DeadlockDetected
                        && !error.is_table_changed()
                        && !error.is_bucket_not_owned()
                }
                RetryScope::Transaction => !error.is_table_changed(),
                RetryScope::Route => error.is_bucket_not_owned(),
                RetryScope::Plan => error.is_table_changed(),
                RetryScope::Routine => true,
            }
    }
}

/// The retries of one piece of work, which are limited by either their number or their duration.
#[derive(Clone, Copy, Debug)]
pub struct RetryPolicy {
    scope: RetryScope,
    retries: u32,
    retries_max: u32,
    /// The end of the time limit, which starts at the first failure.
    deadline: Option<Mono>,
}

impl RetryPolicy {
    #[inline]
    pub fn new(scope: RetryScope) -> RetryPolicy {
        RetryPolicy { scope, retries: 0, retries_max: RETRIES_MAX, deadline: None }
    }

    /// Replaces the limit on the number of retries.
    pub fn at_most(self, retries_max: u32) -> RetryPolicy {
        RetryPolicy { retries_max, ..self }
    }

    /// Returns the number of retries that have been allowed.
    pub fn retries(&self) -> u32 {
        self.retries
    }

    /// Returns the delay before the next retry. It is random, so that two transactions do not
    /// conflict again and again.
    pub fn backoff(&self, rng: &mut Rng) -> Duration {
        Duration::from_micros(1 + rng.below(BACKOFF_MAX_US.min(100 << self.retries.min(16))))
    }

    /// Returns whether to run the work again after `error`, and counts that retry. `is_reversible`
    /// is whether all side effects of the failed attempt can be undone.
    pub fn allows(&mut self, error: &SqlError, is_reversible: bool) -> bool {
        let is_allowed =
            is_reversible && self.scope.cures(error) && self.retries < self.retries_max;
        self.retries += u32::from(is_allowed);
        is_allowed
    }

    /// Returns whether to run work that has been undone again after `error`. Allows any number of
    /// retries, until `now` is `timeout` later than the first.
    pub fn allows_within(&mut self, error: &SqlError, now: Mono, timeout: Duration) -> bool {
        let is_allowed =
            self.scope.cures(error) && now < *self.deadline.get_or_insert(now + timeout);
        self.retries = self.retries.saturating_add(u32::from(is_allowed));
        is_allowed
    }

    /// Makes the time limit of [`RetryPolicy::allows_within`] start again at the next failure.
    pub fn reset_time_limit(&mut self) {
        self.deadline = None;
    }
}

/// Returns whether work that failed with `error` may succeed if it is repeated from the start.
pub fn is_conflict(error: &SqlError) -> bool {
    matches!(error.state, SqlState::SerializationFailure | SqlState::DeadlockDetected)
        && !error.fields.is_raised
}

/// Returns the `40001` error for a statement that would have to run again, but has or may have had
/// an effect that cannot be undone.
pub fn not_retried() -> SqlError {
    SqlError::new(SqlState::SerializationFailure, "could not retry a statement with side effects")
        .with_detail(
            "The statement changed no rows, but its calls of setval, advisory lock or signal \
             functions may have taken effect.",
        )
        .with_hint("Call such functions in a statement of their own.")
}

#[cfg(test)]
mod tests {
    use super::RetryScope::*;
    use super::*;

    #[test]
    fn each_failure_is_retried_by_the_scopes_that_can_cure_it() {
        let all = [Statement, SnapshotQuery, ReadCommitted, Transaction, Route, Plan, Routine];
        let plain = |state| SqlError::new(state, "");
        let mut raised = plain(SqlState::SerializationFailure);
        raised.fields.is_raised = true;
        for (error, expected) in [
            (
                SqlError::statement_outdated(),
                &[Statement, SnapshotQuery, ReadCommitted, Transaction, Routine][..],
            ),
            (
                plain(SqlState::SerializationFailure),
                &[SnapshotQuery, ReadCommitted, Transaction, Routine],
            ),
            (plain(SqlState::DeadlockDetected), &[SnapshotQuery, Transaction, Routine]),
            (SqlError::bucket_not_owned(), &[Transaction, Route, Routine]),
            (SqlError::table_changed(), &[Plan, Routine]),
            (plain(SqlState::TransactionResolutionUnknown), &[]),
            (raised, &[]),
            (SqlError::needs_session(), &[]),
            (SqlError::needs_coordinator(), &[]),
        ] {
            let curing: Vec<_> = all.into_iter().filter(|scope| scope.cures(&error)).collect();
            assert_eq!(curing, expected, "{error}");
        }
    }

    #[test]
    fn retries_end_at_their_limit_or_at_an_irreversible_effect() {
        let error = SqlError::bucket_not_owned();
        let mut counted = RetryPolicy::new(Transaction).at_most(2);
        let allowed =
            [false, true, true, true].map(|is_reversible| counted.allows(&error, is_reversible));
        assert_eq!(allowed, [false, true, true, false]);
        let (mut timed, timeout) = (RetryPolicy::new(Route), Duration::from_nanos(10));
        assert_eq!(
            [50, 59, 60].map(|now| timed.allows_within(&error, Mono(now), timeout)),
            [true, true, false]
        );
    }
}
