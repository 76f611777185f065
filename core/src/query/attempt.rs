//! One attempt at executing a statement locally: its inputs, snapshot and progress.

use std::cell::RefCell;
use std::task::Poll;

use basalt_base::{
    LogIndex, SqlError, SqlResult, Term, Timestamp, TransactionId, TransactionProgress,
};
use basalt_cluster::activity;
use basalt_exec::{CommandTag, ExecOutcome, Execution, Judged, RowSink, Slice};
use basalt_runtime::memory::Wanted;
use basalt_shard::reader::{Locking, Own, StoreReader};
use basalt_shard::row_locks::Row;
use basalt_shard::txn::ReadSet;
use basalt_storage::{AsOf, Hold};

use super::async_calls::{Question, Statement, settings_for};
use super::planning;
use crate::errors;
use crate::state::State;

/// The result of a local statement, and the log index that must commit before its response is sent.
pub type Ran = (SqlResult<CommandTag>, Option<LogIndex>);

/// One attempt at executing a statement against a single MVCC snapshot.
pub struct Run<'a> {
    pub statement: Statement<'a>,
    pub execution: Execution<'a>,
    /// The execution result, held while the statement performs its deferred work, such as sleeping.
    pub ended: Option<SqlResult<ExecOutcome>>,
    /// The statement timestamp, in microseconds since 2000-01-01 UTC.
    pub time: i64,
    /// The MVCC timestamp at which the statement reads.
    pub at: Timestamp,
    /// The leader term at the start of the attempt, or `None` if the statement reads no user
    /// tables.
    pub term: Option<Term>,
    /// The number of outbound bucket migrations at the start of the attempt. See
    /// `Ledger::departures`.
    departures: u64,
    /// The pin on the snapshot, taken when the attempt outlasts its first time slice.
    pub held: Option<Held>,
    /// The highest log index of any data that the attempt has observed.
    pub observed: LogIndex,
    pub slice_rows: usize,
    /// The progress of the enclosing explicit transaction. `None` for an autocommit statement, or
    /// one that reads no user tables.
    pub within: Option<TransactionProgress>,
    /// The statement's read set, to be added to its transaction.
    pub reads: RefCell<ReadSet>,
    /// The rows to lock for `FOR UPDATE` or `FOR SHARE`.
    pub locked: RefCell<Vec<Row>>,
    /// The existing row that caused a uniqueness violation, if any.
    pub in_conflict: Option<Row>,
    /// The owner of the row locks that do not block this statement.
    pub who: Option<TransactionId>,
}

/// The state that keeps a statement's snapshot valid across time slices.
pub struct Held {
    /// The guard that protects the snapshot's row versions from garbage collection.
    _hold: Hold,
    /// The [versions](State::table_versions) of the statement's tables in its first time slice.
    pub table_versions: Vec<Option<u64>>,
}

/// The outcome of a statement attempt. Every variant except `Finished` means that nothing was
/// changed.
pub enum End {
    Ran(Ran),
    /// Leadership was lost during the attempt.
    Lost,
    /// The statement must restart, because a table was redefined or truncated, or because it writes
    /// and its tables were modified concurrently.
    Outdated,
    /// The statement needs a row that another transaction has locked.
    Blocked(Row),
    /// The statement read rows that this prepared transaction may change, so it must wait for the
    /// transaction's outcome.
    InDoubt(TransactionId),
    /// The statement's writes are too large for one log entry and have yet to be applied.
    Large(ExecOutcome),
    /// The statement is suspended on this async call.
    Asks(Question),
    /// There is no memory for the writes, but some is being reclaimed. Carries the error to report
    /// if the caller does not wait.
    Full(Wanted, SqlError),
}

impl<'a> Run<'a> {
    /// Starts an attempt. [`State::can_run_locally`] must hold. `lock_owner` owns the row locks
    /// acquired by earlier attempts of an autocommit statement.
    ///
    /// # Errors
    /// The errors of [`Execution::new`] and [`State::begin_statement`].
    pub fn begin(
        state: &mut State,
        statement: Statement<'a>,
        who: Option<TransactionId>,
    ) -> SqlResult<Run<'a>> {
        let Statement { prepared, params, context, .. } = statement;
        if prepared.touches.reads_sequence {
            state.show_sequences(&prepared.touches.reads)?;
        }
        let looks_at_rows = !planning::reads_ring_only(prepared);
        let within = context.transaction.as_ref().filter(|_| looks_at_rows);
        let within = within.map(|transaction| transaction.progress(state.own_group()));
        let snapshot = match within {
            Some(progress) => Some(state.begin_statement(progress, prepared.touches.tables())?),
            None => None,
        };
        let judged =
            within.map_or_else(Judged::default, |progress| state.transactions.judged(progress.id));
        let shard = state.shard.as_ref().filter(|_| looks_at_rows);
        let newest = || shard.map_or(Timestamp::MAX, |shard| shard.clock.last());
        Ok(Run {
            statement,
            execution: Execution::new(prepared, params, state.statement_memory())?.judged(judged),
            ended: None,
            time: state.now.wall.since_2000(),
            at: snapshot.unwrap_or_else(newest),
            term: shard.and_then(|shard| shard.leading()),
            departures: shard.map_or(0, |shard| shard.ledger.departures()),
            held: None,
            observed: LogIndex(0),
            slice_rows: state.config.limits.slice_rows,
            within,
            reads: RefCell::default(),
            locked: RefCell::default(),
            in_conflict: None,
            who: within.map(|progress| progress.id).or(who),
        })
    }
}

impl State {
    /// Executes one time slice of `attempt`, and sends its result rows to `sink`.
    pub fn advance_run(
        &self,
        run: &mut Run<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<ExecOutcome>> {
        let Some(ring) = &self.ring else { return Poll::Ready(Err(errors::starting())) };
        let Statement { context, access, .. } = run.statement;
        let shard = self.shard.as_ref().filter(|_| run.term.is_some());
        let at = match run.held {
            Some(_) if basalt_runtime::canary!(SliceReadsNewest) => Timestamp::MAX,
            _ => run.at,
        };
        let settings = settings_for(&run.statement);
        let activity = access.activity();
        let known = activity.as_deref().unwrap_or(&activity::NONE);
        let writes = run.within.and_then(|progress| self.transactions.writes_of(progress.id));
        // Track the read set even in autocommit mode, to check it against prepared transactions.
        let is_doubtful = shard.is_some_and(|shard| shard.ledger.has_prepared());
        let touches = &run.statement.prepared.touches;
        let needs_own = is_doubtful || touches.skips_locked || touches.fails_if_locked;
        let writes = writes.or(needs_own.then_some(&self.no_writes));
        let has_all = touches.locks_rows.is_some();
        let locking = (has_all || touches.skips_locked).then_some(Locking {
            rows: &run.locked,
            has_all,
            locks: &self.transactions.locks,
            who: run.who,
        });
        let own = writes.map(|writes| Own { writes, reads: &run.reads, locking });
        let reader = StoreReader::new(shard, &ring.state, context.user, &settings, at);
        let reader = reader.with_time(run.time).within(own).around(known, &context.objects);
        let slice = Slice::new(run.slice_rows);
        let (statement, time, execution) = (run.statement, run.time, &mut run.execution);
        let (result, observed) = self.evaluating(&ring.state, &statement, (time, &slice), |eval| {
            execution.advance(&reader, eval, &slice, sink)
        });
        run.observed = run.observed.max(reader.observed()).max(observed);
        run.in_conflict = reader.take_conflict();
        result
    }

    /// Pins the attempt's snapshot so that later time slices can read it.
    pub fn hold(&mut self, run: &Run<'_>) -> Option<Held> {
        let table_versions = self.table_versions(run);
        let shard = self.shard.as_mut()?;
        Some(Held { _hold: shard.store.hold(AsOf::ts(run.at)), table_versions })
    }

    /// Returns the version of each table that the statement reads or writes. A version changes when
    /// the table is truncated or redefined.
    pub fn table_versions(&self, run: &Run<'_>) -> Vec<Option<u64>> {
        let store = self.shard.as_ref().map(|shard| &shard.store);
        let touches = &run.statement.prepared.touches;
        let tables = touches.reads.iter().chain(&touches.writes);
        tables.map(|table| store.and_then(|store| store.shape_of(*table))).collect()
    }

    /// Returns whether the statement reads its transaction's global snapshot. That snapshot is
    /// never refreshed, so a restart would read the same rows.
    pub fn reads_fixed_snapshot(&self, run: &Run<'_>) -> bool {
        run.within.is_some_and(|progress| self.transactions.has_fixed_snapshot(progress.id))
    }

    /// Returns whether the attempt must restart, because since it began its tables were written,
    /// redefined or closed to writers, or a bucket migrated away.
    ///
    /// Concurrent writes are ignored on a [global snapshot](State::reads_fixed_snapshot), because
    /// the commit validates the reads.
    pub fn is_outdated(&self, run: &Run<'_>) -> bool {
        let Some(shard) = &self.shard else { return true };
        let touches = &run.statement.prepared.touches;
        let mut tables = touches.reads.iter().chain(&touches.writes);
        let is_written = tables.any(|table| shard.store.newest_write(*table) > run.at);
        let changed = is_written && !self.reads_fixed_snapshot(run)
            || run
                .held
                .as_ref()
                .is_some_and(|held| held.table_versions != self.table_versions(run))
            || touches.writes.iter().any(|table| shard.is_closed_to_writers(*table))
            || shard.ledger.departures() != run.departures;
        if changed {
            basalt_runtime::sometimes!("statement: tables changed concurrently");
        }
        changed && !basalt_runtime::canary!(SliceWritesBlindly)
    }
}
