//! The operations on a sequence that another replica set owns, on both sides of their request.
//!
//! In PostgreSQL, `ALTER SEQUENCE` waits for the transactions that have advanced the sequence. Such
//! a lock would make the owner a participant of every transaction that inserts a serial key. A
//! transaction remembers the sequence's version instead, and fails if it would use another one.
//!
//! A session fetches the sequence's `CACHE` values at once, and
//! [keeps](basalt_session::sequences::CachedValues) the rest.

use std::time::Duration;

use basalt_base::{CatalogVersion, GroupId, SqlError, SqlResult, SqlState, TableId};
use basalt_consensus::group::commit_waiters::EntryOutcome;
use basalt_planner::bind::is_temporary;
use basalt_session::{Interrupt, SessionContext};
use basalt_shard::sequences::{SequenceRef, row_location};
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::TableDef;
use basalt_types::sequence::SequenceValue;

use crate::context::read_only::is_worker;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::deadline::LeaderDeadline;
use crate::foundations::errors::{self, outcome_unknown};
use crate::foundations::message::{RequestKind, ResponseKind, WaitingSession};
use crate::services::fiber::FiberConfig;
use crate::services::readiness::wait_for_known_catalog;
use crate::services::rpc::client;
use crate::services::wait;
use crate::statements::ddl::message::{SequenceOperation, SequenceRequest};
use crate::statements::query::state::QueryState;
use crate::statements::query::state::sequence_calls::{WaitingCall, distribute};
use crate::transactions::txn::locks::table_admission::wait_for_tables;
use crate::transactions::txn::locks::table_owners::Owners;
use crate::transactions::txn::message::ShardRequest;

/// How long one request waits for a locked sequence before its sender checks for an interrupt, in
/// milliseconds.
const LOCK_WAIT_MS: u64 = 50;
/// The maximum number of values that one request takes.
const VALUES_MAX: u64 = 10_000;
/// The maximum number of values that a session fetches ahead, whatever the sequence's `CACHE`.
const CACHED_MAX: usize = 1_000;

/// Allocates the next values of `sequence` for a statement of the session `context`: at least one,
/// and at most `count`.
///
/// # Errors
/// `57P03` if the sequence's replica set has no leader, or the error of `nextval`.
pub async fn next_values(
    fiber_config: FiberConfig<'_>,
    context: &SessionContext,
    sequence: TableId,
    count: usize,
) -> SqlResult<Vec<i64>> {
    if let Some(owners) = draft_owners(fiber_config, context, sequence) {
        let operation = SequenceOperation::Next { count: count as u64 };
        return owners.change_sequence(sequence, operation).await;
    }
    let (instance, cached) = (fiber_config.instance, &context.routines.sequence_values);
    let version = instance.borrow().replicas.catalog_version();
    let current = context.sequences.borrow().current_value(sequence);
    let mut values =
        cached.borrow_mut().take(sequence, count, version, current).unwrap_or_default();
    if !values.is_empty() {
        basalt_runtime::sometimes!("statement: sequence values come from the session's cache");
        remember_sequence(&instance.borrow().replicas, context, sequence);
    }
    let missing = count - values.len();
    if missing == 0 {
        return Ok(values);
    }
    let wanted = missing.max(cache_size(&instance.borrow().replicas, context, sequence));
    let operation = SequenceOperation::Next { count: wanted as u64 };
    let mut deadline = instance.borrow().env.leader_search();
    loop {
        match call_when_unlocked(fiber_config, context, sequence, operation, &mut deadline).await {
            // Retrying is safe, because sequences may have gaps.
            Err(error) if error.state == SqlState::TransactionResolutionUnknown => {
                basalt_runtime::sometimes!("statement: sequence fetch retried");
                wait::pause(instance).await;
            }
            Ok(fetched) => {
                values.extend(cached.borrow_mut().keep(sequence, fetched, missing, version));
                return Ok(values);
            }
            // The call that needs a further value meets the error again.
            Err(error) if error.state.is_data_error() && !values.is_empty() => return Ok(values),
            Err(error) => return Err(error),
        }
    }
}

/// Sets `sequence` to `value` for a statement of the session `context`.
///
/// # Errors
/// `08007` if the outcome is unknown, `57P03` if the sequence's replica set has no leader, or the
/// error of `setval`.
pub async fn set_value(
    fiber_config: FiberConfig<'_>,
    context: &SessionContext,
    sequence: TableId,
    SequenceValue { last, is_called }: SequenceValue,
) -> SqlResult<()> {
    apply(fiber_config, context, sequence, SequenceOperation::Set { last, is_called })
        .await
        .map(drop)
}

/// Returns the last value that any session took from `sequence`, or `None` if none was taken.
///
/// # Errors
/// `57P03` if the sequence's replica set has no leader.
pub async fn last_value(
    fiber_config: FiberConfig<'_>,
    context: &SessionContext,
    sequence: TableId,
) -> SqlResult<Option<i64>> {
    loop {
        match apply(fiber_config, context, sequence, SequenceOperation::Read).await {
            Err(error) if error.state == SqlState::TransactionResolutionUnknown => {
                fiber_config.interrupt.check()?;
                wait::pause(fiber_config.instance).await;
            }
            values => return Ok(values?.first().copied()),
        }
    }
}

/// Applies `operation` to `sequence` wherever it is, and returns the resulting values.
async fn apply(
    fiber_config: FiberConfig<'_>,
    context: &SessionContext,
    sequence: TableId,
    operation: SequenceOperation,
) -> SqlResult<Vec<i64>> {
    let instance = fiber_config.instance;
    if let Some(owners) = draft_owners(fiber_config, context, sequence) {
        return owners.change_sequence(sequence, operation).await;
    }
    let mut deadline = instance.borrow().env.leader_search();
    loop {
        match call_when_unlocked(fiber_config, context, sequence, operation, &mut deadline).await {
            // The caller can no longer restart its statement, so wait for the handover here.
            Err(error)
                if error.is_bucket_not_owned()
                    && !deadline.has_passed(instance.borrow().env.now.mono) =>
            {
                wait::pause(instance).await;
            }
            values => return values,
        }
    }
}

/// Returns the handle for draft requests if the session's transaction has created or altered
/// `sequence`.
fn draft_owners<'a>(
    FiberConfig { instance, interrupt, .. }: FiberConfig<'a>,
    context: &'a SessionContext,
    sequence: TableId,
) -> Option<Owners<'a>> {
    let owners = Owners { instance, transaction: context.transaction.as_deref()?, interrupt };
    owners.has_changed(sequence).then_some(owners)
}

/// Runs [`call_owner`], and repeats it while another transaction is changing the sequence.
///
/// # Errors
/// Also `55P03` after `lock_timeout`. A transaction fails with `40001` after the leader wait
/// timeout, because the other one may be waiting for its locks, and deadlock detection does not see
/// this wait.
async fn call_when_unlocked(
    FiberConfig { instance, interrupt, .. }: FiberConfig<'_>,
    context: &SessionContext,
    sequence: TableId,
    operation: SequenceOperation,
    deadline: &mut LeaderDeadline,
) -> SqlResult<Vec<i64>> {
    let began = instance.borrow().env.now.mono;
    let give_up_at = instance.borrow().env.leader_wait_deadline();
    loop {
        let locked = match call_owner(instance, context, sequence, operation, *deadline).await {
            Err(error) if error.state == SqlState::LockNotAvailable => error,
            outcome if operation == SequenceOperation::Read => return outcome,
            outcome => {
                return outcome.inspect(|_| {
                    remember_sequence(&instance.borrow().replicas, context, sequence)
                });
            }
        };
        interrupt.check()?;
        let (now, waiter) = (instance.borrow().env.now.mono, WaitingSession::from_context(context));
        if waiter.timeout_ms.is_some_and(|ms| now >= began + Duration::from_millis(ms)) {
            return Err(locked);
        }
        if context.transaction.is_some() && now >= give_up_at {
            return Err(concurrent_change());
        }
        // The leader has answered, so the caller's retries start a new search.
        *deadline = instance.borrow().env.leader_search();
    }
}

/// Applies `operation` on the replica set that owns `sequence`, and returns the values taken.
///
/// # Errors
/// `08007` if the outcome is unknown, or `57P03` if no leader executed the request by `deadline`.
async fn call_owner(
    instance: &InstanceHandle,
    context: &SessionContext,
    sequence: TableId,
    operation: SequenceOperation,
    deadline: LeaderDeadline,
) -> SqlResult<Vec<i64>> {
    let (group, request) = {
        let state = instance.borrow();
        let ring = state.replicas.ring_for(context)?;
        let table = ring.catalog.by_id(sequence).ok_or_else(SqlError::table_changed)?;
        let ignores_read_only = is_worker(context) || is_temporary(&table.schema);
        let request =
            SequenceRequest { sequence, version: table.version, operation, ignores_read_only };
        (state.replicas.bucket_map.owner(row_location(table)?.0), request)
    };
    let SequenceOperation::Next { count } = operation else {
        return wait::boxed(|| send(instance, group, request, deadline)).await;
    };
    loop {
        let values = {
            let state = &mut *instance.borrow_mut();
            let (values, resolver) = state.env.spawner.completion();
            let key = (sequence, request.version, request.ignores_read_only);
            let call = WaitingCall { count: count.min(VALUES_MAX), resolver };
            if state.query.sequence_calls.push(key, call) {
                state.env.spawner.spawn(send_for_all(instance.clone(), group, request, deadline));
            }
            values
        };
        // Each request serves at least its first call, so the others do not wait forever.
        if let Some(values) = values.await {
            return values;
        }
    }
}

/// Sends one request like `request` for all
/// [calls](crate::statements::query::state::sequence_calls) of `nextval` that wait for its
/// sequence.
async fn send_for_all(
    instance: InstanceHandle,
    group: GroupId,
    request: SequenceRequest,
    deadline: LeaderDeadline,
) {
    let key = (request.sequence, request.version, request.ignores_read_only);
    let calls = instance.borrow_mut().query.sequence_calls.take(key);
    match calls.len() {
        0 => return,
        1 => {}
        _ => {
            basalt_runtime::sometimes!("statement: several sessions share a request for nextval");
        }
    }
    let operation = SequenceOperation::Next { count: calls.iter().map(|call| call.count).sum() };
    let values = send(&instance, group, SequenceRequest { operation, ..request }, deadline).await;
    distribute(calls, values);
}

/// Sends `request` to the leader of `group`. Has the result and the errors of [`call_owner`].
async fn send(
    instance: &InstanceHandle,
    group: GroupId,
    request: SequenceRequest,
    deadline: LeaderDeadline,
) -> SqlResult<Vec<i64>> {
    let request = ShardRequest::Sequence(request);
    match client::call_leader(instance, group, RequestKind::Shard { group, request }, deadline)
        .await
    {
        RpcOutcome::Response(ResponseKind::SequenceValues(values)) => Ok(values),
        RpcOutcome::Response(ResponseKind::Failed(error)) => Err(error),
        RpcOutcome::NotExecuted => Err(errors::no_leader(group)),
        _ => Err(outcome_unknown()),
    }
}

/// Executes `request` on the leader that owns its sequence, and responds once the log entry that
/// covers the new value has committed.
pub async fn handle_request(
    instance: &InstanceHandle,
    request: SequenceRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let uses = [(request.sequence, TableLockMode::RowExclusive)].into_iter();
    let waiter = WaitingSession { pid: 0, timeout_ms: Some(LOCK_WAIT_MS) };
    if wait_for_known_catalog(instance, interrupt).await.is_err() {
        return ResponseKind::Failed(SqlError::table_changed());
    }
    if let Err(error) = wait_for_tables(instance, None, uses, waiter, interrupt).await {
        return ResponseKind::Failed(error);
    }
    let (values, committed) = {
        let state = &mut *instance.borrow_mut();
        // A read logs nothing, so only the lease shows that no other leader has taken values.
        let has_lease =
            || state.replicas.shard.as_ref().is_some_and(|shard| shard.may_serve(state.env.now));
        if !state.is_shard_leader() || request.operation == SequenceOperation::Read && !has_lease()
        {
            return ResponseKind::NotLeader(None);
        }
        let values = change_own_sequence(&state.replicas, &state.query, request);
        let Ok(_) = state.log_sequences() else { return ResponseKind::NotLeader(None) };
        // An error, too, can depend on a value that is not committed yet.
        let index = state.query.sequences.get_mut().logged(request.sequence);
        let (index, spawner) = (state.replicas.uncommitted_index(index), state.env.spawner.clone());
        let waiting = index.zip(state.replicas.shard.as_mut());
        (values, waiting.map(|(index, shard)| shard.wait_committed(&spawner, index)))
    };
    let is_set = values.is_ok() && matches!(request.operation, SequenceOperation::Set { .. });
    let outcome = match committed {
        Some(committed) => committed.await,
        None => Some(EntryOutcome::Committed),
    };
    match outcome {
        Some(EntryOutcome::Committed) => {
            values.map_or_else(ResponseKind::Failed, ResponseKind::SequenceValues)
        }
        Some(EntryOutcome::Overwritten) => ResponseKind::NotLeader(None),
        // Setting the value again could undo the `nextval` calls in between.
        _ if is_set => ResponseKind::Failed(outcome_unknown()),
        _ => ResponseKind::NotLeader(None),
    }
}

fn concurrent_change() -> SqlError {
    let message = "could not serialize access due to a concurrent change of a sequence";
    SqlError::new(SqlState::SerializationFailure, message)
}

/// Returns the committed version of the sequence `id`, which the session's own changes leave as is.
fn sequence_version(
    replicas: &Replicas,
    context: &SessionContext,
    id: TableId,
) -> Option<CatalogVersion> {
    Some(replicas.committed_catalog(context.database).ok()?.by_id(id)?.version)
}

/// Records that the transaction of `context`, if any, has advanced the sequence `id` without a
/// lock.
fn remember_sequence(replicas: &Replicas, context: &SessionContext, id: TableId) {
    if let Some(transaction) = &context.transaction
        && let Some(version) = sequence_version(replicas, context, id)
    {
        transaction.unlocked_sequences.borrow_mut().entry(id).or_insert(version);
    }
}

/// Fails with `40001` if another transaction has altered the sequence `id` since that of `context`
/// advanced it.
pub fn check_sequence_unchanged(
    replicas: &Replicas,
    context: &SessionContext,
    id: TableId,
) -> SqlResult<()> {
    let Some(transaction) = &context.transaction else { return Ok(()) };
    let Some(used) = transaction.unlocked_sequences.borrow().get(&id).copied() else {
        return Ok(());
    };
    match sequence_version(replicas, context, id) {
        Some(version) if version != used => {
            // A replay would combine the values of both versions.
            context.count_lasting_calls(1);
            Err(concurrent_change())
        }
        _ => Ok(()),
    }
}

/// Returns the number of values of the sequence `id` that the session `context` fetches at once.
fn cache_size(replicas: &Replicas, context: &SessionContext, id: TableId) -> usize {
    // Any other context lasts for only one statement.
    let has_session = !context.is_remote && context.values.backend_pid != 0;
    let ring = replicas.ring_for(context).ok().filter(|_| has_session);
    let cache = ring.and_then(|ring| Some(ring.catalog.by_id(id)?.sequence()?.cache));
    cache.map_or(1, |cache| usize::try_from(cache).unwrap_or(CACHED_MAX).min(CACHED_MAX))
}

/// Applies `request` to a sequence of this leader, and returns the values taken.
/// [`State::log_sequences`](crate::context::state::State::log_sequences) must follow in the same
/// turn.
fn change_own_sequence(
    replicas: &Replicas,
    query: &QueryState,
    request: SequenceRequest,
) -> SqlResult<Vec<i64>> {
    let SequenceRequest { sequence, version, operation, ignores_read_only } = request;
    let ring = &replicas.ring.as_ref().ok_or_else(errors::starting)?.state;
    let table = ring.catalog.databases.table(sequence).filter(|known| known.version == version);
    let table = table.ok_or_else(SqlError::table_changed)?;
    let is_set = matches!(operation, SequenceOperation::Set { .. });
    if ring.is_read_only() && !ignores_read_only && operation != SequenceOperation::Read {
        let function = if is_set { "setval()" } else { "nextval()" };
        return Err(basalt_cluster::parameters::read_only_error(function));
    }
    let (local, sequences) = (local_sequence(replicas, table)?, &mut query.sequences.borrow_mut());
    match operation {
        SequenceOperation::Set { last, is_called } => {
            local.def.check_value(&table.name, last)?;
            sequences.set(local, SequenceValue { last, is_called }).map(|()| Vec::new())
        }
        SequenceOperation::Read => {
            let value = sequences.value(local)?;
            Ok(Vec::from_iter(value.is_called.then_some(value.last)))
        }
        SequenceOperation::Next { count } => {
            let first = sequences.next(local)?.value;
            // The rest stops at the sequence's limit, which only a later call has to report.
            let rest = (1..count.min(VALUES_MAX)).map_while(|_| sequences.next(local).ok());
            Ok([first].into_iter().chain(rest.map(|next| next.value)).collect())
        }
    }
}

/// Returns the local shard's definition of a sequence. Fails with a retryable error if the shard
/// does not own the sequence or has a different version of it.
pub fn local_sequence<'a>(replicas: &'a Replicas, table: &TableDef) -> SqlResult<SequenceRef<'a>> {
    replicas.check_redundancy()?;
    let shard = replicas
        .shard
        .as_ref()
        .ok_or_else(|| SqlError::internal("no local store is available to this statement"))?;
    let (bucket, _) = row_location(table)?;
    if !shard.ledger.owns(bucket) {
        return Err(SqlError::bucket_not_owned());
    }
    let known = shard.store.table(table.id).filter(|known| known.version == table.version);
    let Some((known, def)) = known.and_then(|known| Some((known, known.sequence()?))) else {
        return Err(SqlError::table_changed().with_table(&table.schema, &table.name));
    };
    Ok(SequenceRef { shard, table: known, def })
}
