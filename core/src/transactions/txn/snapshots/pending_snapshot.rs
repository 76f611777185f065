//! The snapshots that a transaction takes before it reads a table.
//!
//! A leader usually takes its part of a snapshot when the transaction first reads from it. That is
//! too late for these statements, which need not read any table:
//!
//! | statement | snapshot |
//! |---|---|
//! | a call of `pg_export_snapshot()` | global |
//! | the first query of a `READ ONLY` or `REPEATABLE READ` transaction | the one that it keeps |
//! | the opening of a cursor at READ COMMITTED that reads tables later | one for its fetches |
//! | the first read of a table `AS OF SYSTEM TIME` | that table's part of the [past](super::past_snapshot) |

use basalt_base::{GroupId, SqlError, SqlResult};
use basalt_plan::{ColumnsRead, Plan};
use basalt_session::{Call, Transaction};
use basalt_shard::transactions::transaction_lost;

use super::global_snapshot::{self, SnapshotKind, SnapshotRequest};
use super::{past_snapshot, shared_snapshot};
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::no_leader;
use crate::foundations::message::{ResponseKind, ShardRequest, WaitingSession};
use crate::services::rpc::client::{call_shard, outcome_to_error};
use crate::services::wait::unless_interrupted;
use crate::transactions::txn::reads::ring_reads::reads_ring_only;

/// The maximum number of attempts to take a snapshot.
const ATTEMPTS_MAX: u32 = 20;

/// The way in which a snapshot is taken.
#[derive(Clone, Copy)]
enum Method {
    /// A request to the leader of the only replica set that has rows of the database.
    OneLeader(GroupId),
    Shared(SnapshotKind),
    /// A global snapshot that belongs to the transaction. Followers copy it if its policy allows.
    Own,
}

/// Returns whether the statement of `call` must wait for [`take`].
#[inline(always)]
pub fn is_needed(call: &Call<'_>) -> bool {
    let Some(transaction) = call.context.transaction.as_deref() else { return false };
    if let Some(past) = transaction.past() {
        return past_snapshot::needs_loading(call, past);
    }
    let effects = &call.prepared.access.effects;
    (effects.exports_snapshot || effects.fixes_snapshot || is_first_query(call, transaction))
        && !transaction.has_global_snapshot()
}

/// Returns whether `call` is the first query of a transaction that keeps its snapshot, and may end
/// without reading a table. Clients run such a query to fix the snapshot, or to note its time.
#[inline(always)]
fn is_first_query(call: &Call<'_>, transaction: &Transaction) -> bool {
    let (prepared, context) = (call.prepared, call.context);
    matches!(prepared.plan, Plan::Query(_) | Plan::Call(_))
        && !transaction.is_read_committed()
        && !transaction.has_read()
        && shared_snapshot::kind_for(context).is_some()
        && transaction.followers.borrow().exclusive.is_none()
        && (reads_ring_only(prepared) || prepared.procedural.is_some())
        && prepared.access.relations.writes.is_empty()
        && !prepared.access.locks_any_rows()
        && !(context.is_remote || prepared.access.is_internal)
        && !(transaction.has_written() || transaction.has_locked())
}

/// Takes the snapshot that the statement of `call` [needs](is_needed) on the leaders.
///
/// # Errors
/// `57P03` if a required replica set has no leader. For an export, `0A000` if the transaction is at
/// READ COMMITTED, has written or locked rows, or has its snapshot only on a follower, and `40001`
/// if rows that it has read have changed since.
pub async fn take(instance: &InstanceHandle, call: &Call<'_>) -> SqlResult<()> {
    let transaction = call.context.transaction.as_deref().expect("it needs a snapshot");
    if let Some(past) = transaction.past() {
        return past_snapshot::load(instance, call, past).await;
    }
    let (effects, has_read) = (&call.prepared.access.effects, transaction.has_read());
    if effects.exports_snapshot {
        check_export(transaction)?;
    }
    let deadline = instance.borrow().env.leader_wait_deadline();
    transaction.begin_statement();
    let mut attempts = 0;
    loop {
        let sole_owner = instance.borrow().replicas.sole_owner(call.context.database);
        let taken = match choose_method(call, transaction, sole_owner, has_read) {
            Method::OneLeader(group) => open_on_leader(instance, call, transaction, group).await,
            Method::Shared(kind) => {
                shared_snapshot::join(instance, transaction, kind, call.interrupt).await
            }
            Method::Own => {
                if sole_owner.is_none() && effects.exports_snapshot {
                    // The snapshot of an earlier query would not agree with the other replica sets.
                    transaction.leave_shared_snapshot();
                }
                let optional = instance.borrow().replicas.bucket_map.groups().clone();
                // With one replica set, a snapshot by stamp is strict too, and delays no writer.
                let is_by_stamp = optional.len() == 1 && uses_followers(transaction);
                let kind = if is_by_stamp { SnapshotKind::ByStamp } else { SnapshotKind::Strict };
                let request = SnapshotRequest { kind, tables: Vec::new(), optional };
                global_snapshot::take(instance, transaction, request, call.interrupt).await
            }
        };
        attempts += 1;
        // Until the client has seen a row of the snapshot, it can be taken again.
        let is_rerouted = taken.as_ref().is_err_and(SqlError::is_bucket_not_owned);
        let may_retry = (!has_read || is_rerouted || effects.fixes_snapshot)
            && attempts < ATTEMPTS_MAX
            && instance.borrow().env.now.mono < deadline;
        if taken.is_ok() || !may_retry {
            return taken;
        }
        call.interrupt.check()?;
        transaction.restart_statement();
    }
}

/// Returns the way to take the snapshot for `call`. `sole_owner` is the replica set that has all
/// rows of the database, if any, and `has_read` is whether an earlier statement has read rows.
fn choose_method(
    call: &Call<'_>,
    transaction: &Transaction,
    sole_owner: Option<GroupId>,
    has_read: bool,
) -> Method {
    let (effects, kind) = (&call.prepared.access.effects, shared_snapshot::kind_for(call.context));
    if effects.exports_snapshot {
        let kind = kind.filter(|kind| !has_read && *kind == SnapshotKind::ByStamp);
        return kind.map_or(Method::Own, Method::Shared);
    }
    if effects.fixes_snapshot {
        let owner = sole_owner.filter(|_| !transaction.needs_global_snapshot());
        return owner.map_or(Method::Own, Method::OneLeader);
    }
    if uses_followers(transaction) {
        return Method::Own;
    }
    // Table locks can have involved other leaders.
    match sole_owner.filter(|owner| transaction.involves_only(*owner)) {
        Some(owner) => Method::OneLeader(owner),
        None => kind.map_or(Method::Own, Method::Shared),
    }
}

/// Returns whether followers may serve the running statement of `transaction`.
fn uses_followers(transaction: &Transaction) -> bool {
    transaction.followers.borrow().policy().is_some()
}

/// Fails with SQLSTATE 0A000 if `transaction` cannot export a snapshot.
fn check_export(transaction: &Transaction) -> SqlResult<()> {
    if transaction.is_read_committed() {
        // Its later statements would have to read the exported snapshot instead of new ones.
        return Err(SqlError::unsupported("exporting a snapshot at READ COMMITTED")
            .with_hint("Use the isolation level REPEATABLE READ or SERIALIZABLE."));
    }
    if transaction.has_written() || transaction.has_locked() {
        return Err(SqlError::unsupported("exporting a snapshot after writing or locking rows"));
    }
    if transaction.followers.borrow().exclusive.is_some() {
        return Err(SqlError::unsupported("exporting a snapshot after reading from a follower")
            .with_hint("Export the snapshot before the first query."));
    }
    Ok(())
}

/// Runs a statement of `transaction` that reads no row on the leader of `group`.
async fn open_on_leader(
    instance: &InstanceHandle,
    call: &Call<'_>,
    transaction: &Transaction,
    group: GroupId,
) -> SqlResult<()> {
    transaction.next_attempt();
    transaction.record_request(group);
    let request = ShardRequest::Read {
        transaction: transaction.progress(group),
        waiter: WaitingSession::new(call.context.values.backend_pid, None),
        columns: ColumnsRead::default(),
        lookups: Vec::new(),
    };
    let deadline = instance.borrow().env.leader_wait_deadline();
    let pending = call_shard(instance, group, request, deadline);
    let outcome = unless_interrupted(call.interrupt, pending).await;
    call.interrupt.check()?;
    match outcome.ok_or_else(transaction_lost)? {
        RpcOutcome::Response(ResponseKind::LookupResults(..)) => {
            transaction.record_response(group);
            transaction.next_statement();
            transaction.begin_reads();
            Ok(())
        }
        RpcOutcome::NotExecuted => Err(no_leader(group)),
        other => Err(outcome_to_error(other)),
    }
}
