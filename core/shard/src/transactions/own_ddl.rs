//! Lets a transaction continue after its own DDL has changed the definitions of its tables.
//!
//! ```text
//!   expect_change      validates the transaction and exempts it from blocking the schema change
//!   the schema change  runs through the ring and the log like any other
//!   adopt              migrates the buffered writes to the new definitions and indexes
//! ```
//! The change must not replace the stored rows. New constraints are not checked by this module: the
//! session verifies them with queries inside the transaction before it allows the commit.

use basalt_base::{CatalogVersion, SqlError, SqlResult, TableId, TransactionProgress};
use basalt_storage::Store;
use basalt_types::schema::TableRef;

use super::{
    OpenTransaction, REDEFINED_ROWS_MAX, ReadValidity, Transactions, conflict, read_conflict,
};
use crate::ShardReplica;

impl Transactions {
    /// Records that a transaction is about to alter some of `tables`, given with their expected
    /// versions.
    ///
    /// # Errors
    /// [`SqlError::table_changed`] if a table has a different version, SQLSTATE `40001` if the
    /// transaction cannot continue, or `0A000` if deferred foreign key checks are pending.
    pub fn expect_change(
        &mut self,
        shard: &ShardReplica,
        progress: TransactionProgress,
        tables: &[(TableId, CatalogVersion)],
    ) -> SqlResult<()> {
        let open = self.resume(shard, progress)?;
        if !open.deferred_checks.is_empty() {
            return Err(SqlError::change_with_deferred_checks());
        }
        open.check_can_continue(shard)?;
        open.refresh_table_definitions(&shard.store)?;
        let tables = open.used_among(&shard.store, tables)?;
        open.generations =
            tables.iter().map(|table| (table.id, shard.store.generation(table.id))).collect();
        open.is_changing_tables = true;
        Ok(())
    }

    /// Switches a transaction to the given versions of its tables after its own schema change.
    ///
    /// # Errors
    /// [`SqlError::statement_outdated`] if an index over the buffered writes is only partly built,
    /// in which case the caller must call again. [`SqlError::table_changed`] if a table has a
    /// different version, or SQLSTATE `40001` if the transaction cannot continue.
    pub fn adopt(
        &mut self,
        shard: &ShardReplica,
        progress: TransactionProgress,
        tables: &[(TableId, CatalogVersion)],
    ) -> SqlResult<()> {
        let (open, store) = (self.resume(shard, progress)?, &shard.store);
        for table in open.used_among(store, tables)? {
            if open.generations.get(&table.id) != Some(&store.generation(table.id)) {
                continue;
            }
            open.build_indexes(table)?;
            open.writes.alter_table(table.clone());
            open.reads.widen_dropped_indexes(table);
            open.latest.reads.widen_dropped_indexes(table);
            open.table_versions.insert(table.id, store.incompatible_since(table.id));
        }
        open.check_can_continue(shard)
    }
}

impl OpenTransaction {
    /// Returns the definitions of the `tables` that the transaction has used on this leader. Fails
    /// if one does not have the given version.
    fn used_among<'s>(
        &self,
        store: &'s Store,
        tables: &[(TableId, CatalogVersion)],
    ) -> SqlResult<Vec<&'s TableRef>> {
        let definition = |(id, version): &(TableId, CatalogVersion)| {
            let table = store.table(*id).filter(|table| table.version == *version);
            table.ok_or_else(SqlError::table_changed)
        };
        let used = tables.iter().filter(|(id, _)| self.table_versions.contains_key(id));
        used.map(definition).collect()
    }

    fn check_can_continue(&mut self, shard: &ShardReplica) -> SqlResult<()> {
        let mut used = self.table_versions.iter();
        if used.any(|(table, version)| shard.store.incompatible_since(*table) != *version) {
            return Err(conflict("a table that it used was changed"));
        }
        match self.validity(shard) {
            ReadValidity::Invalidated => Err(read_conflict()),
            ReadValidity::Valid | ReadValidity::StatementOutdated => Ok(()),
        }
    }

    /// Builds a table's new indexes over the buffered writes if they are too many for one turn.
    /// Each call processes one slice and returns `statement_outdated` while rows remain.
    fn build_indexes(&mut self, table: &TableRef) -> SqlResult<()> {
        while let Some(own) = self.writes.table(table.id)
            && self.writes.table_keys(table.id) > REDEFINED_ROWS_MAX
        {
            let is_known = |id| own.indexes.iter().any(|index| index.id == id);
            let Some(new) = table.indexes.iter().find(|index| !is_known(index.id)) else { break };
            let mut with_new = TableRef::unwrap_or_clone(table.clone());
            with_new.indexes.retain(|index| index.id == new.id || is_known(index.id));
            if self.writes.index_being_built(table.id) != Some(new.id) {
                self.writes.abandon_index(table.id);
                self.writes.begin_index(table, new.id);
            }
            let rows = REDEFINED_ROWS_MAX as usize;
            if self.writes.fill_index(table.id, rows) == rows {
                return Err(SqlError::statement_outdated());
            }
            self.writes.alter_table(with_new.into());
        }
        Ok(())
    }
}
