//! Row lookups and range scans that a replica serves for a distributed statement's coordinator.

use super::table_admission::wait_for_tables;
use basalt_base::{
    LogIndex, SqlError, SqlResult, SqlState, TableId, TransactionId, TransactionProgress, UserId,
};
use basalt_exec::time_slice::SLICE_ROWS;
use basalt_exec::{Reader, ScanPosition, ScanRequest, key_encoding};
use basalt_expr::Expr;
use basalt_expr::context::with_detached_context;
use basalt_expr::step_budget::STEPS_MAX;
use basalt_plan::{ColumnsRead, RowLock, layout_of};
use basalt_session::Interrupt;
use basalt_shard::reader::{BucketCoverage, StoreReader, TxnOverlay};
use basalt_shard::row_locks::LockRequest;
use basalt_shard::transactions::transaction_lost;
use basalt_shard::txn::ReadSet;
use basalt_storage::inline_key::Key;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::TableDef;
use basalt_types::{RowLayout, RowRef};
use bytes::Bytes;

use crate::follower::read_index::wait_for_writer;
use crate::rpc::message::{Lookup, LookupKind, LookupResult, ResponseKind, WaitingSession};
use crate::state::{InstanceHandle, State};
use crate::wait::{respond_when_committed, yield_if_slice_spent};

/// The approximate maximum size of one page of a scan.
const PAGE_BYTES: usize = 1 << 20;
/// The number of rows examined, and the bytes of rows found, after which a response omits the
/// remaining lookups of its request. The coordinator sends them again.
const RESPONSE_ROWS: usize = SLICE_ROWS;
const RESPONSE_BYTES: usize = 4 << 20;
/// The number of consecutive fully filtered pages to skip before responding with an empty page and
/// the scan position.
const EMPTY_PAGES_MAX: usize = 100;
/// The number of rows scanned between checks of the page size.
const STEP_ROWS: usize = 16;

/// How a transaction protects the rows that it reads from concurrent changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadMode<'a> {
    /// These columns of the rows are added to the read set and validated later.
    Checked(&'a ColumnsRead),
    /// The rows that the statement needs are locked afterward, in this mode. Range scans omit rows
    /// on which others hold conflicting locks.
    Unchecked(RowLock),
}

/// Executes `lookups` on this replica set for the transaction that `progress` describes, and
/// returns the response for its coordinator. Waits for conflicting prepared transactions to be
/// resolved. `mode` selects how the rows are protected from concurrent changes.
///
/// The response is `NotLeader` if this instance no longer serves it, and `Failed` if `interrupt` is
/// raised.
pub async fn read(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    waiter: WaitingSession,
    mut lookups: Vec<Lookup>,
    mode: ReadMode<'_>,
    interrupt: &Interrupt,
) -> ResponseKind {
    let mut pages = 0;
    let deadline = instance.borrow().leader_wait_deadline();
    loop {
        yield_if_slice_spent(instance).await;
        let uses = lookups.iter().map(|lookup| (lookup.table, TableLockMode::Read));
        let admitted = wait_for_tables(instance, Some(progress.id), uses, waiter, interrupt).await;
        if let Err(error) = admitted.and_then(|()| interrupt.check()) {
            return ResponseKind::Failed(error);
        }
        if !instance.borrow().serves_reads_of(progress.id) {
            return ResponseKind::NotLeader(None);
        }
        let outcome = instance.borrow_mut().execute_lookups(progress, &lookups, mode);
        match outcome {
            Ok(LookupOutcome::Found(found, index)) => {
                if let ([lookup], [page_result]) = (&mut lookups[..], &found[..])
                    && pages < EMPTY_PAGES_MAX
                    && lookup.skip_empty_page(page_result)
                {
                    pages += 1;
                    continue;
                }
                return respond_when_committed(instance, index, ResponseKind::LookupResults(found))
                    .await;
            }
            Ok(LookupOutcome::InDoubt(id)) => {
                let waited = wait_for_writer(instance, progress.id, id, deadline, interrupt);
                if let Err(error) = waited.await {
                    return ResponseKind::Failed(error);
                }
            }
            Err(error) => return ResponseKind::Failed(error),
        }
    }
}

fn row_bytes(found: &LookupResult) -> usize {
    found.rows.iter().map(Bytes::len).sum()
}

/// The outcome of one attempt to execute lookups.
enum LookupOutcome {
    Found(Vec<LookupResult>, Option<LogIndex>),
    /// The lookups read rows that this prepared transaction may change.
    InDoubt(TransactionId),
}

impl State {
    fn execute_lookups(
        &mut self,
        progress: TransactionProgress,
        lookups: &[Lookup],
        mode: ReadMode<'_>,
    ) -> SqlResult<LookupOutcome> {
        let skips_validation = matches!(mode, ReadMode::Unchecked(_));
        let store = self.shard.as_ref().map(|shard| &shard.store);
        let is_sequence = |table: &TableId| {
            store.and_then(|store| store.table(*table)).is_some_and(|t| t.sequence().is_some())
        };
        let sequences: Vec<TableId> = lookups.iter().map(|l| l.table).filter(is_sequence).collect();
        if !sequences.is_empty() {
            self.show_sequences(&sequences)?;
        }
        let at = self.begin_statement(progress, lookups.iter().map(|lookup| lookup.table))?;
        let (Some(shard), Some(ring)) = (&self.shard, &self.ring) else {
            return Err(transaction_lost());
        };
        let writes = self.transactions.writes_of(progress.id).ok_or_else(transaction_lost)?;
        let reads = std::cell::RefCell::default();
        let overlay = TxnOverlay { writes, reads: &reads, locking: None };
        let reader = StoreReader::new(Some(shard), &ring.state, UserId(0), &[], at);
        let reader = reader.with_overlay(Some(overlay)).with_coverage(BucketCoverage::Owned);
        let reader = match mode {
            ReadMode::Checked(columns) => reader.with_columns(columns),
            ReadMode::Unchecked(_) => reader,
        };
        let mut found = Vec::with_capacity(lookups.len());
        let (mut scanned, mut bytes) = (0, 0);
        for lookup in lookups {
            bytes += found.last().map_or(0, row_bytes);
            if scanned >= RESPONSE_ROWS || bytes >= RESPONSE_BYTES {
                break;
            }
            let table = self.stored_table(progress.id, lookup.table, lookup.version);
            let table = &*table.ok_or_else(SqlError::table_changed)?;
            found.push(match &lookup.kind {
                LookupKind::Key { bucket, key } => {
                    scanned += 1;
                    let row = match mode {
                        ReadMode::Checked(_) => reader.get(table, *bucket, key)?,
                        ReadMode::Unchecked(_) => reader.get_unvalidated(table, *bucket, key)?,
                    };
                    let rows = row.into_iter().collect();
                    LookupResult { rows, done: true, ..LookupResult::default() }
                }
                LookupKind::Range { source, range, filter, after, first_rows } => {
                    let (source, range, filter) = (*source, range.clone(), filter.clone());
                    let request = ScanRequest { table, source, range, skips_validation, filter };
                    let served = shard.ledger.owned_count(table.buckets());
                    let buckets = u16::try_from(served).unwrap_or(u16::MAX);
                    let schema = shard.schema;
                    let position = ScanPosition {
                        after: after.clone(),
                        done: false,
                        backwards: first_rows.is_some_and(|first| first.backwards),
                        first_rows: *first_rows,
                    };
                    let skips_locked = skips_validation && self.transactions.locks.count() > 0;
                    let retain = |rows: &mut Vec<Bytes>| match mode {
                        ReadMode::Unchecked(mode) if skips_locked => {
                            self.remove_locked_rows(rows, table, progress.id, mode)
                        }
                        _ => Ok(()),
                    };
                    let page_rows = self.config.limits.page_rows;
                    let (found, count) = scan_page(&reader, &request, position, page_rows, retain)?;
                    scanned += if skips_locked { 2 * count } else { count };
                    LookupResult { buckets, schema, ..found }
                }
            });
        }
        self.charge_rows(scanned);
        let observed = reader.observed();
        let reads: ReadSet = reads.into_inner();
        // A global snapshot ignores prepared transactions, because they commit after it.
        if !self.transactions.has_pinned_snapshot(progress.id) {
            let all = self.transactions.reads_of(progress.id).chain([(&reads, at)]);
            if let Some(id) = shard.conflicting_prepared(Some(progress.id), all) {
                return Ok(LookupOutcome::InDoubt(id));
            }
        }
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.record_reads(shard, progress, reads)?;
        Ok(LookupOutcome::Found(found, self.uncommitted_index(observed)))
    }
}

impl State {
    /// Removes from `rows`, which are encoded rows of `table`, the ones that the transaction `id`
    /// could not lock in `mode`. This spares the coordinator a failed lock request.
    fn remove_locked_rows(
        &self,
        rows: &mut Vec<Bytes>,
        table: &TableDef,
        id: TransactionId,
        mode: RowLock,
    ) -> SqlResult<()> {
        let layout = layout_of(table);
        let mut available = Vec::with_capacity(rows.len());
        for row in rows.drain(..) {
            let values = RowRef::new(&layout, &row)?.datums()?;
            let bucket = key_encoding::bucket(table, |column| &values[usize::from(column)])?;
            let key = Key::new(&key_encoding::primary_key(table, &values)?);
            if self.is_row_available(&LockRequest { key: (table.id, bucket, key), mode }, id) {
                available.push(row);
            }
        }
        *rows = available;
        Ok(())
    }
}

/// Scans one page of the range in `request` from `position`, and applies its filter and then
/// `retain`, which may remove further rows. Returns the page and the number of rows examined,
/// which is about `page_rows` at most.
fn scan_page(
    reader: &StoreReader<'_>,
    request: &ScanRequest<'_>,
    mut position: ScanPosition,
    page_rows: usize,
    retain: impl Fn(&mut Vec<Bytes>) -> SqlResult<()>,
) -> SqlResult<(LookupResult, usize)> {
    let wanted = position.first_rows.map_or(usize::MAX, |first| first.count as usize);
    let (mut rows, mut scanned, mut bytes) = (Vec::new(), 0, 0);
    let layout = layout_of(request.table);
    let filter = request.filter.clone().map(Expr::from_bytes).transpose();
    let filter =
        filter.map_err(|error| SqlError::new(SqlState::ProtocolViolation, error.to_string()))?;
    while !position.done && scanned < page_rows && bytes < PAGE_BYTES {
        let mut step = Vec::with_capacity(STEP_ROWS);
        scanned += reader.scan(request, &mut position, STEP_ROWS.min(page_rows), &mut step)?.max(1);
        if let Some(filter) = &filter {
            apply_filter(&mut step, &layout, filter);
        }
        retain(&mut step)?;
        bytes += step.iter().map(|row| row.len()).sum::<usize>();
        rows.append(&mut step);
        position.done |= rows.len() >= wanted;
    }
    let found = LookupResult {
        rows,
        after: position.after,
        done: position.done,
        ..LookupResult::default()
    };
    Ok((found, scanned))
}

/// Removes the rows that do not satisfy `filter`. A row whose evaluation fails is kept, because the
/// coordinator evaluates the filter again and reports the error.
fn apply_filter(rows: &mut Vec<Bytes>, layout: &RowLayout, filter: &Expr) {
    let passes = |row: &Bytes| {
        with_detached_context(STEPS_MAX, |context| {
            let row = RowRef::new(layout, row)?;
            filter.eval_condition(&row, context)
        })
    };
    rows.retain(|row| passes(row).unwrap_or(true));
}
