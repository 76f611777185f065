//! The errors that the client returns, and the classification that decides what is retried.

use std::sync::Arc;

use tokio_postgres::error::{DbError, Severity, SqlState};

/// An error of a statement, a transaction or a connection attempt.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server rejected the work, no instance could be reached, or a value could not be
    /// converted. A write that fails with this error has had no effect.
    #[error("{}", describe(.0))]
    Postgres(Arc<tokio_postgres::Error>),
    /// An instance did not accept a connection in time, or the cluster declared it offline before
    /// it responded. A write that fails with this error has had no effect.
    #[error("the instance at {0} does not respond")]
    Unresponsive(Arc<str>),
    /// A write or commit was sent but not confirmed, for the given reason. It has either taken
    /// effect entirely or not at all.
    #[error("the outcome is unknown: {0}")]
    OutcomeUnknown(Box<Error>),
    /// A statement returned this number of rows, which the method does not allow. The statement
    /// itself succeeded.
    #[error("the statement returned an unexpected number of rows: {0}")]
    RowCount(usize),
    /// The client was configured or called incorrectly.
    #[error("{0}")]
    Usage(&'static str),
}

impl Error {
    /// Returns the error that the server sent, if any.
    pub fn as_db_error(&self) -> Option<&DbError> {
        match self {
            Error::Postgres(error) => error.as_db_error(),
            Error::OutcomeUnknown(cause) => cause.as_db_error(),
            _ => None,
        }
    }

    /// Returns the SQLSTATE of the error that the server sent, if any.
    pub fn code(&self) -> Option<&SqlState> {
        self.as_db_error().map(DbError::code)
    }
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Error {
        Error::Postgres(Arc::new(error))
    }
}

/// Formats an error with its cause. tokio-postgres displays every server error as just "db error".
fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(db), _) => format!("{} (SQLSTATE {})", db.message(), db.code().code()),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

/// The kind of a failure, which determines whether the work is tried again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A serialization failure or deadlock.
    Conflict,
    /// A prepared statement was invalidated by a schema change.
    StaleStatement,
    /// The instance could not be reached or declined the work, which had no effect.
    Unavailable,
    /// The connection ended after the work was sent.
    ConnectionLost,
    Final,
}

/// A failed attempt.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub error: Error,
    pub cause: Cause,
}

impl Failure {
    pub fn new(error: impl Into<Error>, cause: Cause) -> Failure {
        Failure { error: error.into(), cause }
    }

    pub fn usage(message: &'static str) -> Failure {
        Failure::new(Error::Usage(message), Cause::Final)
    }

    /// Classifies the error of a connection attempt.
    pub fn of_connect(error: tokio_postgres::Error) -> Failure {
        // Classes 53 and 57 mean that the instance is full, starting or stopping. Other responses,
        // such as a rejected password, would be the same on every instance.
        let is_transient =
            error.code().is_none_or(|code| matches!(code.code().get(..2), Some("53" | "57")));
        Failure::new(error, if is_transient { Cause::Unavailable } else { Cause::Final })
    }

    /// Classifies the error of a statement that the server may have started to execute.
    pub fn of_execution(error: tokio_postgres::Error) -> Failure {
        let Some(db) = error.as_db_error() else {
            // Other client-side errors, such as a parameter of the wrong type, precede sending.
            let cause = if error.is_closed() { Cause::ConnectionLost } else { Cause::Final };
            return Failure::new(error, cause);
        };
        let is_fatal = matches!(db.parsed_severity(), Some(Severity::Fatal | Severity::Panic));
        let cause = match db.code().code() {
            _ if is_fatal => Cause::ConnectionLost,
            "08007" | "40003" => return Failure::new(error, Cause::Final).into_unknown(),
            "40001" | "40P01" => Cause::Conflict,
            "42999" => Cause::StaleStatement,
            "57P03" => Cause::Unavailable,
            _ => Cause::Final,
        };
        Failure::new(error, cause)
    }

    /// Classifies an error that arrived instead of `BindComplete`. A server that announces its
    /// shutdown at this point has not executed the statement.
    pub fn of_bind(error: tokio_postgres::Error) -> Failure {
        match error.code().map(SqlState::code) {
            Some("57P01" | "57P05") => Failure::new(error, Cause::Unavailable),
            _ => Failure::of_execution(error),
        }
    }

    /// Adjusts the failure of work that commits, which must not be repeated if it may have arrived.
    pub fn at_commit(self) -> Failure {
        if self.cause == Cause::ConnectionLost { self.into_unknown() } else { self }
    }

    fn into_unknown(self) -> Failure {
        Failure::new(Error::OutcomeUnknown(Box::new(self.error)), Cause::Final)
    }
}
