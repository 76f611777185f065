//! The statistics of this instance's client statements, and the slow statement log.
//!
//! The core reads no clock, so a statement that begins and ends in one turn would seem to take no
//! time. A statement is therefore measured until the end of the turn that releases its reply, which
//! the host reports in the next turn:
//!
//! ```text
//!   session finishes ──► held ── commit barrier resolves ──► released ── next turn ──► totals
//!           └──────────────────── no barrier ───────────────────▲                      and log
//! ```
//!
//! The number of entries and the size of their texts are bounded. As in PostgreSQL, each entry has
//! a usage that grows with every call and decays with every eviction, which removes the least used.
//! Time counts toward the usage too, so that a flood of cheap statements spares a rare, slow one.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{LogIndex, SqlState};
use basalt_cluster::conflicts::ConflictTotals;
use basalt_cluster::statistics::{
    ExecutionTotals, STATEMENTS_MAX, StatementFilter, StatementKey, StatementStatistics, Statistics,
};
use basalt_cluster::{RingState, parameters};
use basalt_runtime::Mono;
use basalt_session::settings::ClusterLogThreshold;
use basalt_session::{CommitBarrier, FinishedStatement};

/// The maximum total size of the texts of all entries.
pub const TEXT_BYTES_MAX: usize = 4 << 20;
/// The maximum number of executions that wait for a commit. Older ones are measured without it.
const HELD_MAX: usize = 100_000;
/// The usage of one call, which equals that of this many microseconds of execution.
const CALL_USAGE: u64 = 1_000;
/// An eviction frees the limits divided by this number, and reduces each usage in the same ratio.
const EVICTION_DIVISOR: usize = 16;

#[derive(Debug)]
struct Entry {
    key: StatementKey,
    text: Arc<str>,
    totals: RefCell<ExecutionTotals>,
    conflicts: RefCell<ConflictTotals>,
    usage: Cell<u64>,
}

impl Entry {
    fn new(key: StatementKey, text: &str) -> Rc<Entry> {
        let text = basalt_parser::normalize(text).into();
        let (totals, conflicts) = Default::default();
        Rc::new(Entry { key, text, totals, conflicts, usage: Cell::new(0) })
    }

    fn add_usage(&self, usage: u64) {
        self.usage.set(self.usage.get().saturating_add(usage));
    }
}

/// An execution whose duration is not known yet.
#[derive(Debug)]
struct Execution {
    /// The entry that receives the totals. It is not in the table if the statement is only to be
    /// logged, or if it has since been evicted or reset.
    entry: Rc<Entry>,
    pid: i32,
    began: Mono,
    result: Result<u64, SqlState>,
    log_threshold: Option<Duration>,
}

/// The statistics of the statements that this instance's clients have run since it started.
#[derive(Debug, Default)]
pub struct StatementTracker {
    entries: BTreeMap<StatementKey, Rc<Entry>>,
    text_bytes: usize,
    /// The time in microseconds that the running statement of each session has waited for locks,
    /// and the end of its last wait.
    lock_waits: BTreeMap<i32, (u64, Mono)>,
    evictions: u64,
    /// The time of the last complete reset, in microseconds since 2000-01-01 UTC.
    reset_at: i64,
    /// The executions whose replies wait for a commit, oldest first.
    held: VecDeque<(CommitBarrier, Execution)>,
    /// The executions whose replies are sent by the end of the current turn, or were in the last.
    released: Vec<Execution>,
    /// The end of the last turn that released replies, or its start if the host does not report the
    /// end.
    turn_ended: Mono,
    log_threshold: ClusterLogThreshold,
    /// The index of the ring's log from which `log_threshold` was read.
    log_threshold_index: Option<LogIndex>,
    /// The number of statements that were logged as slow.
    slow_statements: u64,
}

impl StatementTracker {
    pub fn record(&mut self, statement: FinishedStatement<'_>) {
        if !self.lock_waits.is_empty() {
            self.charge_lock_waits(&statement);
        }
        let entry = match self.entries.get(&statement.key) {
            _ if !statement.is_tracked && statement.log_threshold.is_none() => return,
            _ if !statement.is_tracked => Entry::new(statement.key, statement.text),
            Some(entry) => entry.clone(),
            None => self.insert(statement.key, statement.text),
        };
        entry.add_usage(CALL_USAGE);
        let FinishedStatement { pid, began, result, barrier, log_threshold, .. } = statement;
        let execution = Execution { entry, pid, began, result, log_threshold };
        match barrier {
            Some(barrier) => self.held.push_back((barrier, execution)),
            None => self.released.push(execution),
        }
    }

    /// Adds `more` to the statement `key`, which has the text `text`.
    pub fn add_conflicts(&mut self, key: StatementKey, text: &str, more: &ConflictTotals) {
        let entry = self.entries.get(&key).cloned().unwrap_or_else(|| self.insert(key, text));
        entry.conflicts.borrow_mut().add(more);
        entry.add_usage(CALL_USAGE);
    }

    /// Notes that the session `pid` has waited `us` microseconds for a lock until `now`.
    pub fn add_lock_wait(&mut self, pid: i32, us: u64, now: Mono) {
        // A session that ends within a statement leaves its entry behind.
        if self.lock_waits.len() >= HELD_MAX {
            self.lock_waits.clear();
        }
        let (total, ended) = self.lock_waits.entry(pid).or_insert((0, now));
        (*total, *ended) = (total.saturating_add(us), now);
    }

    #[cold]
    fn charge_lock_waits(&mut self, statement: &FinishedStatement<'_>) {
        // An earlier wait was that of an implicit commit, which is no statement.
        if let Some((lock_wait_us, ended)) = self.lock_waits.remove(&statement.pid)
            && ended >= statement.began
            && statement.is_tracked
        {
            let more = ConflictTotals { lock_wait_us, ..ConflictTotals::default() };
            self.add_conflicts(statement.key, statement.text, &more);
        }
    }

    #[cold]
    fn insert(&mut self, key: StatementKey, text: &str) -> Rc<Entry> {
        let entry = Entry::new(key, text);
        if self.entries.len() >= STATEMENTS_MAX
            || self.text_bytes + entry.text.len() > TEXT_BYTES_MAX
        {
            self.evict();
        }
        self.text_bytes += entry.text.len();
        self.entries.insert(entry.key, entry.clone());
        entry
    }

    fn evict(&mut self) {
        let mut all: Vec<(u64, &Entry)> =
            self.entries.values().map(|entry| (entry.usage.get(), &**entry)).collect();
        all.sort_by_key(|(usage, _)| Reverse(*usage));
        let reduced = |limit: usize| limit - limit / EVICTION_DIVISOR;
        let (mut bytes, mut evicted) = (0, Vec::new());
        for (rank, (usage, entry)) in all.into_iter().enumerate() {
            entry.usage.set(usage - usage / EVICTION_DIVISOR as u64);
            bytes += entry.text.len();
            if rank >= reduced(STATEMENTS_MAX) || bytes > reduced(TEXT_BYTES_MAX) {
                evicted.push(entry.key);
            }
        }
        for key in evicted {
            self.text_bytes -= self.entries.remove(&key).map_or(0, |entry| entry.text.len());
        }
        self.evictions += 1;
    }

    /// Ends the turn that began at `now`. Barriers resolve in log order, so only the oldest are
    /// checked.
    pub fn end_turn(&mut self, now: Mono) {
        self.turn_ended = now;
        while self.held.len() > HELD_MAX
            || self.held.front().is_some_and(|(barrier, _)| !barrier.is_unresolved())
        {
            self.released.extend(self.held.pop_front().map(|(_, execution)| execution));
        }
    }

    /// Returns the number of entries and the total size of their texts in bytes.
    #[cfg(feature = "testing")]
    pub fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.text_bytes)
    }

    /// Returns whether some statements are measured until the end of this turn.
    pub fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// Adds the released executions to their totals, and logs the slow ones with names from `ring`.
    pub fn measure_released(&mut self, ring: &RingState) {
        for execution in self.released.drain(..) {
            let duration = self.turn_ended.since(execution.began);
            let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
            let totals = ExecutionTotals::of_one(us, execution.result.unwrap_or(0));
            execution.entry.totals.borrow_mut().add(&totals);
            execution.entry.add_usage(us);
            if execution.log_threshold.is_some_and(|threshold| duration >= threshold) {
                self.slow_statements += 1;
                log_slow(&execution, us, ring);
            }
        }
    }

    /// Applies the cluster's value of `log_min_duration_statement` to the sessions.
    pub fn sync_log_threshold(&mut self, ring: &RingState) {
        if self.log_threshold_index.replace(ring.applied) != Some(ring.applied) {
            self.log_threshold.set(ring.config_milliseconds(parameters::LOG_MIN_DURATION));
        }
    }

    /// Discards the entries that match `filter` at `now`, in microseconds since 2000-01-01 UTC.
    pub fn reset(&mut self, filter: StatementFilter, now: i64) {
        self.entries.retain(|key, _| !filter.matches(key));
        self.text_bytes = self.entries.values().map(|entry| entry.text.len()).sum();
        if filter == StatementFilter::default() {
            (self.evictions, self.reset_at) = (0, now);
        }
    }

    /// Returns the `count` statements with the greatest total time. The executions that have ended
    /// in the current turn, which began at `now`, are measured until then.
    pub fn report(&mut self, ring: &RingState, now: Mono, count: usize) -> Statistics {
        self.end_turn(now);
        // A read may have waited for an earlier log entry than the statements ahead of it.
        for (barrier, execution) in std::mem::take(&mut self.held) {
            match barrier.is_unresolved() {
                true => self.held.push_back((barrier, execution)),
                false => self.released.push(execution),
            }
        }
        self.measure_released(ring);
        let all = self.entries.values().map(|entry| (entry, *entry.totals.borrow()));
        let mut all: Vec<_> = all
            .filter(|(of, totals)| totals.calls > 0 || of.conflicts.borrow().failures > 0)
            .collect();
        if all.len() > count {
            all.select_nth_unstable_by_key(count, |(of, totals)| {
                (Reverse(totals.total_us), of.key)
            });
        }
        let statements = all.into_iter().take(count).map(|(entry, totals)| {
            let conflicts = *entry.conflicts.borrow();
            (entry.key, StatementStatistics { text: entry.text.clone(), totals, conflicts })
        });
        let (evictions, reset_at) = (self.evictions, self.reset_at);
        Statistics {
            statements: statements.collect(),
            evictions,
            reset_at,
            ..Statistics::default()
        }
    }

    /// Records the host's measurement of the time `at` which the last turn ended.
    pub fn record_turn_end(&mut self, at: Mono) {
        self.turn_ended = at;
    }

    /// Returns a shared handle to the cluster's threshold for logging slow statements.
    pub fn log_threshold(&self) -> ClusterLogThreshold {
        self.log_threshold.clone()
    }

    /// Returns the number of statements that were logged as slow.
    pub fn slow_statements(&self) -> u64 {
        self.slow_statements
    }
}

#[cold]
fn log_slow(execution: &Execution, us: u64, ring: &RingState) {
    let (Entry { key, text, .. }, catalog) = (&*execution.entry, &ring.catalog);
    tracing::info!(
        duration_ms = us as f64 / 1e3,
        pid = execution.pid,
        user = catalog.users.get(key.user).map(|user| user.name.as_str()),
        database = catalog.databases.get(key.database).map(|def| def.name.as_str()),
        rows = execution.result.ok(),
        sqlstate = execution.result.as_ref().err().map(|state| state.code()),
        query_id = key.query_id,
        statement = &**text,
        "slow statement"
    );
}
