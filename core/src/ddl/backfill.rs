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

use basalt_base::{GroupId, SqlError, SqlResult, TableId, Timestamp};
use basalt_catalog::ddl::{RowChange, SchemaChange};
use basalt_exec::table_rewrite::{KeyCheck, Numbered, Rewrite};
use basalt_exec::{KeyRange, ScanPosition, ScanSource};
use basalt_expr::Expr;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::reader::Coverage;
use basalt_shard::{TURN_ROWS, sequences};
use basalt_storage::Store;
use basalt_storage::key::KeyRef;
use basalt_types::RowWrite;
use basalt_types::schema::ForeignKeyDef;

use crate::rpc::client;
use crate::rpc::message::{Found, Lookup, LookupKind, PartRequest, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};
use crate::txn::coordinator;
use crate::txn::large_commit::{LargeCommit, LargeEnd};
use crate::wait;

/// The interval for polling whether any distributed transaction is still prepared.
const PREPARED_PAUSE: Duration = Duration::from_millis(1);
/// How long a schema change keeps its table locked while waiting for prepared transactions to end.
const PREPARED_PATIENCE: Duration = Duration::from_secs(1);

/// Starts the backfill for `change` unless it is already running. The task appends the change to
/// the log when it is done.
pub fn begin(me: &Shared, state: &mut State, change: SchemaChange) {
    if state.changing_rows == Some(change.version) {
        return;
    }
    state.changing_rows = Some(change.version);
    state.spawner.spawn(carry_out(me.clone(), change));
}

async fn carry_out(me: Shared, change: SchemaChange) {
    let interrupt = Interrupt::default();
    let ended = try_carry_out(&me, &change, &interrupt).await;
    let state = &mut *me.borrow_mut();
    if let (Err(LargeEnd::Failed(error)), Some(shard)) = (ended, &mut state.shard) {
        basalt_runtime::sometimes!("schema: existing rows violate the change");
        shard.refused = Some((change.version, error));
    }
    state.changing_rows.take_if(|version| *version == change.version);
}

async fn try_carry_out(
    me: &Shared,
    change: &SchemaChange,
    interrupt: &Interrupt,
) -> Result<(), LargeEnd> {
    let Some(rows) = change.op.row_change() else { return Ok(()) };
    if rows.gathers {
        basalt_runtime::sometimes!("schema: rows are gathered from all replica sets");
    }
    // Lock the referenced tables too, so that a parent row cannot be deleted after it has been
    // checked.
    let keys = rows.table.constraints.foreign_keys.iter();
    let parents = keys.filter(|key| rows.foreign_keys.contains(&key.id)).map(|key| key.references);
    let tables: BTreeSet<TableId> = parents.chain([rows.table.id]).collect();
    wait_for_buckets(me).await?;
    let lock = LargeCommit::begin(me, tables, interrupt).await?;
    if let Some(copy) = rows.copy {
        empty(me, copy, &lock).await?;
    }
    let mut rewrite = me.borrow().rewrite(rows).map_err(LargeEnd::Failed)?;
    // Include rows of incoming buckets, because they may be served here later. Redistribution skips
    // them, because it reads them from their current owner.
    let coverage = if rows.gathers { Coverage::Owned } else { Coverage::Stored };
    // Count before the scan, because the scan may already have passed a bucket that is acquired
    // later.
    let (here, all) = me.borrow().buckets_served();
    let mut position = ScanPosition::default();
    while !position.done {
        lock.next_turn().await?;
        let state = &mut *me.borrow_mut();
        let belongs_here = |bucket| !rows.gathers || state.owns(bucket);
        let writes = state.with_rows(None, coverage, |context| {
            rewrite.next(&mut position, TURN_ROWS, context, &belongs_here)
        });
        let writes = writes.map_err(LargeEnd::Failed)?;
        if !rows.gathers && rewrite.redistributes && !state.owns_all_buckets() {
            // The change was planned for a single replica set, but buckets have moved away since.
            return Err(LargeEnd::Failed(SqlError::rows_elsewhere()));
        }
        state.write_rows(&writes)?;
    }
    if rows.gathers {
        let elsewhere = gather(me, rows, &mut rewrite, &lock).await?;
        // A migrating bucket is served by no replica set, so its rows were missed.
        if here + elsewhere != all {
            return Err(LargeEnd::Lost);
        }
    }
    let checks = me.borrow().key_checks(rows).map_err(LargeEnd::Failed)?;
    for check in checks {
        let mut position = ScanPosition::default();
        while !position.done {
            lock.next_turn().await?;
            let checked = me
                .borrow()
                .with_rows(None, coverage, |context| check.next(&mut position, TURN_ROWS, context));
            checked.map_err(LargeEnd::Failed)?;
        }
    }
    lock.next_turn().await?;
    // Wait for prepared transactions, because giving up means redoing the backfill. The wait is
    // bounded, because they may depend on an unreachable replica set.
    let late = me.borrow().now.mono + PREPARED_PATIENCE;
    while me.borrow().shard.as_ref().is_some_and(|shard| shard.ledger.has_prepared()) {
        if me.borrow().now.mono >= late {
            return Err(LargeEnd::Lost);
        }
        me.borrow_mut().pause_preparing();
        wait::pause_for(me, PREPARED_PAUSE).await;
        lock.next_turn().await?;
    }
    let appended = {
        let state = &mut *me.borrow_mut();
        let counted = state.counted(&rewrite).map_err(LargeEnd::Failed)?;
        if !state.owns_all_of(&counted) {
            let what = "filling a column from a sequence across several replica sets";
            return Err(LargeEnd::Failed(SqlError::unsupported(what)));
        }
        state.write_rows(&counted)?;
        let Some(shard) = &mut state.shard else { return Err(LargeEnd::Lost) };
        let index = shard.propose_schema(change.version, change).map_err(|_| LargeEnd::Lost)?;
        shard.wait_committed(&state.spawner, index)
    };
    appended.await;
    // Keep the tables locked until the new definition has been applied.
    while me
        .borrow()
        .shard
        .as_ref()
        .is_some_and(|s| s.schema < change.version && s.leading().is_some())
    {
        wait::pause(me).await;
    }
    Ok(())
}

/// Scans the other replica sets and writes the rows that belong to this one under the new
/// distribution. Returns the number of remote buckets that were scanned completely. The rows are
/// not modified and no bucket moves away during the scan.
async fn gather(
    me: &Shared,
    rows: &RowChange,
    rewrite: &mut Rewrite,
    lock: &LargeCommit<'_>,
) -> Result<usize, LargeEnd> {
    let (others, transaction) = {
        let state = &mut *me.borrow_mut();
        let own = state.shard.as_ref().map(|shard| shard.group.id());
        let mut others = state.routes.groups().clone();
        others.retain(|group| Some(*group) != own);
        let instance = state.me();
        let id = state.transactions.begin(instance);
        (others, Transaction::begin(id, state.now.wall.since_2000()))
    };
    let gathered = gather_from(me, (&others, &transaction), rows, rewrite, lock).await;
    coordinator::roll_back(me, &transaction);
    me.borrow_mut().transactions.ended(transaction.id());
    gathered
}

async fn gather_from(
    me: &Shared,
    (others, transaction): (&BTreeSet<GroupId>, &Transaction),
    rows: &RowChange,
    rewrite: &mut Rewrite,
    lock: &LargeCommit<'_>,
) -> Result<usize, LargeEnd> {
    let version = rewrite.version_before();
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
            };
            let lookups = vec![Lookup { table: rows.table.id, version, what: range }];
            let found = read(me, *group, transaction, lookups).await.ok_or(LargeEnd::Lost)?;
            lock.next_turn().await?;
            let state = &mut *me.borrow_mut();
            let belongs_here = |bucket| state.owns(bucket);
            let writes = state.with_rows(None, Coverage::Owned, |context| {
                rewrite.write(found.rows, context, &belongs_here)
            });
            let writes = writes.map_err(LargeEnd::Failed)?;
            state.write_rows(&writes)?;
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

/// Sends one lookup to the leader of `group`. Returns `None` on any failure, after which the caller
/// must restart the backfill.
async fn read(
    me: &Shared,
    group: GroupId,
    transaction: &Transaction,
    lookups: Vec<Lookup>,
) -> Option<Found> {
    let deadline = {
        let state = me.borrow();
        state.now.mono + state.config.times.statement_patience
    };
    transaction.ask(group);
    let what = PartRequest::Read { transaction: transaction.progress(group), lookups };
    match client::ask_part(me, group, what, deadline).await {
        Answer::Response(ResponseKind::Found(mut found)) => {
            transaction.look(group);
            found.pop()
        }
        _ => None,
    }
}

/// Waits until no outbound bucket migration is in progress and all earlier log entries, including
/// bucket arrivals, are applied. Migrations are then blocked until the schema change ends, because
/// migrated rows would reach only the old table.
async fn wait_for_buckets(me: &Shared) -> Result<(), LargeEnd> {
    let begun = me.borrow().shard.as_ref().map(|shard| shard.group.last_index());
    loop {
        {
            let state = me.borrow();
            // A replica set without buckets receives the change only after it has been committed.
            let concerned = state.leads_rows() && state.has_buckets();
            let shard = state.shard.as_ref().filter(|_| concerned).ok_or(LargeEnd::Lost)?;
            if !state.moves_buckets() && Some(shard.applied) >= begun {
                return Ok(());
            }
        }
        basalt_runtime::sometimes!("schema: backfill waits for an outbound migration");
        wait::pause(me).await;
    }
}

/// Deletes the rows that a previous leader's interrupted backfill left in the table `copy`.
async fn empty(me: &Shared, copy: TableId, lock: &LargeCommit<'_>) -> Result<(), LargeEnd> {
    loop {
        lock.next_turn().await?;
        let state = &mut *me.borrow_mut();
        let Some(shard) = &state.shard else { return Err(LargeEnd::Lost) };
        let there = shard.store.scan_buckets(copy, basalt_storage::ALL_KEYS, Timestamp::MAX);
        let rows = there.filter(|(_, _, seen)| seen.row.is_some()).take(TURN_ROWS);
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
        state.write_rows(&deletes)?;
    }
}

impl State {
    fn rewrite(&self, change: &RowChange) -> SqlResult<Rewrite> {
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
        let mut rewrite = Rewrite::new(table(change.table.id)?, into, columns)?;
        for (column, sequence) in &change.sequences {
            let sequence = table(*sequence)?;
            let begin = sequence.sequence().map(|def| def.begin());
            let at =
                begin.ok_or_else(|| SqlError::internal("column is filled from a non-sequence"))?;
            rewrite.numbered.push(Numbered { column: usize::from(*column), sequence, at });
        }
        Ok(rewrite)
    }

    /// Returns the checks for the foreign keys that `change` adds.
    fn key_checks(&self, change: &RowChange) -> SqlResult<Vec<KeyCheck>> {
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
            Ok(KeyCheck::new((stored, child), table(key.references)?, key.clone()))
        };
        keys.map(check).collect()
    }

    /// Returns the writes that persist the sequences that the rewrite used to fill new columns.
    fn counted(&self, rewrite: &Rewrite) -> SqlResult<Vec<RowWrite>> {
        let Some(ring) = &self.ring else { return Ok(Vec::new()) };
        let called = rewrite.numbered.iter().filter(|numbered| numbered.at.is_called);
        let write = |numbered: &Numbered| {
            let buckets = ring.state.bucket_count(&numbered.sequence);
            sequences::write_of(&numbered.sequence, numbered.at, buckets)
        };
        called.map(write).collect()
    }

    /// Appends and applies backfill writes. They stay invisible until the schema change takes
    /// effect.
    fn write_rows(&mut self, writes: &[RowWrite]) -> Result<(), LargeEnd> {
        if writes.is_empty() {
            return Ok(());
        }
        self.admit(Store::memory_for(writes)).map_err(LargeEnd::Failed)?;
        let now = self.now;
        let Some(shard) = &mut self.shard else { return Err(LargeEnd::Lost) };
        shard.write(now, writes).map(drop).map_err(|_| LargeEnd::Lost)
    }
}
