//! Errors for statements that could not be routed or whose outcome is unknown.

use basalt_base::limits::FORWARDED_BYTES_MAX;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_session::Outcome;
pub use basalt_session::retry::not_retried;
pub use basalt_session::starting;
pub use basalt_shard::transactions::no_leader;

/// Returns the `08007` error for a request that was sent but may or may not have been executed.
pub fn outcome_unknown() -> SqlError {
    basalt_runtime::sometimes!("serve: outcome unknown");
    basalt_session::outcome_unknown()
}

/// Returns the outcome of a failed statement whose response need not wait for a commit.
pub fn failed(error: SqlError) -> Outcome {
    Outcome { result: Err(error), barrier: None }
}

/// Returns the `40001` error for a query that would have to run again after its first rows were
/// sent.
pub fn not_restarted() -> SqlError {
    let message = "could not restart a query that has already returned rows";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_detail("The leader, a table's definition or the owner of a bucket has changed.")
        .with_hint("Retry the transaction.")
}

/// Fails with `54000` if an `encoded` change of the ring does not fit in a message. Such an entry
/// could never be replicated, and would block all later ones.
pub fn check_ring_change_size(encoded: &[u8]) -> SqlResult<()> {
    let bytes = encoded.len();
    if bytes <= FORWARDED_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("catalog change of {bytes} bytes exceeds the maximum of {FORWARDED_BYTES_MAX}");
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Divide the changes among several transactions."))
}

/// Returns the error (`57P03`) for a statement that needs a newer catalog than this instance can
/// get.
pub fn stale_catalog() -> SqlError {
    SqlError::new(SqlState::CannotConnectNow, "the instance's catalog is not up to date yet")
        .with_hint("Retry when a majority of the instances is up.")
}
