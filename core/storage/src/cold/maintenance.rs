//! Operations on all cold tables of a store: compaction, manifests and statistics.

use std::collections::BTreeSet;
use std::rc::Rc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{LogIndex, TableId, Timestamp, Wire};
use basalt_lsm::{Compaction, FileSpace, Options, SortedFile, Tree};

use super::files::{ColdTable, Identity, TableFiles, TableHandle};
use crate::store::Store;
use crate::table::Table;

/// A compaction of one tree of a cold table.
#[derive(Debug)]
pub struct TreeCompaction {
    pub plan: Compaction,
    table: TableHandle,
    /// The index that the tree belongs to, or `None` for the tree of rows.
    index: Option<Identity>,
}

impl TreeCompaction {
    /// Returns whether the tree still exists in `store`.
    pub fn is_wanted(&self, store: &Store) -> bool {
        let all = store.find_cold(&self.table).into_iter().flat_map(|(_, cold)| cold.all_files());
        all.filter(|files| files.identity == self.table.identity).any(|files| {
            let exists =
                |wanted: &Identity| files.indexes.iter().any(|index| index.identity == *wanted);
            self.index.as_ref().is_none_or(exists)
        })
    }

    /// Replaces the input files with `outputs`, if the tree still exists.
    pub fn install(self, store: &mut Store, outputs: Vec<Rc<SortedFile>>) {
        let Some(files) = store.find_files_mut(&self.table) else { return };
        let tree = match &self.index {
            Some(index) => files.index_mut(index).map(|index| &mut index.tree),
            None => Some(&mut files.rows),
        };
        if let Some(tree) = tree {
            tree.install(&self.plan, outputs);
        }
    }
}

/// The size and shape of one cold table and its indexes on one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ColdUsage {
    pub files: u64,
    pub disk_bytes: u64,
    /// The memory of the write buffer, in bytes.
    pub buffer_bytes: u64,
    /// The highest number of runs in one tree, which a read may have to search.
    pub runs: u64,
    /// The bytes that compaction has to move until all levels are within their limits.
    pub compaction_debt: u64,
}

impl Store {
    fn each_cold(&self) -> impl Iterator<Item = (&Table, &ColdTable)> {
        let tables = self.cold_table_ids.iter().filter_map(|id| self.tables.get(id));
        tables.filter_map(|table| Some((table, table.cold.as_deref()?)))
    }

    /// Returns the current and the staged files of each cold table.
    fn each_files(&self) -> impl Iterator<Item = (&Table, &TableFiles)> {
        self.each_cold().flat_map(|(table, cold)| cold.all_files().map(move |files| (table, files)))
    }

    /// Returns the IDs of the cold tables.
    pub fn cold_tables(&self) -> impl Iterator<Item = TableId> {
        self.each_cold().map(|(table, _)| table.def().id)
    }

    pub(super) fn find_cold(&self, handle: &TableHandle) -> Option<(&Table, &ColdTable)> {
        let by_id = self.tables.get(&handle.id).and_then(|t| Some((t, t.cold.as_deref()?)));
        let mut tables = by_id.into_iter().chain(self.each_cold());
        tables.find(|(_, cold)| cold.all_files().any(|files| files.identity == handle.identity))
    }

    pub(super) fn find_files_mut(&mut self, handle: &TableHandle) -> Option<&mut TableFiles> {
        self.find_cold_mut(handle)?.all_files_mut().find(|files| files.identity == handle.identity)
    }

    pub(super) fn find_cold_mut(&mut self, handle: &TableHandle) -> Option<&mut ColdTable> {
        let id = self.find_cold(handle)?.0.def().id;
        self.tables.get_mut(&id)?.cold.as_deref_mut()
    }

    /// Returns the current and the staged files of all cold tables.
    pub fn cold_files(&self) -> impl Iterator<Item = &Rc<SortedFile>> {
        let (trees, mut seen) = (self.each_files().flat_map(|(_, of)| of.trees()), BTreeSet::new());
        trees.flat_map(Tree::files).filter(move |file| seen.insert(file.name()))
    }

    /// Returns the highest number of runs in one tree that have not been compacted.
    pub fn young_runs(&self) -> u64 {
        let trees = self.each_files().flat_map(|(_, files)| files.trees());
        trees.map(|tree| tree.young_runs() as u64).max().unwrap_or(0)
    }

    /// Returns the size and shape of each cold table.
    pub fn cold_usage(&self, options: Options) -> impl Iterator<Item = (TableId, ColdUsage)> {
        self.each_cold().map(move |(table, cold)| {
            let mut usage = ColdUsage { buffer_bytes: table.bytes(), ..ColdUsage::default() };
            for tree in cold.files.trees() {
                usage.files += tree.files().count() as u64;
                usage.disk_bytes += tree.bytes();
                usage.runs = usage.runs.max(tree.run_count() as u64);
                usage.compaction_debt += tree.compaction_debt(&options);
            }
            (table.def().id, usage)
        })
    }

    /// Returns the most urgent of the compactions that `plan` proposes for the trees, among those
    /// that read no damaged file and at most `max_bytes`.
    pub fn plan_cold_compaction(
        &self,
        plan: &dyn Fn(&Tree) -> Option<Compaction>,
        max_bytes: u64,
    ) -> Option<TreeCompaction> {
        let planned = self.each_files().flat_map(|(table, files)| {
            let indexes = files.indexes.iter().map(|index| (&index.tree, Some(&index.identity)));
            indexes.chain([(&files.rows, None)]).filter_map(move |(tree, index)| {
                let plan = plan(tree)?;
                let table = TableHandle { id: table.def().id, identity: files.identity.clone() };
                Some(TreeCompaction { plan, table, index: index.cloned() })
            })
        });
        let is_possible =
            |plan: &Compaction| !plan.has_damaged_input() && plan.input_bytes() <= max_bytes;
        planned.filter(|next| is_possible(&next.plan)).max_by_key(|next| next.plan.urgency())
    }

    /// Releases the earlier states of cold tables that no reader needs anymore. The state as of
    /// `applied_at` stays, because a leader can commit staged intents before it has applied their
    /// entries.
    pub fn release_retained_files(&mut self, applied_at: Timestamp) {
        if self.retained_states() > 0 {
            let readers: Vec<Timestamp> = self.reader_timestamps().chain([applied_at]).collect();
            for cold in self.tables.values_mut().filter_map(|table| table.cold.as_deref_mut()) {
                cold.retained.retain(|files| readers.iter().any(|at| files.is_snapshot_at(*at)));
            }
        }
    }

    /// Returns the number of earlier states of cold tables that are retained for readers.
    pub fn retained_states(&self) -> usize {
        self.each_cold().map(|(_, cold)| cold.retained.len()).sum()
    }

    /// Encodes the current files of all cold tables, for a snapshot at the log index `applied` that
    /// starts in the same turn.
    pub fn write_cold_manifests(&self, w: &mut Writer, applied: LogIndex) {
        for (table, cold) in self.each_cold() {
            table.def().id.write(w);
            cold.write_manifest(w, applied);
        }
    }

    /// Decodes the files of all cold tables and registers them in `space`. The store must have the
    /// same tables as the encoded one, and no rows.
    pub fn read_cold_manifests(&mut self, r: &mut Reader, space: &FileSpace) -> CodecResult<()> {
        for (id, table) in self.tables.iter_mut() {
            let Some(cold) = &mut table.cold else { continue };
            if TableId::read(r)? != *id {
                return r.invalid("files belong to an unknown table");
            }
            cold.read_manifest(r, space)?;
            if cold.staging.is_some() {
                self.intents.get_or_insert_default().tables.insert(*id);
            }
            if *id == TableId::DEFERRED_WRITES {
                self.intents.get_or_insert_default().has_deferred_writes = true;
            }
        }
        Ok(())
    }
}
