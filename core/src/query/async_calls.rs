//! Async calls: SQL functions that must wait for another session, another instance or a timer.
//!
//! Expression evaluation is synchronous. A call that needs a remote result therefore aborts the
//! current attempt of its statement. Once the result is available, the statement restarts from the
//! beginning, and the same call finds the result in a cache:
//!
//! ```text
//!   SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'bob'
//!   attempt 1   needs the activity of all instances          broadcast a request
//!   attempt 2   pg_terminate_backend(262145)                 signal instance 1
//!   attempt 3   262145: true, pg_terminate_backend(524290)   signal instance 2
//!   attempt 4   262145: true, 524290: true                   return the result
//! ```
//!
//! All attempts use the same snapshot of the cluster's activity, so they make the same calls.
//!
//! `pg_sleep` needs no result. Its calls return immediately and their durations are summed, and the
//! statement sleeps before it writes or responds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_cluster::activity::Activity;
use basalt_expr::CatalogFunctions;
use basalt_expr::function::Function;
use basalt_plan::Prepared;
use basalt_runtime::{Rng, Wall};
use basalt_session::SessionContext;
use basalt_sysviews::virtual_table::{ACTIVITY_TABLE_OIDS, PG_SETTINGS, SettingRow};
use basalt_types::Datum;
use basalt_types::sequence::SequenceValue;

use super::receipt_source::ReceiptSource;
use crate::advisory::functions::{AdvisoryCalls, lock_call_result, parse_lock_call};
use crate::advisory::message::LockCall;
use crate::rpc::message::{Signal, WaitingSession};

/// A planned statement with its parameters, session context and async call state.
#[derive(Clone, Copy)]
pub struct Statement<'a> {
    pub prepared: &'a Prepared,
    pub params: &'a [Datum],
    pub context: &'a SessionContext,
    pub async_calls: &'a AsyncCallState,
    /// The source of the receipt to log, if this is an autocommit write of another instance.
    pub receipt: Option<ReceiptSource<'a>>,
}

/// The state of one statement's async calls, which persists across its attempts.
#[derive(Debug, Default)]
pub struct AsyncCallState {
    pub activity_snapshot: RefCell<Option<ActivitySnapshot>>,
    /// The cached result of each signal sent, by target process ID and signal.
    pub signal_results: RefCell<BTreeMap<(i32, Signal), bool>>,
    /// The call that suspended the current attempt, if any.
    pending_call: RefCell<Option<AsyncCall>>,
    pub warnings: RefCell<Vec<SqlError>>,
    /// The total duration of the `pg_sleep` calls in the current attempt.
    sleep: Cell<Duration>,
    /// The time already slept, over all attempts.
    pub slept: Cell<Duration>,
    /// The prefetched sequence values of a distributed statement. `None` for a local statement.
    sequence_values: RefCell<Option<PrefetchedValues>>,
    /// The `setval` calls that a distributed statement has already executed.
    pub set_sequences: RefCell<Vec<(TableId, SequenceValue)>>,
    pub advisory: Rc<AdvisoryCalls>,
    /// For a distributed statement, the initial and current state of the generator for `random()`.
    /// It is reset for each attempt, so that all attempts get the same values.
    rng: Option<(Rng, RefCell<Rng>)>,
    /// The ID that `txid_current()` returned in an autocommit statement.
    transaction: Cell<Option<i64>>,
}

/// The prefetched `nextval` results for each sequence, which every attempt consumes in the same
/// order.
#[derive(Debug, Default)]
struct PrefetchedValues {
    fetched: BTreeMap<TableId, Vec<i64>>,
    /// The number of `nextval` calls per sequence in the current attempt.
    consumed: BTreeMap<TableId, usize>,
}

/// A snapshot of the cluster's session activity, shared by all attempts of a statement.
#[derive(Debug)]
pub struct ActivitySnapshot {
    pub activity: Rc<Activity>,
    pub blocking_pids: BTreeMap<i32, Vec<i32>>,
}

/// An operation that must complete before a suspended statement can be restarted.
#[derive(Clone, Debug, PartialEq)]
pub enum AsyncCall {
    Activity,
    Signal {
        pid: i32,
        signal: Signal,
    },
    /// A `setval` call, to be executed by the replica set that owns the sequence.
    SetSequence {
        sequence: TableId,
        at: SequenceValue,
    },
    /// A call of an advisory lock function.
    Lock(LockCall, WaitingSession),
}

/// A function resolver that handles the async functions and delegates all others.
pub struct AsyncFunctions<'a> {
    pub async_calls: &'a AsyncCallState,
    pub context: &'a SessionContext,
    pub now: Wall,
    pub rng: &'a RefCell<Rng>,
    pub fallback: &'a dyn CatalogFunctions,
}

impl CatalogFunctions for AsyncFunctions<'_> {
    fn call(&self, function: &'static Function, args: &[Datum]) -> SqlResult<Datum> {
        match self.async_calls.call(function.name, args, self) {
            Some(result) => result,
            None => self.fallback.call(function, args),
        }
    }
}

impl AsyncCallState {
    /// Resets the state that is tracked per execution attempt. Returns a call to fetch the
    /// cluster's session activity if `prepared` reads an activity view and has not fetched it yet.
    /// The caller must resolve that call before the attempt starts.
    pub fn begin_attempt(&self, prepared: &Prepared) -> Option<AsyncCall> {
        self.sleep.set(Duration::ZERO);
        self.advisory.begin_attempt();
        if let Some(values) = self.sequence_values.borrow_mut().as_mut() {
            values.consumed.clear();
        }
        if let Some((first, rng)) = &self.rng {
            *rng.borrow_mut() = first.clone();
        }
        let shows_activity = |table: &basalt_base::TableId| ACTIVITY_TABLE_OIDS.contains(&table.0);
        let needs = prepared.access.reads.iter().any(shows_activity)
            && self.activity_snapshot.borrow().is_none();
        needs.then_some(AsyncCall::Activity)
    }

    /// Returns the async call state for one execution of a distributed statement, in which sequence
    /// values are prefetched and random functions repeat their results after a restart.
    pub fn for_distributed(&self, rng: Rng) -> AsyncCallState {
        let sequence_values = RefCell::new(Some(PrefetchedValues::default()));
        let rng = Some((rng.clone(), RefCell::new(rng)));
        let advisory = self.advisory.clone();
        AsyncCallState { sequence_values, rng, advisory, ..AsyncCallState::default() }
    }

    /// Returns the statement's own random number generator, which only distributed statements have.
    pub fn rng(&self) -> Option<&RefCell<Rng>> {
        self.rng.as_ref().map(|(_, rng)| rng)
    }

    pub fn is_distributed(&self) -> bool {
        self.sequence_values.borrow().is_some()
    }

    /// Returns the next prefetched value of `sequence`, or `None` if the statement is not
    /// distributed. If the value has not been fetched yet, returns a placeholder, and the statement
    /// must be restarted.
    pub fn next_sequence_value(&self, sequence: TableId) -> Option<i64> {
        let mut values = self.sequence_values.borrow_mut();
        let PrefetchedValues { fetched, consumed } = values.as_mut()?;
        let consumed = consumed.entry(sequence).or_default();
        *consumed += 1;
        Some(
            fetched
                .get(&sequence)
                .and_then(|fetched| fetched.get(*consumed - 1))
                .copied()
                .unwrap_or(0),
        )
    }

    /// Handles a `setval` call in a distributed statement. Succeeds if an earlier attempt of the
    /// statement has already set `sequence` to `at`.
    ///
    /// # Errors
    /// Otherwise returns the error that suspends the statement, so that the replica set that owns
    /// the sequence can execute the call before the statement restarts.
    pub fn set_sequence(&self, sequence: TableId, at: SequenceValue) -> SqlResult<()> {
        if self.set_sequences.borrow().contains(&(sequence, at)) {
            return Ok(());
        }
        Err(self.suspend(AsyncCall::SetSequence { sequence, at }))
    }

    /// Returns, for each sequence, how many values the current attempt used that have not been
    /// fetched yet.
    pub fn missing_sequence_values(&self) -> Vec<(TableId, usize)> {
        let values = self.sequence_values.borrow();
        let Some(PrefetchedValues { fetched, consumed }) = values.as_ref() else {
            return Vec::new();
        };
        let has = |sequence| fetched.get(sequence).map_or(0, Vec::len);
        let missing = consumed.iter().map(|(id, consumed)| (*id, consumed.saturating_sub(has(id))));
        missing.filter(|(_, missing)| *missing > 0).collect()
    }

    pub fn add_sequence_values(&self, sequence: TableId, more: Vec<i64>) {
        if let Some(values) = self.sequence_values.borrow_mut().as_mut() {
            values.fetched.entry(sequence).or_default().extend(more);
        }
    }

    /// Takes the call that suspended the current attempt, if any.
    pub fn take_pending_call(&self) -> Option<AsyncCall> {
        self.pending_call.take()
    }

    pub fn take_warnings(&self) -> Vec<SqlError> {
        self.warnings.take()
    }

    /// Returns the cluster's session activity, or `None` if the statement has not fetched it.
    pub fn activity(&self) -> Option<Rc<Activity>> {
        self.activity_snapshot.borrow().as_ref().map(|snapshot| snapshot.activity.clone())
    }

    /// Evaluates the SQL function `name` on `args` if it may have to wait, as `pg_sleep` and the
    /// advisory lock functions do, or needs cluster-wide state. Returns `None` for any other
    /// function. `functions` supplies the session context and the current time.
    fn call(
        &self,
        name: &str,
        args: &[Datum],
        functions: &AsyncFunctions<'_>,
    ) -> Option<SqlResult<Datum>> {
        let by = functions.context.user;
        if let Some(call) = parse_lock_call(name, args) {
            return Some(match self.advisory.cached_result(call) {
                Some(result) => Ok(lock_call_result(call, result)),
                None => Err(self.suspend(AsyncCall::Lock(
                    call,
                    WaitingSession::from_context(functions.context),
                ))),
            });
        }
        let (pid, signal) = match (name, args) {
            ("pg_sleep", [Datum::Float8(seconds)]) => return Some(self.sleep_for(*seconds)),
            ("pg_sleep_for", [Datum::Interval(interval)]) => {
                return Some(self.sleep_for(interval.span() as f64 / 1e6));
            }
            ("pg_sleep_until", [Datum::Timestamp(until)]) => {
                let now = functions.now.since_2000() as f64 + self.sleep.get().as_micros() as f64;
                return Some(self.sleep_for((*until as f64 - now) / 1e6));
            }
            ("txid_current" | "pg_current_xact_id", []) => {
                return Some(Ok(Datum::Int8(self.transaction(functions))));
            }
            ("pg_blocking_pids", [Datum::Int4(pid)]) => return Some(self.blocking_pids(*pid)),
            ("pg_cancel_backend", [Datum::Int4(pid)]) => (*pid, Signal::Cancel { by }),
            ("pg_terminate_backend", [Datum::Int4(pid)]) => {
                (*pid, Signal::Terminate { by, wait_ms: 0 })
            }
            ("pg_terminate_backend", [Datum::Int4(pid), Datum::Int8(wait_ms)]) => {
                match u64::try_from(*wait_ms) {
                    Ok(wait_ms) => (*pid, Signal::Terminate { by, wait_ms }),
                    Err(_) => return Some(Err(negative_timeout())),
                }
            }
            _ => return None,
        };
        let result = self.signal_results.borrow().get(&(pid, signal.clone())).copied();
        Some(match result {
            Some(result) => Ok(Datum::Bool(result)),
            None => Err(self.suspend(AsyncCall::Signal { pid, signal })),
        })
    }

    /// Returns the transaction ID for `txid_current()`. An autocommit statement gets a random one.
    fn transaction(&self, functions: &AsyncFunctions<'_>) -> i64 {
        if let Some(transaction) = &functions.context.transaction {
            return transaction.id().number.cast_signed();
        }
        let number = self.transaction.get();
        let number =
            number.unwrap_or_else(|| (functions.rng.borrow_mut().next_u64() >> 1).cast_signed());
        self.transaction.set(Some(number));
        number
    }

    fn suspend(&self, pending_call: AsyncCall) -> SqlError {
        *self.pending_call.borrow_mut() = Some(pending_call);
        SqlError::internal("async function called in a context that cannot wait")
    }

    fn blocking_pids(&self, pid: i32) -> SqlResult<Datum> {
        let snapshot = self.activity_snapshot.borrow();
        let Some(snapshot) = &*snapshot else { return Err(self.suspend(AsyncCall::Activity)) };
        let pids = snapshot.blocking_pids.get(&pid).into_iter().flatten();
        Ok(Datum::Array(pids.map(|pid| Datum::Int4(*pid)).collect()))
    }

    /// Implements `pg_sleep`: adds `seconds` to the time that the statement sleeps before it writes
    /// or responds, and returns an empty string as the `void` result. Later `clock_timestamp()`
    /// calls in the statement do not reflect the sleep.
    fn sleep_for(&self, seconds: f64) -> SqlResult<Datum> {
        /// The longest sleep, in seconds (about 30 years).
        const MAX_SECONDS: f64 = 1e9;
        // The comparison also excludes NaN.
        if seconds > 0.0 {
            let time = Duration::from_secs_f64(seconds.min(MAX_SECONDS));
            self.sleep.set(self.sleep.get().saturating_add(time));
        }
        Ok(Datum::text(""))
    }

    /// Returns whether the statement must sleep or release surplus advisory locks before it writes
    /// or responds.
    pub fn has_deferred_work(&self) -> bool {
        self.sleep_due().is_some() || self.advisory.has_surplus()
    }

    /// Returns the part of the requested sleep that is still outstanding, if any.
    pub fn sleep_due(&self) -> Option<Duration> {
        let due = self.sleep.get().saturating_sub(self.slept.get());
        (!due.is_zero()).then_some(due)
    }
}

/// Returns PostgreSQL's `22003` error for a negative timeout.
fn negative_timeout() -> SqlError {
    SqlError::new(SqlState::NumericValueOutOfRange, "\"timeout\" must not be negative")
}

/// Returns the rows of `pg_settings` if the statement reads that view, and no rows otherwise.
pub fn settings_for(statement: &Statement<'_>) -> Vec<SettingRow> {
    if statement.prepared.access.reads.contains(&TableId(PG_SETTINGS)) {
        return statement.context.settings.borrow().rows();
    }
    Vec::new()
}
