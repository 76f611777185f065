//! Restores a store from the chunks of a snapshot.

use std::collections::VecDeque;

use basalt_base::codec::Reader;
use basalt_base::{BucketId, LogIndex, TableId, Wire};
use basalt_types::RowWrite;
use bytes::Bytes;

use super::chunk::{ChunkKind, decode_state_part, open, read_row};
use super::{SnapshotError, SnapshotMeta};
use crate::inline_key::Key;
use crate::store::Store;
use crate::version::{AsOf, VersionRef};

/// A snapshot restore in progress, which accepts the meta chunk and then the others in order.
#[derive(Debug)]
pub struct SnapshotLoad {
    meta: SnapshotMeta,
    next: u64,
    rows: u64,
    /// The location of the last loaded row, used to verify the row order.
    last: Option<(TableId, BucketId, Key)>,
    /// The intents of each chunk, which are inserted after all rows are loaded and indexed.
    intents: VecDeque<Vec<(LogIndex, RowWrite)>>,
}

/// Converts a decoded row to its key and version.
fn version((as_of, write): &(AsOf, RowWrite)) -> (&[u8], VersionRef<'_>) {
    let AsOf { ts, log_index } = *as_of;
    (&write.key, VersionRef { ts, log_index, row: write.row.as_deref() })
}

impl SnapshotLoad {
    /// Starts restoring a snapshot from `chunk`, which must be its first chunk and contain its
    /// metadata.
    pub fn start(chunk: &Bytes) -> Result<SnapshotLoad, SnapshotError> {
        let (meta, intents) = (SnapshotMeta::from_chunk(chunk)?, VecDeque::new());
        Ok(SnapshotLoad { meta, next: 1, rows: 0, last: None, intents })
    }

    /// Adds the chunks that follow the first one and continue its state.
    pub fn extend_state(&mut self, parts: &[Bytes]) -> Result<(), SnapshotError> {
        let mut state = Vec::from(std::mem::take(&mut self.meta.state));
        for part in parts {
            state.extend_from_slice(&decode_state_part(part)?);
            self.next += 1;
        }
        self.meta.state = state.into();
        Ok(())
    }

    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns the number of rows loaded so far.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Adds the next chunk's rows to `store`, which must have the snapshot's tables and no applied
    /// entries. After an error, the store must be discarded.
    pub fn chunk(&mut self, store: &mut Store, chunk: &Bytes) -> Result<(), SnapshotError> {
        let (header, payload) = open(chunk)?;
        if matches!(header.kind, ChunkKind::Meta | ChunkKind::State) || header.number != self.next {
            return Err(SnapshotError::Corrupt(format!(
                "found chunk {}, expected chunk {}",
                header.number, self.next
            )));
        }
        self.next += 1;
        if header.kind == ChunkKind::Intents {
            return self.buffer_intents(store, payload);
        }
        let (mut r, mut rows) = (Reader::new(payload, "snapshot chunk"), Vec::new());
        while r.remaining() > 0 {
            let (as_of, mut write) = read_row(&mut r)?;
            write.row.take_if(|row| row.is_empty() && store.is_cold(write.table));
            rows.push((as_of, write));
        }
        self.check_order(store, &rows)?;
        for rows in rows.chunk_by(|(_, a), (_, b)| (a.table, a.bucket) == (b.table, b.bucket)) {
            let (table, bucket) = (rows[0].1.table, rows[0].1.bucket);
            let versions: Vec<(&[u8], VersionRef<'_>)> = rows.iter().map(version).collect();
            if !store.load(table, bucket, &versions) {
                let reason = format!("row belongs to unknown table {table}");
                return Err(SnapshotError::Corrupt(reason));
            }
        }
        self.rows += rows.len() as u64;
        Ok(())
    }

    fn buffer_intents(&mut self, store: &Store, payload: Bytes) -> Result<(), SnapshotError> {
        let (mut r, mut intents) = (Reader::new(payload, "snapshot chunk"), Vec::new());
        let mut last = self.intents.back().and_then(|chunk| chunk.last()).map(|(at, _)| *at);
        while r.remaining() > 0 {
            let (at, write) = (LogIndex(r.varint()?), RowWrite::read(&mut r)?);
            if Some(at) < last || at > self.meta.index || store.table(write.table).is_none() {
                let reason = format!("unexpected intent at {at} in table {}", write.table);
                return Err(SnapshotError::Corrupt(reason));
            }
            last = Some(at);
            intents.push((at, write));
        }
        self.intents.push_back(intents);
        Ok(())
    }

    /// Verifies that rows are in strictly ascending table, bucket and key order, as a scan emits
    /// them, with the cold tables of `store` first.
    fn check_order(
        &mut self,
        store: &Store,
        rows: &[(AsOf, RowWrite)],
    ) -> Result<(), SnapshotError> {
        let mut last =
            self.last.as_ref().map(|(table, bucket, key)| (*table, *bucket, key.as_slice()));
        for (_, RowWrite { table, bucket, key, .. }) in rows {
            let position = Some((*table, *bucket, &key[..]));
            let rank = |at: (TableId, _, _)| (!store.is_cold(at.0), at);
            if position.map(rank) <= last.map(rank) {
                let reason = format!("rows of table {table} are out of order");
                return Err(SnapshotError::Corrupt(reason));
            }
            last = position;
        }
        self.last = last.map(|(table, bucket, key)| (table, bucket, Key::new(key)));
        Ok(())
    }

    /// Inserts up to `budget` of the index entries that wait for the last chunk, which take less
    /// memory in their trees. Returns `true` when none is left. No chunk may be added before that.
    pub fn compact_indexes(&self, store: &mut Store, budget: usize) -> bool {
        let tables: Vec<TableId> = store.tables().map(|table| table.id).collect();
        let mut filled = 0;
        for id in tables {
            filled += store.change(id, |table| table.fill_queued(budget - filled)).unwrap_or(0);
        }
        store.work().add(basalt_runtime::WorkKind::Apply, filled);
        filled < budget
    }

    /// Continues the restore after the last chunk: inserts up to `budget` index entries or, once
    /// the indexes are complete, one chunk of intents. Returns `true` when no work remains.
    pub fn fill_indexes(&mut self, store: &mut Store, budget: usize) -> bool {
        if store.fill_loaded(budget) >= budget {
            return false;
        }
        if let Some(intents) = self.intents.pop_front() {
            store.add_intents(intents.iter().map(|(at, write)| (*at, write)));
        }
        self.intents.is_empty()
    }

    /// Completes the restore and sets the store's applied index to the snapshot's index.
    pub fn finish(mut self, store: &mut Store) -> SnapshotMeta {
        while !self.fill_indexes(store, usize::MAX) {}
        store.finish_load(self.meta.as_of());
        self.meta
    }
}
