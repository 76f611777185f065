//! The stamp of the last schema change of each relation. Statements are always planned with the
//! newest catalog, so a relation cannot be read as of an earlier stamp.
//!
//! A new partition is an exception. It has no rows at earlier stamps, so its parent has the same
//! rows with it as without it.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{DatabaseId, TableId};
use basalt_catalog::ddl::SchemaOp;
use basalt_cluster::RingState;
use basalt_cluster::draft_registry::{DraftCommit, ResolvedChange};
use basalt_cluster::history::{HistoryLimit, HistoryStart};

/// The schema changes that a replica of the ring has applied since it loaded its snapshot.
#[derive(Debug)]
pub struct DefinitionStamps {
    /// The start for the relations that are not in `changed`.
    unlisted: HistoryStart,
    changed: BTreeMap<TableId, HistoryStart>,
    /// The databases that are being restored. Their rows are incomplete until that is finished.
    restoring: BTreeSet<DatabaseId>,
}

impl DefinitionStamps {
    /// Returns the stamps of a snapshot, which has only that of the last change of any relation.
    pub fn new(ring: &RingState) -> DefinitionStamps {
        let unlisted = HistoryStart { stamp: ring.slots.catalog_stamp, limit: HistoryLimit::Start };
        let restoring = ring.catalog.databases.iter().filter(|def| def.restore.is_some());
        let restoring = restoring.map(|def| def.id).collect();
        DefinitionStamps { unlisted, changed: BTreeMap::new(), restoring }
    }

    /// Records `commit`, which is the last change that `ring` has applied.
    pub fn record(&mut self, commit: &DraftCommit, ring: &RingState) {
        let start =
            HistoryStart { stamp: ring.slots.catalog_stamp, limit: HistoryLimit::Definition };
        if commit.changes.iter().any(|change| matches!(change, ResolvedChange::Import(_))) {
            // An import replaces the whole catalog.
            self.unlisted = start;
            return self.changed.clear();
        }
        for change in &commit.changes {
            self.record_statement(change.ops(), start, ring);
        }
    }

    fn record_statement(&mut self, ops: &[SchemaOp], start: HistoryStart, ring: &RingState) {
        let added = added_partition(ops);
        for op in ops {
            match op {
                SchemaOp::AlterTable(def) if added.is_some_and(|(_, parent)| parent == def.id) => {}
                SchemaOp::DropTable(id) => drop(self.changed.remove(id)),
                SchemaOp::DropDatabase(_) => {
                    self.restoring.retain(|id| ring.catalog.databases.get(*id).is_some());
                    self.changed.retain(|id, _| ring.catalog.databases.table(*id).is_some());
                }
                SchemaOp::CreateDatabase(new) => {
                    self.changed.extend(new.objects.tables.iter().map(|table| (table.id, start)));
                    self.restoring.extend(new.def.restore.is_some().then_some(new.def.id));
                }
                SchemaOp::AlterDatabase(def) if def.restore.is_none() => {
                    if self.restoring.remove(&def.id) {
                        let start = HistoryStart { limit: HistoryLimit::Restore, ..start };
                        let tables = ring.catalog.databases.objects(def.id).tables.iter();
                        self.changed.extend(tables.map(|table| (table.id, start)));
                    }
                }
                _ => self.changed.extend(op.relation().map(|id| (id, start))),
            }
        }
        // A query can skip an intermediate parent, from which another partition may have been
        // dropped for the same keys. The new one therefore reaches back only as far as its parent.
        if let Some((partition, parent)) = added {
            self.changed.insert(partition, self.start(parent));
        }
    }

    /// Returns the stamp from which the existing `relation` has had its definition and storage.
    pub fn start(&self, relation: TableId) -> HistoryStart {
        self.changed.get(&relation).copied().unwrap_or(self.unlisted)
    }
}

/// Returns the partition that the statement with `ops` creates, and its parent. Returns `None` if
/// the parent already has a default partition, which may have had rows with the new one's keys.
fn added_partition(ops: &[SchemaOp]) -> Option<(TableId, TableId)> {
    let (partition, parent) = ops.iter().find_map(|op| match op {
        SchemaOp::CreateTable(table) => Some((table.id, table.partitioning.parent()?)),
        _ => None,
    })?;
    let siblings = ops.iter().find_map(|op| match op {
        SchemaOp::AlterTable(table) if table.id == parent => Some(&table.partitioning),
        _ => None,
    })?;
    let default = siblings.default_position().map(|at| siblings.partitions[at].table);
    default.is_none_or(|default| default == partition).then_some((partition, parent))
}
