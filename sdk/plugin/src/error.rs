//! Errors.

use std::fmt;

use basalt_plugin_abi::protocol::{Failure, sqlstate};

/// Any error.
pub type ErrorBox = Box<dyn std::error::Error>;

/// The result of a callback or handler. An [`Error`] reaches the client with its SQLSTATE, and any
/// other error with P0001.
pub type CallbackResult<T> = Result<T, ErrorBox>;

/// An error of the database, or one that a plugin raises.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    failure: Box<Failure>,
    number: u32,
}

impl Error {
    /// Creates an error with SQLSTATE P0001 and one of Picodata's numeric codes. The number stays
    /// within the plugin: the recipient of an RPC response does not see it.
    pub fn new(code: impl Into<u32>, message: impl Into<String>) -> Error {
        Error { number: code.into(), ..Error::with_sqlstate(sqlstate::RAISED, message) }
    }

    /// Creates an error with one of PostgreSQL's SQLSTATEs. A code that the server does not know
    /// becomes P0001.
    pub fn with_sqlstate(sqlstate: &str, message: impl Into<String>) -> Error {
        Failure::new(sqlstate, message).into()
    }

    /// Creates an error with SQLSTATE P0002, which an HTTP route reports as 404.
    pub fn not_found(message: impl Into<String>) -> Error {
        Error::with_sqlstate("P0002", message)
    }

    /// Returns the SQLSTATE, such as `23505` for a unique violation.
    pub fn sqlstate(&self) -> &str {
        &self.failure.code
    }

    /// Returns the primary message.
    pub fn message(&self) -> &str {
        &self.failure.message
    }

    /// Returns the secondary message, if there is one.
    pub fn detail(&self) -> Option<&str> {
        self.failure.detail.as_deref()
    }

    /// Returns the number given to [`Error::new`], or that of [`error_code::ErrorCode::Other`].
    pub fn error_code(&self) -> u32 {
        self.number
    }

    /// Names the `subject` whose value could not be converted, such as a column.
    pub(crate) fn about(mut self, subject: impl fmt::Display) -> Error {
        self.failure.message = format!("{subject}: {}", self.failure.message);
        self
    }

    pub(crate) fn invalid(message: impl fmt::Display) -> Error {
        Error::with_sqlstate("22023", message.to_string())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for Error {}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error { failure: Box::new(failure), number: error_code::ErrorCode::Other.into() }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        *error.failure
    }
}

impl From<ErrorBox> for Error {
    fn from(error: ErrorBox) -> Error {
        let other = |error: ErrorBox| Error::with_sqlstate(sqlstate::RAISED, error.to_string());
        error.downcast().map_or_else(other, |own: Box<Error>| *own)
    }
}

/// Tarantool's numeric codes that plugins commonly raise, for [`Error::new`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TarantoolErrorCode {
    /// An error of no particular kind.
    Unknown = 0,
    /// An invalid argument.
    IllegalParams = 1,
    /// A missing row.
    TupleNotFound = 4,
    /// A missing feature.
    Unsupported = 5,
    /// A malformed MessagePack message.
    InvalidMsgpack = 20,
    /// A missing privilege.
    AccessDenied = 42,
    /// An expired timeout.
    Timeout = 78,
    /// An error of a native procedure.
    ProcC = 102,
}

impl From<TarantoolErrorCode> for u32 {
    fn from(code: TarantoolErrorCode) -> u32 {
        code as u32
    }
}

/// Picodata's numeric error codes.
pub mod error_code {
    /// A code for [`Error::new`](super::Error::new). The database's own errors are told apart by
    /// their [SQLSTATE](super::Error::sqlstate).
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[non_exhaustive]
    pub enum ErrorCode {
        /// An error of no particular kind.
        Other = 10_000,
    }

    impl From<ErrorCode> for u32 {
        fn from(code: ErrorCode) -> u32 {
            code as u32
        }
    }
}
