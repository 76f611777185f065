//! What a statement wants of sessions and instances other than its own, and of time: functions that wait.
//!
//! Expressions are evaluated in one go and cannot wait. So a call of a function that has to ask somebody ends the
//! run of its statement; once the answer is there the statement runs again from its beginning, and the same call
//! finds its answer:
//!
//! ```text
//!   SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'bob'
//!   run 1   needs the activity of all instances          ask each of them
//!   run 2   pg_terminate_backend(262145)                 ask instance 1
//!   run 3   262145: true, pg_terminate_backend(524290)   ask instance 2
//!   run 4   262145: true, 524290: true                   the result
//! ```
//!
//! What the runs have seen of the cluster is the same, so that they make the same calls.
//!
//! `pg_sleep` needs no answer. Its calls return at once and add up; the statement sleeps before it writes or
//! replies.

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
use basalt_sysviews::virtual_table::{PG_SETTINGS, SHOWS_ACTIVITY, SettingRow};
use basalt_types::Datum;
use basalt_types::sequence::SequenceValue;

use crate::advisory::functions::{AdvisoryCalls, call_of, value_of};
use crate::advisory::message::LockCall;
use crate::rpc::message::{Signal, Waiter};

/// One statement with all it was given.
#[derive(Clone, Copy)]
pub struct Statement<'a> {
    pub prepared: &'a Prepared,
    pub params: &'a [Datum],
    pub context: &'a SessionContext,
    pub access: &'a ClusterAccess,
}

/// One statement's access to the rest of the cluster.
#[derive(Debug, Default)]
pub struct ClusterAccess {
    pub seen: RefCell<Option<Seen>>,
    /// What became of the signals it has sent.
    pub answers: RefCell<BTreeMap<(i32, Signal), bool>>,
    /// What ended the present run.
    question: RefCell<Option<Question>>,
    pub warnings: RefCell<Vec<SqlError>>,
    /// What the calls of `pg_sleep` in this run add up to.
    sleep: Cell<Duration>,
    /// How long it has slept, in all runs.
    pub slept: Cell<Duration>,
    /// Values of sequences, for a statement over several replica sets; `None` for others.
    values: RefCell<Option<Values>>,
    /// What such a statement has set sequences to.
    pub set_sequences: RefCell<Vec<(TableId, SequenceValue)>>,
    pub advisory: Rc<AdvisoryCalls>,
    /// For such a statement, what `random()` and the like draw from: the same in each run.
    rng: Option<(Rng, RefCell<Rng>)>,
    /// What it calls its transaction, if that is its own.
    transaction: Cell<Option<i64>>,
}

/// What `nextval` gives in each run, in the order of its calls.
#[derive(Debug, Default)]
struct Values {
    known: BTreeMap<TableId, Vec<i64>>,
    /// Calls in this run.
    taken: BTreeMap<TableId, usize>,
}

/// The cluster as all runs of a statement see it.
#[derive(Debug)]
pub struct Seen {
    pub activity: Rc<Activity>,
    pub blocking_pids: BTreeMap<i32, Vec<i32>>,
}

/// What a run cannot go on without.
#[derive(Clone, Debug, PartialEq)]
pub enum Question {
    Activity,
    Signal {
        pid: i32,
        signal: Signal,
    },
    /// `setval`, whose sequence others count.
    SetSequence {
        sequence: TableId,
        at: SequenceValue,
    },
    /// `pg_advisory_lock` and its like.
    Lock(LockCall, Waiter),
}

/// The functions of a statement, with those that wait.
pub struct Functions<'a> {
    pub access: &'a ClusterAccess,
    pub context: &'a SessionContext,
    pub now: Wall,
    pub rng: &'a RefCell<Rng>,
    pub others: &'a dyn CatalogFunctions,
}

impl CatalogFunctions for Functions<'_> {
    fn call(&self, function: &'static Function, args: &[Datum]) -> SqlResult<Datum> {
        match self.access.call(function.name, args, self) {
            Some(answer) => answer,
            None => self.others.call(function, args),
        }
    }
}

impl ClusterAccess {
    /// Begins a run. Gives what it cannot begin without.
    pub fn begin_run(&self, prepared: &Prepared) -> Option<Question> {
        self.sleep.set(Duration::ZERO);
        self.advisory.begin_run();
        if let Some(values) = self.values.borrow_mut().as_mut() {
            values.taken.clear();
        }
        if let Some((first, rng)) = &self.rng {
            *rng.borrow_mut() = first.clone();
        }
        let shows = |table: &basalt_base::TableId| SHOWS_ACTIVITY.contains(&table.0);
        let needs = prepared.touches.reads.iter().any(shows) && self.seen.borrow().is_none();
        needs.then_some(Question::Activity)
    }

    /// Access for one attempt at a statement over several replica sets: sequence values are fetched in advance, and
    /// random functions repeat in each run.
    pub fn spread(&self, rng: Rng) -> ClusterAccess {
        let values = RefCell::new(Some(Values::default()));
        let rng = Some((rng.clone(), RefCell::new(rng)));
        let advisory = self.advisory.clone();
        ClusterAccess { values, rng, advisory, ..ClusterAccess::default() }
    }

    /// The statement's own randomness, if it has some.
    pub fn rng(&self) -> Option<&RefCell<Rng>> {
        self.rng.as_ref().map(|(_, rng)| rng)
    }

    pub fn is_spread(&self) -> bool {
        self.values.borrow().is_some()
    }

    /// The next value of a sequence, if the statement is spread; any value if it is not known yet.
    pub fn value_of(&self, sequence: TableId) -> Option<i64> {
        let mut values = self.values.borrow_mut();
        let Values { known, taken } = values.as_mut()?;
        let taken = taken.entry(sequence).or_default();
        *taken += 1;
        Some(known.get(&sequence).and_then(|known| known.get(*taken - 1)).copied().unwrap_or(0))
    }

    /// Sets a sequence that others count.
    ///
    /// # Errors
    /// The run ends with the first call: whoever counts is asked.
    pub fn set_sequence(&self, sequence: TableId, at: SequenceValue) -> SqlResult<()> {
        if self.set_sequences.borrow().contains(&(sequence, at)) {
            return Ok(());
        }
        Err(self.ends_run(Question::SetSequence { sequence, at }))
    }

    /// How many more values each sequence has to give before the run can count.
    pub fn missing_values(&self) -> Vec<(TableId, usize)> {
        let values = self.values.borrow();
        let Some(Values { known, taken }) = values.as_ref() else { return Vec::new() };
        let has = |sequence| known.get(sequence).map_or(0, Vec::len);
        let missing = taken.iter().map(|(id, taken)| (*id, taken.saturating_sub(has(id))));
        missing.filter(|(_, missing)| *missing > 0).collect()
    }

    pub fn add_values(&self, sequence: TableId, more: Vec<i64>) {
        if let Some(values) = self.values.borrow_mut().as_mut() {
            values.known.entry(sequence).or_default().extend(more);
        }
    }

    /// What the run has ended for, if it has.
    pub fn take_question(&self) -> Option<Question> {
        self.question.take()
    }

    pub fn take_warnings(&self) -> Vec<SqlError> {
        self.warnings.take()
    }

    /// What is known of the sessions of all instances; `None` if nobody was asked.
    pub fn activity(&self) -> Option<Rc<Activity>> {
        self.seen.borrow().as_ref().map(|seen| seen.activity.clone())
    }

    /// `None` for a function that does not wait.
    fn call(&self, name: &str, args: &[Datum], of: &Functions<'_>) -> Option<SqlResult<Datum>> {
        let by = of.context.user;
        if let Some(call) = call_of(name, args) {
            return Some(match self.advisory.answer(call) {
                Some(answer) => Ok(value_of(call, answer)),
                None => Err(self.ends_run(Question::Lock(call, Waiter::of(of.context)))),
            });
        }
        let (pid, signal) = match (name, args) {
            ("pg_sleep", [Datum::Float8(seconds)]) => return Some(self.sleep_for(*seconds)),
            ("pg_sleep_for", [Datum::Interval(interval)]) => {
                return Some(self.sleep_for(interval.span() as f64 / 1e6));
            }
            ("pg_sleep_until", [Datum::Timestamp(until)]) => {
                let now = of.now.since_2000() as f64 + self.sleep.get().as_micros() as f64;
                return Some(self.sleep_for((*until as f64 - now) / 1e6));
            }
            ("txid_current" | "pg_current_xact_id", []) => {
                return Some(Ok(Datum::Int8(self.transaction(of))));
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
        let answer = self.answers.borrow().get(&(pid, signal.clone())).copied();
        Some(match answer {
            Some(answer) => Ok(Datum::Bool(answer)),
            None => Err(self.ends_run(Question::Signal { pid, signal })),
        })
    }

    /// A number that the transaction has alone.
    fn transaction(&self, of: &Functions<'_>) -> i64 {
        if let Some(transaction) = &of.context.transaction {
            return transaction.id().number.cast_signed();
        }
        let number = self.transaction.get();
        let number = number.unwrap_or_else(|| (of.rng.borrow_mut().next_u64() >> 1).cast_signed());
        self.transaction.set(Some(number));
        number
    }

    fn ends_run(&self, question: Question) -> SqlError {
        *self.question.borrow_mut() = Some(question);
        SqlError::internal("a function that waits was called where nobody waits")
    }

    fn blocking_pids(&self, pid: i32) -> SqlResult<Datum> {
        let seen = self.seen.borrow();
        let Some(seen) = &*seen else { return Err(self.ends_run(Question::Activity)) };
        let pids = seen.blocking_pids.get(&pid).into_iter().flatten();
        Ok(Datum::Array(pids.map(|pid| Datum::Int4(*pid)).collect()))
    }

    /// Sleeps later; the calls of `clock_timestamp()` behind it are not told.
    fn sleep_for(&self, seconds: f64) -> SqlResult<Datum> {
        /// Some years.
        const MOST: f64 = 1e9;
        // What is no number is not above 0, either.
        if seconds > 0.0 {
            let time = Duration::from_secs_f64(seconds.min(MOST));
            self.sleep.set(self.sleep.get().saturating_add(time));
        }
        Ok(Datum::text(""))
    }

    /// Whether there is something to wait for before the statement may write or reply.
    pub fn must_settle(&self) -> bool {
        self.sleep_due().is_some() || self.advisory.has_spare()
    }

    /// Time to sleep before that.
    pub fn sleep_due(&self) -> Option<Duration> {
        let due = self.sleep.get().saturating_sub(self.slept.get());
        (!due.is_zero()).then_some(due)
    }
}

/// 22003, as PostgreSQL has it.
fn negative_timeout() -> SqlError {
    SqlError::new(SqlState::NumericValueOutOfRange, "\"timeout\" must not be negative")
}

/// The rows of `pg_settings`, if the statement reads it.
pub fn settings_for(statement: &Statement<'_>) -> Vec<SettingRow> {
    if statement.prepared.touches.reads.contains(&TableId(PG_SETTINGS)) {
        return statement.context.settings.borrow().rows();
    }
    Vec::new()
}
