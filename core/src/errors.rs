//! What a client is told where a statement was not carried out here, and why.

use basalt_base::{GroupId, SqlError, SqlState};
use basalt_session::Outcome;

/// `57P03`: this instance has no catalog yet.
pub fn starting() -> SqlError {
    SqlError::new(SqlState::CannotConnectNow, "the instance is starting up")
}

/// `57P03`: nothing was done; nobody leads for too long.
pub fn no_leader(group: GroupId) -> SqlError {
    SqlError::new(
        SqlState::CannotConnectNow,
        format!("replica set {group} has no leader that can be reached"),
    )
    .with_detail("Nothing was done.")
    .with_hint("Retry when a majority of its instances is up.")
}

/// `08007`: it was asked for, and may be done or not.
pub fn outcome_unknown() -> SqlError {
    basalt_runtime::sometimes!("serve: an outcome nobody knows");
    basalt_session::outcome_unknown()
}

/// How a statement ends that failed and waits for nothing.
pub fn failed(error: SqlError) -> Outcome {
    Outcome { result: Err(error), gate: None }
}
