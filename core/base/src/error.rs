//! Errors reported to clients: a SQLSTATE, a message and PostgreSQL's optional error fields.

use std::fmt;

use super::ids::{TableId, UserId};
pub use super::sqlstate::SqlState;

/// The optional fields of an `ErrorResponse`. Boxed in [`SqlError`] to keep `SqlResult` small.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorFields {
    pub detail: Option<String>,
    pub hint: Option<String>,
    /// The one-based character position in the query text.
    pub position: Option<u32>,
    pub schema: Option<String>,
    pub table: Option<String>,
    pub column: Option<String>,
    pub data_type: Option<String>,
    pub constraint: Option<String>,
    /// The `CONTEXT` field, which locates the error in the client's data or in a routine.
    pub context: Option<String>,
    /// The name of the function that could not be resolved. Not sent to clients or other instances.
    pub undefined_function: Option<String>,
    /// The table values that `detail` contains, so that the client's instance can withhold the ones
    /// that the user may not read. Sent to other instances, but not to clients.
    pub quoted: Option<QuotedValues>,
    /// The statement of another session that has caused a conflict. Sent to other instances, but not
    /// to clients.
    pub rival: Option<RivalStatement>,
    /// Whether a routine has raised the error, so that its SQLSTATE says nothing about the state of
    /// the transaction. Not sent to clients or other instances.
    pub is_raised: bool,
}

/// The other statement of a serialization failure or a deadlock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RivalStatement {
    pub pid: i32,
    pub user: UserId,
    pub query_id: i64,
    /// The text, which may contain secrets.
    pub text: String,
}

/// The values of one table row that an error's detail quotes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotedValues {
    pub table: TableId,
    /// The table's owner, who may see the values if the table is not in the catalog.
    pub owner: UserId,
    /// The names of the quoted columns.
    pub columns: Vec<String>,
    /// The text of each column's value, if the detail may show a subset of the columns. Empty if it
    /// must show all of them or none, as for a key. For a serialization failure, the one
    /// value is the whole detail for a user who may read the columns.
    pub values: Vec<String>,
    /// The detail to report if no value may be shown.
    pub redacted_detail: Option<String>,
}

/// The reason that a failed statement may succeed if it is retried. The statement had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryReason {
    /// A table's definition changed after planning. The statement must be replanned.
    TableChanged,
    /// The replica set does not own a required bucket. The statement must be rerouted.
    BucketNotOwned,
    /// Rows that the statement read have changed. It can be rerun in the same transaction.
    StatementOutdated,
    /// A prepared statement's parameter or result types changed. The client must prepare it again.
    PlanChanged,
    /// The recipient of a forwarded statement runs a release that plans it differently. The sender
    /// must coordinate the statement itself.
    OtherRelease,
    /// The statement cannot end within one replica set. Its session's instance must coordinate it.
    NeedsCoordinator,
    /// The statement runs on another instance, and needs state that only its session has.
    NeedsSession,
}

/// PostgreSQL's message when a prepared statement's table has changed.
const PLAN_CHANGED: &str = "cached plan must not change result type";
const BUCKET_NOT_OWNED: &str = "the rows are moving to another replica set";
const STATEMENT_OUTDATED: &str = "could not serialize access: rows changed while the statement ran";
const TABLE_CHANGED: &str = "the definition of a table has changed";

/// A statement error, with the contents of a PostgreSQL `ErrorResponse`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlError {
    pub state: SqlState,
    /// The primary message. Follows PostgreSQL's style: lower case, with no final period.
    pub message: String,
    pub fields: Box<ErrorFields>,
    /// How the statement can be retried, or `None` if the SQLSTATE says all that is known. Sent to
    /// other instances with the error.
    pub retry_reason: Option<RetryReason>,
}

/// The result of an operation that can fail with an SQL error.
pub type SqlResult<T> = Result<T, SqlError>;

impl SqlError {
    pub fn new(state: SqlState, message: impl Into<String>) -> SqlError {
        SqlError { state, message: message.into(), fields: Box::default(), retry_reason: None }
    }

    /// Returns a `feature_not_supported` error (0A000) with the message "`feature` is not
    /// supported".
    pub fn unsupported(feature: impl fmt::Display) -> SqlError {
        SqlError::new(SqlState::FeatureNotSupported, format!("{feature} is not supported"))
    }

    /// Returns the error (0A000) for a prepared statement whose parameter or result types no longer
    /// match the ones described to the client.
    pub fn plan_changed() -> SqlError {
        SqlError::new(SqlState::FeatureNotSupported, PLAN_CHANGED)
            .with_retry_reason(RetryReason::PlanChanged)
    }

    /// Returns the retryable error (40001) for a statement that was planned against an outdated
    /// table definition. The statement had no effect.
    pub fn table_changed() -> SqlError {
        SqlError::new(SqlState::SerializationFailure, TABLE_CHANGED)
            .with_retry_reason(RetryReason::TableChanged)
            .with_hint("Retry the statement.")
    }

    /// Returns whether this error is [`SqlError::table_changed`], so that the statement may succeed
    /// if it is replanned.
    pub fn is_table_changed(&self) -> bool {
        self.retry_reason == Some(RetryReason::TableChanged)
    }

    /// Returns the retryable error (40001) for a statement that needs a bucket that this replica
    /// set does not own. The statement had no effect.
    pub fn bucket_not_owned() -> SqlError {
        SqlError::new(SqlState::SerializationFailure, BUCKET_NOT_OWNED)
            .with_retry_reason(RetryReason::BucketNotOwned)
            .with_hint("Retry the statement.")
    }

    /// Returns whether this error is [`SqlError::bucket_not_owned`], so that the statement may
    /// succeed if it is rerouted to the owner of the buckets.
    pub fn is_bucket_not_owned(&self) -> bool {
        self.retry_reason == Some(RetryReason::BucketNotOwned)
    }

    /// Returns the retryable error (40001) for a forwarded statement that this instance cannot plan
    /// as its sender did. The statement had no effect.
    pub fn other_release() -> SqlError {
        SqlError::new(SqlState::SerializationFailure, "statement was planned by another release")
            .with_retry_reason(RetryReason::OtherRelease)
    }

    /// Returns the error (40001) with which an attempt that is confined to one replica set leaves
    /// its statement to the coordinator. The attempt had no effect.
    pub fn needs_coordinator() -> SqlError {
        SqlError::new(SqlState::SerializationFailure, "statement must run on its coordinator")
            .with_retry_reason(RetryReason::NeedsCoordinator)
    }

    /// Returns whether an attempt on one replica set that has failed with this error must be
    /// repeated by the coordinator, which can reach all buckets.
    pub fn is_for_coordinator(&self) -> bool {
        matches!(
            self.retry_reason,
            Some(RetryReason::BucketNotOwned | RetryReason::NeedsCoordinator)
        )
    }

    /// Returns the error (40001) with which another instance returns a statement to its session.
    /// The statement had no effect.
    pub fn needs_session() -> SqlError {
        SqlError::new(SqlState::SerializationFailure, "statement must run in its own session")
            .with_retry_reason(RetryReason::NeedsSession)
    }

    /// Returns whether the statement would fail in the same way again where it has run, and must
    /// run somewhere else.
    pub fn is_misplaced(&self) -> bool {
        matches!(self.retry_reason, Some(RetryReason::NeedsCoordinator | RetryReason::NeedsSession))
    }

    /// Returns the retryable error (40001) for a statement that read rows that a concurrent
    /// transaction has since changed. The statement had no effect.
    pub fn statement_outdated() -> SqlError {
        SqlError::new(SqlState::SerializationFailure, STATEMENT_OUTDATED)
            .with_retry_reason(RetryReason::StatementOutdated)
            .with_hint("Retry the statement.")
    }

    /// Returns whether this error is [`SqlError::statement_outdated`], so that the statement can be
    /// rerun without aborting its transaction.
    pub fn is_statement_outdated(&self) -> bool {
        self.retry_reason == Some(RetryReason::StatementOutdated)
    }

    /// Returns the routine (`R`) field of the `ErrorResponse`, which names the PostgreSQL source
    /// function that raises this error. It is set only for [`SqlError::plan_changed`], because
    /// drivers check it to decide whether to prepare the statement again and retry.
    pub fn routine(&self) -> Option<&'static str> {
        let plan_changed = self.retry_reason == Some(RetryReason::PlanChanged);
        plan_changed.then_some("RevalidateCachedQuery")
    }

    /// Returns an `internal_error` (XX000), which reports a violated invariant without panicking.
    pub fn internal(message: impl Into<String>) -> SqlError {
        SqlError::new(SqlState::InternalError, message)
    }

    fn with_retry_reason(mut self, reason: RetryReason) -> SqlError {
        self.retry_reason = Some(reason);
        self
    }

    /// Records the name of the function that could not be resolved.
    #[must_use]
    pub fn with_undefined_function(mut self, name: &str) -> SqlError {
        self.fields.undefined_function = Some(name.to_owned());
        self
    }

    #[must_use]
    pub fn with_detail(mut self, detail: impl Into<String>) -> SqlError {
        self.fields.detail = Some(detail.into());
        self
    }

    /// Appends a `line` to the detail.
    pub fn add_detail(&mut self, line: &str) {
        let earlier = self.fields.detail.take().map(|detail| detail + "\n");
        self.fields.detail = Some(earlier.unwrap_or_default() + line);
    }

    /// Records which table values the error's detail contains.
    #[must_use]
    pub fn with_quoted_values(mut self, quoted: QuotedValues) -> SqlError {
        self.fields.quoted = Some(quoted);
        self
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> SqlError {
        self.fields.hint = Some(hint.into());
        self
    }

    #[must_use]
    pub fn with_context(mut self, context: impl Into<String>) -> SqlError {
        self.fields.context = Some(context.into());
        self
    }

    /// Sets the error position in the query text, as a one-based character offset.
    #[must_use]
    pub fn at(mut self, position: u32) -> SqlError {
        self.fields.position = Some(position);
        self
    }

    #[must_use]
    pub fn with_table(mut self, schema: &str, table: &str) -> SqlError {
        self.fields.schema = Some(schema.to_owned());
        self.fields.table = Some(table.to_owned());
        self
    }

    #[must_use]
    pub fn with_column(mut self, column: &str) -> SqlError {
        self.fields.column = Some(column.to_owned());
        self
    }

    #[must_use]
    pub fn with_constraint(mut self, constraint: &str) -> SqlError {
        self.fields.constraint = Some(constraint.to_owned());
        self
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (SQLSTATE {})", self.message, self.state.code())
    }
}

impl std::error::Error for SqlError {}
