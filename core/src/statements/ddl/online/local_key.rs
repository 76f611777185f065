//! Checks a unique index that has no index table, while writers continue.
//!
//! Rows with equal keys are in one replica set, whose leader scans the index once for *suspects*.
//! After that, the key of every changed row is a suspect too. Each round probes the index for the
//! suspects, and keeps those that several rows have. Of two rows with the same key, either both
//! precede the scan, or the later one is probed after it was written. The suspects that remain while
//! writers are locked out are therefore exactly the duplicates.

use std::collections::BTreeMap;

use basalt_base::{GroupId, SqlError, SqlResult, TableId};
use basalt_exec::constraints::constraint_errors;
use basalt_plan::layout_of;
use basalt_types::RowRef;
use basalt_types::schema::{ColumnIndex, IndexDef, TableDef};
use bytes::Bytes;

use super::participants::Participants;
use super::source::source_groups;
use super::unique_keys::UniqueKeys;
use crate::persistence::cold::read::CONCURRENT_READS;
use crate::statements::ddl::message::{RowPosition, SourceRequest};

/// The check of one index.
pub struct LocalKey {
    pub index: IndexDef,
    /// The ID under which the rows are stored.
    storage: TableId,
    /// Whether the scan has begun. It finds the duplicates among the rows that were written before.
    is_following: bool,
    /// The keys to probe, each with its row if the last probe has found it duplicated.
    suspects: BTreeMap<Vec<u8>, Option<Bytes>>,
}

impl LocalKey {
    pub fn new(index: IndexDef, storage: TableId) -> LocalKey {
        LocalKey { index, storage, is_following: false, suspects: BTreeMap::new() }
    }

    pub fn suspect_count(&self) -> usize {
        self.suspects.len()
    }

    /// Makes suspects of the keys of the encoded `rows` of `table`.
    pub fn suspect<'r>(
        &mut self,
        table: &TableDef,
        rows: impl Iterator<Item = &'r [u8]>,
    ) -> SqlResult<()> {
        let mut keys = UniqueKeys::new(table, &self.index);
        for row in rows.filter(|_| self.is_following) {
            self.suspects.extend(keys.key_of(row)?.map(|key| (key, None)));
        }
        Ok(())
    }

    /// Scans the page of the index of `table` on `group` that follows `after`. Returns its number of
    /// rows, and the position of the next page unless it is the last.
    pub async fn scan_page(
        &mut self,
        participants: &mut Participants<'_>,
        table: &TableDef,
        (group, after): (GroupId, Option<RowPosition>),
    ) -> SqlResult<(u64, Option<RowPosition>)> {
        self.is_following = true;
        let request = SourceRequest::ScanIndex { table: self.storage, index: self.index.id, after };
        let page = participants.read(group, request).await?;
        self.suspect(table, page.rows.iter().map(|row| &row[..]))?;
        Ok((page.changed_keys, page.next))
    }

    /// Drops the suspects that are unique in `table` by now.
    pub async fn probe(
        &mut self,
        participants: &mut Participants<'_>,
        table: &TableDef,
    ) -> SqlResult<()> {
        let suspects = Vec::from_iter(std::mem::take(&mut self.suspects).into_keys());
        let (storage, index) = (self.storage, self.index.id);
        let mut encoder = UniqueKeys::new(table, &self.index);
        for keys in suspects.chunks(CONCURRENT_READS) {
            for group in source_groups(participants.owners, table) {
                let request =
                    SourceRequest::ProbeIndex { table: storage, index, keys: keys.to_vec() };
                for row in participants.read(group, request).await?.rows {
                    self.suspects.extend(encoder.key_of(&row)?.map(|key| (key, Some(row))));
                }
            }
        }
        Ok(())
    }

    /// Returns the error (`23505`) for the first key that the last probe has found duplicated in
    /// `table`, if there is one.
    pub fn violation(&self, table: &TableDef) -> SqlResult<Option<SqlError>> {
        let Some(row) = self.suspects.values().flatten().next() else { return Ok(None) };
        let values = RowRef::new(&layout_of(table), row)?.datums()?;
        let key: Vec<ColumnIndex> =
            self.index.declared_columns().iter().map(|key| key.column).collect();
        Ok(Some(constraint_errors::duplicated(table, &self.index.name, &key, &values)))
    }
}
