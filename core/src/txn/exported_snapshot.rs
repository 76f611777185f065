//! Snapshots that transactions on different instances share, through `pg_export_snapshot()` and
//! `SET TRANSACTION SNAPSHOT`.
//!
//! The exporter takes a [global snapshot](super::global_snapshot). An importer then asks the leader
//! of every replica set to pin it at the exporter's timestamp there. This needs no freeze, because
//! the exporter's pins still protect the row versions and keep the buckets in place.

use basalt_base::{GroupId, SqlError, SqlResult, SqlState, TransactionId, TransactionProgress};
use basalt_plan::Plan;
use basalt_session::{Call, SharedSnapshot, Transaction};
use basalt_shard::transactions::transaction_lost;

use super::global_snapshot::{self, SnapshotKind, SnapshotRequest, call_expecting_done};
use super::ring_reads::reads_ring_only;
use super::shared_snapshot;
use crate::message::ShardRequest;
use crate::state::{InstanceHandle, State};
use crate::wait;

/// The maximum number of attempts to take the snapshot for an export.
const ATTEMPTS_MAX: u32 = 20;

/// Returns the transaction of `call` if it has no snapshot yet, and the statement needs one without
/// reading from it: because it exports the snapshot, or [begins](begins_repeatable_read) the reads.
pub fn pending_snapshot<'c>(call: &'c Call<'_>) -> Option<&'c Transaction> {
    let transaction = call.context.transaction.as_deref()?;
    let needs_snapshot =
        call.prepared.access.effects.exports_snapshot || begins_repeatable_read(call, transaction);
    (needs_snapshot && !transaction.has_global_snapshot()).then_some(transaction)
}

/// Returns whether `call` is the first query of a `REPEATABLE READ` transaction, and reads no table.
/// Clients run such a query to fix the snapshot, or to note the time or position of it.
fn begins_repeatable_read(call: &Call<'_>, transaction: &Transaction) -> bool {
    let (prepared, context) = (call.prepared, call.context);
    prepared.access.relations.reads.is_empty()
        && matches!(prepared.plan, Plan::Query(_))
        && shared_snapshot::kind_for(context) == Some(SnapshotKind::ByStamp)
        && reads_ring_only(prepared)
        && !(context.is_remote || prepared.access.is_internal)
        && !(transaction.has_read() || transaction.has_written() || transaction.has_locked())
}

/// Takes the [global snapshot](pending_snapshot) that the statement of `call` needs, if any.
///
/// # Errors
/// `0A000` if the transaction is at READ COMMITTED, has written or locked rows, or has its snapshot
/// only on a follower. `40001` if rows that it has read have changed since.
pub async fn take_pending_snapshot(instance: &InstanceHandle, call: &Call<'_>) -> SqlResult<()> {
    let Some(transaction) = pending_snapshot(call) else { return Ok(()) };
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
    let has_read = transaction.has_read();
    let kind = shared_snapshot::kind_for(call.context);
    let is_by_stamp = !has_read && kind == Some(SnapshotKind::ByStamp);
    let deadline = instance.borrow().env.leader_wait_deadline();
    transaction.begin_statement();
    let mut attempts = 0;
    loop {
        let taken = if is_by_stamp {
            shared_snapshot::join(instance, transaction, SnapshotKind::ByStamp, call.interrupt)
                .await
        } else {
            let optional = instance.borrow().replicas.bucket_map.groups().clone();
            let request = SnapshotRequest { optional, ..SnapshotRequest::default() };
            global_snapshot::take(instance, transaction, request, call.interrupt).await
        };
        attempts += 1;
        // Until the client has seen a row, the transaction can start over.
        let is_rerouted = taken.as_ref().is_err_and(SqlError::is_bucket_not_owned);
        let may_retry = (!has_read || is_rerouted)
            && attempts < ATTEMPTS_MAX
            && instance.borrow().env.now.mono < deadline;
        if taken.is_ok() || !may_retry {
            return taken;
        }
        call.interrupt.check()?;
        transaction.restart_statement();
    }
}

/// Pins `transaction` at the snapshot of `exporter` on every replica set that is not down. Returns
/// `false` if a leader does not have that snapshot, because the exporter has ended or lost it.
///
/// # Errors
/// `40001` if a leader cannot be reached.
pub async fn import(
    instance: &InstanceHandle,
    transaction: &Transaction,
    exporter: TransactionId,
) -> SqlResult<bool> {
    let (groups, deadline) = {
        let State { replicas, rpc, env, .. } = &*instance.borrow();
        let is_up = |group: &GroupId| {
            !replicas.is_down(*group) && !rpc.is_replica_set_silent(replicas, *group)
        };
        let groups: Vec<_> = replicas.bucket_map.groups().iter().copied().filter(is_up).collect();
        (groups, env.leader_wait_deadline())
    };
    transaction.next_attempt();
    let shared = SharedSnapshot { holder: exporter, groups: groups[..].into(), guard: None };
    transaction.share_snapshot(shared);
    let import_on = |group: &GroupId| {
        let transaction = transaction.progress(*group);
        let request = ShardRequest::ImportSnapshot { transaction };
        call_expecting_done(instance, *group, request, deadline)
    };
    let imported = wait::join(groups.iter().map(import_on)).await;
    groups.iter().for_each(|group| transaction.record_response(*group));
    let Err(error) = imported.into_iter().collect::<SqlResult<()>>() else { return Ok(true) };
    transaction.drop_global_snapshot();
    if error.state == SqlState::UndefinedObject { Ok(false) } else { Err(error) }
}

impl State {
    /// Pins the transaction that `progress` identifies at the snapshot of its holder on this
    /// replica set.
    ///
    /// # Errors
    /// `42704` if there is no such snapshot, or `40001`.
    pub fn import_snapshot(&mut self, progress: TransactionProgress) -> SqlResult<()> {
        let shard = self.replicas.shard.as_ref().ok_or_else(transaction_lost)?;
        if !progress.snapshot_holder.is_some_and(|id| self.transactions.holds_snapshot(shard, id)) {
            return Err(SqlError::new(SqlState::UndefinedObject, "the snapshot does not exist"));
        }
        self.begin_statement(progress, std::iter::empty()).map(drop)
    }
}
