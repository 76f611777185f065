//! The copies that an online change derives from the rows of one table.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{BucketId, IndexId, SqlError, SqlResult, TableId};
use basalt_catalog::ddl::SchemaOp;
use basalt_exec::constraints::constraint_errors;
use basalt_exec::constraints::constraint_queries::ConstraintKind;
use basalt_exec::global_index::IndexTable;
use basalt_exec::write::table_rewrite::TableRewrite;
use basalt_plan::layout_of;
use basalt_session::Call;
use basalt_types::RowRef;
use basalt_types::global_index::GlobalIndex;
use basalt_types::schema::{ColumnDef, ColumnIndex, IndexDef, TableDef, TableRef};
use basalt_types::write_block::{BlockBuilder, BlockWrite, WriteBlock};
use bytes::Bytes;

use super::source::Change;
use crate::ddl::backfill::{self, BucketRows};
use crate::ddl::draft_steps::{reserve, unfilled_global_indexes, wait_deadline};
use crate::ddl::message::Installation;
use crate::txn::locks::table_owners::Owners;
use crate::wait;

/// The copies of one table, and the conversion that derives their rows.
pub struct TableCopy {
    /// The committed definition, whose rows are read.
    pub old: TableRef,
    /// The new definition, which also lists the scratch index tables among its global indexes.
    pub new: TableDef,
    /// The conversion of the rows, or `None` if the table only gets new indexes.
    rewrite: Option<TableRewrite>,
    indexes: Vec<FilledIndex>,
    bucket_rows: BucketRows,
}

/// An index whose index table is filled.
struct FilledIndex {
    definition: IndexDef,
    storage: TableId,
    /// Whether the index is local, so that its index table only serves to find duplicate keys and
    /// is dropped with the draft. A query could not check the rows that change after it.
    is_scratch: bool,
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
        let table = op.new_definition().expect("a copied table has a new definition");
        let rewrite = match (op, op.new_storage()) {
            (SchemaOp::Backfill(spec), Some(id)) => {
                let into = Arc::new(TableDef { id, ..TableDef::clone(table) });
                Some(backfill::plan_rewrite(old, into, spec, change.ops)?)
            }
            _ => None,
        };
        let (mut new, mut indexes) = (TableDef::clone(table), Vec::new());
        for (_, index, hidden) in unfilled_global_indexes([table].into_iter(), change.ops) {
            let storage = owners.with_draft(|draft, _| draft.relations()[&hidden].storage)?;
            indexes.push(FilledIndex { definition: index.clone(), storage, is_scratch: false });
        }
        for key in backfill::unchecked_keys(change.catalog, old, op) {
            let ConstraintKind::Unique(definition) = key.kind else { continue };
            // An index table cannot be global, and a deferrable key has no entries.
            if table.is_global() || !definition.unique {
                continue;
            }
            reserve(owners, call.context.database, 1, wait_deadline(owners.instance, call)).await?;
            let storage = TableId(owners.with_draft(|draft, _| draft.take_scratch_oid())?);
            new.global_indexes.push(GlobalIndex::new(table, &definition, storage));
            indexes.push(FilledIndex { definition, storage, is_scratch: true });
        }
        let bucket_rows = BucketRows::default();
        Ok(TableCopy { old: old.clone(), new, rewrite, indexes, bucket_rows })
    }

    /// Returns whether the rows get new storage.
    pub fn is_rewrite(&self) -> bool {
        self.rewrite.is_some()
    }

    /// Returns the indexes whose index tables are filled, which proves the unique ones.
    pub fn index_ids(&self) -> impl Iterator<Item = IndexId> {
        self.indexes.iter().map(|index| index.definition.id)
    }

    /// Returns the warning that the new distribution key leaves the rows skewed, if it does.
    pub fn skew_warning(&self) -> Option<SqlError> {
        self.bucket_rows.skew_warning(&self.old, &self.new)
    }

    fn index_table<'a>(&'a self, index: &'a FilledIndex) -> IndexTable<'a> {
        IndexTable::of(&self.new, &index.definition).expect("a filled index has an index table")
    }

    /// Creates the empty copies on their replica sets. Without a rewrite, also builds the new
    /// indexes of the committed rows.
    pub async fn install(&self, owners: Owners<'_>) -> SqlResult<()> {
        let (mut relations, mut others) = (Vec::new(), Vec::new());
        if self.is_rewrite() {
            relations.push(self.old.id);
        } else {
            // As long as the indexes are invalid, writers maintain them but do not lock their keys.
            let mut draft = self.new.clone();
            let (existing, added) = draft.indexes.split_at_mut(self.old.indexes.len());
            existing.clone_from_slice(&self.old.indexes);
            for index in added {
                index.is_invalid = true;
            }
            let (draft, committed) = (Some(Arc::new(draft)), Some(self.old.clone()));
            others.push(Installation { table: self.old.id, draft, committed });
        }
        for index in &self.indexes {
            let definition = self.index_table(index).definition();
            if index.is_scratch {
                let draft = Some(Arc::new(definition.clone()));
                others.push(Installation { table: definition.id, draft, committed: None });
            } else {
                relations.push(definition.id);
            }
        }
        owners.send_installations(others).await?;
        owners.install(relations).await
    }

    /// Returns the rows that the copies need for the encoded `rows` of the old table, in one block
    /// per copy. `time` is the start of the statement of `call`.
    ///
    /// # Errors
    /// The first error that a row causes.
    pub async fn derive(
        &mut self,
        owners: Owners<'_>,
        call: &Call<'_>,
        time: i64,
        rows: &[Bytes],
    ) -> SqlResult<Vec<WriteBlock>> {
        let (instance, mut blocks) = (owners.instance, Vec::new());
        if rows.is_empty() {
            return Ok(blocks);
        }
        let mut converted = None;
        if let Some(rewrite) = &mut self.rewrite {
            wait::next_turn(instance).await;
            converted = Some(backfill::convert_page(instance, call, time, rewrite, rows).await?);
        }
        blocks.extend(converted.clone());
        let new_rows: Vec<&[u8]> = match &converted {
            Some(block) => block.iter().filter_map(|write| write.row).collect(),
            None => rows.iter().map(|row| &row[..]).collect(),
        };
        for index in &self.indexes {
            wait::next_turn(instance).await;
            instance.borrow().env.charge_rows(new_rows.len());
            let (hidden, rows) = (self.index_table(index), new_rows.iter().copied());
            blocks.push(backfill::index_entries(&self.new, hidden, index.storage, rows)?);
        }
        Ok(blocks)
    }

    /// Counts the rewritten rows among `blocks`, which were [derived](TableCopy::derive) from a
    /// page of the scan.
    pub fn count_scanned(&mut self, blocks: &[WriteBlock]) {
        if let Some(block) = blocks.first().filter(|_| self.is_rewrite()) {
            self.bucket_rows.add(block);
        }
    }

    fn is_table_storage(&self, storage: TableId) -> bool {
        self.rewrite.as_ref().is_some_and(|rewrite| rewrite.table().id == storage)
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
}

impl UnstoredRows {
    /// Returns the number of distinct keys.
    pub fn key_count(&self) -> usize {
        self.rows.len()
    }

    /// Returns the first row with the ID of its storage, or `None` if there is none.
    pub fn first(&self) -> Option<(TableId, &[u8])> {
        let ((storage, ..), rows) = self.rows.first_key_value()?;
        Some((*storage, &rows[0]))
    }

    /// Adds the rows of `block`.
    pub fn add(&mut self, block: &WriteBlock) {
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
            for row in &rows {
                block.push(storage, bucket, &key, Some(row));
            }
        }
        Some(block.finish())
    }
}
