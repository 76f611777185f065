//! One time slice of a local attempt on a fiber, and the reader that it uses.
//!
//! The statement may suspend in the middle of the slice. Around each wait, the attempt takes the
//! same steps as between two slices. Its reader borrows the store per call, or per batch of a scan.

use std::cell::{Cell, RefCell};
use std::task::Poll;

use basalt_base::{BucketId, LogIndex, SqlError, SqlResult, SqlState};
use basalt_exec::remote::motion::{BlockSource, Coordinator};
use basalt_exec::{
    ExecOutcome, KeyProbe, Prefetch, Reader, RowSink, ScanPosition, ScanRequest, ScanSink, Slice,
};
use basalt_plan::catalog::VirtualTable;
use basalt_plan::{Physical, RowLock, RowLocking, TableAccess};
use basalt_session::Interrupt;
use basalt_shard::reader::StoreReader;
use basalt_shard::row_locks::LockRequest;
use basalt_types::Datum;
use basalt_types::schema::TableDef;
use bytes::Bytes;

use super::attempt::{AttemptOutcome, StatementAttempt};
use crate::context::state::{InstanceHandle, State};
use crate::services::fiber::{FiberConfig, StatementFiber, SuspendHooks};
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::call_context::{CallContext, CallMode};

/// The number of keys whose existence one read checks if it may need the disk.
const COLD_KEYS_PER_READ: usize = 8;

/// Runs one time slice of `attempt`, and sends its result rows to `sink`. Returns the outcome if
/// the attempt has completed or cannot continue, for example after a loss of leadership, and
/// `Pending` otherwise.
pub async fn run(
    instance: &InstanceHandle,
    attempt: &RefCell<StatementAttempt<'_>>,
    interrupt: &Interrupt,
    sink: &mut dyn RowSink,
) -> Poll<AttemptOutcome> {
    if let Some(outcome) = instance.borrow().check_attempt(&attempt.borrow()) {
        return Poll::Ready(outcome);
    }
    let slice = LocalSlice { instance, attempt, outcome: RefCell::default() };
    let budget = &attempt.borrow().statement.context.memory.clone();
    let fiber_config = FiberConfig { instance, interrupt, budget, hooks: Some(&slice) };
    let advanced = fiber_config.run(|fiber| slice.advance(fiber, sink)).await;
    if let Some(outcome) = slice.outcome.take() {
        return Poll::Ready(outcome);
    }
    let advanced = advanced.unwrap_or_else(|error| Poll::Ready(Err(error)));
    instance.borrow_mut().end_slice(&mut attempt.borrow_mut(), advanced)
}

struct LocalSlice<'s, 'a> {
    instance: &'s InstanceHandle,
    attempt: &'s RefCell<StatementAttempt<'a>>,
    /// The outcome of the attempt, if a check around a wait has ended it.
    outcome: RefCell<Option<AttemptOutcome>>,
}

impl LocalSlice<'_, '_> {
    fn advance(
        &self,
        fiber: &StatementFiber<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<ExecOutcome>> {
        let (mut execution, statement, time, slice) = {
            let attempt = &mut *self.attempt.borrow_mut();
            (
                attempt.take_execution(),
                attempt.statement,
                attempt.time,
                Slice::new(attempt.slice_rows),
            )
        };
        let (observed, error_locks) = (Cell::default(), RefCell::default());
        let store = &AttemptRows { attempt: self.attempt, observed, error_locks };
        let reader = LocalReader { fiber, store };
        let calls = CallContext::new(CallMode::Local(fiber), statement);
        let advanced =
            calls.evaluate(time, &slice, |eval| execution.advance(&reader, eval, &slice, sink));
        let attempt = &mut *self.attempt.borrow_mut();
        attempt.execution = Some(execution);
        attempt.observed = attempt.observed.max(store.observed.get()).max(calls.observed.get());
        attempt.error_locks = store.error_locks.take();
        advanced
    }

    /// Ends the attempt if `check` returns an outcome. Fails if the attempt has ended.
    fn end_if(
        &self,
        check: impl FnOnce(&mut State, &mut StatementAttempt<'_>) -> Option<AttemptOutcome>,
    ) -> SqlResult<()> {
        let outcome = &mut *self.outcome.borrow_mut();
        if outcome.is_none() {
            *outcome = check(&mut self.instance.borrow_mut(), &mut self.attempt.borrow_mut());
        }
        match outcome {
            None => Ok(()),
            // The error only unwinds the operators. The client sees the outcome instead.
            Some(_) => Err(SqlError::new(SqlState::SerializationFailure, "the attempt has ended")),
        }
    }
}

impl SuspendHooks for LocalSlice<'_, '_> {
    fn before_wait(&self) -> SqlResult<()> {
        self.end_if(|state, attempt| match state.end_slice(attempt, Poll::Pending) {
            Poll::Ready(outcome) => Some(outcome),
            Poll::Pending => None,
        })
    }

    fn after_wait(&self) -> SqlResult<()> {
        self.end_if(|state, attempt| state.check_attempt(attempt))
    }
}

/// A snapshot of the local store that outlives borrows of the instance's state.
pub trait StoreAccess {
    /// Calls `read` with a reader of the snapshot, or fails if that is no longer valid.
    fn with_reader<T>(
        &self,
        state: &State,
        read: impl FnOnce(&StoreReader<'_>) -> T,
    ) -> SqlResult<T>;

    /// Returns the statement and its start time, or `None` if its session is on another instance.
    fn statement(&self) -> Option<(Statement<'_>, i64)> {
        None
    }
}

/// The snapshot of a statement's attempt, and the record of its reads in one time slice.
struct AttemptRows<'s, 'a> {
    attempt: &'s RefCell<StatementAttempt<'a>>,
    /// The highest log index of any row version that was read.
    observed: Cell<LogIndex>,
    error_locks: RefCell<Vec<LockRequest>>,
}

impl StoreAccess for AttemptRows<'_, '_> {
    fn with_reader<T>(
        &self,
        state: &State,
        read: impl FnOnce(&StoreReader<'_>) -> T,
    ) -> SqlResult<T> {
        self.attempt.borrow().with_reader(state, &[], |reader| {
            let output = read(reader);
            self.observed.set(self.observed.get().max(reader.observed()));
            self.error_locks.borrow_mut().append(&mut reader.take_error_locks());
            output
        })
    }

    fn statement(&self) -> Option<(Statement<'_>, i64)> {
        let attempt = self.attempt.borrow();
        Some((attempt.statement, attempt.time))
    }
}

/// A [`Reader`] of `store` that holds no borrow between calls, so that `fiber` can wait.
pub struct LocalReader<'a, S> {
    pub fiber: &'a StatementFiber<'a>,
    pub store: &'a S,
}

impl<S: StoreAccess> LocalReader<'_, S> {
    fn with_store<T>(&self, read: impl FnOnce(&StoreReader<'_>) -> T) -> SqlResult<T> {
        self.store.with_reader(&self.fiber.config.instance.borrow(), read)
    }

    /// Calls `read` to read stored rows, at a point where the statement could wait for them.
    fn read<T>(&self, mut read: impl FnMut(&StoreReader<'_>) -> SqlResult<T>) -> SqlResult<T> {
        self.fiber.possible_wait()?;
        self.fiber.read_rows(|| self.with_store(|reader| reader.or_wait(read(reader)))?)
    }
}

// A default method would silently bypass the store's implementation.
#[deny(clippy::missing_trait_methods)]
impl<S: StoreAccess> Reader for LocalReader<'_, S> {
    fn get(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<Option<Bytes>> {
        self.read(|reader| reader.get(table, bucket, key))
    }

    fn get_with(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
        copy: &dyn Fn(&[u8]) -> Bytes,
    ) -> SqlResult<Option<Bytes>> {
        self.read(|reader| reader.get_with(table, bucket, key, copy))
    }

    fn get_again(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<basalt_types::RowBytes>> {
        self.read(|reader| reader.get_again(table, bucket, key))
    }

    fn has_row(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<bool> {
        self.read(|reader| reader.has_row(table, bucket, key))
    }

    fn get_unvalidated(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        self.read(|reader| reader.get_unvalidated(table, bucket, key))
    }

    fn is_written_after(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
        command_id: u64,
    ) -> SqlResult<bool> {
        self.read(|reader| reader.is_written_after(table, bucket, key, command_id))
    }

    fn existing_keys(&self, table: &TableDef, probe: KeyProbe<'_>) -> SqlResult<Vec<usize>> {
        // A read starts over after each wait for the disk, and pins all the blocks it has waited
        // for.
        let reads_files = self.with_store(|reader| reader.reads_files(table.id))?;
        let keys_per_read = if reads_files { COLD_KEYS_PER_READ } else { usize::MAX };
        let mut found = Vec::new();
        for (chunk, keys) in probe.keys.chunks(keys_per_read).enumerate() {
            let existing =
                self.read(|reader| reader.existing_keys(table, KeyProbe { keys, ..probe }))?;
            found.extend(existing.into_iter().map(|at| chunk * keys_per_read + at));
        }
        Ok(found)
    }

    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        limit: usize,
        rows: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        self.read(|reader| reader.scan(request, position, limit, &mut CopyingSink(rows)))
    }

    fn lend_rows(&self, read: &mut dyn FnMut(Option<&dyn Reader>)) -> SqlResult<()> {
        self.fiber.possible_wait()?;
        let lend = |reader: &StoreReader<'_>| (!reader.may_wait()).then(|| read(Some(reader)));
        if self.with_store(lend)?.is_none() {
            read(None);
        }
        Ok(())
    }

    fn parts(&self, _: &ScanRequest<'_>) -> usize {
        1
    }

    fn is_decoded(&self, table: &TableDef) -> bool {
        // The attempt fails anyway if it has no reader.
        self.with_store(|reader| reader.is_decoded(table)).unwrap_or(false)
    }

    fn is_remote(&self) -> bool {
        false
    }

    fn prefetch(&self, _: &TableDef, _: Prefetch<'_>) {}

    fn spans_replica_sets(&self) -> bool {
        self.with_store(|reader| reader.spans_replica_sets()).unwrap_or(false)
    }

    fn counts_exactly(&self, table: &TableDef) -> bool {
        !table.is_cold()
    }

    fn expect_new_key(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<()> {
        self.read(|reader| reader.expect_new_key(table, bucket, key))
    }

    fn prefers_all_buckets(&self) -> bool {
        self.fiber
            .config
            .instance
            .borrow()
            .replicas
            .shard
            .as_ref()
            .is_some_and(|shard| shard.ledger.owns_all())
    }

    fn prefers_bucket(&self, bucket: BucketId) -> bool {
        self.fiber.config.instance.borrow().replicas.owns(bucket)
    }

    fn lock_row(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
        locking: RowLocking,
    ) -> SqlResult<bool> {
        self.read(|reader| reader.lock_row(table, bucket, key, locking))
    }

    fn run_query(&self, plan: Physical, access: TableAccess) -> SqlResult<Vec<Vec<Datum>>> {
        self.with_store(|reader| reader.run_query(plan, access))?
    }

    fn virtual_rows(
        &self,
        table: &VirtualTable,
        keys: Option<&[Datum]>,
    ) -> SqlResult<Vec<Vec<Datum>>> {
        let Some((statement, time)) = self.store.statement() else {
            return Err(SqlError::internal("virtual table read without a session context"));
        };
        crate::statements::query::functions::system_views::compute(
            self.fiber.config.instance,
            statement,
            time,
            table,
            keys,
        )
    }

    fn lock_before_error(&self, table: &TableDef, bucket: BucketId, key: &[u8], mode: RowLock) {
        drop(self.with_store(|reader| reader.lock_before_error(table, bucket, key, mode)));
    }

    fn supports_filters(&self) -> bool {
        false
    }

    fn coordinator(&self) -> Option<&dyn Coordinator> {
        None
    }

    fn take_input(&self, input: usize) -> SqlResult<Box<dyn BlockSource>> {
        self.read(|reader| reader.take_input(input))
    }
}

/// A sink that copies borrowed rows into a sink that outlives the borrow.
struct CopyingSink<'r, 's>(&'r mut dyn ScanSink<'s>);

impl ScanSink<'_> for CopyingSink<'_, '_> {
    fn add(&mut self, row: &[u8]) {
        match self.0.counter() {
            Some(count) => *count += 1,
            None => self.0.add_shared(&Bytes::copy_from_slice(row)),
        }
    }

    fn counter(&mut self) -> Option<&mut usize> {
        self.0.counter()
    }

    fn add_shared(&mut self, row: &Bytes) {
        self.0.add_shared(row);
    }
}
