//! The serialization failures of transactions.

use basalt_base::{SqlError, SqlState};

/// Returns the serialization failure (`40001`) for an invalidated read set.
pub fn read_conflict() -> SqlError {
    conflict("data that it read was changed by another transaction")
}

/// Returns `error` with the conflicting row that the serialization failure `cause` names, if any.
pub fn with_conflict_of(mut error: SqlError, cause: SqlError) -> SqlError {
    error.fields.quoted = cause.fields.quoted;
    error
}

pub(super) fn conflict(reason: &str) -> SqlError {
    let message = "could not serialize access due to concurrent update";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_detail(format!("The transaction cannot commit: {reason}."))
        .with_hint("The transaction might succeed if retried.")
}

/// Returns the serialization failure (`40001`) for a transaction whose state the leader no longer
/// has.
pub fn transaction_lost() -> SqlError {
    basalt_runtime::sometimes!("transaction: state lost on the leader");
    let message = "could not serialize access: the transaction was aborted";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_detail(
            "The leader changed or the snapshot became too old. No changes were committed.",
        )
        .with_hint("The transaction might succeed if retried.")
}
