//! The end of a local statement attempt: validating it, locking the rows that it returned, and
//! committing or buffering its writes.

use basalt_base::{LogIndex, SqlError, SqlResult, SqlState, TransactionId, TransactionProgress};
use basalt_exec::ExecOutcome;
use basalt_parser::SessionStmt;
use basalt_plan::Plan;
use basalt_session::Interrupt;
use basalt_shard::ShardMember;
use basalt_shard::row_locks::{Locker, Row, rows_of};
use basalt_shard::transactions::read_changed;
use basalt_storage::Store;
use basalt_types::RowWrite;

use super::attempt::{End, Run};
use crate::state::{Shared, State};
use crate::txn::large_commit::{LargeCommit, LargeEnd, is_large};
use crate::txn::write_admission::HeldBack;
use crate::wait::next_turn;

impl State {
    /// Returns the lock keys that `write` needs: its row and any unique index keys.
    pub fn locked_by(&self, write: &RowWrite) -> impl Iterator<Item = Row> {
        self.shard.as_ref().into_iter().flat_map(move |shard| rows_of(&shard.store, write))
    }

    /// Returns a prepared transaction whose outcome could change the rows that the statement has
    /// read. If `has_more_slices` is set, also considers the rows that it may still read.
    pub fn in_doubt(&self, run: &Run<'_>, goes_on: bool) -> Option<TransactionId> {
        let shard = self.shard.as_ref().filter(|shard| shard.ledger.has_prepared())?;
        let mut tables = run.statement.prepared.touches.tables();
        if run.held.is_some() {
            // No transaction was prepared on these tables in the first slice. A reader's snapshot
            // is unaffected by later ones, but a writer must wait for them.
            let writes = !run.statement.prepared.touches.writes.is_empty();
            return tables.filter(|_| writes && !goes_on).find_map(|t| shard.ledger.writer_to(t));
        }
        if goes_on {
            return tables.find_map(|table| shard.ledger.writer_to(table));
        }
        let reads = run.reads.borrow();
        let within = run.within.map(|progress| progress.id);
        let earlier = within.into_iter().flat_map(|id| self.transactions.reads_of(id));
        shard.prepared_over(within, earlier.chain([(&*reads, run.at)]))
    }

    /// Locks the rows returned by a `SELECT … FOR UPDATE` or `FOR SHARE`. Returns `None` on
    /// success, and otherwise the outcome that ends the attempt.
    pub fn lock_found(&mut self, run: &Run<'_>, wait: Option<LogIndex>) -> Option<End> {
        let touches = &run.statement.prepared.touches;
        let shares = touches.shares_rows();
        if run.within.is_none() && touches.fails_if_locked {
            // An autocommit statement takes no locks, but `NOWAIT` must still fail on rows that
            // others have locked.
            let (rows, locks) = (run.locked.take(), &self.transactions.locks);
            return locks.in_the_way_of(rows.into_iter(), None, shares).map(End::Blocked);
        }
        let progress = run.within.filter(|_| !run.locked.borrow().is_empty())?;
        if !self.may_write(progress.id) {
            return Some(End::Ran((Err(read_changed()), wait)));
        }
        let shard = self.shard.as_ref().filter(|_| run.held.is_some());
        if shard.is_some_and(|shard| !run.reads.borrow().holds_since(&shard.store, run.at)) {
            basalt_runtime::sometimes!("transaction: rows changed before they could be locked");
            return Some(match self.reads_fixed_snapshot(run) {
                true => End::Ran((Err(read_changed()), wait)),
                false => End::Outdated,
            });
        }
        let locks = &mut self.transactions.locks;
        let in_the_way = locks.in_the_way_of(run.locked.borrow().iter().cloned(), run.who, shares);
        if let Some(row) = in_the_way {
            return Some(End::Blocked(row));
        }
        locks.take(run.locked.take().into_iter(), Locker::of(progress).sharing(shares));
        None
    }

    /// Records the statement's reads and writes in its explicit transaction, if it has one, and
    /// passes `result` through.
    pub fn end_within(
        &mut self,
        run: &mut Run<'_>,
        result: SqlResult<ExecOutcome>,
    ) -> SqlResult<ExecOutcome> {
        let Some(progress) = run.within else { return result };
        let writes = result.as_ref().ok().map(|outcome| &outcome.writes[..]);
        let kept = self.kept_transactions().and_then(|(transactions, shard)| {
            let orphans = run.execution.take_orphans();
            transactions.record(shard, progress, run.reads.take(), writes, orphans)
        });
        let transaction = run.statement.context.transaction.as_ref();
        let group = self.own_group();
        if result.is_err() {
            // A failed statement still counts as a read, because its error may depend on rows.
            transaction.inspect(|transaction| transaction.look(group));
        }
        let outcome = result?;
        kept?;
        if let Plan::Session(SessionStmt::SetConstraints { names, is_deferred }) =
            &run.statement.prepared.plan
        {
            self.set_constraints(progress, names, *is_deferred)?;
        }
        transaction.inspect(|transaction| transaction.advance(group, !outcome.writes.is_empty()));
        Ok(outcome)
    }

    /// Validates a statement's writes, and then commits them or buffers them in its transaction.
    /// Any other outcome tells the caller to wait, restart or take the large-write path.
    pub fn end_with_writes(&mut self, run: &mut Run<'_>, outcome: ExecOutcome) -> End {
        match self.is_held_back(run.statement.prepared) {
            Some(HeldBack::UniqueIndex) => {
                basalt_runtime::sometimes!("statement: restarted by a unique index build");
                return End::Outdated;
            }
            Some(HeldBack::LargeTransaction) => {
                basalt_runtime::sometimes!("statement: restarted by a large commit");
                return End::Outdated;
            }
            Some(HeldBack::Snapshot) => {
                basalt_runtime::sometimes!("statement: restarted by a global snapshot");
                return End::Outdated;
            }
            _ => {}
        }
        if !self.shard.as_ref().is_some_and(|s| s.may_serve(self.now)) {
            return End::Lost;
        }
        let wait = self.unsettled(run.observed);
        if let Some(progress) = run.within
            && !self.may_write(progress.id)
        {
            return End::Ran((Err(read_changed()), wait));
        }
        if run.held.is_some() && self.is_outdated(run) {
            return End::Outdated;
        }
        let prepared =
            self.shard.as_ref().and_then(|s| s.ledger.in_the_way(&outcome.writes, run.who));
        if let Some(transaction) = prepared {
            return End::InDoubt(transaction);
        }
        let rows = outcome.writes.iter().flat_map(|write| self.locked_by(write));
        if let Some(row) = self.transactions.locks.in_the_way(rows, run.who) {
            return End::Blocked(row);
        }
        if !self.owns_all_of(&outcome.writes) {
            return End::Ran((Err(SqlError::rows_elsewhere()), wait));
        }
        if let Some(end) = self.lock_found(run, wait) {
            return end;
        }
        if is_large(&outcome.writes) {
            return End::Large(outcome);
        }
        if run.within.is_some() {
            let tag = self.end_within(run, Ok(outcome)).map(|outcome| outcome.tag);
            return End::Ran((tag, wait));
        }
        End::Ran(match self.commit(&outcome.writes) {
            Ok(index) => (Ok(outcome.tag), Some(index)),
            Err(error) if error.state == SqlState::OutOfMemory && self.frees_memory() => {
                return End::Full(Store::memory_for(&outcome.writes), error);
            }
            Err(error) => (Err(error), wait),
        })
    }
}

/// Buffers a large statement's writes in its transaction, one batch per turn.
pub async fn keep_large(
    me: &Shared,
    mut run: Run<'_>,
    progress: TransactionProgress,
    outcome: ExecOutcome,
    interrupt: &Interrupt,
) -> End {
    basalt_runtime::sometimes!("transaction: large write buffered over several turns");
    let ExecOutcome { tag, writes } = outcome;
    let mut writes = writes.into_iter();
    let mut part = 0;
    while !writes.as_slice().is_empty() {
        next_turn(me).await;
        let state = &mut *me.borrow_mut();
        if state.shard.as_ref().and_then(ShardMember::leading) != run.term
            || !state.transactions.is_within(progress)
        {
            return End::Lost;
        }
        let some: Vec<RowWrite> = writes.by_ref().take(basalt_shard::TURN_ROWS).collect();
        let rows = some.iter().flat_map(|write| state.locked_by(write));
        if let Some(row) = state.transactions.locks.in_the_way(rows, run.who) {
            return End::Blocked(row);
        }
        let kept = interrupt.check().and_then(|()| {
            let (transactions, shard) = state.kept_transactions()?;
            transactions.record_part(shard, progress, part, &some)
        });
        if let Err(error) = kept {
            return End::Ran((Err(error), state.unsettled(run.observed)));
        }
        part += 1;
    }
    let state = &mut *me.borrow_mut();
    let wait = state.unsettled(run.observed);
    let kept = state.kept_transactions().and_then(|(transactions, shard)| {
        let orphans = run.execution.take_orphans();
        transactions.record(shard, progress, run.reads.take(), Some(&[]), orphans)
    });
    if let (Ok(()), Some(transaction)) = (&kept, &run.statement.context.transaction) {
        transaction.advance(state.own_group(), true);
    }
    End::Ran((kept.map(|()| tag), wait))
}

/// Commits the writes of a large autocommit statement in several log entries.
pub async fn commit_large(
    me: &Shared,
    run: Run<'_>,
    outcome: ExecOutcome,
    interrupt: &Interrupt,
) -> End {
    let touches = &run.statement.prepared.touches;
    let tables = touches.reads.iter().chain(&touches.writes).copied().collect();
    let ended = match LargeCommit::begin(me, tables, interrupt).await {
        Ok(_) if me.borrow().is_outdated(&run) => return End::Outdated,
        // One check suffices, because no bucket migrates while the tables are locked.
        Ok(_) if !me.borrow().owns_all_of(&outcome.writes) => {
            return End::Ran((Err(SqlError::rows_elsewhere()), None));
        }
        Ok(commit) => {
            let (who, observed) = (run.who, run.observed);
            // Release the statement's snapshot and memory, which are no longer needed.
            drop(run);
            let ended = match commit.check_locks(&outcome.writes, who).await {
                Ok(()) => commit.commit(outcome.writes).await,
                Err(ended) => ended,
            };
            (ended, observed)
        }
        Err(ended) => (ended, run.observed),
    };
    match ended {
        (LargeEnd::Committed(index), _) => End::Ran((Ok(outcome.tag), Some(index))),
        (LargeEnd::Lost, _) => End::Lost,
        (LargeEnd::Blocked(row), _) => End::Blocked(row),
        (LargeEnd::Failed(error), observed) => {
            End::Ran((Err(error), me.borrow().unsettled(observed)))
        }
    }
}
