//! The copies that an online change derives from the rows of one table.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{BucketId, IndexId, SqlError, SqlResult, TableId};
use basalt_catalog::ddl::SchemaOp;
use basalt_exec::constraints::constraint_errors;
use basalt_exec::constraints::constraint_queries::ConstraintKind;
use basalt_exec::global_index::IndexTable;
use basalt_plan::layout_of;
use basalt_session::Call;
use basalt_types::RowRef;
use basalt_types::schema::{ColumnDef, ColumnIndex, IndexDef, TableDef, TableRef};
use basalt_types::write_block::{BlockBuilder, BlockWrite, WriteBlock};
use bytes::Bytes;

use super::conversion::Conversion;
use super::eligibility::added_indexes;
use super::local_key::LocalKey;
use super::participants::Storage;
use super::source::Change;
use crate::services::wait;
use crate::statements::ddl::backfill::{self, BucketRows};
use crate::statements::ddl::draft_steps::unfilled_global_indexes;
use crate::statements::ddl::message::Installation;
use crate::transactions::txn::locks::table_owners::Owners;

/// The copies of one table, and the conversion that derives their rows.
pub struct TableCopy {
    /// The committed definition, whose rows are read.
    pub old: TableRef,
    pub new: TableRef,
    /// The conversion or validation of the rows, or `None` if they need neither.
    pub conversion: Option<Conversion>,
    indexes: Vec<FilledIndex>,
    /// The unique indexes without an index table that the rows may violate.
    pub local_keys: Vec<LocalKey>,
    bucket_rows: BucketRows,
    /// Whether the writes to the table are followed only for the checks of other tables.
    pub is_only_watched: bool,
}

/// An index whose index table is filled.
struct FilledIndex {
    definition: IndexDef,
    storage: TableId,
}

impl TableCopy {
    /// Plans the copies for `op`, which is the part of `change` that alters the table `old`.
    pub async fn plan(
        owners: Owners<'_>,
        call: &Call<'_>,
        change: Change<'_>,
        old: &TableRef,
        op: &SchemaOp,
    ) -> SqlResult<TableCopy> {
        let new = op.new_definition().expect("a copied table has a new definition");
        let id = op.new_storage().unwrap_or(old.id);
        let mut conversion = None;
        if let SchemaOp::Backfill(spec) = op {
            conversion = Some(Conversion::plan(owners, call, change, old, spec).await?);
        }
        let mut indexes = Vec::new();
        for (_, index, hidden) in unfilled_global_indexes([new].into_iter(), change.ops) {
            let storage = owners.with_draft(|draft, _| draft.relations()[&hidden].storage)?;
            indexes.push(FilledIndex { definition: index.clone(), storage });
        }
        let mut local_keys = Vec::new();
        for key in backfill::unchecked_keys(change.catalog, old, op) {
            // The rows that share a deferrable key can be in different replica sets.
            if let ConstraintKind::Unique(index) = key.kind
                && !index.is_deferrable_key()
            {
                local_keys.push(LocalKey::new(index, id));
            }
        }
        let watched = TableCopy::watch(old, new);
        Ok(TableCopy { conversion, indexes, local_keys, is_only_watched: false, ..watched })
    }

    /// Returns the state for following the writes to the table `old`, which needs no copy.
    pub fn watch(old: &TableRef, new: &TableRef) -> TableCopy {
        TableCopy {
            old: old.clone(),
            new: new.clone(),
            conversion: None,
            indexes: Vec::new(),
            local_keys: Vec::new(),
            bucket_rows: BucketRows::default(),
            is_only_watched: true,
        }
    }

    /// Returns the ID of the storage of the rewritten rows, or `None` if the rows keep theirs.
    fn new_storage(&self) -> Option<TableId> {
        let rewrite = &self.conversion.as_ref()?.rewrite;
        (!rewrite.only_validates()).then_some(rewrite.table().id)
    }

    /// Returns whether the rows get new storage.
    pub fn is_rewrite(&self) -> bool {
        self.new_storage().is_some()
    }

    /// Returns the definition of the [memo](super::conversion), if there is one.
    pub fn memo(&self) -> Option<&TableRef> {
        self.conversion.as_ref()?.memo()
    }

    /// Returns whether the existing rows must be read, which a check of local keys does not need.
    pub fn needs_scan(&self) -> bool {
        self.conversion.is_some() || !self.indexes.is_empty()
    }

    /// Returns whether a query may use all indexes of the table during the change. A new unique or
    /// global index of committed rows is not ready before the switch.
    pub fn can_be_queried(&self) -> bool {
        self.is_rewrite() || self.indexes.is_empty() && self.local_keys.is_empty()
    }

    /// Returns the number of index tables that are filled.
    pub fn index_table_count(&self) -> usize {
        self.indexes.len()
    }

    /// Returns the indexes that the change proves to be unique, if they are declared so.
    pub fn index_ids(&self) -> impl Iterator<Item = IndexId> {
        let filled = self.indexes.iter().map(|index| index.definition.id);
        filled.chain(self.local_keys.iter().map(|key| key.index.id))
    }

    /// Returns the warning that the new distribution key leaves the rows skewed, if it does.
    pub fn skew_warning(&self) -> Option<SqlError> {
        self.bucket_rows.skew_warning(&self.old, &self.new)
    }

    fn index_table<'a>(&'a self, index: &'a FilledIndex) -> IndexTable<'a> {
        IndexTable::of(&self.new, &index.definition).expect("a filled index has an index table")
    }

    /// Adds the copies to `storage`. Without a rewrite, also adds the new indexes of the committed
    /// rows.
    pub fn add_storage(&self, storage: &mut Storage) {
        if let Some(id) = self.new_storage() {
            storage.copies.insert(self.old.id, id);
        } else if !self.is_only_watched {
            let (old, new) = (&*self.old, &*self.new);
            // As long as the indexes are invalid, writers maintain them but do not lock their keys.
            // The index of an exclusion constraint is not unique, and its check needs it.
            let added = added_indexes(old, new)
                .map(|index| IndexDef { is_invalid: index.exclusion.is_none(), ..index.clone() });
            let indexes = old.indexes.iter().cloned().chain(added).collect();
            let columns = [&old.columns[..], &new.columns[old.columns.len()..]].concat();
            let draft = Some(Arc::new(TableDef { columns, indexes, ..new.clone() }));
            let committed = Some(self.old.clone());
            storage.interim.push(Installation { table: old.id, draft, committed });
        }
        if let Some(memo) = self.memo() {
            let draft = Some(memo.clone());
            storage.interim.push(Installation { table: memo.id, draft, committed: None });
        }
        for index in &self.indexes {
            storage.copies.insert(self.index_table(index).definition().id, index.storage);
        }
    }

    /// Returns the rows that the copies need for the encoded `rows` of the old table, in one block
    /// per copy. `time` is the start of the statement of `call`. `memo_rows` is as for
    /// [`Conversion::convert`].
    ///
    /// # Errors
    /// The first error that a row causes.
    pub async fn derive(
        &mut self,
        owners: Owners<'_>,
        call: &Call<'_>,
        time: i64,
        rows: &[Bytes],
        memo_rows: Option<&[Bytes]>,
    ) -> SqlResult<Vec<WriteBlock>> {
        let (instance, mut blocks) = (owners.instance, Vec::new());
        if rows.is_empty() {
            return Ok(blocks);
        }
        if let Some(conversion) = &mut self.conversion {
            blocks = conversion.convert(owners, call, time, rows, memo_rows).await?;
        }
        let mut entries = Vec::new();
        for index in &self.indexes {
            wait::next_turn(instance).await;
            instance.borrow().env.charge_rows(rows.len());
            let (hidden, rows) = (self.index_table(index), self.new_rows(rows, &blocks));
            entries.push(backfill::index_entries(
                &self.new,
                hidden,
                index.storage,
                rows.into_iter(),
            )?);
        }
        blocks.append(&mut entries);
        Ok(blocks)
    }

    /// Returns the rows that the new table has for the encoded `rows` of the old one, from which
    /// `blocks` were [derived](TableCopy::derive).
    pub fn new_rows<'r>(&self, rows: &'r [Bytes], blocks: &'r [WriteBlock]) -> Vec<&'r [u8]> {
        match blocks.first().filter(|_| self.is_rewrite()) {
            Some(block) => block.iter().filter_map(|write| write.row).collect(),
            None => rows.iter().map(|row| &row[..]).collect(),
        }
    }

    /// Makes the local keys check the changed `rows` of a table that keeps its storage.
    pub fn check_changed_rows(&mut self, rows: &[Bytes]) -> SqlResult<()> {
        if !self.is_rewrite() {
            for key in &mut self.local_keys {
                key.suspect(&self.new, rows.iter().map(|row| &row[..]))?;
            }
        }
        Ok(())
    }

    /// Makes the local keys check the rows of `block`, if it is about to be stored in the rewritten
    /// table.
    pub fn check_stored_rows(&mut self, block: &WriteBlock) -> SqlResult<()> {
        if block.write_at(0).is_some_and(|write| self.is_table_storage(write.table)) {
            for key in &mut self.local_keys {
                key.suspect(&self.new, block.iter().filter_map(|write| write.row))?;
            }
        }
        Ok(())
    }

    /// Counts the rewritten rows among `blocks`, which were [derived](TableCopy::derive) from a
    /// page of the scan.
    pub fn count_scanned(&mut self, blocks: &[WriteBlock]) {
        if let Some(block) = blocks.first().filter(|_| self.is_rewrite()) {
            self.bucket_rows.add(block);
        }
    }

    fn is_table_storage(&self, storage: TableId) -> bool {
        self.new_storage() == Some(storage)
    }

    /// Returns whether the encoded `rows` of the copy `storage` can be derived from the same row.
    /// Each conversion draws another row version.
    fn are_alike(&self, storage: TableId, rows: [&[u8]; 2]) -> bool {
        let version = self.new.columns.iter().position(ColumnDef::is_row_version);
        let Some(version) = version.filter(|_| self.is_table_storage(storage)) else {
            return rows[0] == rows[1];
        };
        let layout = layout_of(&self.new);
        let [Ok(first), Ok(second)] = rows.map(|row| RowRef::new(&layout, row)) else {
            return false;
        };
        (0..first.len()).all(|at| at == version || first.raw(at).ok() == second.raw(at).ok())
    }

    /// Returns the error (`23505`) for a duplicate `row` of the copy `storage`, or `None` if that
    /// belongs to another table.
    pub fn duplicate_error(&self, storage: TableId, row: &[u8]) -> SqlResult<Option<SqlError>> {
        let table = &self.new;
        if self.is_table_storage(storage) {
            let values = RowRef::new(&layout_of(table), row)?.datums()?;
            let (name, key) = (&table.primary_key_name, table.declared_key());
            return Ok(Some(constraint_errors::duplicated(table, name, key, &values)));
        }
        let Some(index) = self.indexes.iter().find(|index| index.storage == storage) else {
            return Ok(None);
        };
        let values = self.index_table(index).row_of(row)?;
        let key: Vec<ColumnIndex> =
            index.definition.declared_columns().iter().map(|key| key.column).collect();
        Ok(Some(constraint_errors::duplicated(table, &index.definition.name, &key, &values)))
    }
}

/// A multiset of rows that belong in the copies and are not stored.
#[derive(Default)]
pub struct UnstoredRows {
    /// The rows of each storage, bucket and key. No list is empty.
    rows: BTreeMap<(TableId, BucketId, Vec<u8>), Vec<Vec<u8>>>,
    /// The total length of those lists.
    count: usize,
}

impl UnstoredRows {
    /// Returns the number of rows.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the first row with the ID of its storage, or `None` if there is none.
    pub fn first(&self) -> Option<(TableId, &[u8])> {
        let ((storage, ..), rows) = self.rows.first_key_value()?;
        Some((*storage, &rows[0]))
    }

    /// Adds the rows of `block`.
    pub fn add(&mut self, block: &WriteBlock) {
        self.count += block.len();
        for write in block.iter() {
            let row = write.row.expect("a derived write has a row").to_vec();
            self.rows.entry((write.table, write.bucket, write.key.to_vec())).or_default().push(row);
        }
    }

    /// Removes one row that is like that of `write` to a copy of `table`, and returns whether there
    /// was one.
    pub fn remove(&mut self, table: &TableCopy, write: &BlockWrite<'_>) -> bool {
        let place = (write.table, write.bucket, write.key.to_vec());
        let Some((rows, wanted)) = self.rows.get_mut(&place).zip(write.row) else { return false };
        let is_alike = |row: &Vec<u8>| table.are_alike(write.table, [row, wanted]);
        let Some(at) = rows.iter().position(is_alike) else { return false };
        rows.swap_remove(at);
        self.count -= 1;
        if rows.is_empty() {
            self.rows.remove(&place);
        }
        true
    }

    /// Removes the rows of the next keys of one storage, and returns about `count` of them. Returns
    /// `None` if there are none.
    pub fn take_block(&mut self, count: usize) -> Option<WriteBlock> {
        let (storage, mut block) = (self.first()?.0, BlockBuilder::default());
        while block.len() < count
            && let Some(entry) = self.rows.first_entry().filter(|entry| entry.key().0 == storage)
        {
            let ((_, bucket, key), rows) = entry.remove_entry();
            self.count -= rows.len();
            for row in &rows {
                block.push(storage, bucket, &key, Some(row));
            }
        }
        Some(block.finish())
    }
}
