//! Commits what a statement, or a transaction over several, has written that is too large for one entry of the log.
//!
//! Each turn appends and applies as many rows as others can wait for. Nobody sees them before the last entry, which
//! decides that all of them are written ([`storage::intents`](crate::storage)):
//!
//! ```text
//!   lock the tables ── are its rows free? ── rows ── rows ── … ── rows ── decision
//!   nobody else writes to them from here on …                              │ … until all intents are resolved
//!                                                                          └ the reply waits for this position
//! ```
//! What the statement has read still holds when the tables are locked, and so it does at the decision. Whoever wants
//! to write to these tables waits; as a large transaction that has its tables waits for nobody, there is no
//! deadlock. Readers are not concerned.
//!
//! If the statement is given up, or its leader is replaced, before the decision is in the log, nothing was written:
//! the leader says so ([`State::end_orphaned_intents`]), or the first entry of the next one does.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use basalt_base::{GroupId, LogIndex, SqlError, TableId, Term, TransactionId, TransactionProgress};
use basalt_consensus::group::commit_waiters::Release;
use basalt_consensus::raft::ProposeError;
use basalt_runtime::memory::{Demand, Wanted};
use basalt_runtime::{Completion, Now};
use basalt_session::Interrupt;
use basalt_shard::row_locks::Row;
use basalt_shard::{ShardMember, TURN_BYTES, TURN_ROWS};
use basalt_storage::Store;
use basalt_types::RowWrite;

use super::leader_state::LockedTables;
use super::write_admission;
use crate::memory::wait_for_room;
use crate::state::{Shared, State};
use crate::wait::{self, next_turn, unless_interrupted};

/// Entries that may be under way to the followers: enough to keep the disks busy, and no more than a heartbeat can
/// wait for.
const ENTRIES_UNDER_WAY: usize = 8;
/// A prepared transaction that writes to the same tables may wait for a replica set that does not answer. After so long
/// the others may write to the tables again, for as long.
const LOCKED_IN_VAIN_MAX: Duration = Duration::from_secs(1);
/// Rows whose locks are looked at in a turn.
const LOOKED_AT_PER_TURN: usize = 8 * TURN_ROWS;

/// Whether writes are too many, or too long, for one entry.
pub fn is_large(writes: &[RowWrite]) -> bool {
    rows_of_entry(writes) < writes.len()
}

/// How many of the first writes go into one entry; at least one.
pub fn rows_of_entry(writes: &[RowWrite]) -> usize {
    if basalt_runtime::canary!(CommitInOneTurn) {
        return writes.len();
    }
    let mut bytes = 0;
    let in_parts = basalt_runtime::buggify!("transaction: an entry for each quarter of the rows");
    let rows = if in_parts { (writes.len() / 4).max(1) } else { TURN_ROWS };
    let fit = writes.iter().take(rows).take_while(|write| {
        bytes += write.key.len() + write.row.as_ref().map_or(0, |row| row.len());
        bytes <= TURN_BYTES
    });
    fit.count().max(1)
}

/// How an attempt to commit ends.
pub enum LargeEnd {
    /// With the entry at this position.
    Committed(LogIndex),
    /// Nothing was written: this instance leads no more.
    Lost,
    /// Nothing was written: another transaction has locked this row.
    Blocked(Row),
    /// Nothing was written.
    Failed(SqlError),
}

/// A large transaction that has its tables for itself.
pub struct LargeCommit<'a> {
    me: &'a Shared,
    tables: Rc<BTreeSet<TableId>>,
    /// This instance leads in it.
    term: Term,
    interrupt: &'a Interrupt,
}

impl<'a> LargeCommit<'a> {
    /// Waits until these tables can be locked. The caller then has to check that what was read still holds.
    ///
    /// # Errors
    /// [`LargeEnd::Lost`], and [`LargeEnd::Failed`] by `interrupt`.
    pub async fn begin(
        me: &'a Shared,
        tables: BTreeSet<TableId>,
        interrupt: &'a Interrupt,
    ) -> Result<LargeCommit<'a>, LargeEnd> {
        let tables = Rc::new(tables);
        let began_in = me.borrow().leading_term().map_err(|_| LargeEnd::Lost)?;
        let mut since = me.borrow().now.mono;
        loop {
            interrupt.check().map_err(LargeEnd::Failed)?;
            // Another leader may have discarded what the caller has read.
            if me.borrow().leading_term() != Ok(began_in) {
                return Err(LargeEnd::Lost);
            }
            if let Some(term) = me.borrow_mut().lock_tables(&tables)? {
                return Ok(LargeCommit { me, tables, term, interrupt });
            }
            wait::pause(me).await;
            if me.borrow().now.mono >= since + LOCKED_IN_VAIN_MAX {
                if me.borrow_mut().large.let_go(&tables) {
                    basalt_runtime::sometimes!(
                        "transaction: a large one lets others write for a while"
                    );
                    wait::pause_for(me, LOCKED_IN_VAIN_MAX).await;
                }
                since = me.borrow().now.mono;
            }
        }
    }

    /// Whether rows are free, or locked for `who`.
    ///
    /// # Errors
    /// [`LargeEnd::Blocked`], and those of [`LargeCommit::begin`].
    pub async fn check_locks(
        &self,
        writes: &[RowWrite],
        who: Option<TransactionId>,
    ) -> Result<(), LargeEnd> {
        for some in writes.chunks(LOOKED_AT_PER_TURN) {
            self.next_turn().await?;
            let state = self.me.borrow();
            let rows = some.iter().flat_map(|write| state.locked_by(write));
            if let Some(row) = state.transactions.locks.in_the_way(rows, who) {
                return Err(LargeEnd::Blocked(row));
            }
        }
        Ok(())
    }

    /// Commits `writes`, at most one a row.
    pub async fn commit(self, writes: Vec<RowWrite>) -> LargeEnd {
        let decide = |shard: &mut ShardMember, now| shard.decide_intents(now, true);
        match self.write(writes, decide).await {
            Ok(index) => LargeEnd::Committed(index),
            Err(end) => end,
        }
    }

    /// Prepares `writes`, at most one a row, as what the transaction `id` has written here; `anchor` decides about it.
    /// Nobody else writes to these tables until it has ended.
    pub async fn prepare(
        self,
        writes: Vec<RowWrite>,
        id: TransactionId,
        anchor: GroupId,
    ) -> Result<LogIndex, LargeEnd> {
        basalt_runtime::sometimes!(
            "transaction: a large one is prepared in one of several replica sets"
        );
        self.write(writes, |shard, now| shard.prepare_intents(now, id, anchor)).await
    }

    /// Appends `writes` as intents, and then what `end` says of them.
    async fn write(
        &self,
        writes: Vec<RowWrite>,
        end: impl FnOnce(&mut ShardMember, Now) -> Result<LogIndex, ProposeError>,
    ) -> Result<LogIndex, LargeEnd> {
        let mut wanted = Wanted { bytes: 0, demand: Demand::Delete };
        for some in writes.chunks(LOOKED_AT_PER_TURN) {
            self.next_turn().await?;
            wanted = wanted.and(Store::memory_for(some));
        }
        wait_for_room(self.me, wanted, self.interrupt).await.map_err(LargeEnd::Failed)?;
        basalt_runtime::sometimes!("transaction: committed in several entries");
        let mut under_way: VecDeque<Completion<Release>> = VecDeque::new();
        let mut writes = writes.into_iter();
        while !writes.as_slice().is_empty() {
            if under_way.len() >= ENTRIES_UNDER_WAY
                && let Some(oldest) = under_way.pop_front()
            {
                unless_interrupted(self.interrupt, oldest).await;
            }
            self.next_turn().await?;
            let entry: Vec<RowWrite> = {
                let count = rows_of_entry(writes.as_slice());
                writes.by_ref().take(count).collect()
            };
            under_way.push_back(self.append(&entry)?);
            if basalt_runtime::buggify!("transaction: a pause between its entries") {
                wait::pause(self.me).await;
            }
        }
        self.next_turn().await?;
        while self.tables.iter().any(|table| self.me.borrow().is_frozen(*table)) {
            write_admission::pause(self.me).await;
            self.next_turn().await?;
        }
        let state = &mut *self.me.borrow_mut();
        let now = state.now;
        let shard = state.shard.as_mut().ok_or(LargeEnd::Lost)?;
        end(shard, now).map_err(|_| LargeEnd::Lost)
    }

    fn append(&self, writes: &[RowWrite]) -> Result<Completion<Release>, LargeEnd> {
        let state = &mut *self.me.borrow_mut();
        let now = state.now;
        let shard = state.shard.as_mut().ok_or(LargeEnd::Lost)?;
        let index = shard.write_intents(now, writes).map_err(|_| LargeEnd::Lost)?;
        Ok(shard.wait_committed(&state.spawner, index))
    }

    /// Waits for a turn in which this instance may write.
    pub async fn next_turn(&self) -> Result<(), LargeEnd> {
        loop {
            next_turn(self.me).await;
            self.interrupt.check().map_err(LargeEnd::Failed)?;
            let (leads, may_write) = {
                let state = self.me.borrow();
                let leads = |shard: &ShardMember| shard.leading() == Some(self.term);
                (
                    state.shard.as_ref().is_some_and(leads),
                    state.leads_rows() && !state.is_log_full(),
                )
            };
            match (leads, may_write) {
                (false, _) => return Err(LargeEnd::Lost),
                (true, true) => return Ok(()),
                (true, false) => wait::pause(self.me).await,
            }
        }
    }
}

/// Commits a transaction over several statements that [is large](crate::shard::transactions::Transactions::is_large).
pub async fn commit_kept(
    me: &Shared,
    progress: TransactionProgress,
    interrupt: &Interrupt,
) -> LargeEnd {
    match take_kept(me, progress, interrupt).await {
        Ok((commit, writes)) => {
            basalt_runtime::sometimes!("transaction: several statements commit in several entries");
            commit.commit(writes).await
        }
        Err(end) => end,
    }
}

/// Locks the tables of a transaction that is kept here and may commit; gives what it has written.
pub async fn take_kept<'a>(
    me: &'a Shared,
    progress: TransactionProgress,
    interrupt: &'a Interrupt,
) -> Result<(LargeCommit<'a>, Vec<RowWrite>), LargeEnd> {
    let tables = me.borrow().transactions.tables_of(progress.id);
    let commit = LargeCommit::begin(me, tables, interrupt).await?;
    // While its tables are locked nothing becomes invalid that is valid now.
    let may_commit = {
        let state = &mut *me.borrow_mut();
        let (transactions, shard) = state.kept_transactions().map_err(LargeEnd::Failed)?;
        let validated = transactions.validate(shard, progress).map(drop);
        validated.and_then(|()| state.check_orphans(progress.id, &[]))
    };
    may_commit.map_err(LargeEnd::Failed)?;
    let mut writes = Vec::new();
    let mut last = None;
    loop {
        commit.next_turn().await?;
        let state = me.borrow();
        let kept = state.transactions.writes_of(progress.id).ok_or(LargeEnd::Lost)?;
        let some = kept.writes_behind(last.as_ref(), LOOKED_AT_PER_TURN);
        last = some.last().cloned();
        if last.is_none() {
            break;
        }
        let shard = state.shard.as_ref().ok_or(LargeEnd::Lost)?;
        let some = shard.that_matter(some);
        shard.check_writes(&some, progress.id).map_err(LargeEnd::Failed)?;
        writes.extend(some);
    }
    Ok((commit, writes))
}

impl State {
    /// Locks tables for a large transaction; gives the term in which this instance leads, or `None` if they cannot
    /// be locked yet.
    fn lock_tables(&mut self, tables: &Rc<BTreeSet<TableId>>) -> Result<Option<Term>, LargeEnd> {
        let leads = self.leads_rows();
        let Some(shard) = self.shard.as_ref().filter(|_| leads) else { return Err(LargeEnd::Lost) };
        let is_free =
            self.large.is_free_for(tables) && !shard.store.has_intents() && !shard.snapshot_is_due;
        if !is_free {
            basalt_runtime::sometimes!("transaction: a large one waits for another");
            return Ok(None);
        }
        self.large = LockedTables(Rc::downgrade(tables));
        if tables.iter().any(|table| shard.ledger.writer_to(*table).is_some()) {
            // Nobody prepares any more, and those that have are about to end.
            return Ok(None);
        }
        Ok(shard.leading())
    }

    /// Part of the housekeeping: says that intents were never written whose statement was given up.
    pub fn end_orphaned_intents(&mut self) {
        let now = self.now;
        let is_over = self.large.is_free();
        let is_orphaned = |shard: &&mut ShardMember| {
            let is_undecided =
                shard.store.has_open_intents() && !shard.ledger.has_prepared_intents();
            is_over && is_undecided && shard.may_serve(now)
        };
        if let Some(shard) = self.shard.as_mut().filter(is_orphaned) {
            basalt_runtime::sometimes!("transaction: a large one was given up half-way");
            // Refused by a leader that hands its lead over: the next one ends them.
            let _ = shard.decide_intents(now, false);
        }
    }
}
