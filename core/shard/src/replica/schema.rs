//! Schema changes on a replica. They take effect when they commit, and every replica
//! deterministically accepts or rejects them.

use std::collections::BTreeSet;

use basalt_base::{CatalogVersion, LogIndex, SqlResult, TableId};
use basalt_catalog::ddl::{SchemaChange, SchemaOp};
use basalt_consensus::raft::ProposeError;
use basalt_runtime::memory::{MemoryDemand, MemoryRequest, MemoryUse};
use basalt_types::schema::TableRef;

use super::ShardReplica;
use crate::index_build::IndexBuild;
use crate::txn::ShardEntry;

impl ShardReplica {
    /// Checks that the index that `change` creates, if any, fits within the limit given the current
    /// `memory` use, before any replica starts the build. A rejection is also recorded, so that the
    /// governor learns of it.
    ///
    /// # Errors
    /// SQLSTATE `53200` (out of memory).
    pub fn admit_schema(&mut self, memory: MemoryUse, change: &SchemaChange) -> SqlResult<()> {
        let SchemaOp::CreateIndex { table, .. } = &change.op else { return Ok(()) };
        let wanted =
            MemoryRequest { bytes: self.store.index_bytes(table.id), demand: MemoryDemand::Growth };
        let admitted = memory.admit(wanted);
        admitted.inspect_err(|error| self.rejected_schema = Some((change.version, error.clone())))
    }

    /// Returns the tables that `op` drops, truncates, rewrites or alters incompatibly, and thereby
    /// invalidates for transactions that have used them.
    pub fn tables_redefined_by(&self, op: &SchemaOp) -> BTreeSet<TableId> {
        let redefines = |table: &TableRef| {
            self.store.table(table.id).is_some_and(|known| !table.is_compatible_with(known))
        };
        let redefined = |op: &SchemaOp| match op {
            SchemaOp::DropTable(table)
            | SchemaOp::Truncate(table)
            | SchemaOp::BlockWrites(table) => Some(*table),
            SchemaOp::Backfill(change) if change.copy.is_some() => {
                (!change.is_staged).then_some(change.table.id)
            }
            // Writes to the table were already blocked by an earlier `BlockWrites`.
            SchemaOp::SwapInCopy { .. } => None,
            op => op.new_definition().filter(|table| redefines(table)).map(|table| table.id),
        };
        op.ops().iter().filter_map(redefined).collect()
    }

    /// Proposes the log entry that applies `change` as schema version `version`, and returns its
    /// log index.
    ///
    /// # Errors
    /// `NotLeader` if this replica is not the leader, or `Busy` while intents or prepared
    /// transactions exist.
    pub fn propose_schema(
        &mut self,
        version: CatalogVersion,
        change: &SchemaChange,
    ) -> Result<LogIndex, ProposeError> {
        if self.store.has_intents() || self.ledger.has_prepared() {
            // Table definitions must not change until these transactions end. The caller retries.
            return Err(ProposeError::Busy);
        }
        self.group.propose(ShardEntry::Schema { version, change: change.encode().into() }.encode())
    }

    /// Applies `change`, committed at log index `at` as schema version `version`, or starts its
    /// index build. Ignores a change that was already applied or that does not follow the current
    /// schema version.
    pub(super) fn apply_schema(
        &mut self,
        at: LogIndex,
        version: CatalogVersion,
        change: &SchemaChange,
    ) {
        if self.index_build.as_ref().is_some_and(|build| build.version == version) {
            return;
        }
        assert!(
            self.index_build.is_none(),
            "schema version {version} applied during an index build"
        );
        if version <= self.schema {
            return;
        }
        let current =
            matches!(change.op, SchemaOp::FullSchema(_)) || change.previous == self.schema;
        if !current {
            return;
        }
        self.index_build = IndexBuild::begin(&mut self.store, &self.ledger, change, at);
        if self.index_build.is_some() {
            self.build_index(self.index_rows);
        } else {
            self.change_tables(&change.op);
            self.set_schema_version(version);
        }
    }

    fn set_schema_version(&mut self, version: CatalogVersion) {
        self.rejected_schema = None;
        self.schema = version;
    }

    /// Advances the current index build, if any, by `rows` rows. A failure is recorded for the
    /// governor.
    pub(super) fn build_index(&mut self, rows: usize) {
        let Some(mut build) = self.index_build.take() else { return };
        match build.advance(&mut self.store, rows) {
            None if rows == usize::MAX => unreachable!("an unbounded index build must finish"),
            None => self.index_build = Some(build),
            Some(Ok(())) => {
                self.store.alter_table(build.table.clone());
                self.set_schema_version(build.version);
            }
            Some(Err(error)) => {
                self.store.abandon_index(build.table.id);
                self.rejected_schema = Some((build.version, error));
            }
        }
    }

    /// Returns whether writes to `table` must wait, because a unique index is being built on it or
    /// the table is being rewritten.
    pub fn is_write_blocked(&self, table: TableId) -> bool {
        self.index_build().and_then(IndexBuild::write_blocked_table) == Some(table)
            || self.write_blocked.contains(&table)
    }

    /// Returns the tables whose writes are blocked until their rewrite finishes.
    pub fn write_blocked_tables(&self) -> &BTreeSet<TableId> {
        &self.write_blocked
    }

    /// Returns the index build in progress, if any.
    pub fn index_build(&self) -> Option<&IndexBuild> {
        self.index_build.as_ref()
    }

    fn change_tables(&mut self, op: &SchemaOp) {
        match op {
            SchemaOp::Batch(ops) => ops.iter().for_each(|op| self.change_tables(op)),
            SchemaOp::PutNamespace(_)
            | SchemaOp::DropNamespace(_)
            | SchemaOp::PutType(_)
            | SchemaOp::DropType(_)
            | SchemaOp::PutFunction(_)
            | SchemaOp::DropFunction(_)
            | SchemaOp::PutComment(_)
            | SchemaOp::ValidateGlobally(_)
            | SchemaOp::Stages(_) => {}
            SchemaOp::PrepareCopy(tables) => {
                tables.iter().for_each(|table| self.store.create_table(table.clone()));
            }
            SchemaOp::Backfill(change) if change.is_staged => {}
            SchemaOp::Backfill(change) => match change.copy {
                Some(copy) => self.swap_in_copy(&change.table, copy),
                None => self.store.alter_table(change.table.clone()),
            },
            SchemaOp::BlockWrites(id) => {
                self.write_blocked.insert(*id);
            }
            SchemaOp::SwapInCopy { table, copy } => {
                self.swap_in_copy(table, *copy);
                self.write_blocked.remove(&table.id);
            }
            SchemaOp::CreateTable(table) => self.store.create_table(table.clone()),
            SchemaOp::DropTable(id) => self.store.drop_table(*id),
            SchemaOp::AlterTable(table) | SchemaOp::CreateIndex { table, .. } => {
                self.store.alter_table(table.clone());
            }
            SchemaOp::Truncate(id) => self.store.truncate_table(*id),
            SchemaOp::FullSchema(tables) => {
                self.write_blocked.clear();
                let known: Vec<TableId> = self.store.tables().map(|t| t.id).collect();
                for id in known.into_iter().filter(|id| tables.iter().all(|t| t.id != *id)) {
                    self.store.drop_table(id);
                }
                for table in tables {
                    self.store.create_table(table.clone());
                }
            }
        }
    }

    /// Replaces the rows of `table` with those of its rewritten `copy`. A replica set without
    /// buckets may never have created the copy, but it has no rows to lose.
    fn swap_in_copy(&mut self, table: &TableRef, copy: TableId) {
        if self.store.table(copy).is_some() {
            self.store.replace_table(table.clone(), copy);
        } else {
            self.store.drop_table(table.id);
            self.store.create_table(table.clone());
        }
    }
}
