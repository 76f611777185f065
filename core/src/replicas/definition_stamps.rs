//! The stamp of the last schema change of each relation. Statements are always planned with the
//! newest catalog, so a relation cannot be read as of an earlier stamp.

use std::collections::BTreeMap;

use basalt_base::{TableId, Timestamp};
use basalt_catalog::ddl::SchemaOp;
use basalt_cluster::RingState;
use basalt_cluster::draft_registry::{DraftCommit, ResolvedChange};
use basalt_cluster::history::{HistoryLimit, HistoryStart};

/// The schema changes that a replica of the ring has applied since it loaded its snapshot.
#[derive(Debug)]
pub struct DefinitionStamps {
    /// The start for the relations that are not in `changed`.
    unlisted: HistoryStart,
    changed: BTreeMap<TableId, Timestamp>,
}

impl DefinitionStamps {
    /// Returns the stamps of a snapshot, which has only that of the last change of any relation.
    pub fn new(ring: &RingState) -> DefinitionStamps {
        let unlisted = HistoryStart { stamp: ring.slots.catalog_stamp, limit: HistoryLimit::Start };
        DefinitionStamps { unlisted, changed: BTreeMap::new() }
    }

    /// Records `commit`, which is the last change that `ring` has applied.
    pub fn record(&mut self, commit: &DraftCommit, ring: &RingState) {
        let stamp = ring.slots.catalog_stamp;
        if commit.changes.iter().any(|change| matches!(change, ResolvedChange::Import(_))) {
            // An import replaces the whole catalog.
            self.unlisted = HistoryStart { stamp, limit: HistoryLimit::Definition };
            return self.changed.clear();
        }
        for op in commit.changes.iter().flat_map(ResolvedChange::ops) {
            match op {
                SchemaOp::DropTable(id) => drop(self.changed.remove(id)),
                SchemaOp::DropDatabase(_) => {
                    self.changed.retain(|id, _| ring.catalog.databases.table(*id).is_some());
                }
                SchemaOp::CreateDatabase(new) => {
                    self.changed.extend(new.objects.tables.iter().map(|table| (table.id, stamp)));
                }
                _ => self.changed.extend(op.relation().map(|id| (id, stamp))),
            }
        }
    }

    /// Returns the stamp from which the existing `relation` has had its definition and storage.
    pub fn start(&self, relation: TableId) -> HistoryStart {
        let listed = |stamp: &_| HistoryStart { stamp: *stamp, limit: HistoryLimit::Definition };
        self.changed.get(&relation).map_or(self.unlisted, listed)
    }
}
