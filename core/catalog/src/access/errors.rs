//! Constructors of the errors that access control raises.

use basalt_base::{SqlError, SqlState};

/// Returns a 42501 error.
pub(crate) fn denied(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::InsufficientPrivilege, message)
}

/// Returns a 0LP01 error.
pub(super) fn invalid_grant(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::InvalidGrantOperation, message)
}
