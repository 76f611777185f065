//! Keeps the hidden tables of [global indexes](basalt_types::global_index) in step with their
//! tables.
//!
//! No statement mentions an index table. Instead, every resolved change is extended with the
//! changes of index tables that it implies, so that drafts and replica sets treat them like other
//! tables:
//!
//! | change of the table | change of an index table |
//! |---|---|
//! | a new index that needs one, or a change that makes an index need one | created |
//! | the index or table is dropped, or the index no longer needs one | dropped |
//! | a rewrite, `TRUNCATE`, other columns in the entries, or `SET (global)` | given new storage |
//! | any other | redefined, so that it has the table's version |

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::TableId;
use basalt_types::global_index::GlobalIndex;
use basalt_types::schema::TableDef;

use super::{Resolver, SchemaOp};

impl Resolver<'_> {
    /// Derives the global indexes of the tables that `change` defines, and returns it together with
    /// the changes of their index tables.
    pub(super) fn with_index_tables(&mut self, change: SchemaOp) -> SchemaOp {
        let (mut ops, mut implied) = (change.ops().to_vec(), Vec::new());
        // A batch can change a table more than once.
        let mut current: BTreeMap<TableId, Option<Vec<GlobalIndex>>> = BTreeMap::new();
        for op in &mut ops {
            let Some(id) = op.relation() else { continue };
            let committed = || self.catalog.tables.get(id).map(|old| old.global_indexes.clone());
            let old = current.remove(&id).unwrap_or_else(committed);
            let new = op.new_definition().map(|table| {
                let has_new_storage = op.new_storage().is_some();
                self.derive_global_indexes(table, old.as_deref(), has_new_storage, &mut implied)
            });
            for global in old.iter().flatten() {
                if new.iter().flatten().all(|kept| kept.index() != global.index()) {
                    implied.push(SchemaOp::DropTable(global.table().id));
                }
            }
            if let Some(new) = &new {
                op.change_definitions(&|table| Arc::make_mut(table).global_indexes.clone_from(new));
            }
            current.insert(id, new);
        }
        ops.append(&mut implied);
        SchemaOp::batch(ops).unwrap_or(change)
    }

    /// Returns the global indexes that `table` needs, and appends the changes that define their
    /// index tables to `ops`. `old` are its global indexes so far, or `None` if the table is new.
    fn derive_global_indexes(
        &mut self,
        table: &TableDef,
        old: Option<&[GlobalIndex]>,
        has_new_storage: bool,
        ops: &mut Vec<SchemaOp>,
    ) -> Vec<GlobalIndex> {
        let mut derived = Vec::new();
        for index in table.indexes.iter().filter(|index| GlobalIndex::is_needed(table, index)) {
            let existing = old.into_iter().flatten().find(|global| global.index() == index.id);
            let id = existing.map_or_else(|| TableId(self.allocate_oid()), |old| old.table().id);
            let global = GlobalIndex::new(table, index, id);
            let definition = global.table().clone();
            ops.extend(existing.is_none().then(|| SchemaOp::CreateTable(definition.clone())));
            let has_new_columns = existing.is_some_and(|old| old.columns() != global.columns());
            let is_added = existing.is_none() && old.is_some() && !index.is_invalid;
            // An entry that only enforces a key is not rewritten if the key changes to an equal
            // value, such as from `0` to `-0`. Rebuild such entries before queries can read them.
            let starts_covering = index.options.is_global()
                && self.catalog.tables.get(table.id).is_some_and(|old| {
                    old.indexes.iter().any(|old| old.id == index.id && !old.options.is_global())
                });
            if has_new_storage || has_new_columns || is_added || starts_covering {
                // Even a new index table is filled in private storage. Swapping that in at commit
                // rejects the snapshots that are older than its entries.
                ops.push(self.with_empty_storage(definition));
            } else if existing.is_some() {
                ops.push(SchemaOp::AlterTable(definition));
            }
            derived.push(global);
        }
        derived
    }
}
