//! Schema entries on a replica: how a leader plans them, and how every replica applies them.
//!
//! A draft passes through these steps on each replica set that stores one of its tables:
//!
//! ```text
//!   install   create its private tables; give committed tables its new columns and indexes
//!   fence     keep other statements away from the tables that it changes, before it is prepared
//!   sync      once the ring has closed the draft, make the stored tables match the catalog
//! ```
//! Installing changes no committed row and no definition version, so other transactions are not
//! affected. An abort needs no undo log, because the sync removes whatever the catalog does not
//! have. The sync also creates the tables of drafts in which this replica set took no part.
//!
//! A schema entry takes effect when it commits. The leader keeps serving until then, which is safe
//! because locks and fences keep later entries from depending on it, and it proposes only one at a
//! time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::{
    CatalogVersion, LogIndex, SqlError, SqlResult, TableId, Timestamp, TransactionId,
};
use basalt_catalog::ddl::lacking_column;
use basalt_cluster::RingState;
use basalt_consensus::raft::ProposeError;
use basalt_runtime::Now;
use basalt_types::schema::{IndexDef, TableDef, TableRef};
use basalt_types::write_block::WriteBlock;

use super::ShardReplica;
use crate::index_build::IndexBuild;
use crate::schema_change::{FENCED, SchemaChange, ShardDraft, StorageOp};
use crate::txn::ShardEntry;

/// The share of the memory for rows, in percent, up to which an index build runs while no log entry
/// waits for it. The leader is likely to roll back an index that needs more.
const TENTATIVE_PERCENT: u64 = 90;

impl ShardReplica {
    /// Returns the drafts that have state on this replica set.
    pub fn drafts(&self) -> &BTreeMap<TransactionId, ShardDraft> {
        &self.drafts
    }

    /// Returns the replicated state of the draft of the transaction `id`, which the ring entry at
    /// `opened_at` has opened. It is empty at first.
    pub fn draft_state(&self, id: TransactionId, opened_at: LogIndex) -> ShardDraft {
        let (tables, fenced, held) = Default::default();
        self.drafts.get(&id).cloned().unwrap_or(ShardDraft { opened_at, tables, fenced, held })
    }

    /// Returns the transaction whose prepared schema change has fenced `table`, if any.
    pub fn fenced_by(&self, table: TableId) -> Option<TransactionId> {
        let found = self.drafts.iter().find(|(_, draft)| draft.fenced.contains_key(&table));
        found.map(|(id, _)| *id)
    }

    /// Returns the tables whose rows a committing schema change is about to replace.
    pub fn tables_being_replaced(&self) -> impl Iterator<Item = TableId> {
        self.drafts.values().flat_map(ShardDraft::swaps).map(|(table, _)| table)
    }

    /// Returns whether the stored definition of `table` has been extended for a draft.
    pub fn is_claimed(&self, table: TableId) -> bool {
        self.drafts.values().any(|draft| draft.tables.contains(&table))
    }

    /// Returns whether this leader has proposed a schema entry that is not applied yet. Its store
    /// then does not show what the next schema entry must build on.
    pub fn has_pending_schema_change(&self) -> bool {
        self.applied < self.last_schema_entry
    }

    /// Returns the index of the schema entry that this leader has proposed, until it is committed.
    pub fn uncommitted_schema(&self) -> Option<LogIndex> {
        Some(self.last_schema_entry).filter(|index| *index > self.group.committed())
    }

    /// Returns whether any index is being built.
    pub fn is_building_indexes(&self) -> bool {
        !self.index_builds.is_empty()
    }

    /// Returns whether an index of `table` is being built.
    pub fn is_building_index_of(&self, table: TableId) -> bool {
        self.index_builds.iter().any(|build| build.table.id == table)
    }

    /// Returns whether the build of an index of `table` has run out of memory.
    pub fn has_suspended_build_of(&self, table: TableId) -> bool {
        self.index_builds.iter().any(|build| build.table.id == table && build.is_suspended())
    }

    /// Proposes `change`, after which the replica set is at the schema version `version`.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn propose_schema(
        &mut self,
        now: Now,
        version: CatalogVersion,
        change: &SchemaChange,
    ) -> Result<LogIndex, ProposeError> {
        assert!(!self.has_pending_schema_change(), "two schema entries are in flight");
        let entry = ShardEntry::Schema { version, change: change.encode() };
        self.last_schema_entry = self.append(now, entry.encode())?;
        Ok(self.last_schema_entry)
    }

    /// Proposes and applies `writes` to storage that is private to the uncommitted schema changes
    /// of `transaction`, and returns the entry's index. They must all belong to one table.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn fill(
        &mut self,
        now: Now,
        transaction: TransactionId,
        writes: &WriteBlock,
    ) -> Result<LogIndex, ProposeError> {
        let timestamp = self.next_stamp(now, writes.len() as u64);
        let entry = self.compressor.encode_fill(timestamp, transaction, writes);
        // The store keeps the uncompressed block until the entry has committed.
        let index = self.append_with_size(now, entry, writes.size())?;
        self.store_fill(index, timestamp, writes);
        Ok(index)
    }

    /// Returns the private storage that uncommitted transactions may have filled.
    pub fn filled_tables(&self) -> impl Iterator<Item = TableId> {
        self.fills.tables()
    }

    /// Returns the index of the last entry that has filled any of `tables`, which is 0 if there is
    /// none. Returns `None` if that entry precedes the snapshot of this replica.
    pub fn last_fill(&self, tables: &[TableId]) -> Option<LogIndex> {
        self.fills.last(tables)
    }

    /// Applies the `writes` of the fill at `index`.
    pub(super) fn store_fill(
        &mut self,
        index: LogIndex,
        timestamp: Timestamp,
        writes: &WriteBlock,
    ) {
        if let Some(write) = writes.write_at(0) {
            self.fills.add(write.table, index, timestamp, self.applied);
        }
        self.store.fill(index, timestamp, writes);
    }

    /// Returns the next operations that give a stored table the definition `wanted`, or none if it
    /// has it. New indexes are built one at a time, after the columns that they may need.
    pub fn plan_install(&self, wanted: TableRef) -> Vec<StorageOp> {
        let Some(stored) = self.store.table(wanted.id) else {
            return vec![StorageOp::PutTable(wanted)];
        };
        let missing = wanted.indexes.iter().map(|index| index.id).find(|id| !stored.has_index(*id));
        let with_indexes = |added| {
            let mut table = TableDef::clone(&wanted);
            table.indexes.retain(|index| stored.has_index(index.id) || Some(index.id) == added);
            Arc::new(table)
        };
        let put = Some(with_indexes(None)).filter(|table| table != stored).map(StorageOp::PutTable);
        let build =
            missing.map(|index| StorageOp::BuildIndex { table: with_indexes(missing), index });
        put.into_iter().chain(build).collect()
    }

    /// Returns the operations that fence the stored tables among `tables`.
    pub fn plan_fence(&self, tables: &BTreeMap<TableId, TableId>) -> Vec<StorageOp> {
        let stored = tables.keys().filter_map(|id| self.store.table(*id));
        let fence = |table: &TableRef| TableDef { version: FENCED, ..TableDef::clone(table) };
        stored.map(|table| StorageOp::PutTable(fence(table).into())).collect()
    }

    /// Returns the drafts that `ring` has committed or aborted.
    pub fn closed_drafts<'a>(
        &'a self,
        ring: &'a RingState,
    ) -> impl Iterator<Item = (TransactionId, &'a ShardDraft)> {
        let drafts = self.drafts.iter().map(|(id, draft)| (*id, draft));
        drafts.filter(|(id, draft)| {
            ring.applied >= draft.opened_at && !ring.drafts.is_open(*id, draft.opened_at)
        })
    }

    /// Returns the change that makes the stored tables match the catalog in `ring` and finishes the
    /// closed drafts. Returns `None` if there is nothing to do, or if that must wait for the rows
    /// of a closed draft. `has_buckets` tells whether this replica set owns any bucket.
    ///
    /// `changed` lists the tables whose definitions have changed since the last sync was applied.
    /// Only those and the tables of drafts are examined. For `None`, all tables are.
    pub fn plan_sync(
        &self,
        ring: &RingState,
        has_buckets: bool,
        changed: Option<BTreeSet<TableId>>,
    ) -> Option<SchemaChange> {
        let mut finished = BTreeSet::new();
        let mut swaps: BTreeMap<TableId, TableId> = BTreeMap::new();
        for (id, draft) in self.closed_drafts(ring) {
            let mut tables = draft.tables.iter().chain(draft.fenced.keys());
            if self.ledger.transaction(id).is_some()
                || tables.any(|t| self.store.has_intents_in(*t))
            {
                return None;
            }
            let is_committed = ring.drafts.committed.contains_key(&id);
            if is_committed && draft.tables.iter().any(|table| self.is_building_index_of(*table)) {
                // The ring forgets a commit once its participants have reached its version. The
                // draft would then look aborted, and its old rows would get the new definition.
                return None;
            }
            finished.insert(id);
            swaps.extend(draft.swaps().filter(|_| is_committed));
        }
        let version = ring.catalog.schema_version;
        if version < self.schema || version == self.schema && finished.is_empty() {
            return None;
        }
        let live = || self.drafts.iter().filter(|(id, _)| !finished.contains(id)).map(|(_, d)| d);
        let claimed: BTreeSet<&TableId> = live().flat_map(|draft| &draft.tables).collect();
        let fenced: BTreeSet<&TableId> = live().flat_map(|draft| draft.fenced.keys()).collect();
        let mut ops = Vec::new();
        let mut examined = changed.unwrap_or_else(|| {
            let all = ring.catalog.databases.stored_tables().chain(self.store.tables());
            all.map(|table| table.id).collect()
        });
        for draft in self.drafts.values() {
            examined.extend(draft.tables.iter().chain(draft.fenced.keys()));
        }
        let defined = examined.iter().filter_map(|id| ring.catalog.databases.table(*id));
        for table in defined.filter(|table| table.has_storage()) {
            if let Some(storage) = swaps.get(&table.id).copied() {
                ops.push(StorageOp::SwapIn { table: table.clone(), storage });
            } else if fenced.contains(&table.id) {
                continue;
            } else if self.has_outdated_storage(table, ring) {
                ops.extend([StorageOp::DropTable(table.id), StorageOp::PutTable(table.clone())]);
            } else {
                let takes_part = has_buckets && (!table.is_at_home() || self.has_share(table));
                self.plan_table_sync(table, claimed.contains(&table.id), takes_part, &mut ops);
            }
        }
        let is_obsolete = |id: &TableId| {
            ring.catalog.by_id(*id).is_none() && !claimed.contains(id) && !fenced.contains(id)
        };
        // This includes the storage that was swapped in, for which the drop has no effect.
        let obsolete =
            examined.into_iter().filter(|id| self.store.table(*id).is_some()).filter(is_obsolete);
        ops.extend(obsolete.map(StorageOp::DropTable));
        let forget = |transaction| StorageOp::PutDraft { transaction, draft: None };
        ops.extend(finished.iter().copied().map(forget));
        Some(SchemaChange(ops))
    }

    /// Returns whether the columns or indexes of the sharded `table` changed while this replica set
    /// had no share of it. Its staged rows may then have other types or lack index entries. They
    /// can be dropped, because the source of a migration copies a changed table again.
    fn has_outdated_storage(&self, table: &TableRef, ring: &RingState) -> bool {
        let Some(stored) = self.store.table(table.id) else { return false };
        if stored.version == table.version || stored.is_global() {
            return false;
        }
        let is_aborted =
            self.fenced_by(table.id).is_some_and(|id| !ring.drafts.committed.contains_key(&id));
        // An abort removes no index, so a missing one belongs to another change.
        let lacks_index = table.indexes.iter().any(|index| !stored.has_index(index.id));
        (lacks_index || !is_aborted && stored.columns != table.columns)
            && !self.has_share(stored)
            && !self.has_share(table)
    }

    /// Returns whether this replica set owns a bucket of the sharded `table`, frozen or not.
    fn has_share(&self, table: &TableDef) -> bool {
        self.ledger.owned_count(table.buckets()) > 0
            || self.ledger.frozen().iter().any(|bucket| table.buckets().contains(*bucket))
    }

    /// Appends the operations that give the stored table the committed definition `table`.
    /// `is_claimed` tells whether an open draft may have added columns or indexes to it, and
    /// `takes_part` whether the table's schema changes involve this replica set.
    fn plan_table_sync(
        &self,
        table: &TableRef,
        is_claimed: bool,
        takes_part: bool,
        ops: &mut Vec<StorageOp>,
    ) {
        // The definition cancels the index build of an aborted draft.
        let is_same = |stored: &TableRef| stored == table && !self.is_building_index_of(table.id);
        match self.store.table(table.id) {
            Some(stored) if stored.version == table.version && (is_claimed || is_same(stored)) => {
                return;
            }
            // This replica set took no part in the change, so it has none of the table's rows. It
            // may still have rows of a failed migration, which the new definition might not fit.
            Some(stored)
                if ![table.version, FENCED].contains(&stored.version)
                    && (!takes_part || self.store.table_keys(table.id) == 0) =>
            {
                ops.push(StorageOp::DropTable(table.id));
            }
            _ => {}
        }
        ops.push(StorageOp::PutTable(table.clone()));
    }

    /// Returns the definition that a committed table must be stored under, so that it can also hold
    /// the rows and indexes of its uncommitted definition `draft`.
    ///
    /// # Errors
    /// [`SqlError::table_changed`] if this replica does not have the definition `committed`.
    pub fn extended_definition(
        &self,
        committed: &TableDef,
        draft: &TableDef,
    ) -> SqlResult<TableRef> {
        if self.store.table(committed.id).is_none_or(|stored| stored.version != committed.version) {
            return Err(SqlError::table_changed());
        }
        let mut table = TableDef { columns: draft.columns.clone(), ..committed.clone() };
        // The committed indexes still read the columns and expressions that the draft has dropped.
        for (column, old) in table.columns.iter_mut().zip(&committed.columns) {
            if column.is_dropped || column.hidden && column.generated.is_none() {
                column.clone_from(old);
            }
        }
        let added = draft.indexes.iter().filter(|index| !committed.has_index(index.id));
        table.indexes.extend(added.map(|index| IndexDef {
            // Other transactions write while an invalid index is built, and must not lock its keys
            // yet.
            unique: index.unique && !index.is_invalid,
            // The committed rows lack the expression until the draft commits. The store then sees
            // the index become valid, and closes the table to older snapshots.
            is_invalid: index.is_invalid || lacking_column(committed, draft, index).is_some(),
            ..index.clone()
        }));
        Ok(Arc::new(table))
    }

    /// Returns whether the committed schema entry `data` needs an index that this replica is still
    /// building. The leader proposed it after its own build had ended.
    pub(super) fn waits_for_index_build(&mut self, data: &bytes::Bytes) -> bool {
        if !self.is_building_indexes() {
            return false;
        }
        let (_, SchemaChange(ops)) = decode_schema_entry(data);
        for build in &mut self.index_builds {
            build.is_awaited = build.is_canceled_by(&ops) == Some(false);
            self.is_out_of_memory |= build.is_awaited && build.is_suspended();
        }
        self.index_builds.iter().any(|build| build.is_awaited)
    }

    /// Applies the committed schema entry `data`. Returns `false` if it only takes a checkpoint.
    pub(super) fn apply_schema(&mut self, data: &bytes::Bytes) -> bool {
        let (version, SchemaChange(ops)) = decode_schema_entry(data);
        let is_change = !matches!(ops.last(), Some(StorageOp::Checkpoint { .. }));
        assert!(
            version >= self.schema,
            "schema version decreases from {} to {version}",
            self.schema
        );
        self.schema = version;
        for build in self.index_builds.extract_if(.., |build| build.is_canceled_by(&ops).is_some())
        {
            basalt_runtime::sometimes!("index: a build is canceled");
            self.store.abandon_index(build.table.id);
        }
        for op in ops {
            if self.omits_cold_table(&op) {
                continue;
            }
            match op {
                StorageOp::PutTable(table) => self.store.create_table(table),
                StorageOp::DropTable(id) => self.store.drop_table(id),
                StorageOp::SwapIn { table, storage } => {
                    assert!(self.store.table(storage).is_some(), "storage {storage} is missing");
                    self.store.replace_table(table, storage);
                }
                StorageOp::BuildIndex { table, index } => {
                    self.index_builds.extend(IndexBuild::begin(&mut self.store, &table, index));
                }
                StorageOp::PutDraft { transaction, draft: Some(draft) } => {
                    self.drafts.insert(transaction, draft);
                }
                StorageOp::PutDraft { transaction, draft: None } => {
                    for table in
                        self.drafts.remove(&transaction).into_iter().flat_map(|draft| draft.tables)
                    {
                        if let Some(since) = self.fills.remove(table) {
                            self.store.renew_generation(table);
                            self.log_filled_partition(table, since);
                        }
                    }
                    // A draft that was never prepared leaves the rows that it has staged.
                    self.feed.take_undecided(transaction);
                    self.checkpoints.remove(transaction);
                }
                StorageOp::Checkpoint { transaction, table } => {
                    // The replica that has proposed the entry may have applied later writes.
                    let is_ahead = self.speculated > self.applied;
                    let newest = if is_ahead { self.clock.last() } else { self.applied_at };
                    self.checkpoints.add(&mut self.store, (transaction, table), newest);
                }
            }
        }
        self.build_indexes(self.index_rows);
        is_change
    }

    /// Advances the index builds by about `rows` rows in total.
    pub(super) fn build_indexes(&mut self, rows: usize) {
        let share = (rows / self.index_builds.len().max(1)).max(1);
        let has_no_room = self.is_building_indexes()
            && self.leader_term.is_none()
            && basalt_runtime::buggify!("shard: a follower has no memory for an index");
        let bytes_max = if has_no_room { 0 } else { self.row_bytes_max };
        let tentative_max = self.index_bytes_max.min(bytes_max / 100 * TENTATIVE_PERCENT);
        self.index_builds.retain_mut(|build| {
            let bytes_max = if build.is_awaited { bytes_max } else { tentative_max };
            !build.advance(&mut self.store, share, bytes_max)
        });
    }
}

/// Decodes a committed schema entry. Panics if it is malformed, because it cannot be skipped.
fn decode_schema_entry(data: &bytes::Bytes) -> (CatalogVersion, SchemaChange) {
    let Ok(ShardEntry::Schema { version, change }) = ShardEntry::decode(data.clone()) else {
        panic!("log entry is not a valid schema entry");
    };
    (version, SchemaChange::decode(change).expect("the schema entry is valid"))
}
