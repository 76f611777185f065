//! The sequence operations of a distributed statement, which run as internal statements on the
//! replica set that owns the sequence.
//!
//! In PostgreSQL, `ALTER SEQUENCE` waits for the transactions that have advanced the sequence. Such
//! a lock would make the owner a participant of every transaction that inserts a serial key. A
//! transaction remembers the sequence's version instead, and fails if it would use another one.

use std::time::Duration;

use basalt_base::{CatalogVersion, GroupId, SqlError, SqlResult, SqlState, TableId};
use basalt_runtime::Mono;
use basalt_session::{Interrupt, SessionContext};
use basalt_shard::sequences;
use basalt_types::sequence::SequenceValue;
use basalt_types::{Datum, SqlType, quote_identifier};

use super::fiber::FiberHost;
use crate::ddl::message::SequenceOperation;
use crate::ddl::owners::Owners;
use crate::errors::{self, outcome_unknown};
use crate::logical::read_only::is_worker;
use crate::rpc::client;
use crate::rpc::message::{ForwardedStatement, RequestKind, ResponseKind, WaitingSession};
use crate::rpc::pending_requests::RpcOutcome;
use crate::rpc::stream_reader::read_result;
use crate::state::{InstanceHandle, State};
use crate::wait;

/// How long one request waits for a locked sequence before its sender checks for an interrupt.
const LOCK_WAIT: &str = "50ms";

/// Allocates the next `count` values of `sequence` for a statement of the session `context`.
///
/// # Errors
/// `57P03` if the sequence's replica set has no leader, or the error of `nextval`.
pub async fn next_values(
    host: FiberHost<'_>,
    context: &SessionContext,
    sequence: TableId,
    count: usize,
) -> SqlResult<Vec<i64>> {
    if let Some(owners) = draft_owners(host, context, sequence) {
        let operation = SequenceOperation::Next { count: count as u64 };
        return owners.change_sequence(sequence, operation).await;
    }
    let instance = host.instance;
    let next = |name: &str| {
        format!("SELECT pg_catalog.nextval({name}) FROM pg_catalog.generate_series(1, {count})")
    };
    let deadline = instance.borrow().leader_wait_deadline();
    loop {
        match query_when_unlocked(host, context, sequence, &next, deadline).await {
            // Retrying is safe, because sequences may have gaps.
            Err(error) if error.state == SqlState::TransactionResolutionUnknown => {
                basalt_runtime::sometimes!("statement: sequence fetch retried");
                wait::pause(instance).await;
            }
            values => return values,
        }
    }
}

/// Sets `sequence` to `value` for a statement of the session `context`.
///
/// # Errors
/// `08007` if the outcome is unknown, `57P03` if the sequence's replica set has no leader, or the
/// error of `setval`.
pub async fn set_value(
    host: FiberHost<'_>,
    context: &SessionContext,
    sequence: TableId,
    value: SequenceValue,
) -> SqlResult<()> {
    let SequenceValue { last, is_called } = value;
    if let Some(owners) = draft_owners(host, context, sequence) {
        let operation = SequenceOperation::Set { last, is_called };
        return owners.change_sequence(sequence, operation).await.map(drop);
    }
    let instance = host.instance;
    let set = |name: &str| format!("SELECT pg_catalog.setval({name}, {last}, {is_called})");
    let deadline = instance.borrow().leader_wait_deadline();
    loop {
        match query_when_unlocked(host, context, sequence, &set, deadline).await {
            // The caller can no longer restart its statement, so wait for the handover here.
            Err(error) if error.is_bucket_not_owned() && instance.borrow().now.mono < deadline => {
                wait::pause(instance).await;
            }
            set => return set.map(drop),
        }
    }
}

/// Returns the handle for draft requests if the session's transaction has created or altered
/// `sequence`.
fn draft_owners<'a>(
    FiberHost { instance, interrupt, .. }: FiberHost<'a>,
    context: &'a SessionContext,
    sequence: TableId,
) -> Option<Owners<'a>> {
    let owners = Owners { instance, transaction: context.transaction.as_deref()?, interrupt };
    owners.has_changed(sequence).then_some(owners)
}

/// Runs [`query_sequence`], and repeats it while another transaction is changing the sequence.
///
/// # Errors
/// Also `55P03` after `lock_timeout`. A transaction fails with `40001` at `deadline`, because the
/// other one may be waiting for its locks, and deadlock detection does not see this wait.
async fn query_when_unlocked(
    FiberHost { instance, interrupt, .. }: FiberHost<'_>,
    context: &SessionContext,
    sequence: TableId,
    query: &dyn Fn(&str) -> String,
    deadline: Mono,
) -> SqlResult<Vec<i64>> {
    let (began, mut leader_deadline) = (instance.borrow().now.mono, deadline);
    loop {
        let locked = match query_sequence(instance, context, sequence, query, leader_deadline).await
        {
            Err(error) if error.state == SqlState::LockNotAvailable => error,
            outcome => {
                return outcome.inspect(|_| instance.borrow().remember_sequence(context, sequence));
            }
        };
        interrupt.check()?;
        let (now, waiter) = (instance.borrow().now.mono, WaitingSession::from_context(context));
        if waiter.timeout_ms.is_some_and(|ms| now >= began + Duration::from_millis(ms)) {
            return Err(locked);
        }
        if context.transaction.is_some() && now >= deadline {
            return Err(concurrent_change());
        }
        leader_deadline = instance.borrow().leader_wait_deadline();
    }
}

/// Runs a query on the replica set that owns `sequence`, and returns its single `bigint` column.
/// `query` builds the SQL from the sequence's name as a quoted literal.
///
/// # Errors
/// `08007` if the outcome is unknown, or `57P03` if no leader executed the query by `deadline`.
async fn query_sequence(
    instance: &InstanceHandle,
    context: &SessionContext,
    sequence: TableId,
    query: &dyn Fn(&str) -> String,
    deadline: Mono,
) -> SqlResult<Vec<i64>> {
    let (group, statement) =
        instance.borrow_mut().build_sequence_query(context, sequence, query)?;
    let request = RequestKind::Statement { group, statement };
    match client::call_leader(instance, group, request, deadline).await {
        RpcOutcome::Response(ResponseKind::Rows { rows, .. }) => {
            let mut values: Vec<Vec<Datum>> = Vec::new();
            read_result(instance, &rows, &[SqlType::Int8], &Interrupt::default(), &mut values)
                .await
                .map_err(|_| outcome_unknown())?;
            let integer = |value: &Datum| match value {
                Datum::Int8(value) => Some(*value),
                _ => None,
            };
            Ok(values.iter().flatten().filter_map(integer).collect())
        }
        RpcOutcome::Response(ResponseKind::Failed(error)) => Err(error),
        RpcOutcome::NotExecuted => Err(errors::no_leader(group)),
        _ => Err(outcome_unknown()),
    }
}

fn concurrent_change() -> SqlError {
    let message = "could not serialize access due to a concurrent change of a sequence";
    SqlError::new(SqlState::SerializationFailure, message)
}

impl State {
    /// Returns the committed version of the sequence `id`, which the session's own changes leave as
    /// is.
    fn sequence_version(&self, context: &SessionContext, id: TableId) -> Option<CatalogVersion> {
        Some(self.committed_catalog(context.database).ok()?.by_id(id)?.version)
    }

    /// Records that the transaction of `context`, if any, has advanced the sequence `id` without a
    /// lock.
    fn remember_sequence(&self, context: &SessionContext, id: TableId) {
        if let Some(transaction) = &context.transaction
            && let Some(version) = self.sequence_version(context, id)
        {
            transaction.unlocked_sequences.borrow_mut().entry(id).or_insert(version);
        }
    }

    /// Fails with `40001` if another transaction has altered the sequence `id` since that of
    /// `context` advanced it.
    pub fn check_sequence_unchanged(&self, context: &SessionContext, id: TableId) -> SqlResult<()> {
        let Some(transaction) = &context.transaction else { return Ok(()) };
        let Some(used) = transaction.unlocked_sequences.borrow().get(&id).copied() else {
            return Ok(());
        };
        match self.sequence_version(context, id) {
            Some(version) if version != used => Err(concurrent_change()),
            _ => Ok(()),
        }
    }

    /// Builds an internal statement on the sequence `id`, and returns it with the replica set that
    /// owns the sequence. `query` produces the SQL text from the sequence's name as a quoted
    /// literal.
    fn build_sequence_query(
        &mut self,
        context: &SessionContext,
        id: TableId,
        query: &dyn Fn(&str) -> String,
    ) -> SqlResult<(GroupId, ForwardedStatement)> {
        let ring = self.ring_for(context)?;
        let table = ring.catalog.by_id(id).ok_or_else(SqlError::table_changed)?;
        let (bucket, _) = sequences::row_location(table)?;
        let group = self.bucket_map.owner(bucket);
        let name = format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name));
        let mut forwarded = ForwardedStatement::as_superuser(
            context.database,
            query(&format!("'{}'", name.replace('\'', "''"))),
        );
        forwarded.settings.push(("lock_timeout".to_owned(), LOCK_WAIT.to_owned()));
        // A subscription may use sequences in a read-only cluster.
        if is_worker(context) {
            forwarded.settings.push(("session_replication_role".to_owned(), "replica".to_owned()));
        }
        let context = self.forwarded_context(&forwarded)?;
        let prepared = self.prepare(&context, &forwarded.sql, &[])?;
        forwarded.definitions.clone_from(&prepared.access.relations.definitions);
        Ok((group, forwarded))
    }
}
