//! Lets a transaction go on under table definitions that its own statement has changed.
//!
//! ```text
//!   expect_change      nothing has changed under it so far; the change will not wait for it
//!   the schema change  as any other, through the ring and the log
//!   adopt              its writes get the new definitions and their indexes
//! ```
//! The stored rows must have stayed the same. Whether they satisfy new constraints is not checked here: the session asks
//! that with queries in the transaction, before it lets the transaction commit.

use basalt_base::{CatalogVersion, SqlError, SqlResult, TableId, TransactionProgress};
use basalt_storage::Store;
use basalt_types::schema::TableRef;

use super::{FOLLOWED_ROWS_MAX, Open, Transactions, Validity, conflict, read_changed};
use crate::ShardMember;

impl Transactions {
    /// Notes that a transaction is about to change some of `tables`, which have these versions.
    ///
    /// # Errors
    /// [`SqlError::table_changed`] where a table has another version; `40001`; `0A000` while deferred foreign keys are
    /// to be checked.
    pub fn expect_change(
        &mut self,
        shard: &ShardMember,
        progress: TransactionProgress,
        tables: &[(TableId, CatalogVersion)],
    ) -> SqlResult<()> {
        let open = self.whole(shard, progress)?;
        if !open.orphans.is_empty() {
            return Err(SqlError::change_with_deferred_checks());
        }
        open.check_may_go_on(shard)?;
        open.follow_tables(&shard.store)?;
        let tables = open.used_among(&shard.store, tables)?;
        open.born = tables.iter().map(|table| (table.id, shard.store.born(table.id))).collect();
        open.is_changing_tables = true;
        Ok(())
    }

    /// Lets a transaction go on with these versions of its tables.
    ///
    /// # Errors
    /// [`SqlError::statement_outdated`]: a part of an index was built, call again. [`SqlError::table_changed`] where a
    /// table has another version; `40001`.
    pub fn adopt(
        &mut self,
        shard: &ShardMember,
        progress: TransactionProgress,
        tables: &[(TableId, CatalogVersion)],
    ) -> SqlResult<()> {
        let (open, store) = (self.whole(shard, progress)?, &shard.store);
        for table in open.used_among(store, tables)? {
            if open.born.get(&table.id) != Some(&store.born(table.id)) {
                continue;
            }
            open.build_indexes(table)?;
            open.writes.alter_table(table.clone());
            open.reads.widen_dropped_indexes(table);
            open.latest.reads.widen_dropped_indexes(table);
            open.table_versions.insert(table.id, store.incompatible_since(table.id));
        }
        open.check_may_go_on(shard)
    }
}

impl Open {
    /// The definitions of those tables that it has used here.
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

    fn check_may_go_on(&mut self, shard: &ShardMember) -> SqlResult<()> {
        let mut used = self.table_versions.iter();
        if used.any(|(table, version)| shard.store.incompatible_since(*table) != *version) {
            return Err(conflict("a table that it used was changed"));
        }
        match self.validity(shard) {
            Validity::Overtaken => Err(read_changed()),
            Validity::Valid | Validity::StatementOutdated => Ok(()),
        }
    }

    /// Builds the new indexes of a table over its writes, a slice for each call, if those are too many for one turn.
    fn build_indexes(&mut self, table: &TableRef) -> SqlResult<()> {
        while let Some(own) = self.writes.table(table.id)
            && self.writes.table_keys(table.id) > FOLLOWED_ROWS_MAX
        {
            let is_known = |id| own.indexes.iter().any(|index| index.id == id);
            let Some(new) = table.indexes.iter().find(|index| !is_known(index.id)) else { break };
            let mut with_new = TableRef::unwrap_or_clone(table.clone());
            with_new.indexes.retain(|index| index.id == new.id || is_known(index.id));
            if self.writes.index_being_built(table.id) != Some(new.id) {
                self.writes.abandon_index(table.id);
                self.writes.begin_index(table, new.id);
            }
            let rows = FOLLOWED_ROWS_MAX as usize;
            if self.writes.fill_index(table.id, rows) == rows {
                return Err(SqlError::statement_outdated());
            }
            self.writes.alter_table(with_new.into());
        }
        Ok(())
    }
}
