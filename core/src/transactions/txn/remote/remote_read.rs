//! Row lookups and range scans that a replica serves for a distributed statement's coordinator.

use crate::transactions::txn::locks::lock_wait::wait_for_turn;
use crate::transactions::txn::locks::table_admission::wait_for_tables;
use basalt_base::{
    LogIndex, SqlError, SqlResult, SqlState, TableId, TransactionId, TransactionProgress, UserId,
};
use basalt_exec::time_slice::{SLICE_ROWS, SLICE_STEPS};
use basalt_exec::{KeyProbe, PageRows, Reader, ScanPosition, ScanRequest, ScanSink, key_encoding};
use basalt_expr::context::with_detached_context;
use basalt_expr::step_budget::StepBudget;
use basalt_expr::{EvalContext, Expr};
use basalt_plan::{ColumnsRead, RowLock, layout_of};
use basalt_session::Interrupt;
use basalt_session::horizon::ReadReport;
use basalt_shard::ShardReplica;
use basalt_shard::reader::{BucketCoverage, StoreReader};
use basalt_shard::row_locks::LockRequest;
use basalt_shard::row_locks::Locker;
use basalt_shard::transactions::Turn;
use basalt_shard::transactions::{Transactions, transaction_lost};
use basalt_shard::txn::{ReadSet, Revealed};
use basalt_storage::cold::ColdWait;
use basalt_storage::inline_key::Key;
use basalt_storage::lsm::Pins;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::TableDef;
use basalt_types::{RowLayout, RowRef};
use bytes::Bytes;

use super::apply::is_row_available;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::held_responses::HeldResponse;
use crate::foundations::message::{Lookup, LookupKind, LookupResult, ResponseKind, WaitingSession};
use crate::persistence::cold::read::{CONCURRENT_READS, load};
use crate::services::wait::{hold, respond_when_committed, yield_if_slice_spent};
use crate::transactions::txn::open_transactions::stored_table;
use crate::transactions::txn::reads::follower_read_index::wait_for_writer;
use crate::transactions::txn::reads::read_age::read_report;

/// The approximate maximum size of one page of a scan.
pub const PAGE_BYTES: usize = 1 << 20;
/// The number of rows examined, and the bytes of rows found, after which a response omits the
/// remaining lookups of its request. The coordinator sends them again.
const RESPONSE_ROWS: usize = SLICE_ROWS;
const RESPONSE_BYTES: usize = 4 << 20;
/// The number of consecutive fully filtered pages to skip before responding with an empty page and
/// the scan position.
const EMPTY_PAGES_MAX: usize = 100;
/// The number of rows scanned between checks of the page size.
const STEP_ROWS: usize = 16;
/// The number of rows per step once a scan without a filter has found rows whose average size is
/// below `BULK_ROW_BYTES_MAX`.
const BULK_STEP_ROWS: usize = 256;
const BULK_ROW_BYTES_MAX: usize = 512;
/// The number of rows per step in a cold table. It is higher because each step searches the files
/// again.
const COLD_STEP_ROWS: usize = 256;
/// The number of blocks that a request waits for before it responds with the results that it has.
const WAITED_BLOCKS_MAX: usize = 256;

/// How a transaction protects the rows that it reads from concurrent changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadMode<'a> {
    /// These columns of the rows are added to the read set and validated later.
    Checked(&'a ColumnsRead),
    /// The rows are not validated. If those that the statement needs are locked afterward in this
    /// mode, range scans omit rows on which others hold conflicting locks.
    Unchecked(Option<RowLock>),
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
    let (mut pages, mut pins) = (0, Pins::default());
    let mut allowance = instance.borrow().env.wait_allowance();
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
        let is_patient = pins.count() < WAITED_BLOCKS_MAX;
        let outcome = instance.borrow_mut().execute_lookups(progress, &lookups, mode, is_patient);
        match outcome {
            Ok(LookupOutcome::OnDisk(wait)) => match load(instance, wait).await {
                Ok(loaded) => pins.absorb(loaded),
                Err(error) => return ResponseKind::Failed(error),
            },
            Ok(LookupOutcome::Found { found, report, index }) => {
                // A page may be empty only because of writes that have yet to commit.
                if let ([lookup], [page_result]) = (&mut lookups[..], &found[..])
                    && index.is_none()
                    && pages < EMPTY_PAGES_MAX
                    && lookup.skip_empty_page(page_result)
                {
                    (pages, pins) = (pages + 1, Pins::default());
                    continue;
                }
                // The report covers only the last page.
                let response = ResponseKind::LookupResults(found, report.filter(|_| pages == 0));
                return respond_when_committed(instance, index, response).await;
            }
            Ok(LookupOutcome::Reserved(turn)) => {
                let locker = Locker::for_statement(progress);
                if let Err(error) = wait_for_turn(instance, turn, locker, waiter, interrupt).await {
                    return ResponseKind::Failed(error);
                }
            }
            Ok(LookupOutcome::InDoubt(id)) => {
                let waited = crate::services::wait::within(instance, &mut allowance, |deadline| {
                    wait_for_writer(instance, progress.id, id, deadline, interrupt)
                });
                if let Err(error) = waited.await {
                    return ResponseKind::Failed(error);
                }
            }
            Err(error) => return ResponseKind::Failed(error),
        }
    }
}

/// Executes `lookups` as [`read`] does. Returns `None` if that would have to wait for anything but
/// the log, or if one of them is a scan, which can take several pages.
pub fn read_at_once(
    state: &mut State,
    progress: TransactionProgress,
    lookups: &[Lookup],
    mode: ReadMode<'_>,
) -> Option<HeldResponse> {
    let uses = lookups.iter().map(|lookup| (lookup.table, TableLockMode::Read));
    if lookups.iter().any(|lookup| matches!(lookup.kind, LookupKind::Range { .. }))
        || state.env.scheduler.is_slice_spent()
        || state.admission().blocked_table(Some(progress.id), uses).is_some()
        || !state.serves_reads_of(progress.id)
    {
        return None;
    }
    match state.execute_lookups(progress, lookups, mode, true) {
        Ok(LookupOutcome::Found { found, report, index }) => {
            Some(hold(state, index, ResponseKind::LookupResults(found, report)))
        }
        Ok(LookupOutcome::OnDisk(_) | LookupOutcome::InDoubt(_) | LookupOutcome::Reserved(_)) => {
            None
        }
        Err(error) => Some(ResponseKind::Failed(error).into()),
    }
}

fn row_bytes(found: &LookupResult) -> usize {
    found.rows.iter().map(Bytes::len).sum()
}

/// The outcome of one attempt to execute lookups.
enum LookupOutcome {
    /// The results, which may be sent once the log is committed up to `index`.
    Found { found: Vec<LookupResult>, report: Option<ReadReport>, index: Option<LogIndex> },
    /// The lookups read rows that this prepared transaction may change.
    InDoubt(TransactionId),
    /// The lookups must be repeated when their turn has come.
    Reserved(Turn),
    /// The lookups must be repeated after these disk reads.
    OnDisk(ColdWait),
}

impl State {
    /// Executes `lookups` in order. If one needs the disk, returns the results so far only if there
    /// are any and the caller is not `is_patient`.
    fn execute_lookups(
        &mut self,
        progress: TransactionProgress,
        lookups: &[Lookup],
        mode: ReadMode<'_>,
        is_patient: bool,
    ) -> SqlResult<LookupOutcome> {
        let store = self.replicas.shard.as_ref().map(|shard| &shard.store);
        let is_sequence = |table: &TableId| {
            store.and_then(|store| store.table(*table)).is_some_and(|t| t.sequence().is_some())
        };
        let sequences: Vec<TableId> = lookups.iter().map(|l| l.table).filter(is_sequence).collect();
        if !sequences.is_empty() {
            self.show_sequences(&sequences)?;
        }
        let at = self.begin_statement(progress, lookups.iter().map(|lookup| lookup.table))?;
        let (Some(shard), Some(ring)) = (&self.replicas.shard, &self.replicas.ring) else {
            return Err(transaction_lost());
        };
        let reads = std::cell::RefCell::default();
        let overlay = self.transactions.overlay(&progress, &reads).ok_or_else(transaction_lost)?;
        let reader = StoreReader::new(Some(shard), &ring.state, UserId(0), &[], at);
        let reader = reader.with_overlay(Some(overlay)).with_coverage(BucketCoverage::Owned);
        let reader = match mode {
            ReadMode::Checked(columns) => reader.with_columns(columns),
            ReadMode::Unchecked(_) => reader,
        };
        let mut found = Vec::with_capacity(lookups.len());
        let (mut scanned, mut bytes) = (0, 0);
        let mut wait: Option<ColdWait> = None;
        let id = progress.id;
        let executor = LookupExecutor { state: self, shard, reader: &reader, id, mode, is_patient };
        for lookup in lookups {
            let reads = wait.as_ref().map_or(0, ColdWait::reads);
            if scanned >= RESPONSE_ROWS || bytes >= RESPONSE_BYTES || reads >= CONCURRENT_READS {
                break;
            }
            let table = stored_table(
                &self.replicas,
                &self.transactions,
                progress.id,
                lookup.table,
                lookup.version,
            );
            let table = &*table.ok_or_else(SqlError::table_changed)?;
            // After a miss, the remaining lookups only add to the reads that are started together.
            match reader.or_wait(executor.execute(table, &lookup.kind))? {
                Ok((result, cost)) => {
                    (scanned, bytes) = (scanned + cost, bytes + row_bytes(&result));
                    found.extend(wait.is_none().then_some(result));
                }
                Err(more) => {
                    scanned += 1;
                    wait.get_or_insert_default().absorb(more);
                }
            }
        }
        self.env.charge_rows(scanned);
        if let Some(wait) = wait.filter(|_| is_patient || found.is_empty()) {
            return Ok(LookupOutcome::OnDisk(wait));
        }
        let observed = reader.observed();
        let reads: ReadSet = reads.into_inner();
        // A global snapshot ignores prepared transactions, because they commit after it.
        if !self.transactions.has_pinned_snapshot(progress.id) {
            let all = self.transactions.reads_of(progress.id).chain([(&reads, at)]);
            if let Some(id) = shard.conflicting_prepared(Some(progress.id), all) {
                return Ok(LookupOutcome::InDoubt(id));
            }
        }
        if let Some(turn) = self.reserve(&progress, &reads, true) {
            return Ok(LookupOutcome::Reserved(turn));
        }
        let report = match mode {
            ReadMode::Checked(_) if !self.has_queued(progress) => {
                read_report(&self.replicas, progress, &reads, at, Revealed::Values)
            }
            _ => None,
        };
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.record_reads(shard, progress, reads)?;
        Ok(LookupOutcome::Found { found, report, index: self.replicas.uncommitted_index(observed) })
    }
}

/// Removes from `rows`, which are encoded rows of `table`, the ones that the transaction `id` could
/// not lock in `mode`. This spares the coordinator a failed lock request.
fn remove_locked_rows(
    replicas: &Replicas,
    transactions: &Transactions,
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
        if is_row_available(
            replicas,
            transactions,
            &LockRequest::new((table.id, bucket, key), mode),
            id,
        ) {
            available.push(row);
        }
    }
    *rows = available;
    Ok(())
}

/// The context in which the lookups of one request run.
struct LookupExecutor<'a, 'r> {
    state: &'a State,
    shard: &'a ShardReplica,
    reader: &'a StoreReader<'r>,
    id: TransactionId,
    mode: ReadMode<'a>,
    /// Whether a page waits for the disk rather than end early.
    is_patient: bool,
}

impl LookupExecutor<'_, '_> {
    /// Returns the result of one lookup in `table`, and its cost in rows.
    fn execute(&self, table: &TableDef, kind: &LookupKind) -> SqlResult<(LookupResult, usize)> {
        let LookupExecutor { state, shard, reader, id, mode, is_patient } = *self;
        let skips_validation = matches!(mode, ReadMode::Unchecked(_));
        match kind {
            LookupKind::Key { bucket, key } => {
                let row = match skips_validation {
                    true => reader.get_unvalidated(table, *bucket, key)?,
                    false => reader.get(table, *bucket, key)?,
                };
                let rows = row.into_iter().collect();
                Ok((LookupResult { rows, done: true, ..LookupResult::default() }, 1))
            }
            LookupKind::OwnWrite { bucket, key, command_id } => {
                let is_written = reader.is_written_after(table, *bucket, key, *command_id)?;
                let rows = Vec::from_iter(is_written.then(Bytes::new));
                Ok((LookupResult { rows, done: true, ..LookupResult::default() }, 1))
            }
            LookupKind::Existing { keys, reads_table } => {
                let borrowed: Vec<_> =
                    keys.iter().map(|(bucket, key)| (*bucket, &key[..])).collect();
                let probe = KeyProbe { keys: &borrowed, reads_table: *reads_table };
                let found = reader.existing_keys(table, probe)?;
                let rows = found.into_iter().map(|at| keys[at].1.clone()).collect();
                Ok((LookupResult { rows, done: true, ..LookupResult::default() }, keys.len()))
            }
            LookupKind::Range { source, range, filter, after, first_rows } => {
                let (source, range, filter) = (*source, range.clone(), filter.clone());
                let request = ScanRequest { table, source, range, skips_validation, filter };
                let served = shard.ledger.owned_count(table.buckets());
                let buckets = u16::try_from(served).unwrap_or(u16::MAX);
                let position = ScanPosition {
                    after: after.clone(),
                    done: false,
                    backwards: first_rows.is_some_and(|first| first.backwards),
                    page_rows: first_rows.map(|first| first.count),
                    ..ScanPosition::default()
                };
                let skips_locked = matches!(mode, ReadMode::Unchecked(Some(_)))
                    && state.transactions.locks.count() > 0;
                let retain = |rows: &mut Vec<Bytes>| match mode {
                    ReadMode::Unchecked(Some(mode)) if skips_locked => remove_locked_rows(
                        &state.replicas,
                        &state.transactions,
                        rows,
                        table,
                        id,
                        mode,
                    ),
                    _ => Ok(()),
                };
                let rows = state.env.config.limits.page_rows;
                let size = PageSize { rows, min_rows: if is_patient { rows / 4 } else { 0 } };
                let (found, count) = scan_page(reader, &request, position, size, retain)?;
                let cost = if skips_locked { 2 * count } else { count };
                Ok((LookupResult { buckets, schema: shard.schema, ..found }, cost))
            }
        }
    }
}

/// The number of rows that one page of a scan examines.
#[derive(Clone, Copy)]
pub struct PageSize {
    pub rows: usize,
    /// The number beyond which the page ends instead of waiting for the disk.
    pub min_rows: usize,
}

/// A consumer of scanned rows. In bulk, it copies consecutive stored rows into one allocation.
struct SharedRows<'s> {
    rows: Vec<Bytes>,
    /// The rows after `rows` that have yet to be copied, or `None` if each gets its own allocation.
    borrowed: Option<Vec<&'s [u8]>>,
}

impl SharedRows<'_> {
    fn copy_borrowed(&mut self) {
        let Some(borrowed) = self.borrowed.as_mut().filter(|rows| !rows.is_empty()) else { return };
        let mut bytes = Bytes::from(borrowed.concat());
        self.rows.extend(borrowed.drain(..).map(|row| bytes.split_to(row.len())));
    }
}

impl<'s> ScanSink<'s> for SharedRows<'s> {
    fn add(&mut self, row: &'s [u8]) {
        match &mut self.borrowed {
            Some(borrowed) => borrowed.push(row),
            None => self.rows.push(Bytes::copy_from_slice(row)),
        }
    }

    fn stored(&mut self) -> Option<&mut Vec<&'s [u8]>> {
        self.borrowed.as_mut()
    }

    fn add_shared(&mut self, row: &Bytes) {
        self.copy_borrowed();
        self.rows.push(row.clone());
    }
}

/// Scans one page of the range in `request` from `position`, and applies its filter and then
/// `retain`, which may remove further rows. Returns the page and the number of rows examined,
/// which is about `size.rows` at most.
pub fn scan_page(
    reader: &StoreReader<'_>,
    request: &ScanRequest<'_>,
    mut position: ScanPosition,
    size: PageSize,
    retain: impl Fn(&mut Vec<Bytes>) -> SqlResult<()>,
) -> SqlResult<(LookupResult, usize)> {
    let PageRows { count, counts_rejected } = position.page_rows.unwrap_or(PageRows::UNLIMITED);
    let (wanted, mut counted, mut last) = (count.max(1) as usize, 0, None);
    let (mut rows, mut scanned, mut bytes) = (Vec::new(), 0, 0);
    let layout = layout_of(request.table);
    let filter = request.filter.clone().map(Expr::from_bytes).transpose();
    let filter =
        filter.map_err(|error| SqlError::new(SqlState::ProtocolViolation, error.to_string()))?;
    let step_rows = if request.table.is_cold() { COLD_STEP_ROWS } else { STEP_ROWS }.min(size.rows);
    while !position.done && scanned < size.rows && bytes < PAGE_BYTES && counted < wanted {
        // The steps grow with the number of rows that the filter has rejected.
        let useful_rows = (wanted - counted).max(scanned - counted.min(scanned));
        // The page keeps all rows of a bulk step, so they can share their allocations.
        let is_bulk =
            filter.is_none() && !request.table.is_cold() && bytes < scanned * BULK_ROW_BYTES_MAX;
        let step_rows = if is_bulk { BULK_STEP_ROWS.min(size.rows - scanned) } else { step_rows };
        let step_rows = step_rows.min(useful_rows);
        let borrowed = is_bulk.then(|| Vec::with_capacity(step_rows));
        let mut shared = SharedRows { rows: Vec::with_capacity(step_rows), borrowed };
        scanned += match reader.scan(request, &mut position, step_rows, &mut shared) {
            Err(_) if scanned > size.min_rows && reader.take_wait().is_some() => break,
            examined => examined?.max(1),
        };
        shared.copy_borrowed();
        let mut step = shared.rows;
        let found = step.len();
        last = step.last().filter(|_| counts_rejected).cloned().or(last);
        if let Some(filter) = &filter {
            apply_filter(&mut step, &layout, filter);
        }
        retain(&mut step)?;
        bytes += step.iter().map(|row| row.len()).sum::<usize>();
        counted += if counts_rejected { found } else { step.len() };
        rows.append(&mut step);
    }
    if !position.done && rows.last() != last.as_ref() {
        rows.extend(last);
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
/// coordinator evaluates the filter again and reports the error. It can also yield, so the rows
/// that would outlast the turn are left to it.
fn apply_filter(rows: &mut Vec<Bytes>, layout: &RowLayout, filter: &Expr) {
    with_detached_context(0, |context| {
        let context = &EvalContext { budget: &StepBudget::for_one_turn(SLICE_STEPS), ..*context };
        let passes = |row: &Bytes| filter.eval_condition(&RowRef::new(layout, row)?, context);
        rows.retain(|row| passes(row).unwrap_or(true));
    });
}
