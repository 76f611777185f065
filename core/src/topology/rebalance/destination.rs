//! The destination of a migration: stages the rows, takes ownership of them, and discards the
//! copies that their sources have abandoned.
//!
//! Staged rows pass through the destination's log and are stored in its ordinary tables, so they
//! are replicated, indexed, included in snapshots and counted against the memory limit. Statements
//! do not see them, because their buckets are not owned.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{
    BucketId, CatalogVersion, GroupId, SqlError, SqlResult, SqlState, TableId, Term,
};
use basalt_session::Interrupt;
use basalt_shard::ShardReplica;
use basalt_shard::transactions::transaction_lost;
use basalt_shard::txn::ledger::{BucketChange, MigrationPart, OwnershipState};
use basalt_storage::Store;

use super::handover::{POLL_INTERVAL, apply_bucket_change, migration_error};
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::memory::wait_for_memory;
use crate::services::rpc::client;
use crate::services::wait;

/// How long a part waits for its predecessor or for a schema change before the source must resend
/// it.
const PART_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the last part waits for a fenced table. Its buckets are frozen meanwhile, and it is
/// outdated anyway if the schema change commits.
const FENCE_TIMEOUT: Duration = Duration::from_millis(30);
/// The interval at which the sources of staged rows are asked whether they still need them.
const INQUIRY_INTERVAL: Duration = Duration::from_millis(500);

/// The definition version under which the source has read each table.
type Versions = BTreeMap<TableId, CatalogVersion>;

/// Stages one part of a migration, and returns once it is committed and applied. Its source is at
/// the schema version `schema`. This is idempotent.
///
/// # Errors
/// `53200` or `53100` if the rows do not fit in memory or on disk, or `55006` if the last part is
/// outdated. After any other error, the part may be sent again.
pub async fn ingest(
    instance: &InstanceHandle,
    schema: CatalogVersion,
    versions: &Versions,
    mut part: MigrationPart,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let term = instance.borrow().replicas.leading_term()?;
    if !part.rows.is_empty() {
        {
            let state = &*instance.borrow();
            state.disk_space.check(&state.env, &state.replicas, &part.rows)?;
        }
        wait_for_memory(instance, Store::memory_for(&part.rows), interrupt).await?;
    }
    let began = instance.borrow().env.now.mono;
    while !instance.borrow().is_ready_for(&part, schema, versions) {
        let waited = instance.borrow().env.now.mono.since(began);
        if part.is_last
            && waited >= FENCE_TIMEOUT
            && instance.borrow().is_changing(schema, versions)
        {
            return Err(table_changed());
        }
        if waited >= PART_TIMEOUT {
            return Err(migration_error("an earlier part or a schema change is pending"));
        }
        basalt_runtime::sometimes!("buckets: a part waits for its turn");
        wait::pause_for(instance, POLL_INTERVAL).await;
    }
    let MigrationPart { from, attempt, part: number, is_last, .. } = part;
    {
        let state = &mut *instance.borrow_mut();
        remove_outdated_rows(
            state.replicas.shard.as_ref().ok_or_else(transaction_lost)?,
            versions,
            &mut part,
        )?;
        let progress = state.replicas.migration_in(term)?.ingest_progress.entry(from).or_default();
        *progress = (attempt, number + 1).max(*progress);
    }
    let buckets: Vec<BucketId> = part.buckets.iter().map(|(bucket, _)| *bucket).collect();
    apply_bucket_change(instance, term, BucketChange::Arrive(part)).await?;
    let state = instance.borrow();
    if is_last && is_giving_up_global_tables(&state.replicas) {
        return Err(migration_error("the destination is leaving the cluster"));
    }
    match buckets
        .iter()
        .all(|bucket| applied_parts(&state.replicas, *bucket, from, attempt) > number)
    {
        true => Ok(()),
        false => Err(migration_error("the attempt was superseded")),
    }
}

/// Removes from `part` the tables that have changed since the source read them. The source copies
/// them again once it has caught up with the change, which it cannot do after the last part.
fn remove_outdated_rows(
    shard: &ShardReplica,
    versions: &Versions,
    part: &mut MigrationPart,
) -> SqlResult<()> {
    for (id, version) in versions {
        if shard.store.table(*id).is_some_and(|table| table.version == *version) {
            continue;
        }
        if part.is_last {
            basalt_runtime::sometimes!("buckets: the last part has a changed table");
            return Err(table_changed());
        }
        basalt_runtime::sometimes!("buckets: rows of a changed table are not staged");
        part.rows.retain(|row| row.table != *id);
        part.cleared.retain(|table| table != id);
    }
    Ok(())
}

/// Returns the error that makes the source give up its attempt, and serve its buckets again.
fn table_changed() -> SqlError {
    SqlError::new(SqlState::ObjectInUse, migration_error("a table has changed").message)
}

/// Takes ownership of `buckets`, which the replica set `from` has sent in the attempt numbered
/// `attempt` and then given up. This is idempotent, and fails if the rows have not all arrived.
pub async fn take_ownership(
    instance: &InstanceHandle,
    buckets: Vec<BucketId>,
    from: GroupId,
    attempt: u64,
) -> SqlResult<()> {
    // A bucket may have been owned and then migrated onward since.
    let is_past = |bucket: &BucketId| {
        let state = instance.borrow();
        let ownership =
            state.replicas.shard.as_ref().and_then(|shard| shard.ledger.ownership(*bucket));
        ownership.is_some_and(|held| !matches!(held.state, OwnershipState::Arriving { .. }))
    };
    if !buckets.iter().all(is_past) {
        let term = instance.borrow().replicas.leading_term()?;
        let own = BucketChange::Own { buckets: buckets.clone(), from, attempt };
        apply_bucket_change(instance, term, own).await?;
    }
    match buckets.iter().all(is_past) {
        true => Ok(()),
        false => Err(migration_error("the rows have not arrived")),
    }
}

/// Asks the sources of staged rows, as part of housekeeping, whether their migrations continue. The
/// destination must not decide that by itself, because it may have the only copy of the rows.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let (now, Ok(term)) = (state.env.now.mono, state.replicas.leading_term()) else { return };
    let Some(migration) = state.replicas.migration_in(term).ok().filter(|of| now >= of.inquire_at)
    else {
        return;
    };
    migration.inquire_at = now + INQUIRY_INTERVAL;
    for (from, attempt) in
        state.replicas.shard.iter().flat_map(|shard| shard.ledger.staged_attempts())
    {
        state.env.spawner.spawn(discard_if_abandoned(instance.clone(), term, from, attempt));
    }
}

async fn discard_if_abandoned(instance: InstanceHandle, term: Term, from: GroupId, attempt: u64) {
    // A replica set is removed only after it has completed all its handovers.
    if !instance.borrow().replicas.is_group_removed(from) {
        let deadline = instance.borrow().env.now.mono + INQUIRY_INTERVAL + PART_TIMEOUT;
        let request = ShardRequest::InquireMigration { attempt };
        let outcome = client::call_shard(&instance, from, request, deadline).await;
        if !matches!(outcome, RpcOutcome::Response(ResponseKind::MigrationAbandoned)) {
            return;
        }
    }
    basalt_runtime::sometimes!("buckets: rows of an abandoned migration are discarded");
    // After a failure, the next inquiry has the same result.
    drop(apply_bucket_change(&instance, term, BucketChange::Discard { from, attempt }).await);
}

/// Returns whether this replica set is dropping or has dropped its copy of the global tables,
/// without which it must not get buckets.
fn is_giving_up_global_tables(replicas: &Replicas) -> bool {
    let global = replicas.shard.as_ref().and_then(|shard| shard.ledger.ownership(BucketId::GLOBAL));
    global.is_some_and(|held| held.state == OwnershipState::Dropped)
        || replicas.outbound_migration().is_some_and(|out| out.progress.destination.is_none())
}

/// Returns how many parts of an attempt of the source `from` have been applied to `bucket`.
fn applied_parts(replicas: &Replicas, bucket: BucketId, from: GroupId, attempt: u64) -> u32 {
    let ownership = replicas.shard.as_ref().and_then(|shard| shard.ledger.ownership(bucket));
    match ownership.filter(|held| held.is_from_attempt(from, attempt)).map(|held| held.state) {
        Some(OwnershipState::Arriving { next, .. }) => next,
        _ => 0,
    }
}

impl State {
    /// Returns whether one of the tables in `versions` is fenced by a schema change that follows
    /// the version `schema`.
    fn is_changing(&self, schema: CatalogVersion, versions: &Versions) -> bool {
        self.replicas.shard.as_ref().is_some_and(|shard| {
            shard.schema >= schema && versions.keys().any(|table| shard.fenced_by(*table).is_some())
        })
    }

    /// Returns whether `part` may be appended now: its predecessor is in the log, and the
    /// definitions of its tables are settled and at least as new as those of its source.
    fn is_ready_for(
        &self,
        part: &MigrationPart,
        schema: CatalogVersion,
        versions: &Versions,
    ) -> bool {
        let (Some(shard), Some(leader)) =
            (&self.replicas.shard, self.replicas.current_leader_state())
        else {
            return false;
        };
        let appended = leader.migration.ingest_progress.get(&part.from);
        let appended =
            appended.filter(|(attempt, _)| *attempt == part.attempt).map(|(_, next)| *next);
        let applied = |(bucket, _): &(BucketId, u32)| {
            applied_parts(&self.replicas, *bucket, part.from, part.attempt)
        };
        let next = appended.max(part.buckets.first().map(applied)).unwrap_or(0);
        next >= part.part
            && shard.may_serve(self.env.now)
            && shard.schema >= schema
            && (part.is_last || !self.cold.is_write_delayed(&self.replicas, part.rows.iter().map(|row| row.table)))
            && !shard.has_pending_schema_change()
            // The staged files would replace those that get the rows.
            && !part.rows.iter().any(|row| shard.store.has_staged_intents_in(row.table))
            && versions.keys().all(|table| shard.fenced_by(*table).is_none())
    }
}
