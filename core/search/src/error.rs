//! Errors, and the budget that bounds the work of one call.

/// An error with PostgreSQL's SQLSTATE and message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub code: &'static str,
    pub message: String,
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn new(code: &'static str, message: impl Into<String>) -> Error {
        Error { code, message: message.into() }
    }

    pub(crate) fn syntax(message: impl Into<String>) -> Error {
        Error::new("42601", message)
    }

    pub(crate) fn invalid_parameter(message: impl Into<String>) -> Error {
        Error::new("22023", message)
    }

    pub(crate) fn invalid_binary(message: impl Into<String>) -> Error {
        Error::new("22P03", message)
    }

    pub(crate) fn limit(message: impl Into<String>) -> Error {
        Error::new("54000", message)
    }
}

/// A limit on uninterruptible work. A step takes a few nanoseconds.
pub trait Budget {
    /// Accounts for `steps` more steps, and fails if that exceeds the limit.
    fn charge(&self, steps: usize) -> Result<()>;

    /// Accounts for `steps` whose results stay in memory, which may have a lower limit.
    fn charge_retained(&self, steps: usize) -> Result<()> {
        self.charge(steps)
    }
}
