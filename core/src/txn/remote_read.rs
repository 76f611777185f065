//! Row lookups and range scans that a replica set's leader serves for a distributed statement's
//! coordinator.

use basalt_base::{
    LogIndex, SqlError, SqlResult, SqlState, TableId, TransactionId, TransactionProgress, UserId,
};
use basalt_exec::{Reader, ScanPosition, ScanRequest, key};
use basalt_expr::Expr;
use basalt_expr::budget::STEPS_MAX;
use basalt_expr::context::detached;
use basalt_plan::layout_of;
use basalt_session::Interrupt;
use basalt_shard::reader::{Coverage, Own, StoreReader};
use basalt_shard::row_locks::Locker;
use basalt_shard::transactions::lost;
use basalt_shard::txn::ReadSet;
use basalt_storage::key::Key;
use basalt_types::schema::TableDef;
use basalt_types::{RowLayout, RowRef};
use bytes::Bytes;

use super::write_admission::wait_for_end;
use crate::rpc::message::{Found, Lookup, LookupKind, ResponseKind};
use crate::state::{Shared, State};
use crate::wait::{settled, share_turn};

/// The approximate maximum number of rows examined for one response. [`PAGE_BYTES`] limits its
/// size.
const PAGE_ROWS: usize = 1_024;
const PAGE_BYTES: usize = 1 << 20;
/// The number of consecutive fully filtered pages to skip before responding with an empty page and
/// the scan position.
const PAGES_WITHOUT_ROWS: usize = 100;
/// The number of rows scanned between checks of the page size.
const STEP_ROWS: usize = 16;

/// How a transaction protects the rows that it reads from concurrent changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadMode {
    /// The rows are added to the read set and validated at commit.
    Checked,
    /// The rows that the statement needs are locked afterward. Range scans omit rows that are
    /// locked by others.
    Unchecked,
}

/// Executes `lookups` in a transaction, waiting for conflicting prepared transactions to be
/// resolved.
pub async fn read(
    me: &Shared,
    progress: TransactionProgress,
    (mut lookups, mode): (Vec<Lookup>, ReadMode),
    interrupt: &Interrupt,
) -> ResponseKind {
    let mut pages = 0;
    let deadline = me.borrow().patience_ends();
    loop {
        share_turn(me).await;
        if let Err(error) = interrupt.check() {
            return ResponseKind::Failed(error);
        }
        if !me.borrow().leads_rows() {
            return ResponseKind::NotLeader(None);
        }
        let looked = me.borrow_mut().look_up(progress, &lookups, mode);
        match looked {
            Ok(Looked::Found(found, index)) => {
                if let ([lookup], [nothing]) = (&mut lookups[..], &found[..])
                    && pages < PAGES_WITHOUT_ROWS
                    && lookup.goes_on(nothing)
                {
                    pages += 1;
                    continue;
                }
                return settled(me, index, ResponseKind::Found(found)).await;
            }
            Ok(Looked::InDoubt(id)) => {
                if let Err(error) = wait_for_end(me, id, deadline, interrupt).await {
                    return ResponseKind::Failed(error);
                }
            }
            Err(error) => return ResponseKind::Failed(error),
        }
    }
}

/// The outcome of one attempt to execute lookups.
enum Looked {
    Found(Vec<Found>, Option<LogIndex>),
    /// The lookups read rows that this prepared transaction may change.
    InDoubt(TransactionId),
}

impl State {
    fn look_up(
        &mut self,
        progress: TransactionProgress,
        lookups: &[Lookup],
        mode: ReadMode,
    ) -> SqlResult<Looked> {
        let is_unchecked = mode == ReadMode::Unchecked;
        let store = self.shard.as_ref().map(|shard| &shard.store);
        let is_sequence = |table: &TableId| {
            store.and_then(|store| store.table(*table)).is_some_and(|t| t.sequence().is_some())
        };
        let sequences: Vec<TableId> = lookups.iter().map(|l| l.table).filter(is_sequence).collect();
        if !sequences.is_empty() {
            self.show_sequences(&sequences)?;
        }
        let at = self.begin_statement(progress, lookups.iter().map(|lookup| lookup.table))?;
        let (Some(shard), Some(ring)) = (&self.shard, &self.ring) else { return Err(lost()) };
        let writes = self.transactions.writes_of(progress.id).ok_or_else(lost)?;
        let reads = std::cell::RefCell::default();
        let own = Own { writes, reads: &reads, locking: None };
        let reader = StoreReader::new(Some(shard), &ring.state, UserId(0), &[], at);
        let reader = reader.within(Some(own)).covering(Coverage::Owned);
        let mut found = Vec::with_capacity(lookups.len());
        let mut looked_at = 0;
        for lookup in lookups {
            let table = shard.store.table(lookup.table).filter(|t| t.version == lookup.version);
            let table = table.ok_or_else(SqlError::table_changed)?;
            found.push(match &lookup.what {
                LookupKind::Key { bucket, key } => {
                    looked_at += 1;
                    let row = match mode {
                        ReadMode::Checked => reader.get(table, *bucket, key)?,
                        ReadMode::Unchecked => reader.get_unchecked(table, *bucket, key)?,
                    };
                    let rows = row.into_iter().collect();
                    Found { rows, done: true, ..Found::default() }
                }
                LookupKind::Range { source, range, filter, after } => {
                    let (source, range, filter) = (*source, range.clone(), filter.clone());
                    let request = ScanRequest { table, source, range, is_unchecked, filter };
                    let served = shard.ledger.owned(ring.state.default_bucket_count());
                    let buckets = u16::try_from(served).unwrap_or(u16::MAX);
                    let schema = shard.schema;
                    let (mut found, count) = page(&reader, &request, after.clone())?;
                    looked_at += count;
                    if is_unchecked && self.transactions.locks.count() > 0 {
                        looked_at += found.rows.len();
                        self.leave_out_locked(&mut found.rows, table, Locker::of(progress))?;
                    }
                    Found { buckets, schema, ..found }
                }
            });
        }
        self.looked_at_rows(looked_at);
        let observed = reader.observed();
        let reads: ReadSet = reads.into_inner();
        // A global snapshot ignores prepared transactions, because they commit after it.
        if !self.transactions.has_fixed_snapshot(progress.id) {
            let all = self.transactions.reads_of(progress.id).chain([(&reads, at)]);
            if let Some(id) = shard.prepared_over(Some(progress.id), all) {
                return Ok(Looked::InDoubt(id));
            }
        }
        let (transactions, shard) = self.kept_transactions()?;
        transactions.note_reads(shard, progress, reads)?;
        Ok(Looked::Found(found, self.unsettled(observed)))
    }
}

impl State {
    /// Removes the rows that `locker` could not lock, to spare the coordinator a failed lock
    /// request.
    fn leave_out_locked(
        &self,
        rows: &mut Vec<Bytes>,
        table: &TableDef,
        who: Locker,
    ) -> SqlResult<()> {
        let Some(ring) = &self.ring else { return Ok(()) };
        let layout = layout_of(table);
        let mut left = Vec::with_capacity(rows.len());
        for row in rows.drain(..) {
            let values = RowRef::new(&layout, &row)?.datums()?;
            let count = || ring.state.bucket_count(table);
            let bucket = key::bucket(table, count, |column| &values[usize::from(column)])?;
            let key = Key::new(&key::primary_key(table, &values)?);
            if self.is_free(&(table.id, bucket, key), who) {
                left.push(row);
            }
        }
        *rows = left;
        Ok(())
    }
}

/// Scans one page of a range, applying its filter. Returns the page and the number of rows
/// examined.
fn page(
    reader: &StoreReader<'_>,
    request: &ScanRequest<'_>,
    after: Option<(basalt_base::BucketId, Vec<u8>)>,
) -> SqlResult<(Found, usize)> {
    let mut position = ScanPosition { after, ..ScanPosition::default() };
    let (mut rows, mut looked_at, mut bytes) = (Vec::new(), 0, 0);
    let layout = layout_of(request.table);
    let filter = request.filter.clone().map(Expr::from_bytes).transpose();
    let filter =
        filter.map_err(|error| SqlError::new(SqlState::ProtocolViolation, error.to_string()))?;
    while !position.done && looked_at < PAGE_ROWS && bytes < PAGE_BYTES {
        let before = rows.len();
        looked_at += reader.scan(request, &mut position, STEP_ROWS, &mut rows)?.max(1);
        if let Some(filter) = &filter {
            keep_wanted(&mut rows, before, &layout, filter);
        }
        bytes += rows[before..].iter().map(|row| row.len()).sum::<usize>();
    }
    let found = Found { rows, after: position.after, done: position.done, ..Found::default() };
    Ok((found, looked_at))
}

/// Removes the rows from index `from` on that do not satisfy `filter`. A row whose evaluation fails
/// is kept, because the coordinator evaluates the filter again and reports the error.
fn keep_wanted(rows: &mut Vec<Bytes>, from: usize, layout: &RowLayout, filter: &Expr) {
    let is_wanted = |row: &Bytes| {
        detached(STEPS_MAX, |context| {
            let row = RowRef::new(layout, row)?;
            filter.eval_condition(&row, context)
        })
    };
    let mut at = 0;
    rows.retain(|row| {
        at += 1;
        at <= from || is_wanted(row).unwrap_or(true)
    });
}
