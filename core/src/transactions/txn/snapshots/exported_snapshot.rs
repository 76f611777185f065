//! Snapshots that transactions on different instances share, through `pg_export_snapshot()` and
//! `SET TRANSACTION SNAPSHOT`.
//!
//! The exporter [takes](super::pending_snapshot) a global snapshot. An importer then asks the
//! leader of every replica set to pin it at the exporter's timestamp there. This needs no freeze,
//! because the exporter's pins still protect the row versions and keep the buckets in place.

use basalt_base::{GroupId, SqlError, SqlResult, SqlState, TransactionId, TransactionProgress};
use basalt_session::{SharedSnapshot, Transaction};
use basalt_shard::transactions::transaction_lost;

use super::global_snapshot::call_expecting_done;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::ShardRequest;
use crate::services::wait;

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
