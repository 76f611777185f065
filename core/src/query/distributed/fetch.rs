//! The coordinator's requests to replica sets during a distributed statement: fetching rows,
//! running fragments, locking rows and buffering writes.

use std::collections::BTreeMap;

use basalt_base::{CatalogVersion, GroupId, SqlError, SqlResult, SqlState, TableId};
use basalt_plan::Touches;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::{lost, size_of_write};
use basalt_types::RowWrite;
use bytes::Bytes;

use super::row_cache::{FoundRow, Gathered, PageKey, RowKey};
use crate::errors;
use crate::query::async_resolve::ask_sequence;
use crate::rpc::client;
use crate::rpc::message::{Found, Lookup, LookupKind, PartRequest, ResponseKind, Waiter};
use crate::rpc::pending::Answer;
use crate::state::Shared;
use crate::txn::large_commit::rows_of_entry;
use crate::wait::{self, next_turn, unless_interrupted};

/// The number of rows that are partitioned by owner, or freed, per turn.
pub const ROWS_A_TURN: usize = 5_000;
/// The maximum number of keys in one lookup or lock request.
const LOOKUPS_MAX: usize = 1_000;

/// The context in which a distributed statement sends requests to replica sets.
pub struct Asking<'a> {
    pub me: &'a Shared,
    pub transaction: &'a Transaction,
    pub waiter: Waiter,
    pub interrupt: &'a Interrupt,
}

impl Asking<'_> {
    async fn ask(&self, group: GroupId, what: PartRequest) -> SqlResult<ResponseKind> {
        self.transaction.ask(group);
        let deadline = self.me.borrow().patience_ends();
        let asked = client::ask_part(self.me, group, what, deadline);
        let answer = unless_interrupted(self.interrupt, asked).await;
        self.interrupt.check()?;
        match answer {
            Some(Answer::Response(ResponseKind::Failed(error))) => Err(error),
            Some(Answer::Response(response)) => Ok(response),
            Some(Answer::NotDone) => Err(errors::no_leader(group)),
            // An unknown outcome is a retryable error, because nothing takes effect before the
            // commit.
            _ => Err(lost()),
        }
    }

    /// Executes `lookups` on `group`. With `is_unchecked`, the rows are not added to the read set,
    /// because they will be locked instead.
    async fn read(
        &self,
        group: GroupId,
        lookups: Vec<Lookup>,
        is_unchecked: bool,
    ) -> SqlResult<Vec<Found>> {
        let count = lookups.len();
        let transaction = self.transaction.progress(group);
        let what = match is_unchecked {
            true => PartRequest::ReadUnchecked { transaction, lookups },
            false => PartRequest::Read { transaction, lookups },
        };
        match self.ask(group, what).await? {
            ResponseKind::Found(found) if found.len() == count => {
                self.transaction.look(group);
                Ok(found)
            }
            _ => Err(SqlError::internal("unexpected response type")),
        }
    }

    /// Fetches the next page of a range scan. At the start of a scan, fetches the first page of
    /// every replica set concurrently.
    pub async fn turn_page(&self, gathered: &Gathered, page: PageKey) -> SqlResult<()> {
        let pages = gathered.pages_to_turn(&page);
        let read = async |page: &PageKey| {
            let (group, lookup) = gathered.lookup_of(page)?;
            let found = self.read(group, vec![lookup], page.is_unchecked).await?;
            Ok((group, found.into_iter().next().unwrap_or_default()))
        };
        let found = wait::join(pages.iter().map(read)).await;
        for (page, found) in pages.into_iter().zip(found) {
            let (group, found) = found?;
            gathered.add_page(page, group, found);
        }
        Ok(())
    }

    /// Executes the encoded plan fragment `fragment` on every replica set and caches the results.
    /// Fails with a retryable error if the responses do not cover all buckets.
    pub async fn gather(&self, gathered: &Gathered, part: Bytes) -> SqlResult<()> {
        let run = async |group: GroupId| {
            let transaction = self.transaction.progress(group);
            let response = self.ask(group, PartRequest::Run { transaction, part: part.clone() });
            self.transaction.look(group);
            response.await
        };
        let answers = wait::join(gathered.groups.iter().map(|group| run(*group))).await;
        let (mut all, mut served) = (Vec::new(), Vec::new());
        for answer in answers {
            let ResponseKind::Part { rows, buckets, schema } = answer? else {
                return Err(SqlError::internal("unexpected response type"));
            };
            served.push((buckets, schema));
            all.push(rows);
        }
        if !gathered.is_whole(served.iter()) {
            return Err(SqlError::rows_elsewhere());
        }
        basalt_runtime::sometimes!("statement: fragment executed on every replica set");
        gathered.parts.borrow_mut().insert(part, all.into());
        Ok(())
    }

    /// Fetches all ranges and keys that the last attempt missed in the cache, and tries the row
    /// locks that it requested.
    pub async fn fill(&self, gathered: &Gathered) -> SqlResult<()> {
        for (range, ()) in gathered.ranges.missing.take() {
            let mut page = range.clone();
            let mut all = Vec::new();
            loop {
                let (group, lookup) = gathered.lookup_of(&page)?;
                let found = self.read(group, vec![lookup], page.is_unchecked).await?;
                let found = found.into_iter().next().unwrap_or_default();
                let next = gathered.go_on(&page, group, &found);
                all.extend(found.rows);
                match next {
                    Some(next) => page.position = next,
                    None => break,
                }
            }
            gathered.ranges.known.borrow_mut().insert(range, all);
        }
        self.look_up(gathered, false).await?;
        self.look_up(gathered, true).await?;
        let wanted = gathered.locks.missing.take();
        if wanted.is_empty() {
            return Ok(());
        }
        let tried = self.try_lock(gathered, wanted.into_keys().collect(), false).await?;
        gathered.locks.known.borrow_mut().extend(tried);
        // Discard the unchecked rows, because they may have changed before they were locked.
        gathered.unchecked_rows.known.borrow_mut().clear();
        gathered.ranges.known.borrow_mut().retain(|range, _| !range.is_unchecked);
        Ok(())
    }

    /// Fetches the keys that the last attempt missed, from all replica sets concurrently.
    async fn look_up(&self, gathered: &Gathered, is_unchecked: bool) -> SqlResult<()> {
        let rows = if is_unchecked { &gathered.unchecked_rows } else { &gathered.rows };
        let mut of_groups: BTreeMap<GroupId, Vec<(RowKey, CatalogVersion)>> = BTreeMap::new();
        for (key, version) in rows.missing.take() {
            let group = gathered.owner(key.1);
            of_groups.entry(group).or_default().push((key, version));
        }
        let read = async |group: GroupId, keys: Vec<(RowKey, CatalogVersion)>| {
            for some in keys.chunks(LOOKUPS_MAX) {
                let lookup = |((table, bucket, key), version): &(RowKey, CatalogVersion)| {
                    let what = LookupKind::Key { bucket: *bucket, key: key.clone() };
                    Lookup { table: *table, version: *version, what }
                };
                let found =
                    self.read(group, some.iter().map(lookup).collect(), is_unchecked).await?;
                for ((key, _), found) in some.iter().zip(found) {
                    let row = found.rows.into_iter().next();
                    rows.known.borrow_mut().insert(key.clone(), row);
                }
            }
            Ok(())
        };
        let reads = of_groups.into_iter().map(|(group, keys)| read(group, keys));
        wait::join(reads).await.into_iter().collect()
    }

    /// Locks the rows that a `SELECT … FOR UPDATE` or `FOR SHARE` has returned, one replica set at
    /// a time.
    ///
    /// # Errors
    /// `55P03` if a row is locked and the statement specifies `NOWAIT`.
    pub async fn lock(&self, gathered: &Gathered, touches: &Touches) -> SqlResult<()> {
        let (found, shares) = (gathered.found.take(), touches.shares_rows());
        if touches.fails_if_locked {
            let tried = self.try_lock(gathered, found, shares).await?;
            let taken = tried.into_iter().find(|(_, is_had)| !is_had);
            return taken.map_or(Ok(()), |(row, _)| Err(self.me.borrow().is_taken(row.0)));
        }
        self.wait_for_locks(gathered, found, shares).await
    }

    async fn wait_for_locks(
        &self,
        gathered: &Gathered,
        rows: Vec<FoundRow>,
        shares: bool,
    ) -> SqlResult<()> {
        for (group, found) in by_owner(gathered, rows) {
            for rows in found.chunks(LOOKUPS_MAX) {
                let (transaction, waiter) = (self.transaction.progress(group), self.waiter);
                let rows = rows.to_vec();
                self.ask(group, PartRequest::Lock { transaction, waiter, shares, rows }).await?;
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
    pub async fn confirm(&self, gathered: &Gathered, error: SqlError) -> SqlError {
        if !error.state.is_about_data() {
            return error;
        }
        let confirmed = async {
            if let Some(row) = gathered.in_conflict.take() {
                self.wait_for_locks(gathered, vec![row], false).await?;
            }
            let mut parts = self.transaction.parts();
            if self.transaction.is_of_one_moment() || parts.len() == 1 {
                parts.clear();
            }
            let validate = |(group, _)| {
                let transaction = self.transaction.progress(group);
                self.ask(group, PartRequest::Validate { transaction })
            };
            let valid = wait::join(parts.into_iter().map(validate)).await;
            valid.into_iter().try_for_each(|valid| valid.map(drop))
        };
        match confirmed.await {
            Ok(()) => error,
            Err(why) => {
                basalt_runtime::sometimes!("statement: error invalidated by a concurrent change");
                why
            }
        }
    }

    /// Locks each of `rows` that is available immediately. Returns every row with whether it was
    /// locked.
    async fn try_lock(
        &self,
        gathered: &Gathered,
        rows: Vec<FoundRow>,
        shares: bool,
    ) -> SqlResult<Vec<(FoundRow, bool)>> {
        let mut tried = Vec::with_capacity(rows.len());
        for (group, wanted) in by_owner(gathered, rows) {
            for rows in wanted.chunks(LOOKUPS_MAX) {
                let (transaction, rows) = (self.transaction.progress(group), rows.to_vec());
                let count = rows.len();
                let what = PartRequest::TryLock { transaction, shares, rows: rows.clone() };
                match self.ask(group, what).await? {
                    ResponseKind::Taken(taken) if taken.len() == count => {
                        self.transaction.look(group);
                        tried.extend(rows.into_iter().zip(taken));
                    }
                    _ => return Err(SqlError::internal("unexpected response type")),
                }
            }
        }
        Ok(tried)
    }

    /// Sends the statement's writes to the replica sets that own the rows, one at a time, to be
    /// buffered in the transaction.
    pub async fn keep(&self, gathered: &Gathered, writes: Vec<RowWrite>) -> SqlResult<()> {
        let mut of_groups: BTreeMap<GroupId, Vec<RowWrite>> = BTreeMap::new();
        for (count, write) in writes.into_iter().enumerate() {
            if count % ROWS_A_TURN == ROWS_A_TURN - 1 {
                next_turn(self.me).await;
            }
            of_groups.entry(gathered.owner(write.bucket)).or_default().push(write);
        }
        for (group, writes) in of_groups {
            self.transaction.count_written(writes.len(), writes.iter().map(size_of_write).sum());
            let (transaction, waiter) = (self.transaction.progress(group), self.waiter);
            let (mut part, mut rest) = (0, writes.into_iter());
            while !rest.as_slice().is_empty() {
                let of_entry = rows_of_entry(rest.as_slice());
                let writes = rest.by_ref().take(of_entry).collect();
                let is_last = rest.as_slice().is_empty();
                let keep = PartRequest::Keep { transaction, waiter, part, is_last, writes };
                self.ask(group, keep).await?;
                part += 1;
            }
            self.transaction.take_part(group, true);
        }
        Ok(())
    }

    /// Fetches the next `count` values of `sequence` from the replica set that owns it.
    pub async fn values(&self, sequence: TableId, count: usize) -> SqlResult<Vec<i64>> {
        let next = |name: &str| format!("SELECT nextval({name}) FROM generate_series(1, {count})");
        let deadline = self.me.borrow().patience_ends();
        loop {
            match ask_sequence(self.me, (sequence, &next), deadline, self.interrupt).await {
                // Retrying is safe, because sequences may have gaps.
                Err(error) if error.state == SqlState::TransactionResolutionUnknown => {
                    basalt_runtime::sometimes!("statement: sequence fetch retried");
                    wait::pause(self.me).await;
                }
                values => return values,
            }
        }
    }
}

fn by_owner(gathered: &Gathered, rows: Vec<FoundRow>) -> BTreeMap<GroupId, Vec<FoundRow>> {
    let mut of_groups: BTreeMap<GroupId, Vec<FoundRow>> = BTreeMap::new();
    for row in rows {
        of_groups.entry(gathered.owner(row.1.0)).or_default().push(row);
    }
    of_groups
}
