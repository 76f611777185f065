//! One attempt at executing a statement locally: its inputs, snapshot and progress.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::task::Poll;

use basalt_base::{
    CatalogVersion, LogIndex, SqlError, SqlResult, TableId, Term, Timestamp, TransactionId,
    TransactionProgress,
};
use basalt_cluster::activity;
use basalt_exec::{CommandTag, ExecOutcome, Execution, Memory, PointStatement, RowSink, Slice};
use basalt_expr::EvalContext;
use basalt_runtime::memory::MemoryRequest;
use basalt_shard::ShardReplica;
use basalt_shard::reader::{LockContext, StoreReader, TxnOverlay};
use basalt_shard::row_locks::LockRequest;
use basalt_shard::transactions::{BucketHold, Transactions, Turn};
use basalt_shard::txn::ReadSet;
use basalt_storage::{AsOf, GcPin, Store};
use basalt_sysviews::virtual_table::SettingRow;

use crate::context::replicas::Replicas;
use crate::context::replicas::mirror::MirrorPhase;
use crate::context::state::State;
use crate::foundations::errors::starting;
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::call_context::{CallContext, CallMode};
use crate::transactions::txn::locks::write_admission::WriteAdmission;
use crate::transactions::txn::reads::ring_reads;
use crate::transactions::txn::remote::global_copies::check_local_global_writes;

/// The result of a local statement, and the log index that must commit before its response is sent.
pub type StatementResult = (SqlResult<CommandTag>, Option<LogIndex>);

/// One attempt at executing a statement against a single MVCC snapshot.
pub struct StatementAttempt<'a> {
    pub statement: Statement<'a>,
    /// The execution, or `None` while a time slice is advancing it and for a [`PointStatement`].
    pub execution: Option<Box<Execution<'a>>>,
    /// The statement timestamp, in microseconds since 2000-01-01 UTC.
    pub time: i64,
    /// The MVCC timestamp at which the statement reads.
    pub read_ts: Timestamp,
    /// The leader term at the start of the attempt, or `None` if the statement reads no user
    /// tables or runs on a follower.
    pub term: Option<Term>,
    pub follower: Option<FollowerRead>,
    /// The number of outbound bucket migrations at the start of the attempt. See
    /// `Ledger::departures`.
    departures: u64,
    /// The number of bucket ownership changes at the start of the attempt.
    bucket_changes: u64,
    /// The pin on the snapshot, taken when the attempt first waits or outlasts a time slice.
    pub snapshot_pin: Option<SnapshotPin>,
    /// The highest log index of any data that the attempt has observed.
    pub observed: LogIndex,
    pub slice_rows: usize,
    /// The progress of the enclosing explicit transaction. `None` for an autocommit statement, or
    /// one that reads no user tables.
    pub transaction: Option<TransactionProgress>,
    /// The statement's read set, to be added to its transaction.
    pub reads: RefCell<ReadSet>,
    /// The rows to lock for `FOR UPDATE` or `FOR SHARE`.
    pub rows_to_lock: RefCell<Vec<LockRequest>>,
    /// Whether any of the rows that were taken from `rows_to_lock` was selected by `SKIP LOCKED`.
    pub has_claims: Cell<bool>,
    /// The number of rows that were taken from `rows_to_lock`.
    pub selected_rows: Cell<usize>,
    /// The tables that have been read since the last [admission](State::admit_reached_tables), if
    /// the statement may skip partitions.
    tables_read: Option<RefCell<BTreeSet<TableId>>>,
    /// The locks to wait for before the statement's error is final, the most recent last.
    pub error_locks: Vec<LockRequest>,
    /// The owner of the row locks that do not block this statement.
    pub lock_owner: Option<TransactionId>,
    /// Whether the statement is likely to wait or is a batch of `COPY`, so that its writes are
    /// validated by the rows that it has read instead of by their tables.
    validates_reads: bool,
    /// Whether the statement was admitted to all of its tables in the current turn, so that nothing
    /// can have delayed its writes since.
    pub is_admitted: bool,
}

/// The state of an attempt that runs on a follower.
#[derive(Clone, Copy)]
pub struct FollowerRead {
    /// Whether the attempt reads its transaction's snapshot, which precedes the commit of every
    /// transaction that is still prepared.
    pub is_pinned: bool,
    /// Whether the attempt reads the instance's mirror instead of its own replica.
    pub is_on_mirror: bool,
}

/// The state that keeps a statement's snapshot valid across time slices.
pub struct SnapshotPin {
    /// The guard that protects the snapshot's row versions from garbage collection.
    gc_pin: GcPin,
    /// The guard that makes bucket handovers wait, if the statement reads user tables.
    _buckets: Option<BucketHold>,
    /// The [versions](table_versions) of the statement's tables in its first time slice.
    pub table_versions: Vec<Option<u64>>,
    pub definitions: PinnedDefinitions,
}

/// The definitions of a query's tables when its snapshot was pinned.
pub struct PinnedDefinitions {
    /// The value of [`Store::table_changes`] at that time.
    pub table_changes: u64,
    pub versions: Vec<(TableId, CatalogVersion)>,
}

impl PinnedDefinitions {
    fn new(store: &Store, statement: Statement<'_>) -> PinnedDefinitions {
        let reads = &statement.prepared.access.relations.reads;
        let tables = reads.iter().filter_map(|id| store.table(*id));
        let versions = tables.map(|table| (table.id, table.version)).collect();
        PinnedDefinitions { table_changes: store.table_changes(), versions }
    }
}

/// The outcome of a statement attempt. Every variant except `Finished` means that nothing was
/// changed.
pub enum AttemptOutcome {
    Finished(StatementResult),
    /// Leadership was lost during the attempt.
    LeadershipLost,
    /// The statement must restart, because a table was redefined or truncated, or because it writes
    /// and its tables were modified concurrently.
    Outdated,
    /// The statement is a long one, and must wait for a bucket handover that is imminent.
    HeldBack,
    /// The statement needs a row that another transaction has locked.
    Blocked(LockRequest),
    /// The statement must wait for its turn at rows that another transaction has reserved.
    Reserved(Turn),
    /// The statement read rows that this prepared transaction may change, so it must wait for the
    /// transaction's outcome.
    InDoubt(TransactionId),
    /// The statement's writes are too large for one log entry and have yet to be applied.
    Large(ExecOutcome),
    /// There is no memory for the writes, but some is being reclaimed. Carries the error to report
    /// if the caller does not wait.
    OutOfMemory(MemoryRequest, SqlError),
}

impl<'a> StatementAttempt<'a> {
    /// Starts an attempt. [`State::can_run_locally`] must hold. `lock_owner` owns the row locks
    /// acquired by earlier attempts of an autocommit statement.
    ///
    /// # Errors
    /// The errors of [`Execution::new`] and [`State::begin_statement`].
    pub fn begin(
        state: &mut State,
        statement: Statement<'a>,
        lock_owner: Option<TransactionId>,
    ) -> SqlResult<StatementAttempt<'a>> {
        let mut attempt = StatementAttempt::new(state, statement);
        attempt.lock_owner = lock_owner;
        attempt.take_snapshot(state)?;
        attempt.create_execution(state).map(|()| attempt)
    }

    /// Begins a new attempt on the leader, as part of the statement's transaction if it has one.
    ///
    /// # Errors
    /// The errors of [`State::begin_statement`].
    #[inline(always)]
    pub fn take_snapshot(&mut self, state: &mut State) -> SqlResult<()> {
        let Statement { prepared, context, .. } = self.statement;
        if prepared.access.relations.reads_sequence {
            state.show_sequences(&prepared.access.relations.reads)?;
        }
        let reads_user_tables = !ring_reads::reads_ring_only(prepared);
        if let Some(shard) = state.replicas.shard.as_ref().filter(|_| reads_user_tables) {
            (self.term, self.departures) = (shard.leader_term(), shard.ledger.departures());
            self.read_ts = shard.clock.last();
        }
        if let Some(transaction) = context.transaction.as_ref().filter(|_| reads_user_tables) {
            let progress =
                self.transaction.insert(transaction.progress(state.replicas.own_group()));
            self.lock_owner = Some(progress.id);
            self.read_ts = state.begin_local_statement(progress, self.statement)?;
        }
        check_local_global_writes(
            &state.replicas,
            &mut state.transactions,
            &prepared.access,
            self.transaction.as_ref(),
        )
    }

    /// Starts an attempt of a query on this follower. It reads at `pinned`, the timestamp of its
    /// transaction's snapshot, or otherwise the newest applied rows.
    ///
    /// # Errors
    /// The errors of [`Execution::new`].
    pub fn begin_on_follower(
        state: &State,
        statement: Statement<'a>,
        pinned: Option<Timestamp>,
    ) -> SqlResult<StatementAttempt<'a>> {
        let shard = state.replicas.shard.as_ref().ok_or_else(starting)?;
        let mut attempt = StatementAttempt::new(state, statement);
        attempt.read_ts = pinned.unwrap_or_else(|| shard.newest_timestamp());
        attempt.follower = Some(FollowerRead { is_pinned: pinned.is_some(), is_on_mirror: false });
        attempt.create_execution(state).map(|()| attempt)
    }

    /// Starts an attempt of a query that reads the mirror at the timestamp `at`. No transaction may
    /// have been prepared there at that time.
    ///
    /// # Errors
    /// The errors of [`Execution::new`].
    pub fn begin_on_mirror(
        state: &State,
        statement: Statement<'a>,
        at: Timestamp,
    ) -> SqlResult<StatementAttempt<'a>> {
        let mirror = state.replicas.following_mirror().ok_or_else(starting)?;
        let mut attempt = StatementAttempt::new(state, statement);
        (attempt.read_ts, attempt.bucket_changes) = (at, mirror.ledger.changes());
        attempt.follower = Some(FollowerRead { is_pinned: true, is_on_mirror: true });
        attempt.validates_reads = statement.serializable_transaction().is_some();
        attempt.create_execution(state).map(|()| attempt)
    }

    #[inline(always)]
    pub fn is_on_mirror(&self) -> bool {
        self.follower.is_some_and(|read| read.is_on_mirror)
    }

    /// Returns the one of `replicas` whose rows the attempt reads, if it exists.
    #[inline(always)]
    pub fn replica<'r>(&self, replicas: &'r Replicas) -> Option<&'r ShardReplica> {
        if self.is_on_mirror() {
            replicas.mirror.as_ref().map(|mirror| &mirror.replica)
        } else {
            replicas.shard.as_ref()
        }
    }

    /// Returns an attempt that has no snapshot and no execution yet.
    #[inline(always)]
    pub fn new(state: &State, statement: Statement<'a>) -> StatementAttempt<'a> {
        let access = &statement.prepared.access;
        let store = state.replicas.shard.as_ref().map(|shard| &shard.store);
        let store =
            store.filter(|store| store.has_cold_tables() && !access.relations.writes.is_empty());
        let uses_cold_table =
            store.is_some_and(|store| access.tables().any(|id| store.is_cold(id)));
        StatementAttempt {
            validates_reads: access.effects.may_wait || uses_cold_table || access.has_packed_rows,
            statement,
            execution: None,
            time: state.env.now.wall.since_2000(),
            read_ts: Timestamp::MAX,
            term: None,
            follower: None,
            departures: 0,
            bucket_changes: state.replicas.shard.as_ref().map_or(0, |shard| shard.ledger.changes()),
            snapshot_pin: None,
            observed: LogIndex(0),
            slice_rows: state.env.config.limits.slice_rows,
            transaction: None,
            reads: RefCell::default(),
            rows_to_lock: RefCell::default(),
            has_claims: Cell::new(false),
            selected_rows: Cell::new(0),
            tables_read: access.relations.unconditional.as_ref().map(|_| RefCell::default()),
            error_locks: Vec::new(),
            lock_owner: None,
            is_admitted: false,
        }
    }

    fn create_execution(&mut self, state: &State) -> SqlResult<()> {
        let Statement { prepared, params, context, .. } = self.statement;
        let memory = state.env.statement_memory(&context.memory);
        self.execution = Some(Box::new(Execution::new(prepared, params, memory)?));
        Ok(())
    }

    /// Takes the execution for one time slice, which must put it back.
    pub fn take_execution(&mut self) -> Box<Execution<'a>> {
        self.execution.take().expect("no other slice is advancing the execution")
    }

    /// Calls `read` with a reader of the attempt's snapshot in `state`. `settings` are the rows of
    /// `pg_settings`.
    ///
    /// # Errors
    /// `57P03` if the instance has no catalog.
    pub fn with_reader<T>(
        &self,
        state: &State,
        settings: &[SettingRow],
        read: impl FnOnce(&StoreReader<'_>) -> T,
    ) -> SqlResult<T> {
        let Statement { prepared, context, side_effects, .. } = self.statement;
        let shard = self
            .replica(&state.replicas)
            .filter(|_| self.term.is_some() || self.follower.is_some());
        let at = self.read_ts;
        let snapshot = side_effects.activity();
        let known = snapshot.as_ref().map_or(&activity::EMPTY, |known| &known.activity);
        let own = self.transaction.as_ref();
        let own = own.and_then(|progress| state.transactions.overlay(progress, &self.reads));
        // Track the read set even in autocommit mode, to check it against prepared transactions and
        // against the writes that commit while the statement waits.
        let has_prepared = shard.is_some_and(|shard| shard.ledger.has_prepared());
        let touches = &prepared.access;
        let locks_rows = touches.locks_any_rows() || touches.locking.locks_conflicts;
        let needs_overlay = has_prepared || self.validates_reads || locks_rows;
        let empty = || TxnOverlay::new(&state.query.empty_write_buffer, &self.reads);
        let overlay = own.or_else(|| needs_overlay.then(empty));
        let locking = locks_rows.then_some(LockContext {
            rows: &self.rows_to_lock,
            locks: &state.transactions.locks,
            transaction: self.lock_owner,
        });
        let overlay = overlay.map(|overlay| TxnOverlay { locking, ..overlay });
        // A follower begins the statement with all tables, because it has no table locks.
        let tables_read = self.tables_read.as_ref().filter(|_| self.follower.is_none());
        let ring = state.replicas.ring_for(context)?;
        let reader = StoreReader::new(shard, &ring, context.user, settings, at);
        let reader = reader
            .with_time(self.time)
            .with_bucket_changes(self.bucket_changes)
            .with_overlay(overlay)
            .with_access(touches)
            .with_tables_read(tables_read)
            .with_earlier_versions(self.earlier_versions())
            .view_context(
                known,
                &context.objects,
                state.analyze.tables(),
                &context.search_path,
                context.values.backend_pid,
            );
        Ok(read(&reader))
    }
}

impl WriteAdmission<'_> {
    /// Returns whether `attempt`, which needs more than one turn, must let a bucket handover go
    /// first. A statement in a transaction has already waited before it began.
    pub fn yields_to_handover(&self, attempt: &StatementAttempt<'_>) -> bool {
        let is_new = attempt.snapshot_pin.is_none() && attempt.lock_owner.is_none();
        is_new
            && attempt.term.is_some()
            && attempt.statement.side_effects.is_reversible()
            && self.is_draining()
    }

    /// Returns whether a table lock that was taken during the attempt forbids its writes.
    pub fn is_locked_out(&self, attempt: &StatementAttempt<'_>) -> bool {
        let reached = attempt.statement.side_effects.reached_tables.borrow();
        let transaction = attempt.transaction.map(|progress| progress.id);
        self.waits_for_table(transaction, &attempt.statement.prepared.access, &reached)
    }

    /// Returns whether the attempt must restart, because since it began its tables were written,
    /// redefined or closed to writers, or a bucket migrated away.
    ///
    /// Concurrent writes are ignored on a [global snapshot](reads_fixed_snapshot), because the
    /// commit validates the reads, and in a transaction at READ COMMITTED, which checks only the
    /// rows that it locks. A statement that may wait is outdated only by writes to its read set,
    /// because a busy table is certain to be written during the wait.
    pub fn is_outdated(&self, attempt: &StatementAttempt<'_>) -> bool {
        let Some(shard) = &self.replicas.shard else { return true };
        let tables: Vec<_> = attempt.statement.known_tables();
        let is_written =
            tables.iter().any(|table| shard.store.newest_write(*table) > attempt.read_ts);
        let is_read_committed = attempt.transaction.is_some_and(|own| own.is_read_committed);
        let has_valid_reads = || {
            attempt.validates_reads
                && attempt.snapshot_pin.is_some()
                && attempt.reads.borrow().is_valid_since(&shard.store, attempt.read_ts)
        };
        let changed = is_written
            && !reads_fixed_snapshot(self.transactions, attempt)
            && !is_read_committed
            && !has_valid_reads()
            || attempt
                .snapshot_pin
                .as_ref()
                .is_some_and(|pin| pin.table_versions != table_versions(self.replicas, attempt))
            || self.is_locked_out(attempt)
            || shard.ledger.departures() != attempt.departures;
        if changed {
            basalt_runtime::sometimes!("statement: tables changed concurrently");
        }
        changed
    }
}

/// Returns whether the row versions that `attempt` reads may be gone, because its pin was revoked
/// for lack of memory, or because its follower has installed a Raft snapshot or applied a bucket
/// migration. An attempt that can restart also gives up a mirror whose memory is needed.
pub fn has_lost_snapshot(replicas: &Replicas, attempt: &StatementAttempt<'_>) -> bool {
    let Some(shard) = attempt.replica(replicas) else { return false };
    if attempt.is_on_mirror()
        && replicas.mirror.as_ref().is_some_and(|mirror| mirror.phase == MirrorPhase::Evicted)
        && !attempt.statement.side_effects.has_released_rows.get()
    {
        return true;
    }
    let is_lost = |pin: &SnapshotPin| !shard.store.owns_pin(&pin.gc_pin);
    attempt.follower.is_some() && shard.ledger.changes() != attempt.bucket_changes
        || attempt.snapshot_pin.as_ref().is_some_and(is_lost)
}

/// Returns the version of each table that the statement reads or writes, or `None` for a table that
/// is not in the local store. A version changes when the table is truncated or redefined.
pub fn table_versions(replicas: &Replicas, attempt: &StatementAttempt<'_>) -> Vec<Option<u64>> {
    let store = attempt.replica(replicas).map(|shard| &shard.store);
    let touches = &attempt.statement.prepared.access;
    let tables = touches.relations.reads.iter().chain(&touches.relations.writes);
    tables.map(|table| store.and_then(|store| store.definition_epoch(*table))).collect()
}

/// Returns whether the statement reads its transaction's global snapshot. That snapshot is never
/// refreshed, so a restart would read the same rows.
pub fn reads_fixed_snapshot(transactions: &Transactions, attempt: &StatementAttempt<'_>) -> bool {
    attempt.transaction.is_some_and(|progress| transactions.has_pinned_snapshot(progress.id))
}

impl State {
    /// Executes one time slice of `attempt` without a fiber, and sends its result rows to `sink`.
    /// Returns the command tag and the unapplied writes if execution is complete, and `Pending` if
    /// it needs another slice or has reached a call that needs a fiber.
    pub fn advance_without_waiting(
        &self,
        attempt: &mut StatementAttempt<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<ExecOutcome>> {
        let mut execution = attempt.take_execution();
        let advanced = self.without_waiting(attempt, |reader, eval, slice| {
            execution.advance(reader, eval, slice, sink)
        });
        attempt.execution = Some(execution);
        advanced
    }

    /// Like [`State::advance_without_waiting`], for an `attempt` whose statement is `point`.
    pub fn run_point_statement(
        &self,
        attempt: &mut StatementAttempt<'_>,
        point: &PointStatement<'_>,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<ExecOutcome>> {
        let resources = &self.query.resources;
        let memory =
            Memory::new(self.env.config.limits.statement_memory, &attempt.statement.context.memory);
        self.without_waiting(attempt, |reader, eval, slice| {
            Poll::Ready(point.execute(reader, eval, (&memory, slice), &resources.point, sink))
        })
    }

    /// Calls `advance` with the snapshot of `attempt` and one time slice. Returns `Pending` instead
    /// of its result if it has reached a wait, or would have to yield.
    #[inline]
    fn without_waiting(
        &self,
        attempt: &mut StatementAttempt<'_>,
        advance: impl FnOnce(&StoreReader<'_>, EvalContext<'_>, &Slice) -> Poll<SqlResult<ExecOutcome>>,
    ) -> Poll<SqlResult<ExecOutcome>> {
        let (slice, time) = (Slice::for_one_turn(attempt.slice_rows), attempt.time);
        let calls = CallContext::new(CallMode::FastPath(self), attempt.statement);
        let read = attempt.with_reader(self, &attempt.statement.setting_rows(), |reader| {
            let advanced = calls.evaluate(time, &slice, |eval| advance(reader, eval, &slice));
            let advanced = if reader.take_wait().is_some() { Poll::Pending } else { advanced };
            (advanced, reader.observed(), reader.take_error_locks())
        });
        let (advanced, observed, error_locks) = read?;
        attempt.observed = attempt.observed.max(observed).max(calls.observed.get());
        attempt.error_locks = error_locks;
        if calls.was_stopped.get() || slice.work().is_exceeded() { Poll::Pending } else { advanced }
    }

    /// Protects the row versions that `attempt` reads from garbage collection until the returned
    /// pin is dropped, so that later time slices see the same snapshot. Returns `None` if there is
    /// no local shard.
    pub fn pin_snapshot(&mut self, attempt: &StatementAttempt<'_>) -> Option<SnapshotPin> {
        let table_versions = table_versions(&self.replicas, attempt);
        let _buckets = attempt.term.map(|_| {
            let own = self.env.instance_id();
            let id = attempt.lock_owner.unwrap_or_else(|| self.transactions.next_id(own));
            self.transactions.hold_buckets(id, self.env.now.mono)
        });
        let store = if attempt.is_on_mirror() {
            &mut self.replicas.mirror.as_mut()?.replica.store
        } else {
            &mut self.replicas.shard.as_mut()?.store
        };
        let definitions = PinnedDefinitions::new(store, attempt.statement);
        let gc_pin = store.pin(AsOf::ts(attempt.read_ts));
        Some(SnapshotPin { gc_pin, _buckets, table_versions, definitions })
    }

    /// Begins a statement of a transaction with the tables that it is certain to use, and returns
    /// its snapshot.
    fn begin_local_statement(
        &mut self,
        progress: &TransactionProgress,
        Statement { prepared, context, .. }: Statement<'_>,
    ) -> SqlResult<Timestamp> {
        let (access, parent) = (&prepared.access, prepared.insert_only_partitioned_table());
        let writes = access.relations.unconditional_writes().iter();
        let writes = writes.filter(|table| Some(**table) != parent);
        let tables = access.relations.unconditional_reads().iter().chain(writes).copied();
        let snapshot = self.begin_statement_in(Some(&context.memory), progress, tables)?;
        self.transactions.hold_row_exclusive(*progress, &access.effects.advanced_sequences);
        self.transactions.hold_row_exclusive(*progress, parent.as_slice());
        Ok(snapshot)
    }

    /// Admits `attempt` to the partitions that it has reached since the last call. Returns the
    /// outcome that ends the attempt if it may not use them yet.
    #[inline(always)]
    pub fn admit_reached_tables(
        &mut self,
        attempt: &mut StatementAttempt<'_>,
    ) -> Option<AttemptOutcome> {
        let statement = attempt.statement;
        let reads = attempt.tables_read.as_ref()?.take();
        let writes =
            attempt.execution.as_deref_mut().map_or(Vec::new(), Execution::take_routed_tables);
        let has_new_tables =
            statement.side_effects.reached_tables.borrow_mut().add(&reads, &writes);
        // After its first slice, a statement has too much to lose by restarting for backpressure.
        // The delays that forbid its writes are checked again when it ends.
        let is_delayed = || {
            attempt.snapshot_pin.is_none() && self.admission().statement_delay(statement).is_some()
        };
        if has_new_tables && (self.admission().is_locked_out(attempt) || is_delayed()) {
            basalt_runtime::sometimes!("statement: waits for a partition that it has reached");
            return Some(AttemptOutcome::Outdated);
        }
        let progress = attempt.transaction?;
        let used = self.transactions_and_shard().and_then(|(transactions, shard)| {
            transactions.use_tables(shard, progress, reads.into_iter().chain(writes))
        });
        used.err().map(|error| AttemptOutcome::Finished((Err(error), None)))
    }
}
