//! The inputs of expression evaluation: the current row, the parameters and the session.

use std::cell::RefCell;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_runtime::Rng;
use basalt_types::datetime::zone::TimeZone;
use basalt_types::{Datum, FormatSettings, RowRef, TextContext};

use super::function::Function;
use super::regex::RegexCache;
use crate::step_budget::StepBudget;
use crate::style_changes::StyleChanges;

/// A row whose column values can be read by position.
pub trait ColumnSource {
    /// Returns the value of column `index`, numbered as in `Expr::Column`.
    fn datum(&self, index: usize) -> SqlResult<Datum>;

    /// Returns the values of the leading columns that need no decoding.
    fn decoded(&self) -> &[Datum] {
        &[]
    }
}

impl ColumnSource for [Datum] {
    fn datum(&self, index: usize) -> SqlResult<Datum> {
        match self.get(index) {
            Some(value) => Ok(value.clone()),
            None => Err(no_such_column(index, self.len())),
        }
    }

    fn decoded(&self) -> &[Datum] {
        self
    }
}

impl ColumnSource for &[Datum] {
    fn datum(&self, index: usize) -> SqlResult<Datum> {
        (**self).datum(index)
    }

    fn decoded(&self) -> &[Datum] {
        self
    }
}

impl ColumnSource for Vec<Datum> {
    fn datum(&self, index: usize) -> SqlResult<Datum> {
        self.as_slice().datum(index)
    }

    fn decoded(&self) -> &[Datum] {
        self
    }
}

impl ColumnSource for RowRef<'_> {
    fn datum(&self, index: usize) -> SqlResult<Datum> {
        RowRef::datum(self, index)
    }
}

/// An empty row, for evaluating expressions that reference no columns.
#[derive(Clone, Copy, Debug)]
pub struct NoRow;

impl ColumnSource for NoRow {
    fn datum(&self, index: usize) -> SqlResult<Datum> {
        Err(no_such_column(index, 0))
    }
}

fn no_such_column(index: usize, width: usize) -> SqlError {
    SqlError::internal(format!("column {index} is out of range for a row of {width} columns"))
}

/// The session state that expressions can read, mostly through session information functions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionValues {
    pub current_user: Arc<str>,
    pub session_user: Arc<str>,
    pub database: Arc<str>,
    /// The result of `version()`.
    pub version: Arc<str>,
    /// The result of `pg_backend_pid()`.
    pub backend_pid: i32,
    /// The settings that control text input and output, such as `DateStyle` and `TimeZone`.
    pub style: FormatSettings,
    /// The running statement's changes to `style`.
    pub style_changes: StyleChanges,
}

impl SessionValues {
    /// Returns the format settings, including the changes that the running statement has made.
    #[inline]
    pub fn current_style(&self) -> &FormatSettings {
        self.style_changes.current(&self.style)
    }

    /// Returns a copy that follows the running statement's changes to the format settings.
    #[inline]
    pub fn share(&self) -> SessionValues {
        SessionValues {
            current_user: self.current_user.clone(),
            session_user: self.session_user.clone(),
            database: self.database.clone(),
            version: self.version.clone(),
            backend_pid: self.backend_pid,
            style: self.style.clone(),
            style_changes: self.style_changes.share(),
        }
    }
}

/// The evaluator of functions that read the catalog or session settings. A higher layer implements
/// it, and receives the calls of all functions whose body is [`super::function::Body::Catalog`].
pub trait CatalogFunctions {
    /// Evaluates `function`. The arguments have its declared types and may be NULL unless the
    /// function is strict.
    fn call(&self, function: &Function, args: &[Datum]) -> SqlResult<Datum>;

    /// Announces that `nextval(sequence)` is about to be called `calls` more times, so that the
    /// values of a remote sequence can be fetched together.
    fn expect_nextval(&self, _sequence: &Datum, _calls: usize) {}

    /// Records that the statement has changed `rows` rows which its command tag omits, such as those
    /// of a referential action.
    fn count_indirect_rows(&self, _rows: u64) {}

    /// Returns the value of the parameter number `param`, which is NULL in the context. A statement
    /// that runs its subqueries on demand computes their results here.
    fn subquery_value(&self, _param: usize) -> SqlResult<Datum> {
        Ok(Datum::Null)
    }

    /// Returns the current time in microseconds since 2000-01-01 UTC, or `None` if there is no
    /// clock. Each call in a statement returns a later time than the previous one.
    fn read_clock(&self) -> Option<i64> {
        None
    }

    /// Returns the random bits that a function uses in place of the `fresh` ones. They differ only
    /// while a transaction is replayed.
    fn draw_random(&self, fresh: u64) -> u64 {
        fresh
    }

    /// Returns whether `SKIP LOCKED` may claim the row with the hash `row`. While a transaction is
    /// replayed, it takes only the rows that it took before.
    fn may_claim(&self, _row: u64) -> bool {
        true
    }

    /// Records for a replay that `SKIP LOCKED` has claimed the row with this hash, or has begun to
    /// search.
    fn record_claim(&self, _row: Option<u64>) {}

    /// Returns the next [hidden key](crate::hidden_key) with bits from `random`, or `None` if there
    /// is no sequence of them.
    fn next_hidden_key(&self, _random: u128) -> Option<u128> {
        None
    }
}

/// The deferred error of a parameter that represents a failed subquery. The error is raised only if
/// the parameter is evaluated, because CASE and similar constructs may skip it.
#[derive(Clone, Debug)]
pub struct ParamFailure {
    /// The parameter's index, numbered as in `Expr::Param`.
    pub param: usize,
    pub error: SqlError,
}

/// Everything that expression evaluation can read other than the current row.
#[derive(Clone, Copy)]
pub struct EvalContext<'a> {
    /// The values of `$1`, `$2` and so on, with the types that the statement assigned to them.
    pub params: &'a [Datum],
    /// The parameters that raise an error instead of yielding a value.
    pub param_failures: &'a [ParamFailure],
    /// The transaction's start time in microseconds since 2000-01-01 UTC, returned by `now()`.
    pub transaction_time: i64,
    /// The statement's arrival time in microseconds since 2000-01-01 UTC, returned by
    /// `statement_timestamp()`.
    pub statement_time: i64,
    pub session: &'a SessionValues,
    /// The random number generator for `gen_random_uuid()` and `random()`.
    pub rng: &'a RefCell<Rng>,
    /// The evaluator of catalog functions. With `None`, calling one fails with 0A000.
    pub catalog: Option<&'a dyn CatalogFunctions>,
    /// The step budget that bounds uninterruptible evaluation.
    pub budget: &'a StepBudget,
    /// The cache of compiled regular expressions.
    pub regex_cache: &'a RegexCache,
    /// The operand of the simple CASE whose WHEN condition is being evaluated.
    pub case_operand: Option<&'a Datum>,
}

impl<'a> EvalContext<'a> {
    /// Returns the context for parsing text input: the format settings and the transaction time.
    #[inline]
    pub fn text(&self) -> TextContext<'a> {
        TextContext::new(self.session.current_style(), self.transaction_time)
    }

    /// Returns the result of `clock_timestamp()`, in microseconds since 2000-01-01 UTC.
    pub fn clock_time(&self) -> i64 {
        self.catalog.and_then(CatalogFunctions::read_clock).unwrap_or(self.statement_time)
    }

    /// Returns the session's time zone.
    #[inline]
    pub fn zone(&self) -> &'a TimeZone {
        &self.session.current_style().zone
    }
}

/// Runs `body` with a context that has no session and a budget of `steps`. Use it only for
/// expressions that do not depend on the session.
pub fn with_detached_context<T>(steps: u64, body: impl FnOnce(&EvalContext) -> T) -> T {
    let empty: Arc<str> = "".into();
    let session = SessionValues {
        current_user: empty.clone(),
        session_user: empty.clone(),
        database: empty.clone(),
        version: empty,
        backend_pid: 0,
        style: FormatSettings::default(),
        style_changes: StyleChanges::default(),
    };
    let rng = RefCell::new(Rng::from_u64(0));
    body(&EvalContext {
        params: &[],
        param_failures: &[],
        transaction_time: 0,
        statement_time: 0,
        session: &session,
        rng: &rng,
        catalog: None,
        budget: &StepBudget::new(steps),
        regex_cache: &RegexCache::default(),
        case_operand: None,
    })
}

/// Runs `body` with an evaluation context for tests, and returns its result. The context has the
/// statement parameters `params` and a fixed session, clock and random seed.
#[cfg(test)]
pub(super) fn test_context<T>(params: &[Datum], body: impl FnOnce(&EvalContext) -> T) -> T {
    let session = SessionValues {
        current_user: "alice".into(),
        session_user: "bob".into(),
        database: "basalt".into(),
        version: "PostgreSQL 15.0 (Basalt)".into(),
        backend_pid: 42,
        style: FormatSettings::default(),
        style_changes: StyleChanges::default(),
    };
    let rng = RefCell::new(Rng::from_u64(7));
    body(&EvalContext {
        params,
        param_failures: &[],
        transaction_time: 646_012_800_000_000,
        statement_time: 646_012_801_000_000,
        session: &session,
        rng: &rng,
        catalog: None,
        budget: &StepBudget::default(),
        regex_cache: &RegexCache::default(),
        case_operand: None,
    })
}
