//! A replica set leader's part in an online change: reading the
//! [captured](basalt_shard::table_capture) tables, and searching local indexes for duplicate keys.

use std::collections::BTreeSet;

use basalt_base::{
    IndexId, LogIndex, SqlError, SqlResult, TableId, Timestamp, TransactionId, TransactionProgress,
    UserId,
};
use basalt_exec::key_encoding::prefix_range;
use basalt_exec::{KeyRange, Reader, ScanPosition, ScanRequest, ScanSource};
use basalt_plan::layout_of;
use basalt_runtime::memory::{MemoryDemand, MemoryUse};
use basalt_session::Interrupt;
use basalt_shard::reader::{BucketCoverage, StoreReader};
use basalt_shard::schema_change::{SchemaChange, StorageOp};
use basalt_shard::table_capture::{TableCapture, changes_lost};
use basalt_shard::transactions::transaction_lost;
use basalt_shard::{ShardReplica, TURN_ROWS};
use basalt_storage::ChangedKey;
use basalt_storage::cold::ColdWait;
use basalt_storage::inline_key::Key;
use basalt_storage::lsm::Pins;
use basalt_types::RowRef;
use basalt_types::schema::{ColumnIndex, IndexDef, TableDef};
use bytes::Bytes;

use super::queried_key::stored_values;
use super::unique_keys::UniqueKeys;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::ResponseKind;
use crate::persistence::cold::read::{CONCURRENT_READS, load};
use crate::services::wait;
use crate::statements::ddl::message::{DraftStatus, OnlineReport, RowPosition, SourceRequest};
use crate::transactions::txn::remote::remote_read::{PAGE_BYTES, PageSize, scan_page};

/// The number of index entries that one step of a probe examines.
const PROBED_ROWS: usize = 4;

/// The outcome of one attempt to execute a [`SourceRequest`].
enum Outcome {
    /// The result, and the last log entry that it reflects.
    Done(OnlineReport, LogIndex),
    /// The request must be repeated after these disk reads.
    OnDisk(ColdWait),
    /// The coordinator must repeat the request, after a large transaction has ended.
    Delayed,
}

/// Executes `request` for the transaction of `progress`, as the leader of this replica set.
pub async fn read_source(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    request: &SourceRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let mut pins = Pins::default();
    loop {
        wait::yield_if_slice_spent(instance).await;
        if !instance.borrow().is_shard_leader() {
            return ResponseKind::NotLeader(None);
        }
        let attempt = || attempt(&mut instance.borrow_mut(), progress, request);
        match interrupt.check().and_then(|()| attempt()) {
            Ok(Outcome::Done(report, observed)) => {
                // A row that is later rolled back must not make the change fail.
                let index = instance.borrow().replicas.uncommitted_index(observed);
                let online = Some(Box::new(report));
                let status = DraftStatus { is_ready: true, online, ..DraftStatus::default() };
                let response = ResponseKind::Draft(status);
                return wait::respond_when_committed(instance, index, response).await;
            }
            Ok(Outcome::OnDisk(wait)) => match load(instance, wait).await {
                Ok(loaded) => pins.absorb(loaded),
                Err(error) => return ResponseKind::Failed(error),
            },
            Ok(Outcome::Delayed) => {
                wait::pause(instance).await;
                let status = DraftStatus { is_queued: true, ..DraftStatus::default() };
                return ResponseKind::Draft(status);
            }
            Err(error) => return ResponseKind::Failed(error),
        }
    }
}

fn attempt(
    state: &mut State,
    progress: TransactionProgress,
    request: &SourceRequest,
) -> SqlResult<Outcome> {
    state.begin_statement(progress, std::iter::empty())?;
    let done = |report| Outcome::Done(report, LogIndex(0));
    match request {
        SourceRequest::Measure { tables } => measure(state, tables).map(done),
        SourceRequest::OwnWrites { tables } => {
            let writes = state.transactions.writes_of(progress.id).ok_or_else(transaction_lost)?;
            let written = tables.iter().filter(|table| writes.table(**table).is_some());
            Ok(done(OnlineReport { changed_keys: written.count() as u64, ..Default::default() }))
        }
        SourceRequest::Advance { table, round, opened_at } => {
            advance(state, (progress.id, *table), *round, *opened_at)
        }
        SourceRequest::Resume { table, position } => {
            let (transactions, shard) = state.transactions_and_shard()?;
            let capture = transactions.capture_mut(progress.id, *table);
            capture.ok_or_else(transaction_lost)?.resume(
                shard,
                (progress.id, *table),
                *position,
            )?;
            Ok(done(OnlineReport::default()))
        }
        SourceRequest::LastPatch { tables } => {
            let (_, shard) = state.transactions_and_shard()?;
            let patched = shard.last_fill(tables).ok_or_else(changes_lost)?;
            Ok(Outcome::Done(OnlineReport { patched, ..Default::default() }, patched))
        }
        SourceRequest::ScanIndex { table, index, after } => {
            LocalIndex::find(state, *table, *index)?.scan(after.clone())
        }
        SourceRequest::ProbeIndex { table, index, keys } => {
            LocalIndex::find(state, *table, *index)?.probe(keys)
        }
        SourceRequest::Rows { table, after } => {
            SourceTable::find(state, progress.id, *table)?.read_rows(after.clone())
        }
        SourceRequest::Changes { table, after, until, memo, referenced } => SourceTable::find(
            state,
            progress.id,
            *table,
        )?
        .read_changes(after.as_ref(), until.as_ref(), *memo, referenced),
    }
}

/// Executes [`SourceRequest::Advance`] for a transaction whose draft was opened at `opened_at`.
fn advance(
    state: &mut State,
    (transaction, table): (TransactionId, TableId),
    round: u64,
    opened_at: LogIndex,
) -> SqlResult<Outcome> {
    let now = state.env.now;
    let (transactions, shard) = state.transactions_and_shard()?;
    let capture = transactions.capture_mut(transaction, table).ok_or_else(transaction_lost)?;
    let has_successor = shard.group.membership().voters.len() > 1;
    if has_successor
        && !shard.has_pending_schema_change()
        && capture.begin_checkpoint(round, now.mono)
    {
        // The draft frees the checkpoints, and keeps the buckets in place during a failover.
        let draft = Some(shard.draft_state(transaction, opened_at));
        let ops = vec![
            StorageOp::PutDraft { transaction, draft },
            StorageOp::Checkpoint { transaction, table },
        ];
        shard
            .propose_schema(now, shard.schema, &SchemaChange(ops))
            .map_err(|_| transaction_lost())?;
    }
    let Some(keys) = capture.advance(shard, table, round)? else { return Ok(Outcome::Delayed) };
    let (snapshot, mut observed) = (capture.current(&shard.store)?.timestamp, LogIndex(0));
    if has_successor {
        // The snapshot must be the same on the next leader, so no write in it may be rolled back,
        // and no later write may get a timestamp within it.
        shard.advance_stamp(now, snapshot).map_err(|_| transaction_lost())?;
        observed = shard.group.last_index();
    }
    let report = OnlineReport { changed_keys: keys as u64, snapshot, ..OnlineReport::default() };
    Ok(Outcome::Done(report, observed))
}

/// Returns a reader of the replica set's rows as of `snapshot`. Its reads are not validated.
fn reader(state: &State, snapshot: Timestamp) -> SqlResult<StoreReader<'_>> {
    let ring = &state.replicas.ring.as_ref().ok_or_else(transaction_lost)?.state;
    let reader = StoreReader::new(state.replicas.shard.as_ref(), ring, UserId(0), &[], snapshot);
    Ok(reader.with_coverage(BucketCoverage::Owned))
}

/// The rows of a page, and the position that the next page follows unless this is the last.
type Page = (Vec<Bytes>, Option<RowPosition>);

/// Returns the page of `request` that follows `after`, or the disk reads that it needs first.
fn read_page(
    state: &State,
    reader: &StoreReader<'_>,
    request: &ScanRequest<'_>,
    after: Option<RowPosition>,
) -> SqlResult<Result<Page, ColdWait>> {
    let position = ScanPosition { after, ..ScanPosition::default() };
    let rows = state.env.config.limits.page_rows;
    let size = PageSize { rows, min_rows: rows / 4 };
    let scanned = reader.or_wait(scan_page(reader, request, position, size, |_| Ok(())))?;
    Ok(scanned.map(|(page, examined)| {
        state.env.charge_rows(examined);
        assert!(page.done || page.after.is_some(), "an incomplete scan has no position");
        (page.rows, page.after.filter(|_| !page.done))
    }))
}

/// Returns the sizes of `tables`, and the memory that new rows can get.
fn measure(state: &State, tables: &[TableId]) -> SqlResult<OnlineReport> {
    let (Some(shard), Some(ring)) = (&state.replicas.shard, &state.replicas.ring) else {
        return Err(transaction_lost());
    };
    let store = &shard.store;
    let size = |table: &TableId| (store.table_keys(*table), store.table_size(*table));
    // Logs, garbage and the copies of an earlier attempt are freed while the new ones grow.
    let is_committed = |table: &TableId| ring.state.catalog.databases.table(*table).is_some();
    let committed = store.tables().map(|table| table.id).filter(is_committed);
    let counted: u64 = committed.map(|table| store.table_bytes(table)).sum();
    let usage = state.memory.usage(&state.env, &state.replicas);
    let held = usage.held.saturating_sub(usage.counted) + counted;
    let free_bytes =
        MemoryUse { counted, held, resident: 0, ..usage }.available(MemoryDemand::Growth);
    Ok(OnlineReport { sizes: tables.iter().map(size).collect(), free_bytes, ..Default::default() })
}

/// A committed table that a transaction has captured.
struct SourceTable<'a> {
    state: &'a State,
    shard: &'a ShardReplica,
    table: &'a TableDef,
    capture: &'a TableCapture,
}

impl<'a> SourceTable<'a> {
    fn find(state: &'a State, id: TransactionId, table: TableId) -> SqlResult<SourceTable<'a>> {
        let shard = state.replicas.shard.as_ref().ok_or_else(transaction_lost)?;
        let capture = state.transactions.capture(id, table).ok_or_else(transaction_lost)?;
        let table = shard.store.table(table).ok_or_else(SqlError::table_changed)?;
        Ok(SourceTable { state, shard, table, capture })
    }

    /// Executes [`SourceRequest::Rows`].
    fn read_rows(&self, after: Option<RowPosition>) -> SqlResult<Outcome> {
        let reader = reader(self.state, self.capture.current(&self.shard.store)?.timestamp)?;
        let request = ScanRequest {
            table: self.table,
            source: ScanSource::AllBuckets,
            range: KeyRange::default(),
            skips_validation: true,
            filter: None,
        };
        let (rows, next) = match read_page(self.state, &reader, &request, after)? {
            Ok(page) => page,
            Err(wait) => return Ok(Outcome::OnDisk(wait)),
        };
        let report = OnlineReport { rows, next, ..OnlineReport::default() };
        Ok(Outcome::Done(report, reader.observed()))
    }

    /// Executes [`SourceRequest::Changes`].
    fn read_changes(
        &self,
        after: Option<&RowPosition>,
        until: Option<&RowPosition>,
        memo: Option<TableId>,
        referenced: &[ColumnIndex],
    ) -> SqlResult<Outcome> {
        let (store, table) = (&self.shard.store, self.table);
        let (previous, current) = (self.capture.previous(store)?, self.capture.current(store)?);
        let readers =
            [reader(self.state, previous.timestamp)?, reader(self.state, current.timestamp)?];
        let memo = memo.map(|memo| store.table(memo).ok_or_else(transaction_lost)).transpose()?;
        let newest = reader(self.state, self.shard.newest_timestamp())?;
        let page_rows = self.state.env.config.limits.page_rows.min(TURN_ROWS);
        let count = if table.is_cold() { page_rows.min(CONCURRENT_READS) } else { page_rows };
        let after = after.map(|(bucket, key)| (table.id, *bucket, Key::new(key)));
        let mut keys = previous.changes.keys_after(after, count);
        keys.retain(|(_, bucket, key)| {
            until.is_none_or(|last| (*bucket, key.as_slice()) <= (last.0, &last.1[..]))
        });
        let (mut versions, mut bytes, mut last) = ([Vec::new(), Vec::new()], 0, None);
        let (mut memo_rows, mut transient_rows) = (Vec::new(), Vec::new());
        let mut wait: Option<ColdWait> = None;
        for changed @ (_, bucket, key) in &keys {
            for (reader, rows) in readers.iter().zip(&mut versions) {
                match reader.or_wait(reader.get_unvalidated(table, *bucket, key.as_slice()))? {
                    Ok(row) => {
                        bytes += row.as_ref().map_or(0, |row| row.len());
                        rows.extend(row);
                    }
                    Err(more) => wait.get_or_insert_default().absorb(more),
                }
            }
            // The memo has a row exactly for the keys that have an old version.
            if let Some(memo) = memo {
                match newest.or_wait(newest.get_unvalidated(memo, *bucket, key.as_slice()))? {
                    Ok(row) => {
                        bytes += row.as_ref().map_or(0, |row| row.len());
                        memo_rows.extend(row);
                    }
                    Err(more) => wait.get_or_insert_default().absorb(more),
                }
            }
            for row in self.transient_rows(changed, referenced)? {
                bytes += row.len();
                transient_rows.push(row);
            }
            last = Some((*bucket, key));
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        self.state.env.charge_rows(2 * keys.len());
        if let Some(wait) = wait {
            return Ok(Outcome::OnDisk(wait));
        }
        let may_have_more = keys.len() == count || bytes >= PAGE_BYTES;
        let last = last.filter(|_| may_have_more);
        let next = last.map(|(bucket, key)| (bucket, key.as_slice().to_vec()));
        let [old_rows, rows] = versions;
        let report = OnlineReport {
            rows,
            old_rows,
            memo_rows,
            transient_rows,
            next,
            ..OnlineReport::default()
        };
        Ok(Outcome::Done(report, readers[1].observed()))
    }

    /// Returns one version of the `changed` row for each value of `columns` that it has had between
    /// the last two snapshots, and does not have in the current one.
    fn transient_rows(
        &self,
        changed: &ChangedKey,
        columns: &[ColumnIndex],
    ) -> SqlResult<Vec<Bytes>> {
        if columns.is_empty() {
            return Ok(Vec::new());
        }
        let (store, (table, bucket, key)) = (&self.shard.store, changed);
        let after = self.capture.previous(store)?.timestamp;
        let until = self.capture.current(store)?.timestamp;
        let (layout, mut seen, mut rows) = (layout_of(self.table), BTreeSet::new(), Vec::new());
        if let Some(row) = store.get(*table, *bucket, key.as_slice(), until).and_then(|of| of.row) {
            seen.insert(stored_values(RowRef::new(&layout, row)?, columns)?);
        }
        let versions = store.rows_between(*table, *bucket, key.as_slice(), after, until);
        self.state.env.charge_rows(versions.len());
        for row in versions {
            if seen.insert(stored_values(RowRef::new(&layout, row)?, columns)?) {
                rows.push(Bytes::copy_from_slice(row));
            }
        }
        Ok(rows)
    }
}

/// A local index of a stored table, as of the newest write.
struct LocalIndex<'a> {
    state: &'a State,
    table: &'a TableDef,
    index: &'a IndexDef,
    reader: StoreReader<'a>,
}

impl<'a> LocalIndex<'a> {
    fn find(state: &'a State, table: TableId, index: IndexId) -> SqlResult<LocalIndex<'a>> {
        let shard = state.replicas.shard.as_ref().ok_or_else(transaction_lost)?;
        let table = shard.store.table(table).ok_or_else(transaction_lost)?;
        let index = table.indexes.iter().find(|of| of.id == index).ok_or_else(transaction_lost)?;
        Ok(LocalIndex { state, table, index, reader: reader(state, shard.newest_timestamp())? })
    }

    fn request(&self, range: KeyRange) -> ScanRequest<'a> {
        let source = ScanSource::Index(self.index.id);
        ScanRequest { table: self.table, source, range, skips_validation: true, filter: None }
    }

    /// Executes [`SourceRequest::ScanIndex`].
    fn scan(&self, after: Option<RowPosition>) -> SqlResult<Outcome> {
        let request = self.request(KeyRange::default());
        let (rows, next) = match read_page(self.state, &self.reader, &request, after)? {
            Ok(page) => page,
            Err(wait) => return Ok(Outcome::OnDisk(wait)),
        };
        let (mut keys, mut previous) = (UniqueKeys::new(self.table, self.index), None);
        let mut suspects = Vec::new();
        for (at, row) in rows.iter().enumerate() {
            let key = keys.key_of(row)?;
            // The next page may begin with the key of the last row.
            if key.is_some() && (key == previous || at + 1 == rows.len()) {
                suspects.push(row.clone());
            }
            previous = key;
        }
        let changed_keys = rows.len() as u64;
        let report = OnlineReport { rows: suspects, next, changed_keys, ..OnlineReport::default() };
        Ok(Outcome::Done(report, self.reader.observed()))
    }

    /// Executes [`SourceRequest::ProbeIndex`].
    fn probe(&self, keys: &[Vec<u8>]) -> SqlResult<Outcome> {
        let (mut report, mut wait) = (OnlineReport::default(), None::<ColdWait>);
        for key in keys {
            let request = self.request(prefix_range(key.clone()));
            let (mut position, mut rows) = (ScanPosition::default(), Vec::<Bytes>::new());
            while !position.done && rows.len() < 2 {
                let scanned = self.reader.scan(&request, &mut position, PROBED_ROWS, &mut rows);
                match self.reader.or_wait(scanned)? {
                    Ok(examined) => self.state.env.charge_rows(examined.max(1)),
                    Err(more) => {
                        wait.get_or_insert_default().absorb(more);
                        break;
                    }
                }
            }
            report.rows.extend(rows.into_iter().nth(1));
        }
        Ok(wait.map_or(Outcome::Done(report, self.reader.observed()), Outcome::OnDisk))
    }
}
