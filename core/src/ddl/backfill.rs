//! Table rewrites and constraint validation for schema changes. A replica set's leader does this
//! work before it appends the schema change to its log.
//!
//! ```text
//!   governor ──push──► leader   1. block writers of the table
//!                               2. scan, validate and write rows to a copy, one batch per turn
//!                               3. append the schema change; every replica swaps in the copy
//!                               4. unblock writers, which now see the new definition
//! ```
//!
//! If the change redistributes rows, each leader also scans the other replica sets, keeps the rows
//! that it will own, and leaves the old table untouched. The catalog's DDL state machine describes
//! the phases before and after.
//!
//! Rewritten rows are replicated through the log like any other rows, so expressions need not be
//! deterministic across replicas. The copy is invisible until the change takes effect. After a
//! failover, the governor pushes the change to the new leader, which empties the copy and starts
//! over. A row that fails validation aborts the change without visible effects.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{GroupId, SqlError, SqlResult, TableId, Term, Timestamp};
use basalt_catalog::ddl::{BackfillSpec, SchemaChange};
use basalt_exec::table_rewrite::{FkValidator, SequenceColumn, TableRewrite};
use basalt_exec::{KeyRange, ScanPosition, ScanSource};
use basalt_expr::Expr;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::reader::BucketCoverage;
use basalt_shard::{TURN_ROWS, sequences};
use basalt_storage::Store;
use basalt_storage::inline_key::KeyRef;
use basalt_types::RowWrite;
use basalt_types::schema::ForeignKeyDef;

use crate::rpc::client;
use crate::rpc::message::{Lookup, LookupKind, LookupResult, ResponseKind, ShardRequest};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::{InstanceHandle, State};
use crate::txn::coordinator;
use crate::txn::large_commit::{LargeCommit, LargeCommitOutcome};
use crate::wait;

/// The interval for polling whether any distributed transaction is still prepared.
const PREPARED_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long a schema change keeps its table locked while waiting for prepared transactions to end.
const PREPARED_TIMEOUT: Duration = Duration::from_secs(1);

/// Spawns the task that backfills rows for the schema change `change` and then appends the change
/// to the log. Does nothing if that task was already started or this instance is not its replica
/// set's leader.
pub fn begin(instance: &InstanceHandle, state: &mut State, change: SchemaChange) {
    let Ok(term) = state.leading_term() else { return };
    let Some(leader) = state.leader_state_in(term) else { return };
    if leader.backfill_version.replace(change.version) != Some(change.version) {
        state.spawner.spawn(run_backfill(instance.clone(), term, change));
    }
}

async fn run_backfill(instance: InstanceHandle, term: Term, change: SchemaChange) {
    let interrupt = Interrupt::default();
    let result = try_backfill(&instance, term, &change, &interrupt).await;
    let state = &mut *instance.borrow_mut();
    // The next leader starts over and reaches its own result.
    let Some(leader) = state.leader_state_in(term) else { return };
    leader.backfill_version.take_if(|version| *version == change.version);
    if let (Err(LargeCommitOutcome::Failed(error)), Some(shard)) = (result, &mut state.shard) {
        basalt_runtime::sometimes!("schema: existing rows violate the change");
        shard.rejected_schema = Some((change.version, error));
    }
}

async fn try_backfill(
    instance: &InstanceHandle,
    term: Term,
    change: &SchemaChange,
    interrupt: &Interrupt,
) -> Result<(), LargeCommitOutcome> {
    let Some(rows) = change.op.backfill() else { return Ok(()) };
    if rows.redistributes {
        basalt_runtime::sometimes!("schema: rows are gathered from all replica sets");
    }
    // Lock the referenced tables too, so that a parent row cannot be deleted after it has been
    // checked.
    let keys = rows.table.constraints.foreign_keys.iter();
    let parents = keys.filter(|key| rows.foreign_keys.contains(&key.id)).map(|key| key.references);
    let tables: BTreeSet<TableId> = parents.chain([rows.table.id]).collect();
    wait_for_buckets(instance).await?;
    // A later term runs its own backfill.
    if instance.borrow().leading_term() != Ok(term) {
        return Err(LargeCommitOutcome::LeadershipLost);
    }
    let lock = LargeCommit::begin(instance, tables, interrupt).await?;
    if let Some(copy) = rows.copy {
        clear_copy(instance, copy, &lock).await?;
    }
    let mut rewrite = instance.borrow().rewrite(rows).map_err(LargeCommitOutcome::Failed)?;
    // Include rows of incoming buckets, because they may be served here later. Redistribution skips
    // them, because it reads them from their current owner.
    let coverage = if rows.redistributes { BucketCoverage::Owned } else { BucketCoverage::Stored };
    // Count before the scan, because the scan may already have passed a bucket that is acquired
    // later.
    let (local_buckets, total_buckets) = instance.borrow().owned_bucket_count();
    let mut position = ScanPosition::default();
    while !position.done {
        lock.next_turn().await?;
        let state = &mut *instance.borrow_mut();
        let belongs_here = |bucket| !rows.redistributes || state.owns(bucket);
        let writes = state.with_latest_rows(None, coverage, |context| {
            rewrite.next(&mut position, TURN_ROWS, context, &belongs_here)
        });
        let writes = writes.map_err(LargeCommitOutcome::Failed)?;
        if !rows.redistributes && rewrite.redistributes && !state.owns_all_buckets() {
            // The change was planned for a single replica set, but buckets have moved away since.
            return Err(LargeCommitOutcome::Failed(SqlError::bucket_not_owned()));
        }
        state.write_backfill_rows(&writes)?;
    }
    if rows.redistributes {
        let remote_buckets = pull_remote_rows(instance, rows, &mut rewrite, &lock).await?;
        // A migrating bucket is served by no replica set, so its rows were missed.
        if local_buckets + remote_buckets != total_buckets {
            return Err(LargeCommitOutcome::LeadershipLost);
        }
    }
    let checks = instance.borrow().key_checks(rows).map_err(LargeCommitOutcome::Failed)?;
    for check in checks {
        let mut position = ScanPosition::default();
        while !position.done {
            lock.next_turn().await?;
            let checked = instance.borrow().with_latest_rows(None, coverage, |context| {
                check.next(&mut position, TURN_ROWS, context)
            });
            checked.map_err(LargeCommitOutcome::Failed)?;
        }
    }
    lock.next_turn().await?;
    // Wait for prepared transactions, because giving up means redoing the backfill. The wait is
    // bounded, because they may depend on an unreachable replica set.
    let deadline = instance.borrow().now.mono + PREPARED_TIMEOUT;
    while instance.borrow().shard.as_ref().is_some_and(|shard| shard.ledger.has_prepared()) {
        if instance.borrow().now.mono >= deadline {
            return Err(LargeCommitOutcome::LeadershipLost);
        }
        instance.borrow_mut().pause_preparing();
        wait::pause_for(instance, PREPARED_POLL_INTERVAL).await;
        lock.next_turn().await?;
    }
    let appended = {
        let state = &mut *instance.borrow_mut();
        let sequence_writes =
            state.sequence_writes(&rewrite).map_err(LargeCommitOutcome::Failed)?;
        if !state.owns_all_of(&sequence_writes) {
            let request = "filling a column from a sequence across several replica sets";
            return Err(LargeCommitOutcome::Failed(SqlError::unsupported(request)));
        }
        state.write_backfill_rows(&sequence_writes)?;
        let Some(shard) = &mut state.shard else { return Err(LargeCommitOutcome::LeadershipLost) };
        let index = shard
            .propose_schema(change.version, change)
            .map_err(|_| LargeCommitOutcome::LeadershipLost)?;
        shard.wait_committed(&state.spawner, index)
    };
    appended.await;
    // Keep the tables locked until the new definition has been applied.
    while instance
        .borrow()
        .shard
        .as_ref()
        .is_some_and(|s| s.schema < change.version && s.leader_term() == Some(term))
    {
        wait::pause(instance).await;
    }
    Ok(())
}

/// Copies from the other replica sets the rows that belong to this one under a table's new
/// distribution key. Returns the number of remote buckets that were scanned completely. The rows
/// are not modified and no bucket moves away during the scan.
async fn pull_remote_rows(
    shared: &InstanceHandle,
    rows: &BackfillSpec,
    rewrite: &mut TableRewrite,
    lock: &LargeCommit<'_>,
) -> Result<usize, LargeCommitOutcome> {
    let (others, transaction) = {
        let state = &mut *shared.borrow_mut();
        let own = state.shard.as_ref().map(|shard| shard.group.id());
        let mut others = state.bucket_map.groups().clone();
        others.retain(|group| Some(*group) != own);
        let instance = state.instance_id();
        let id = state.transactions.begin(instance);
        (others, Transaction::begin(id, state.now.wall.since_2000()))
    };
    let gathered = pull_from_groups(shared, &others, &transaction, rows, rewrite, lock).await;
    coordinator::roll_back(shared, &transaction);
    shared.borrow_mut().transactions.ended(transaction.id());
    gathered
}

async fn pull_from_groups(
    instance: &InstanceHandle,
    others: &BTreeSet<GroupId>,
    transaction: &Transaction,
    rows: &BackfillSpec,
    rewrite: &mut TableRewrite,
    lock: &LargeCommit<'_>,
) -> Result<usize, LargeCommitOutcome> {
    let version = rewrite.old_version();
    let mut buckets = 0;
    for group in others {
        let mut after = None;
        loop {
            let is_first_page = after.is_none();
            let range = LookupKind::Range {
                source: ScanSource::AllBuckets,
                range: KeyRange::default(),
                filter: None,
                after,
                first_rows: None,
            };
            let lookups = vec![Lookup { table: rows.table.id, version, kind: range }];
            let found = remote_lookup(instance, *group, transaction, lookups)
                .await
                .ok_or(LargeCommitOutcome::LeadershipLost)?;
            lock.next_turn().await?;
            let state = &mut *instance.borrow_mut();
            let belongs_here = |bucket| state.owns(bucket);
            let writes = state.with_latest_rows(None, BucketCoverage::Owned, |context| {
                rewrite.write(found.rows, context, &belongs_here)
            });
            let writes = writes.map_err(LargeCommitOutcome::Failed)?;
            state.write_backfill_rows(&writes)?;
            // Count only the buckets owned at the first page, because the scan may already have
            // passed a bucket that arrived later.
            if is_first_page {
                buckets += usize::from(found.buckets);
            }
            if found.done {
                break;
            }
            after = found.after;
        }
    }
    Ok(buckets)
}

/// Sends `lookups` to the leader of `group` as a read of `transaction`, and returns the result of
/// the last one. Returns `None` on any failure, after which the caller must restart the backfill.
async fn remote_lookup(
    instance: &InstanceHandle,
    group: GroupId,
    transaction: &Transaction,
    lookups: Vec<Lookup>,
) -> Option<LookupResult> {
    let deadline = {
        let state = instance.borrow();
        state.now.mono + state.config.times.leader_wait_timeout
    };
    transaction.record_request(group);
    let (progress, columns) = (transaction.progress(group), Default::default());
    let request = ShardRequest::Read { transaction: progress, columns, lookups };
    match client::call_shard(instance, group, request, deadline).await {
        RpcOutcome::Response(ResponseKind::LookupResults(mut found)) => {
            transaction.record_response(group);
            found.pop()
        }
        _ => None,
    }
}

/// Waits until no outbound bucket migration is in progress and all earlier log entries, including
/// bucket arrivals, are applied. Migrations are then blocked until the schema change ends, because
/// migrated rows would reach only the old table.
async fn wait_for_buckets(instance: &InstanceHandle) -> Result<(), LargeCommitOutcome> {
    let start_index = instance.borrow().shard.as_ref().map(|shard| shard.group.last_index());
    loop {
        {
            let state = instance.borrow();
            // A replica set without buckets receives the change only after it has been committed.
            let participates = state.is_shard_leader() && state.has_buckets();
            let shard = state
                .shard
                .as_ref()
                .filter(|_| participates)
                .ok_or(LargeCommitOutcome::LeadershipLost)?;
            if !state.is_migrating_buckets() && Some(shard.applied) >= start_index {
                return Ok(());
            }
        }
        basalt_runtime::sometimes!("schema: backfill waits for an outbound migration");
        wait::pause(instance).await;
    }
}

/// Deletes the rows that a previous leader's interrupted backfill left in the table `copy`, one
/// batch per turn. `lock` is the backfill's table lock. Fails if leadership is lost.
async fn clear_copy(
    instance: &InstanceHandle,
    copy: TableId,
    lock: &LargeCommit<'_>,
) -> Result<(), LargeCommitOutcome> {
    loop {
        lock.next_turn().await?;
        let state = &mut *instance.borrow_mut();
        let Some(shard) = &state.shard else { return Err(LargeCommitOutcome::LeadershipLost) };
        let existing = shard.store.scan_buckets(copy, basalt_storage::ALL_KEYS, Timestamp::MAX);
        let rows = existing.filter(|(_, _, seen)| seen.row.is_some()).take(TURN_ROWS);
        let delete = |(bucket, key, _): (_, KeyRef<'_>, _)| RowWrite {
            table: copy,
            bucket,
            key: key.to_vec().into(),
            row: None,
        };
        let deletes: Vec<RowWrite> = rows.map(delete).collect();
        if deletes.is_empty() {
            return Ok(());
        }
        basalt_runtime::sometimes!("schema: partial copy from a previous leader discarded");
        state.write_backfill_rows(&deletes)?;
    }
}

impl State {
    fn rewrite(&self, change: &BackfillSpec) -> SqlResult<TableRewrite> {
        let table = |id: TableId| {
            let known = self.shard.as_ref().and_then(|shard| shard.store.table(id)).cloned();
            known.ok_or_else(|| SqlError::internal(format!("table {id} to rewrite does not exist")))
        };
        let columns = change.columns.iter().map(|column| Expr::from_bytes(column.clone()));
        let columns = columns.collect::<Result<Vec<Expr>, _>>();
        let columns = columns.map_err(|error| SqlError::internal(error.to_string()))?;
        let into = match change.copy {
            Some(copy) => table(copy)?,
            None => change.table.clone(),
        };
        let mut rewrite = TableRewrite::new(table(change.table.id)?, into, columns)?;
        for (column, sequence) in &change.sequences {
            let sequence = table(*sequence)?;
            let begin = sequence.sequence().map(|def| def.initial_value());
            let state =
                begin.ok_or_else(|| SqlError::internal("column is filled from a non-sequence"))?;
            rewrite.sequence_columns.push(SequenceColumn {
                column: usize::from(*column),
                sequence,
                state,
            });
        }
        Ok(rewrite)
    }

    /// Returns the checks for the foreign keys that `change` adds.
    fn key_checks(&self, change: &BackfillSpec) -> SqlResult<Vec<FkValidator>> {
        let table = |id: TableId| {
            let id = change.copy.filter(|_| id == change.table.id).unwrap_or(id);
            let known = self.shard.as_ref().and_then(|shard| shard.store.table(id)).cloned();
            known
                .ok_or_else(|| SqlError::internal(format!("table {id} to validate does not exist")))
        };
        let keys = change.table.constraints.foreign_keys.iter();
        let keys = keys.filter(|key| change.foreign_keys.contains(&key.id));
        let check = |key: &ForeignKeyDef| {
            let stored = table(change.table.id)?;
            let child = if change.copy.is_some() { stored.clone() } else { change.table.clone() };
            Ok(FkValidator::new(stored, child, table(key.references)?, key.clone()))
        };
        keys.map(check).collect()
    }

    /// Returns the writes that persist the sequences that the rewrite used to fill new columns.
    fn sequence_writes(&self, rewrite: &TableRewrite) -> SqlResult<Vec<RowWrite>> {
        let Some(ring) = &self.ring else { return Ok(Vec::new()) };
        let called = rewrite.sequence_columns.iter().filter(|numbered| numbered.state.is_called);
        let write = |numbered: &SequenceColumn| {
            let buckets = ring.state.bucket_count(&numbered.sequence);
            sequences::write_of(&numbered.sequence, numbered.state, buckets)
        };
        called.map(write).collect()
    }

    /// Appends and applies backfill writes. They stay invisible until the schema change takes
    /// effect.
    fn write_backfill_rows(&mut self, writes: &[RowWrite]) -> Result<(), LargeCommitOutcome> {
        if writes.is_empty() {
            return Ok(());
        }
        self.admit(Store::memory_for(writes)).map_err(LargeCommitOutcome::Failed)?;
        let now = self.now;
        let Some(shard) = &mut self.shard else { return Err(LargeCommitOutcome::LeadershipLost) };
        shard.write(now, writes).map(drop).map_err(|_| LargeCommitOutcome::LeadershipLost)
    }
}
