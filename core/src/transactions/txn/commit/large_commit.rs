//! Commits of statements and transactions whose writes are too large for one log entry.
//!
//! Each turn appends and applies one batch of rows as write intents. They stay invisible until a
//! final entry commits them all:
//!
//! ```text
//!   lock the tables ── check row locks ── rows ── rows ── … ── rows ── decision
//!   other writers are blocked from here …                               │ … until all intents are resolved
//!                                                                       └ the response waits for this entry
//! ```
//! The reads are validated once the tables are locked, so they still hold at the decision. Other
//! writers of these tables wait. This cannot deadlock, because a large transaction waits for no
//! other transaction once it has its tables, and first closes [gates](super::gates) if it spans
//! replica sets. Readers are not blocked.
//!
//! A transaction's buffer is read twice, a batch at a time: to check its writes, and to log them. A
//! copy of all writes would double its memory.
//!
//! The writes that a transaction has [spilled](crate::persistence::cold::spill) come first. They
//! are read from disk as they are logged. Those to cold tables become *staged* intents, which
//! replicas can flush before the decision. Those to tables in memory are *deferred* unless there is
//! ample room for intents: replicas keep them on disk, and apply them after the decision. The
//! entries also carry the transaction's [history](crate::transactions::txn::history), which is read
//! from its buffer in the same steps.
//!
//! If the statement is canceled or the leader changes before the decision is logged, the intents
//! are aborted, either by this leader ([`abort_orphaned_intents`]) or by the next leader's
//! first entry.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::Duration;

use basalt_base::{
    GroupId, LogIndex, SqlError, SqlResult, TableId, Term, TransactionId, TransactionProgress,
};
use basalt_consensus::group::commit_waiters::EntryOutcome;
use basalt_exec::RowOrder;
use basalt_runtime::memory::{MemoryDemand, MemoryRequest};
use basalt_runtime::{Completion, Mono};
use basalt_session::Interrupt;
use basalt_shard::feed::{EntryBuilder, LoggedWrites, RowVersion};
use basalt_shard::row_locks::{LockRequest, write_locks};
use basalt_shard::schema_change::ShardDraft;
use basalt_shard::transactions::transaction_lost;
use basalt_shard::txn::receipts::Receipt;
use basalt_shard::write_buffer::{WriteBuffer, statement_at};
use basalt_shard::write_buffer::{size_of_write, uncounted_bytes};
use basalt_shard::{ShardReplica, TURN_BYTES, TURN_ROWS};
use basalt_storage::cold::{SpilledRows, SpilledVersion};
use basalt_storage::{DIRECTORY_INDEX, Store};
use basalt_types::RowWrite;

use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::replicas::leader::LockedTables;
use crate::context::state::{InstanceHandle, State};
use crate::persistence::cold;
use crate::persistence::cold::spill::{wait_for_ranks, wait_until_spilled};
use crate::services::memory::{wait_for_memory, with_size_hint};
use crate::services::wait::{self, next_turn, unless_interrupted};
use crate::transactions::txn::history::HistoryScope;
use crate::transactions::txn::locks::write_admission::{self, WriteDelay};

/// The maximum number of uncommitted intent entries: enough to keep the disks busy, but few enough
/// not to delay heartbeats.
const ENTRIES_IN_FLIGHT_MAX: usize = 8;
/// How long the tables stay locked while waiting for a prepared transaction on them, which may
/// depend on an unreachable replica set. The lock is then released for the same duration so that
/// others can write.
pub(super) const LOCK_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a commit of writes in memory waits before it looks again for ranks that are on disk.
const RANKS_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The number of rows that are checked per turn.
const ROWS_CHECKED_PER_TURN: usize = 8 * TURN_ROWS;
/// The same for rows that must be copied from a transaction's buffer first.
const BUFFERED_ROWS_PER_TURN: usize = 2 * TURN_ROWS;
/// Spilled writes become intents only if the free memory is this multiple of their size. The rest
/// is for the keys of the intents and for the log.
const INTENT_ROOM_FACTOR: u64 = 3;
/// The smallest size in bytes with which a write counts for that purpose. An intent takes about 150
/// bytes besides its row, so the multiple would not cover a delete or a narrow row.
const INTENT_WRITE_BYTES_MIN: u64 = 96;

/// Returns whether `writes` exceed `entry_rows` rows or the byte limit of one log entry.
pub fn is_large(writes: &[RowWrite], entry_rows: usize) -> bool {
    entry_batch_len(writes, entry_rows) < writes.len()
}

/// Returns how many leading `writes` fit in a log entry of up to `entry_rows` rows, which is at
/// least one.
pub fn entry_batch_len(writes: &[RowWrite], entry_rows: usize) -> usize {
    if basalt_runtime::canary!(CommitInOneTurn) {
        return writes.len();
    }
    let mut bytes = 0;
    let is_split = basalt_runtime::buggify!("transaction: writes split into four entries");
    let rows = if is_split { (writes.len() / 4).max(1) } else { entry_rows };
    let fit = writes.iter().take(rows).take_while(|write| {
        bytes += size_of_write(write) - uncounted_bytes(write);
        bytes <= TURN_BYTES
    });
    fit.count().max(1)
}

/// The reason that a large commit has ended without committing.
pub enum LargeCommitError {
    /// This instance lost leadership.
    LeadershipLost,
    /// Another transaction holds the lock on this row.
    Blocked(LockRequest),
    /// The commit failed with this error.
    Failed(SqlError),
}

/// The memory that the deferred writes of a commit will take, in bytes.
#[derive(Clone, Copy)]
struct DeferredGrowth {
    /// The growth of the tables with the writes so far, after the replaced tables have been freed.
    current: i64,
    /// The highest value that `current` has had, or 0. It has been admitted.
    peak: u64,
    /// The estimated size of all tables after the commit.
    total: u64,
}

impl DeferredGrowth {
    /// Returns the initial state for the transaction `id`, or `None` if it defers no writes.
    fn of(state: &State, id: TransactionId) -> Option<DeferredGrowth> {
        let shard = state.replicas.shard.as_ref()?;
        let (store, buffer) = (&shard.store, state.transactions.writes_of(id)?.built_store()?);
        let in_memory = || buffer.tables().filter(|table| !store.is_cold(table.id));
        let spilled = || in_memory().filter_map(|table| buffer.spilled_writes(table.id));
        let bytes: u64 = spilled()
            .map(|writes| writes.buffered_bytes().max(writes.versions() * INTENT_WRITE_BYTES_MIN))
            .sum();
        let free = state.memory.usage(&state.env, &state.replicas).available(MemoryDemand::Growth);
        let is_deferred = INTENT_ROOM_FACTOR * bytes > free
            || bytes > 0 && store.bytes() > state.env.config.limits.cold.defer_at;
        let discarded = shard.drafts().get(&id).into_iter().flat_map(ShardDraft::discarded_tables);
        let is_freed = |table: &TableId| !store.is_cold(*table) && buffer.table_keys(*table) == 0;
        let freed: u64 = discarded.filter(is_freed).map(|table| store.table_bytes(table)).sum();
        let growth: i64 = spilled().map(|writes| writes.growth()).sum();
        let total = store.bytes().saturating_sub(freed).saturating_add_signed(growth);
        is_deferred.then_some(DeferredGrowth { current: -(freed as i64), peak: 0, total })
    }
}

/// A large commit in progress, which holds exclusive write locks on its tables.
pub struct LargeCommit<'a> {
    instance: &'a InstanceHandle,
    tables: Rc<BTreeSet<TableId>>,
    /// The leader term in which the tables were locked.
    term: Term,
    interrupt: &'a Interrupt,
    /// The transaction that commits, or `None` for an autocommit statement.
    transaction: Option<TransactionProgress>,
    /// The number of that transaction's writes in memory that have yet to be logged.
    buffered: usize,
    /// The memory that the intents for the checked writes need.
    wanted: MemoryRequest,
    /// The spilled writes of that transaction.
    spilled: Vec<SpilledRows>,
    /// The growth so far, if the spilled writes to tables in memory are deferred.
    deferred: Option<DeferredGrowth>,
    builder: EntryBuilder,
    /// The entries that are not known to be committed, oldest first.
    in_flight: VecDeque<Completion<EntryOutcome>>,
    /// The primary participant, if this is the prepare of a distributed transaction.
    primary: Option<GroupId>,
}

impl<'a> LargeCommit<'a> {
    /// Waits for and takes the locks on `tables`. The caller must then validate its reads.
    ///
    /// # Errors
    /// [`LargeCommitError::LeadershipLost`], or [`LargeCommitError::Failed`] with the error of
    /// `interrupt`.
    pub async fn begin(
        instance: &'a InstanceHandle,
        tables: BTreeSet<TableId>,
        interrupt: &'a Interrupt,
    ) -> Result<LargeCommit<'a>, LargeCommitError> {
        let tables = Rc::new(tables);
        // Stay in this term, because another leader may discard rows that the caller has read.
        let term = instance
            .borrow()
            .replicas
            .leading_term()
            .map_err(|_| LargeCommitError::LeadershipLost)?;
        let entry_rows = instance.borrow().env.config.limits.entry_rows;
        let mut since = instance.borrow().env.now.mono;
        loop {
            interrupt.check().map_err(LargeCommitError::Failed)?;
            if instance.borrow_mut().try_lock_for_large_commit(term, &tables)? {
                return Ok(LargeCommit {
                    instance,
                    tables,
                    term,
                    interrupt,
                    transaction: None,
                    buffered: 0,
                    wanted: MemoryRequest { bytes: 0, demand: MemoryDemand::Delete },
                    spilled: Vec::new(),
                    deferred: None,
                    builder: EntryBuilder::for_intents(entry_rows),
                    in_flight: VecDeque::new(),
                    primary: None,
                });
            }
            wait::pause(instance).await;
            if instance.borrow().env.now.mono >= since + LOCK_WAIT_MAX {
                if instance
                    .borrow_mut()
                    .replicas
                    .leader_state_in(term)
                    .is_some_and(|leader| leader.large_commit_lock.release(&tables))
                {
                    basalt_runtime::sometimes!("transaction: large commit yields its table locks");
                    wait::pause_for(instance, LOCK_WAIT_MAX).await;
                }
                since = instance.borrow().env.now.mono;
            }
        }
    }

    /// Checks that no transaction other than `lock_owner` holds a lock that conflicts with
    /// `requests` or `writes`.
    ///
    /// # Errors
    /// [`LargeCommitError::Blocked`], or the errors of [`LargeCommit::begin`].
    pub async fn check_locks(
        &self,
        mut requests: impl Iterator<Item = LockRequest>,
        writes: &[RowWrite],
        lock_owner: Option<TransactionId>,
    ) -> Result<(), LargeCommitError> {
        let mut batches = writes.chunks(ROWS_CHECKED_PER_TURN);
        loop {
            let others: Vec<_> = requests.by_ref().take(ROWS_CHECKED_PER_TURN).collect();
            let batch = batches.next().unwrap_or_default();
            if others.is_empty() && batch.is_empty() {
                return Ok(());
            }
            self.next_turn().await?;
            let state = self.instance.borrow();
            let store =
                &state.replicas.shard.as_ref().ok_or(LargeCommitError::LeadershipLost)?.store;
            let rows = batch.iter().flat_map(|write| write_locks(store, write)).chain(others);
            if let Some(row) = state.transactions.locks.first_conflict(rows, lock_owner) {
                return Err(LargeCommitError::Blocked(row));
            }
        }
    }

    /// Prepares the writes as this replica set's part of the distributed transaction `id`, whose
    /// outcome `primary` decides. The tables stay locked until the transaction is resolved.
    pub async fn prepare(
        mut self,
        id: TransactionId,
        primary: GroupId,
    ) -> Result<LogIndex, LargeCommitError> {
        basalt_runtime::sometimes!("transaction: large prepare");
        self.primary = Some(primary);
        let end = |state: &mut State| prepare_intents(&state.env, &mut state.replicas, id, primary);
        self.write(Vec::new(), Vec::new(), end).await
    }

    /// Appends the writes as intents in batches, and then calls `end` to append the commit or
    /// prepare entry. Returns that entry's index. The intents are aborted if `end` appends none.
    ///
    /// An autocommit statement passes its `writes`, at most one per row, and the `orders` of the
    /// first ones. A transaction passes none, because they are in its buffer.
    pub async fn write(
        mut self,
        writes: Vec<RowWrite>,
        orders: Vec<RowOrder>,
        end: impl FnOnce(&mut State) -> Result<LogIndex, LargeCommitError>,
    ) -> Result<LogIndex, LargeCommitError> {
        if let Some(progress) = self.transaction.filter(|_| !self.spilled.is_empty()) {
            Box::pin(self.stage(progress)).await?;
        }
        for batch in writes.chunks(ROWS_CHECKED_PER_TURN) {
            self.next_turn().await?;
            self.add_demand(batch)?;
        }
        wait_for_memory(self.instance, self.wanted, self.interrupt)
            .await
            .map_err(LargeCommitError::Failed)?;
        basalt_runtime::sometimes!("transaction: committed in several entries");
        self.log_intents(writes, orders).await?;
        self.next_turn().await?;
        let (primary, tables) = (self.primary, self.tables.clone());
        let is_frozen = move |state: &State| match primary {
            // Other participants must not wait, because the snapshot may wait for the primary.
            Some(primary) if primary == state.replicas.own_group() => {
                state.admission().has_freeze()
            }
            Some(primary) => state.admission().has_freeze_without(primary),
            None => tables.iter().any(|table| state.admission().is_frozen(*table)),
        };
        while is_frozen(&self.instance.borrow()) {
            write_admission::wait_while(self.instance, is_frozen.clone()).await;
            self.next_turn().await?;
        }
        let state = &mut *self.instance.borrow_mut();
        self.assert_holds_locks(&state.replicas);
        end(state)
    }

    /// Adds the memory for the intents of `writes` to the demand, and checks the disk space for
    /// them.
    fn add_demand(&mut self, writes: &[RowWrite]) -> Result<(), LargeCommitError> {
        self.wanted = self.wanted.plus(Store::memory_for(writes));
        let state = &*self.instance.borrow();
        state
            .disk_space
            .check(&state.env, &state.replicas, writes)
            .map_err(LargeCommitError::Failed)
    }

    /// Returns up to `limit` of the transaction's writes in memory that follow `last`, which
    /// becomes the last of them.
    fn read_buffer(
        &self,
        last: &mut Option<RowWrite>,
        limit: usize,
    ) -> Result<Vec<RowWrite>, LargeCommitError> {
        let state = self.instance.borrow();
        let buffer = self.transaction.and_then(|own| state.transactions.writes_of(own.id));
        let buffer = buffer.ok_or(LargeCommitError::LeadershipLost)?;
        let writes = buffer.store().next_writes(last.as_ref(), limit);
        *last = writes.last().cloned();
        Ok(writes)
    }

    /// Asserts that this commit may append to the log. Its reads were validated only once, so that
    /// requires the term and the table locks under which they were.
    fn assert_holds_locks(&self, replicas: &Replicas) {
        assert_eq!(
            replicas.leading_term().ok(),
            Some(self.term),
            "a large commit outlived its term"
        );
        let lock = replicas.current_leader_state().map(|leader| &leader.large_commit_lock);
        assert!(
            lock.is_some_and(|lock| lock.is_held_by(&self.tables)),
            "a large commit has lost its table locks"
        );
    }

    /// Appends `writes`, or the buffered ones, and their history as intents, one entry per turn.
    async fn log_intents(
        &mut self,
        writes: Vec<RowWrite>,
        orders: Vec<RowOrder>,
    ) -> Result<(), LargeCommitError> {
        let entry_rows = self.instance.borrow().env.config.limits.entry_rows;
        let (mut writes, mut orders) = (writes.into_iter(), orders.into_iter());
        let (mut batch, is_transaction) = (VecDeque::new(), self.transaction.is_some());
        let mut last = None;
        while self.buffered > 0 || !writes.as_slice().is_empty() || !batch.is_empty() {
            self.wait_for_window().await;
            self.next_turn().await?;
            if batch.is_empty() && writes.as_slice().is_empty() {
                writes = self.read_buffer(&mut last, entry_rows)?.into_iter();
                // The writes must be those that were checked.
                if writes.len() != entry_rows.min(self.buffered) {
                    let message = "a transaction's writes have changed during its commit";
                    return Err(LargeCommitError::Failed(SqlError::internal(message)));
                }
                self.buffered -= writes.len();
            }
            if batch.is_empty() {
                let count = entry_batch_len(writes.as_slice(), entry_rows);
                batch.extend(writes.by_ref().take(count));
            }
            let added = self.build(|builder, scope, buffer| {
                if !is_transaction {
                    scope.add_statement(builder, batch.drain(..), &mut orders)?;
                    return Ok(Poll::Ready(()));
                }
                Ok(builder.add_buffered(scope, buffer, &mut batch)?)
            })?;
            let mut is_first = true;
            while let Some(entry) = self.builder.take_entry() {
                if !std::mem::take(&mut is_first) {
                    self.wait_for_window().await;
                    self.next_turn().await?;
                }
                self.append(&entry)?;
            }
            if added.is_pending() {
                wait::pause_for(self.instance, RANKS_POLL_INTERVAL).await;
            }
            if basalt_runtime::buggify!("transaction: delay between intent entries") {
                wait::pause(self.instance).await;
            }
        }
        Ok(())
    }

    /// Calls `add` to add versions to the entries, with the transaction's buffer if it has one.
    ///
    /// The scope is determined anew each time, because the creation of a slot waits only
    /// for the large commits that have logged an entry.
    fn build<T, F>(&mut self, add: F) -> Result<T, LargeCommitError>
    where
        F: FnOnce(&mut EntryBuilder, &HistoryScope<'_>, Option<&WriteBuffer>) -> SqlResult<T>,
    {
        let (state, id) = (self.instance.borrow(), self.transaction.map(|progress| progress.id));
        let scope = HistoryScope::new(&state.replicas, id).map_err(LargeCommitError::Failed)?;
        let buffer = id.and_then(|id| state.transactions.writes_of(id));
        if id.is_some() && buffer.is_none() && !scope.is_empty() {
            return Err(LargeCommitError::LeadershipLost);
        }
        let unordered = buffer.into_iter().flat_map(|buffer| buffer.orders.unordered_tables());
        let added =
            scope.check_order(unordered).and_then(|()| add(&mut self.builder, &scope, buffer));
        added.map_err(LargeCommitError::Failed)
    }

    /// Waits until another entry may be in flight.
    async fn wait_for_window(&mut self) {
        if self.in_flight.len() >= ENTRIES_IN_FLIGHT_MAX
            && let Some(oldest) = self.in_flight.pop_front()
        {
            unless_interrupted(self.interrupt, oldest).await;
        }
    }

    fn append(&mut self, entry: &LoggedWrites) -> Result<(), LargeCommitError> {
        let state = &mut *self.instance.borrow_mut();
        self.assert_holds_locks(&state.replicas);
        let shard = state.replicas.shard.as_mut().ok_or(LargeCommitError::LeadershipLost)?;
        assert!(shard.ledger.owns_rows(&entry.writes), "a bucket has left during a large commit");
        let index = shard.write_intents(state.env.now, &entry.writes, &entry.history);
        let index = index.map_err(|_| LargeCommitError::LeadershipLost)?;
        self.in_flight.push_back(shard.wait_committed(&state.env.spawner, index));
        Ok(())
    }

    /// Appends the spilled writes of the transaction that `progress` identifies.
    async fn stage(&mut self, progress: TransactionProgress) -> Result<(), LargeCommitError> {
        let entry_rows = self.instance.borrow().env.config.limits.entry_rows;
        self.deferred = DeferredGrowth::of(&self.instance.borrow(), progress.id);
        // Intents leave memory in log order, and only those of cold tables can do so early. The
        // tables that shrink come next, because deferred writes to the others may need their room.
        let mut spilled = std::mem::take(&mut self.spilled);
        spilled.sort_by_cached_key(|rows| {
            let state = self.instance.borrow();
            let buffer =
                state.transactions.writes_of(progress.id).and_then(WriteBuffer::built_store);
            let writes = buffer.and_then(|buffer| buffer.spilled_writes(rows.table()));
            (!is_cold(&state, rows.table()), writes.is_some_and(|writes| writes.growth() > 0))
        });
        for mut rows in spilled {
            let mut is_done = false;
            while !is_done {
                let mut versions = Vec::new();
                match rows.read(&mut versions, entry_rows, TURN_BYTES) {
                    Ok(has_ended) => is_done = has_ended,
                    Err(wait) => {
                        let pins = cold::read::load(self.instance, wait).await;
                        rows.hold(&pins.map_err(LargeCommitError::Failed)?);
                    }
                }
                let orders = self.orders_of(progress.id, &versions).await?;
                self.wait_for_window().await;
                let newest = versions.iter().filter(|version| version.is_newest);
                let newest = Vec::from_iter(newest.map(|newest| newest.write.clone()));
                self.admit_growth(&newest).await?;
                self.admit_staged(&newest).await?;
                self.build(|builder, scope, _| {
                    for (version, order) in versions.into_iter().zip(orders) {
                        let SpilledVersion { write, position, is_newest } = version;
                        let statement = statement_at(position);
                        builder.add(scope, RowVersion { write, statement, order, is_newest });
                    }
                    if is_done {
                        builder.end_row(scope);
                    }
                    Ok(())
                })?;
                // An entry without rows still keeps the snapshot from getting old.
                let first = self.builder.take_entry().unwrap_or_default();
                self.append_staged(progress, &first)?;
                while let Some(entry) = self.builder.take_entry() {
                    self.wait_for_window().await;
                    self.admit_staged(&entry.writes).await?;
                    self.append_staged(progress, &entry)?;
                }
            }
        }
        if self.deferred.is_some() {
            self.keep_spilled_writes(progress.id).await?;
        }
        Ok(())
    }

    /// Returns the order of each of the spilled `versions` of the transaction `id`.
    async fn orders_of(
        &self,
        id: TransactionId,
        versions: &[SpilledVersion],
    ) -> Result<Vec<RowOrder>, LargeCommitError> {
        let (mut orders, mut is_lost) = (Vec::with_capacity(versions.len()), false);
        let read = || {
            let state = self.instance.borrow();
            let buffer = state.transactions.writes_of(id);
            is_lost = buffer.is_none();
            let buffer = buffer.ok_or_else(transaction_lost)?;
            for SpilledVersion { write, position, .. } in &versions[orders.len()..] {
                orders.push(ready!(buffer.orders.poll_order(statement_at(*position), write))?);
            }
            Poll::Ready(Ok(()))
        };
        match wait_for_ranks(self.instance, self.interrupt, read).await {
            Ok(()) => Ok(orders),
            Err(_) if is_lost => Err(LargeCommitError::LeadershipLost),
            Err(error) => Err(LargeCommitError::Failed(error)),
        }
    }

    /// Hands the spilled writes of the transaction `id` to the replica, so that readers need not
    /// wait while the deferred ones are applied.
    async fn keep_spilled_writes(&self, id: TransactionId) -> Result<(), LargeCommitError> {
        {
            let state = self.instance.borrow();
            let buffer = state.transactions.writes_of(id).and_then(WriteBuffer::built_store);
            let (buffer, shard) = buffer
                .zip(state.replicas.shard.as_ref())
                .ok_or(LargeCommitError::LeadershipLost)?;
            // A scan in key order needs a directory of the spilled keys, which is built on demand.
            for table in buffer.tables().filter(|table| shard.store.is_directory_used(table.id)) {
                buffer.spilled_index(table.id, DIRECTORY_INDEX).ok();
            }
        }
        // A running task has one more piece of work now, and any other must be started.
        cold::spill::resume_idle(self.instance);
        let is_spilling = move |state: &State| state.transactions.has_spill_task(id);
        while is_spilling(&self.instance.borrow()) {
            wait::for_release(self.instance, Mono::NEVER, is_spilling).await;
            self.next_turn().await?;
        }
        self.next_turn().await?;
        let state = &mut *self.instance.borrow_mut();
        let (transactions, shard) =
            state.transactions_and_shard().map_err(LargeCommitError::Failed)?;
        let buffer = transactions.writes_of(id).and_then(WriteBuffer::built_store);
        let buffer = buffer.ok_or(LargeCommitError::LeadershipLost)?;
        let spilled = buffer.copy_spilled_writes(|table| !shard.store.is_cold(table));
        shard.keep_spilled_writes(spilled);
        Ok(())
    }

    /// Waits until the memory has room for the result of `writes`, if they are deferred.
    async fn admit_growth(&mut self, writes: &[RowWrite]) -> Result<(), LargeCommitError> {
        let Some(growth) = &mut self.deferred else { return Ok(()) };
        let growth_in = |shard: &ShardReplica| shard.store.growth_of(writes);
        growth.current += self.instance.borrow().replicas.shard.as_ref().map_or(0, growth_in);
        let bytes = u64::try_from(growth.current).unwrap_or(0).saturating_sub(growth.peak);
        if bytes > 0 {
            let wanted = MemoryRequest { bytes, demand: MemoryDemand::Growth };
            let admitted = wait_for_memory(self.instance, wanted, self.interrupt).await;
            admitted
                .map_err(|error| LargeCommitError::Failed(with_size_hint(error, growth.total)))?;
            growth.peak += bytes;
        }
        Ok(())
    }

    /// Returns whether `writes`, which belong to one table, wait on disk until the decision.
    fn defers(&self, state: &State, writes: &[RowWrite]) -> bool {
        self.deferred.is_some() && writes.first().is_some_and(|write| !is_cold(state, write.table))
    }

    /// Waits for a turn in which the write buffers, the memory and the log have room for `writes`.
    async fn admit_staged(&self, writes: &[RowWrite]) -> Result<(), LargeCommitError> {
        let mut wanted = Store::memory_for(writes);
        let is_deferred = self.defers(&self.instance.borrow(), writes);
        // Deferred writes only pass through the memory, but need room on the disk.
        let needs_disk = is_deferred && wanted.demand == MemoryDemand::Growth;
        if is_deferred {
            wanted.demand = MemoryDemand::Delete;
        }
        let admitted = wait_for_memory(self.instance, wanted, self.interrupt);
        admitted.await.map_err(LargeCommitError::Failed)?;
        let deadline = self.instance.borrow().env.leader_wait_deadline();
        let mut tables: Vec<TableId> = writes.iter().map(|write| write.table).collect();
        tables.dedup();
        tables.extend(is_deferred.then_some(TableId::DEFERRED_WRITES));
        let is_delayed = move |state: &State| {
            state.cold.is_write_delayed(&state.replicas, tables.iter().copied())
        };
        loop {
            self.next_turn().await?;
            {
                let state = self.instance.borrow();
                state
                    .disk_space
                    .check(&state.env, &state.replicas, writes)
                    .map_err(LargeCommitError::Failed)?;
                if needs_disk && state.disk_space.is_low(&state.env, &state.replicas) {
                    return Err(LargeCommitError::Failed(state.disk_space.full_error()));
                }
                if !is_delayed(&state) {
                    return Ok(());
                }
                if state.cold.has_flush_failed() && state.env.now.mono >= deadline {
                    return Err(LargeCommitError::Failed(WriteDelay::ColdBuffersFull.error()));
                }
            }
            write_admission::wait_while(self.instance, is_delayed.clone()).await;
        }
    }

    /// Checks an `entry` with spilled writes, and appends it unless it is empty.
    fn append_staged(
        &mut self,
        progress: TransactionProgress,
        entry: &LoggedWrites,
    ) -> Result<(), LargeCommitError> {
        let state = &mut *self.instance.borrow_mut();
        self.assert_holds_locks(&state.replicas);
        let (now, spawner, id) = (state.env.now, state.env.spawner.clone(), progress.id);
        let is_deferred = self.defers(state, &entry.writes);
        let (transactions, shard) =
            state.transactions_and_shard().map_err(LargeCommitError::Failed)?;
        if !transactions.contains(id) {
            return Err(LargeCommitError::LeadershipLost);
        }
        // An old snapshot would retain garbage and hold back flushes for as long as this takes.
        if !progress.is_read_committed && transactions.may_write(shard, id) {
            transactions.advance_snapshot(shard, id);
        }
        transactions.check_writes(shard, &entry.writes, id).map_err(LargeCommitError::Failed)?;
        if entry.is_empty() {
            return Ok(());
        }
        if is_deferred {
            basalt_runtime::sometimes!("transaction: spilled writes are deferred");
        }
        // The first entry for each table has intents, which keep other writers away from it.
        let index = match is_deferred && shard.store.has_intents_in(entry.writes[0].table) {
            true => shard.defer_writes(now, &entry.writes, &entry.history),
            false => shard.write_staged_intents(now, &entry.writes, &entry.history),
        };
        let index = index.map_err(|_| LargeCommitError::LeadershipLost)?;
        shard.promise_bytes(self.deferred.map_or(0, |growth| growth.peak));
        self.in_flight.push_back(shard.wait_committed(&spawner, index));
        Ok(())
    }

    /// Yields until a later turn in which this leader may append to the log. Fails if it is
    /// interrupted or loses leadership.
    pub async fn next_turn(&self) -> Result<(), LargeCommitError> {
        loop {
            next_turn(self.instance).await;
            self.interrupt.check().map_err(LargeCommitError::Failed)?;
            let term = self.term;
            let leads = move |state: &State| {
                state.replicas.shard.as_ref().is_some_and(|shard| shard.leader_term() == Some(term))
            };
            let is_blocked = move |state: &State| {
                leads(state) && (!state.is_shard_leader() || state.admission().is_log_full())
            };
            if !leads(&self.instance.borrow()) {
                return Err(LargeCommitError::LeadershipLost);
            }
            if !is_blocked(&self.instance.borrow()) {
                return Ok(());
            }
            wait::for_release(self.instance, Mono::NEVER, is_blocked).await;
        }
    }
}

fn is_cold(state: &State, table: TableId) -> bool {
    state.replicas.shard.as_ref().is_some_and(|shard| shard.store.is_cold(table))
}

/// Locks the tables of an open transaction, validates it and its buffered writes, and returns its
/// commit.
pub async fn lock_and_validate<'a>(
    instance: &'a InstanceHandle,
    progress: TransactionProgress,
    interrupt: &'a Interrupt,
) -> Result<LargeCommit<'a>, LargeCommitError> {
    instance.borrow_mut().transactions.complete_spills(progress.id);
    wait_until_spilled(instance, progress.id, interrupt).await.map_err(LargeCommitError::Failed)?;
    let tables = instance.borrow().transactions.tables_of(progress.id);
    let mut commit = LargeCommit::begin(instance, tables, interrupt).await?;
    // Validating once is enough, because the table locks prevent later conflicts.
    let may_commit = {
        let state = &mut *instance.borrow_mut();
        let (transactions, shard) =
            state.transactions_and_shard().map_err(LargeCommitError::Failed)?;
        transactions.validate(shard, progress).map(drop)
    };
    may_commit.map_err(LargeCommitError::Failed)?;
    let spilled = {
        let state = &mut *instance.borrow_mut();
        state.transactions.seal_writes(progress.id);
        let read_ahead = state.cold.space.options().read_ahead_blocks;
        let buffered = state.transactions.writes_of(progress.id);
        buffered
            .and_then(|own| own.store().spilled_rows(read_ahead))
            .ok_or(LargeCommitError::LeadershipLost)?
    };
    (commit.transaction, commit.spilled) = (Some(progress), spilled);
    let mut last = None;
    loop {
        commit.next_turn().await?;
        let batch = commit.read_buffer(&mut last, BUFFERED_ROWS_PER_TURN)?;
        if batch.is_empty() {
            return Ok(commit);
        }
        let state = instance.borrow();
        let shard = state.replicas.shard.as_ref().ok_or(LargeCommitError::LeadershipLost)?;
        let checked = state.transactions.check_writes(shard, &batch, progress.id);
        checked.map_err(LargeCommitError::Failed)?;
        commit.add_demand(&batch)?;
        commit.buffered += batch.len();
    }
}

/// Appends the entry that commits the intents in the store, and returns its index. `receipt` is set
/// if another instance forwarded the writes.
pub fn commit_intents(
    env: &Env,
    replicas: &mut Replicas,
    receipt: Option<&Receipt>,
) -> Result<LogIndex, LargeCommitError> {
    let shard = replicas.shard.as_mut().ok_or(LargeCommitError::LeadershipLost)?;
    let appended = match receipt {
        Some(receipt) => shard.commit_forwarded(env.now, receipt, None, &Default::default()),
        None => shard.decide_intents(env.now, true),
    };
    appended.map_err(|_| LargeCommitError::LeadershipLost)
}

/// Appends the entry that prepares the intents in the store as the writes of the transaction `id`,
/// whose outcome `primary` decides. Returns its index.
pub fn prepare_intents(
    env: &Env,
    replicas: &mut Replicas,
    id: TransactionId,
    primary: GroupId,
) -> Result<LogIndex, LargeCommitError> {
    let shard = replicas.shard.as_mut().ok_or(LargeCommitError::LeadershipLost)?;
    shard.prepare_intents(env.now, id, primary).map_err(|_| LargeCommitError::LeadershipLost)
}

/// Aborts, as part of housekeeping, the write intents of a large commit that was abandoned before
/// its decision.
pub fn abort_orphaned_intents(env: &Env, replicas: &mut Replicas) {
    let now = env.now;
    let is_unlocked = !replicas.has_large_commit();
    let is_orphaned = |shard: &&mut ShardReplica| {
        let is_undecided =
            shard.store.has_undecided_intents() && !shard.ledger.has_prepared_intents();
        is_unlocked && is_undecided && shard.may_serve(now)
    };
    if let Some(shard) = replicas.shard.as_mut().filter(is_orphaned) {
        basalt_runtime::sometimes!("transaction: large commit abandoned partway");
        // This fails during a leadership transfer, in which case the next leader aborts the
        // intents.
        let _ = shard.decide_intents(now, false);
    }
}

impl State {
    /// Tries to lock `tables` against other writers, as the leader in `term`. Returns `false` if
    /// the caller must retry, because another large commit or a due snapshot comes first, or a
    /// prepared transaction has written to the tables. Fails if leadership was lost.
    fn try_lock_for_large_commit(
        &mut self,
        term: Term,
        tables: &Rc<BTreeSet<TableId>>,
    ) -> Result<bool, LargeCommitError> {
        let may_serve = self.is_shard_leader();
        let is_held = tables.iter().any(|table| self.replicas.is_table_held(*table));
        let shard = self.replicas.shard.as_ref().filter(|shard| shard.leader_term() == Some(term));
        let (Some(shard), Some(leader)) = (shard, self.replicas.leader.get_mut(term)) else {
            return Err(LargeCommitError::LeadershipLost);
        };
        // A lease can lapse and be renewed within a term, so its absence only delays the commit.
        let is_free = may_serve
            && leader.large_commit_lock.is_free_for(tables)
            && !shard.store.has_intents()
            && !shard.snapshot_is_due;
        if is_held {
            // The schema change may be waiting for this commit's lock on another of its tables.
            leader.large_commit_lock.release(tables);
            return Ok(false);
        }
        if !is_free {
            basalt_runtime::sometimes!("transaction: large commit waits for another");
            return Ok(false);
        }
        leader.large_commit_lock = LockedTables(Rc::downgrade(tables));
        // Keep the lock while waiting for prepared transactions, so that no more of them prepare.
        Ok(tables.iter().all(|table| shard.ledger.writer_to(*table).is_none()))
    }
}
