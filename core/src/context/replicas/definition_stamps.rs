//! The stamp of the last schema change of each relation. Statements are always planned with the
//! newest catalog, so a relation cannot be read as of an earlier stamp.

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
        for op in commit.changes.iter().flat_map(ResolvedChange::ops) {
            match op {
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
    }

    /// Returns the stamp from which the existing `relation` has had its definition and storage.
    pub fn start(&self, relation: TableId) -> HistoryStart {
        self.changed.get(&relation).copied().unwrap_or(self.unlisted)
    }
}
