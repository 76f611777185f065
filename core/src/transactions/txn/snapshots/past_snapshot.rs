//! Snapshots of an earlier time, for `BEGIN AS OF SYSTEM TIME`.
//!
//! ```text
//!   BEGIN       take a global snapshot by stamp; each leader rewinds its part to the time
//!   statement   for each relation that is new to the transaction:
//!                 the coordinator checks the privilege, and that the definition is that of the time
//!                 each leader checks its history, and loads the versions that its trees have lost
//! ```
//! The snapshot has exactly the transactions whose stamps do not exceed the time, as a restore to
//! that time has. A leader refuses to read a table that it has not loaded, so a statement that
//! misses these checks fails instead of returning other rows.

use std::time::Duration;

use basalt_base::{
    DatabaseId, GroupId, LogIndex, SqlError, SqlResult, SqlState, TableId, Timestamp, TransactionId,
};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::roles::HISTORY_SETTING;
use basalt_cluster::history::{self, HistoryLimit};
use basalt_cluster::parameters::{HISTORY_MEMORY_PERCENT, HISTORY_RETENTION};
use basalt_plan::Prepared;
use basalt_runtime::memory::MemoryDemand;
use basalt_session::{Call, Interrupt, PastSnapshot, Transaction};
use basalt_shard::transactions::transaction_lost;
use basalt_storage::version_log::LogPosition;

use super::global_snapshot::{self, SnapshotKind, SnapshotRequest, call_expecting_done};
use crate::context::replicas::Replicas;
use crate::context::replicas::definition_stamps::DefinitionStamps;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::ShardRequest;
use crate::services::wait::{self, unless_interrupted};

/// The maximum number of attempts to take the snapshot.
const ATTEMPTS_MAX: u32 = 20;
/// The share of the memory limit, in percent, up to which history may raise the resident size.
const RESIDENT_PERCENT: u64 = 95;

/// Makes `transaction`, which has not run a statement, read the snapshot `past`.
///
/// # Errors
/// `0A000` until the upgrade is finalized, or as [`global_snapshot::take`].
pub async fn begin(
    instance: &InstanceHandle,
    transaction: &Transaction,
    past: PastSnapshot,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let format = instance.borrow().replicas.cluster_format();
    format.check_feature(history::FORMAT, "AS OF SYSTEM TIME")?;
    // Only the leaders get the old versions.
    transaction.followers.borrow_mut().session = None;
    let deadline = instance.borrow().env.leader_wait_deadline();
    transaction.begin_statement();
    let mut attempts = 0;
    loop {
        let optional = instance.borrow().replicas.bucket_map.groups().clone();
        let request = SnapshotRequest { kind: SnapshotKind::ByStamp, tables: Vec::new(), optional };
        let taken = async {
            let open = global_snapshot::open(instance, transaction, request, interrupt).await?;
            open.not_before(past.stamp).pin(async { Ok(()) }).await
        };
        let Err(error) = taken.await else { break };
        attempts += 1;
        if attempts == ATTEMPTS_MAX || instance.borrow().env.now.mono >= deadline {
            return Err(error);
        }
        interrupt.check()?;
        transaction.restart_statement();
    }
    // A rewound leader takes no other snapshot, so this step is not repeated.
    call_leaders(instance, transaction, past.stamp, Vec::new(), interrupt).await?;
    transaction.enter_past(past);
    Ok(())
}

/// Returns the relations of `prepared` that are new to the transaction.
fn unloaded(prepared: &Prepared, past: &PastSnapshot) -> Vec<TableId> {
    let (reads, loaded) = (&prepared.access.relations.reads, past.loaded.borrow());
    reads.iter().copied().filter(|id| *id >= TableId::FIRST_USER && !loaded.contains(id)).collect()
}

/// Returns whether the statement of `call` must wait for [`load`].
#[cold]
pub fn needs_loading(call: &Call<'_>, past: &PastSnapshot) -> bool {
    call.prepared.access.effects.exports_snapshot || !unloaded(call.prepared, past).is_empty()
}

/// Makes the relations of the statement of `call` readable as of `past`.
///
/// # Errors
/// `0A000` for an export of the snapshot, or as [`check_relation`] and [`serve`].
pub async fn load(
    instance: &InstanceHandle,
    call: &Call<'_>,
    past: &PastSnapshot,
) -> SqlResult<()> {
    if call.prepared.access.effects.exports_snapshot {
        return Err(SqlError::unsupported("exporting a snapshot of the past")
            .with_hint("Begin the other transactions as of the same timestamp."));
    }
    check(&instance.borrow().replicas, call.context.database, call.prepared, past)?;
    let tables = unloaded(call.prepared, past);
    let transaction = call.context.transaction.as_deref().expect("it reads the past");
    call_leaders(instance, transaction, past.stamp, tables.clone(), call.interrupt).await?;
    past.loaded.borrow_mut().extend(tables);
    Ok(())
}

/// Applies [`check_relation`] to the relations of `prepared` that are new to the transaction.
pub fn check(
    replicas: &Replicas,
    database: DatabaseId,
    prepared: &Prepared,
    past: &PastSnapshot,
) -> SqlResult<()> {
    let catalog = replicas.committed_catalog(database)?;
    let stamps = &replicas.ring.as_ref().ok_or_else(transaction_lost)?.definition_stamps;
    unloaded(prepared, past).iter().try_for_each(|id| check_relation(&catalog, stamps, past, *id))
}

/// Checks that the relation `id` may be read as of `past`, and had its definition then.
///
/// # Errors
/// `42501` without the privilege, `0A000` for a sequence, or `72000` after a schema change.
fn check_relation(
    catalog: &Catalog,
    stamps: &DefinitionStamps,
    past: &PastSnapshot,
    id: TableId,
) -> SqlResult<()> {
    let stored = catalog.by_id(id).ok_or_else(SqlError::table_changed)?;
    let table = stored.indexed_table().and_then(|id| catalog.by_id(id)).unwrap_or(stored);
    let is_permitted =
        past.required_owner.is_none_or(|by| catalog.rights(by).includes(table.owner));
    // A view has no rows of its own, and the statement also lists its tables.
    if table.has_storage() && !is_permitted {
        let message = format!("permission denied to read the past of table {}", table.name);
        return Err(SqlError::new(SqlState::InsufficientPrivilege, message).with_detail(format!(
            "That needs its owner, a superuser, or a role for which {HISTORY_SETTING} is on."
        )));
    }
    if table.sequence().is_some() {
        return Err(SqlError::unsupported("reading a sequence as of a past time"));
    }
    let start = stamps.start(table.id);
    if past.stamp < start.stamp { Err(start.error(&table.name)) } else { Ok(()) }
}

/// Sends [`ShardRequest::ReadPast`] to the leaders that have the snapshot of `transaction`.
async fn call_leaders(
    instance: &InstanceHandle,
    transaction: &Transaction,
    stamp: Timestamp,
    tables: Vec<TableId>,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let request = ShardRequest::ReadPast { transaction: transaction.id(), stamp, tables };
    let deadline = instance.borrow().env.leader_wait_deadline();
    let call = |group: GroupId| call_expecting_done(instance, group, request.clone(), deadline);
    let calls = wait::join(transaction.usable_groups().into_iter().map(call));
    let results = unless_interrupted(interrupt, calls).await;
    interrupt.check()?;
    results.ok_or_else(transaction_lost)?.into_iter().collect()
}

/// Rewinds the snapshot of the transaction `id` on this leader to `stamp`, and loads `tables`.
/// Returns the log index that must commit before the response is sent.
///
/// # Errors
/// `72000` if the history of a table does not reach back to `stamp`, `53200` if its old versions do
/// not fit in the transaction's memory, or `40001` if this leader does not have the snapshot.
pub async fn serve(
    instance: &InstanceHandle,
    id: TransactionId,
    stamp: Timestamp,
    tables: Vec<TableId>,
) -> SqlResult<Option<LogIndex>> {
    let index = {
        let state = &mut *instance.borrow_mut();
        let (now, is_leader) = (state.env.now, state.is_shard_leader());
        let (transactions, shard) = state.transactions_and_shard()?;
        transactions.rewind(shard, id, stamp)?;
        // A later leader with a slower clock could otherwise add commits to this past.
        if !is_leader || shard.advance_stamp(now, stamp).is_err() {
            return Err(transaction_lost());
        }
        state.replicas.last_uncommitted_index()
    };
    for table in tables {
        let mut position = LogPosition::default();
        while !instance.borrow_mut().load_past(id, table, &mut position)? {
            wait::next_turn(instance).await;
        }
        wait::yield_if_slice_spent(instance).await;
    }
    Ok(index)
}

impl State {
    fn load_past(
        &mut self,
        id: TransactionId,
        table: TableId,
        position: &mut LogPosition,
    ) -> SqlResult<bool> {
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.load_past(shard, id, table, position)
    }

    /// Fits the local replica's history to the cluster's parameters and the free memory. History
    /// does not count as used memory, so it must give way before the rows reach their limit.
    #[inline]
    pub fn maintain_history(&mut self) {
        let now = self.env.now;
        let shard = self.replicas.shard.as_ref().filter(|shard| shard.is_history_due(now.mono));
        let Some((shard, ring)) = shard.zip(self.replicas.ring.as_ref()) else { return };
        let retention = Duration::from_secs(ring.state.config_number(HISTORY_RETENTION));
        let usage = self.memory.usage(&self.env, &self.replicas);
        let share = usage.limit / 100 * ring.state.config_number(HISTORY_MEMORY_PERCENT);
        let resident = usage.resident.saturating_sub(shard.store.old_versions.bytes());
        let not_resident = (usage.limit / 100 * RESIDENT_PERCENT).saturating_sub(resident);
        let bytes_max = share.min(usage.available(MemoryDemand::Growth)).min(not_resident);
        let is_restoring = ring.state.slots.restore.is_some();
        let Some(shard) = &mut self.replicas.shard else { return };
        if is_restoring {
            // The states that a restore passes through have never existed in its source.
            shard.suspend_history(now.mono, HistoryLimit::Restore);
        } else if retention.is_zero() {
            shard.suspend_history(now.mono, HistoryLimit::Retention);
        } else if basalt_runtime::buggify!("history: little memory is free") {
            shard.maintain_history(now, retention, bytes_max.min(1 << 10));
        } else {
            shard.maintain_history(now, retention, bytes_max);
        }
    }
}
