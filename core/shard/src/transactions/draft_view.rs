//! A transaction's view of the tables that its uncommitted DDL has changed, and its table locks.
//!
//! The coordinator plans against the draft's catalog, so its requests name definitions that the
//! store does not have. The view maps each of them to the stored table that holds its rows. The
//! transaction's write buffer uses the same definitions.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{SqlResult, TableId, TransactionId, TransactionProgress};
use basalt_catalog::replication::is_decodable;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::TableRef;

use super::{OpenTransaction, REDEFINED_ROWS_MAX, ReadValidity, Transactions, transaction_lost};
use crate::ShardReplica;
use crate::table_capture::TableCapture;

impl Transactions {
    /// Returns the definition under which the transaction `id` uses `table`, if its draft has
    /// changed the table. The definition's ID is that of the stored table.
    pub fn draft_definition(&self, id: TransactionId, table: TableId) -> Option<&TableRef> {
        self.open.get(&id)?.draft.definitions.get(&table)
    }

    /// Returns whether the uncommitted DDL of the transaction `id` keeps all others from writing
    /// and locking the rows of the stored `table`, so that its own writes need no row locks.
    pub fn is_sole_writer(&self, id: TransactionId, table: TableId) -> bool {
        self.open.get(&id).is_some_and(|open| open.is_sole_writer(&self.table_locks, id, table))
    }

    /// Keeps buckets from leaving this replica set until the transaction `id` ends. Its snapshot
    /// follows new commits again, because it must see the rows that its schema changes write.
    pub fn pin_buckets_for_draft(&mut self, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id) {
            (open.draft.pins_buckets, open.is_pinned) = (true, false);
        }
    }

    /// Returns whether any transaction has a strong table lock or an uncommitted schema change.
    pub fn has_schema_locks(&self) -> bool {
        self.open.values().any(|open| open.draft.pins_buckets)
    }

    /// Adds `storage` to the view of the transaction `id`, which is about to change it. Unless it
    /// `is_shared` with other transactions, it is exempt from the checks for concurrent changes.
    pub fn claim(&mut self, id: TransactionId, storage: TableId, is_shared: bool) {
        if let Some(open) = self.open.get_mut(&id) {
            if is_shared {
                open.draft.shared.insert(storage);
            } else {
                open.table_versions.remove(&storage);
            }
            open.draft.storage.insert(storage);
        }
    }

    /// Makes the transaction `id` use `table` under `definition`, or under the committed one for
    /// `None`. Returns `false` if an index over its buffered writes is only partly built, in which
    /// case the caller must call again.
    pub fn set_draft_definition(
        &mut self,
        id: TransactionId,
        table: TableId,
        definition: Option<&TableRef>,
    ) -> SqlResult<bool> {
        let open = self.open.get_mut(&id).ok_or_else(transaction_lost)?;
        let Some(definition) = definition else {
            open.draft.definitions.remove(&table);
            open.draft.storage.remove(&table);
            // Without writes, nothing has kept other transactions from rewriting the table, so the
            // buffer's indexes may be for other column types.
            if open.writes.table_keys(table) == 0 {
                open.writes.store_mut().drop_table(table);
                open.spill.forget_table(table);
            }
            return Ok(true);
        };
        open.spill.note_change();
        if !open.build_indexes(definition) {
            return Ok(false);
        }
        open.writes.store_mut().create_table(definition.clone());
        open.reads.widen_dropped_indexes(definition);
        open.latest.reads.widen_dropped_indexes(definition);
        open.draft.definitions.insert(table, definition.clone());
        Ok(true)
    }

    /// Returns the capture of `table` by the transaction `id`, or `None` if it has not begun one.
    pub fn capture(&self, id: TransactionId, table: TableId) -> Option<&TableCapture> {
        self.open.get(&id)?.draft.captures.get(&table)
    }

    /// Like [`Transactions::capture`], but begins one. Returns `None` if the transaction is not
    /// open.
    pub fn capture_mut(&mut self, id: TransactionId, table: TableId) -> Option<&mut TableCapture> {
        Some(self.open.get_mut(&id)?.draft.captures.entry(table).or_default())
    }

    /// Returns whether the batch of rewritten rows that `progress` accompanies is new, and records
    /// that it has been received.
    pub fn is_new_fill(&mut self, progress: TransactionProgress) -> bool {
        self.open.get_mut(&progress.id).is_some_and(|open| {
            std::mem::replace(&mut open.draft.last_fill, progress.attempt) < progress.attempt
        })
    }

    /// Discards the transaction's writes to storage that will be dropped, and the deferred checks
    /// that were run before their tables changed.
    /// `tables` maps each changed relation to its final storage, or to `None` if it is dropped.
    ///
    /// If the transaction `has_history`, the writes that can be published are committed instead,
    /// because subscribers receive the changes that precede a rewrite, a truncation or a drop.
    ///
    /// # Errors
    /// `40001` if the transaction cannot commit.
    pub fn finish_draft(
        &mut self,
        shard: &mut ShardReplica,
        progress: TransactionProgress,
        tables: &BTreeMap<TableId, Option<TableId>>,
        has_history: bool,
    ) -> SqlResult<()> {
        let open = self.resume(shard, progress)?;
        if open.validity(shard) != ReadValidity::Valid {
            return Err(open.explain_conflict(shard, progress.id));
        }
        let mut live: BTreeSet<TableId> = tables.values().flatten().copied().collect();
        let published = open.writes.tables().filter(|table| has_history && is_decodable(table));
        live.extend(published.map(|table| table.id).filter(|id| open.writes.table_keys(*id) > 0));
        for table in open.draft.storage.iter().chain(tables.keys()).filter(|t| !live.contains(t)) {
            open.writes.store_mut().drop_table(*table);
            open.spill.forget_table(*table);
        }
        Ok(())
    }

    /// Records that the statement of `progress` holds `ROW EXCLUSIVE` on `tables`, although it
    /// stores no rows in them. They are sequences that it advances, or route its rows to
    /// partitions.
    #[inline(always)]
    pub fn hold_row_exclusive(&self, progress: TransactionProgress, tables: &[TableId]) {
        for table in tables {
            if let Some(open) = self.open.get(&progress.id) {
                open.table_uses.add(*table, TableLockMode::RowExclusive, progress);
            }
        }
    }

    /// Returns the transactions, other than `id`, that would hold a lock on `table` in PostgreSQL
    /// that conflicts with `mode`, because they have written, locked or read its rows.
    pub fn implicit_holders(
        &self,
        id: TransactionId,
        table: TableId,
        mode: TableLockMode,
    ) -> impl Iterator<Item = TransactionId> {
        let conflicts = move |(other, open): &(&TransactionId, &OpenTransaction)| {
            // An installed definition also creates a table in the write buffer.
            let is_only_installed =
                open.draft.contains(table) && open.writes.table_keys(table) == 0;
            // On a shared snapshot, the buffer has only the rows of other transactions.
            let has_written = open.snapshot_holder.is_none() && open.writes.table(table).is_some();
            let held = if has_written && !is_only_installed
                || open.table_uses.contains(table, TableLockMode::RowExclusive)
            {
                TableLockMode::RowExclusive
            } else if self.locks.holds_row_of(**other, table) {
                TableLockMode::RowShare
            } else if open.table_versions.contains_key(&table)
                || open.table_uses.contains(table, TableLockMode::Read)
            {
                TableLockMode::Read
            } else {
                return false;
            };
            **other != id && held.conflicts_with(mode)
        };
        self.each_open().filter(conflicts).map(|(other, _)| *other)
    }
}

impl OpenTransaction {
    /// Builds the new indexes of `table` over the buffered writes if they are too many for one
    /// turn. Each call processes one slice, and returns `false` while rows remain.
    fn build_indexes(&mut self, table: &TableRef) -> bool {
        while let Some(own) = self.writes.table(table.id).cloned()
            && self.writes.table_keys(table.id) > REDEFINED_ROWS_MAX
        {
            let Some(new) = table.indexes.iter().find(|index| !own.has_index(index.id)) else {
                break;
            };
            let mut with_new = TableRef::unwrap_or_clone(table.clone());
            with_new.indexes.retain(|index| own.has_index(index.id));
            if self.writes.store().index_being_built(table.id) != Some(new.id) {
                self.writes.store_mut().abandon_index(table.id);
                self.writes.store_mut().alter_table(with_new.clone().into());
                self.writes.store_mut().begin_index(table, new.id);
            }
            let rows = REDEFINED_ROWS_MAX as usize;
            if self.writes.store_mut().fill_index(table.id, rows) == rows {
                return false;
            }
            with_new.indexes.push(new.clone());
            self.writes.store_mut().alter_table(with_new.into());
        }
        true
    }
}
