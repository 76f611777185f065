//! A statement under way: what it was given, the snapshot that it reads, and how far it is.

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

/// What a statement did here: its tag, and the position its reply must wait for.
pub type Ran = (SqlResult<CommandTag>, Option<LogIndex>);

/// A statement under way on one snapshot.
pub struct Run<'a> {
    pub statement: Statement<'a>,
    pub execution: Execution<'a>,
    /// How it ended, while it still has to sleep.
    pub ended: Option<SqlResult<ExecOutcome>>,
    /// Microseconds since 2000, when it began.
    pub time: i64,
    /// What it reads is as of here.
    pub at: Timestamp,
    /// The term this instance led when it began; `None` if it reads none of its rows.
    pub term: Option<Term>,
    /// See [`Ledger::departures`](crate::txn::Ledger::departures).
    departures: u64,
    /// From the second slice on.
    pub held: Option<Held>,
    /// The highest log position of anything seen.
    pub observed: LogIndex,
    pub slice_rows: usize,
    /// Progress of the transaction over several statements that it is part of, unless it reads none of the rows here.
    pub within: Option<TransactionProgress>,
    /// What it has read, for its transaction.
    pub reads: RefCell<ReadSet>,
    /// The rows it has found, if they are to be locked.
    pub locked: RefCell<Vec<Row>>,
    /// The row that a new one is in conflict with, if it fails for that.
    pub in_conflict: Option<Row>,
    /// Whose rows it may change though they are locked.
    pub who: Option<TransactionId>,
}

/// What makes the snapshot of a statement last.
pub struct Held {
    /// Keeps the versions it reads.
    _hold: Hold,
    /// [Versions](State::table_versions) of its tables when it began.
    pub table_versions: Vec<Option<u64>>,
}

/// How a run ended.
pub enum End {
    Ran(Ran),
    /// Leadership was lost on the way; nothing was changed.
    Lost,
    /// Its tables were redefined or truncated, or rows have changed under a change of rows; nothing was
    /// changed.
    Outdated,
    /// An open transaction has changed a row that it wants to change; nothing was changed.
    Blocked(Row),
    /// It has read what a transaction over several replica sets may have changed, as somebody else decides; nothing
    /// was changed.
    InDoubt(TransactionId),
    /// It changes more than one entry of the log should have; nothing was changed yet.
    Large(ExecOutcome),
    /// It needs to know this; nothing was changed.
    Asks(Question),
    /// There is no memory for what it writes, but some is being freed; nothing was changed. With the error for who
    /// does not wait.
    Full(Wanted, SqlError),
}

impl<'a> Run<'a> {
    /// Begins a statement that [`State::runs_here`]; `who` has locked rows for it.
    ///
    /// # Errors
    /// As [`Execution::new`] and [`State::begin_statement`].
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
        // What it reads is compared with what is prepared.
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

    /// Makes what a statement has seen in its first slice last for the next ones.
    pub fn hold(&mut self, run: &Run<'_>) -> Option<Held> {
        let table_versions = self.table_versions(run);
        let shard = self.shard.as_mut()?;
        Some(Held { _hold: shard.store.hold(AsOf::ts(run.at)), table_versions })
    }

    /// A version of each table the statement touches, in the order of `touches`. It changes when the table is
    /// truncated or gets another definition.
    pub fn table_versions(&self, run: &Run<'_>) -> Vec<Option<u64>> {
        let store = self.shard.as_ref().map(|shard| &shard.store);
        let touches = &run.statement.prepared.touches;
        let tables = touches.reads.iter().chain(&touches.writes);
        tables.map(|table| store.and_then(|store| store.shape_of(*table))).collect()
    }

    /// Whether a statement reads its transaction's snapshot of all replica sets. That never moves on: run again, the
    /// statement would find the same rows.
    pub fn reads_fixed_snapshot(&self, run: &Run<'_>) -> bool {
        run.within.is_some_and(|progress| self.transactions.has_fixed_snapshot(progress.id))
    }

    /// Whether the tables of a statement were written to, or redefined, since it began, here or where rows of them have gone
    /// that it may have read.
    ///
    /// Writes do not count on a [fixed snapshot](State::reads_fixed_snapshot): its commit validates what it has read.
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
            basalt_runtime::sometimes!("statement: its rows changed under it");
        }
        changed && !basalt_runtime::canary!(SliceWritesBlindly)
    }
}
