//! The coordinator's requests to replica sets during a distributed statement: fetching rows,
//! running fragments, locking rows and buffering writes.

use crate::ddl::message::SequenceOperation;
use crate::ddl::owners::Owners;
use std::collections::BTreeMap;

use basalt_base::{CatalogVersion, GroupId, SqlError, SqlResult, SqlState, TableId};
use basalt_plan::TableAccess;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::{size_of_write, transaction_lost};
use basalt_types::RowWrite;
use bytes::Bytes;

use super::row_cache::{PageKey, RemoteRowCache, RowKey, RowLocator};
use crate::errors;
use crate::query::async_resolve::query_sequence;
use crate::rpc::client;
use crate::rpc::message::{
    Lookup, LookupKind, LookupResult, ResponseKind, ShardRequest, WaitingSession,
};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::InstanceHandle;
use crate::txn::large_commit::entry_batch_len;
use crate::wait::{self, next_turn, unless_interrupted};

/// The number of rows that are partitioned by owner, or freed, per turn.
pub const ROWS_PER_TURN: usize = 5_000;
/// The maximum number of keys in one lookup or lock request.
const LOOKUPS_MAX: usize = 1_000;

/// The context in which a distributed statement sends requests to replica sets.
pub struct RemoteExecutor<'a> {
    pub instance: &'a InstanceHandle,
    pub transaction: &'a Transaction,
    pub waiter: WaitingSession,
    pub interrupt: &'a Interrupt,
}

impl RemoteExecutor<'_> {
    async fn call(&self, group: GroupId, request: ShardRequest) -> SqlResult<ResponseKind> {
        self.transaction.record_request(group);
        let deadline = self.instance.borrow().leader_wait_deadline();
        let pending = client::call_shard(self.instance, group, request, deadline);
        let outcome = unless_interrupted(self.interrupt, pending).await;
        self.interrupt.check()?;
        match outcome {
            Some(RpcOutcome::Response(ResponseKind::Failed(error))) => Err(error),
            Some(RpcOutcome::Response(response)) => Ok(response),
            Some(RpcOutcome::NotExecuted) => Err(errors::no_leader(group)),
            // An unknown outcome is a retryable error, because nothing takes effect before the
            // commit.
            _ => Err(transaction_lost()),
        }
    }

    /// Executes `lookups` on the leader of `group`, and returns one result per lookup. With
    /// `is_unchecked`, the rows are not added to the read set, because they will be locked instead.
    async fn read(
        &self,
        group: GroupId,
        lookups: Vec<Lookup>,
        is_unchecked: bool,
    ) -> SqlResult<Vec<LookupResult>> {
        let count = lookups.len();
        let transaction = self.transaction.progress(group);
        let request = match is_unchecked {
            true => ShardRequest::ReadUnchecked { transaction, lookups },
            false => ShardRequest::Read { transaction, lookups },
        };
        match self.call(group, request).await? {
            ResponseKind::LookupResults(found) if found.len() == count => {
                self.transaction.record_response(group);
                Ok(found)
            }
            _ => Err(SqlError::internal("unexpected response type")),
        }
    }

    /// Fetches the next page of a range scan. At the start of a scan, fetches the first page of
    /// every replica set concurrently.
    pub async fn fetch_page(&self, cache: &RemoteRowCache, page: PageKey) -> SqlResult<()> {
        let pages = cache.pages_to_fetch(&page);
        let read = async |page: &PageKey| {
            let (group, lookup) = cache.lookup_of(page)?;
            let found = self.read(group, vec![lookup], page.is_unchecked).await?;
            Ok((group, found.into_iter().next().unwrap_or_default()))
        };
        let found = wait::join(pages.iter().map(read)).await;
        for (page, found) in pages.into_iter().zip(found) {
            let (group, found) = found?;
            cache.add_page(page, group, found);
        }
        Ok(())
    }

    /// Executes the encoded plan fragment `part` on every replica set and stores the results in
    /// `cache`. Fails with a retryable error if the responses do not cover all buckets.
    pub async fn run_fragment(&self, cache: &RemoteRowCache, part: Bytes) -> SqlResult<()> {
        let run = async |group: GroupId| {
            let transaction = self.transaction.progress(group);
            let response =
                self.call(group, ShardRequest::RunFragment { transaction, part: part.clone() });
            self.transaction.record_response(group);
            response.await
        };
        let responses = wait::join(cache.groups.iter().map(|group| run(*group))).await;
        let (mut all, mut served) = (Vec::new(), Vec::new());
        for outcome in responses {
            let ResponseKind::FragmentRows { rows, buckets, schema } = outcome? else {
                return Err(SqlError::internal("unexpected response type"));
            };
            served.push((buckets, schema));
            all.push(rows);
        }
        if !cache.covers_all_buckets(served.iter()) {
            return Err(SqlError::bucket_not_owned());
        }
        basalt_runtime::sometimes!("statement: fragment executed on every replica set");
        cache.fragment_results.borrow_mut().insert(part, all.into());
        Ok(())
    }

    /// Fetches all ranges and keys that the last attempt missed in the cache, and tries the row
    /// locks that it requested.
    pub async fn fetch_missing(&self, cache: &RemoteRowCache) -> SqlResult<()> {
        for (range, ()) in cache.ranges.missing.take() {
            let mut page = range.clone();
            let mut all = Vec::new();
            loop {
                let (group, lookup) = cache.lookup_of(&page)?;
                let found = self.read(group, vec![lookup], page.is_unchecked).await?;
                let found = found.into_iter().next().unwrap_or_default();
                let next = cache.advance_scan(&page, group, &found);
                all.extend(found.rows);
                match next {
                    Some(next) => page.position = next,
                    None => break,
                }
            }
            cache.ranges.values.borrow_mut().insert(range, all);
        }
        self.fetch_keys(cache, false).await?;
        self.fetch_keys(cache, true).await?;
        let wanted = cache.locks.missing.take();
        if wanted.is_empty() {
            return Ok(());
        }
        let tried = self.try_lock(cache, wanted.into_keys().collect(), false).await?;
        cache.locks.values.borrow_mut().extend(tried);
        // Discard the unchecked rows, because they may have changed before they were locked.
        cache.unchecked_rows.values.borrow_mut().clear();
        cache.ranges.values.borrow_mut().retain(|range, _| !range.is_unchecked);
        Ok(())
    }

    /// Fetches into `cache` the rows whose keys the last attempt missed, from all replica sets
    /// concurrently. `is_unchecked` selects the misses for rows that will be locked instead of
    /// being added to the read set.
    async fn fetch_keys(&self, cache: &RemoteRowCache, is_unchecked: bool) -> SqlResult<()> {
        let rows = if is_unchecked { &cache.unchecked_rows } else { &cache.rows };
        let mut by_group: BTreeMap<GroupId, Vec<(RowKey, CatalogVersion)>> = BTreeMap::new();
        for (key, version) in rows.missing.take() {
            let group = cache.owner(key.1);
            by_group.entry(group).or_default().push((key, version));
        }
        let read = async |group: GroupId, keys: Vec<(RowKey, CatalogVersion)>| {
            for chunk in keys.chunks(LOOKUPS_MAX) {
                let lookup = |((table, bucket, key), version): &(RowKey, CatalogVersion)| {
                    let request = LookupKind::Key { bucket: *bucket, key: key.clone() };
                    Lookup { table: *table, version: *version, kind: request }
                };
                let found =
                    self.read(group, chunk.iter().map(lookup).collect(), is_unchecked).await?;
                for ((key, _), found) in chunk.iter().zip(found) {
                    let row = found.rows.into_iter().next();
                    rows.values.borrow_mut().insert(key.clone(), row);
                }
            }
            Ok(())
        };
        let reads = by_group.into_iter().map(|(group, keys)| read(group, keys));
        wait::join(reads).await.into_iter().collect()
    }

    /// Locks the rows that a `SELECT … FOR UPDATE` or `FOR SHARE` has collected in `cache`, one
    /// replica set at a time. `touches` gives the lock mode and whether to wait.
    ///
    /// # Errors
    /// `55P03` if a row is locked and the statement specifies `NOWAIT`.
    pub async fn lock(&self, cache: &RemoteRowCache, touches: &TableAccess) -> SqlResult<()> {
        let (found, shares) = (cache.rows_to_lock.take(), touches.has_only_shared_locks());
        if touches.fails_if_locked {
            let tried = self.try_lock(cache, found, shares).await?;
            let taken = tried.into_iter().find(|(_, is_locked)| !is_locked);
            return taken
                .map_or(Ok(()), |(row, _)| Err(self.instance.borrow().row_locked_error(row.0)));
        }
        self.wait_for_locks(cache, found, shares).await
    }

    async fn wait_for_locks(
        &self,
        cache: &RemoteRowCache,
        rows: Vec<RowLocator>,
        shares: bool,
    ) -> SqlResult<()> {
        for (group, found) in group_by_owner(cache, rows) {
            for rows in found.chunks(LOOKUPS_MAX) {
                let (transaction, waiter) = (self.transaction.progress(group), self.waiter);
                let rows = rows.to_vec();
                self.call(group, ShardRequest::Lock { transaction, waiter, shares, rows }).await?;
            }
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
            if let Some(row) = cache.conflicting_row.take() {
                self.wait_for_locks(cache, vec![row], false).await?;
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
    /// locked.
    async fn try_lock(
        &self,
        cache: &RemoteRowCache,
        rows: Vec<RowLocator>,
        shares: bool,
    ) -> SqlResult<Vec<(RowLocator, bool)>> {
        let mut tried = Vec::with_capacity(rows.len());
        for (group, wanted) in group_by_owner(cache, rows) {
            for rows in wanted.chunks(LOOKUPS_MAX) {
                let (transaction, rows) = (self.transaction.progress(group), rows.to_vec());
                let count = rows.len();
                let request = ShardRequest::TryLock { transaction, shares, rows: rows.clone() };
                match self.call(group, request).await? {
                    ResponseKind::RowsLocked(taken) if taken.len() == count => {
                        self.transaction.record_response(group);
                        tried.extend(rows.into_iter().zip(taken));
                    }
                    _ => return Err(SqlError::internal("unexpected response type")),
                }
            }
        }
        Ok(tried)
    }

    /// Sends `writes` to the replica sets that own the rows, one replica set at a time, to be
    /// buffered in the transaction. `cache` supplies the owner of each bucket.
    pub async fn buffer_writes(
        &self,
        cache: &RemoteRowCache,
        writes: Vec<RowWrite>,
    ) -> SqlResult<()> {
        let mut by_group: BTreeMap<GroupId, Vec<RowWrite>> = BTreeMap::new();
        for (count, write) in writes.into_iter().enumerate() {
            if count % ROWS_PER_TURN == ROWS_PER_TURN - 1 {
                next_turn(self.instance).await;
            }
            by_group.entry(cache.owner(write.bucket)).or_default().push(write);
        }
        for (group, writes) in by_group {
            self.transaction.count_written(writes.len(), writes.iter().map(size_of_write).sum());
            let (transaction, waiter) = (self.transaction.progress(group), self.waiter);
            let (mut part, mut rest) = (0, writes.into_iter());
            while !rest.as_slice().is_empty() {
                let entry_rows = self.instance.borrow().config.limits.entry_rows;
                let batch_len = entry_batch_len(rest.as_slice(), entry_rows);
                let writes = rest.by_ref().take(batch_len).collect();
                let is_last = rest.as_slice().is_empty();
                let keep =
                    ShardRequest::BufferWrites { transaction, waiter, part, is_last, writes };
                self.call(group, keep).await?;
                part += 1;
            }
            self.transaction.record_execution(group, true);
        }
        Ok(())
    }

    /// Fetches the next `count` values of `sequence` from the replica set that owns it.
    pub async fn fetch_sequence_values(
        &self,
        sequence: TableId,
        count: usize,
    ) -> SqlResult<Vec<i64>> {
        let owners = Owners {
            instance: self.instance,
            transaction: self.transaction,
            interrupt: self.interrupt,
        };
        if owners.has_changed(sequence) {
            return owners
                .change_sequence(sequence, SequenceOperation::Next { count: count as u64 })
                .await;
        }
        let next = |name: &str| format!("SELECT nextval({name}) FROM generate_series(1, {count})");
        let deadline = self.instance.borrow().leader_wait_deadline();
        loop {
            match query_sequence(self.instance, sequence, &next, deadline, self.interrupt).await {
                // Retrying is safe, because sequences may have gaps.
                Err(error) if error.state == SqlState::TransactionResolutionUnknown => {
                    basalt_runtime::sometimes!("statement: sequence fetch retried");
                    wait::pause(self.instance).await;
                }
                values => return values,
            }
        }
    }
}

fn group_by_owner(
    cache: &RemoteRowCache,
    rows: Vec<RowLocator>,
) -> BTreeMap<GroupId, Vec<RowLocator>> {
    let mut by_group: BTreeMap<GroupId, Vec<RowLocator>> = BTreeMap::new();
    for row in rows {
        by_group.entry(cache.owner(row.1.0)).or_default().push(row);
    }
    by_group
}
