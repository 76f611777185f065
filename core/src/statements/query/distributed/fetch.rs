//! The coordinator's requests to replica sets during a distributed statement: fetching and
//! locking rows.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{BucketId, GroupId, SqlError, SqlResult};
use basalt_exec::constraints::constraint_locks::is_pseudo_bucket;
use basalt_exec::{KeyProbe, RowOrder};
use basalt_plan::{RowLock, TableAccess};
use basalt_session::horizon::ReadReport;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::transaction_lost;
use basalt_shard::write_buffer::size_of_write;
use basalt_types::RowWrite;
use basalt_types::byte_arena::ByteArena;
use basalt_types::schema::TableDef;

use super::row_cache::{ReadBatch, ReadKind, RemoteRowCache};
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors;
use crate::foundations::message::{
    Lookup, LookupKind, LookupResult, ResponseKind, ShardRequest, WaitingSession,
};
use crate::services::wait::{self, unless_interrupted};
use crate::statements::query::planning::refresh_catalog;
use crate::transactions::txn::message::{OnLockConflict, RowLocator};
use crate::transactions::txn::reads::follower_client::call_participant;
use crate::transactions::txn::remote::apply_batches::batches;
use crate::transactions::txn::remote::global_copies::locks_all_copies;

/// The number of rows that are partitioned by owner, or freed, per turn.
pub const ROWS_PER_TURN: usize = 5_000;

/// The locks and writes of one statement on one replica set.
pub struct Share {
    pub locks: Vec<RowLocator>,
    pub mode: RowLock,
    pub writes: Vec<RowWrite>,
    /// The orders of the first `writes`.
    pub orders: Vec<RowOrder>,
}

impl Share {
    pub fn add_write(&mut self, write: RowWrite, order: RowOrder) {
        if order != RowOrder::Independent {
            self.orders.resize(self.writes.len(), RowOrder::Independent);
            self.orders.push(order);
        }
        self.writes.push(write);
    }
}

impl Default for Share {
    fn default() -> Share {
        Share { locks: Vec::new(), mode: RowLock::KeyShare, writes: Vec::new(), orders: Vec::new() }
    }
}

/// The context in which a distributed statement sends requests to replica sets.
pub struct RemoteExecutor<'a> {
    pub instance: &'a InstanceHandle,
    pub transaction: &'a Transaction,
    /// The statement's row lock mode and the columns that it depends on.
    pub access: &'a TableAccess,
    pub waiter: WaitingSession,
    pub interrupt: &'a Interrupt,
}

impl RemoteExecutor<'_> {
    /// Sends `request` to the leader of `group`, and returns its response unless that is an error.
    pub async fn call(&self, group: GroupId, request: ShardRequest) -> SqlResult<ResponseKind> {
        self.transaction.record_request(group);
        let deadline = self.instance.borrow().env.leader_search();
        let pending = call_participant(self.instance, self.transaction, group, request, deadline);
        let outcome = unless_interrupted(self.interrupt, pending).await;
        self.interrupt.check()?;
        match outcome {
            Some(RpcOutcome::Response(ResponseKind::Failed(error))) => Err(error),
            Some(RpcOutcome::Response(response)) => Ok(response),
            Some(RpcOutcome::NotExecuted) => Err(errors::no_leader(group)),
            _ if self.instance.borrow().replicas.is_down(group) => Err(errors::no_leader(group)),
            // An unknown outcome is a retryable error, because nothing takes effect before the
            // commit.
            _ => Err(transaction_lost()),
        }
    }

    /// Records that `group` has read rows for the statement, whose age is in `report`.
    pub fn record_read(&self, group: GroupId, report: Option<ReadReport>) {
        self.instance.borrow_mut().observe_report(group, report);
        self.transaction.record_read(group, report);
    }

    /// Executes `lookups` on the leader of `group`, and returns the results of at least the first
    /// one, in order.
    async fn read(
        &self,
        group: GroupId,
        lookups: Vec<Lookup>,
        kind: ReadKind,
    ) -> SqlResult<Vec<LookupResult>> {
        let count = lookups.len();
        let transaction = self.transaction.progress(group);
        let request = match kind {
            ReadKind::Unchecked(mode) => {
                ShardRequest::ReadUnchecked { transaction, waiter: self.waiter, mode, lookups }
            }
            ReadKind::Checked => {
                let columns = self.access.relations.columns_read.clone();
                ShardRequest::Read { transaction, waiter: self.waiter, columns, lookups }
            }
        };
        match self.call(group, request).await? {
            ResponseKind::LookupResults(found, report) if (1..=count).contains(&found.len()) => {
                self.record_read(group, report);
                Ok(found)
            }
            _ => Err(SqlError::internal("unexpected response type")),
        }
    }

    /// Like [`RemoteExecutor::read`], for a query that cannot be planned again because it has
    /// released rows. It continues with newer definitions if they only add to its own.
    async fn read_after_release(
        &self,
        cache: &RemoteRowCache,
        group: GroupId,
        mut lookups: Vec<Lookup>,
    ) -> SqlResult<Vec<LookupResult>> {
        let deadline = self.instance.borrow().env.leader_wait_deadline();
        loop {
            let may_continue = self.update_versions(cache, &mut lookups);
            let error = match self.read(group, lookups.clone(), ReadKind::Checked).await {
                Err(error) if error.is_table_changed() && may_continue => error,
                result => return result,
            };
            if self.instance.borrow().env.now.mono >= deadline {
                return Err(error);
            }
            basalt_runtime::sometimes!("statement: a paged query outlives a schema change");
            refresh_catalog(self.instance, &error, self.interrupt).await?;
        }
    }

    /// Gives `lookups` the latest versions of their tables. Returns false if one of those does not
    /// have all columns and indexes that the statement was planned with.
    fn update_versions(&self, cache: &RemoteRowCache, lookups: &mut [Lookup]) -> bool {
        let (state, planned) = (self.instance.borrow(), cache.released_tables.borrow());
        let Some(ring) = state.replicas.ring.as_ref().filter(|_| !self.transaction.has_draft())
        else {
            return false;
        };
        planned.iter().all(|old| {
            let Some(new) = ring.state.catalog.by_id(old.id) else { return false };
            if !new.is_compatible_with(old) || !new.columns.starts_with(&old.columns) {
                return false;
            }
            for lookup in lookups.iter_mut().filter(|lookup| lookup.table == old.id) {
                lookup.version = new.version;
            }
            true
        })
    }

    /// Fetches the first queued reads of each replica set into `cache`, concurrently and with one
    /// round trip. Reads that do not fit in it remain queued.
    pub async fn fetch_queued(&self, cache: &RemoteRowCache) -> SqlResult<()> {
        let read = async |mut batch: ReadBatch| {
            let lookups = std::mem::take(&mut batch.lookups);
            let found = if cache.released_tables.borrow().is_empty() {
                self.read(batch.queue.group, lookups, batch.queue.mode).await?
            } else {
                Box::pin(self.read_after_release(cache, batch.queue.group, lookups)).await?
            };
            cache.store(batch, found);
            Ok(())
        };
        wait::join(cache.take_batches().into_iter().map(read)).await.into_iter().collect()
    }

    /// Looks up the keys of `probe` in `table` with one round trip, without caching the results.
    /// Returns the positions of those that have a row.
    pub async fn existing_keys(
        &self,
        cache: &RemoteRowCache,
        table: &TableDef,
        probe: KeyProbe<'_>,
    ) -> SqlResult<Vec<usize>> {
        let (mut by_group, mut arena) = (BTreeMap::<GroupId, Vec<_>>::new(), ByteArena::default());
        for (bucket, key) in probe.keys {
            by_group.entry(cache.owner(*bucket)).or_default().push((*bucket, arena.copy(key)));
        }
        let read = |(group, keys)| {
            let kind = LookupKind::Existing { keys, reads_table: probe.reads_table };
            self.read(
                group,
                vec![Lookup { table: table.id, version: table.version, kind }],
                ReadKind::Checked,
            )
        };
        let mut existing = BTreeSet::new();
        for found in wait::join(by_group.into_iter().map(read)).await {
            existing.extend(found?.into_iter().flat_map(|found| found.rows));
        }
        // A primary key determines its bucket.
        probe.filter(|_, key| Ok(existing.contains(key)))
    }

    /// Tries the row locks that are queued in `cache`, and stores the results there.
    pub async fn try_queued_locks(&self, cache: &RemoteRowCache) -> SqlResult<()> {
        for (mode, rows) in cache.take_queued_locks() {
            cache.store_locks(mode, self.try_lock(cache, rows.into_iter().collect(), mode).await?);
        }
        Ok(())
    }

    /// Locks `rows` in the order of their replica sets, waiting if necessary.
    pub(super) async fn wait_for_locks(
        &self,
        cache: &RemoteRowCache,
        rows: Vec<RowLocator>,
        mode: RowLock,
    ) -> SqlResult<()> {
        for (group, locks) in self.group_locks(cache, &rows, mode).await? {
            let share = Share { locks, mode, ..Share::default() };
            self.send_share(group, share, OnLockConflict::Wait(self.waiter)).await?;
        }
        Ok(())
    }

    /// Checks that a data-dependent `error` is not an artifact of concurrency, and returns the
    /// error to report.
    ///
    /// Each replica set was read at its own snapshot, so the rows that caused the error may never
    /// have coexisted, and a conflicting row may be deleted by the transaction that has locked it.
    /// This waits for that lock and validates all reads. If either fails, it returns that failure
    /// instead, which is normally retryable.
    pub async fn confirm_error(&self, cache: &RemoteRowCache, error: SqlError) -> SqlError {
        if !error.state.is_data_error() {
            return error;
        }
        let confirmed = async {
            self.lock_selected(cache).await?;
            let mut requests = cache.error_locks.take();
            // The lock on a value of a local index has no bucket by which to find its replica set.
            requests.retain(|((_, (bucket, _)), _)| !is_pseudo_bucket(*bucket));
            // The changed rows have the stronger modes, and come before those that they conflict
            // with.
            while let Some(mode) = requests.iter().map(|(_, mode)| *mode).max() {
                let rows = requests.extract_if(.., |request| request.1 == mode).map(|(row, _)| row);
                let mut rows: Vec<_> = rows.collect();
                if mode == RowLock::KeyShare && rows.len() > 1 {
                    let tried = self.try_lock(cache, rows.clone(), mode).await?;
                    rows.truncate(usize::from(tried.iter().all(|(_, is_locked)| !is_locked)));
                }
                self.wait_for_locks(cache, rows, mode).await?;
            }
            let mut parts = self.transaction.participants();
            if self.transaction.has_consistent_reads() || parts.len() == 1 {
                parts.clear();
            }
            let validate = |(group, _)| {
                let transaction = self.transaction.progress(group);
                self.call(group, ShardRequest::Validate { transaction })
            };
            let valid = wait::join(parts.into_iter().map(validate)).await;
            valid.into_iter().try_for_each(|valid| valid.map(drop))
        };
        match confirmed.await {
            Ok(()) => error,
            Err(cause) => {
                basalt_runtime::sometimes!("statement: error invalidated by a concurrent change");
                cause
            }
        }
    }

    /// Locks each of `rows` that is available immediately. Returns every row with whether it was
    /// locked. A global row is locked on all copies that `mode` requires, or on none.
    pub(super) async fn try_lock(
        &self,
        cache: &RemoteRowCache,
        rows: Vec<RowLocator>,
        mode: RowLock,
    ) -> SqlResult<Vec<(RowLocator, bool)>> {
        let (mut unavailable, mut locked_copies) = (BTreeSet::new(), Vec::new());
        for (group, mut wanted) in self.group_locks(cache, &rows, mode).await? {
            // A global row may have been unavailable on an earlier copy.
            wanted.retain(|row| !unavailable.contains(row));
            for batch in batches(wanted, mode, Vec::new(), Vec::new(), 0) {
                let (transaction, rows) = (self.transaction.progress(group), batch.locks.clone());
                let (batch, on_conflict) = (Box::new(batch), OnLockConflict::Skip);
                let request = ShardRequest::Apply { transaction, batch, on_conflict, then: None };
                match self.call(group, request).await? {
                    ResponseKind::RowsLocked(taken) if taken.len() == rows.len() => {
                        self.transaction.record_response(group);
                        let mut global_rows = Vec::new();
                        for (row, is_taken) in rows.into_iter().zip(taken) {
                            let (_, (bucket, _)) = row;
                            if !is_taken {
                                unavailable.insert(row);
                            } else if bucket == BucketId::GLOBAL {
                                global_rows.push(row);
                            }
                        }
                        locked_copies.push((group, global_rows));
                    }
                    _ => return Err(SqlError::internal("unexpected response type")),
                }
            }
        }
        // A shared lock is on one copy only, which can refuse a row that earlier copies granted.
        for (group, mut granted) in locked_copies {
            granted.retain(|row| unavailable.contains(row));
            if !granted.is_empty() {
                self.unlock_on(cache, group, granted, mode).await?;
            }
        }
        let with_result = |row| {
            let is_locked = !unavailable.contains(&row);
            (row, is_locked)
        };
        Ok(rows.into_iter().map(with_result).collect())
    }

    /// Releases the locks in `mode` that the statement has taken on `rows` in `group`.
    pub(super) async fn unlock_on(
        &self,
        cache: &RemoteRowCache,
        group: GroupId,
        rows: Vec<RowLocator>,
        mode: RowLock,
    ) -> SqlResult<()> {
        let (transaction, number) = (self.transaction.progress(group), cache.unlocks.get() + 1);
        cache.unlocks.set(number);
        self.call(group, ShardRequest::Unlock { transaction, number, mode, rows }).await.map(drop)
    }

    /// Returns `rows` by the replica sets on which they must be locked in `mode`.
    pub(super) async fn group_locks(
        &self,
        cache: &RemoteRowCache,
        rows: &[RowLocator],
        mode: RowLock,
    ) -> SqlResult<BTreeMap<GroupId, Vec<RowLocator>>> {
        let mut by_group: BTreeMap<GroupId, Vec<RowLocator>> = BTreeMap::new();
        for row in rows {
            let (_, (bucket, _)) = *row;
            let mut add = |group: &GroupId| by_group.entry(*group).or_default().push(row.clone());
            if bucket == BucketId::GLOBAL && locks_all_copies(mode) {
                self.begin_global_writes(cache).await?;
                cache.owners.global_copies().iter().for_each(add);
            } else {
                add(&cache.owner(bucket));
            }
        }
        Ok(by_group)
    }

    /// Has all copies of the global tables confirm, once per statement, that the list of them in
    /// `cache` is complete. An unavailable copy thus fails the statement before it locks any row.
    pub(super) async fn begin_global_writes(&self, cache: &RemoteRowCache) -> SqlResult<()> {
        if cache.may_write_globally.replace(true) {
            return Ok(());
        }
        let begin = async |group: &GroupId| {
            let (transaction, ring_index) =
                (self.transaction.progress(*group), cache.owners.ring_index());
            self.call(*group, ShardRequest::BeginGlobalWrites { transaction, ring_index }).await?;
            self.transaction.record_response(*group);
            Ok(())
        };
        wait::join(cache.owners.global_copies().iter().map(begin)).await.into_iter().collect()
    }

    /// Has the leader of `group` take the locks and buffer the writes of `share`.
    pub(super) async fn send_share(
        &self,
        group: GroupId,
        Share { locks, mode, writes, orders }: Share,
        on_conflict: OnLockConflict,
    ) -> SqlResult<()> {
        self.transaction.count_written(writes.len(), writes.iter().map(size_of_write).sum());
        let entry_rows = self.instance.borrow().env.config.limits.entry_rows;
        for batch in batches(locks, mode, writes, orders, entry_rows) {
            let (has_locks, is_last) = (!batch.locks.is_empty(), batch.is_last);
            let (transaction, batch) = (self.transaction.progress(group), Box::new(batch));
            self.call(group, ShardRequest::Apply { transaction, batch, on_conflict, then: None })
                .await?;
            if is_last {
                self.transaction.record_execution(group, true);
            } else if has_locks {
                // A new leader must not accept the next batch, because it lacks these locks.
                self.transaction.record_participant(group);
            }
        }
        Ok(())
    }
}
