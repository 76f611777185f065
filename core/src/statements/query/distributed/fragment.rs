//! Execution of plan fragments on a replica set's leader or follower, on behalf of a distributed
//! statement's coordinator.
//!
//! A fragment reads at the transaction's local snapshot, in time slices like any statement, and its
//! reads are added to the transaction's read set. It pulls its inputs from their senders, and
//! leaves its own rows in streams. A DML fragment only computes its writes, which the leader then
//! holds for the coordinator's next request.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::task::Poll;

use basalt_base::{
    LogIndex, SqlError, SqlResult, SqlState, TableId, Term, TierBuckets, Timestamp, TransactionId,
    TransactionProgress, UserId,
};
use basalt_exec::remote::motion::{BlockSource, MotionSender, MotionSink};
use basalt_exec::{Budget, ExecOutcome, Execution, Reader, Slice, is_deferrable_error};
use basalt_expr::{EvalContext, SessionValues};
use basalt_parser::SetScope;
use basalt_plan::fragment::Fragment;
use basalt_plan::physical::MotionKind;
use basalt_runtime::Mono;
use basalt_session::settings::{LoginInfo, Settings};
use basalt_session::{Interrupt, session_values};
use basalt_shard::ShardReplica;
use basalt_shard::reader::{BucketCoverage, StoreReader};
use basalt_shard::row_locks::{LockRequest, Locker};
use basalt_shard::transactions::{BucketHold, Transactions, transaction_lost};
use basalt_shard::txn::{ReadSet, Revealed};
use basalt_storage::{AsOf, GcPin};
use basalt_types::lock_tag::TableLockMode;
use bytes::Bytes;

use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::streams::{BATCH_BYTES_MAX, Lifetime};
use crate::foundations::message::{ResponseKind, WaitingSession};
use crate::services::fiber::FiberConfig;
use crate::services::rpc::stream_reader::StreamReader;
use crate::services::wait::{self, next_turn, respond_when_committed, yield_if_slice_spent};
use crate::statements::query::local::local_slice::{LocalReader, StoreAccess};
use crate::statements::query::message::{FragmentInput, FragmentRequest, FragmentResponse};
use crate::statements::query::state::held_writes::HeldWrites;
use crate::transactions::txn::locks::lock_wait::wait_for_turn;
use crate::transactions::txn::locks::table_admission::wait_for_tables;
use crate::transactions::txn::open_transactions::stored_table;
use crate::transactions::txn::reads::follower_read_index::wait_for_writer;
use crate::transactions::txn::reads::read_age::read_report;

/// The largest block, in bytes, that travels to another replica set by way of the coordinator. That
/// saves a round trip for a few rows.
const RELAYED_BYTES_MAX: usize = 4 << 10;
/// The number of computed writes whose working memory is freed per turn.
const FREED_ROWS_PER_TURN: usize = 5_000;

/// Executes a fragment in the transaction that `progress` identifies. Responds once everything that
/// it has read is committed.
pub async fn run(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    waiter: WaitingSession,
    request: &FragmentRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let budget = {
        let state = &*instance.borrow();
        &state.memory.budget_of(&state.replicas, &state.clients, &request.session)
    };
    let runner = FragmentRunner { instance, progress, request, interrupt, budget };
    let finished = match runner.run_until_settled(waiter).await {
        Ok(Some(finished)) => finished,
        Ok(None) => return ResponseKind::NotLeader(None),
        Err(error) => return ResponseKind::Failed(error),
    };
    let index = instance.borrow().replicas.uncommitted_index(finished.observed);
    match respond_when_committed(instance, index, ResponseKind::Done).await {
        ResponseKind::Done => {
            match instance.borrow_mut().respond_with(progress, finished, budget) {
                Ok(response) => ResponseKind::Fragment(Box::new(response)),
                Err(error) => ResponseKind::Failed(error),
            }
        }
        refusal => refusal,
    }
}

#[derive(Clone, Copy)]
struct FragmentRunner<'a> {
    instance: &'a InstanceHandle,
    progress: TransactionProgress,
    request: &'a FragmentRequest,
    interrupt: &'a Interrupt,
    budget: &'a Rc<Budget>,
}

/// The snapshot that a fragment reads, and the versions that must not change while it runs.
struct FragmentSnapshot {
    progress: TransactionProgress,
    at: Timestamp,
    gc_pin: GcPin,
    _buckets: BucketHold,
    term: Option<Term>,
    /// The definition version (`Store::definition_epoch`) of each table when the fragment started.
    table_versions: Vec<(TableId, Option<u64>)>,
    /// The bucket ownership change count when the fragment started.
    ownership_changes: u64,
    /// A transaction that had prepared writes to the tables when the fragment began. Set only on a
    /// sole participant, whose reads are not validated afterward.
    prepared_at_start: Option<TransactionId>,
}

/// The rows of one input, or the error of the stage that was to produce them.
type OpenInput = SqlResult<Box<dyn BlockSource>>;

/// The state of a running fragment, apart from its operators.
struct RunningFragment<'a> {
    rows: FragmentRows<'a>,
    session: SessionValues,
    sender: MotionSender,
}

/// A fragment that has run to its end, or to an error that the rows have caused.
struct FinishedFragment {
    /// The response, apart from the rows and writes.
    response: FragmentResponse,
    sender: MotionSender,
    is_gathered: bool,
    outcome: Option<ExecOutcome>,
    reads: ReadSet,
    tables_read: BTreeSet<TableId>,
    observed: LogIndex,
}

impl FragmentRunner<'_> {
    /// Runs the fragment, waits for the prepared transactions that may change the rows it has read,
    /// and records its reads. Returns `None` if this instance no longer serves the transaction.
    async fn run_until_settled(
        self,
        waiter: WaitingSession,
    ) -> SqlResult<Option<FinishedFragment>> {
        let FragmentRunner { instance, progress, request, interrupt, .. } = self;
        let mut allowance = instance.borrow().env.wait_allowance();
        let mut shipments = request.inputs.iter().flat_map(|input| &input.shipments);
        let is_repeatable = shipments.all(|shipment| shipment.rest.is_none());
        // A fragment that can run again is admitted to a partition only once it has read it.
        let mut admitted =
            unconditional_tables(&instance.borrow().replicas, request, is_repeatable);
        let to_read = |table: &TableId| (*table, TableLockMode::Read);
        loop {
            yield_if_slice_spent(instance).await;
            let uses = admitted.iter().map(to_read);
            wait_for_tables(instance, Some(progress.id), uses, waiter, interrupt).await?;
            let (fragment, snapshot) =
                instance.borrow_mut().begin_fragment(progress, request, &admitted)?;
            let mut finished = self.execute(&fragment, &snapshot).await?;
            let reached: Vec<_> = finished.tables_read.difference(&admitted).copied().collect();
            if !reached.is_empty() {
                admitted.extend(&reached);
                let state = &mut *instance.borrow_mut();
                if state
                    .admission()
                    .blocked_table(Some(progress.id), reached.iter().map(to_read))
                    .is_some()
                {
                    continue;
                }
                let (transactions, shard) = state.transactions_and_shard()?;
                transactions.use_tables(shard, progress, reached.into_iter())?;
            }
            let in_doubt = {
                let state = &*instance.borrow();
                prepared_writer_of(
                    &state.replicas,
                    &state.transactions,
                    &snapshot,
                    &finished.reads,
                )?
            };
            if let Some(other) = in_doubt.filter(|_| is_repeatable) {
                drop((finished, snapshot));
                let resolved =
                    |deadline| wait_for_writer(instance, progress.id, other, deadline, interrupt);
                crate::services::wait::within(instance, &mut allowance, resolved).await?;
                if !instance.borrow().serves_reads_of(progress.id) {
                    return Ok(None);
                }
                continue;
            }
            let turn = instance.borrow_mut().reserve(&progress, &finished.reads, is_repeatable);
            if let Some(turn) = turn {
                drop((finished, snapshot));
                let locker = Locker::for_statement(progress);
                wait_for_turn(instance, turn, locker, waiter, interrupt).await?;
                if !instance.borrow().serves_reads_of(progress.id) {
                    return Ok(None);
                }
                continue;
            }
            let reads = std::mem::take(&mut finished.reads);
            if in_doubt.is_none() && !instance.borrow().has_queued(progress) {
                finished.response.report = read_report(
                    &instance.borrow().replicas,
                    progress,
                    &reads,
                    snapshot.at,
                    Revealed::Values,
                );
            }
            instance.borrow_mut().record_fragment_reads(progress, reads)?;
            if let Some(other) = in_doubt {
                let resolved = |deadline| self.outwait(other, deadline);
                crate::services::wait::within(instance, &mut allowance, resolved).await?;
            }
            return Ok(Some(finished));
        }
    }

    /// Waits for the prepared transaction `other` after the fragment has consumed its streams and
    /// so cannot run again. Validation then tells whether its result stands.
    async fn outwait(self, other: TransactionId, deadline: Mono) -> SqlResult<()> {
        basalt_runtime::sometimes!("fragment: in doubt after consuming its inputs");
        let id = self.progress.id;
        let is_pending =
            |state: &State| state.serves_reads_of(id) && state.replicas.primary_of(other).is_some();
        while is_pending(&self.instance.borrow()) {
            self.interrupt.check()?;
            wait_for_writer(self.instance, id, other, deadline, self.interrupt).await?;
        }
        // The reads of a single participant are not validated.
        match self.progress.has_other_participants {
            true => Ok(()),
            false => Err(SqlError::statement_outdated()),
        }
    }

    async fn execute(
        self,
        fragment: &Fragment,
        snapshot: &FragmentSnapshot,
    ) -> SqlResult<FinishedFragment> {
        let FragmentRunner { instance, request, budget, .. } = self;
        let session = session_with(&request.settings, budget)?;
        let (memory, space) = (
            instance.borrow().env.statement_memory(budget),
            instance.borrow().env.spool_space(budget),
        );
        let mut execution = Execution::of_fragment(fragment, memory, request.is_instrumented)?;
        let inputs = request.inputs.iter().map(|input| Some(self.open(input))).collect();
        let (inputs, (reads, observed, error_locks)) = (RefCell::new(inputs), Default::default());
        let tables_read = RefCell::default();
        let mut running = RunningFragment {
            rows: FragmentRows {
                fragment,
                snapshot,
                inputs,
                reads,
                tables_read,
                observed,
                error_locks,
            },
            session,
            sender: MotionSender::new(&fragment.output, request.receivers.clone().into(), &space),
        };
        let result = self.run_slices(&mut running, &mut execution).await;
        let mut response = FragmentResponse { nodes: execution.node_stats(), ..Default::default() };
        if instance.borrow().replicas.cluster_format()
            < basalt_plan::explain::NodeStats::TIMES_FORMAT
        {
            for node in &mut response.nodes {
                (node.startup_ns, node.total_ns) = (0, 0);
            }
        } else {
            response.indirect_rows = execution.indirect_rows();
        }
        while execution.free(FREED_ROWS_PER_TURN) {
            next_turn(instance).await;
        }
        let RunningFragment { mut sender, rows, .. } = running;
        let (reads, observed, error_locks) =
            (rows.reads, rows.observed.get(), rows.error_locks.take());
        let outcome = match result {
            Ok(outcome) => sender.finish().map(|()| Some(outcome))?,
            // Such an error tells the client about the rows, so their reads must be validated.
            Err(error) if error.state.is_data_error() || is_deferrable_error(&error) => {
                response.error = Some(error);
                None
            }
            Err(error) => return Err(error),
        };
        let locator = |LockRequest { key: (table, bucket, key), mode, .. }| {
            ((table, (bucket, Bytes::copy_from_slice(key.as_slice()))), mode)
        };
        response.error_locks = error_locks.into_iter().map(locator).collect();
        {
            let state = &*instance.borrow();
            response.buckets = covered_buckets(
                &state.replicas,
                &state.transactions,
                snapshot,
                request.receivers.buckets,
            )?;
        }
        let (is_gathered, reads) = (matches!(fragment.output, MotionKind::Gather), reads.take());
        let tables_read = rows.tables_read.take();
        Ok(FinishedFragment {
            response,
            sender,
            is_gathered,
            outcome,
            reads,
            tables_read,
            observed,
        })
    }

    fn open(self, input: &FragmentInput) -> OpenInput {
        match &input.error {
            Some(error) => Err(error.clone()),
            None => Ok(Box::new(StreamReader::new(self.instance, input.shipments.clone()))),
        }
    }

    async fn run_slices(
        self,
        running: &mut RunningFragment<'_>,
        execution: &mut Execution<'_>,
    ) -> SqlResult<ExecOutcome> {
        let instance = self.instance;
        let slice_rows = instance.borrow().env.config.limits.slice_rows;
        loop {
            self.interrupt.check()?;
            let fiber_config = FiberConfig {
                instance,
                interrupt: self.interrupt,
                budget: self.budget,
                hooks: None,
            };
            let advanced =
                running.advance(fiber_config, execution, &Slice::new(slice_rows)).await?;
            if let Poll::Ready(result) = advanced {
                return result;
            }
            let waits_for_disk = execution.waits_for_disk();
            if waits_for_disk {
                wait::suspend_once().await;
            }
            next_turn(instance).await;
            if slice_rows < basalt_exec::time_slice::SLICE_ROWS && !waits_for_disk {
                // With a reduced slice size, let time pass to simulate a full slice.
                wait::pause(instance).await;
            }
        }
    }
}

/// Returns the values of a session that has these non-default `settings`, and applies their
/// `temp_file_limit` to its `budget`. Only the formats matter among the values, because the
/// coordinator evaluates the functions that identify the session.
fn session_with(settings: &[(String, String)], budget: &Budget) -> SqlResult<SessionValues> {
    if settings.is_empty() {
        budget.set_temp_file_limit(None);
        return Ok(session_values(&"".into(), 0, &Default::default()));
    }
    let mut known = Settings::new(&LoginInfo { user: "", superuser: true });
    for (name, value) in settings {
        known.set_text(SetScope::Session, name, value)?;
    }
    budget.set_temp_file_limit(known.temp_file_limit());
    Ok(session_values(&"".into(), 0, known.text_style()))
}

/// The rows that a running fragment reads, and the record of its reads.
struct FragmentRows<'a> {
    fragment: &'a Fragment,
    snapshot: &'a FragmentSnapshot,
    /// The inputs that the operators have not taken yet.
    inputs: RefCell<Vec<Option<OpenInput>>>,
    reads: RefCell<ReadSet>,
    tables_read: RefCell<BTreeSet<TableId>>,
    /// The highest log index of any row version that was read.
    observed: Cell<LogIndex>,
    error_locks: RefCell<Vec<LockRequest>>,
}

impl StoreAccess for FragmentRows<'_> {
    fn with_reader<T>(
        &self,
        state: &State,
        read: impl FnOnce(&StoreReader<'_>) -> T,
    ) -> SqlResult<T> {
        let FragmentRows { fragment, snapshot, inputs, reads, .. } = self;
        let shard = checked_shard(&state.replicas, &state.transactions, snapshot)?;
        let ring = &state.replicas.ring.as_ref().ok_or_else(transaction_lost)?.state;
        let overlay =
            state.transactions.overlay(&snapshot.progress, reads).ok_or_else(transaction_lost)?;
        let take_input = |input: usize| {
            let taken = inputs.borrow_mut().get_mut(input).and_then(Option::take);
            taken.unwrap_or_else(|| Err(SqlError::internal("fragment input is missing")))
        };
        let reader = StoreReader::new(Some(shard), ring, UserId(0), &[], snapshot.at)
            .with_overlay(Some(overlay))
            .with_coverage(BucketCoverage::Owned)
            .with_columns(&fragment.statement.access.relations.columns_read)
            .with_tables_read(Some(&self.tables_read))
            .with_inputs(&take_input);
        let output = read(&reader);
        self.observed.set(self.observed.get().max(reader.observed()));
        self.error_locks.borrow_mut().append(&mut reader.take_error_locks());
        Ok(output)
    }
}

impl RunningFragment<'_> {
    /// Runs one time slice on a fiber, where it can wait for the disk or yield within a row.
    async fn advance(
        &mut self,
        fiber_config: FiberConfig<'_>,
        execution: &mut Execution<'_>,
        slice: &Slice,
    ) -> SqlResult<Poll<SqlResult<ExecOutcome>>> {
        let RunningFragment { rows, session, sender } = self;
        let rng = fiber_config.instance.borrow().query.resources.rng.clone();
        let fragment = rows.fragment;
        let mut advanced = Poll::Pending;
        let mut advance = |reader: &dyn Reader| {
            let eval = EvalContext {
                params: &fragment.bindings.params,
                param_failures: &fragment.bindings.failures,
                transaction_time: fragment.bindings.transaction_time,
                statement_time: fragment.bindings.statement_time,
                session,
                rng: &rng,
                catalog: None,
                budget: slice.work(),
                regex_cache: &Default::default(),
                case_operand: None,
            };
            let mut sink = MotionSink { sender, kind: &fragment.output, eval };
            advanced = execution.advance(reader, eval, slice, &mut sink);
        };
        rows.error_locks.take();
        fiber_config.run(|fiber| advance(&LocalReader { fiber, store: &*rows })).await?;
        // The operators may have discarded the error of a read.
        {
            let state = &*fiber_config.instance.borrow();
            checked_shard(&state.replicas, &state.transactions, rows.snapshot)?;
        }
        fiber_config.instance.borrow().env.charge_slice(slice);
        Ok(advanced)
    }
}

/// Returns the tables of the fragment, apart from partitions if it `may_skip` those.
fn unconditional_tables(
    replicas: &Replicas,
    request: &FragmentRequest,
    may_skip: bool,
) -> BTreeSet<TableId> {
    let table = |id| replicas.shard.as_ref()?.store.table(id);
    let is_partition = |id| table(id).is_some_and(|table| table.is_partition());
    let tables = request.fragment.tables.iter().map(|(id, _)| *id);
    tables.filter(|id| !(may_skip && is_partition(*id))).collect()
}

/// Returns the local shard, after checking that the term, the transaction, the table definitions
/// and bucket ownership are unchanged since the fragment started.
fn checked_shard<'a>(
    replicas: &'a Replicas,
    transactions: &Transactions,
    snapshot: &FragmentSnapshot,
) -> SqlResult<&'a ShardReplica> {
    let shard = replicas.shard.as_ref().filter(|shard| shard.leader_term() == snapshot.term);
    let shard = shard
        .filter(|_| transactions.is_latest_attempt(snapshot.progress))
        .filter(|shard| shard.store.owns_pin(&snapshot.gc_pin))
        .ok_or_else(transaction_lost)?;
    let mut versions = snapshot.table_versions.iter();
    if versions.any(|(table, version)| shard.store.definition_epoch(*table) != *version) {
        return Err(SqlError::table_changed());
    }
    if shard.ledger.changes() != snapshot.ownership_changes {
        return Err(SqlError::bucket_not_owned());
    }
    Ok(shard)
}

/// Returns how many of `buckets`, over which a fragment's tables are hashed, it has scanned.
fn covered_buckets(
    replicas: &Replicas,
    transactions: &Transactions,
    snapshot: &FragmentSnapshot,
    buckets: TierBuckets,
) -> SqlResult<u16> {
    let owned = checked_shard(replicas, transactions, snapshot)?.ledger.owned_count(buckets);
    Ok(u16::try_from(owned).unwrap_or(u16::MAX))
}

/// Returns a prepared transaction that may change the rows of `reads` or of the transaction's
/// earlier reads, or that may have changed the former while the fragment ran.
fn prepared_writer_of(
    replicas: &Replicas,
    transactions: &Transactions,
    snapshot: &FragmentSnapshot,
    reads: &ReadSet,
) -> SqlResult<Option<TransactionId>> {
    let (shard, id) = (checked_shard(replicas, transactions, snapshot)?, snapshot.progress.id);
    if transactions.has_pinned_snapshot(id) {
        return Ok(None);
    }
    let all = transactions.reads_of(id).chain([(reads, snapshot.at)]);
    let is_outdated = |_: &TransactionId| !reads.is_valid_since(&shard.store, snapshot.at);
    let pending = shard.conflicting_prepared(Some(id), all);
    Ok(pending.or_else(|| snapshot.prepared_at_start.filter(is_outdated)))
}

impl State {
    /// Decodes the fragment, and begins its statement with the tables that it is `admitted` to.
    fn begin_fragment(
        &mut self,
        progress: TransactionProgress,
        request: &FragmentRequest,
        admitted: &BTreeSet<TableId>,
    ) -> SqlResult<(Fragment, FragmentSnapshot)> {
        let tables = request.fragment.tables.iter();
        let tables = tables.map(|(id, version)| {
            stored_table(&self.replicas, &self.transactions, progress.id, *id, *version)
        });
        let tables = tables.collect::<Option<Vec<_>>>().ok_or_else(SqlError::table_changed)?;
        let fragment = request.fragment.decode(&tables);
        let fragment = fragment
            .map_err(|error| SqlError::new(SqlState::ProtocolViolation, error.to_string()))?;
        let listed = request.fragment.tables.iter().zip(&tables);
        let used = listed.filter(|((id, _), _)| admitted.contains(id)).map(|(_, table)| table.id);
        let at = self.begin_statement(progress, used)?;
        let shard = self.replicas.shard.as_mut().ok_or_else(transaction_lost)?;
        if let Some(position) = request.position {
            let mut owners = request.receivers.owners();
            if owners.any(|(bucket, owner)| shard.ledger.owns(bucket) != (owner == position)) {
                basalt_runtime::sometimes!("fragment: rows were repartitioned by a stale map");
                return Err(SqlError::bucket_not_owned());
            }
        }
        let is_sole = request.receivers.count == 1 && !progress.has_other_participants;
        let writer = tables.iter().find_map(|table| shard.ledger.writer_to(table.id));
        let version = |id| (id, shard.store.definition_epoch(id));
        let snapshot = FragmentSnapshot {
            progress,
            at,
            table_versions: tables.iter().map(|table| version(table.id)).collect(),
            gc_pin: shard.store.pin(AsOf::ts(at)),
            _buckets: self.transactions.hold_buckets(progress.id, self.env.now.mono),
            term: shard.leader_term(),
            ownership_changes: shard.ledger.changes(),
            prepared_at_start: writer.filter(|_| is_sole),
        };
        Ok((fragment, snapshot))
    }

    fn record_fragment_reads(
        &mut self,
        progress: TransactionProgress,
        reads: ReadSet,
    ) -> SqlResult<()> {
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.record_reads(shard, progress, reads)
    }

    /// Holds the rows and writes of a `finished` fragment, and returns the response that announces
    /// them.
    fn respond_with(
        &mut self,
        progress: TransactionProgress,
        finished: FinishedFragment,
        budget: &Rc<Budget>,
    ) -> SqlResult<FragmentResponse> {
        let FinishedFragment { mut response, mut sender, is_gathered, outcome, .. } = finished;
        let Some(outcome) = outcome else { return Ok(response) };
        if !self.transactions.is_latest_attempt(progress) {
            return Err(transaction_lost());
        }
        (response.count, response.sent) = (outcome.tag.to_wire().1, sender.traffic());
        if !outcome.writes.is_empty() {
            let held = HeldWrites::new(progress, outcome, self.env.statement_memory(budget))?;
            response.writes = held.size;
            self.query.held_writes.insert(progress.id, held);
        }
        let first_bytes_max = if is_gathered { BATCH_BYTES_MAX } else { RELAYED_BYTES_MAX };
        let ship =
            |spool| self.rpc.ship(&self.env, spool, first_bytes_max, Lifetime::Attempt(progress));
        response.shipments = sender.take_spools().into_iter().map(ship).collect();
        Ok(response)
    }
}
