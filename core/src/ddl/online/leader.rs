//! A replica set leader's part in an online change: reading the
//! [captured](basalt_shard::table_capture) tables, and finding the duplicates in a patch.

use basalt_base::{
    LogIndex, SqlError, SqlResult, TableId, Timestamp, TransactionId, TransactionProgress, UserId,
};
use basalt_exec::{KeyRange, Reader, ScanPosition, ScanRequest, ScanSource};
use basalt_runtime::memory::{MemoryDemand, MemoryUse};
use basalt_session::Interrupt;
use basalt_shard::reader::{BucketCoverage, StoreReader};
use basalt_shard::table_capture::TableCapture;
use basalt_shard::transactions::transaction_lost;
use basalt_shard::{ShardReplica, TURN_ROWS};
use basalt_storage::Store;
use basalt_storage::cold::ColdWait;
use basalt_storage::inline_key::Key;
use basalt_storage::lsm::Pins;
use basalt_types::schema::TableDef;
use basalt_types::write_block::{BlockBuilder, WriteBlock};

use crate::cold::read::{CONCURRENT_READS, find_existing, load};
use crate::ddl::message::{DraftStatus, OnlineReport, RowPosition, SourceRequest};
use crate::memory::wait_for_memory;
use crate::message::ResponseKind;
use crate::state::{InstanceHandle, State};
use crate::txn::remote::remote_read::{PAGE_BYTES, PageSize, scan_page};
use crate::wait;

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
        SourceRequest::Advance { table, round } => {
            let (transactions, shard) = state.transactions_and_shard()?;
            let capture = transactions.capture_mut(progress.id, *table);
            let keys = capture.ok_or_else(transaction_lost)?.advance(shard, *table, *round)?;
            let report = |keys| OnlineReport { changed_keys: keys as u64, ..Default::default() };
            Ok(keys.map_or(Outcome::Delayed, |keys: usize| done(report(keys))))
        }
        SourceRequest::Rows { table, after } => {
            SourceTable::find(state, progress.id, *table)?.read_rows(after.clone())
        }
        SourceRequest::Changes { table, after, until } => {
            SourceTable::find(state, progress.id, *table)?
                .read_changes(after.as_ref(), until.as_ref())
        }
    }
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

    /// Returns a reader of the rows as of `snapshot`. Its reads are not validated.
    fn reader(&self, snapshot: Timestamp) -> SqlResult<StoreReader<'a>> {
        let ring = &self.state.replicas.ring.as_ref().ok_or_else(transaction_lost)?.state;
        let reader = StoreReader::new(Some(self.shard), ring, UserId(0), &[], snapshot);
        Ok(reader.with_coverage(BucketCoverage::Owned))
    }

    /// Executes [`SourceRequest::Rows`].
    fn read_rows(&self, after: Option<RowPosition>) -> SqlResult<Outcome> {
        let reader = self.reader(self.capture.current(&self.shard.store)?.timestamp)?;
        let request = ScanRequest {
            table: self.table,
            source: ScanSource::AllBuckets,
            range: KeyRange::default(),
            skips_validation: true,
            filter: None,
        };
        let position = ScanPosition { after, ..ScanPosition::default() };
        let rows = self.state.env.config.limits.page_rows;
        let size = PageSize { rows, min_rows: rows / 4 };
        let scanned = scan_page(&reader, &request, position, size, |_| Ok(()));
        let (page, examined) = match reader.or_wait(scanned)? {
            Ok(scanned) => scanned,
            Err(wait) => return Ok(Outcome::OnDisk(wait)),
        };
        self.state.env.charge_rows(examined);
        assert!(page.done || page.after.is_some(), "an incomplete scan has no position");
        let next = page.after.filter(|_| !page.done);
        let report = OnlineReport { rows: page.rows, next, ..OnlineReport::default() };
        Ok(Outcome::Done(report, reader.observed()))
    }

    /// Executes [`SourceRequest::Changes`].
    fn read_changes(
        &self,
        after: Option<&RowPosition>,
        until: Option<&RowPosition>,
    ) -> SqlResult<Outcome> {
        let (store, table) = (&self.shard.store, self.table);
        let (previous, current) = (self.capture.previous(store)?, self.capture.current(store)?);
        let readers = [self.reader(previous.timestamp)?, self.reader(current.timestamp)?];
        let page_rows = self.state.env.config.limits.page_rows.min(TURN_ROWS);
        let count = if table.is_cold() { page_rows.min(CONCURRENT_READS) } else { page_rows };
        let after = after.map(|(bucket, key)| (table.id, *bucket, Key::new(key)));
        let mut keys = previous.changes.keys_after(after, count);
        keys.retain(|(_, bucket, key)| {
            until.is_none_or(|last| (*bucket, key.as_slice()) <= (last.0, &last.1[..]))
        });
        let (mut versions, mut bytes, mut last) = ([Vec::new(), Vec::new()], 0, None);
        let mut wait: Option<ColdWait> = None;
        for (_, bucket, key) in &keys {
            for (reader, rows) in readers.iter().zip(&mut versions) {
                match reader.or_wait(reader.get_unvalidated(table, *bucket, key.as_slice()))? {
                    Ok(row) => {
                        bytes += row.as_ref().map_or(0, |row| row.len());
                        rows.extend(row);
                    }
                    Err(more) => wait.get_or_insert_default().absorb(more),
                }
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
        let report = OnlineReport { rows, old_rows, next, ..OnlineReport::default() };
        Ok(Outcome::Done(report, readers[1].observed()))
    }
}

/// Prepares a patch of the transaction `id`: waits for memory, and removes the rows whose keys are
/// taken from `block`. Returns those rows.
///
/// # Errors
/// The errors of reading a cold table.
pub async fn remove_duplicates(
    instance: &InstanceHandle,
    id: TransactionId,
    block: &mut WriteBlock,
    interrupt: &Interrupt,
) -> SqlResult<WriteBlock> {
    let Some(table) = block.write_at(0).map(|write| write.table) else {
        return Ok(WriteBlock::default());
    };
    let is_cold = instance.borrow().replicas.shard.as_ref().is_some_and(|s| s.store.is_cold(table));
    if !is_cold {
        // The attempt reports a shortage that remains.
        wait_for_memory(instance, Store::memory_to_fill(block), interrupt).await.ok();
    }
    if block.has_deletes() {
        return Ok(WriteBlock::default());
    }
    let writes = block.writes();
    let mut is_duplicate = vec![false; writes.len()];
    for at in 1..writes.len() {
        let (previous, write) = (&writes[at - 1], &writes[at]);
        is_duplicate[at] = (previous.bucket, previous.key) == (write.bucket, write.key);
    }
    let cold_writes = if is_cold { block.to_row_writes() } else { Vec::new() };
    let mut start = 0;
    while start < writes.len() {
        let found = if is_cold {
            find_existing(instance, id, &cold_writes[start..]).await?
        } else {
            let state = instance.borrow();
            let shard = state.replicas.shard.as_ref().ok_or_else(transaction_lost)?;
            shard.store.find_duplicate(&writes[start..])
        };
        let Some(offset) = found else { break };
        is_duplicate[start + offset] = true;
        start += offset + 1;
    }
    if !is_duplicate.contains(&true) {
        return Ok(WriteBlock::default());
    }
    let (mut new_rows, mut duplicates) = (BlockBuilder::default(), BlockBuilder::default());
    for (write, is_duplicate) in writes.iter().zip(is_duplicate) {
        if is_duplicate { duplicates.push_copy(write) } else { new_rows.push_copy(write) }
    }
    *block = new_rows.finish();
    Ok(duplicates.finish())
}
