//! The reader of a distributed statement, which suspends the statement to fetch remote rows.

use basalt_base::{BucketId, SqlError, SqlResult};
use basalt_exec::remote::motion::{Coordinator, Gathered, MotionSender, Stage};
use basalt_exec::{
    ExecContext, KeyProbe, Prefetch, Reader, ScanPosition, ScanRequest, ScanSink, Slice,
};
use basalt_plan::catalog::VirtualTable;
use basalt_plan::explain::Traffic;
use basalt_plan::physical::MotionKind;
use basalt_plan::{RowLock, RowLocking};
use basalt_shard::row_locks::add_escalated;
use basalt_types::Datum;
use basalt_types::schema::TableDef;
use bytes::Bytes;

use super::fetch::RemoteExecutor;
use super::row_cache::{PageKey, RemoteRowCache, RowKey, Urgency};
use super::stages::{StageRunner, receivers};
use crate::context::replicas::ring_view::RingView;
use crate::services::fiber::{FiberConfig, StatementFiber};
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::internal_context::internal_context;
use crate::transactions::txn::message::RowLocator;

/// A [`Reader`] that serves rows from a [`RemoteRowCache`]. On a miss, it waits for the missing
/// rows and for any that were announced.
pub struct DistributedReader<'a> {
    pub fiber: &'a StatementFiber<'a>,
    pub executor: &'a RemoteExecutor<'a>,
    pub cache: &'a RemoteRowCache,
    /// The statement and its timestamp, or `None` for reads outside any statement.
    pub statement: Option<(Statement<'a>, i64)>,
}

impl RemoteExecutor<'_> {
    /// Runs `body`, which belongs to no statement, on a fiber. Its reads go through `cache`.
    ///
    /// # Errors
    /// As [`FiberConfig::run_unlimited`].
    pub async fn run_internal<T>(
        &self,
        cache: &RemoteRowCache,
        body: impl FnOnce(&ExecContext<'_>) -> T,
    ) -> SqlResult<T> {
        let (internal, memory) = {
            let state = self.instance.borrow();
            (
                internal_context(&state.env, &state.query),
                state.env.statement_memory(&state.memory.budgets.instance),
            )
        };
        let RemoteExecutor { instance, interrupt, .. } = *self;
        let fiber_config =
            FiberConfig { instance, interrupt, budget: memory.budget(), hooks: None };
        let output = fiber_config.run_unlimited(|fiber| {
            let reader = DistributedReader { fiber, executor: self, cache, statement: None };
            internal.with_reader(&reader, &memory, &Slice::unlimited(), body)
        });
        output.await
    }
}

impl DistributedReader<'_> {
    /// Returns the row with this key in `table`, after fetching it if necessary.
    fn row(&self, table: &TableDef, key: &RowKey) -> SqlResult<Option<Bytes>> {
        self.fiber.possible_wait()?;
        loop {
            if let Some(row) = self.cache.row(key) {
                return Ok(row);
            }
            self.cache.queue_row(table.version, key.clone(), Urgency::Needed);
            self.fiber.wait(self.executor.fetch_queued(self.cache))?;
        }
    }

    /// Adds `row` to those that the statement locks at its end, or its bucket if they are too many.
    fn select(&self, row: RowLocator, locking: RowLocking) {
        let (state, rows) =
            (self.executor.instance.borrow(), &mut *self.cache.rows_to_lock.borrow_mut());
        let (table, (bucket, _)) = row;
        if !state.transactions.locks.selects_bucket(rows.len(), bucket, locking) {
            return rows.push((row, locking));
        }
        let request =
            ((table, (bucket, Bytes::new())), RowLocking { is_ordered: false, ..locking });
        add_escalated(rows, request, |((_, (_, key)), _)| key.is_empty());
    }

    /// Returns the row with this key in `table` to the statement.
    fn read_row(&self, table: &TableDef, key: &RowKey) -> SqlResult<Option<Bytes>> {
        let row = self.row(table, key)?;
        self.cache.record_seen(row.as_slice(), key.is_unchecked);
        Ok(row)
    }
}

impl Reader for DistributedReader<'_> {
    fn get(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<Option<Bytes>> {
        self.read_row(table, &RowKey::checked(table.id, bucket, key))
    }

    fn get_unvalidated(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        self.read_row(table, &RowKey::unchecked(table.id, bucket, key))
    }

    fn is_written_after(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
        command_id: u64,
    ) -> SqlResult<bool> {
        Ok(self.row(table, &RowKey::own_write(table.id, bucket, key, command_id))?.is_some())
    }

    fn existing_keys(&self, table: &TableDef, probe: KeyProbe<'_>) -> SqlResult<Vec<usize>> {
        self.fiber.wait(self.executor.existing_keys(self.cache, table, probe))
    }

    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        _: usize,
        rows: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        self.fiber.possible_wait()?;
        let key = PageKey::new(request, position);
        let page = loop {
            if let Some(page) = self.cache.take_page(&key) {
                break page;
            }
            self.cache.queue_page(
                request.table.version,
                &key,
                Urgency::Needed,
                position.page_rows,
            )?;
            self.fiber.wait(self.executor.fetch_queued(self.cache))?;
        };
        self.cache.advance_scan(&key, &page, position)?;
        self.cache.record_seen(&page.rows, request.skips_validation);
        page.rows.iter().for_each(|row| rows.add_shared(row));
        Ok(page.rows.len())
    }

    fn parts(&self, request: &ScanRequest<'_>) -> usize {
        self.cache.groups_of(&PageKey::new(request, &ScanPosition::default())).len()
    }

    fn is_decoded(&self, table: &TableDef) -> bool {
        let state = self.executor.instance.borrow();
        let ring = RingView::new(state.replicas.ring.as_ref(), Some(self.executor.transaction));
        ring.is_ok_and(|ring| ring.is_decoded(table))
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn prefetch(&self, table: &TableDef, read: Prefetch<'_>) {
        let queue_row = |key| self.cache.queue_row(table.version, key, Urgency::Announced);
        match read {
            Prefetch::Row(bucket, key) => queue_row(RowKey::checked(table.id, bucket, key)),
            Prefetch::UnvalidatedRow(bucket, key) => {
                queue_row(RowKey::unchecked(table.id, bucket, key));
            }
            Prefetch::OwnWrite(bucket, key, command_id) => {
                queue_row(RowKey::own_write(table.id, bucket, key, command_id));
            }
            Prefetch::Range(request, position) => {
                let key = PageKey::new(request, position);
                // The scan itself reports the error.
                drop(self.cache.queue_page(
                    table.version,
                    &key,
                    Urgency::Announced,
                    position.page_rows,
                ));
            }
            Prefetch::Lock(bucket, key, mode) => {
                self.cache.queue_lock(table.version, locator(table, bucket, key), mode);
            }
        }
    }

    fn supports_filters(&self) -> bool {
        true
    }

    fn coordinator(&self) -> Option<&dyn Coordinator> {
        Some(self)
    }

    fn spans_replica_sets(&self) -> bool {
        true
    }

    fn lock_before_error(&self, table: &TableDef, bucket: BucketId, key: &[u8], mode: RowLock) {
        self.cache.error_locks.borrow_mut().push((locator(table, bucket, key), mode));
    }

    fn lock_row(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
        locking: RowLocking,
    ) -> SqlResult<bool> {
        let row = locator(table, bucket, key);
        let Some(mode) = locking.skipping_mode() else {
            self.select(row, locking);
            return Ok(true);
        };
        if self.cache.lock_result(&row, mode).is_none() {
            self.cache.queue_lock(table.version, row.clone(), mode);
            self.fiber.wait(self.executor.try_queued_locks(self.cache))?;
        }
        if self.cache.lock_result(&row, mode) != Some(true) {
            return Ok(false);
        }
        // Another transaction may have changed the row between the scan and the lock. The statement
        // has then evaluated its conditions on an old version, so it must skip the row.
        let locked = self.row(table, &RowKey::checked(table.id, bucket, key))?;
        let is_unchanged = locked.as_ref().is_some_and(|locked| self.cache.has_seen(locked));
        // An update need not conflict with `FOR KEY SHARE`, so it is no reason to skip the row.
        if !is_unchanged && locked.is_some() && mode == RowLock::KeyShare {
            return Err(SqlError::statement_outdated());
        }
        // The row is now in the read set. If that outlasts the statement, the lock must stay,
        // because the next writer of the row would otherwise fail this transaction.
        let transaction = self.executor.transaction;
        if !is_unchanged
            && transaction.is_read_committed()
            && !transaction.reads_retained_snapshot()
            && self.statement.is_some_and(|(statement, _)| statement.context.transaction.is_some())
        {
            self.cache.give_up_lock(row, mode);
        }
        Ok(is_unchanged)
    }

    fn virtual_rows(
        &self,
        table: &VirtualTable,
        keys: Option<&[Datum]>,
    ) -> SqlResult<Vec<Vec<Datum>>> {
        let Some((statement, time)) = self.statement else {
            return Err(SqlError::internal("virtual table read without a session context"));
        };
        crate::statements::query::functions::system_views::compute(
            self.executor.instance,
            statement,
            time,
            table,
            keys,
        )
    }
}

impl Coordinator for DistributedReader<'_> {
    fn sender(&self, kind: &MotionKind) -> MotionSender {
        let receivers = receivers(self.cache, matches!(kind, MotionKind::Repartition(_)));
        let state = self.executor.instance.borrow();
        let budget = self.statement.map(|(statement, _)| &statement.context.memory);
        let space = state.env.spool_space(budget.unwrap_or(&state.memory.budgets.instance));
        MotionSender::new(kind, receivers.into(), &space)
    }

    fn gather(&self, stage: Stage<'_>) -> SqlResult<Gathered> {
        let Some((statement, _)) = self.statement else {
            return Err(SqlError::internal("fragment without a session context"));
        };
        let runner =
            StageRunner { executor: self.executor, cache: self.cache, context: statement.context };
        self.fiber.wait(runner.gather(stage))
    }

    fn request(&self, table: &TableDef, read: Prefetch<'_>) -> bool {
        let (cache, urgency) = (self.cache, Urgency::Awaited);
        match read {
            Prefetch::Row(bucket, key) => {
                let key = RowKey::checked(table.id, bucket, key);
                let is_missing = cache.row(&key).is_none();
                if is_missing {
                    cache.queue_row(table.version, key, urgency);
                }
                is_missing
            }
            Prefetch::Range(request, position) => {
                let key = PageKey::new(request, position);
                // The scan itself reports the error.
                !cache.has_page(&key)
                    && cache.queue_page(table.version, &key, urgency, position.page_rows).is_ok()
            }
            Prefetch::UnvalidatedRow(..) | Prefetch::OwnWrite(..) | Prefetch::Lock(..) => false,
        }
    }

    fn fetch_requested(&self) -> SqlResult<()> {
        self.fiber.wait(self.executor.fetch_queued(self.cache))
    }

    fn take_fetched(&self) -> Traffic {
        self.cache.fetched.take()
    }
}

fn locator(table: &TableDef, bucket: BucketId, key: &[u8]) -> RowLocator {
    (table.id, (bucket, Bytes::copy_from_slice(key)))
}
