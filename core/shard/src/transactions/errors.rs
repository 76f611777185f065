//! The errors after which a transaction can be retried.

use basalt_base::{GroupId, SqlError, SqlState};

/// Returns the serialization failure (`40001`) for an invalidated read set. It names no cause, so a
/// caller that knows the row or the cause uses another function.
pub fn read_conflict() -> SqlError {
    conflict("data that it read was changed by another transaction").with_hint(
        "The transaction might succeed if retried. To wait for other writers instead, read the \
         row with FOR UPDATE.",
    )
}

/// Returns `error` with the row or the reason that the serialization failure `cause` names, if any.
pub fn with_conflict_of(mut error: SqlError, cause: SqlError) -> SqlError {
    error.fields.quoted = cause.fields.quoted;
    error.fields.rival = cause.fields.rival;
    error.fields.detail = cause.fields.detail.or(error.fields.detail);
    error
}

/// Returns the serialization failure (`40001`) for a statement that has failed with `outdated`, a
/// [`SqlError::statement_outdated`], and cannot run again.
pub fn not_repeatable(outdated: SqlError) -> SqlError {
    let detail = "Rows changed while the statement ran, and it could not run again.";
    with_conflict_of(read_conflict().with_detail(detail), outdated)
}

/// Returns the serialization failure (`40001`) for a transaction whose buckets have migrated.
pub fn rows_moved() -> SqlError {
    conflict("rows that it used have moved to another replica set")
}

/// Returns the serialization failure (`40001`) for a write that cannot wait for a row lock.
pub fn row_locked() -> SqlError {
    conflict("another transaction has locked a row that it wrote")
}

/// Returns the serialization failure (`40001`) for a snapshot that cannot tell whether it includes
/// a prepared schema change.
pub fn schema_change_in_doubt() -> SqlError {
    conflict("its snapshot was taken while a schema change was committing")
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

/// Returns the `57P03` error for a statement that needs a leader of `group` and cannot reach one.
/// The statement had no effect.
pub fn no_leader(group: GroupId) -> SqlError {
    let message = match group {
        GroupId::RING => "could not reach a leader of the ring, which stores the catalog".into(),
        set => format!("could not reach a leader of replica set {set}"),
    };
    SqlError::new(SqlState::CannotConnectNow, message)
        .with_detail("The statement had no effect.")
        .with_hint("Retry when a majority of its voters is running. See `basalt status`.")
}
